// SPDX-License-Identifier: Apache-2.0
//! One point of a backup: all that is not a key, and which changes a store at that point still has.
//!
//! Owns      how the updates of leases, users and roles add up.
//! Holds     1. a point has the leases and users of the last update before it;
//!           2. every lease that a key of the point names exists;
//!           3. its memory follows the number of changes since the base, and holds no value.
//! Never     fetches an object.

use super::catalog::Route;
use cairn_insight::{AccessRules, ChangeBatch, ChangeRecord, StateUpdate};
use cairn_mvcc::{KvRef, Revision, StoredChange};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// The TTL of a lease that began and ended while the backup was not running.
const UNKNOWN_LEASE_TTL_S: i64 = 60;

/// Returns the change in a record, or `None` if the record has none.
pub fn decode_change(record: &ChangeRecord) -> Option<StoredChange<'_>> {
    let kv = KvRef::decode(&record.pair).filter(|kv| !kv.key.is_empty())?;
    Some(StoredChange { revision: Revision::new(kv.modified, record.sub), delete: record.is_deletion, kv })
}

pub struct RestorePoint {
    pub route: Route,
    pub revision: i64,
    /// Updates from this time on do not count.
    until_ms: i64,
    /// The base has no history below this revision.
    pub base_compact_revision: i64,
    /// The last update that counts, without its leases.
    pub state: StateUpdate,
    pub access: AccessRules,
    leases: BTreeMap<i64, i64>,
    /// The TTL of each lease that was granted since the base, also after the point.
    granted: HashMap<i64, i64>,
    /// The revisions of each key above the base's compact revision, up to the point.
    changes: HashMap<Vec<u8>, Vec<Revision>>,
    /// The last change that was noted.
    last: Revision,
    /// When the point's revision was written, if that is known.
    pub second: Option<i64>,
}

impl RestorePoint {
    /// Begins with the state of the route's base.
    pub fn new(route: Route, revision: i64, until_ms: i64, base: StateUpdate) -> RestorePoint {
        let mut point = RestorePoint {
            route,
            revision,
            until_ms,
            base_compact_revision: base.compact_revision,
            state: StateUpdate::default(),
            access: AccessRules::default(),
            leases: BTreeMap::new(),
            granted: HashMap::new(),
            changes: HashMap::new(),
            last: Revision::new(base.compact_revision, i64::MAX),
            second: None,
        };
        point.apply(base);
        point
    }

    /// Takes note of the next batch of the route. Returns `None` if it has a record that is no change.
    pub fn note(&mut self, batch: ChangeBatch) -> Option<()> {
        for record in &batch.changes {
            let StoredChange { revision, kv, .. } = decode_change(record)?;
            if revision > self.last && revision.main <= self.revision {
                self.last = revision;
                match self.changes.get_mut(kv.key) {
                    Some(revisions) => revisions.push(revision),
                    None => drop(self.changes.insert(kv.key.to_vec(), vec![revision])),
                }
                if revision.main == self.revision {
                    self.second = cairn_insight::times::second_of(&batch.marks, revision.main);
                }
            }
        }
        let Some(update) = batch.state else { return Some(()) };
        self.granted.extend(update.leases.iter().filter_map(|lease| Some((lease.id, lease.ttl_s?))));
        if update.revision <= self.revision
            && update.time_ms < self.until_ms
            && update.index > self.state.index
        {
            self.apply(update);
        }
        Some(())
    }

    fn apply(&mut self, mut update: StateUpdate) {
        if update.has_all_leases {
            self.leases.clear();
        }
        for lease in std::mem::take(&mut update.leases) {
            match lease.ttl_s {
                Some(ttl_s) => self.leases.insert(lease.id, ttl_s),
                None => self.leases.remove(&lease.id),
            };
        }
        if let Some(access) = update.access.take() {
            self.access = access;
        }
        self.state = update;
    }

    /// Returns whether a later change up to the revision `main` has replaced this one.
    fn is_superseded(&self, change: &StoredChange<'_>, main: i64) -> bool {
        let revisions = self.changes.get(change.kv.key).map_or(&[][..], Vec::as_slice);
        let next = revisions.get(revisions.partition_point(|revision| *revision <= change.revision));
        next.is_some_and(|next| next.main <= main)
    }

    /// Returns whether a compaction at `compact` keeps a change.
    pub fn survives(&self, change: &StoredChange<'_>, compact: i64) -> bool {
        let main = change.revision.main;
        main > compact || !(change.delete && main < compact || self.is_superseded(change, compact))
    }

    /// Returns whether a change is the pair of its key at the point.
    pub fn is_live(&self, change: &StoredChange<'_>) -> bool {
        !change.delete && !self.is_superseded(change, self.revision)
    }

    /// Returns the TTLs of the point's leases by id. `named` are the leases of its keys.
    pub fn leases(&self, named: &BTreeSet<i64>) -> BTreeMap<i64, i64> {
        let ttl_s = |id: &i64| (*id, self.granted.get(id).copied().unwrap_or(UNKNOWN_LEASE_TTL_S));
        named.iter().map(ttl_s).chain(self.leases.clone()).collect()
    }

    /// Returns the size of the live keys as the cluster has reported it, if it did so at this revision.
    pub fn live_bytes(&self) -> Option<i64> {
        (self.state.revision == self.revision).then_some(self.state.live_bytes)
    }
}
