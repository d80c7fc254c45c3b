// SPDX-License-Identifier: Apache-2.0
//! Records in the history what an applied entry has changed beside the keys.
//!
//! Owns      the comparison of the state before and after an entry.
//! Holds     the result does not depend on which entries share a batch.
//! Never     changes keys, leases or users.

use super::applying::BatchApplier;
use crate::{
    history::{AccessSnapshot, History, StateChange},
    timeline::Timeline,
};
use cairn_mvcc::OpError;
use std::sync::{Arc, Mutex};

/// The numbers that show whether an entry has changed something that the history tracks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct StateVersions {
    lease_changes: u64,
    auth_revision: u64,
    is_auth_enabled: bool,
    limit_changes: u64,
    registry_version: u64,
    is_mirror: bool,
}

impl BatchApplier<'_, '_> {
    pub(super) fn versions(&self) -> StateVersions {
        StateVersions {
            lease_changes: self.lessor.change_count(),
            auth_revision: self.auth.revision(),
            is_auth_enabled: self.auth.enabled(),
            limit_changes: self.limits.change_count,
            registry_version: self.registry.version,
            is_mirror: self.cluster.mirror.is_active(),
        }
    }

    /// Takes note of the entry that was just applied.
    pub(super) fn track(
        &mut self,
        before: StateVersions,
        history: &Mutex<History>,
        timeline: &Timeline,
    ) -> Result<(), OpError> {
        let after = self.versions();
        if after == before {
            return Ok(());
        }
        let mut history = History::lock(history);
        if after.is_mirror && !before.is_mirror {
            // From here on, the revisions are those of another cluster.
            history.fork(self.index, self.batch)?;
        }
        let changes_only_leases = after == StateVersions { lease_changes: after.lease_changes, ..before };
        if !changes_only_leases {
            history.access_index = self.index;
            history.registry = self.registry.clone();
        }
        if after.lease_changes != before.lease_changes {
            history.leases_index = self.index;
        }
        if !history.recent.is_recording() {
            return Ok(());
        }
        let snapshot = || {
            Arc::new(AccessSnapshot {
                auth: self.auth.clone(),
                limits: self.limits.all(),
                registry: self.registry.clone(),
            })
        };
        history.recent.push(StateChange {
            revision: self.batch.revision(),
            index: self.index,
            second: timeline.newest_second().unwrap_or_default(),
            lease_changes: after.lease_changes,
            access: (!changes_only_leases).then(snapshot),
        });
        Ok(())
    }
}
