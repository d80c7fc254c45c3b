// SPDX-License-Identifier: Apache-2.0
//! A set of keys, stored as intervals.
//!
//! Holds     adjacent and overlapping intervals are merged, so one search shows whether a key is in the set.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use crate::ops::{KeyRange, RangeEnd};

/// The end of an interval: before a key, or open.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum IntervalEnd {
    Before(Bytes),
    Open,
}

impl IntervalEnd {
    fn is_after(&self, key: &[u8]) -> bool {
        match self {
            IntervalEnd::Before(end) => key < &end[..],
            IntervalEnd::Open => true,
        }
    }
}

/// Returns the smallest key above `key`.
pub(crate) fn after(key: &[u8]) -> Bytes {
    [key, b"\0"].concat().into()
}

/// A set of keys, as sorted intervals.
#[derive(Clone, Default, Debug)]
pub struct KeySet {
    end_by_start: BTreeMap<Bytes, IntervalEnd>,
}

impl<'a> FromIterator<&'a KeyRange> for KeySet {
    fn from_iter<I: IntoIterator<Item = &'a KeyRange>>(ranges: I) -> KeySet {
        let mut set = KeySet::default();
        ranges.into_iter().for_each(|keys| set.add(keys));
        set
    }
}

impl KeySet {
    /// Adds the keys of an interval. An interval that ends before it begins has no keys.
    pub fn add(&mut self, keys: &KeyRange) {
        let end = match &keys.end {
            RangeEnd::Single => IntervalEnd::Before(after(&keys.key)),
            RangeEnd::Until(end) if *end <= keys.key => return,
            RangeEnd::Until(end) => IntervalEnd::Before(end.clone()),
            RangeEnd::FromKey => IntervalEnd::Open,
        };
        self.insert(keys.key.clone(), end);
    }

    /// Adds all keys of another set.
    pub fn add_all(&mut self, other: KeySet) {
        for (start, end) in other.end_by_start {
            self.insert(start, end);
        }
    }

    fn insert(&mut self, mut start: Bytes, mut end: IntervalEnd) {
        loop {
            // Finds the last interval that begins at or before the end of the new one.
            let upper = match &end {
                IntervalEnd::Before(end) => Bound::Included(&end[..]),
                IntervalEnd::Open => Bound::Unbounded,
            };
            let last = self.end_by_start.range::<[u8], _>((Bound::Unbounded, upper)).next_back();
            let Some((s, e)) = last.map(|(s, e)| (s.clone(), e.clone())) else { break };
            if e < IntervalEnd::Before(start.clone()) {
                break;
            }
            self.end_by_start.remove(&s);
            start = start.min(s);
            end = end.max(e);
        }
        self.end_by_start.insert(start, end);
    }

    /// Removes one key.
    pub fn remove(&mut self, key: &[u8]) {
        let Some((start, end)) = self.around(key) else { return };
        let start = start.clone();
        let end = end.clone();
        if start[..] == *key {
            self.end_by_start.remove(&start);
        } else {
            self.end_by_start.insert(start, IntervalEnd::Before(Bytes::copy_from_slice(key)));
        }
        let next = after(key);
        if end.is_after(&next) {
            self.end_by_start.insert(next, end);
        }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.around(key).is_some()
    }

    pub(crate) fn interval_count(&self) -> usize {
        self.end_by_start.len()
    }

    /// Returns the end of the interval that contains `key`. Within the result, `None` is an open end.
    pub(crate) fn end_around(&self, key: &[u8]) -> Option<Option<Bytes>> {
        match self.around(key)? {
            (_, IntervalEnd::Before(end)) => Some(Some(end.clone())),
            (_, IntervalEnd::Open) => Some(None),
        }
    }

    /// Returns the start of the interval that contains the last keys before `end`. `None` is an open end.
    pub(crate) fn start_before(&self, end: Option<&[u8]>) -> Option<Bytes> {
        let below = (Bound::Unbounded, end.map_or(Bound::Unbounded, Bound::Excluded));
        let (start, found) = self.end_by_start.range::<[u8], _>(below).next_back()?;
        let reaches_end = match found {
            IntervalEnd::Before(found) => end.is_some_and(|end| end <= &found[..]),
            IntervalEnd::Open => true,
        };
        reaches_end.then(|| start.clone())
    }

    /// Returns the interval that contains a key.
    fn around(&self, key: &[u8]) -> Option<(&Bytes, &IntervalEnd)> {
        let upto = (Bound::Unbounded, Bound::Included(key));
        self.end_by_start.range::<[u8], _>(upto).next_back().filter(|(_, end)| end.is_after(key))
    }

    /// Returns the parts of `keys` that are not in the set, in key order.
    pub fn gaps(&self, keys: &KeyRange) -> Vec<KeyRange> {
        if self.end_by_start.is_empty() {
            return vec![keys.clone()];
        }
        if keys.end == RangeEnd::Single {
            return if self.contains(&keys.key) { Vec::new() } else { vec![keys.clone()] };
        }
        let mut from = match self.around(&keys.key) {
            None => keys.key.clone(),
            Some((_, IntervalEnd::Open)) => return Vec::new(),
            Some((_, IntervalEnd::Before(end))) => end.clone(),
        };
        let mut gaps = Vec::new();
        while !keys.is_past(&from) {
            let beyond = (Bound::Included(&from[..]), Bound::Unbounded);
            let next = self.end_by_start.range::<[u8], _>(beyond).next();
            let Some((start, end)) = next.filter(|(start, _)| !keys.is_past(start)) else {
                gaps.push(KeyRange { key: from, end: keys.end.clone() });
                break;
            };
            if from < *start {
                gaps.push(KeyRange { key: from, end: RangeEnd::Until(start.clone()) });
            }
            match end {
                IntervalEnd::Open => break,
                IntervalEnd::Before(end) => from = end.clone(),
            }
        }
        gaps
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(text: &str) -> KeyRange {
        let (key, end) = match text.split_once('-') {
            None => (text, RangeEnd::Single),
            Some((key, "")) => (key, RangeEnd::FromKey),
            Some((key, end)) => (key, RangeEnd::Until(Bytes::copy_from_slice(end.as_bytes()))),
        };
        KeyRange { key: Bytes::copy_from_slice(key.as_bytes()), end }
    }

    /// Compares sets with lists of keys. The keys are single letters, and the keys directly after them.
    #[test]
    fn a_set_agrees_with_a_list_of_its_keys_and_its_gaps_are_the_rest() {
        let probes: Vec<Vec<u8>> = (b'a'..=b'j').flat_map(|letter| [vec![letter], vec![letter, 0]]).collect();
        let letter = |n: u32| char::from(b'a' + (n % 9) as u8);
        let mut draws = 0_u32;
        let mut draw = || {
            draws = draws.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            draws >> 16
        };
        for _ in 0..2000 {
            let (mut set, mut held) = (KeySet::default(), vec![false; probes.len()]);
            for _ in 0..draw() % 8 {
                let (from, to) = (letter(draw()), letter(draw()));
                let text = match draw() % 4 {
                    0 => format!("{from}"),
                    1 if draw() % 4 == 0 => format!("{from}-"),
                    2 => {
                        let key = [from as u8];
                        set.remove(&key);
                        held[probes.iter().position(|probe| *probe == key).expect("one of them")] = false;
                        continue;
                    }
                    _ => format!("{from}-{to}"),
                };
                set.add(&range(&text));
                for (held, probe) in held.iter_mut().zip(&probes) {
                    *held |= range(&text).contains(probe);
                }
            }
            for (held, probe) in held.iter().zip(&probes) {
                assert_eq!(set.contains(probe), *held, "{probe:?} in {set:?}");
            }
            for text in ["a-", "c-g", "d", "g-c"] {
                let asked = range(text);
                let gaps = set.gaps(&asked);
                for (held, probe) in held.iter().zip(&probes) {
                    let gap = gaps.iter().filter(|gap| gap.contains(probe)).count();
                    let left = asked.contains(probe) && !held;
                    assert_eq!(gap, usize::from(left), "{probe:?} of {text} beside {set:?}: {gaps:?}");
                }
                assert!(gaps.windows(2).all(|pair| pair[0].key < pair[1].key), "in order: {gaps:?}");
            }
        }
    }
}
