// SPDX-License-Identifier: Apache-2.0
//! Proposals that do not reach the leader's log, or are lost with it.
//!
//! Holds     the proposer learns of the loss within a few ticks of the next leader, and not after its full timeout.
//!           Unsent proposals are sent again, and late ones are not given up.
//! Never     measures time, only ticks and messages.

use super::Cluster;
use cairn_core::replica::{Input, message::MessageKind};

/// The most ticks after the first entry of a new leader until a lost write is reported.
const TICKS_MAX: usize = 4;
const LEADER_FAILED: &str = "etcdserver: request timed out, possibly due to previous leader failure";
const DISCONNECTED: &str = "etcdserver: request timed out, possibly due to connection lost";

/// Proposes something at member 2. Its message to the leader cannot be sent.
fn propose_without_connection(cluster: &mut Cluster, what: &'static str) {
    cluster.propose(2, what, false);
    let sent = cluster.take_sent(2);
    assert!(!sent.is_empty() && sent.iter().all(|message| message.kind() == Some(MessageKind::Propose)));
    for message in sent {
        cluster.step(2, Input::NotSent(Box::new(message)));
    }
}

// rule: CL-13
#[test]
fn a_proposal_that_could_not_leave_goes_to_the_leader_with_its_next_heartbeat() {
    let mut cluster = Cluster::led(3);
    propose_without_connection(&mut cluster, "the name of a new member");
    cluster.settle();
    assert_eq!(cluster.carried(2), [""; 0]);
    cluster.tick(1);
    cluster.tick(1);
    assert_eq!(cluster.carried(2), ["the name of a new member"]);
    assert!(cluster.member(2).refused.is_empty());
}

// rule: LIMIT-7
#[test]
fn a_proposal_that_never_leaves_is_given_up_when_its_time_is_over() {
    let mut cluster = Cluster::led(3);
    propose_without_connection(&mut cluster, "stuck");
    for _ in 0..80 {
        cluster.now_ms += 100;
        cluster.step(1, Input::Tick);
        cluster.step(2, Input::Tick);
        let sent = cluster.take_sent(1);
        for message in sent.into_iter().filter(|message| message.to == 2) {
            cluster.step(2, Input::Received(Box::new(message)));
        }
        for message in cluster.take_sent(2) {
            if message.kind() == Some(MessageKind::Propose) {
                cluster.step(2, Input::NotSent(Box::new(message)));
            }
        }
    }
    cluster.work(2);
    assert_eq!(cluster.member(2).refused, [("stuck", "context deadline exceeded")]);
}

// rule: LIMIT-6, RT-9
#[test]
fn a_write_that_was_lost_with_the_leader_is_refused_soon_after_the_next_one_is_known() {
    let mut cluster = Cluster::led(3);
    // The leader appends the entry, but its messages do not arrive.
    cluster.cut([(1, 2), (1, 3)]);
    cluster.propose(2, "lost", false);
    cluster.settle();
    cluster.members.remove(&1);
    cluster.elect(3);
    cluster.settle();
    let mut ticks = 0;
    while cluster.member(2).refused.is_empty() {
        ticks += 1;
        assert!(ticks <= TICKS_MAX, "it still waits");
        cluster.tick(3);
        cluster.tick(2);
    }
    assert_eq!(cluster.member(2).refused, [("lost", LEADER_FAILED)]);
    cluster.propose(2, "next", false);
    cluster.settle();
    cluster.tick(3);
    assert_eq!(cluster.carried(2), ["next"]);
}

#[test]
fn a_write_that_the_next_leader_has_is_answered_and_not_refused() {
    let mut cluster = Cluster::led(3);
    cluster.propose(2, "everybody has it", false);
    for message in cluster.take_sent(2) {
        cluster.step(1, Input::Received(Box::new(message)));
    }
    // Both followers have the entries, but do not learn that they are committed.
    cluster.cut([(2, 1), (3, 1)]);
    cluster.settle();
    assert_eq!((cluster.last(2), cluster.last(3)), (cluster.last(1), cluster.last(1)));
    cluster.members.remove(&1);
    cluster.elect(3);
    for _ in 0..2 * TICKS_MAX {
        cluster.tick(3);
        cluster.tick(2);
    }
    assert_eq!(cluster.carried(2), ["everybody has it"]);
    assert!(cluster.member(2).refused.is_empty());
}

#[test]
fn everything_that_a_deposed_leader_appended_is_refused_with_the_first_entry_of_the_next() {
    let mut cluster = Cluster::led(3);
    cluster.cut([(1, 2), (1, 3), (2, 1), (3, 1)]);
    let writes = ["first", "second", "third", "fourth", "fifth"];
    for what in writes {
        cluster.propose(1, what, false);
        cluster.settle();
    }
    cluster.elect(2);
    cluster.heal();
    // Without new writes, the log of the next leader is shorter than the log of this member.
    cluster.tick(2);
    cluster.tick(2);
    let refused: Vec<_> = cluster.member(1).refused.iter().map(|(what, _)| *what).collect();
    assert_eq!(refused, writes);
}

// rule: RT-9
#[test]
fn a_write_that_a_broken_connection_may_have_lost_is_refused_while_the_leader_goes_on() {
    let mut cluster = Cluster::led(3);
    cluster.cut([(2, 1)]);
    cluster.propose(2, "lost on its way", false);
    cluster.settle();
    cluster.step(2, Input::Unreachable { peer: 1 });
    cluster.heal();
    for _ in 0..TICKS_MAX {
        cluster.tick(1);
        cluster.tick(2);
    }
    assert_eq!(cluster.member(2).refused, [("lost on its way", DISCONNECTED)]);
}
