// SPDX-License-Identifier: Apache-2.0
//! Replicas during a lasting fault: slow disks, lost entries, cut links and a dead leader.
//!
//! Owns      time in steps of 10 ms, with a duration for each member's syncs.
//! Holds     each test checks the progress while the fault lasts.
//! Never     ends a fault to let a test pass.

use super::*;
use cairn_core::replica::{Health, HostStatus};
use cairn_engine::random::draw;
use cairn_sim::bare::{log::Disk, peer::TICK_MS};
use raft::eraftpb::MessageType;
use std::collections::{BTreeMap, BTreeSet};

const STEP_MS: u64 = 10;
const HANGS: u64 = u64::MAX / 2;

struct TimedCluster {
    cluster: Cluster,
    disks: BTreeMap<u64, Disk>,
    /// This member's messages with entries are lost.
    loses_entries: Option<u64>,
    /// No voter learns that it should campaign, so every transfer fails.
    loses_transfers: bool,
    /// Bytes of a snapshot arrive at this member.
    gets_snapshot: Option<u64>,
    /// The host of this member reports that a write to its WAL hangs.
    has_hung_write: Option<u64>,
    /// The heartbeat interval that the hosts report. The cluster's own clock ignores it.
    reported_tick_ms: u64,
    /// Whether clients write.
    is_busy: bool,
    /// Every second tick of these members is late.
    starved: Vec<u64>,
    /// These members apply nothing.
    stuck: Vec<u64>,
    /// The members that have not been healthy at some step.
    ever_unhealthy: BTreeSet<u64>,
}

impl TimedCluster {
    /// Makes a member for each duration of a sync. Member 1 leads.
    fn new(sync_ms: &[u64]) -> TimedCluster {
        let mut cluster = Cluster::led(sync_ms.len() as u64);
        cluster.tick(1);
        let mut disks = BTreeMap::new();
        for ((id, member), &sync_ms) in cluster.members.iter_mut().zip(sync_ms) {
            // Only its timed disk syncs from now on.
            member.hung_until_ms = u64::MAX;
            disks.insert(*id, Disk::new(sync_ms));
        }
        TimedCluster {
            cluster,
            disks,
            loses_entries: None,
            loses_transfers: false,
            gets_snapshot: None,
            has_hung_write: None,
            reported_tick_ms: TICK_MS,
            is_busy: true,
            starved: Vec::new(),
            stuck: Vec::new(),
            ever_unhealthy: BTreeSet::new(),
        }
    }

    fn ids(&self) -> Vec<u64> {
        self.cluster.members.keys().copied().collect()
    }

    fn leader(&self) -> Option<u64> {
        let leaders = self.ids().into_iter().filter(|id| self.cluster.leadership(*id).leads);
        leaders.max_by_key(|id| self.cluster.leadership(*id).term)
    }

    fn term(&self) -> u64 {
        self.ids().into_iter().map(|id| self.cluster.leadership(id).term).max().expect("there are members")
    }

    fn committed(&self) -> u64 {
        self.cluster
            .members
            .values()
            .map(|member| member.replica().committed())
            .max()
            .expect("there are members")
    }

    fn health(&self, id: u64) -> Health {
        self.cluster.members[&id].replica().health()
    }

    fn set_sync_ms(&mut self, id: u64, sync_ms: u64) {
        self.disks.get_mut(&id).expect("each member has one").retime(sync_ms);
    }

    fn report_leader_gone(&mut self, id: u64) {
        self.cluster.step(id, Input::PeerGone { peer: 1, round_trip_ms: 0 });
    }

    /// Runs with 20 writes a second at the leader. Returns how many entries were committed.
    fn run(&mut self, ms: u64) -> u64 {
        let before = self.committed();
        for _ in 0..ms / STEP_MS {
            self.cluster.now_ms += STEP_MS;
            if let Some(leader) = self.leader()
                && self.is_busy
                && self.cluster.now_ms.is_multiple_of(50)
            {
                self.cluster.propose(leader, "write", false);
            }
            self.ids().into_iter().for_each(|id| self.step(id));
        }
        self.committed() - before
    }

    fn step(&mut self, id: u64) {
        let now_ms = self.cluster.now_ms;
        let is_late = self.starved.contains(&id) && (now_ms / TICK_MS).is_multiple_of(2);
        // The worst case: no connection has noticed a cut link yet.
        let connected_voters = self.cluster.members.len() - 1;
        let is_receiving_snapshot = self.gets_snapshot == Some(id);
        let has_hung_write = self.has_hung_write == Some(id);
        let awaits_checkpoint = self.stuck.contains(&id);
        let status = HostStatus {
            is_late,
            connected_voters,
            is_receiving: false,
            is_receiving_snapshot,
            has_hung_write,
            awaits_checkpoint,
            tick_ms: self.reported_tick_ms,
        };
        self.cluster.step(id, Input::HostStatus(status));
        if (now_ms + 3 * id * STEP_MS).is_multiple_of(TICK_MS) {
            self.cluster.step(id, Input::Tick);
        }
        let disk = self.disks.get_mut(&id).expect("each member has one");
        if let Some(batch) = disk.advance(&self.cluster.members[&id].log, now_ms) {
            self.cluster.step(id, Input::Durable { batch });
        }
        if !self.stuck.contains(&id) {
            self.cluster.work(id);
        }
        let mut sent = self.cluster.take_sent(id);
        sent.retain(|message| {
            let is_too_large =
                [Some(id), Some(message.to)].contains(&self.loses_entries) && !message.entries.is_empty();
            let is_lost_transfer = self.loses_transfers && message.kind == MessageType::MsgTimeoutNow as i32;
            !is_too_large && !is_lost_transfer
        });
        self.cluster.deliver(sent);
        if self.health(id) != Health::Healthy {
            self.ever_unhealthy.insert(id);
        }
    }
}

#[test]
fn a_killed_leader_is_replaced_within_200_ms_whichever_voter_is_behind() {
    for behind in [2, 3] {
        let mut timed = TimedCluster::new(&[0; 3]);
        timed.cluster.cut([(1, behind)]);
        timed.run(200);
        timed.cluster.members.remove(&1);
        timed.report_leader_gone(2);
        timed.report_leader_gone(3);
        assert!(timed.run(200) > 0, "member {behind} is behind");
    }
}

#[test]
fn evidence_at_a_minority_deposes_no_leader() {
    let mut timed = TimedCluster::new(&[0; 5]);
    let term = timed.term();
    timed.cluster.cut([(1, 2), (2, 1), (1, 3), (3, 1)]);
    timed.report_leader_gone(2);
    timed.report_leader_gone(3);
    assert!(timed.run(900) >= 17);
    assert_eq!((timed.leader(), timed.term()), (Some(1), term));
}

#[test]
fn disks_that_are_all_slow_keep_their_leader_and_are_all_healthy() {
    for seed in 0..20 {
        let shortest_ms = 200 + draw(seed, 0) % 2_000;
        let sync_ms = [1, 2, 3].map(|id| shortest_ms + draw(seed, id) % (shortest_ms / 5));
        let mut timed = TimedCluster::new(&sync_ms);
        let term = timed.term();
        assert!(timed.run(20_000) > 250, "seed {seed}: {sync_ms:?}");
        assert_eq!((timed.term(), timed.ever_unhealthy.len()), (term, 0), "seed {seed}: {sync_ms:?}");
    }
}

#[test]
fn slow_disks_elect_a_leader_and_keep_it() {
    for sync_ms in [300, 700, 1_200, 2_000, 3_000] {
        let mut timed = TimedCluster::new(&[sync_ms; 3]);
        timed.run(5_000);
        timed.cluster.members.remove(&1);
        timed.run(20 * sync_ms);
        let term = timed.term();
        assert!(timed.run(20_000) > 250, "{sync_ms} ms");
        assert_eq!(timed.term(), term, "{sync_ms} ms");
    }
}

#[test]
fn a_leader_with_the_only_slow_disk_hands_over_once() {
    for sync_ms in [300, 600, 800, 1_200, 1_900, HANGS] {
        let mut timed = TimedCluster::new(&[sync_ms, 0, 0]);
        let term = timed.term();
        timed.run(2_500);
        assert!(timed.leader().is_some_and(|leader| leader != 1), "{sync_ms} ms");
        assert!(timed.run(10_000) >= 195);
        assert_eq!((timed.term(), &timed.ever_unhealthy), (term + 1, &[1].into()));
    }
}

#[test]
fn a_leader_keeps_the_lead_through_single_stalls_of_under_two_seconds() {
    let mut timed = TimedCluster::new(&[0; 3]);
    let term = timed.term();
    for stall_ms in [1_100, 1_500, 1_900, 1_900] {
        timed.set_sync_ms(1, HANGS);
        assert!(timed.run(stall_ms) >= stall_ms / 50 - 1, "the others commit meanwhile");
        timed.set_sync_ms(1, 0);
        timed.run(2_000);
        assert_eq!((timed.leader(), timed.term()), (Some(1), term), "{stall_ms} ms");
    }
}

#[test]
fn a_leader_whose_disk_stalls_for_most_of_the_time_hands_over() {
    let mut timed = TimedCluster::new(&[0; 3]);
    for _ in 0..2 {
        timed.set_sync_ms(1, HANGS);
        timed.run(1_900);
        timed.set_sync_ms(1, 0);
        timed.run(500);
    }
    assert!(timed.leader().is_some_and(|leader| leader != 1));
}

/// etcd's Go client waits 3 s for the renewal of a lease of 5 s.
#[test]
fn a_hung_leader_is_replaced_within_three_seconds_even_if_the_others_sync_slowly() {
    let mut timed = TimedCluster::new(&[130; 3]);
    timed.run(2_000);
    timed.set_sync_ms(1, HANGS);
    timed.run(2_900);
    assert!(timed.leader().is_some_and(|leader| leader != 1));
}

#[test]
fn a_hung_leader_steps_down_after_three_seconds_even_during_a_transfer() {
    for transfer_ms in [1_300, 1_600, 1_900] {
        let mut timed = TimedCluster::new(&[HANGS, 0, 0]);
        timed.loses_transfers = true;
        timed.run(transfer_ms);
        timed.cluster.step(1, Input::Transfer { to: 2 });
        timed.run(2_900 - transfer_ms);
        assert_eq!(timed.leader(), Some(1), "{transfer_ms} ms");
        timed.run(300);
        assert_ne!(timed.leader(), Some(1), "{transfer_ms} ms");
    }
}

#[test]
fn a_leader_whose_log_hangs_gives_up_and_does_not_campaign_until_it_is_written() {
    let mut timed = TimedCluster::new(&[HANGS, 0, 0]);
    timed.has_hung_write = Some(1);
    timed.run(2_500);
    assert!(!timed.cluster.leadership(1).leads);
    assert!(timed.leader().is_some(), "another took over without an election timeout");
    timed.cluster.cut([(1, 2), (1, 3), (2, 1), (3, 1)]);
    let Leadership { term, leader, .. } = timed.cluster.leadership(1);
    timed.run(5_000);
    assert_eq!(timed.cluster.leadership(1).term, term);
    assert_eq!(timed.cluster.leadership(1).leader, leader, "a campaign would forget the leader");
}

#[test]
fn a_transfer_that_fails_lengthens_the_pause_only_once() {
    let mut timed = TimedCluster::new(&[HANGS, 0, 0]);
    timed.loses_transfers = true;
    timed.run(2_600);
    timed.set_sync_ms(1, 0);
    timed.run(1_000);
    assert_eq!(timed.leader(), Some(1));
    timed.loses_transfers = false;
    timed.set_sync_ms(1, 600);
    timed.run(6_000);
    assert!(timed.leader().is_some_and(|leader| leader != 1));
}

#[test]
fn a_hung_leader_waits_only_one_election_timeout_if_that_is_long() {
    let mut timed = TimedCluster::new(&[HANGS, 0, 0]);
    timed.reported_tick_ms = 5 * TICK_MS;
    timed.run(13 * TICK_MS);
    assert!(timed.leader().is_some_and(|leader| leader != 1));
}

#[test]
fn a_slow_leader_that_the_quorum_needs_keeps_the_lead() {
    let mut timed = TimedCluster::new(&[1_500, 0, 0]);
    let term = timed.term();
    timed.cluster.members.remove(&3);
    assert!(timed.run(20_000) > 300);
    assert_eq!((timed.term(), timed.ever_unhealthy.len()), (term, 0));
}

#[test]
fn a_follower_is_unhealthy_until_its_disk_has_kept_up_for_five_seconds() {
    let mut timed = TimedCluster::new(&[0, HANGS, 0]);
    timed.run(300);
    assert_eq!(timed.health(2), Health::DiskBehind);
    timed.run(1_000);
    assert_eq!(timed.health(2), Health::DiskHung);
    timed.disks.insert(2, Disk::default());
    timed.run(STEP_MS);
    assert_eq!(timed.health(2), Health::Recovering);
    timed.run(4_800);
    assert_eq!(timed.health(2), Health::Recovering);
    timed.run(200);
    assert_eq!(timed.health(2), Health::Healthy);
}

#[test]
fn a_follower_that_applies_nothing_knows_it_after_an_election_timeout() {
    let mut timed = TimedCluster::new(&[0, 0, 0]);
    timed.stuck.push(2);
    timed.run(800);
    assert_eq!(timed.health(2), Health::Healthy);
    timed.run(400);
    assert_eq!(timed.health(2), Health::ApplyStalled);
}

#[test]
fn entries_beyond_32_mib_wait_in_the_log_until_the_host_applies_again() {
    const WRITES: u64 = 44;
    let mut cluster = Cluster::led(1);
    cluster.work(1);
    let first = cluster.last(1) + 1;
    for id in 1..=WRITES {
        let put =
            cairn_proto::etcdserverpb::PutRequest { value: vec![0; 1 << 20].into(), ..Default::default() };
        let data = Command::Put(put).encode(id);
        let proposal = Proposal { id, kind: EntryKind::Normal, leader_only: false, data, carried: "put" };
        cluster.step(1, Input::Propose(vec![proposal]));
        cluster.sync(1);
    }
    assert_eq!(cluster.member(1).replica().committed(), first + WRITES - 1);
    assert_eq!(cluster.member(1).effects.committed.len(), 32);

    cluster.work(1);
    cluster.work(1);
    let applied = &cluster.members[&1].applied[first as usize - 1..];
    let applied = Vec::from_iter(applied.iter().map(|applied| (applied.entry.index, applied.carried)));
    assert_eq!(applied, Vec::from_iter((first..first + WRITES).map(|index| (index, Some("put")))));
}

#[test]
fn a_member_that_applies_nothing_campaigns_without_reading_its_backlog() {
    let mut timed = TimedCluster::new(&[0; 3]);
    timed.is_busy = false;
    timed.stuck.push(2);
    let put = cairn_proto::etcdserverpb::PutRequest { value: vec![0; 1 << 20].into(), ..Default::default() };
    let data = Command::Put(put).encode(1);
    for id in 1..=44 {
        let proposal =
            Proposal { id, kind: EntryKind::Normal, leader_only: false, data: data.clone(), carried: "put" };
        timed.cluster.step(1, Input::Propose(vec![proposal]));
        timed.run(STEP_MS);
    }
    timed.run(200);
    assert_eq!(timed.cluster.member(2).replica().committed(), timed.cluster.last(1));

    let read_before = timed.cluster.member(2).log.entries_read();
    for _ in 0..100 {
        timed.cluster.now_ms += TICK_MS;
        timed.cluster.step(2, Input::Tick);
    }
    let asks_for_votes = |message: &PeerMessage| message.kind() == Some(MessageKind::PreVote);
    assert!(timed.cluster.member(2).effects.messages.iter().any(asks_for_votes));
    assert_eq!(timed.cluster.member(2).log.entries_read(), read_before);
}

#[test]
fn a_minority_that_hears_each_other_is_not_isolated() {
    let mut timed = TimedCluster::new(&[0; 5]);
    timed.run(500);
    let links = (1..=3).flat_map(|other| [(4, other), (5, other)]);
    timed.cluster.cut(links.flat_map(|(from, to)| [(from, to), (to, from)]));
    timed.run(2_200);
    for _ in 0..100 {
        timed.run(100);
        assert_eq!([4, 5].map(|id| timed.health(id)), [Health::Partitioned; 2]);
    }
}

#[test]
fn a_partitioned_member_knows_it_after_an_election_timeout() {
    for alone in [1, 2] {
        let mut timed = TimedCluster::new(&[0; 3]);
        timed.run(500);
        timed.cluster.cut((1..=3).flat_map(|other| [(alone, other), (other, alone)]));
        for (ms, health) in [
            (800, Health::Healthy),
            (400, Health::Disconnected),
            (1_000, Health::Partitioned),
            (500, Health::Isolated),
        ] {
            timed.run(ms);
            assert_eq!(timed.health(alone), health, "member {alone}");
        }
        assert_eq!(timed.health(3), Health::Healthy);
        timed.run(5_000);
        assert_eq!(timed.leader() == Some(1), alone != 1);
    }
}

#[test]
fn a_leader_whose_entries_do_not_arrive_hands_over_once_its_connections_break() {
    let mut timed = TimedCluster::new(&[0; 3]);
    timed.loses_entries = Some(1);
    assert_eq!((timed.run(5_000), timed.leader()), (0, Some(1)), "the link may only be slow");
    for peer in [2, 3] {
        timed.cluster.step(1, Input::Unreachable { peer });
    }
    assert!(timed.run(500) > 0);
    for _ in 0..100 {
        assert_eq!(timed.health(1), Health::EntriesMissing);
        timed.run(TICK_MS);
    }
}

#[test]
fn a_leader_whose_links_are_blocked_hands_over_after_two_election_timeouts() {
    for (blocked_peers, hands_over) in [(&[2][..], false), (&[2, 3], true)] {
        let mut timed = TimedCluster::new(&[0; 3]);
        timed.loses_entries = Some(1);
        timed.run(1_500);
        for &peer in blocked_peers {
            timed.cluster.step(1, Input::LinkBlocked { peer });
        }
        assert_eq!((timed.run(300), timed.leader()), (0, Some(1)));
        assert_eq!(timed.run(800) > 0, hands_over, "with {blocked_peers:?} blocked");
    }
}

/// Returns a cluster in which member 1 is about to hand over, because its entries are lost. `behind` has fewer of them.
fn losing_entries_with_one_behind(behind: u64, run_ms: u64) -> TimedCluster {
    let mut timed = TimedCluster::new(&[0; 3]);
    timed.run(run_ms);
    timed.loses_entries = Some(behind);
    timed.run(100);
    timed.loses_entries = Some(1);
    timed.run(1_500);
    [2, 3].into_iter().for_each(|peer| timed.cluster.step(1, Input::Unreachable { peer }));
    timed
}

#[test]
fn a_voter_whose_log_is_longer_than_the_successors_wins_without_an_election_timeout() {
    for (behind, ahead) in [(2, 3), (3, 2)] {
        let mut timed = TimedCluster::new(&[0; 3]);
        timed.run(2_000);
        // The leader does not learn that one follower has more entries, and that one is a poor successor.
        timed.loses_entries = Some(behind);
        timed.cluster.cut([(ahead, 1)]);
        timed.run(100);
        timed.loses_entries = Some(1);
        timed.cluster.heal();
        timed.run(1_400);
        timed.cluster.step(ahead, Input::LinkBlocked { peer: 1 });
        [2, 3].into_iter().for_each(|peer| timed.cluster.step(1, Input::Unreachable { peer }));
        let term = timed.term();
        assert!(timed.run(1_000) > 0, "member {behind} is behind");
        assert_eq!((timed.leader(), timed.term()), (Some(ahead), term + 2));
    }
}

#[test]
fn a_leader_that_loses_entries_does_not_win_the_election_after_a_failed_handover() {
    for behind in [2, 3] {
        for run_ms in (2_000..2_100).step_by(STEP_MS as usize) {
            let mut timed = losing_entries_with_one_behind(behind, run_ms);
            timed.loses_transfers = true;
            assert!(timed.run(4_000) > 0, "member {behind} is behind after {run_ms} ms");
            assert_ne!(timed.leader(), Some(1));
        }
    }
}

#[test]
fn a_leader_that_has_lost_entries_leads_again_if_no_other_voter_can() {
    let mut timed = losing_entries_with_one_behind(2, 2_000);
    timed.loses_transfers = true;
    timed.run(800);
    assert_eq!(timed.leader(), None);
    timed.cluster.members.remove(&3);
    timed.loses_entries = None;
    assert!(timed.run(6_500) > 0);
    assert_eq!(timed.leader(), Some(1));
}

#[test]
fn a_follower_that_gets_only_heartbeats_knows_it_after_two_election_timeouts() {
    let mut timed = TimedCluster::new(&[0; 3]);
    timed.loses_entries = Some(2);
    timed.run(1_800);
    assert_eq!(timed.health(2), Health::Healthy);
    timed.run(600);
    assert_eq!(timed.health(2), Health::EntriesMissing);
    timed.loses_entries = None;
    timed.run(300);
    assert_eq!(timed.health(2), Health::Healthy);
}

#[test]
fn a_follower_without_entries_is_catching_up_for_as_long_as_a_snapshot_arrives() {
    let mut timed = TimedCluster::new(&[0; 3]);
    timed.loses_entries = Some(2);
    timed.gets_snapshot = Some(2);
    timed.run(10_000);
    assert_eq!(timed.health(2), Health::CatchingUp);
    timed.gets_snapshot = None;
    timed.run(2_200);
    assert_eq!(timed.health(2), Health::EntriesMissing);
}

#[test]
fn a_follower_without_entries_blames_its_disk_if_a_write_hangs() {
    let mut timed = TimedCluster::new(&[0; 3]);
    timed.loses_entries = Some(2);
    timed.has_hung_write = Some(2);
    for _ in 0..5 {
        timed.run(1_000);
        assert_eq!(timed.health(2), Health::DiskHung);
    }
}

#[test]
fn the_leader_of_an_idle_cluster_leaves_if_a_write_hangs() {
    let mut timed = TimedCluster::new(&[0; 3]);
    timed.is_busy = false;
    timed.run(2_000);
    timed.set_sync_ms(1, 600_000);
    timed.has_hung_write = Some(1);
    timed.run(3_000);
    assert!(timed.leader().is_some_and(|leader| leader != 1));
}

#[test]
fn the_leader_of_an_idle_cluster_leaves_if_its_apply_waits_for_a_checkpoint() {
    let mut timed = TimedCluster::new(&[0; 3]);
    timed.is_busy = false;
    timed.run(2_000);
    timed.stuck.push(1);
    timed.run(3_000);
    assert!(timed.leader().is_some_and(|leader| leader != 1));
}

#[test]
fn a_leader_that_a_quorum_cannot_send_writes_to_leaves() {
    let mut timed = TimedCluster::new(&[0; 3]);
    timed.run(2_000);
    timed.cluster.step(2, Input::LinkBlocked { peer: 1 });
    timed.run(1_000);
    assert_eq!((timed.leader(), timed.health(2)), (Some(1), Health::EntriesMissing));
    timed.cluster.step(3, Input::LinkBlocked { peer: 1 });
    timed.run(700);
    assert!(timed.leader().is_some_and(|leader| leader != 1));
    assert_eq!([2, 3].map(|id| timed.health(id)), [Health::Healthy; 2]);
}

#[test]
fn a_leader_that_was_silent_on_all_connections_is_no_sign_of_a_wrong_mtu() {
    let mut timed = TimedCluster::new(&[0; 3]);
    timed.run(2_000);
    timed.cluster.cut([(1, 2)]);
    timed.run(800);
    timed.cluster.step(2, Input::LinkBlocked { peer: 1 });
    timed.cluster.heal();
    timed.run(300);
    timed.cluster.step(2, Input::LinkBlocked { peer: 1 });
    assert_eq!(timed.health(2), Health::Healthy);
}

#[test]
fn a_leader_that_has_lost_entries_is_a_poor_successor_for_five_minutes() {
    let mut timed = TimedCluster::new(&[0; 3]);
    timed.loses_entries = Some(1);
    timed.run(3_000);
    [2, 3].into_iter().for_each(|peer| timed.cluster.step(1, Input::Unreachable { peer }));
    timed.run(500);
    timed.loses_entries = None;
    timed.is_busy = false;
    let leader = timed.leader().expect("another voter leads");
    for (ms, poor_successors) in [(290_000, vec![1]), (20_000, vec![])] {
        timed.run(ms);
        assert_eq!(timed.cluster.members[&leader].replica().poor_successors(), poor_successors);
    }
}

#[test]
fn the_voter_that_reaches_both_ends_of_a_cut_link_takes_the_lead() {
    for (cut_off, between) in [(2, 3), (3, 2)] {
        let mut timed = TimedCluster::new(&[0; 3]);
        let term = timed.term();
        timed.run(2_000);
        timed.cluster.cut([(1, cut_off), (cut_off, 1)]);
        timed.run(2_700);
        assert_eq!(timed.leader(), Some(between));
        timed.ever_unhealthy.clear();
        timed.run(20_000);
        assert_eq!((timed.term(), timed.ever_unhealthy.len()), (term + 1, 0));
    }
}

#[test]
fn a_leader_that_is_starved_or_applies_nothing_leaves_only_for_a_voter_that_does_better() {
    for (sick, leader) in [(&[1, 2][..], 3), (&[1, 3], 2), (&[1, 2, 3], 1)] {
        for is_starved in [true, false] {
            let mut timed = TimedCluster::new(&[0; 3]);
            timed.run(2_000);
            if is_starved { &mut timed.starved } else { &mut timed.stuck }.extend(sick);
            for ms in [2_500, 10_000] {
                timed.run(ms);
                assert_eq!(timed.leader(), Some(leader), "{sick:?}, starved: {is_starved}");
            }
        }
    }
}

#[test]
fn members_that_are_starved_in_turn_keep_their_leader_until_it_is_clearly_the_worst() {
    let mut timed = TimedCluster::new(&[0; 3]);
    let term = timed.term();
    for starved in [2, 3, 1].repeat(3) {
        timed.starved = vec![starved];
        timed.run(1_000);
        timed.starved.clear();
        timed.run(5_000);
    }
    assert_eq!((timed.leader(), timed.term()), (Some(1), term));
    timed.starved = vec![1];
    timed.run(15_000);
    assert!(timed.leader().is_some_and(|leader| leader != 1));
}

#[test]
fn an_overload_of_all_members_is_forgotten_after_five_minutes() {
    let mut timed = TimedCluster::new(&[0; 3]);
    timed.is_busy = false;
    timed.starved = vec![1, 2, 3];
    timed.run(20_000);
    timed.starved.clear();
    timed.run(301_000);
    timed.starved = vec![1];
    timed.run(2_000);
    assert!(timed.leader().is_some_and(|leader| leader != 1));
}

#[test]
fn a_write_survives_a_leader_that_pauses_during_its_handover() {
    let mut timed = TimedCluster::new(&[0; 3]);
    timed.cluster.step(1, Input::Transfer { to: 3 });
    timed.cluster.propose(2, "forwarded", false);
    timed.step(2);
    timed.step(1);
    let paused = timed.cluster.members.remove(&1).expect("it has led");
    timed.run(600);
    assert_eq!(timed.leader(), Some(3));
    timed.cluster.members.insert(1, paused);
    timed.run(300);
    assert_eq!(timed.cluster.carried(2), ["forwarded"]);
}

#[test]
fn a_hung_leader_gives_way_to_followers_that_are_too_slow_for_a_transfer() {
    let mut timed = TimedCluster::new(&[HANGS, 1_300, 1_300]);
    timed.run(25_000);
    assert!(timed.leader().is_some_and(|leader| leader != 1));
}

#[test]
fn a_hung_leader_gives_way_soon_after_a_missing_voter_returns() {
    let mut timed = TimedCluster::new(&[HANGS, 0, 0]);
    let missing = timed.cluster.members.remove(&3).expect("it is a member");
    timed.run(20_000);
    timed.cluster.members.insert(3, missing);
    timed.run(5_000);
    assert!(timed.leader().is_some_and(|leader| leader != 1));
}

#[test]
fn the_pause_between_handovers_holds_no_hung_leader() {
    let mut timed = TimedCluster::new(&[0; 3]);
    for round in 0..6 {
        timed.disks.insert(1, Disk::new(HANGS));
        timed.run(4_500);
        let next = timed.leader().filter(|leader| *leader != 1).unwrap_or_else(|| panic!("round {round}"));
        timed.disks.insert(1, Disk::default());
        timed.cluster.step(next, Input::Transfer { to: 1 });
        timed.run(500);
        assert_eq!(timed.leader(), Some(1));
    }
}

#[test]
fn the_pause_between_handovers_holds_no_leader_that_applies_nothing() {
    let mut timed = TimedCluster::new(&[0; 3]);
    timed.stuck.push(1);
    for round in 0..6 {
        timed.run(2_500);
        let next = timed.leader().filter(|leader| *leader != 1).unwrap_or_else(|| panic!("round {round}"));
        timed.cluster.step(next, Input::Transfer { to: 1 });
        timed.run(200);
        assert_eq!(timed.leader(), Some(1));
    }
}

#[test]
fn a_leader_knows_which_voters_would_lead_badly() {
    let mut timed = TimedCluster::new(&[0, 600, 0, 0, 0, 0, 0]);
    timed.starved.push(3);
    timed.cluster.cut([(4, 1)]);
    timed.run(1_000);
    for _ in 0..20 {
        timed.run(TICK_MS);
        assert_eq!(
            BTreeSet::from_iter(timed.cluster.members[&1].replica().poor_successors()),
            [2, 3, 4].into()
        );
    }
}
