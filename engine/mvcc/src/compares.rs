// SPDX-License-Identifier: Apache-2.0
//! Evaluates the compares of transactions in a single walk over the keys.
//!
//! Owns      the meaning of a compare, and the search for the first failing compare of each list.
//! Holds     1. all compares see the same state, from before the transaction;
//!           2. the walk looks at each key once, no matter how many intervals contain it. Besides that, a compare
//!              costs a few searches;
//!           3. the result is the same as if the compares were evaluated one after the other.
//! Never     chooses a branch.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use cairn_engine::{Result, Value};

use crate::cell::LiveKey;
use crate::index::{KeyVersion, KeyWalk, TreeSource, cell_of, record_at, resolve};
use crate::kv::{KvRef, pair_of};
use crate::ops::{Compare, CompareResult, CompareTarget, KeyRange, RangeEnd};
use crate::revision::Revision;
use crate::trees::IDX;

const NOTHING: KvRef<'static> = KvRef { key: &[], create: 0, modified: 0, version: 0, value: &[], lease: 0 };

/// The index cell that a compare has looked up. The usual transaction goes on to put that key.
pub(crate) struct ComparedCell<'c> {
    pub(crate) key: &'c [u8],
    pub(crate) cell: Option<Value>,
}

/// Returns the index of the first failing compare, or `None` if all of them hold. Also returns the last cell that it
/// has looked up, unless a compare is of an interval.
pub(crate) fn first_failure<'c, T: TreeSource>(
    trees: &T,
    list: &'c [Compare],
    at: Revision,
) -> Result<(Option<usize>, Option<ComparedCell<'c>>)> {
    if list.iter().any(is_ranged) {
        return Ok((first_failures(trees, &[list], at)?[0], None));
    }
    first_single_failure(trees, list, at)
}

fn is_ranged(compare: &Compare) -> bool {
    compare.keys.end != RangeEnd::Single
}

/// Returns the index of the first failing compare in each list, or `None` if all of them hold.
pub(crate) fn first_failures<T: TreeSource>(
    trees: &T,
    lists: &[&[Compare]],
    at: Revision,
) -> Result<Vec<Option<usize>>> {
    let mut failures = Vec::with_capacity(lists.len());
    for list in lists {
        let (failure, _) = first_single_failure(trees, list, at)?;
        failures.push(failure);
    }
    if !lists.iter().any(|list| list.iter().any(is_ranged)) {
        return Ok(failures);
    }
    CompareSweep::new(lists, failures).run(trees, at)
}

/// Does what [`first_failure`] does, for the compares of a single key.
fn first_single_failure<'c, T: TreeSource>(
    trees: &T,
    list: &'c [Compare],
    at: Revision,
) -> Result<(Option<usize>, Option<ComparedCell<'c>>)> {
    let mut last = None;
    for (position, compare) in list.iter().enumerate() {
        if is_ranged(compare) {
            continue;
        }
        let key = &compare.keys.key[..];
        let cell = trees.get(&IDX, key)?;
        let found = match &cell {
            Some(cell) => resolve(trees, key, &cell_of(cell)?, at)?,
            None => None,
        };
        let holds = match found {
            None => holds_without_key(compare),
            Some(found) => with_pair(trees, found, reads_value(compare), |kv| holds_for(compare, kv))?,
        };
        last = Some(ComparedCell { key, cell });
        if !holds {
            return Ok((Some(position), last));
        }
    }
    Ok((None, last))
}

fn reads_value(compare: &Compare) -> bool {
    matches!(compare.target, CompareTarget::Value(_))
}

/// Returns whether a compare holds for a missing key. A compare of the value fails. All other fields count as zero.
fn holds_without_key(compare: &Compare) -> bool {
    !reads_value(compare) && holds_for(compare, NOTHING)
}

/// Calls `inspect` with a pair. Reads its record only if a compare needs the value, or if the index lacks another
/// field.
fn with_pair<T: TreeSource, R>(
    trees: &T,
    found: KeyVersion,
    value: bool,
    inspect: impl FnOnce(KvRef<'_>) -> R,
) -> Result<R> {
    match found.life {
        Some(life) if !value => {
            let LiveKey { create, version, lease, .. } = life;
            Ok(inspect(KvRef { create, modified: found.revision.main, version, lease, ..NOTHING }))
        }
        _ => Ok(inspect(pair_of(&record_at(trees, found.revision)?)?)),
    }
}

fn holds_for(compare: &Compare, kv: KvRef<'_>) -> bool {
    let order = match &compare.target {
        CompareTarget::Version(n) => kv.version.cmp(n),
        CompareTarget::Create(n) => kv.create.cmp(n),
        CompareTarget::Mod(n) => kv.modified.cmp(n),
        CompareTarget::Value(value) => kv.value.cmp(value),
        CompareTarget::Lease(n) => kv.lease.cmp(n),
        CompareTarget::Unknown => Ordering::Equal,
    };
    match compare.result {
        CompareResult::Equal => order.is_eq(),
        CompareResult::NotEqual => order.is_ne(),
        CompareResult::Greater => order.is_gt(),
        CompareResult::Less => order.is_lt(),
        CompareResult::Unknown => true,
    }
}

/// A compare of an interval.
struct RangeCompare<'c> {
    compare: &'c Compare,
    /// The compare's list, and its index in the list.
    list: usize,
    position: usize,
    /// Whether the walk has reached the interval, and whether it has found a key there.
    begun: bool,
    seen: bool,
    /// The compare holds, it fails, or its result no longer matters.
    decided: bool,
}

/// The state of the walk for the compares of all lists.
struct CompareSweep<'c> {
    failures: Vec<Option<usize>>,
    /// The compares, sorted by the first key of their intervals.
    ranged: Vec<RangeCompare<'c>>,
    /// The undecided compares of each list, sorted by their index.
    of_list: Vec<Vec<usize>>,
    /// The number of compares that have begun and are undecided, and how many of them need values.
    open: usize,
    open_values: usize,
    /// Compares that have begun, but without a key in the interval so far.
    fresh: Vec<usize>,
    /// The ends of the intervals that have begun.
    ends: BTreeMap<Bytes, Vec<usize>>,
    /// Compares that held for all keys so far, sorted by the operand that decides when they fail.
    versions: SortedOperands<i64>,
    creates: SortedOperands<i64>,
    mods: SortedOperands<i64>,
    leases: SortedOperands<i64>,
    values: SortedOperands<&'c [u8]>,
}

impl<'c> CompareSweep<'c> {
    /// Prepares the walk. `failures` are the failures that are already known. Later compares in the same list do not
    /// matter.
    fn new(lists: &[&'c [Compare]], failures: Vec<Option<usize>>) -> Self {
        let mut ranged = Vec::new();
        for (list, (compares, failure)) in lists.iter().zip(&failures).enumerate() {
            for (position, compare) in compares[..failure.unwrap_or(compares.len())].iter().enumerate() {
                if compare.keys.end != RangeEnd::Single {
                    ranged.push(RangeCompare {
                        compare,
                        list,
                        position,
                        begun: false,
                        seen: false,
                        decided: false,
                    });
                }
            }
        }
        ranged.sort_by(|a, b| a.compare.keys.key.cmp(&b.compare.keys.key));
        let mut of_list = vec![Vec::new(); lists.len()];
        for (i, one) in ranged.iter().enumerate() {
            of_list[one.list].push(i);
        }
        for list in &mut of_list {
            list.sort_by_key(|i| ranged[*i].position);
        }
        CompareSweep {
            failures,
            ranged,
            of_list,
            open: 0,
            open_values: 0,
            fresh: Vec::new(),
            ends: BTreeMap::new(),
            versions: SortedOperands::default(),
            creates: SortedOperands::default(),
            mods: SortedOperands::default(),
            leases: SortedOperands::default(),
            values: SortedOperands::default(),
        }
    }

    fn run<T: TreeSource>(mut self, trees: &T, at: Revision) -> Result<Vec<Option<usize>>> {
        let mut from = 0;
        while from < self.ranged.len() {
            let (upto, end) = self.connected(from);
            self.walk(trees, at, from..upto, end)?;
            from = upto;
        }
        Ok(self.failures)
    }

    /// Returns the end of a group of overlapping intervals that begins at `from`: the index after the last one, and
    /// the end of its keys.
    fn connected(&self, from: usize) -> (usize, RangeEnd) {
        let mut end = self.ranged[from].compare.keys.end.clone();
        let mut upto = from + 1;
        while let Some(next) = self.ranged.get(upto) {
            let keys = &next.compare.keys;
            match &end {
                RangeEnd::Until(end) if keys.key >= *end => break,
                _ => {}
            }
            end = later(end, &keys.end);
            upto += 1;
        }
        (upto, end)
    }

    /// Looks at the keys of overlapping intervals.
    fn walk<T: TreeSource>(
        &mut self,
        trees: &T,
        at: Revision,
        these: Range<usize>,
        end: RangeEnd,
    ) -> Result<()> {
        let mut next = these.start;
        loop {
            // If no compare has begun, the walk jumps to the next interval.
            while next < these.end && self.ranged[next].decided {
                next += 1;
            }
            if next == these.end {
                return Ok(());
            }
            let keys = KeyRange { key: self.ranged[next].compare.keys.key.clone(), end: end.clone() };
            let mut walk = KeyWalk::forward(trees, &keys, at);
            loop {
                let Some((key, found)) = walk.next()? else {
                    these.for_each(|i| self.ends_here(i));
                    return Ok(());
                };
                while next < these.end && self.ranged[next].compare.keys.key <= *key {
                    self.begin(next);
                    next += 1;
                }
                self.end_before(key);
                if self.open > 0 {
                    let failed = with_pair(trees, found, self.open_values > 0, |kv| self.evaluate(kv))?;
                    failed.into_iter().for_each(|i| self.fail(i));
                }
                if self.open == 0 {
                    break;
                }
            }
        }
    }

    fn begin(&mut self, i: usize) {
        let one = &mut self.ranged[i];
        if one.decided {
            return;
        }
        one.begun = true;
        self.open += 1;
        self.open_values += usize::from(reads_value(one.compare));
        self.fresh.push(i);
        if let RangeEnd::Until(end) = &one.compare.keys.end {
            self.ends.entry(end.clone()).or_default().push(i);
        }
    }

    /// Decides the compares whose intervals end at or before `key`.
    fn end_before(&mut self, key: &[u8]) {
        while let Some(first) = self.ends.first_entry()
            && first.key()[..] <= *key
        {
            first.remove().into_iter().for_each(|i| self.ends_here(i));
        }
    }

    /// Decides a compare whose interval has no more keys.
    fn ends_here(&mut self, i: usize) {
        let one = &self.ranged[i];
        if one.decided {
            return;
        }
        if one.seen || holds_without_key(one.compare) { self.decide(i) } else { self.fail(i) }
    }

    fn decide(&mut self, i: usize) {
        let one = &mut self.ranged[i];
        let was_open = one.begun && !one.decided;
        one.decided = true;
        if was_open {
            self.open -= 1;
            self.open_values -= usize::from(reads_value(one.compare));
        }
    }

    /// Marks a compare as the first known failure of its list. The results of later compares in the list no longer
    /// matter.
    fn fail(&mut self, i: usize) {
        let list = self.ranged[i].list;
        let position = self.ranged[i].position;
        if self.ranged[i].decided {
            return;
        }
        self.failures[list] = Some(position);
        while let Some(last) = self.of_list[list].pop_if(|last| self.ranged[*last].position >= position) {
            self.decide(last);
        }
    }

    /// Returns the open compares that fail for a pair.
    fn evaluate(&mut self, kv: KvRef<'_>) -> Vec<usize> {
        let mut failed = Vec::new();
        self.versions.take_failed(&kv.version, &mut failed);
        self.creates.take_failed(&kv.create, &mut failed);
        self.mods.take_failed(&kv.modified, &mut failed);
        self.leases.take_failed(&kv.lease, &mut failed);
        if self.open_values > 0 {
            self.values.take_failed(kv.value, &mut failed);
        }
        for i in std::mem::take(&mut self.fresh) {
            let RangeCompare { compare, decided, .. } = self.ranged[i];
            if decided {
                continue;
            }
            if !holds_for(compare, kv) {
                failed.push(i);
                continue;
            }
            self.ranged[i].seen = true;
            match &compare.target {
                _ if compare.result == CompareResult::Unknown => self.decide(i),
                CompareTarget::Unknown => self.decide(i),
                CompareTarget::Version(n) => self.versions.add(*n, compare.result, i),
                CompareTarget::Create(n) => self.creates.add(*n, compare.result, i),
                CompareTarget::Mod(n) => self.mods.add(*n, compare.result, i),
                CompareTarget::Lease(n) => self.leases.add(*n, compare.result, i),
                CompareTarget::Value(value) => self.values.add(value, compare.result, i),
            }
        }
        failed
    }
}

fn later(a: RangeEnd, b: &RangeEnd) -> RangeEnd {
    match (&a, b) {
        (RangeEnd::Until(a_end), RangeEnd::Until(b_end)) if a_end >= b_end => a,
        (RangeEnd::FromKey, _) => a,
        _ => b.clone(),
    }
}

/// The compares of one field, sorted by their operands.
struct SortedOperands<V> {
    equal: BTreeMap<V, Vec<usize>>,
    not_equal: BTreeMap<V, Vec<usize>>,
    greater: BTreeMap<V, Vec<usize>>,
    less: BTreeMap<V, Vec<usize>>,
}

impl<V> Default for SortedOperands<V> {
    fn default() -> Self {
        let (equal, not_equal, greater, less) = Default::default();
        SortedOperands { equal, not_equal, greater, less }
    }
}

impl<V: Ord> SortedOperands<V> {
    fn add(&mut self, operand: V, result: CompareResult, i: usize) {
        let map = match result {
            CompareResult::Equal => &mut self.equal,
            CompareResult::NotEqual => &mut self.not_equal,
            CompareResult::Greater => &mut self.greater,
            CompareResult::Less => &mut self.less,
            CompareResult::Unknown => return,
        };
        map.entry(operand).or_default().push(i);
    }

    /// Removes the compares that `field` does not satisfy. Each compare is removed at most once, no matter how many
    /// keys follow.
    fn take_failed<Q: Ord + ?Sized>(&mut self, field: &Q, failed: &mut Vec<usize>)
    where
        V: Borrow<Q>,
    {
        if !self.not_equal.is_empty() {
            failed.extend(self.not_equal.remove(field).into_iter().flatten());
        }
        take_below(&mut self.equal, field, false, failed);
        take_above(&mut self.equal, field, false, failed);
        take_below(&mut self.less, field, true, failed);
        take_above(&mut self.greater, field, true, failed);
    }
}

/// Removes the entries with keys below `field`. With `at_too`, also removes the entry at `field`.
fn take_below<V: Ord + Borrow<Q>, Q: Ord + ?Sized>(
    map: &mut BTreeMap<V, Vec<usize>>,
    field: &Q,
    at_too: bool,
    out: &mut Vec<usize>,
) {
    while let Some(first) = map.first_entry()
        && (first.key().borrow() < field || (at_too && first.key().borrow() == field))
    {
        out.extend(first.remove());
    }
}

/// Removes the entries with keys above `field`. With `at_too`, also removes the entry at `field`.
fn take_above<V: Ord + Borrow<Q>, Q: Ord + ?Sized>(
    map: &mut BTreeMap<V, Vec<usize>>,
    field: &Q,
    at_too: bool,
    out: &mut Vec<usize>,
) {
    while let Some(last) = map.last_entry()
        && (last.key().borrow() > field || (at_too && last.key().borrow() == field))
    {
        out.extend(last.remove());
    }
}
