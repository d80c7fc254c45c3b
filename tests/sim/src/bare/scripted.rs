// SPDX-License-Identifier: Apache-2.0
//! A cluster of replicas that a test drives step by step: a sent message waits until the test delivers it.

use super::{
    log::MemLog,
    peer::{AppliedState, ELECTION_TICKS, Peer, TICK_MS, change_proposal, write_proposal},
};
use crate::net::{InFlight, Network};
use cairn_core::replica::{
    Input, Leadership, Proposal, conf::ConfChange, log::RaftLog, message::PeerMessage,
};
use cairn_engine::sim::SplitMix;
use std::{collections::BTreeMap, sync::Arc};

/// The most exchanges of messages until the replicas must be at rest.
const EXCHANGES_MAX: u64 = 200;
/// The most ticks of a member until it must lead.
const CAMPAIGN_TICKS_MAX: u64 = 60;

pub struct ScriptedCluster<W, R> {
    /// The members that run, by id. Messages to any other are lost.
    pub members: BTreeMap<u64, Peer<W, R>>,
    pub now_ms: u64,
    /// It loses messages only on cut links. The place of a member is its id.
    network: Network,
}

impl<W, R> ScriptedCluster<W, R> {
    /// Makes members 1 to `n`, before any election.
    pub fn of(n: u64) -> Self {
        let members = (1..=n).map(|id| (id, Peer::founder(id, n))).collect();
        let mut cluster = ScriptedCluster { members, now_ms: 0, network: Network::reliable() };
        cluster.members.values_mut().for_each(|member| member.start(0));
        cluster.settle();
        cluster
    }

    /// Makes members 1 to `n`, with member 1 as the leader.
    pub fn led(n: u64) -> Self {
        let mut cluster = Self::of(n);
        cluster.elect(1);
        cluster
    }

    /// Starts a member on this log and state, in the place of any other with its id.
    pub fn start(&mut self, id: u64, log: MemLog, saved: AppliedState) {
        let mut member = Peer::new(id, Arc::new(log));
        member.saved = saved;
        member.start(self.now_ms);
        self.members.insert(id, member);
    }

    pub fn member(&mut self, id: u64) -> &mut Peer<W, R> {
        self.members.get_mut(&id).expect("it is one of them")
    }

    pub fn leadership(&self, id: u64) -> Leadership {
        self.members[&id].replica().leadership()
    }

    /// Returns the index of the last entry in a member's log.
    pub fn last(&self, id: u64) -> u64 {
        self.members[&id].log.last_index()
    }

    /// Cuts these links, each from its first member to its second, and restores all others.
    pub fn cut(&mut self, links: impl IntoIterator<Item = (u64, u64)>) {
        self.network.cut_only(links.into_iter().map(|(from, to)| (from as usize, to as usize)));
    }

    pub fn heal(&mut self) {
        self.network.heal();
    }

    pub fn step(&mut self, id: u64, input: Input<W, R>) {
        let now_ms = self.now_ms;
        self.member(id).step(now_ms, input);
    }

    pub fn propose_change(&mut self, id: u64, change: &ConfChange, carried: W) {
        self.step(id, Input::Propose(vec![change_proposal(change, carried)]));
    }

    /// Lets the disk of one member do its pending work.
    pub fn sync(&mut self, id: u64) {
        let now_ms = self.now_ms;
        self.member(id).sync(now_ms);
    }

    /// Lets the disk and the state of one member do their pending work.
    pub fn work(&mut self, id: u64) {
        let now_ms = self.now_ms;
        let member = self.member(id);
        member.sync(now_ms);
        member.apply_released(now_ms).expect("the replica releases whole entries in order");
        member.take_responses();
    }

    /// Takes the messages that a member has sent. They arrive only with [`ScriptedCluster::deliver`].
    pub fn take_sent(&mut self, id: u64) -> Vec<PeerMessage> {
        std::mem::take(&mut self.member(id).effects.messages)
    }

    /// Delivers messages in this order, except on cut links.
    pub fn deliver(&mut self, messages: Vec<PeerMessage>) {
        // A reliable network that carries one message at a time has no choice to make.
        let mut rng = SplitMix::new(0);
        for message in messages {
            let flight =
                InFlight { from: message.from as usize, to: message.to as usize, message: Box::new(message) };
            self.network.send(&mut rng, flight);
            if let Some(InFlight { message, .. }) = self.network.next(&mut rng)
                && let Some(receiver) = self.members.get_mut(&message.to)
            {
                receiver.step(self.now_ms, Input::Received(message));
            }
        }
    }

    /// Lets all members work, and delivers their messages, until there are no more.
    pub fn settle(&mut self) {
        let ids = Vec::from_iter(self.members.keys().copied());
        for _ in 0..EXCHANGES_MAX {
            let mut sent = Vec::new();
            for &id in &ids {
                self.work(id);
                sent.append(&mut self.take_sent(id));
            }
            if sent.is_empty() {
                return;
            }
            self.deliver(sent);
        }
        panic!("they never come to rest");
    }

    pub fn tick(&mut self, id: u64) {
        self.now_ms += TICK_MS;
        self.step(id, Input::Tick);
        self.settle();
    }

    /// Ticks one member until it leads. Ticks the others until they no longer refuse to vote.
    pub fn elect(&mut self, id: u64) {
        let others = Vec::from_iter(self.members.keys().copied().filter(|other| *other != id));
        for round in 0..CAMPAIGN_TICKS_MAX {
            if self.leadership(id).leads {
                return;
            }
            self.tick(id);
            for other in others.iter().filter(|_| round < ELECTION_TICKS) {
                if ![0, id].contains(&self.leadership(*other).leader) {
                    self.tick(*other);
                }
            }
        }
        panic!("member {id} does not lead");
    }
}

/// Tests that give each proposal a name.
impl<R> ScriptedCluster<&'static str, R> {
    pub fn propose(&mut self, id: u64, what: &'static str, leader_only: bool) {
        let number = what.bytes().fold(0, |sum: u64, byte| sum.wrapping_mul(31) + u64::from(byte));
        self.step(id, Input::Propose(vec![Proposal { leader_only, ..write_proposal(number, what) }]));
    }

    /// Returns the names of the proposals of a member that it has applied.
    pub fn carried(&self, id: u64) -> Vec<&'static str> {
        self.members[&id].applied.iter().filter_map(|applied| applied.carried).collect()
    }
}
