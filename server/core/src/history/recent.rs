// SPDX-License-Identifier: Apache-2.0
//! The revisions and times at which leases, users, roles and limits have changed lately.
//!
//! These have no history in the store. A backup that only sampled them would restore a point without the changes that
//! came just before it.
//!
//! Owns      the newest of those changes, in memory.
//! Holds     1. it has every change after some index, or says that it does not;
//!           2. it costs nothing until a backup asks this member.
//! Never     survives a restart.

use crate::{auth::Auth, limits::Limit, registry::Registry};
use std::{collections::VecDeque, sync::Arc};

const CHANGES_MAX: usize = 16_384;
/// Each snapshot has a pointer to every user and role.
const SNAPSHOTS_MAX: usize = 64;

/// All users, roles and limits, and the registry.
pub struct AccessSnapshot {
    pub auth: Auth,
    pub limits: Vec<Limit>,
    pub registry: Arc<Registry>,
}

/// The last of the changes that came after one revision, and within one second.
#[derive(Clone)]
pub struct StateChange {
    pub revision: i64,
    pub index: u64,
    /// By the leader's clock, or 0 if it keeps no times.
    pub second: i64,
    /// [`Lessor::change_count`](crate::lessor::Lessor::change_count) afterwards.
    pub lease_changes: u64,
    /// `None` if only leases have changed.
    pub access: Option<Arc<AccessSnapshot>>,
}

#[derive(Default)]
pub struct RecentChanges {
    changes: VecDeque<StateChange>,
    snapshots: usize,
    /// No change after this entry is missing. `None` until a backup asks.
    complete_after: Option<u64>,
}

impl RecentChanges {
    /// Records the changes after the entry `applied_index`, unless it does so already.
    pub fn begin(&mut self, applied_index: u64) {
        self.complete_after.get_or_insert(applied_index);
    }

    pub(crate) fn is_recording(&self) -> bool {
        self.complete_after.is_some()
    }

    pub(crate) fn push(&mut self, mut change: StateChange) {
        // No point of a backup lies between two changes with the same revision and second.
        let is_same_point =
            |last: &mut StateChange| last.revision == change.revision && last.second == change.second;
        if let Some(last) = self.changes.pop_back_if(is_same_point) {
            self.snapshots -= usize::from(last.access.is_some());
            change.access = change.access.or(last.access);
        }
        self.snapshots += usize::from(change.access.is_some());
        self.changes.push_back(change);
        while self.changes.len() > CHANGES_MAX || self.snapshots > SNAPSHOTS_MAX {
            let oldest = self.changes.pop_front().expect("there are too many");
            self.snapshots -= usize::from(oldest.access.is_some());
            self.complete_after = Some(oldest.index);
        }
    }

    /// Returns the changes after the entry `index` in order, or `None` if some of them are unknown.
    pub fn after(&self, index: u64) -> Option<Vec<StateChange>> {
        if index < self.complete_after? {
            return None;
        }
        let first = self.changes.partition_point(|change| change.index <= index);
        Some(self.changes.range(first..).cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(revision: i64, index: u64, changes_access: bool) -> StateChange {
        let snapshot = || {
            Arc::new(AccessSnapshot { auth: Auth::default(), limits: Vec::new(), registry: Arc::default() })
        };
        StateChange {
            revision,
            index,
            second: 1,
            lease_changes: index,
            access: changes_access.then(snapshot),
        }
    }

    fn after(recent: &RecentChanges, index: u64) -> Option<Vec<(u64, bool)>> {
        Some(recent.after(index)?.iter().map(|change| (change.index, change.access.is_some())).collect())
    }

    #[test]
    fn changes_after_one_revision_become_one() {
        let mut recent = RecentChanges::default();
        assert_eq!(after(&recent, 10), None);
        recent.begin(10);
        for change in [change(2, 11, true), change(2, 12, false), change(3, 14, false)] {
            recent.push(change);
        }
        assert_eq!(after(&recent, 10), Some(vec![(12, true), (14, false)]));
        assert_eq!(after(&recent, 12), Some(vec![(14, false)]));
        assert_eq!(after(&recent, 9), None);
    }

    #[test]
    fn a_change_that_made_room_is_known_to_be_missing() {
        let mut recent = RecentChanges::default();
        recent.begin(0);
        for index in 1..=SNAPSHOTS_MAX as u64 + 1 {
            recent.push(change(index as i64, index, true));
        }
        assert_eq!(after(&recent, 0), None);
        assert_eq!(after(&recent, 1).map(|changes| changes.len()), Some(SNAPSHOTS_MAX));
    }
}
