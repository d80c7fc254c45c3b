// SPDX-License-Identifier: Apache-2.0
//! Runs replicas in real-time order through faults that last: slow disks, one-way cuts and lost large messages.
//!
//! Owns      the time of each sync and message, the faults of a seed, and a client at each member.
//! Holds     after a grace period, and while the faults last:
//!           1. each member that no fault touches serves every write and read in a bounded time;
//!           2. each other member does so too, or knows that it is unhealthy;
//!           3. the leader stays.
//! Never     ends a fault before these checks. The safety rules of its parent hold all along.

use super::{
    BareCluster,
    log::Disk,
    peer::{TICK_MS, write_proposal},
};
use crate::{
    net::InFlight,
    rule::{RuleError, broken},
};
use cairn_core::replica::{Health, HostStatus, Input};
use cairn_engine::sim::SplitMix;
use std::collections::{BTreeMap, VecDeque};

const STEP_MS: u64 = 20;
const WARM_UP_MS: u64 = 5_000;
/// The time for each fault until the checks begin. A one-way cut takes longest: connections must break first.
const GRACE_MS: u64 = 10_000;
const CHECKED_MS: u64 = 10_000;
const REQUEST_INTERVAL_MS: u64 = 500;
/// A request may take this long, and this many syncs of a sound disk.
const LATENCY_MAX_MS: u64 = 500;
const LATENCY_MAX_SYNCS: u64 = 4;
/// The daemon gives up a connection this long after it has begun to lose bytes.
const SILENCE_MS: u64 = 5_000;
/// It reports the connection as blocked after this time.
const BLOCKED_MS: u64 = 2_000;
const HANGS_MS: u64 = u64::MAX / 2;

#[derive(Clone, Copy, Debug)]
enum Fault {
    SlowDisk {
        member: usize,
        sync_ms: u64,
    },
    AllDisksSlow {
        sync_ms: u64,
    },
    OneWayCut {
        from: usize,
        to: usize,
    },
    LinkCut(usize, usize),
    Mute(usize),
    Deaf(usize),
    /// Messages with entries are lost on all links of this member.
    LargeMessagesLost(usize),
}

impl Fault {
    fn draw(rng: &mut SplitMix, members: usize, leader: usize) -> Fault {
        let member = if rng.one_in(2) { leader } else { rng.index(members) };
        let other = (member + 1 + rng.index(members - 1)) % members;
        match rng.below(9) {
            0 => Fault::SlowDisk { member, sync_ms: 600 + rng.below(3_000) },
            1 => Fault::SlowDisk { member, sync_ms: HANGS_MS },
            2 => Fault::AllDisksSlow { sync_ms: 200 + rng.below(1_200) },
            3 => Fault::OneWayCut { from: member, to: other },
            4 => Fault::OneWayCut { from: other, to: member },
            5 => Fault::LinkCut(member, other),
            6 => Fault::Mute(member),
            7 => Fault::Deaf(member),
            _ => Fault::LargeMessagesLost(member),
        }
    }

    fn touches(self, at: usize) -> bool {
        match self {
            Fault::AllDisksSlow { .. } => false,
            Fault::OneWayCut { from: a, to: b } | Fault::LinkCut(a, b) => at == a || at == b,
            Fault::SlowDisk { member, .. }
            | Fault::Mute(member)
            | Fault::Deaf(member)
            | Fault::LargeMessagesLost(member) => at == member,
        }
    }

    fn loses(self, sender: usize, receiver: usize, is_large: bool) -> bool {
        match self {
            Fault::SlowDisk { .. } | Fault::AllDisksSlow { .. } => false,
            Fault::OneWayCut { from, to } => (sender, receiver) == (from, to),
            Fault::LinkCut(..) => self.touches(sender) && self.touches(receiver),
            Fault::Mute(member) => sender == member,
            Fault::Deaf(member) => receiver == member,
            Fault::LargeMessagesLost(member) => is_large && (sender == member || receiver == member),
        }
    }
}

#[derive(Default)]
struct Host {
    /// Its ticks and requests are shifted by this time.
    phase_ms: u64,
    disk: Disk,
    /// The start of each checked write that has no response yet, by its id.
    writes: BTreeMap<u64, u64>,
    /// The start of each checked read.
    reads: Vec<u64>,
    was_unhealthy: bool,
}

struct GrayRun {
    cluster: BareCluster,
    hosts: Vec<Host>,
    faults: Vec<Fault>,
    faults_began_ms: u64,
    delay_ms: u64,
    sound_sync_ms: u64,
    /// Messages with their times of arrival.
    flights: VecDeque<(u64, InFlight)>,
    /// When the connection from one member to another breaks.
    breaks: BTreeMap<(usize, usize), u64>,
    is_checking: bool,
}

/// Runs one seed. Returns whether the leader has changed.
///
/// # Errors
/// The first broken rule.
pub fn run(seed: u64) -> Result<bool, RuleError> {
    let mut run = GrayRun::new(SplitMix::new(seed));
    run.play().map_err(|what| {
        RuleError::new(format_args!("seed {seed}, {} members, {:?}: {what}", run.hosts.len(), run.faults))
    })
}

impl GrayRun {
    fn new(mut rng: SplitMix) -> GrayRun {
        let members = [3, 3, 5][rng.index(3)];
        let sync_ms = STEP_MS * rng.below(2);
        let delay_ms = STEP_MS * rng.below(2);
        let host =
            |_| Host { phase_ms: STEP_MS * rng.below(100), disk: Disk::new(sync_ms), ..Host::default() };
        let hosts = (0..members).map(host).collect();
        let mut cluster = BareCluster::with_founders(rng, members);
        cluster.network.heal();
        cluster.staggers = true;
        GrayRun {
            cluster,
            hosts,
            faults: Vec::new(),
            faults_began_ms: 0,
            delay_ms,
            sound_sync_ms: sync_ms,
            flights: VecDeque::new(),
            breaks: BTreeMap::new(),
            is_checking: false,
        }
    }

    fn play(&mut self) -> Result<bool, RuleError> {
        for at in 0..self.hosts.len() {
            self.cluster.boot(at)?;
        }
        self.advance(WARM_UP_MS)?;
        if self.leader().is_none() {
            // The first election has no order, so its votes may split several times.
            self.advance(GRACE_MS)?;
        }
        let Some(first_leader) = self.leader() else { return broken!("no member leads before the fault") };
        self.cause_faults(first_leader);
        self.advance(GRACE_MS * self.faults.len() as u64)?;

        let elections = self.cluster.stats.elections;
        self.is_checking = true;
        self.advance(CHECKED_MS)?;
        if self.cluster.stats.elections > elections {
            return broken!("the leader still changes: {:?}", self.cluster.leaders);
        }
        Ok(self.leader() != Some(first_leader))
    }

    fn leader(&self) -> Option<usize> {
        self.cluster.index_of(*self.cluster.leaders.last_key_value()?.1)
    }

    /// Causes one fault, and a second one if both leave a majority untouched.
    fn cause_faults(&mut self, leader: usize) {
        let members = self.hosts.len();
        self.faults = Vec::from_iter((0..2).map(|_| Fault::draw(&mut self.cluster.rng, members, leader)));
        let touched = (0..members).filter(|at| self.is_touched(*at)).count();
        if touched > members / 2
            || self.faults.iter().any(|fault| matches!(fault, Fault::AllDisksSlow { .. }))
        {
            self.faults.pop();
        }
        self.faults_began_ms = self.cluster.now_ms;
        for fault in &self.faults {
            match *fault {
                Fault::SlowDisk { member, sync_ms } => self.hosts[member].disk.sync_ms = sync_ms,
                Fault::AllDisksSlow { sync_ms } => {
                    self.sound_sync_ms = sync_ms;
                    for host in &mut self.hosts {
                        host.disk.sync_ms = sync_ms - self.cluster.rng.below(sync_ms / 5);
                    }
                }
                _ => {}
            }
        }
    }

    fn is_touched(&self, at: usize) -> bool {
        self.faults.iter().any(|fault| fault.touches(at))
    }

    fn is_lost(&self, from: usize, to: usize, is_large: bool) -> bool {
        self.faults.iter().any(|fault| fault.loses(from, to, is_large))
    }

    /// TCP needs both directions, so a one-way cut ends the connections of the other direction too.
    fn is_connected(&self, a: usize, b: usize) -> bool {
        let is_cut = self.is_lost(a, b, false) || self.is_lost(b, a, false);
        !is_cut || self.cluster.now_ms < self.faults_began_ms + SILENCE_MS
    }

    fn advance(&mut self, ms: u64) -> Result<(), RuleError> {
        for _ in 0..ms / STEP_MS {
            self.cluster.now_ms += STEP_MS;
            for at in 0..self.hosts.len() {
                self.report_blocked_links(at)?;
                self.run_host(at)?;
                self.carry_messages()?;
                if self.is_checking {
                    self.check_progress(at)?;
                }
            }
        }
        Ok(())
    }

    fn report_blocked_links(&mut self, from: usize) -> Result<(), RuleError> {
        let break_ms = self.cluster.now_ms + SILENCE_MS - BLOCKED_MS;
        for to in 0..self.hosts.len() {
            if self.breaks.get(&(from, to)) == Some(&break_ms) {
                self.cluster.step(from, Input::LinkBlocked { peer: self.cluster.peers[to].id })?;
            }
        }
        Ok(())
    }

    fn run_host(&mut self, at: usize) -> Result<(), RuleError> {
        let now_ms = self.cluster.now_ms;
        let own_ms = now_ms + self.hosts[at].phase_ms;
        if own_ms.is_multiple_of(TICK_MS) {
            let others = (0..self.hosts.len()).filter(|other| *other != at);
            let connected_voters = others.filter(|other| self.is_connected(at, *other)).count();
            self.cluster
                .take_in(at, Input::HostStatus(HostStatus { connected_voters, ..HostStatus::default() }))?;
            self.cluster.step(at, Input::Tick)?;
        }
        if own_ms.is_multiple_of(REQUEST_INTERVAL_MS) {
            self.send_requests(at)?;
        }
        let host = &mut self.hosts[at];
        if let Some(batch) = host.disk.advance(&self.cluster.peers[at].log, now_ms) {
            self.cluster.step(at, Input::Durable { batch })?;
        }
        while !self.cluster.peers[at].committed.is_empty() {
            for id in self.cluster.peers[at].committed.iter().filter_map(|entry| entry.carried) {
                host.writes.remove(&id);
            }
            self.cluster.apply(at)?;
        }
        Ok(())
    }

    fn send_requests(&mut self, at: usize) -> Result<(), RuleError> {
        let id = self.cluster.next_id();
        if self.is_checking {
            self.hosts[at].writes.insert(id, self.cluster.now_ms);
            self.hosts[at].reads.push(self.cluster.now_ms);
            self.cluster.step(at, Input::Read(vec![self.cluster.answered]))?;
        }
        self.cluster.step(at, Input::Propose(vec![write_proposal(id, id)]))
    }

    fn carry_messages(&mut self) -> Result<(), RuleError> {
        let now_ms = self.cluster.now_ms;
        for ((from, to), _) in self.breaks.extract_if(.., |_, at_ms| *at_ms <= now_ms) {
            self.cluster.step(from, Input::Unreachable { peer: self.cluster.peers[to].id })?;
        }
        loop {
            while let Some(flight) = self.cluster.network.next(&mut self.cluster.rng) {
                let InFlight { from, to, ref message } = flight;
                let is_large = message.entries.iter().any(|entry| !entry.data.is_empty());
                if self.is_lost(from, to, is_large) || !self.is_connected(from, to) {
                    self.breaks.entry((from, to)).or_insert(now_ms + SILENCE_MS);
                } else if message.is_urgent() || !self.breaks.contains_key(&(from, to)) {
                    // Otherwise it is stuck behind a lost message of its connection.
                    self.flights.push_back((now_ms + self.delay_ms, flight));
                }
            }
            let Some((_, flight)) = self.flights.pop_front_if(|(at_ms, _)| *at_ms <= now_ms) else {
                return Ok(());
            };
            self.cluster.step(flight.to, Input::Received(flight.message))?;
        }
    }

    fn check_progress(&mut self, at: usize) -> Result<(), RuleError> {
        let is_touched = self.is_touched(at);
        let peer = &self.cluster.peers[at];
        let health = peer.replica().health();
        let host = &mut self.hosts[at];
        host.was_unhealthy |= health != Health::Healthy;
        if is_touched && host.was_unhealthy {
            return Ok(());
        }
        let limit_ms = LATENCY_MAX_MS + LATENCY_MAX_SYNCS * self.sound_sync_ms;
        let is_overdue = |began_ms: &u64| self.cluster.now_ms > began_ms + limit_ms;
        let what = if host.was_unhealthy {
            "raises a false alarm"
        } else if host.writes.values().next().is_some_and(is_overdue) {
            "holds a write"
        } else if host.reads.get(peer.reads.len()).is_some_and(is_overdue) {
            "holds a read"
        } else {
            return Ok(());
        };
        let elapsed_ms = self.cluster.now_ms - self.faults_began_ms;
        broken!("after {elapsed_ms} ms, member {at} {what} as {health:?}; {:?} leads", self.leader())
    }
}
