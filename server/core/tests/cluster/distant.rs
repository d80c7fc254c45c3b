// SPDX-License-Identifier: Apache-2.0
//! Replicas whose messages take long, or never arrive.
//!
//! Holds     a late response counts, a silent leader is forgotten, and a slow link carries each entry about once.
//! Never     measures time, only ticks, messages and bytes.

use super::*;

/// Lets a member work, and takes the messages that it has sent.
fn work_and_take_sent(cluster: &mut Cluster, id: u64) -> Vec<PeerMessage> {
    cluster.work(id);
    cluster.take_sent(id)
}

fn served_reads(cluster: &Cluster, id: u64) -> Vec<u32> {
    cluster.members[&id].reads.iter().map(|(_, read)| *read).collect()
}

// rule: RT-3
#[test]
fn a_late_response_serves_the_reads_that_began_before_its_request_and_no_others() {
    let mut cluster = Cluster::led(3);
    cluster.tick(1);
    cluster.step(3, Input::Read(vec![1]));
    let first = work_and_take_sent(&mut cluster, 3);
    cluster.now_ms += 600;
    cluster.step(3, Input::Tick);
    let repeated = work_and_take_sent(&mut cluster, 3);
    assert_eq!(Vec::from_iter(repeated.iter().map(PeerMessage::kind)), [Some(MessageKind::ReadIndex)]);
    cluster.step(3, Input::Read(vec![2]));
    work_and_take_sent(&mut cluster, 3);

    cluster.deliver(first);
    cluster.settle();
    assert_eq!(served_reads(&cluster, 3), [1]);
    cluster.deliver(repeated);
    cluster.settle();
    assert_eq!(served_reads(&cluster, 3), [1], "the second read began after both requests");

    cluster.step(3, Input::Read(vec![3]));
    cluster.settle();
    assert_eq!(served_reads(&cluster, 3), [1, 2, 3], "a later request makes up for a lost one");
}

// rule: RT-3
#[test]
fn reads_that_found_no_free_round_begin_one_with_the_next_response() {
    let mut cluster = Cluster::led(3);
    cluster.tick(1);
    for read in 0..10 {
        cluster.step(3, Input::Read(vec![read]));
    }
    cluster.settle();
    assert_eq!(served_reads(&cluster, 3), Vec::from_iter(0..10), "without a tick");
}

// rule: RT-3
#[test]
fn a_read_before_the_first_commit_of_a_leader_is_served_with_that_commit() {
    let mut cluster = Cluster::led(3);
    cluster.tick(1);
    cluster.step(1, Input::Transfer { to: 2 });
    for from in [1, 2, 3] {
        let sent = work_and_take_sent(&mut cluster, from);
        cluster.deliver(sent);
    }
    assert!(cluster.leadership(2).leads);
    cluster.step(2, Input::Read(vec![1]));
    cluster.settle();
    assert_eq!(served_reads(&cluster, 2), [1], "without a tick");
}

// rule: LIMIT-12
#[test]
fn a_learner_forgets_a_silent_leader_and_knows_it_again_with_its_next_heartbeat() {
    let mut cluster = Cluster::led(1);
    cluster.propose_change(1, &change_of(ChangeKind::AddLearner, 2, 77), "add");
    cluster.start(2, MemLog::default(), AppliedState::default());
    for _ in 0..30 {
        cluster.tick(1);
        cluster.tick(2);
    }
    assert_eq!(cluster.last(2), cluster.last(1));
    let led = cluster.leadership(2);
    assert_eq!(led.leader, 1);

    cluster.tick(1);
    let silent_ticks = (1..100).find(|_| {
        cluster.tick(2);
        cluster.leadership(2).leader == 0
    });
    assert!(silent_ticks.is_some_and(|ticks| (10..20).contains(&ticks)), "{silent_ticks:?}");
    cluster.tick(1);
    assert_eq!(cluster.leadership(2), led);
}

const LARGE_BYTES: usize = 1_500_000;

/// Makes a cluster in which member 2 has missed this many large entries.
fn with_lagging_follower(entries: u64) -> Cluster {
    let mut cluster = Cluster::led(3);
    cluster.tick(1);
    cluster.cut([(1, 2)]);
    for id in 1..=entries {
        cluster.step(1, Input::Propose(vec![timing::put(id, LARGE_BYTES)]));
        cluster.settle();
    }
    cluster.heal();
    cluster.step(1, Input::Unreachable { peer: 2 });
    cluster
}

/// Lets the leader tick while its appends to member 2 wait in `link`. Returns the entries that have entered the link.
fn tick_beside_slow_link(cluster: &mut Cluster, link: &mut Vec<PeerMessage>, ticks: usize) -> usize {
    let mut entries = 0;
    for _ in 0..ticks {
        cluster.step(1, Input::Tick);
        for from in [1, 2, 3, 1] {
            let sent = work_and_take_sent(cluster, from).into_iter();
            let (slow, fast): (Vec<_>, Vec<_>) = sent.partition(|m| m.to == 2 && !m.is_urgent());
            entries += slow.iter().map(|append| append.entries.len()).sum::<usize>();
            link.extend(slow);
            cluster.deliver(fast);
        }
    }
    entries
}

#[test]
fn a_slow_link_carries_each_large_entry_once_and_holds_a_bounded_number() {
    const ENTRIES: usize = 30;
    let mut cluster = with_lagging_follower(ENTRIES as u64);
    let mut link = Vec::new();
    let mut sent = 0;
    for _ in 0..=ENTRIES {
        // One entry needs 60 heartbeats at 2 Mbit/s.
        sent += tick_beside_slow_link(&mut cluster, &mut link, 60);
        let waiting: usize = link.iter().map(|append| append.entries.len()).sum();
        assert!(waiting * LARGE_BYTES < (16 << 20) + LARGE_BYTES, "{waiting} entries are on their way");
        let first = link.iter().position(|append| !append.entries.is_empty());
        let arrived = Vec::from_iter(link.drain(..first.map_or(0, |first| first + 1)));
        cluster.deliver(arrived);
    }
    assert_eq!(cluster.last(2), cluster.last(1));
    assert_eq!(sent, ENTRIES);
}

#[test]
fn a_probe_or_a_full_window_that_is_lost_without_a_word_is_sent_again() {
    for loses_probe in [true, false] {
        let mut cluster = with_lagging_follower(20);
        let mut link = Vec::new();
        assert_eq!(tick_beside_slow_link(&mut cluster, &mut link, 5), 1);
        if !loses_probe {
            cluster.deliver(std::mem::take(&mut link));
            assert_eq!(tick_beside_slow_link(&mut cluster, &mut link, 5), 12, "16 MiB");
        }
        drop(link);
        cluster.tick(1);
        cluster.tick(1);
        assert_eq!(cluster.last(2), cluster.last(1), "the probe was lost: {loses_probe}");
    }
}
