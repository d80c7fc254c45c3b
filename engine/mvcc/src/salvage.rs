// SPDX-License-Identifier: Apache-2.0
//! Builds an intact store from the live keys of a corrupt one, and reports what is lost.
//!
//! The index names the record of each live key, and the records alone tell which keys are live. So corruption of one of
//! these two trees is measured by the other. A record is the same on all members, and another store can supply it.
//!
//! Owns      the choice of the records to keep, and the account of the loss.
//! Holds     1. a key that is not reported has exactly the value that it had;
//!           2. no loss is reported only if the kept keys have the count and the size that the commit slot states.
//! Never     keeps older revisions, or interprets a small tree.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_engine::inspect::{HiddenKeys, Store as Checkpoint, TreePart};
use cairn_engine::{Db, Result};

use crate::index::{cell_of, revision_of};
use crate::kv::RevisionRecord;
use crate::load::LoadError;
use crate::meta::StoreMeta;
use crate::outcome::StoredChange;
use crate::revision::Revision;
use crate::store::Store;
use crate::trees::{IDX, REV, REVISION_BYTES, SmallTree, damaged};

/// A transaction of the load ends at this size.
const TXN_BYTES: usize = 4 << 20;

const ALL_KEYS: HiddenKeys = HiddenKeys { low: Vec::new(), high: None };
const SMALL_TREES: [SmallTree; 5] =
    [SmallTree::Lease, SmallTree::Alarm, SmallTree::Member, SmallTree::Auth, SmallTree::Meta];

/// What a salvaged store lacks.
#[derive(Debug, Default)]
pub struct StoreLoss {
    /// The first and the last revision of each run that has unreadable records. They may all be outdated.
    pub revisions: Vec<(i64, i64)>,
    pub keys: BTreeMap<Vec<u8>, KeyLoss>,
    /// Keys in these ranges may be missing without being named.
    pub key_ranges: Vec<HiddenKeys>,
    /// The small trees that have lost records.
    pub small_trees: Vec<SmallTree>,
}

impl StoreLoss {
    /// Returns true if only history is lost.
    pub fn is_nothing(&self) -> bool {
        self.keys.is_empty() && self.key_ranges.is_empty() && self.small_trees.is_empty()
    }
}

/// A key that is lost, or whose value may be stale.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyLoss {
    /// The revision of its newest value, if the index still says it.
    pub lost_revision: Option<i64>,
    /// The revision of the value that is kept instead, if there is one.
    pub kept_revision: Option<i64>,
}

/// What can be read of one checkpoint. It takes about 30 bytes of memory for each key.
pub struct SalvagePlan<'s> {
    /// The checkpoint, and then those that may have its unreadable records. Each comes with its revision.
    sources: Vec<(&'s Checkpoint, i64)>,
    meta: StoreMeta,
    kept: BTreeSet<Revision>,
    pub small_records: Vec<(SmallTree, Vec<u8>, Bytes)>,
    pub loss: StoreLoss,
}

/// The newest readable record of a key.
struct NewestRecord {
    at: Revision,
    /// `None` for a tombstone.
    bytes: Option<u64>,
}

impl<'s> SalvagePlan<'s> {
    /// Reads `base`. The `donors` are other checkpoints of the same cluster.
    ///
    /// # Errors
    /// If bytes with a valid checksum cannot be decoded.
    pub fn new(base: &'s Checkpoint, donors: &[&'s Checkpoint]) -> Result<SalvagePlan<'s>> {
        let meta = StoreMeta::of_commit(&base.slot().meta)?;
        let mut sources = vec![(base, meta.revision)];
        for donor in donors {
            let theirs = StoreMeta::of_commit(&donor.slot().meta)?;
            // A later compaction may have purged what is live here.
            if theirs.compact <= meta.revision {
                sources.push((donor, theirs.revision));
            }
        }
        let mut plan = SalvagePlan {
            sources,
            meta,
            kept: BTreeSet::new(),
            small_records: Vec::new(),
            loss: StoreLoss::default(),
        };
        plan.choose_records()?;
        for tree in SMALL_TREES {
            plan.read_small_tree(tree, 0, &ALL_KEYS)?;
        }
        plan.loss.small_trees.dedup();
        Ok(plan)
    }

    fn choose_records(&mut self) -> Result<()> {
        let mut unread = BTreeSet::new();
        let unindexed = self.live_keys(|_, at| {
            unread.insert(at);
        })?;
        let mut kept = BTreeSet::new();
        let mut kept_bytes = 0;
        self.loss.revisions = self.records(&mut |change, record| {
            if unread.remove(&change.revision) {
                kept.insert(change.revision);
                kept_bytes += record.len() as u64 + REVISION_BYTES;
            }
            Ok(())
        })?;
        self.kept = kept;
        if unread.is_empty() && unindexed.is_empty() {
            return Ok(());
        }
        let mut lost = BTreeMap::new();
        self.live_keys(|key, at| {
            if unread.contains(&at) {
                lost.insert(key.to_vec(), KeyLoss { lost_revision: Some(at.main), kept_revision: None });
            }
        })?;
        self.loss.keys = lost;
        self.keep_newest_records(unindexed, kept_bytes)
    }

    /// Keeps the newest readable record of each key that has lost its entry in the index, or the record named there.
    fn keep_newest_records(&mut self, unindexed: Vec<HiddenKeys>, mut kept_bytes: u64) -> Result<()> {
        let mut newest = BTreeMap::new();
        self.records(&mut |change, record| {
            if self.loss.keys.contains_key(change.kv.key) || contains(&unindexed, change.kv.key) {
                let bytes = (!change.delete).then_some(record.len() as u64 + REVISION_BYTES);
                newest.insert(change.kv.key.to_vec(), NewestRecord { at: change.revision, bytes });
            }
            Ok(())
        })?;
        newest.retain(|_, record| record.bytes.is_some());
        self.kept.extend(newest.values().map(|record| record.at));
        kept_bytes += newest.values().filter_map(|record| record.bytes).sum::<u64>();

        let live_keys = self.sources[0].0.view().root(&IDX).ptr.map_or(0, |root| root.weight);
        let adds_up = self.kept.len() as u64 == live_keys && kept_bytes == self.meta.live_bytes as u64;
        let last_unread = self.loss.revisions.last().map(|(_, last)| *last);
        for (key, NewestRecord { at, .. }) in newest {
            let kept_revision = Some(at.main);
            if let Some(loss) = self.loss.keys.get_mut(&key) {
                loss.kept_revision = kept_revision;
            } else if !adds_up || kept_revision <= last_unread {
                self.loss.keys.insert(key, KeyLoss { lost_revision: None, kept_revision });
            }
        }
        if !adds_up || last_unread.is_some() {
            self.loss.key_ranges = unindexed;
        }
        Ok(())
    }

    /// Calls `each` with each live key of the index and its newest revision. Returns the ranges that cannot be read.
    fn live_keys(&self, mut each: impl FnMut(&[u8], Revision)) -> Result<Vec<HiddenKeys>> {
        let mut hidden = Vec::new();
        self.sources[0].0.salvage(&IDX, &ALL_KEYS, &mut |found| {
            match found {
                TreePart::Hidden(keys) => hidden.push(keys),
                TreePart::Entry(key, cell) => {
                    let cell = cell_of(cell)?;
                    if cell.life.is_some() {
                        each(key, cell.newest);
                    }
                }
            }
            Ok(())
        })?;
        Ok(hidden)
    }

    /// Calls `each` with each record that a source has, in order. Returns the runs of revisions that none can read.
    fn records(
        &self,
        each: &mut dyn FnMut(StoredChange<'_>, &[u8]) -> Result<()>,
    ) -> Result<Vec<(i64, i64)>> {
        let mut unread: Vec<(i64, i64)> = Vec::new();
        read_records(&self.sources, Vec::new(), key_after(self.meta.revision), &mut |found| match found {
            TreePart::Entry(key, record) => each(change_of(revision_of("rev", key)?, record)?, record),
            TreePart::Hidden(keys) => {
                let (first, last) = revisions_of(&keys);
                match unread.last_mut() {
                    Some((_, end)) if *end + 1 >= first => *end = last,
                    _ => unread.push((first, last)),
                }
                Ok(())
            }
        })?;
        Ok(unread)
    }

    /// Reads `keys` of a small tree from the first source at or after `from` that has applied the same entries.
    fn read_small_tree(&mut self, tree: SmallTree, from: usize, keys: &HiddenKeys) -> Result<()> {
        let applied = |at: usize| self.sources[at].0.slot().meta.applied_index;
        let Some(at) = (from..self.sources.len()).find(|at| applied(*at) == applied(0)) else {
            self.loss.small_trees.push(tree);
            return Ok(());
        };
        let (source, _) = self.sources[at];
        source.salvage(tree.def(), keys, &mut |found| match found {
            TreePart::Hidden(keys) => self.read_small_tree(tree, at + 1, &keys),
            TreePart::Entry(key, value) => {
                self.small_records.push((tree, key.to_vec(), Bytes::copy_from_slice(value)));
                Ok(())
            }
        })
    }

    /// Fills the empty `db`, and calls `loaded` with the bytes of each transaction. Returns the leases that keys have.
    ///
    /// The store keeps its compact revision, so that the entries after it apply as they did. It lacks that history,
    /// though: the caller must compact it before any client reads it.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn load(
        &self,
        db: &Db,
        loaded: &mut dyn FnMut(u64) -> Result<()>,
    ) -> Result<BTreeSet<i64>, LoadError> {
        let revision = self.meta.revision;
        let mut store = Store::open(db.clone())?;
        let mut leases = BTreeSet::new();
        let mut pending: Vec<(Revision, Vec<u8>)> = Vec::new();
        let mut pending_bytes = 0;
        let mut write = |pending: &mut Vec<(Revision, Vec<u8>)>| {
            let mut batch = store.batch()?;
            for (at, record) in pending.iter() {
                batch.load(change_of(*at, record)?, revision)?;
            }
            batch.commit(0, 0)?;
            loaded(pending.drain(..).map(|(_, record)| record.len() as u64).sum())
        };
        let mut found = 0;
        self.records(&mut |change, record| {
            let is_live = self.kept.contains(&change.revision);
            found += usize::from(is_live);
            // A watch may still begin at the compact revision.
            if is_live || (change.delete && change.revision.main == revision) {
                leases.insert(change.kv.lease);
                pending.push((change.revision, record.to_vec()));
                pending_bytes += record.len();
            }
            if pending_bytes >= TXN_BYTES {
                pending_bytes = 0;
                write(&mut pending)?;
            }
            Ok(())
        })?;
        write(&mut pending)?;
        if found != self.kept.len() {
            return Err(LoadError::Engine(damaged("rev", "records that could be read a moment ago").into()));
        }
        let mut batch = store.batch()?;
        for (tree, key, value) in &self.small_records {
            batch.small_put(*tree, key, value.clone())?;
        }
        batch.end_load(revision, self.meta.compact);
        let meta = &self.sources[0].0.slot().meta;
        batch.commit(meta.applied_index, meta.applied_term)?;
        leases.remove(&0);
        Ok(leases)
    }
}

/// Reads the records from `low` up to `high` in the first source, and what that lacks in the others.
fn read_records(
    sources: &[(&Checkpoint, i64)],
    low: Vec<u8>,
    high: Vec<u8>,
    each: &mut dyn FnMut(TreePart<'_>) -> Result<()>,
) -> Result<()> {
    if low >= high {
        return Ok(());
    }
    let [(source, revision), others @ ..] = sources else {
        return each(TreePart::Hidden(HiddenKeys { low, high: Some(high) }));
    };
    let end = key_after(*revision).clamp(low.clone(), high.clone());
    source.salvage(&REV, &HiddenKeys { low, high: Some(end.clone()) }, &mut |found| match found {
        TreePart::Hidden(keys) => {
            read_records(others, keys.low, keys.high.expect("the walk has an end"), each)
        }
        entry => each(entry),
    })?;
    read_records(others, end, high, each)
}

fn change_of(revision: Revision, record: &[u8]) -> Result<StoredChange<'_>> {
    let (kv, delete) = RevisionRecord::decode(record).ok_or_else(|| damaged("rev", "record of a pair"))?;
    Ok(StoredChange { revision, delete, kv })
}

fn key_after(revision: i64) -> Vec<u8> {
    Revision::new(revision + 1, 0).to_key().to_vec()
}

/// Returns the first and the last revision in a range of `rev`, whose bounds may be shortened or extended keys.
fn revisions_of(keys: &HiddenKeys) -> (i64, i64) {
    let main = |key: &[u8]| i64::from_be_bytes(std::array::from_fn(|at| key.get(at).copied().unwrap_or(0)));
    let high = keys.high.as_deref().expect("the walk has an end");
    let has_part_of_last = high > &Revision::new(main(high), 0).to_key()[..];
    (main(&keys.low).max(1), main(high) - i64::from(!has_part_of_last))
}

/// Returns true if one of the sorted `ranges` has `key`.
fn contains(ranges: &[HiddenKeys], key: &[u8]) -> bool {
    let begun = &ranges[..ranges.partition_point(|range| range.low.as_slice() <= key)];
    begun.last().is_some_and(|range| range.high.as_deref().is_none_or(|high| key < high))
}
