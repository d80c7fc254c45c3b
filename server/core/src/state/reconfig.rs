// SPDX-License-Identifier: Apache-2.0
//! Checks whether a change of the membership would endanger the quorum (`--strict-reconfig-check`).
//!
//! Owns      the count of voters that have started, and the count of voters that are connected.
//! Holds     the member that receives the request decides, based on what it sees now (SR-8). The Raft log contains
//!           nothing of this.
//! Never     checks a change against the records: every member does that when it applies the change.

use super::members::{Members, is_learner};
use crate::{RpcError, replica::conf::ChangeKind};
use cairn_proto::{errors, membershippb::Member};

/// How long a member must have been connected to count as healthy.
pub(crate) const HEALTHY_MS: u64 = 5_000;

/// What a member sees of its cluster.
pub struct ClusterHealth<'a> {
    pub members: &'a Members,
    /// The member that checks. It is always connected to itself.
    pub own: u64,
    /// Returns how long another member has been connected, or `None` without a connection.
    pub connected_ms: &'a dyn Fn(u64) -> Option<u64>,
}

/// Returns whether a member has started. A started member has published its name (ID-5).
pub(crate) fn is_started(member: &Member) -> bool {
    member.member_attributes.as_ref().is_some_and(|attributes| !attributes.name.is_empty())
}

impl ClusterHealth<'_> {
    /// Checks whether this change may happen to the member with this id (SR-1 to SR-5).
    ///
    /// # Errors
    /// If the quorum would then depend on members that have not started or are not connected.
    pub fn check(&self, kind: ChangeKind, id: u64) -> Result<(), RpcError> {
        match kind {
            ChangeKind::AddVoter => {
                self.enough_started_with_one_more()?;
                self.healthy_to_add()
            }
            ChangeKind::AddLearner => self.healthy_to_add(),
            ChangeKind::Promote => enough(self.voters().count() + 1, self.started(None) + 1),
            ChangeKind::Remove => self.may_remove(id),
            ChangeKind::Update => Ok(()),
        }
    }

    fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !is_learner(member))
    }

    /// Counts the voters that have started, without the member `without`.
    fn started(&self, without: Option<u64>) -> usize {
        self.voters().filter(|member| is_started(member) && Some(member.id) != without).count()
    }

    /// Checks SR-1. A single member may always get a second one, which can then be restored from it.
    fn enough_started_with_one_more(&self) -> Result<(), RpcError> {
        let all = self.voters().count() + 1;
        let started = self.started(None);
        if (started, all) == (1, 2) { Ok(()) } else { enough(all, started) }
    }

    /// Checks SR-2.
    fn healthy_to_add(&self) -> Result<(), RpcError> {
        let voters = self.voters().count();
        if voters == 1 || self.connected() > voters.div_ceil(2) {
            return Ok(());
        }
        Err(errors::UNHEALTHY)
    }

    /// Checks SR-3 and SR-4.
    fn may_remove(&self, id: u64) -> Result<(), RpcError> {
        if self.members.get(id).is_some_and(is_learner) {
            return Ok(());
        }
        let others = self.voters().filter(|member| member.id != id).count();
        enough(others, self.started(Some(id)))?;
        let is_down = id != self.own && (self.connected_ms)(id).is_none();
        let voters = self.voters().count();
        if is_down || self.connected() >= 2 + voters.saturating_sub(1) / 2 {
            return Ok(());
        }
        Err(errors::UNHEALTHY)
    }

    /// Counts the voters that have been connected for long enough.
    fn connected(&self) -> usize {
        let is_connected = |id: u64| {
            id == self.own || (self.connected_ms)(id).is_some_and(|connected_ms| connected_ms >= HEALTHY_MS)
        };
        self.voters().filter(|member| is_connected(member.id)).count()
    }
}

/// Checks that the started voters are a quorum of `all`.
fn enough(all: usize, started: usize) -> Result<(), RpcError> {
    if started > all / 2 { Ok(()) } else { Err(errors::MEMBER_NOT_ENOUGH_STARTED) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_proto::membershippb::{Attributes, RaftAttributes};

    /// Checks a change. `members` has one letter for each member from id 1 on: `S` for a voter that has started, `n`
    /// for one that has not, `L` for a learner. `links` shows their connections: `=` long enough, `-` too short, a
    /// blank for none. Member 1 does the check.
    fn check(members: &str, links: &str, kind: ChangeKind, id: u64) -> Result<(), RpcError> {
        let mut all = Members::default();
        for (letter, id) in members.chars().zip(1..) {
            let name = if letter == 'n' { "" } else { "m" };
            let raft_attributes = RaftAttributes { is_learner: letter == 'L', ..Default::default() };
            let member_attributes = Attributes { name: name.into(), ..Default::default() };
            all.restore(Member {
                id,
                raft_attributes: Some(raft_attributes),
                member_attributes: Some(member_attributes),
            });
        }
        let connected_ms = |id: u64| match links.as_bytes()[id as usize - 1] {
            b'=' => Some(HEALTHY_MS),
            b'-' => Some(HEALTHY_MS - 1),
            _ => None,
        };
        ClusterHealth { members: &all, own: 1, connected_ms: &connected_ms }.check(kind, id)
    }

    const FEW: Result<(), RpcError> = Err(errors::MEMBER_NOT_ENOUGH_STARTED);
    const ILL: Result<(), RpcError> = Err(errors::UNHEALTHY);

    // rule: SR-1, SR-2, LR-7
    #[test]
    fn a_voter_is_added_where_a_quorum_with_it_has_started_and_is_connected() {
        use ChangeKind::*;
        for (members, links, kind, expected) in [
            ("S", "=", AddVoter, Ok(())),
            ("Sn", "= ", AddVoter, FEW),
            ("SS", "==", AddVoter, Ok(())),
            ("SS", "=-", AddVoter, ILL),
            ("SSn", "== ", AddVoter, FEW),
            ("SSS", "===", AddVoter, Ok(())),
            ("SSS", "==-", AddVoter, ILL),
            ("SSSS", "=== ", AddVoter, Ok(())),
            ("SSSS", "==  ", AddVoter, ILL),
            ("S", "=", AddLearner, Ok(())),
            ("Sn", "= ", AddLearner, ILL),
            ("SSn", "== ", AddLearner, ILL),
            ("SSSS", "=== ", AddLearner, Ok(())),
            ("SSSSL", "===  ", AddLearner, Ok(())),
        ] {
            assert_eq!(check(members, links, kind, 9), expected, "{kind:?} to {members} seen as {links:?}");
        }
    }

    // rule: SR-3, SR-4, LR-4
    #[test]
    fn who_is_down_may_go_and_who_is_needed_may_not() {
        for (members, links, id, expected) in [
            ("S", "=", 1, FEW),
            ("SS", "==", 2, Ok(())),
            ("SS", "=-", 2, ILL),
            ("SS", "= ", 2, Ok(())),
            ("Sn", "= ", 1, FEW),
            ("SSS", "===", 3, Ok(())),
            ("SSS", "===", 1, Ok(())),
            ("SSS", "==-", 3, ILL),
            ("SSS", "== ", 3, Ok(())),
            ("SSS", "== ", 1, ILL),
            ("SSn", "== ", 2, FEW),
            ("SL", "= ", 2, Ok(())),
            ("SSS", "===", 8, Ok(())),
        ] {
            let links = format!("{links}      ");
            assert_eq!(
                check(members, &links, ChangeKind::Remove, id),
                expected,
                "{id} of {members} seen as {links:?}"
            );
        }
    }

    // rule: SR-5, SR-6
    #[test]
    fn a_learner_is_promoted_where_a_quorum_with_it_has_started() {
        for (members, expected) in
            [("SL", Ok(())), ("SSL", Ok(())), ("SnL", Ok(())), ("SnnL", FEW), ("SSnL", Ok(()))]
        {
            assert_eq!(check(members, "      ", ChangeKind::Promote, 9), expected, "{members}");
            assert_eq!(check(members, "      ", ChangeKind::Update, 9), Ok(()), "URLs endanger no quorum");
        }
    }
}
