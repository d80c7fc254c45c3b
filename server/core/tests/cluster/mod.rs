// SPDX-License-Identifier: Apache-2.0
//! Replicas that exchange messages: each test names a promise of a replica to its peers, or to a host in a cluster.

mod distant;
mod gray;
mod lost;
mod reverted;
mod timing;

use bytes::Bytes;
use cairn_core::{
    Command,
    replica::{
        Input, Leadership, Proposal, ReplicaError,
        conf::ChangeKind,
        log::EntryKind,
        message::{MessageKind, PeerEntry, PeerMessage},
    },
};
use cairn_sim::bare::{
    log::MemLog,
    peer::{AppliedState, change_of},
    scripted::ScriptedCluster,
};

type Cluster = ScriptedCluster<&'static str, u32>;

#[test]
fn founders_elect_one_leader_and_apply_the_same() {
    let mut cluster = Cluster::led(3);
    cluster.propose(1, "a", false);
    cluster.settle();
    cluster.tick(1);
    for id in 1..=3 {
        let Leadership { leader, leads, alone, .. } = cluster.leadership(id);
        assert_eq!((leader, leads, alone), (1, id == 1, false));
        assert_eq!(cluster.last(id), cluster.last(1));
        assert_eq!(cluster.members[&id].applied.len() as u64, cluster.last(1));
    }
    assert_eq!(cluster.carried(1), ["a"], "who proposed it is told");
    assert_eq!(cluster.carried(2), [""; 0]);
}

// rule: RT-5
#[test]
fn a_follower_hands_proposals_on_and_answers_them_itself() {
    let mut cluster = Cluster::led(3);
    cluster.propose(2, "a", false);
    cluster.settle();
    cluster.tick(1);
    assert_eq!(cluster.carried(2), ["a"]);
    assert_eq!(cluster.carried(1), [""; 0]);
}

// rule: LEASE-6
#[test]
fn what_only_a_leader_may_ask_for_is_not_handed_on() {
    let mut cluster = Cluster::led(3);
    cluster.propose(2, "end of a lease", true);
    cluster.settle();
    assert_eq!(cluster.member(2).refused, [("end of a lease", "etcdserver: not leader")]);
    assert!(cluster.members.values().all(|m| m.applied.iter().all(|applied| applied.carried.is_none())));
}

// rule: LIMIT-6, LIMIT-7
#[test]
fn a_proposal_waits_for_a_leader_and_is_given_up_when_its_time_is_over() {
    let mut cluster = Cluster::of(3);
    cluster.propose(2, "early", false);
    cluster.elect(1);
    cluster.tick(1);
    assert_eq!(cluster.carried(2), ["early"]);

    cluster.cut([(2, 1), (2, 3)]);
    cluster.propose(2, "lost", false);
    cluster.settle();
    cluster.now_ms += 7_000;
    cluster.step(2, Input::Tick);
    cluster.work(2);
    assert_eq!(cluster.member(2).refused, [("lost", "etcdserver: request timed out")]);
}

// rule: LIMIT-7
#[test]
fn what_is_asked_when_the_leader_is_gone_waits_for_the_next() {
    // When a leader is killed, its connections break. When it is only paused, it is silent.
    for killed in [true, false] {
        let mut cluster = Cluster::led(3);
        cluster.cut([(1, 2), (1, 3), (2, 1), (3, 1)]);
        if killed {
            cluster.step(2, Input::Unreachable { peer: 1 });
        } else {
            for _ in 0..6 {
                cluster.tick(2);
            }
        }
        assert_eq!(cluster.leadership(2).leader, 1, "as far as it knows");
        cluster.propose(2, "after", false);
        cluster.settle();
        cluster.elect(3);
        cluster.tick(3);
        assert_eq!(cluster.carried(2), ["after"], "killed: {killed}");
        assert!(cluster.member(2).refused.is_empty());
    }
}

#[test]
fn what_waits_for_a_leader_that_seemed_to_be_gone_goes_to_it_when_it_is_heard_again() {
    let mut cluster = Cluster::led(3);
    cluster.step(2, Input::Unreachable { peer: 3 });
    cluster.propose(2, "no leader was lost", false);
    cluster.settle();
    cluster.tick(1);
    assert_eq!(cluster.carried(2), ["no leader was lost"]);

    cluster.step(2, Input::Unreachable { peer: 1 });
    cluster.propose(2, "waits", false);
    cluster.settle();
    assert_eq!(cluster.last(1), cluster.last(2));
    assert_eq!(cluster.member(2).replica().proposals(), 1);
    cluster.tick(1);
    cluster.tick(1);
    assert_eq!(cluster.carried(2), ["no leader was lost", "waits"], "with the next heartbeat");
    assert_eq!(cluster.carried(1), [""; 0]);
}

// rule: KV-24, RT-3
#[test]
fn a_follower_reads_at_the_index_of_the_leader() {
    let mut cluster = Cluster::led(3);
    cluster.propose(1, "a", false);
    cluster.settle();
    let last = cluster.last(1);
    cluster.step(3, Input::Read(vec![1, 2]));
    cluster.settle();
    assert_eq!(cluster.member(3).reads, [(last, 1), (last, 2)]);
}

// rule: KV-25, RT-3
#[test]
fn a_leader_that_is_cut_off_answers_no_read() {
    let mut cluster = Cluster::led(3);
    cluster.cut([(1, 2), (1, 3), (2, 1), (3, 1)]);
    cluster.step(1, Input::Read(vec![1]));
    cluster.settle();
    assert!(cluster.member(1).reads.is_empty());
    for _ in 0..80 {
        cluster.tick(1);
    }
    assert!(!cluster.leadership(1).leads, "it lost its quorum");
    assert!(cluster.member(1).reads.is_empty());
    assert_eq!(cluster.member(1).refused_reads, [(1, "etcdserver: request timed out")]);
}

// rule: KV-25
#[test]
fn a_read_that_waits_while_another_takes_the_lead_is_refused() {
    let mut cluster = Cluster::led(3);
    cluster.cut([(3, 1)]);
    cluster.step(3, Input::Read(vec![1]));
    cluster.settle();
    cluster.step(1, Input::Transfer { to: 2 });
    cluster.settle();
    assert!(cluster.leadership(2).leads);
    assert_eq!(cluster.member(3).refused_reads, [(1, "etcdserver: leader changed")]);
    assert!(cluster.member(3).reads.is_empty());
}

// rule: KV-24
#[test]
fn who_is_left_alone_is_so_once_it_applied_what_the_others_may_have_answered() {
    let mut cluster = Cluster::led(2);
    cluster.tick(1);
    let removal = change_of(ChangeKind::Remove, 2, 9);
    cluster.propose_change(1, &removal, "removal");
    cluster.propose(1, "seen by both", false);
    cluster.now_ms += 10;
    cluster.step(1, Input::Applied { index: 0 });
    let last = cluster.last(1);
    // Both entries are committed, and member 2 may have applied them. Member 1 is slower.
    for _ in 0..3 {
        for (from, to) in [(1, 2), (2, 1)] {
            let sent = cluster.take_sent(from);
            cluster.deliver(sent);
            cluster.sync(to);
        }
    }
    assert_eq!(cluster.member(1).replica().committed(), last);
    cluster.step(1, Input::ConfApplied { index: last - 1, change: Some(removal) });
    assert!(!cluster.leadership(1).alone, "a read here would miss what was answered there");
    cluster.step(1, Input::Applied { index: last });
    assert!(cluster.leadership(1).alone);
}

#[test]
fn what_a_cut_off_leader_appended_is_refused_when_others_took_its_place() {
    let mut cluster = Cluster::led(3);
    cluster.cut([(1, 2), (1, 3), (2, 1), (3, 1)]);
    cluster.propose(1, "gone", false);
    cluster.settle();
    for _ in 0..25 {
        cluster.tick(1);
    }
    cluster.elect(2);
    cluster.propose(2, "kept", false);
    cluster.propose(2, "kept too", false);
    cluster.settle();
    cluster.heal();
    for _ in 0..5 {
        cluster.tick(2);
    }
    assert_eq!(cluster.member(1).refused, [("gone", "etcdserver: leader changed")]);
    assert_eq!(cluster.last(1), cluster.last(2));
}

#[test]
fn what_a_leader_appended_before_it_was_deposed_is_refused_when_it_leads_again() {
    let mut cluster = Cluster::led(3);
    cluster.cut([(1, 2), (1, 3), (2, 1), (3, 1)]);
    for what in ["first", "second", "third", "fourth"] {
        cluster.propose(1, what, false);
    }
    cluster.settle();
    cluster.elect(2);
    cluster.heal();
    cluster.tick(2);
    assert_eq!(cluster.last(1), cluster.last(2), "what it appended has made room");
    cluster.step(2, Input::Transfer { to: 1 });
    cluster.settle();
    assert!(cluster.leadership(1).leads);
    let refused: Vec<&str> = cluster.member(1).refused.iter().map(|(what, _)| *what).collect();
    assert_eq!(refused.len(), 4, "nobody waits for an entry that will never be: {refused:?}");
    assert!(cluster.members[&1].applied.iter().all(|applied| applied.carried.is_none()));
}

// rule: KV-24
#[test]
fn a_sole_voter_answers_by_itself_only_while_it_has_no_learner() {
    let mut cluster = Cluster::led(1);
    assert!(cluster.leadership(1).alone);
    cluster.propose_change(1, &change_of(ChangeKind::AddLearner, 2, 77), "add");
    cluster.settle();
    let Leadership { leads, alone, .. } = cluster.leadership(1);
    assert_eq!(
        (leads, alone),
        (true, false),
        "a learner may have shown what this member has not applied yet"
    );
}

// rule: MT-8
#[test]
fn leadership_moves_to_whom_it_is_given() {
    let mut cluster = Cluster::led(3);
    cluster.step(1, Input::Transfer { to: 3 });
    cluster.settle();
    assert!(cluster.leadership(3).leads && !cluster.leadership(1).leads);
}

// rule: CL-4
#[test]
fn a_removed_member_is_told_and_the_rest_go_on() {
    let mut cluster = Cluster::led(3);
    cluster.propose_change(2, &change_of(ChangeKind::Remove, 3, 77), "remove");
    cluster.settle();
    cluster.tick(1);
    assert_eq!(cluster.carried(2), ["remove"]);
    assert!(cluster.member(3).effects.removed && !cluster.member(1).effects.removed);
    cluster.members.remove(&3);
    cluster.propose(1, "a", false);
    cluster.settle();
    assert_eq!(cluster.carried(1), ["a"]);
}

// rule: CL-4
#[test]
fn a_leader_that_is_to_be_removed_hands_over_first() {
    let mut cluster = Cluster::led(3);
    cluster.propose_change(1, &change_of(ChangeKind::Remove, 1, 77), "remove");
    cluster.settle();
    assert!(!cluster.leadership(1).leads, "it hands over before it proposes that");
    cluster.tick(2);
    cluster.tick(3);
    assert_eq!(cluster.carried(1), ["remove"]);
    assert!(cluster.member(1).effects.removed && !cluster.leadership(1).leads);
    assert!(cluster.leadership(2).leads || cluster.leadership(3).leads);
}

// rule: CL-11
#[test]
fn changes_of_the_membership_follow_each_other() {
    let mut cluster = Cluster::led(3);
    for (id, learner) in [(1, 4), (2, 5)] {
        cluster.propose_change(id, &change_of(ChangeKind::AddLearner, learner, learner), "add");
    }
    cluster.settle();
    cluster.tick(1);
    assert_eq!((cluster.carried(1), cluster.carried(2)), (vec!["add"], vec!["add"]));
    assert_eq!(cluster.members[&1].replica().progress().count(), 5);
}

// rule: R27 of cases.tsv
#[test]
fn a_member_whose_disk_lost_entries_stops() {
    let mut cluster = Cluster::led(3);
    cluster.propose(1, "a", false);
    cluster.settle();
    cluster.tick(1);
    cluster.start(3, MemLog::default(), AppliedState::default());
    cluster.tick(1);
    let failed = cluster.member(3).effects.failed.take();
    assert!(matches!(failed, Some(ReplicaError::EntriesLost { last: 0, .. })), "{failed:?}");
}

#[test]
fn who_is_too_far_behind_is_sent_a_snapshot_and_goes_on_from_it() {
    let mut cluster = Cluster::led(3);
    cluster.cut([(3, 1), (1, 3), (3, 2), (2, 3)]);
    for what in ["a", "b", "c"] {
        cluster.propose(1, what, false);
        cluster.settle();
    }
    let (index, term) = (cluster.last(1), cluster.leadership(1).term);
    cluster.member(1).log.forget(index);
    cluster.heal();
    for _ in 0..3 {
        cluster.tick(1);
    }
    assert_eq!(cluster.member(1).effects.snapshots, [3], "asked for once");

    cluster.step(3, Input::SnapshotReceived { index, term });
    assert!(cluster.member(3).effects.install);
    let log = MemLog::after((index, term), cluster.member(3).log.promise());
    let snapshot = cluster.member(1).state.clone();
    assert_eq!((snapshot.index, snapshot.term), (index, term));
    cluster.start(3, log, snapshot);
    // A message arrives that the leader sent before it knew of the snapshot. It does not fit the log.
    let kind = MessageKind::Append as i32;
    let late =
        PeerMessage { kind, to: 3, from: 1, term, index: index + 5, log_term: term, ..Default::default() };
    cluster.step(3, Input::Received(Box::new(late)));
    cluster.step(1, Input::SnapshotEnded { peer: 3, installed: true });
    cluster.propose(1, "d", false);
    cluster.settle();
    for _ in 0..3 {
        cluster.tick(1);
    }
    assert_eq!(cluster.last(3), cluster.last(1), "it follows from where the snapshot ends");
    assert_eq!(cluster.member(1).effects.snapshots, [3]);
}

#[test]
fn a_snapshot_that_the_log_reaches_by_itself_is_not_installed() {
    let mut cluster = Cluster::led(3);
    cluster.propose(1, "a", false);
    cluster.settle();
    let (index, term) = (cluster.last(3), cluster.leadership(1).term);
    cluster.step(3, Input::SnapshotReceived { index, term });
    assert!(!cluster.member(3).effects.install);
    cluster.work(3);
    assert_eq!(cluster.members[&3].replica().committed(), index, "it says that this is committed");
}

#[test]
fn a_message_that_nobody_may_send_is_told_and_changes_nothing() {
    let mut cluster = Cluster::led(3);
    let term = cluster.leadership(1).term;
    let kind = MessageKind::AppendResponse as i32;
    let ack = PeerMessage { kind, to: 1, from: 2, term, index: 1_000, ..Default::default() };
    let append = PeerMessage {
        kind: MessageKind::Append as i32,
        to: 3,
        from: 1,
        term,
        index: 1_000,
        context: Bytes::new(),
        ..Default::default()
    };
    // Only a leader can know a higher commit index than this member's log has. In this term, another member leads.
    let kind = MessageKind::Heartbeat as i32;
    let beat = PeerMessage { kind, to: 3, from: 2, term, commit: 1_000, ..Default::default() };
    cluster.step(1, Input::Received(Box::new(ack)));
    cluster.step(3, Input::Received(Box::new(append)));
    cluster.step(3, Input::Received(Box::new(beat)));
    assert_eq!(cluster.member(1).effects.misbehaved.len(), 1);
    assert_eq!(cluster.member(3).effects.misbehaved.len(), 2);
    assert!(cluster.member(3).effects.failed.is_none(), "nobody stops for that");
    cluster.propose(1, "a", false);
    cluster.settle();
    assert_eq!(cluster.carried(1), ["a"]);
}
