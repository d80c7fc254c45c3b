// SPDX-License-Identifier: Apache-2.0
//! One point of a backup: all that is not a key, and which changes a store at that point still has.
//!
//! Owns      how the updates of leases, users and roles add up.
//! Holds     1. a point has the leases and users of the last update before it, and knows if that may be outdated;
//!           2. every lease that a key of the point names exists;
//!           3. its memory follows the number of changes since the base, and holds no value.

use super::{catalog::Route, times::CLOCK_SKEW_MS_MAX};
use crate::mutants::planted;
use cairn_insight::{AccessRules, ChangeBatch, ChangeRecord, LeaseChange, StateUpdate};
use cairn_mvcc::{KvRef, Revision, StoredChange};
use cairn_restore::SavedAuthority;
use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet, HashMap},
    ops::RangeInclusive,
};

/// The TTL of a lease that began and ended while the backup was not running.
const UNKNOWN_LEASE_TTL_S: i64 = 60;

/// Returns the change in a record, or `None` if the record has none.
pub(crate) fn decode_change(record: &ChangeRecord) -> Option<StoredChange<'_>> {
    let kv = KvRef::decode(&record.pair).filter(|kv| !kv.key.is_empty())?;
    Some(StoredChange { revision: Revision::new(kv.modified, record.sub), delete: record.is_deletion, kv })
}

/// Members list the limits in two orders.
pub fn is_same_access(one: &AccessRules, other: &AccessRules) -> bool {
    let has_same_limits = BTreeSet::from_iter(&one.limits) == BTreeSet::from_iter(&other.limits);
    one.users == other.users && one.registry == other.registry && has_same_limits
}

pub(super) fn saved_authority(access: &AccessRules) -> Option<SavedAuthority> {
    let certificates = access.authority_certificates.to_vec();
    let keys = access.authority_keys.to_vec();
    (!keys.is_empty()).then_some(SavedAuthority { certificates, keys })
}

/// The time of a point.
#[derive(Clone)]
pub(crate) struct TimeLimit {
    pub time_ms: i64,
    /// The Raft log entries between two backward clock steps. Only their times can be compared with this one.
    pub indexes: RangeInclusive<u64>,
}

impl TimeLimit {
    fn follows(&self, update: &StateUpdate) -> bool {
        if self.indexes.contains(&update.index) {
            update.time_ms < self.time_ms
        } else {
            update.index < *self.indexes.start()
        }
    }
}

pub struct RestorePoint {
    pub route: Route,
    pub revision: i64,
    /// Updates from this time on do not count.
    until: Option<TimeLimit>,
    /// The base has no history below this revision.
    pub base_compact_revision: i64,
    /// The last update that counts, without its leases.
    pub state: StateUpdate,
    /// The index of the last update or step that counts.
    pub index: u64,
    /// An update or a step has lain beyond the point.
    is_passed: bool,
    /// Leases, users, roles or limits have changed around the point, and the backup does not know on which side.
    pub is_in_doubt: bool,
    pub access: AccessRules,
    /// The last one on the route. A later object of the timeline may have a newer one.
    pub(crate) authority: Option<SavedAuthority>,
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
    pub(crate) fn new(
        route: Route,
        revision: i64,
        until: Option<TimeLimit>,
        base: StateUpdate,
    ) -> RestorePoint {
        let mut point = RestorePoint {
            route,
            revision,
            until,
            base_compact_revision: base.compact_revision,
            state: StateUpdate::default(),
            index: 0,
            is_passed: false,
            is_in_doubt: false,
            access: AccessRules::default(),
            authority: None,
            leases: BTreeMap::new(),
            granted: HashMap::new(),
            changes: HashMap::new(),
            last: Revision::new(base.compact_revision, i64::MAX),
            second: None,
        };
        point.note_authority(&base);
        point.apply(&base);
        point.set_state(base);
        point
    }

    /// Takes note of the next batch of the route. Returns `None` if it has a record that is no change.
    pub(crate) fn note(&mut self, batch: ChangeBatch) -> Option<()> {
        for record in &batch.changes {
            let StoredChange { revision, kv, .. } = decode_change(record)?;
            // Segments overlap with the base and with each other, so a change may come a second time.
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
        for update in batch.steps.iter().chain(&batch.state) {
            self.note_authority(update);
        }
        if let Some(update) = batch.state {
            self.note_state(&batch.steps, update);
        }
        Some(())
    }

    fn note_authority(&mut self, update: &StateUpdate) {
        if let Some(authority) = update.access.as_ref().and_then(saved_authority) {
            self.authority = Some(authority);
        }
    }

    fn note_state(&mut self, mut steps: &[StateUpdate], mut update: StateUpdate) {
        self.granted.extend(update.leases.iter().filter_map(|lease| Some((lease.id, lease.ttl_s?))));
        if planted("state-only-sampled") {
            update.has_steps = false;
            self.is_passed = true;
            steps = &[];
        }
        let is_before = self.note_steps(steps, &update);
        // A member that goes on from an older disk may have the same index again, at a higher revision.
        let is_newer = update.index > self.state.index || update.revision > self.state.revision;
        let counts = is_before && update.index >= self.index && is_newer;
        if counts {
            if update.has_steps {
                // Its steps have made the same changes already.
                self.index = update.index;
            } else {
                self.apply(&update);
            }
            self.set_state(update);
        } else if update.index > self.index && !self.is_passed {
            self.is_passed = true;
            self.is_in_doubt = self.is_doubted_by(&update);
        }
    }

    /// Applies those of an update's steps that lie before the point. Returns whether the update itself does.
    fn note_steps(&mut self, steps: &[StateUpdate], update: &StateUpdate) -> bool {
        let mut is_before = self.is_before(update);
        for step in steps {
            // While the clock is behind, the time of a step stands still, and so lies after that of its update.
            let is_time_wrong = step.time_ms > update.time_ms + CLOCK_SKEW_MS_MAX;
            if step.index <= self.index {
                continue;
            }
            if self.follows_a_step_back(step) {
                self.is_in_doubt = true;
                self.is_passed = true;
                is_before = false;
            } else if self.is_before(step) || (is_before && is_time_wrong) {
                self.apply(step);
            } else {
                self.is_passed = true;
                is_before = false;
            }
        }
        is_before
    }

    /// Returns whether only its time could show which side of a step it is on, and the clock has gone back just before
    /// it.
    fn follows_a_step_back(&self, step: &StateUpdate) -> bool {
        let is_compared = self.until.as_ref().is_some_and(|until| until.indexes.contains(&step.index));
        is_compared && step.revision == self.revision && step.time_ms < self.state.time_ms - CLOCK_SKEW_MS_MAX
    }

    fn is_before(&self, update: &StateUpdate) -> bool {
        match update.revision.cmp(&self.revision) {
            // The marks have chosen the revision, and they know better than the clock of a member.
            Ordering::Less => true,
            Ordering::Equal => self.until.as_ref().is_none_or(|until| until.follows(update)),
            Ordering::Greater => false,
        }
    }

    /// Returns whether the first update after the point leaves open what came before it.
    fn is_doubted_by(&self, update: &StateUpdate) -> bool {
        // An update at the point's own revision has all that came before that revision.
        let is_sampled = self.state.revision == self.revision && self.until.is_none();
        // A lease that began and ended between two updates shows only as entries of the log without a revision.
        let has_other_entries = update.index - self.index > update.revision.abs_diff(self.state.revision);
        !update.has_steps && !is_sampled && (has_other_entries || self.is_changed_by(update))
    }

    fn is_changed_by(&self, update: &StateUpdate) -> bool {
        let changes_lease = |lease: &LeaseChange| self.leases.get(&lease.id).copied() != lease.ttl_s;
        let ends_leases = update.has_all_leases && update.leases.len() != self.leases.len();
        let changes_access =
            update.access.as_ref().is_some_and(|access| !is_same_access(access, &self.access));
        changes_access || ends_leases || update.leases.iter().any(changes_lease)
    }

    fn apply(&mut self, update: &StateUpdate) {
        assert!(
            update.index >= self.index,
            "a point never goes back: index {} to {}",
            self.index,
            update.index
        );
        if update.has_all_leases {
            self.leases.clear();
        }
        for lease in &update.leases {
            match lease.ttl_s {
                Some(ttl_s) => self.leases.insert(lease.id, ttl_s),
                None => self.leases.remove(&lease.id),
            };
        }
        if let Some(access) = &update.access {
            self.access = access.clone();
        }
        self.index = update.index;
    }

    fn set_state(&mut self, mut update: StateUpdate) {
        update.leases = Vec::new();
        update.access = None;
        self.state = update;
    }

    /// Returns whether a later change up to the revision `main` has replaced this one.
    fn is_superseded(&self, change: &StoredChange<'_>, main: i64) -> bool {
        let revisions = self.changes.get(change.kv.key).map_or(&[][..], Vec::as_slice);
        // `note` adds only rising revisions, so they are sorted.
        let next = revisions.get(revisions.partition_point(|revision| *revision <= change.revision));
        next.is_some_and(|next| next.main <= main)
    }

    /// Returns whether a compaction at `compact` keeps a change.
    pub fn survives(&self, change: &StoredChange<'_>, compact: i64) -> bool {
        let main = change.revision.main;
        if main > compact {
            return true;
        }
        let is_old_tombstone = change.delete && main < compact;
        !is_old_tombstone && !self.is_superseded(change, compact)
    }

    /// Returns whether a change is the pair of its key at the point.
    pub fn is_live(&self, change: &StoredChange<'_>) -> bool {
        !change.delete && !self.is_superseded(change, self.revision)
    }

    /// Returns the TTLs of the point's leases by id. `named` are the leases of its keys.
    pub fn leases(&self, named: &BTreeSet<i64>) -> BTreeMap<i64, i64> {
        let ttl_s = |id: &i64| (*id, self.granted.get(id).copied().unwrap_or(UNKNOWN_LEASE_TTL_S));
        // The later entry of an id wins, so a lease that the point knows keeps its own TTL.
        named.iter().map(ttl_s).chain(self.leases.clone()).collect()
    }

    /// Returns the size of the live keys as the cluster has reported it, if it did so at this revision.
    pub fn live_bytes(&self) -> Option<i64> {
        (self.state.revision == self.revision).then_some(self.state.live_bytes)
    }
}
