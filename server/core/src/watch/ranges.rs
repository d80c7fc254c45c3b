// SPDX-License-Identifier: Apache-2.0
//! Finds the watchers of a key, in an interval tree over the watched ranges.
//!
//! Holds     1. equal ranges share one node, so ten thousand watchers of one prefix cost one comparison;
//!           2. a node's `furthest` is the range with the furthest end in its subtree, so a lookup skips subtrees that
//!              end before the key;
//!           3. removing a watcher takes O(log n) steps, even if many have the same range.
//! Never     uses random numbers: the order of insertions determines the shape.

use super::counter::ScanCounter;
use super::interest::Interest;
pub use super::interest::{KeyBound, WatchTarget};
use cairn_engine::random::draw;
use std::{
    borrow::Borrow,
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
};

/// The watchers, by watched key or range.
#[derive(Debug)]
pub struct WatcherIndex<W> {
    keys: BTreeMap<ByStart, WatcherSet<W>>,
    root: Link<W>,
    inserted: u64,
    /// How many ranges lookups have visited.
    scanned: ScanCounter,
}

/// The watchers of one key or range. Most have one watcher, which needs no allocation.
#[derive(Debug)]
#[expect(clippy::box_collection, reason = "it keeps the common case small")]
pub(super) enum WatcherSet<W> {
    One(W),
    Many(Box<BTreeSet<W>>),
}

/// An interest that maps find by its start.
#[derive(Debug)]
struct ByStart(Interest);

type Link<W> = Option<Box<RangeNode<W>>>;

#[derive(Debug)]
struct RangeNode<W> {
    range: Interest,
    /// The range in this subtree with the furthest end.
    furthest: Interest,
    /// The heap order, largest on top. With the search order it determines the shape.
    priority: u64,
    watchers: WatcherSet<W>,
    left: Link<W>,
    right: Link<W>,
}

impl<W> Default for WatcherIndex<W> {
    fn default() -> WatcherIndex<W> {
        WatcherIndex { keys: BTreeMap::new(), root: None, inserted: 0, scanned: ScanCounter::default() }
    }
}

impl<W: Copy + Ord> WatcherIndex<W> {
    pub fn insert(&mut self, watched: impl Into<Interest>, watcher: W) {
        let watched = watched.into();
        if watched.is_key() {
            match self.keys.get_mut(watched.start()) {
                Some(watchers) => watchers.insert(watcher),
                None => drop(self.keys.insert(ByStart(watched), WatcherSet::One(watcher))),
            }
            return;
        }
        self.inserted += 1;
        let node = RangeNode {
            furthest: watched.clone(),
            range: watched,
            priority: draw(0, self.inserted),
            watchers: WatcherSet::One(watcher),
            left: None,
            right: None,
        };
        self.root = Some(insert(self.root.take(), Box::new(node)));
    }

    /// Removes a watcher. `watched` is the value from its insertion.
    pub fn remove(&mut self, watched: impl Into<Interest>, watcher: W) {
        let watched = watched.into();
        if !watched.is_key() {
            self.root = remove(self.root.take(), &watched, watcher);
        } else if let Some(watchers) = self.keys.get_mut(watched.start())
            && watchers.remove(watcher)
        {
            self.keys.remove(watched.start());
        }
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.root.is_none()
    }

    /// Returns how many ranges lookups have visited.
    pub(super) fn scanned(&self) -> u64 {
        self.scanned.get()
    }

    /// Calls `found` for every watcher that watches `key`.
    pub fn matching(&self, key: &[u8], mut found: impl FnMut(W)) {
        self.sets(key, &mut |watchers: &WatcherSet<W>| {
            watchers.iter().for_each(&mut found);
            true
        });
    }

    /// Returns whether any watcher matches `key`.
    pub(super) fn any(&self, key: &[u8]) -> bool {
        !self.sets(key, &mut |_| false)
    }

    /// Calls `found` with the watchers of each range that contains `key`, until it returns `false`. Returns its last
    /// result.
    pub(super) fn sets<'a>(&'a self, key: &[u8], found: &mut impl FnMut(&'a WatcherSet<W>) -> bool) -> bool {
        let mut scanned = 1;
        let last = self.keys.get(key).is_none_or(&mut *found) && stab(&self.root, key, found, &mut scanned);
        self.scanned.add(scanned);
        last
    }
}

impl<W: Copy + Ord> WatcherSet<W> {
    pub(super) fn iter(&self) -> impl Iterator<Item = W> + '_ {
        let (one, many) = match self {
            WatcherSet::One(watcher) => (Some(*watcher), None),
            WatcherSet::Many(watchers) => (None, Some(watchers.iter().copied())),
        };
        one.into_iter().chain(many.into_iter().flatten())
    }

    /// Returns the first watcher. No other set contains it.
    pub(super) fn first(&self) -> W {
        self.iter().next().expect("a set that lost its last watcher is taken out")
    }

    fn insert(&mut self, watcher: W) {
        match self {
            WatcherSet::One(first) => *self = WatcherSet::Many(Box::new(BTreeSet::from([*first, watcher]))),
            WatcherSet::Many(watchers) => drop(watchers.insert(watcher)),
        }
    }

    /// Removes a watcher. Returns whether the set is now empty.
    fn remove(&mut self, watcher: W) -> bool {
        match self {
            WatcherSet::One(only) => *only == watcher,
            WatcherSet::Many(watchers) => {
                watchers.remove(&watcher);
                watchers.is_empty()
            }
        }
    }
}

impl Borrow<[u8]> for ByStart {
    fn borrow(&self) -> &[u8] {
        self.0.start()
    }
}

impl Ord for ByStart {
    fn cmp(&self, other: &ByStart) -> Ordering {
        self.0.start().cmp(other.0.start())
    }
}

impl PartialOrd for ByStart {
    fn partial_cmp(&self, other: &ByStart) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for ByStart {
    fn eq(&self, other: &ByStart) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for ByStart {}

impl<W> RangeNode<W> {
    fn update(mut self: Box<Self>) -> Box<Self> {
        let below = [&self.left, &self.right].into_iter().flatten().map(|child| &child.furthest);
        let furthest = below.fold(&self.range, |a, b| if b.end() > a.end() { b } else { a }).clone();
        self.furthest = furthest;
        self
    }

    fn rotate_right(mut self: Box<Self>) -> Box<Self> {
        let mut top = self.left.take().expect("the caller saw a left child");
        self.left = top.right.take();
        top.right = Some(self.update());
        top.update()
    }

    fn rotate_left(mut self: Box<Self>) -> Box<Self> {
        let mut top = self.right.take().expect("the caller saw a right child");
        self.right = top.left.take();
        top.left = Some(self.update());
        top.update()
    }
}

fn insert<W: Copy + Ord>(link: Link<W>, new: Box<RangeNode<W>>) -> Box<RangeNode<W>> {
    let Some(mut node) = link else { return new };
    match new.range.order(&node.range) {
        Ordering::Equal => {
            node.watchers.insert(new.watchers.first());
            node
        }
        Ordering::Less => {
            let child = insert(node.left.take(), new);
            let up = child.priority > node.priority;
            node.left = Some(child);
            if up { node.rotate_right() } else { node.update() }
        }
        Ordering::Greater => {
            let child = insert(node.right.take(), new);
            let up = child.priority > node.priority;
            node.right = Some(child);
            if up { node.rotate_left() } else { node.update() }
        }
    }
}

fn remove<W: Copy + Ord>(link: Link<W>, range: &Interest, watcher: W) -> Link<W> {
    let mut node = link?;
    match range.order(&node.range) {
        Ordering::Less => node.left = remove(node.left.take(), range, watcher),
        Ordering::Greater => node.right = remove(node.right.take(), range, watcher),
        Ordering::Equal if node.watchers.remove(watcher) => {
            return merge(node.left.take(), node.right.take());
        }
        Ordering::Equal => {}
    }
    Some(node.update())
}

fn merge<W>(left: Link<W>, right: Link<W>) -> Link<W> {
    match (left, right) {
        (None, other) | (other, None) => other,
        (Some(mut l), Some(r)) if l.priority > r.priority => {
            l.right = merge(l.right.take(), Some(r));
            Some(l.update())
        }
        (left, Some(mut r)) => {
            r.left = merge(left, r.left.take());
            Some(r.update())
        }
    }
}

fn stab<'a, W>(
    link: &'a Link<W>,
    key: &[u8],
    found: &mut impl FnMut(&'a WatcherSet<W>) -> bool,
    scanned: &mut u64,
) -> bool {
    let Some(node) = link else { return true };
    *scanned += 1;
    if !node.furthest.end().is_after(key) {
        return true;
    }
    if !stab(&node.left, key, found, scanned) {
        return false;
    }
    if node.range.start() > key {
        return true;
    }
    if node.range.end().is_after(key) {
        let wants_more = found(&node.watchers);
        if !wants_more {
            return false;
        }
    }
    stab(&node.right, key, found, scanned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn key(n: u64) -> Bytes {
        Bytes::from(format!("{:02}", n % 100))
    }

    // rule: WATCH-4
    #[test]
    fn matches_are_those_of_a_list_of_all_watchers() {
        let mut ranges = WatcherIndex::default();
        let mut list: Vec<(u64, WatchTarget)> = Vec::new();
        let mut matched = 0;
        for step in 0..20_000u64 {
            let draw = draw(0, step + 7);
            if draw.is_multiple_of(3) && !list.is_empty() {
                let (id, watched) = list.swap_remove((draw >> 8) as usize % list.len());
                ranges.remove(&watched, id);
            } else if list.len() < 60 {
                let (a, b) = (key(draw >> 16), key(draw >> 32));
                let watched = match draw % 5 {
                    0 => WatchTarget::Key(a),
                    1 => WatchTarget::Range(a, KeyBound::Open),
                    _ if a < b => WatchTarget::Range(a, KeyBound::Before(b)),
                    _ => continue,
                };
                ranges.insert(&watched, step);
                list.push((step, watched));
            }
            let probe = key(draw >> 48);
            let mut found = Vec::new();
            ranges.matching(&probe, |w| found.push(w));
            found.sort_unstable();
            let mut expected: Vec<u64> =
                list.iter().filter(|(_, w)| w.contains(&probe)).map(|(id, _)| *id).collect();
            expected.sort_unstable();
            assert_eq!(found, expected, "step {step}");
            matched += found.len();
        }
        assert!(matched > 50_000, "only {matched} matches were compared");
        for (id, watched) in list {
            ranges.remove(&watched, id);
        }
        assert!(ranges.is_empty());
    }
    thread_local! {
        static COMPARED: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
    }

    /// A watcher that counts comparisons.
    #[derive(Clone, Copy, Debug)]
    struct Counted(u64);

    impl PartialEq for Counted {
        fn eq(&self, other: &Counted) -> bool {
            self.cmp(other).is_eq()
        }
    }

    impl Eq for Counted {}

    impl PartialOrd for Counted {
        fn partial_cmp(&self, other: &Counted) -> Option<Ordering> {
            Some(self.cmp(other))
        }
    }

    impl Ord for Counted {
        fn cmp(&self, other: &Counted) -> Ordering {
            COMPARED.set(COMPARED.get() + 1);
            self.0.cmp(&other.0)
        }
    }

    /// Returns the comparisons for each watcher while all watchers of the same keys are removed.
    fn compared(watchers: u64, watched: &WatchTarget) -> u64 {
        let mut ranges = WatcherIndex::default();
        (0..watchers).for_each(|n| ranges.insert(watched, Counted(n)));
        COMPARED.set(0);
        (0..watchers).for_each(|n| ranges.remove(watched, Counted(n)));
        assert!(ranges.is_empty());
        COMPARED.get() / watchers
    }

    #[test]
    fn watchers_of_the_same_keys_leave_at_a_cost_that_does_not_grow_with_their_number() {
        for watched in [WatchTarget::Key(key(1)), WatchTarget::Range(key(1), KeyBound::Open)] {
            let (few, many) = (compared(1_000, &watched), compared(16_000, &watched));
            println!("{watched:?}: {few} comparisons each with 1,000 watchers, {many} with 16,000");
            assert!(many <= 2 * few + 8, "{few} comparisons each with 1,000 watchers, {many} with 16,000");
        }
    }
}
