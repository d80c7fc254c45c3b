// SPDX-License-Identifier: Apache-2.0
//! Replicates the changes of another store in a running one, with their revisions.
//!
//! Owns      the rules for such changes.
//! Holds     1. a call checks all changes before it writes one, so a refused call changes nothing;
//!           2. a call takes whole revisions, and changes no revision that the store already has.
//! Never     checks that a lease exists: the other store did.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;

use crate::batch::Batch;
use crate::kv::KvRef;
use crate::meta::NEVER_COMPACTED;
use crate::ops::PutOp;
use crate::outcome::OpError;
use crate::outcome::StoredChange;
use crate::revision::Revision;

/// The highest revision that a store takes from outside. Index cells need two spare bits, and later writes need room.
pub(crate) const REVISION_MAX: i64 = 1 << 61;

impl Batch<'_> {
    /// Replicates the next revisions of another store. Watchers get their events. Returns false if a revision is
    /// missing, or if a change would get another create revision or version here.
    ///
    /// # Errors
    /// If the engine fails.
    pub fn repeat(&mut self, changes: &[StoredChange<'_>]) -> Result<bool, OpError> {
        self.keeping_failure(|batch| {
            if !batch.is_continued_by(changes)? {
                return Ok(false);
            }
            for revision in changes.chunk_by(|a, b| a.revision.main == b.revision.main) {
                for StoredChange { delete, kv, .. } in revision {
                    if *delete {
                        batch.delete_key(kv.key)?;
                    } else {
                        let key = Bytes::copy_from_slice(kv.key);
                        let value = Bytes::copy_from_slice(kv.value);
                        batch.write_put(&PutOp {
                            key,
                            value: Some(value),
                            lease: Some(kv.lease),
                            prev_kv: false,
                        })?;
                    }
                }
                batch.end_request();
            }
            Ok(true)
        })
    }

    fn is_continued_by(&self, changes: &[StoredChange<'_>]) -> Result<bool, OpError> {
        let mut lives = HashMap::new();
        let mut last = Revision::end_of(self.revision());
        for StoredChange { revision, delete, kv } in changes {
            let same = revision.main == last.main && Some(revision.sub) == last.sub.checked_add(1);
            let follows = same || *revision == Revision::new(last.main + 1, 0);
            let before = match lives.get(kv.key) {
                Some(life) => *life,
                None => self.life(kv.key)?,
            };
            let after = before.map_or((revision.main, 1), |(create, version)| (create, version + 1));
            let fits = if *delete { before.is_some() } else { (kv.create, kv.version) == after };
            if !follows || !fits || kv.key.is_empty() {
                return Ok(false);
            }
            lives.insert(kv.key, (!delete).then_some(after));
            last = *revision;
        }
        Ok(true)
    }

    /// Moves to revision `to` over revisions that the other store has compacted, and makes it the compact revision.
    /// `survivors` is what the compaction kept of these revisions. `stale` has the keys whose present pairs it did not
    /// keep. Only the `last` leap of a series starts a purge. Returns false if the changes cannot be right.
    ///
    /// # Errors
    /// If the engine fails.
    pub fn leap(
        &mut self,
        to: i64,
        stale: &[Bytes],
        survivors: &[StoredChange<'_>],
        last: bool,
    ) -> Result<bool, OpError> {
        self.keeping_failure(|batch| {
            if !batch.may_leap(to, stale, survivors)? {
                return Ok(false);
            }
            // The stale keys end in the first new revision, after that revision's own changes.
            let next = batch.revision() + 1;
            let compact = batch.compact_revision();
            let (first, rest) =
                survivors.split_at(survivors.partition_point(|change| change.revision.main == next));
            first.iter().try_for_each(|change| batch.load(*change, NEVER_COMPACTED))?;
            let replaced: HashSet<&[u8]> = first.iter().map(|change| change.kv.key).collect();
            let subs = first.last().map_or(0, |change| change.revision.sub + 1)..;
            for (key, sub) in stale.iter().zip(subs) {
                if !replaced.contains(&key[..]) && batch.life(key)?.is_some() {
                    let kv = KvRef { key, create: 0, modified: next, version: 0, value: b"", lease: 0 };
                    batch.load(
                        StoredChange { revision: Revision::new(next, sub), delete: true, kv },
                        NEVER_COMPACTED,
                    )?;
                }
            }
            rest.iter().try_for_each(|change| batch.load(*change, NEVER_COMPACTED))?;
            batch.end_load(to, if last { compact } else { to });
            if last {
                batch.compact(to)?;
            }
            Ok(true)
        })
    }

    fn may_leap(&self, to: i64, stale: &[Bytes], survivors: &[StoredChange<'_>]) -> Result<bool, OpError> {
        let stale: HashSet<&[u8]> = stale.iter().map(|key| &key[..]).collect();
        let mut last = Revision::end_of(self.revision());
        for StoredChange { revision, delete, kv } in survivors {
            let placed = *revision > last && revision.main <= to && (0..REVISION_MAX).contains(&revision.sub);
            let is_valid_put =
                (1..=revision.main).contains(&kv.create) && (1..REVISION_MAX).contains(&kv.version);
            let possible = *delete || is_valid_put;
            let free = stale.contains(kv.key) || self.life(kv.key)?.is_none();
            if !placed || !possible || !free || kv.modified != revision.main || kv.key.is_empty() {
                return Ok(false);
            }
            last = *revision;
        }
        Ok(self.revision() < to && to <= REVISION_MAX)
    }
}
