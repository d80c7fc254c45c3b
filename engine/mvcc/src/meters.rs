// SPDX-License-Identifier: Apache-2.0
//! The keys and bytes under chosen prefixes.
//!
//! Owns      the meters, and the search for those of a key.
//! Holds     1. a meter shows the live keys under its prefix, and the bytes of these keys and their values. Until its
//!              first count ends, it shows only the keys that the count has passed;
//!           2. a meter depends only on the applied requests, and not on purges or checkpoints.
//! Never     stores a meter: the owner does.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{AddAssign, Bound, Sub};

use bytes::Bytes;

use crate::cell::{IndexCell, LiveKey};
use crate::kv::KvRef;

/// A number of keys, and the bytes of these keys and their values. A difference may be negative.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct PrefixUsage {
    pub keys: i64,
    pub bytes: i64,
}

impl PrefixUsage {
    pub const fn new(keys: i64, bytes: i64) -> PrefixUsage {
        PrefixUsage { keys, bytes }
    }

    /// Returns the usage of a key whose newest revision is `modified`. The index cell is enough to know it.
    pub(crate) fn of_key(key: &[u8], modified: i64, life: Option<LiveKey>) -> PrefixUsage {
        let Some(LiveKey { create, version, size, lease }) = life else { return PrefixUsage::default() };
        let pair = KvRef { key, create, modified, version, value: &[], lease };
        PrefixUsage::of_pair(key, pair.value_len_in_record_of(size))
    }

    pub(crate) fn of_cell(key: &[u8], cell: Option<&IndexCell<'_>>) -> PrefixUsage {
        cell.map_or(PrefixUsage::default(), |cell| PrefixUsage::of_key(key, cell.newest.main, cell.life))
    }

    pub(crate) fn of_pair(key: &[u8], value_len: usize) -> PrefixUsage {
        PrefixUsage::new(1, (key.len() + value_len) as i64)
    }
}

impl AddAssign for PrefixUsage {
    fn add_assign(&mut self, other: PrefixUsage) {
        *self = PrefixUsage::new(self.keys + other.keys, self.bytes + other.bytes);
    }
}

impl Sub for PrefixUsage {
    type Output = PrefixUsage;

    fn sub(self, other: PrefixUsage) -> PrefixUsage {
        PrefixUsage::new(self.keys - other.keys, self.bytes - other.bytes)
    }
}

/// The usage of one prefix, and its bounds.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Meter {
    pub max: PrefixUsage,
    pub usage: PrefixUsage,
    /// The key at which the first count continues. `None` once it has ended.
    pub uncounted: Option<Bytes>,
}

impl Meter {
    pub fn new(max: PrefixUsage, usage: PrefixUsage, uncounted: Option<Bytes>) -> Meter {
        Meter { max, usage, uncounted }
    }

    pub(crate) fn lacks_keys_for(&self, growth: PrefixUsage) -> bool {
        growth.keys > 0 && self.usage.keys + growth.keys > self.max.keys
    }

    fn lacks_bytes_for(&self, growth: PrefixUsage) -> bool {
        growth.bytes > 0 && self.usage.bytes + growth.bytes > self.max.bytes
    }

    pub(crate) fn would_exceed(&self, growth: PrefixUsage) -> bool {
        self.lacks_keys_for(growth) || self.lacks_bytes_for(growth)
    }
}

/// A prefix that a request would grow beyond a bound.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Excess {
    pub prefix: Bytes,
    /// Whether the request exceeds the bound on keys. Otherwise it exceeds the one on bytes.
    pub is_of_keys: bool,
}

/// Decides whether a request runs although it exceeds these prefixes. The list is sorted, and never empty.
pub type AdmitExcess<'a> = &'a mut dyn FnMut(&[Excess]) -> bool;

/// The meters of all measured prefixes. Prefixes may overlap.
#[derive(Clone, Debug, Default)]
pub struct Meters {
    by_prefix: BTreeMap<Bytes, Meter>,
    changed: BTreeSet<Bytes>,
}

impl Meters {
    pub fn is_empty(&self) -> bool {
        self.by_prefix.is_empty()
    }

    pub fn get(&self, prefix: &[u8]) -> Option<&Meter> {
        self.by_prefix.get(prefix)
    }

    pub fn insert(&mut self, prefix: Bytes, meter: Meter) {
        self.by_prefix.insert(prefix, meter);
    }

    pub fn remove(&mut self, prefix: &[u8]) {
        self.by_prefix.remove(prefix);
        self.changed.remove(prefix);
    }

    /// Returns the prefixes whose meters writes or counts have changed since the last call.
    pub fn take_changed(&mut self) -> BTreeSet<Bytes> {
        std::mem::take(&mut self.changed)
    }

    /// Adds the result of one step of a first count.
    pub(crate) fn add_counted(&mut self, prefix: &Bytes, counted: PrefixUsage, uncounted: Option<Bytes>) {
        let meter = self.by_prefix.get_mut(prefix).expect("only a measured prefix is counted");
        meter.usage += counted;
        meter.uncounted = uncounted;
        self.changed.insert(prefix.clone());
    }

    /// Returns the longest measured prefix of `key`.
    pub(crate) fn longest_prefix_of(&self, mut key: &[u8]) -> Option<&Bytes> {
        loop {
            let below = (Bound::Unbounded, Bound::Included(key));
            let (prefix, _) = self.by_prefix.range::<[u8], _>(below).next_back()?;
            let common = prefix.iter().zip(key).take_while(|(a, b)| a == b).count();
            if common == prefix.len() {
                return Some(prefix);
            }
            key = &key[..common];
        }
    }

    /// Returns the next shorter measured prefix.
    fn parent_of(&self, prefix: &[u8]) -> Option<&Bytes> {
        self.longest_prefix_of(prefix.split_last()?.1)
    }

    pub(crate) fn prefixes_of(&self, key: &[u8]) -> impl Iterator<Item = &Bytes> {
        std::iter::successors(self.longest_prefix_of(key), |prefix| self.parent_of(prefix))
    }

    /// Adds the growth of one key to its prefixes.
    pub(crate) fn record(&mut self, key: &[u8], growth: PrefixUsage) {
        if growth == PrefixUsage::default() {
            return;
        }
        let mut next = self.longest_prefix_of(key).cloned();
        while let Some(prefix) = next {
            next = self.parent_of(&prefix).cloned();
            let meter = self.by_prefix.get_mut(&prefix).expect("the search found it");
            if meter.uncounted.as_ref().is_none_or(|from| key < &from[..]) {
                meter.usage += growth;
                self.changed.insert(prefix);
            }
        }
    }
}
