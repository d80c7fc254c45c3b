// SPDX-License-Identifier: Apache-2.0
//! A leader whose old entries are on the disk, and a follower that needs them.
//!
//! Owns      two replicas, and the reads that the leader has passed to its host.
//! Never     needs a second thread: the test decides when the disk answers.

use bytes::Bytes;
use cairn_core::replica::{
    Effects, Input, LogRead, Proposal, Replica, ReplicaConfig,
    log::{EntryKind, Promise},
    message::PeerMessage,
};
use cairn_engine::{
    InstallId,
    io::Vfs,
    sim::SimVfs,
    wal::{LogBase, Wal, WalOptions},
};
use std::{
    path::Path,
    sync::{Arc, mpsc},
};

const ENTRIES: u64 = 500;
const ENTRY_BYTES: usize = 10_000;

struct Host {
    wal: Arc<Wal>,
    replica: Replica<(), ()>,
    effects: Effects<(), ()>,
}

impl Host {
    /// Starts the voter 1 or the learner 2, on a log that keeps no written entry in memory.
    fn new(id: u64) -> Host {
        let (disk, dir) = (SimVfs::new(), Path::new("/wal"));
        disk.stop_recording();
        disk.create_dir(dir).expect("memory");
        let mut options = WalOptions::new(Arc::new(disk), id, id);
        options.cache_bytes = 0;
        let wal = Arc::new(
            Wal::create(dir, options, LogBase { index: 0, term: 0, install: InstallId(7) }).expect("memory"),
        );
        let config = ReplicaConfig {
            id,
            election_ticks: 10,
            heartbeat_ticks: 1,
            pre_vote: true,
            staggered: true,
            seed: 1,
            boot_nonce: 99,
            request_timeout_ms: 7_000,
            applied: 0,
            voters: vec![1],
            learners: vec![2],
            promise: Promise::default(),
        };
        let replica = Replica::new(config, wal.clone()).expect("it fits");
        Host { wal, replica, effects: Effects::default() }
    }

    /// Makes a step and the syncs that it asks for. Returns the messages for the other member.
    fn step(&mut self, input: Input<(), ()>) -> Vec<PeerMessage> {
        self.replica.handle_and_settle(0, input, &mut self.effects);
        while std::mem::take(&mut self.effects.sync) {
            self.wal.sync().expect("memory");
            self.replica.handle_and_settle(0, Input::Durable { batch: u64::MAX }, &mut self.effects);
        }
        assert!(self.effects.failed.is_none(), "{:?}", self.effects.failed);
        std::mem::take(&mut self.effects.messages)
    }

    fn receive(&mut self, messages: Vec<PeerMessage>) -> Vec<PeerMessage> {
        messages.into_iter().flat_map(|message| self.step(Input::Received(Box::new(message)))).collect()
    }
}

/// Makes a step of the leader, and delivers messages until none is left. Returns how many the leader sent.
fn exchange(leader: &mut Host, follower: &mut Host, input: Input<(), ()>) -> usize {
    let (mut messages, mut sent) = (leader.step(input), 0);
    while !messages.is_empty() {
        sent += messages.len();
        messages = leader.receive(follower.receive(messages));
    }
    sent
}

#[test]
fn heartbeats_go_on_while_old_entries_are_read_and_the_follower_then_gets_them_without_a_tick() {
    let (mut leader, mut follower, (spawned, reads)) =
        (Host::new(1), Host::new(2), mpsc::channel::<LogRead>());
    leader.replica.read_log_in_background(move |read| spawned.send(read).expect("the test listens"));
    leader.step(Input::Applied { index: 0 });
    for id in 1..=ENTRIES {
        let data = Bytes::from(vec![id as u8; ENTRY_BYTES]);
        leader.step(Input::Propose(vec![Proposal {
            id,
            kind: EntryKind::Normal,
            leader_only: false,
            data,
            carried: (),
        }]));
    }
    let last = leader.wal.last_index();
    assert_eq!(last, ENTRIES + 1);

    for _ in 0..5 {
        assert!(exchange(&mut leader, &mut follower, Input::Tick) > 0, "a heartbeat");
    }
    assert_eq!(follower.wal.last_index(), 0, "the leader has not read the disk itself");

    let mut count = 0;
    for read in reads.try_iter() {
        read();
        count += 1;
        exchange(&mut leader, &mut follower, Input::Propose(Vec::new()));
    }
    assert_eq!(count, 3, "5 MB are three runs");
    let entries = |host: &Host| host.wal.read(1, last + 1, usize::MAX).expect("memory");
    assert!(entries(&follower) == entries(&leader));
}
