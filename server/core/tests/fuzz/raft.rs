// SPDX-License-Identifier: Apache-2.0
//! Steps arbitrary messages from peers into one of three replicas, between ticks, syncs and applied entries.
//!
//! Owns      the replica of an input, over a log in memory, and a cluster of three whose messages are the samples.
//! Holds     1. no message ends the process, no matter what it contains;
//!           2. released committed entries are durable, continue the earlier ones, and stay in the log.
//! Never     judges a message: the replica does.

use super::program::{Program, push_piece};
use bytes::Bytes;
use cairn_core::replica::{
    Input, ReplicaError,
    log::RaftLog,
    message::{MessageKind, PeerMessage},
};
use cairn_engine::fuzz::Target;
use cairn_sim::bare::{
    peer::{ApplyError, ELECTION_TICKS, Peer, TICK_MS, write_proposal},
    scripted::ScriptedCluster,
};
use prost::Message as _;
use std::sync::mpsc;

pub(crate) const STEP: Target =
    Target { name: "raft-step", run, fix: |_| {}, samples, anchors: super::spread };

/// The most steps in one input.
const STEPS_MAX: usize = 400;
/// The member whose replica an input drives.
const US: u64 = 1;
const MEMBERS: [u64; 3] = [1, 2, 3];

type Cluster = ScriptedCluster<u64, u64>;

/// The member that an input drives.
struct Member {
    peer: Peer<u64, u64>,
    now_ms: u64,
    /// The number of its proposals and reads.
    requests: u64,
}

/// The kinds of steps in a program. 1 is also a message, but its term is changed to the replica's term or one close
/// to it.
#[derive(Clone, Copy)]
#[repr(u8)]
enum Op {
    Message = 0,
    Tick = 2,
    Durable = 3,
    Apply = 4,
    Propose = 5,
    Read = 6,
}

/// Returns the proposal that is a member's request with this number.
fn proposal(member: u64, request: u64) -> Input<u64, u64> {
    let id = member << 32 | request;
    Input::Propose(vec![write_proposal(id, id)])
}

impl Member {
    /// Makes a founder that has applied the founding entries.
    fn new() -> Member {
        let mut peer = Peer::founder(US, MEMBERS.len() as u64);
        peer.start(0);
        peer.sync(0);
        peer.apply_released(0).expect("the founding entries are whole");
        peer.sync(0);
        Member { peer, now_ms: 0, requests: 0 }
    }

    fn step(&mut self, input: Input<u64, u64>) {
        self.peer.step(self.now_ms, input);
    }

    fn tick(&mut self) {
        self.now_ms += TICK_MS;
        self.step(Input::Tick);
    }

    fn propose(&mut self) {
        self.requests += 1;
        self.step(proposal(US, self.requests));
    }

    fn read(&mut self) {
        self.requests += 1;
        self.step(Input::Read(vec![self.requests]));
    }

    /// Checks the rules that hold after each step.
    fn look(&self) {
        let Peer { log, applied, .. } = &self.peer;
        for entry in applied.iter().map(|applied| &applied.entry) {
            let index = entry.index;
            assert_eq!(log.term(index), Some(entry.term), "committed entry {index} is gone from the log");
        }
        assert!(self.peer.replica().committed() <= log.last_index());
        let led = self.peer.replica().leadership();
        assert!(!led.leads || led.leader == US, "{led:?}");
    }
}

fn run(input: &[u8]) -> bool {
    let mut member = Member::new();
    let mut program = Program::new(input);
    let mut taken = 0;
    for _ in 0..STEPS_MAX {
        let Some(op) = program.next() else { break };
        match op % 8 {
            0 | 1 => {
                let Ok(mut message) = PeerMessage::decode(program.piece()) else { continue };
                if op % 2 == 1 {
                    near(&mut message, op, member.peer.replica().leadership().term);
                }
                member.step(Input::Received(Box::new(message)));
                taken += usize::from(member.peer.effects.misbehaved.is_empty());
            }
            2 => member.tick(),
            3 => member.peer.sync(member.now_ms),
            4 => match member.peer.apply_released(member.now_ms) {
                Ok(()) => {}
                // No version can apply this entry, so the member stops.
                Err(ApplyError::BadChange(_)) => break,
                Err(error @ ApplyError::OutOfOrder { .. }) => panic!("{error}"),
            },
            5 => member.propose(),
            6 => member.read(),
            // Enough ticks for an election.
            _ => (0..ELECTION_TICKS).for_each(|_| member.tick()),
        }
        member.look();
        let effects = &mut member.peer.effects;
        effects.messages.clear();
        effects.misbehaved.clear();
        match effects.failed.take() {
            None if effects.removed => break,
            None => {}
            // After such a message, the replica must stop.
            Some(ReplicaError::EntriesLost { commit, last }) => {
                assert!(commit > last);
                break;
            }
            Some(ReplicaError::Log(error)) => panic!("a log in memory does not fail: {error}"),
        }
    }
    taken > 5
}

/// Changes a message so that it comes from a peer and has a current term. Most other messages have an old term.
fn near(message: &mut PeerMessage, op: u8, term: u64) {
    message.to = US;
    message.from = if op & 8 == 0 { 2 } else { 3 };
    let termless = matches!(message.kind(), Some(MessageKind::Propose | MessageKind::ReadIndex));
    let term = term + u64::from(op >> 6) % 3;
    message.term = if termless { 0 } else { term };
    message.log_term = message.log_term.min(message.term);
    for entry in &mut message.entries {
        entry.term = if termless { 0 } else { entry.term.min(term) };
    }
}

/// Returns the step of a program that gives the replica this input. It is empty if programs have no such step.
fn encode_step(input: &Input<u64, u64>) -> Vec<u8> {
    let op = match input {
        Input::Received(_) => Op::Message,
        Input::Tick => Op::Tick,
        Input::Durable { .. } => Op::Durable,
        Input::Applied { .. } | Input::ConfApplied { .. } => Op::Apply,
        Input::Propose(_) => Op::Propose,
        Input::Read(_) => Op::Read,
        _ => return Vec::new(),
    };
    let mut step = vec![op as u8];
    if let Input::Received(message) = input {
        push_piece(&mut step, &message.encode_to_vec());
    }
    step
}

/// Returns what member 1 experienced as a follower, as a leader, after a transfer of leadership to it, and as a
/// follower again.
fn samples() -> Vec<Vec<u8>> {
    vec![sample(2, None), sample(US, None), sample(3, Some(US)), sample(US, Some(2))]
}

/// Returns the steps of member 1 through an election, perhaps a transfer of leadership, and some requests.
fn sample(leader: u64, successor: Option<u64>) -> Vec<u8> {
    let mut cluster = Cluster::of(MEMBERS.len() as u64);
    let (sender, steps) = mpsc::channel();
    let record = move |input: &Input<u64, u64>| sender.send(encode_step(input)).expect("the sample listens");
    cluster.member(US).observer = Some(Box::new(record));
    cluster.elect(leader);
    if let Some(to) = successor {
        cluster.step(leader, Input::Transfer { to });
        cluster.settle();
    }
    for request in [1, 3, 5] {
        MEMBERS.into_iter().for_each(|id| cluster.step(id, proposal(id, request)));
        cluster.settle();
        MEMBERS.into_iter().for_each(|id| cluster.step(id, Input::Read(vec![request + 1])));
        cluster.settle();
        MEMBERS.into_iter().for_each(|id| cluster.tick(id));
    }
    let program = Vec::from_iter(steps.try_iter().flatten());
    assert!(program.len() < 20_000);
    program
}

/// Checks the samples: the replica accepts each of them, and each has an entry of a later term.
pub(crate) fn check_samples() {
    for sample in samples() {
        assert!(run(&sample));
        let mut program = Program::new(&sample);
        let mut last = Bytes::new();
        while let Some(op) = program.next() {
            if op == Op::Message as u8 {
                last = Bytes::copy_from_slice(program.piece());
            }
        }
        assert!(PeerMessage::decode(last).expect("a message").term > 1);
    }
}
