// SPDX-License-Identifier: Apache-2.0
//! Runs replicas alone, over logs in memory. This checks Raft's promises at a tenth of the cost of whole members.
//!
//! A [`peer::Peer`] is one such replica. In [`scripted`] a test decides each of their steps. Here a seed does.
//!
//! Owns      the order of the steps of a seed, and its faults.
//! Holds     1. a term has one leader. A committed entry is durable at a majority, and all replicas commit it;
//!           2. a proposal is in the log at most once. A read sees everything that was answered before it began;
//!           3. while no disk loses synced data, no message is refused, no entry is missing, and no leader
//!              stops the cluster for reverted disks;
//!           4. without faults, the cluster reaches a state with one leader, one log and no waiting requests.
//! Never     uses random numbers that do not come from its seed.

pub mod gray;
pub mod log;
pub mod paused;
pub mod peer;
mod promises;
pub mod scripted;

use crate::rule::{RuleError, broken};
use crate::{
    net::{InFlight, Network},
    swarm::NetworkOptions,
    world::not_sent,
};
use cairn_core::{
    replica::{CommittedEntry, HostStatus, Input, Proposal, ReplicaConfig, conf::ChangeKind, log::RaftLog},
    state::members::Members,
};
use cairn_engine::sim::SplitMix;
use log::MemLog;
use peer::{AppliedState, ELECTION_TICKS, Peer, TICK_MS, change_of, change_proposal, write_proposal};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

const STEPS: u64 = 2_500;
/// How long a disk hangs: long enough for elections without its member.
const HANG_MS: u64 = 4_000;
/// The number of rounds without faults at the end.
const ROUNDS: u64 = 300;
/// The most members in a cluster.
const MEMBERS_MAX: usize = 7;

/// Counts of what happened, to check minimums.
#[derive(Clone, Copy, Default, Debug, PartialEq, Eq)]
pub struct BareStats {
    pub entries: u64,
    pub answered: u64,
    pub reads: u64,
    pub elections: u64,
    pub crashes: u64,
    pub installs: u64,
    pub changes: u64,
    pub truncations: u64,
    pub simulated_ms: u64,
}

impl BareStats {
    pub fn add(&mut self, other: &BareStats) {
        let BareStats {
            entries,
            answered,
            reads,
            elections,
            crashes,
            installs,
            changes,
            truncations,
            simulated_ms,
        } = other;
        self.entries += entries;
        self.answered += answered;
        self.reads += reads;
        self.elections += elections;
        self.crashes += crashes;
        self.installs += installs;
        self.changes += changes;
        self.truncations += truncations;
        self.simulated_ms += simulated_ms;
    }
}

/// Each proposal carries its id, and each read the index that it must see at least.
type BarePeer = Peer<u64, u64>;

/// Replicas without stores, and their network.
pub struct BareCluster {
    rng: SplitMix,
    now_ms: u64,
    peers: Vec<BarePeer>,
    network: Network,
    /// Term and digest of every entry that any replica applied, from index 1.
    log: Vec<(u64, u64)>,
    ids: BTreeSet<u64>,
    next_id: u64,
    answered: u64,
    leaders: BTreeMap<u64, u64>,
    members: Members,
    voters_before: Vec<u64>,
    /// The replica that sent something in this step while its log had unsynced data. Once in `crash_in` such steps,
    /// it crashes.
    sent: Option<usize>,
    crash_in: u64,
    /// The entry that removed each member.
    removed: BTreeMap<u64, u64>,
    entries_retained: u64,
    /// Whether inputs may wait, so that one turn processes several.
    gathers: bool,
    /// Whether voters campaign one after the other when they lose a leader. Without this, more of them campaign at
    /// once, which reveals other mistakes.
    staggers: bool,
    /// Whether the first voter stays the only one, with learners. It then wins an election in the same step in which
    /// it raises its term, before anything is synced.
    lone: bool,
    digest: u64,
    weights: [u64; 12],
    stats: BareStats,
}

/// Runs one seed. Returns the counts, and the digest of the run.
///
/// # Errors
/// The first broken rule.
pub fn run(seed: u64) -> Result<(BareStats, u64), RuleError> {
    let mut cluster = BareCluster::new(seed);
    let with_seed = |what: RuleError| {
        RuleError::new(format_args!("seed {seed}: {what}\nrepeat with: cargo sim --raft --seed {seed}"))
    };
    cluster.run().map_err(with_seed)?;
    Ok((cluster.stats, cluster.digest))
}

/// Runs seeds from `first` on. Runs one in a hundred twice, to check that both runs are equal.
///
/// # Errors
/// The first broken rule, or a seed whose two runs differ.
pub fn run_seeds(first: u64, count: u64) -> Result<BareStats, RuleError> {
    let mut all = BareStats::default();
    for seed in first..first + count {
        let (stats, digest) = run(seed)?;
        if seed.is_multiple_of(100) && run(seed)?.1 != digest {
            return broken!("seed {seed}: two runs of one seed differ");
        }
        all.add(&stats);
    }
    Ok(all)
}

impl BareCluster {
    fn new(seed: u64) -> BareCluster {
        let mut rng = SplitMix::new(seed);
        let founders = [3, 3, 3, 5, 1, 1, 2, 4][rng.index(8)];
        BareCluster::with_founders(rng, founders)
    }

    fn with_founders(mut rng: SplitMix, founders: u64) -> BareCluster {
        let peers = (1..=founders).map(|id| Peer::founder(id, founders)).collect();
        let options = NetworkOptions {
            lost: [0, 0, 100, 10][rng.index(4)],
            doubled: [0, 50, 5][rng.index(3)],
            reordered: rng.one_in(2),
            tells: rng.one_in(2),
        };
        let mut or_never = |weight: u64| if rng.one_in(4) { 0 } else { weight };
        let rare = [or_never(2), or_never(3), or_never(2), or_never(6), or_never(10)];
        let [partition, crash, transfer, change, trim] = rare;
        BareCluster {
            now_ms: 0,
            peers,
            network: Network::new(options),
            log: Vec::new(),
            ids: BTreeSet::new(),
            next_id: 0,
            answered: 0,
            leaders: BTreeMap::new(),
            members: Members::default(),
            voters_before: Vec::new(),
            sent: None,
            crash_in: [30, 300, u64::MAX][rng.index(3)],
            removed: BTreeMap::new(),
            entries_retained: [0, 3, 50][rng.index(3)],
            gathers: rng.one_in(2),
            staggers: rng.one_in(2),
            lone: founders == 1,
            digest: 0xcbf2_9ce4_8422_2325,
            weights: [
                200,
                60,
                [60, 10][rng.index(2)],
                [60, 10][rng.index(2)],
                100,
                40,
                20,
                partition,
                crash,
                transfer,
                change,
                trim,
            ],
            stats: BareStats::default(),
            rng,
        }
    }

    fn mark(&mut self, what: u64) {
        self.digest = (self.digest ^ what).wrapping_mul(0x0100_0000_01b3);
    }

    fn run(&mut self) -> Result<(), RuleError> {
        for _ in 0..STEPS {
            let at = self.rng.index(self.peers.len());
            let total: u64 = self.weights.iter().sum();
            let mut drawn = self.rng.below(total);
            let mut action = 0;
            while drawn >= self.weights[action] {
                drawn -= self.weights[action];
                action += 1;
            }
            self.sent = None;
            self.act(at, action)?;
            // A replica that sends before it syncs may crash and forget what it sent.
            if let Some(at) = self.sent.take()
                && self.rng.one_in(self.crash_in)
                && self.peers[at].replica.is_some()
            {
                self.crash(at);
            }
        }
        self.end()?;
        self.stats.simulated_ms = self.now_ms;
        Ok(())
    }

    fn act(&mut self, at: usize, action: usize) -> Result<(), RuleError> {
        if action == 7 {
            let members = self.peers.len();
            self.network.partition(&mut self.rng, members);
            return Ok(());
        }
        if self.peers[at].gone {
            return Ok(());
        }
        if self.peers[at].replica.is_none() {
            return self.boot(at);
        }
        match action {
            0 => {
                for _ in 0..1 + self.rng.below(6) {
                    self.deliver()?;
                }
                Ok(())
            }
            1 => {
                self.now_ms += self.rng.below(60);
                if self.end_removed(at) {
                    return Ok(());
                }
                self.report_host_status(at);
                self.take_in(at, Input::Tick)
            }
            2 => {
                // The replica may hear late of a sync. Entries appended after that sync are not durable yet.
                if self.peers[at].durable.is_none() || self.rng.one_in(2) {
                    self.sync(at);
                }
                self.notify_durable(at)
            }
            3 => {
                self.sync(at);
                Ok(())
            }
            4 => self.apply(at),
            5 => self.propose(at),
            6 => {
                let needed = self.answered;
                self.take_in(at, Input::Read(vec![needed]))
            }
            8 => {
                self.crash(at);
                Ok(())
            }
            9 if self.rng.one_in(4) => {
                self.peers[at].hung_until_ms = self.now_ms + HANG_MS;
                Ok(())
            }
            9 => {
                let to = self.peers[self.rng.index(self.peers.len())].id;
                // On a follower, this is evidence against a leader that may well be alive.
                let leads = self.peers[at].leads();
                self.step(
                    at,
                    if leads {
                        Input::Transfer { to }
                    } else {
                        Input::PeerGone { peer: to, round_trip_ms: 0 }
                    },
                )
            }
            10 => self.change(at),
            _ => {
                self.save(at);
                Ok(())
            }
        }
    }

    fn boot(&mut self, at: usize) -> Result<(), RuleError> {
        let seed = self.rng.next_u64();
        let boot_nonce = self.rng.next_u64();
        let peer = &mut self.peers[at];
        let config = ReplicaConfig { staggered: self.staggers, seed, boot_nonce, ..peer.config() };
        peer.boot(config).map_err(|error| RuleError::new(format_args!("{} starts: {error}", peer.id)))
    }

    fn crash(&mut self, at: usize) {
        self.stats.crashes += 1;
        let peer = &mut self.peers[at];
        peer.replica = None;
        peer.log = Arc::new(peer.log.crashed(&mut self.rng));
        self.network.forget(at);
        // A killed process refuses connections. A machine without power is only silent.
        if self.stats.crashes.is_multiple_of(2) {
            let peer = peer.id;
            for other in self.peers.iter_mut().filter(|other| other.replica.is_some()) {
                other.take_in(self.now_ms, Input::PeerGone { peer, round_trip_ms: 0 });
            }
        }
    }

    fn leave(&mut self, at: usize) {
        self.peers[at].replica = None;
        self.peers[at].gone = true;
        self.network.forget(at);
    }

    /// Reports a write that has hung for an election timeout, as the daemon does before each tick.
    fn report_host_status(&mut self, at: usize) {
        let peer = &mut self.peers[at];
        let left_ms = peer.hung_until_ms.saturating_sub(self.now_ms);
        let has_hung_write = left_ms > 0 && HANG_MS - left_ms >= ELECTION_TICKS * TICK_MS;
        let status = Input::HostStatus(HostStatus { has_hung_write, ..HostStatus::default() });
        peer.take_in(self.now_ms, status);
    }

    /// Processes an input now, or later in one turn with the next input of the same replica.
    fn take_in(&mut self, at: usize, input: Input<u64, u64>) -> Result<(), RuleError> {
        if !self.gathers || self.rng.one_in(2) {
            return self.step(at, input);
        }
        self.peers[at].take_in(self.now_ms, input);
        Ok(())
    }

    fn step(&mut self, at: usize, input: Input<u64, u64>) -> Result<(), RuleError> {
        let now_ms = self.now_ms;
        let peer = &mut self.peers[at];
        let last = peer.log.last_index();
        let term = peer.log.term(last);
        peer.step(now_ms, input);
        self.stats.truncations += u64::from(peer.log.term(last) != term);
        self.perform(at)
    }

    fn perform(&mut self, at: usize) -> Result<(), RuleError> {
        let peer = &mut self.peers[at];
        let id = peer.id;
        let effects = &mut peer.effects;
        if let Some((from, reason)) = effects.misbehaved.pop() {
            return broken!("{id} refused a message of {from}: {reason}");
        }
        if let Some((peer, mark)) = effects.diverged.pop_first() {
            return broken!("{id} stops the cluster for entry {} of {peer}", mark.index);
        }
        if let Some(reason) = effects.failed.take() {
            return broken!("{id} stops: {reason}");
        }
        effects.sync = false;
        peer.committed.extend(effects.committed.drain(..));
        for (index, reads) in &effects.reads {
            if let Some(needed) = reads.iter().find(|needed| *needed > index) {
                return broken!("{id} reads at {index}, and {needed} was answered before");
            }
            self.stats.reads += reads.len() as u64;
        }
        let removed = std::mem::take(&mut effects.removed);
        let leadership = effects.leadership.take();
        let messages = std::mem::take(&mut effects.messages);
        let snapshots = std::mem::take(&mut effects.snapshots);
        peer.take_responses();
        if let Some(leadership) = leadership.filter(|leadership| leadership.leads) {
            self.see_leader(at, leadership.term)?;
        }
        if !messages.is_empty() && self.peers[at].log.is_behind() {
            self.sent = Some(at);
        }
        for message in messages {
            let Some(to) = self.index_of(message.to) else { continue };
            self.mark(message.to << 32 ^ message.term << 8 ^ message.kind as u64);
            let flight = InFlight { from: at, to, message: Box::new(message) };
            let back = self.network.send(&mut self.rng, flight);
            if let Some(message) = back
                && self.peers[at].replica.is_some()
            {
                self.step(at, not_sent(message))?;
            }
        }
        for peer in snapshots {
            self.send_snapshot(at, peer)?;
        }
        if removed {
            self.leave(at);
        }
        Ok(())
    }

    /// Stops a removed member once a peer tells it of the removal. Returns whether it stopped.
    fn end_removed(&mut self, at: usize) -> bool {
        let id = self.peers[at].id;
        let Some(&removal) = self.removed.get(&id) else { return false };
        let announced = |(other, peer): (usize, &BarePeer)| {
            let hears = other != at && !self.network.is_cut(at, other);
            let votes = peer.state.members.voters_and_learners().0.contains(&peer.id);
            let knows = peer.replica.as_ref().is_some_and(|replica| replica.durable_commit() >= removal);
            hears && votes && knows && peer.state.members.is_removed(id)
        };
        let ends = self.peers.iter().enumerate().any(announced);
        if ends {
            self.leave(at);
        }
        ends
    }

    fn index_of(&self, id: u64) -> Option<usize> {
        self.peers.iter().position(|peer| peer.id == id && peer.replica.is_some())
    }

    fn deliver(&mut self) -> Result<(), RuleError> {
        let Some(InFlight { to, message, .. }) = self.network.next(&mut self.rng) else { return Ok(()) };
        let peer = &self.peers[to];
        if peer.replica.is_none() || peer.state.members.is_removed(message.from) {
            return Ok(());
        }
        self.take_in(to, Input::Received(message))
    }

    fn sync(&mut self, at: usize) {
        if self.now_ms < self.peers[at].hung_until_ms {
            return;
        }
        let batch = self.peers[at].log.sync();
        self.peers[at].durable = Some(batch);
    }

    fn notify_durable(&mut self, at: usize) -> Result<(), RuleError> {
        match self.peers[at].durable.take() {
            Some(batch) => self.take_in(at, Input::Durable { batch }),
            None => Ok(()),
        }
    }

    fn apply(&mut self, at: usize) -> Result<(), RuleError> {
        let max = [1, 5, 1000][self.rng.index(3)];
        for _ in 0..max {
            let Some(CommittedEntry { entry, carried }) = self.peers[at].committed.pop_front() else { break };
            let input = self.peers[at].apply(&entry).map_err(RuleError::new)?;
            self.take_entry(&entry)?;
            if carried.is_some() {
                self.answered = self.answered.max(entry.index);
                self.stats.answered += 1;
            }
            self.step(at, input)?;
            if self.peers[at].replica.is_none() {
                return Ok(());
            }
        }
        Ok(())
    }

    fn next_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    fn propose(&mut self, at: usize) -> Result<(), RuleError> {
        let proposals = (0..1 + self.rng.below(3)).map(|_| {
            let id = self.next_id();
            Proposal { leader_only: self.rng.one_in(8), ..write_proposal(id, id) }
        });
        let proposals = proposals.collect();
        self.take_in(at, Input::Propose(proposals))
    }

    fn change(&mut self, at: usize) -> Result<(), RuleError> {
        let (voters, learners) = self.peers[at].state.members.voters_and_learners();
        let runs = |id: &&u64| self.index_of(**id).is_some();
        // Like the check of a real member: enough voters must remain.
        let enough = self.lone || voters.iter().filter(runs).count() > voters.len().div_ceil(2);
        let may_grow = self.peers.len() < MEMBERS_MAX && enough;
        let fresh = self.peers.len() as u64 + 1;
        let (kind, member) = match self.rng.below(6) {
            0 if may_grow && !self.lone => (ChangeKind::AddVoter, fresh),
            0..=2 if may_grow => (ChangeKind::AddLearner, fresh),
            3 if self.lone => return Ok(()),
            3 if !learners.is_empty() && enough => {
                (ChangeKind::Promote, learners[self.rng.index(learners.len())])
            }
            4 if voters.len() > 1 && enough => (ChangeKind::Remove, voters[self.rng.index(voters.len())]),
            5 if !learners.is_empty() => (ChangeKind::Remove, learners[self.rng.index(learners.len())]),
            _ => return Ok(()),
        };
        self.propose_change(at, kind, member)
    }

    fn propose_change(&mut self, at: usize, kind: ChangeKind, member: u64) -> Result<(), RuleError> {
        let id = self.next_id();
        self.step(at, Input::Propose(vec![change_proposal(&change_of(kind, member, id), id)]))
    }

    /// Saves the state, which then survives a crash. Drops the log up to there.
    fn save(&mut self, at: usize) {
        let peer = &mut self.peers[at];
        // The log must be durable up to the applied index before the state is saved.
        if peer.log.durable_last() < peer.state.index {
            return;
        }
        peer.saved = peer.state.clone();
        let announced = peer.replica().applied();
        peer.log.forget(peer.saved.index.min(announced).saturating_sub(self.entries_retained));
    }

    fn send_snapshot(&mut self, from: usize, peer: u64) -> Result<(), RuleError> {
        let AppliedState { index, term, members } = self.peers[from].saved.clone();
        let connected = self.index_of(peer).filter(|to| !self.network.is_cut(from, *to));
        let is_lost = connected.is_some() && self.rng.one_in(4);
        let to = match connected {
            Some(to) if !is_lost && index > 0 => to,
            _ => return self.step(from, Input::SnapshotEnded { peer, installed: false }),
        };
        self.step(to, Input::SnapshotReceived { index, term })?;
        if std::mem::take(&mut self.peers[to].effects.install) {
            self.stats.installs += 1;
            let receiver = &mut self.peers[to];
            receiver.replica = None;
            receiver.saved = AppliedState { index, term, members };
            // The receiver crashes first. It keeps its promise as far as that was durable.
            let promise = receiver.log.crashed(&mut self.rng).promise();
            receiver.log = Arc::new(MemLog::after((index, term), promise));
            self.network.forget(to);
            self.boot(to)?;
        }
        self.step(from, Input::SnapshotEnded { peer, installed: true })
    }
}
