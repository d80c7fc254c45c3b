// SPDX-License-Identifier: Apache-2.0
//! Members 1 and 2 return to snapshots of their disks, and outvote member 3, which has the later entries.

use super::Cluster;
use cairn_core::{
    replica::{
        Input,
        conf::ChangeKind,
        log::{EntryKind, LogEntry, Promise, RaftLog},
    },
    state::ClusterView,
};
use cairn_proto::membershippb::{Attributes, Member, RaftAttributes};
use cairn_sim::bare::{
    log::MemLog,
    peer::{AppliedState, ELECTION_TICKS, change_of},
};

const INTACT: u64 = 3;
const LOST: [&str; 3] = ["lost 1", "lost 2", "lost 3"];
/// With these, the log of the majority is longer than that of the intact member.
const LATER: [&str; 5] = ["later 1", "later 2", "later 3", "later 4", "later 5"];

/// The term of the lost entries, compared with the first term after the revert.
#[derive(Clone, Copy, PartialEq, Debug)]
enum LostTerm {
    Lower,
    Equal,
    Higher,
}

const LOST_TERMS: [LostTerm; 3] = [LostTerm::Lower, LostTerm::Equal, LostTerm::Higher];

struct DiskImage {
    log: MemLog,
    state: AppliedState,
}

impl DiskImage {
    fn of(cluster: &Cluster, id: u64) -> DiskImage {
        let member = &cluster.members[&id];
        DiskImage { log: member.log.durable_copy(), state: member.state.clone() }
    }

    fn start(&self, cluster: &mut Cluster, id: u64) {
        cluster.start(id, self.log.durable_copy(), self.state.clone());
    }
}

fn restart(cluster: &mut Cluster, ids: &[u64]) {
    for &id in ids {
        DiskImage::of(cluster, id).start(cluster, id);
    }
}

fn write(cluster: &mut Cluster, writes: &[&'static str]) {
    for &what in writes {
        cluster.propose(1, what, false);
        cluster.settle();
    }
    cluster.tick(1);
}

/// Lets several election timeouts pass for all members.
fn run(cluster: &mut Cluster) {
    for _ in 0..6 * ELECTION_TICKS {
        for id in Vec::from_iter(cluster.members.keys().copied()) {
            cluster.tick(id);
        }
    }
}

/// Returns the reverted majority under member 1 after these writes, and the disk of the intact member, which is down.
fn revert(lost_term: LostTerm, later: &[&'static str]) -> (Cluster, DiskImage) {
    let mut cluster = Cluster::led(3);
    write(&mut cluster, &["shared"]);
    let snapshots = [1, 2].map(|id| (id, DiskImage::of(&cluster, id)));
    for _ in 0..lost_term as usize {
        restart(&mut cluster, &[1, 2, INTACT]);
        cluster.elect(1);
    }
    write(&mut cluster, &LOST);
    let intact = DiskImage::of(&cluster, INTACT);
    cluster.members.remove(&INTACT);
    for (id, snapshot) in snapshots {
        snapshot.start(&mut cluster, id);
    }
    cluster.elect(1);
    write(&mut cluster, later);
    (cluster, intact)
}

/// Returns the members for which any leader has stopped the cluster since the last call.
fn take_reported(cluster: &mut Cluster) -> Vec<u64> {
    let reports =
        cluster.members.values_mut().flat_map(|member| std::mem::take(&mut member.effects.diverged));
    let mut reported = Vec::from_iter(reports.map(|(peer, _)| peer));
    reported.dedup();
    reported
}

#[track_caller]
fn assert_stops_for_intact(cluster: &mut Cluster, intact: &DiskImage, lost_term: LostTerm) {
    assert_eq!(take_reported(cluster), [INTACT], "{lost_term:?}");
    let entries = |log: &MemLog| log.entries(1, intact.state.index + 1, usize::MAX).expect("memory");
    let member = &cluster.members[&INTACT];
    assert!(entries(&member.log) == entries(&intact.log), "{lost_term:?}: it keeps its log");
    assert_eq!(member.state.index, intact.state.index, "{lost_term:?}: it applies nothing of the others");
    for member in cluster.members.values() {
        assert!(member.effects.snapshots.is_empty(), "{lost_term:?}: it gets no snapshot");
        assert!(member.effects.misbehaved.is_empty() && member.effects.failed.is_none(), "{lost_term:?}");
    }
}

#[test]
fn a_commit_index_beyond_the_log_of_the_leader_stops_the_cluster() {
    for lost_term in LOST_TERMS {
        let (mut cluster, intact) = revert(lost_term, &[]);
        assert!(intact.state.index > cluster.last(1));
        intact.start(&mut cluster, INTACT);
        run(&mut cluster);
        assert_stops_for_intact(&mut cluster, &intact, lost_term);
    }
}

#[test]
fn other_entries_at_the_same_indexes_stop_the_cluster_even_if_they_have_the_same_term() {
    for lost_term in LOST_TERMS {
        let (mut cluster, intact) = revert(lost_term, &LATER);
        assert!(intact.state.index < cluster.last(1));
        let has_same_term = cluster.member(1).log.term(intact.state.index) == Some(intact.state.term);
        assert_eq!(has_same_term, lost_term == LostTerm::Equal);
        intact.start(&mut cluster, INTACT);
        run(&mut cluster);
        assert_stops_for_intact(&mut cluster, &intact, lost_term);
    }
}

#[test]
fn a_leader_that_has_released_those_entries_sends_no_snapshot_if_the_terms_show_the_conflict() {
    for lost_term in [LostTerm::Lower, LostTerm::Higher] {
        let (mut cluster, intact) = revert(lost_term, &LATER);
        let last = cluster.last(1);
        cluster.member(1).log.forget(last);
        intact.start(&mut cluster, INTACT);
        run(&mut cluster);
        assert_stops_for_intact(&mut cluster, &intact, lost_term);
    }
}

#[test]
fn the_leader_does_not_count_the_intact_member_towards_a_commit() {
    let (mut cluster, intact) = revert(LostTerm::Equal, &[]);
    intact.start(&mut cluster, INTACT);
    cluster.members.remove(&2);
    write(&mut cluster, &LATER);
    for _ in 0..ELECTION_TICKS / 2 {
        cluster.tick(1);
    }
    assert_eq!(take_reported(&mut cluster), [INTACT]);
    assert_eq!(cluster.carried(1), [""; 0]);
}

#[test]
fn the_next_leader_finds_the_conflict_again() {
    let (mut cluster, intact) = revert(LostTerm::Equal, &LATER);
    intact.start(&mut cluster, INTACT);
    run(&mut cluster);
    take_reported(&mut cluster);
    cluster.step(1, Input::Transfer { to: 2 });
    run(&mut cluster);
    assert!(cluster.leadership(2).leads);
    assert!(cluster.member(2).effects.diverged.contains_key(&INTACT));
    assert_stops_for_intact(&mut cluster, &intact, LostTerm::Equal);
}

#[test]
fn an_intact_member_that_wins_an_election_names_nobody_and_is_named_by_its_successor() {
    let (mut cluster, intact) = revert(LostTerm::Higher, &LATER);
    restart(&mut cluster, &[1, 2]);
    intact.start(&mut cluster, INTACT);
    cluster.elect(INTACT);
    run(&mut cluster);
    assert_stops_for_intact(&mut cluster, &intact, LostTerm::Higher);
}

#[test]
fn a_member_that_has_been_reverted_too_follows_the_same_leader_again() {
    let (mut cluster, intact) = revert(LostTerm::Lower, &LATER);
    intact.start(&mut cluster, INTACT);
    run(&mut cluster);
    take_reported(&mut cluster);
    DiskImage::of(&Cluster::led(3), INTACT).start(&mut cluster, INTACT);
    run(&mut cluster);
    assert_eq!(take_reported(&mut cluster), [0; 0]);
    assert_eq!(cluster.last(INTACT), cluster.last(1));
}

#[test]
fn one_reverted_disk_stops_nothing() {
    let mut cluster = Cluster::led(3);
    let snapshot = DiskImage::of(&cluster, 2);
    write(&mut cluster, &LOST);
    restart(&mut cluster, &[1, INTACT]);
    snapshot.start(&mut cluster, 2);
    run(&mut cluster);
    assert_eq!(take_reported(&mut cluster), [0; 0]);
    assert_eq!(cluster.last(2), cluster.last(1));
}

#[test]
fn a_member_that_is_forced_to_continue_alone_does_not_stop_its_old_cluster() {
    let mut cluster = Cluster::led(3);
    write(&mut cluster, &["shared"]);
    let forced = DiskImage::of(&cluster, 3);
    cluster.members.remove(&3);
    write(&mut cluster, &LATER);
    let AppliedState { index, term, .. } = forced.state;
    let removals = [1, 2].map(|id| {
        let data = change_of(ChangeKind::Remove, id, 0).encode();
        LogEntry { index: index + id, term, kind: EntryKind::ConfChangeV2, data }
    });
    let promise = Promise { commit: index + 2, ..forced.log.promise() };
    forced.log.append(&removals, Some(promise)).expect("memory");
    cluster.start(3, forced.log, forced.state);
    // The old leader's heartbeat arrives before the member has applied the removals.
    cluster.step(1, Input::Tick);
    for sender in [1, 3] {
        let sent = cluster.take_sent(sender);
        assert!(!sent.is_empty());
        cluster.deliver(sent);
    }
    run(&mut cluster);
    assert_eq!(take_reported(&mut cluster), [0; 0]);
}

#[test]
fn only_a_voter_that_has_served_since_the_same_restore_shares_the_history() {
    let view = |restore_id, client_urls: &[&str], is_learner| {
        let client_urls = client_urls.iter().map(|url| (*url).to_owned()).collect();
        let mut view = ClusterView { restore_id, ..ClusterView::default() };
        view.members.restore(Member {
            id: INTACT,
            raft_attributes: Some(RaftAttributes { peer_urls: Vec::new(), is_learner }),
            member_attributes: Some(Attributes { name: "m3".to_owned(), client_urls }),
        });
        view
    };
    let shares =
        |leader: &ClusterView, own: &ClusterView| leader.shares_history(INTACT, own.history_of(INTACT));
    let served = view(7, &["http://m3"], false);
    assert!(shares(&served, &served));
    for (other, what) in [
        (view(0, &["http://m3"], false), "a volume from before the restore"),
        (view(7, &[], false), "another restore of the same snapshot"),
        (view(7, &["http://m3"], true), "a learner"),
        (ClusterView::default(), "no member"),
    ] {
        assert!(!shares(&served, &other) && !shares(&other, &served), "{what}");
    }
}
