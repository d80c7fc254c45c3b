// SPDX-License-Identifier: Apache-2.0
//! What each peer's build supports.
//!
//! Owns      the features and the leader priority from the last handshake of each peer.
//! Never     survives a restart: a peer states them in every handshake.

use cairn_core::state::members::Members;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};

/// What the last handshake of each member said about its build.
#[derive(Default)]
pub(crate) struct PeerFeatures {
    /// The members that name themselves in every request.
    named: Mutex<BTreeSet<u64>>,
    knows_limits: Mutex<BTreeMap<u64, bool>>,
    knows_history: Mutex<BTreeMap<u64, bool>>,
    knows_registry: Mutex<BTreeMap<u64, bool>>,
    knows_abort: Mutex<BTreeMap<u64, bool>>,
    knows_targets: Mutex<BTreeMap<u64, bool>>,
    knows_compression: Mutex<BTreeMap<u64, bool>>,
    leader_priorities: Mutex<BTreeMap<u64, i64>>,
}

impl PeerFeatures {
    /// Remembers whether a member's handshake said that it names itself.
    pub(crate) fn set_names_itself(&self, from: u64, names_itself: bool) {
        let mut named = self.named.lock();
        if names_itself {
            named.insert(from)
        } else {
            named.remove(&from)
        };
    }

    pub(crate) fn names_itself(&self, id: u64) -> bool {
        self.named.lock().contains(&id)
    }

    /// Remembers whether a member's handshake said that it knows limits.
    pub(crate) fn set_knows_limits(&self, from: u64, knows_limits: bool) {
        self.knows_limits.lock().insert(from, knows_limits);
    }

    /// Returns `None` for a member that has not called since this one started.
    pub(crate) fn knows_limits(&self, id: u64) -> Option<bool> {
        self.knows_limits.lock().get(&id).copied()
    }

    pub(crate) fn set_knows_history(&self, from: u64, knows_history: bool) {
        self.knows_history.lock().insert(from, knows_history);
    }

    /// Returns false also for a member that has not called since this one started.
    pub(crate) fn knows_history(&self, id: u64) -> bool {
        self.knows_history.lock().get(&id) == Some(&true)
    }

    pub(crate) fn set_knows_registry(&self, from: u64, knows_registry: bool) {
        self.knows_registry.lock().insert(from, knows_registry);
    }

    /// Returns `None` for a member that has not called since this one started.
    pub(crate) fn knows_registry(&self, id: u64) -> Option<bool> {
        self.knows_registry.lock().get(&id).copied()
    }

    pub(crate) fn set_knows_abort(&self, from: u64, knows_abort: bool) {
        self.knows_abort.lock().insert(from, knows_abort);
    }

    /// Returns `None` for a member that has not called since this one started.
    pub(crate) fn knows_abort(&self, id: u64) -> Option<bool> {
        self.knows_abort.lock().get(&id).copied()
    }

    pub(crate) fn set_knows_targets(&self, from: u64, knows_targets: bool) {
        self.knows_targets.lock().insert(from, knows_targets);
    }

    /// Returns false also for a member that has not called since this one started.
    pub(crate) fn knows_targets(&self, id: u64) -> bool {
        self.knows_targets.lock().get(&id) == Some(&true)
    }

    pub(crate) fn set_knows_compression(&self, from: u64, knows_compression: bool) {
        self.knows_compression.lock().insert(from, knows_compression);
    }

    /// Returns `None` for a member that has not called since this one started.
    pub(crate) fn knows_compression(&self, id: u64) -> Option<bool> {
        self.knows_compression.lock().get(&id).copied()
    }

    pub(crate) fn set_leader_priority(&self, from: u64, priority: i64) {
        self.leader_priorities.lock().insert(from, priority);
    }

    /// Returns `None` for a member that has not called since this one started.
    pub(crate) fn leader_priority(&self, id: u64) -> Option<i64> {
        self.leader_priorities.lock().get(&id).copied()
    }

    /// Returns whether all other members are known to name themselves.
    pub(crate) fn all_name_themselves(&self, members: &Members, own: u64) -> bool {
        members.iter().all(|member| member.id == own || self.names_itself(member.id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_core::replica::conf::{ChangeKind, ConfChange};
    use cairn_proto::membershippb::Member;

    #[test]
    fn requests_without_names_end_when_every_other_member_has_said_that_it_sends_them() {
        let mut members = Members::default();
        let change = |kind, member_id, members: &mut Members| {
            let (request_id, cluster_id, learners_max) = (0, 0, 0);
            let member = Some(Member { id: member_id, ..Member::default() });
            members.apply(&ConfChange { request_id, kind, member_id, cluster_id, member, learners_max });
        };
        let callers = PeerFeatures::default();
        for id in [1, 2, 3] {
            change(ChangeKind::AddVoter, id, &mut members);
        }
        assert!(!callers.all_name_themselves(&members, 1), "nobody has called yet");
        callers.set_names_itself(2, true);
        assert!(!callers.all_name_themselves(&members, 1), "one has not");
        callers.set_names_itself(3, true);
        assert!(callers.all_name_themselves(&members, 1));
        callers.set_names_itself(3, false);
        assert!(!callers.all_name_themselves(&members, 1), "one went back to an older build");
        change(ChangeKind::Remove, 3, &mut members);
        assert!(callers.all_name_themselves(&members, 1), "it is gone");
    }
}
