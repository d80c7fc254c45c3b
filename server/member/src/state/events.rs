// SPDX-License-Identifier: Apache-2.0
//! Log lines and journal entries about the cluster: its leaders, its members, its alarms, and compactions.
//!
//! Owns      the words of these lines, which are etcd's if etcd has such a line (LG-8).
//! Holds     each event is one line on each member that notices it.
//! Never     decides when: the core reports the events, and the state's stage brings them here.

use super::shared::SharedState;
use cairn_common::syntax::format_duration;
use cairn_core::{
    MemberId,
    ids::is_drawn_by,
    leaders::LeaderEvent,
    replica::conf::{ChangeKind, ConfChange},
    state::{AlarmChange, AppliedCompaction, ClusterView},
};
use cairn_insight::EventKind;
use cairn_proto::{etcdserverpb::AlarmType, membershippb::Member as Record};
use std::time::Duration;
use tracing::{info, warn};

/// A wait without a leader is reported after ten election timeouts, but no later than after this time.
const LEADERLESS_MAX: Duration = Duration::from_secs(10);
const LEADERLESS_ELECTIONS: u64 = 10;

/// Returns the URLs where a member listens for its peers.
fn urls_of(member: &Record) -> &[String] {
    member.raft_attributes.as_ref().map_or(&[], |attributes| &attributes.peer_urls)
}

/// Returns the voters that this member needs for a majority, but has no connection to. Returns none if it is
/// connected to a majority, itself included. Then it only waits for an election.
fn missing(cluster: &ClusterView, own: u64, connected: impl Fn(u64) -> bool) -> Vec<&Record> {
    let (voters, _) = cluster.members.voters_and_learners();
    let (there, away): (Vec<u64>, Vec<u64>) = voters.iter().partition(|id| **id == own || connected(**id));
    if there.len() > voters.len() / 2 {
        return Vec::new();
    }
    away.into_iter().filter_map(|id| cluster.members.get(id)).collect()
}

impl SharedState {
    /// Returns the name that a member has published. Before that, returns its name in `--initial-cluster`.
    pub(crate) fn name_of(&self, member: &Record) -> String {
        let own = member.member_attributes.as_ref().map(|attributes| &attributes.name);
        let configured = || urls_of(member).iter().find_map(|url| self.options.names.get(url));
        own.filter(|name| !name.is_empty()).or_else(configured).cloned().unwrap_or_default()
    }

    /// Returns the name of a member, or its id if it has none.
    pub(crate) fn label_of(&self, id: u64) -> String {
        let name = self.name_of_id(&self.cluster.view(), id);
        if name.is_empty() { MemberId(id).to_string() } else { name }
    }

    fn name_of_id(&self, cluster: &ClusterView, id: u64) -> String {
        cluster.members.get(id).map(|member| self.name_of(member)).unwrap_or_default()
    }

    /// Returns name, id and URLs of a member.
    fn describe(&self, member: &Record) -> String {
        let parts = [self.name_of(member), format!("{:x}", member.id), urls_of(member).join(",")];
        parts.iter().filter(|part| !part.is_empty()).map(String::as_str).collect::<Vec<_>>().join(" ")
    }

    /// Returns after how many milliseconds without a leader a log line reports it.
    pub(crate) fn leaderless_timeout_ms(&self) -> u64 {
        (LEADERLESS_ELECTIONS * self.options.election_ms).clamp(1, LEADERLESS_MAX.as_millis() as u64)
    }

    pub(crate) fn log_leader_event(&self, event: LeaderEvent) {
        let own = self.member_id;
        let (text, leader, term) = match event {
            LeaderEvent::Lost { leader, term } => {
                (format!("raft.node: {own} lost leader {leader:x}"), leader, term)
            }
            LeaderEvent::Elected { leader, term } => {
                (format!("raft.node: {own} elected leader {leader:x}"), leader, term)
            }
            LeaderEvent::Leads { term } => (format!("{own} became leader"), own.0, term),
            LeaderEvent::Follows { term } => {
                return info!("local-member-id" = %own, term, "{own} became follower at term {term}");
            }
        };
        let id = MemberId(leader);
        let name = self.name_of_id(&self.cluster.view(), leader);
        if matches!(event, LeaderEvent::Elected { .. }) {
            self.journal.record_election(&self.label_of(leader), term);
        }
        if matches!(event, LeaderEvent::Lost { .. }) {
            warn!(
                "local-member-id" = %own,
                "leader-id" = %id,
                "leader-name" = name,
                term,
                "{text} at term {term}"
            );
        } else {
            info!(
                "local-member-id" = %own,
                "leader-id" = %id,
                "leader-name" = name,
                term,
                "{text} at term {term}"
            );
        }
    }

    /// Reports that there has been no leader for this time.
    pub(crate) fn log_leaderless(&self, waited_ms: u64) {
        let cluster = self.cluster.view();
        let hung = self.disk.log_write.hung().borrow().as_ref().map(ToString::to_string);
        let waits_for = if let Some(hung) = hung {
            hung
        } else if cluster.members.is_empty() {
            // This member is joining, and has applied nothing about the cluster yet.
            self.options.named_peers.join(", ")
        } else {
            let connected = |id| self.peers.connected_since(id).is_some();
            let missing = missing(&cluster, self.member_id.0, connected);
            let missing: Vec<String> = missing.into_iter().map(|member| self.describe(member)).collect();
            if missing.is_empty() { "an election".to_owned() } else { missing.join(", ") }
        };
        warn!(
            "local-member-id" = %self.member_id,
            waited = format_duration(Duration::from_millis(waited_ms)),
            "waits-for" = waits_for,
            "there is no leader: writes and linearizable reads wait"
        );
    }

    pub(crate) fn log_alarm(&self, change: &AlarmChange) {
        let alarm = AlarmType::try_from(change.alarm).map(|alarm| alarm.as_str_name().to_owned());
        let text = if change.raised { "alarm raised" } else { "alarm disarmed" };
        let alarm = alarm.unwrap_or_else(|_| change.alarm.to_string());
        self.journal
            .record(EventKind::Alarm, &format!("{text}: {alarm} for {}", self.label_of(change.member_id)));
        warn!(
            alarm,
            from = %MemberId(change.member_id),
            name = self.name_of_id(&self.cluster.view(), change.member_id),
            "{text}"
        );
    }

    /// Returns the source of a compaction: a client, this member's auto-compaction, or the member that received the
    /// request. `auto` is the last revision that the auto-compaction asked for.
    pub(crate) fn compaction_source(&self, compacted: &AppliedCompaction, auto: Option<i64>) -> String {
        let AppliedCompaction { revision, user, request_id } = compacted;
        let own = is_drawn_by(*request_id, self.member_id);
        let client = if own { self.compaction_clients.address_of(*revision) } else { None };
        let source = match client {
            Some(address) => format!("client {address}"),
            None if own && auto == Some(*revision) => "auto-compaction".to_owned(),
            None => {
                let cluster = self.cluster.view();
                let mut members = cluster.members.iter();
                let proposer = members.find(|member| is_drawn_by(*request_id, MemberId(member.id)));
                format!("member {}", proposer.map(|member| self.describe(member)).unwrap_or_default())
            }
        };
        user.iter().map(|user| format!("user {user}")).chain([source]).collect::<Vec<_>>().join(", ")
    }

    /// Reports a change of the membership. `before` is the cluster before the change, which still has the name of a
    /// removed member.
    pub(crate) fn log_member_change(&self, change: &ConfChange, before: &ClusterView) {
        let message = match change.kind {
            ChangeKind::AddVoter | ChangeKind::AddLearner => "added member",
            ChangeKind::Remove => "removed member",
            ChangeKind::Update => "updated member",
            ChangeKind::Promote => "promote member",
        };
        let member = change.member.as_ref().or_else(|| before.members.get(change.member_id));
        let described = member.map(|member| self.describe(member)).unwrap_or_default();
        self.journal.record(EventKind::Membership, &format!("{message} {described}"));
        info!(
            "cluster-id" = %self.cluster_id,
            "local-member-id" = %self.member_id,
            "peer-id" = %MemberId(change.member_id),
            "peer-name" = member.map(|member| self.name_of(member)).unwrap_or_default(),
            "peer-urls" = member.map(|member| urls_of(member).join(",")).unwrap_or_default(),
            "is-learner" = (change.kind == ChangeKind::AddLearner),
            "{message}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_waits_for_those_it_has_no_connection_to_or_for_an_election() {
        let mut cluster = ClusterView::default();
        for id in 1..=3 {
            cluster.members.restore(Record { id, ..Record::default() });
        }
        let waits_for = |connected: &dyn Fn(u64) -> bool| -> Vec<u64> {
            missing(&cluster, 1, connected).iter().map(|member| member.id).collect()
        };
        assert_eq!(waits_for(&|_| false), [2, 3]);
        assert_eq!(waits_for(&|id| id == 3), [0; 0], "two of three can elect");
    }
}
