// SPDX-License-Identifier: Apache-2.0
//! Counts the keys of a new meter, and finds the writes that would exceed a meter's bounds.
//!
//! Owns      the first count, and the growth that a request would cause.
//! Holds     a request that does not grow a prefix never exceeds it.
//! Never     decides what follows from an excess: the owner does.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use cairn_engine::Error;

use crate::batch::{Batch, lease_is_granted};
use crate::branch::{ChosenBranch, next_branch};
use crate::index::{TreeSource, cell_of};
use crate::keyset::KeySet;
use crate::meters::{AdmitExcess, Excess, Meters, PrefixUsage};
use crate::ops::{KeyRange, Op, PutOp, RangeEnd};
use crate::outcome::{OpError, PutDone};
use crate::trees::IDX;

/// What a request leaves behind.
#[derive(Default)]
struct WritePlan<'t> {
    /// The length of each key's last value. `None` keeps the stored value.
    puts: BTreeMap<&'t [u8], Option<usize>>,
    deleted: KeySet,
    /// The same keys, as intervals that do not overlap.
    deleted_parts: Vec<KeyRange>,
}

impl<'t> WritePlan<'t> {
    fn add_branch(&mut self, path: &ChosenBranch<'t>) {
        let mut nested = path.nested.iter();
        for op in path.ops {
            match op {
                Op::Range(_) => {}
                Op::Put(op) => self.add_put(op),
                Op::Delete(op) => self.add_delete(&op.keys),
                Op::Txn(_) => self.add_branch(next_branch(&mut nested)),
            }
        }
    }

    fn add_put(&mut self, op: &'t PutOp) {
        let value_len = self.puts.entry(&op.key[..]).or_default();
        *value_len = op.value.as_ref().map(Bytes::len).or(*value_len);
    }

    fn add_delete(&mut self, keys: &'t KeyRange) {
        let from = self.puts.range::<&[u8], _>(&keys.key[..]..).map(|(key, _)| *key);
        for key in from.take_while(|key| keys.contains(key)).collect::<Vec<_>>() {
            self.puts.remove(key);
        }
        self.deleted_parts.extend(self.deleted.gaps(keys));
        self.deleted.add(keys);
    }
}

impl Batch<'_> {
    /// Returns the meters that the writes of this batch move. A new batch has none: the owner lends it its own.
    pub fn meters_mut(&mut self) -> &mut Meters {
        &mut self.meters
    }

    /// Continues the first count of a prefix by at most `keys_max` live keys. Reads only the index.
    ///
    /// # Errors
    /// If the engine fails.
    pub fn count_prefix(&mut self, prefix: &Bytes, keys_max: i64) -> Result<(), Error> {
        let Some(key) = self.meters.get(prefix).and_then(|meter| meter.uncounted.clone()) else {
            return Ok(());
        };
        let mut counted = PrefixUsage::default();
        let mut uncounted = None;
        self.each_under(prefix, &KeyRange { key, end: RangeEnd::FromKey }, |key, usage| {
            if counted.keys == keys_max {
                uncounted = Some(Bytes::copy_from_slice(key));
            } else {
                counted += usage;
            }
            uncounted.is_none()
        })?;
        self.meters.add_counted(prefix, counted, uncounted);
        Ok(())
    }

    /// Like [`Batch::put`], but asks `admit` first if the put exceeds a meter. Returns `None` if that refuses it.
    ///
    /// # Errors
    /// As [`Batch::put`].
    pub fn put_metered(
        &mut self,
        op: &PutOp,
        leases: &dyn Fn(i64) -> bool,
        admit: AdmitExcess<'_>,
    ) -> Result<Option<PutDone>, OpError> {
        if self.meters.longest_prefix_of(&op.key).is_some() && lease_is_granted(op, leases) {
            let excess = self.keeping_failure(|batch| {
                if (op.value.is_none() || op.lease.is_none()) && batch.life(&op.key)?.is_none() {
                    return Err(OpError::KeyNotFound);
                }
                let mut plan = WritePlan::default();
                plan.add_put(op);
                Ok(batch.excess_of(&plan)?)
            })?;
            if !excess.is_empty() && !admit(&excess) {
                return Ok(None);
            }
        }
        self.put(op, leases).map(Some)
    }

    /// Returns whether the chosen branches of a transaction may run. They have passed their checks.
    pub(crate) fn admits(&self, path: &ChosenBranch<'_>, admit: AdmitExcess<'_>) -> Result<bool, Error> {
        if self.meters.is_empty() {
            return Ok(true);
        }
        let mut plan = WritePlan::default();
        plan.add_branch(path);
        let excess = self.excess_of(&plan)?;
        Ok(excess.is_empty() || admit(&excess))
    }

    fn excess_of(&self, plan: &WritePlan<'_>) -> Result<Vec<Excess>, Error> {
        let mut excess = Vec::new();
        for (prefix, mut growth) in self.growth_by_puts(plan)? {
            let meter = self.meters.get(prefix).expect("only measured prefixes grow");
            // The walk ends once the deletions have made enough room, so the size of the puts bounds it.
            for part in &plan.deleted_parts {
                if meter.would_exceed(growth) {
                    self.each_under(prefix, part, |_, usage| {
                        growth = growth - usage;
                        meter.would_exceed(growth)
                    })?;
                }
            }
            if meter.would_exceed(growth) {
                excess.push(Excess { prefix: prefix.clone(), is_of_keys: meter.lacks_keys_for(growth) });
            }
        }
        Ok(excess)
    }

    fn growth_by_puts(&self, plan: &WritePlan<'_>) -> Result<BTreeMap<&Bytes, PrefixUsage>, Error> {
        let mut growths = BTreeMap::<_, PrefixUsage>::new();
        for (key, value_len) in &plan.puts {
            let Some(value_len) = value_len else { continue };
            let mut prefixes = self.meters.prefixes_of(key).peekable();
            if prefixes.peek().is_none() {
                continue;
            }
            // A key that the request also deletes is subtracted with the deletions.
            let found = if plan.deleted.contains(key) { None } else { self.trees().get(&IDX, key)? };
            let before = PrefixUsage::of_cell(key, found.as_deref().map(cell_of).transpose()?.as_ref());
            let growth = PrefixUsage::of_pair(key, *value_len) - before;
            prefixes.for_each(|prefix| *growths.entry(prefix).or_default() += growth);
        }
        Ok(growths)
    }

    /// Calls `see` with each live key of `keys` that is under `prefix`, until it returns false.
    fn each_under(
        &self,
        prefix: &[u8],
        keys: &KeyRange,
        mut see: impl FnMut(&[u8], PrefixUsage) -> bool,
    ) -> Result<(), Error> {
        let from = prefix.max(&keys.key[..]);
        if keys.is_past(from) {
            return Ok(());
        }
        let trees = self.trees();
        trees.scan(&IDX, (Bound::Included(from), keys.upper()), |key, cell| {
            trees.count_scanned()?;
            let cell = cell_of(cell)?;
            Ok(key.starts_with(prefix)
                && (cell.life.is_none() || see(key, PrefixUsage::of_cell(key, Some(&cell)))))
        })
    }
}
