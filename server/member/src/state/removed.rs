// SPDX-License-Identifier: Apache-2.0
//! Which nodes are members, as far as this one has applied changes, and when a removed member may learn of its
//! removal (CL-5).
//!
//! Owns      the log indexes of the removals that this run has applied.
//! Holds     a removed member learns of its removal, and ends, only once the commit of the removal is durable here.
//!           Otherwise a crash of this member could leave a cluster in which no running member knows of the removal,
//!           and which needs the vote of the member that ended.
//! Never     decides who is a member.

use cairn_core::{LogIndex, MemberId};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
};

/// The removals of this run.
#[derive(Default)]
pub(crate) struct RemovalLog {
    /// The index of each removal, by member. A removal that is not here was applied by an earlier run, and its commit
    /// is durable.
    at: Mutex<BTreeMap<MemberId, LogIndex>>,
    durable_commit: AtomicU64,
}

impl RemovalLog {
    /// Notes that the entry at `index` removed a member.
    pub(crate) fn applied(&self, member_id: MemberId, index: LogIndex) {
        self.at.lock().insert(member_id, index);
    }

    /// Notes that a restart would know everything up to `commit` as committed. Returns the members whose removal has
    /// become durable with that, so that the caller can inform them. Each is returned once.
    pub(crate) fn durable(&self, LogIndex(commit): LogIndex) -> Vec<MemberId> {
        let before = self.durable_commit.swap(commit, Ordering::AcqRel);
        if before == commit {
            return Vec::new();
        }
        let at = self.at.lock();
        at.iter().filter(|(_, index)| (before + 1..=commit).contains(&index.0)).map(|(id, _)| *id).collect()
    }

    /// Returns whether the removal of a member would survive a crash.
    pub(crate) fn is_durable(&self, member_id: MemberId) -> bool {
        let at = self.at.lock().get(&member_id).copied();
        at.is_none_or(|index| index.0 <= self.durable_commit.load(Ordering::Acquire))
    }
}

/// What another node is to the cluster, as far as this member has applied changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NodeStatus {
    /// A member. Also a removed one that may not learn of its removal yet: this member treats it as before.
    Member,
    /// A removed member that has to learn of its removal.
    Removed,
    /// It was never a member, or joined after the last change that is applied here.
    Unknown,
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: CL-5
    #[test]
    fn a_removal_is_reported_once_its_commit_is_durable_here() {
        let removals = RemovalLog::default();
        assert!(removals.is_durable(MemberId(7)), "of an earlier run");
        assert!(removals.durable(LogIndex(11)).is_empty());
        removals.applied(MemberId(7), LogIndex(12));
        assert!(!removals.is_durable(MemberId(7)), "a crash now would forget that it is committed");
        assert!(removals.is_durable(MemberId(8)));
        assert_eq!(removals.durable(LogIndex(12)), [MemberId(7)], "it is to hear of it now");
        assert!(removals.is_durable(MemberId(7)) && removals.durable(LogIndex(13)).is_empty());
    }
}
