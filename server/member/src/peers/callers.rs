// SPDX-License-Identifier: Apache-2.0
//! Callers that ask by plain HTTP at the peer port, and the check that they are members.
//!
//! Owns      the headers in which a member names its cluster, itself and the member it asks, and the check of them.
//! Holds     1. only members get answers about leases, hashes and promotions;
//!           2. older builds send no names. A request without names is answered if the caller has shown a member's
//!              certificate, or while some member may still run such a build.
//! Never     reads a body, or guards the records of `/members`: a new member asks for them before it has an id.

use super::{
    accept::{PeerRejection, REMOVED, check_addressed},
    wire::{Hello, PROTOCOLS},
};
use crate::{cluster::removed::NodeStatus, shared::SharedState};
use ::http::{HeaderMap, StatusCode};
use cairn_core::{ClusterId, MemberId, state::members::Members};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};

/// The headers with the cluster, the member that asks and the member that is asked, in hex.
const CLUSTER: &str = "x-etcd-cluster-id";
const FROM: &str = "x-server-from";
const TO: &str = "x-raft-to";
/// A header of the handshake. It says that the sender also names itself in plain requests.
pub(super) const NAMES_ITSELF: &str = "x-cairn-names-itself";
/// A header of the handshake. It says that the sender can apply the entries about limits.
pub(super) const KNOWS_LIMITS: &str = "x-cairn-knows-limits";
/// A header of the handshake. It says that the sender applies the entries about the id of a history.
pub(super) const KNOWS_HISTORY: &str = "x-cairn-knows-history";
/// A header of the handshake. It says that the sender applies the entries about the registry.
pub(super) const KNOWS_REGISTRY: &str = "x-cairn-knows-registry";
/// A header of the handshake. It says that the sender can open a store of format 2, with compressed values.
pub(super) const KNOWS_COMPRESSION: &str = "x-cairn-knows-compression";
/// A header of the handshake, with the sender's `--leader-priority`.
pub(super) const LEADER_PRIORITY: &str = "x-cairn-leader-priority";

/// The cluster, the sender and the receiver of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerIdentity {
    pub cluster: ClusterId,
    pub from: MemberId,
    pub to: MemberId,
}

impl PeerIdentity {
    /// Returns the headers that hold these names.
    pub fn headers(self) -> [(&'static str, String); 3] {
        [(CLUSTER, self.cluster.to_string()), (FROM, self.from.to_string()), (TO, self.to.to_string())]
    }
}

/// A caller that was admitted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CallerKind {
    /// The caller has named itself, and is a member.
    Member,
    /// The caller may be a member with an older build.
    Unnamed,
}

/// What the last handshake of each member said about its build.
#[derive(Default)]
pub(super) struct PeerFeatures {
    /// The members that name themselves in every request.
    named: Mutex<BTreeSet<u64>>,
    knows_limits: Mutex<BTreeMap<u64, bool>>,
    knows_history: Mutex<BTreeMap<u64, bool>>,
    knows_registry: Mutex<BTreeMap<u64, bool>>,
    knows_compression: Mutex<BTreeMap<u64, bool>>,
    leader_priorities: Mutex<BTreeMap<u64, i64>>,
}

impl PeerFeatures {
    /// Remembers whether a member's handshake said that it names itself.
    pub fn set_names_itself(&self, from: u64, names_itself: bool) {
        let mut named = self.named.lock();
        if names_itself {
            named.insert(from)
        } else {
            named.remove(&from)
        };
    }

    pub fn names_itself(&self, id: u64) -> bool {
        self.named.lock().contains(&id)
    }

    /// Remembers whether a member's handshake said that it knows limits.
    pub fn set_knows_limits(&self, from: u64, knows_limits: bool) {
        self.knows_limits.lock().insert(from, knows_limits);
    }

    /// Returns `None` for a member that has not called since this one started.
    pub fn knows_limits(&self, id: u64) -> Option<bool> {
        self.knows_limits.lock().get(&id).copied()
    }

    pub fn set_knows_history(&self, from: u64, knows_history: bool) {
        self.knows_history.lock().insert(from, knows_history);
    }

    /// Returns false also for a member that has not called since this one started.
    pub fn knows_history(&self, id: u64) -> bool {
        self.knows_history.lock().get(&id) == Some(&true)
    }

    pub fn set_knows_registry(&self, from: u64, knows_registry: bool) {
        self.knows_registry.lock().insert(from, knows_registry);
    }

    /// Returns `None` for a member that has not called since this one started.
    pub fn knows_registry(&self, id: u64) -> Option<bool> {
        self.knows_registry.lock().get(&id).copied()
    }

    pub fn set_knows_compression(&self, from: u64, knows_compression: bool) {
        self.knows_compression.lock().insert(from, knows_compression);
    }

    /// Returns `None` for a member that has not called since this one started.
    pub fn knows_compression(&self, id: u64) -> Option<bool> {
        self.knows_compression.lock().get(&id).copied()
    }

    pub fn set_leader_priority(&self, from: u64, priority: i64) {
        self.leader_priorities.lock().insert(from, priority);
    }

    /// Returns `None` for a member that has not called since this one started.
    pub fn leader_priority(&self, id: u64) -> Option<i64> {
        self.leader_priorities.lock().get(&id).copied()
    }

    /// Returns whether all other members are known to name themselves.
    fn all_name_themselves(&self, members: &Members, own: u64) -> bool {
        members.iter().all(|member| member.id == own || self.names_itself(member.id))
    }
}

/// Checks the caller of a plain request. `is_certified` says that the caller has shown a member's certificate.
pub(super) fn admit(
    shared: &SharedState,
    is_certified: bool,
    headers: &HeaderMap,
) -> Result<CallerKind, PeerRejection> {
    let id = |name| {
        let text = headers.get(name).map(|id| id.to_str().unwrap_or_default());
        text.map(|text| u64::from_str_radix(text, 16).unwrap_or_default())
    };
    let cluster = shared.cluster.view();
    let Some((from, to)) = id(FROM).zip(id(TO)) else {
        let own = shared.member_id.0;
        let is_open = is_certified || !shared.peers.features.all_name_themselves(&cluster.members, own);
        return if is_open {
            Ok(CallerKind::Unnamed)
        } else {
            Err(forbidden("it does not say which member it is"))
        };
    };
    let protocol_min = *PROTOCOLS.start();
    let protocol_max = *PROTOCOLS.end();
    // A request may leave the cluster out, as etcd's members do. Then only the members are checked.
    let cluster_id = id(CLUSTER).unwrap_or(shared.cluster_id.0);
    let hello = Hello { cluster_id, from, to, protocol_min, protocol_max, ..Hello::default() };
    check_addressed(&hello, shared.cluster_id, shared.member_id)?;
    match shared.cluster.node_status(MemberId(from)) {
        NodeStatus::Member => Ok(CallerKind::Member),
        NodeStatus::Removed => Err(forbidden(REMOVED)),
        // Another member has confirmed the caller.
        NodeStatus::Unknown if shared.peers.get(from).is_some() => Ok(CallerKind::Member),
        NodeStatus::Unknown => Err(forbidden(&format!("{from:x} is no member of this cluster"))),
    }
}

fn forbidden(reason: &str) -> PeerRejection {
    PeerRejection(StatusCode::FORBIDDEN, reason.to_owned())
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
