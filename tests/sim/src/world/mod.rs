// SPDX-License-Identifier: Apache-2.0
//! One run: members, their clients, disks and network. The seed decides the order of events and the faults.
//!
//! Owns      time, the disks, the clients, and the record of all answers.
//! Holds     1. the model also applies every entry of the log. Every answer, event and read of any member is compared
//!              with it;
//!           2. all members apply the same entries, and apply them again after every crash;
//!           3. an operation is in the log at most once, after everything that was acknowledged before it began. A
//!              linearizable read sees at least that;
//!           4. a lease never ends early. Users, roles and the auth revision follow from the log on every member;
//!           5. a term has one leader, and its log has everything that was applied before. Entries with the same
//!              index and term are equal on all members, and so are all entries before them. Applied entries are
//!              durable at a majority;
//!           6. the store's size that clients see falls only through a defragmentation, and a restart keeps it;
//!           7. a member with a damaged store serves none of the damaged data. It becomes whole again, and keeps its
//!              log and its votes. A member with a damaged log has forgotten nothing, or it does not start and is
//!              replaced;
//!           8. without faults, all members reach the same state, every request gets an answer, and removed members
//!              stop.
//! Never     uses random numbers that do not come from its seed, so a failing run can be repeated.

mod all_damaged;
mod changes;
mod clients;
mod end;
mod forced;
mod logs;
mod members;
mod raft;
mod record;
mod rot;
mod snapshots;
mod watch;

use crate::{
    digest::Digest,
    model::{Model, ModelOutcome},
    net::Network,
    node::{HostMutant, Node, OpId},
    shrink,
    stats::Stats,
    swarm::{Action, CrashMoment, InitialSize, Swarm},
    traffic::Traffic,
};
use cairn_core::{
    ClusterId, Command, MemberId, RpcError, boot::draw, replica::log::LogEntry, state::ApplyResult,
};
use cairn_engine::sim::{Fault, SplitMix};
use cairn_proto::etcdserverpb as pb;
use clients::ClientOp;
use members::Host;
pub(crate) use members::not_sent;
pub(crate) use raft::digest as digest_of;
use raft::{INSPECTED_MAX, RaftHistory};
use record::{AppliedEntry, LeaderTenure, LeaseLife};
use snapshots::{LateSnapshot, SnapshotTransfer};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::{self, Write as _},
};
use watch::WatchClient;

/// A broken rule. A run of the same seed with a trace shows how it happened.
#[derive(Clone, Debug)]
pub struct Violation {
    pub seed: u64,
    pub founders: InitialSize,
    pub step: u64,
    /// The steps of the run, if it left out some.
    pub taken: Option<Vec<u64>>,
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Violation { seed, founders, step, taken, what } = self;
        writeln!(f, "seed {seed} step {step}: {what}")?;
        write!(f, "repeat with: cargo sim ")?;
        match founders {
            InitialSize::Of(members) => write!(f, "--members {members} ")?,
            InitialSize::AllDamaged => write!(f, "--damaged ")?,
            InitialSize::LostButOne => write!(f, "--forced ")?,
            InitialSize::Drawn => {}
        }
        write!(f, "--seed {seed} ")?;
        if let Some(taken) = taken {
            write!(f, "--steps {} ", shrink::listed(taken))?;
        }
        write!(f, "--trace")
    }
}

impl std::error::Error for Violation {}

/// Why a step ended early.
enum StepError {
    /// A member failed, for example at a failed write. It must be restarted.
    Failed(String),
    /// A member did not start because its store is damaged.
    Damaged(String),
    /// A member did not start because its log lost data.
    LogDamaged(String),
    Broken(String),
}

impl From<String> for StepError {
    fn from(reason: String) -> StepError {
        StepError::Failed(reason)
    }
}

impl From<crate::node::NodeError> for StepError {
    fn from(error: crate::node::NodeError) -> StepError {
        StepError::Failed(error.to_string())
    }
}

impl From<cairn_engine::Error> for StepError {
    fn from(error: cairn_engine::Error) -> StepError {
        StepError::Failed(error.to_string())
    }
}

fn broken<T>(what: String) -> Result<T, StepError> {
    Err(StepError::Broken(what))
}

/// An answer with ranges that are not read yet: its member, the answer, and the expected result.
struct UnreadResponse {
    at: usize,
    got: Result<ApplyResult, RpcError>,
    expected: ModelOutcome,
}

/// One run: its members, clients, disks and network.
pub struct World {
    seed: u64,
    founders: InitialSize,
    /// The random numbers of this step alone. A run can leave out steps, and the others stay the same.
    rng: SplitMix,
    step: u64,
    taken: Option<Vec<u64>>,
    swarm: Swarm,
    traffic: Traffic,
    trace: bool,
    /// A hash of everything that happened. Two runs of the same seed have the same hash.
    digest: Digest,
    now_ms: u64,
    hosts: Vec<Host>,
    network: Network,
    transfers: Vec<SnapshotTransfer>,
    late: Option<LateSnapshot>,
    model: Model,
    /// Every applied entry, from index 1.
    log: Vec<AppliedEntry>,
    /// The same entries with their data. They are kept only in runs that lose members together with entries that only
    /// those members had.
    entries: Vec<LogEntry>,
    /// Entries up to this index are committed because a member started with that promise, not because a majority has
    /// them.
    promised: u64,
    /// The ids of the requests in the log.
    ids: BTreeSet<u64>,
    ops: BTreeMap<OpId, ClientOp>,
    next_op: OpId,
    unread: Vec<UnreadResponse>,
    acked_index: u64,
    seen_revision: i64,
    leases: BTreeMap<i64, LeaseLife>,
    /// The member that became the leader most recently.
    lead: Option<LeaderTenure>,
    /// Since this time, only a leader can delay the end of a lease.
    quiet_since_ms: u64,
    /// The entry that ended the newest lease of each id.
    ended_leases: BTreeMap<i64, u64>,
    watch_clients: Vec<WatchClient>,
    hashes: BTreeMap<(i64, i64), u32>,
    cluster_id: ClusterId,
    raft: RaftHistory,
    /// The newest requested change of the membership, and removals that may still be applied.
    changing: Option<OpId>,
    removals: BTreeSet<OpId>,
    /// The entry of the newest change that any member has applied.
    changed: u64,
    /// The entry that removed each member.
    removed: BTreeMap<u64, u64>,
    crashes_at_removal: bool,
    /// Whether faults may happen.
    faults: bool,
    /// The next crash happens when a member is in this state.
    moment: Option<CrashMoment>,
    sabotage: Option<HostMutant>,
    pub stats: Stats,
}

fn alarm_command(action: pb::alarm_request::AlarmAction, member_id: u64, alarm: i32) -> Command {
    Command::Alarm(pb::AlarmRequest { action: action.into(), member_id, alarm })
}

impl World {
    pub fn new(seed: u64, founders: InitialSize, trace: bool) -> World {
        let mut rng = SplitMix::new(seed);
        let swarm = Swarm::draw(&mut rng, founders);
        let traffic = Traffic { keys: swarm.keys, value_bytes: swarm.value_bytes };
        let mut hosts: Vec<Host> = (0..swarm.founders).map(|at| Host::founder(at, swarm.founders)).collect();
        for host in &mut hosts {
            host.rate = swarm.rates[rng.index(swarm.rates.len())];
        }
        let ids: Vec<MemberId> = hosts.iter().map(|host| MemberId(host.id)).collect();
        World {
            seed,
            founders,
            rng,
            step: 0,
            taken: None,
            traffic,
            trace,
            digest: Digest::default(),
            now_ms: 0,
            hosts,
            network: Network::new(swarm.network.clone()),
            swarm,
            transfers: Vec::new(),
            late: None,
            model: Model::new(),
            log: Vec::new(),
            entries: Vec::new(),
            promised: ids.len() as u64,
            ids: BTreeSet::new(),
            ops: BTreeMap::new(),
            next_op: 0,
            unread: Vec::new(),
            acked_index: 0,
            seen_revision: 1,
            leases: BTreeMap::new(),
            lead: None,
            quiet_since_ms: u64::MAX,
            ended_leases: BTreeMap::new(),
            watch_clients: (0..ids.len()).map(|_| WatchClient::default()).collect(),
            hashes: BTreeMap::new(),
            cluster_id: ClusterId::of_initial(&ids),
            raft: RaftHistory::default(),
            changing: None,
            removals: BTreeSet::new(),
            changed: 0,
            removed: BTreeMap::new(),
            crashes_at_removal: false,
            faults: true,
            moment: None,
            sabotage: None,
            stats: Stats::default(),
        }
    }

    /// Makes a run with a planted mistake, which the checks must find.
    pub fn sabotaged(seed: u64, founders: InitialSize, sabotage: HostMutant) -> World {
        World { sabotage: Some(sabotage), ..World::new(seed, founders, false) }
    }

    /// Makes each member that applies its own removal save it in a checkpoint and crash. That almost never happens by
    /// chance, because a removed member stops at once.
    pub fn with_crashes_at_removal(self) -> World {
        World { crashes_at_removal: true, ..self }
    }

    /// Limits the run to these steps.
    pub fn with_steps(self, taken: Vec<u64>) -> World {
        World { taken: Some(taken), ..self }
    }

    /// Returns the number of steps before the end without faults.
    pub fn steps(&self) -> u64 {
        self.swarm.steps
    }

    /// Returns whether clients act as users, and change users.
    pub fn has_users(&self) -> bool {
        self.swarm.users
    }

    /// Returns whether stores get damaged.
    pub fn has_rot(&self) -> bool {
        self.swarm.rots()
    }

    /// Returns whether logs get damaged.
    pub fn has_log_rot(&self) -> bool {
        self.swarm.rots_logs()
    }

    /// Runs the whole seed: first with faults, then without, until everything has come to rest.
    ///
    /// # Errors
    /// The first broken rule.
    pub fn run(&mut self) -> Result<u64, Violation> {
        if self.trace {
            println!("{:#?}", self.swarm);
        }
        let all = 0..self.swarm.steps;
        let taken = self.taken.clone().unwrap_or_else(|| all.collect());
        for step in taken {
            self.step = step;
            self.stats.steps += 1;
            self.rng = SplitMix::new(draw(self.seed, step));
            if self.swarm.lost_at == Some(step) {
                if !self.lose_the_others()? {
                    return Ok(self.digest.value());
                }
                continue;
            }
            let action = self.swarm.action(&mut self.rng);
            let at = self.any_member();
            if action == Action::Calm {
                self.calm()?;
                continue;
            }
            let done = self.act(at, action);
            self.settle(at, done)?;
        }
        for host in &mut self.hosts {
            host.faulty |= host.vfs.fault_fired();
            host.vfs.arm(Fault::Read, u64::MAX);
        }
        self.moment = None;
        self.step = self.swarm.steps;
        self.rng = SplitMix::new(draw(self.seed, self.step));
        self.come_to_rest()?;
        self.stats.simulated_ms = self.now_ms;
        Ok(self.digest.value())
    }

    /// Returns a random member that was not removed or lost. It may be running, down or paused.
    fn any_member(&mut self) -> usize {
        loop {
            let at = self.rng.index(self.hosts.len());
            if !self.hosts[at].gone {
                return at;
            }
        }
    }

    /// Returns the time on a member's clock.
    fn clock(&self, at: usize) -> u64 {
        self.now_ms * self.hosts[at].rate / 100
    }

    fn is_paused(&self, at: usize) -> bool {
        self.now_ms < self.hosts[at].paused_until_ms
    }

    /// Describes a rule that was broken at this step.
    pub fn violation(&self, what: String) -> Violation {
        let World { seed, founders, step, ref taken, .. } = *self;
        Violation { seed, founders, step, taken: taken.clone(), what }
    }

    /// Records an event.
    fn note(&mut self, what: fmt::Arguments<'_>) {
        self.digest.write_fmt(what).expect("a number takes any text");
        self.trace(what);
    }

    /// Records an event with a long text. Only its number enters the digest, and the text is made only for a trace.
    fn note_long(&mut self, number: u64, what: fmt::Arguments<'_>) {
        self.digest.number(number);
        self.trace(what);
    }

    fn trace(&self, what: fmt::Arguments<'_>) {
        if self.trace {
            println!("{:6} {:8} ms  {what}", self.step, self.now_ms);
        }
    }

    /// Handles the end of a step. Restarts a failed member, as a supervisor would.
    fn settle(&mut self, at: usize, done: Result<(), StepError>) -> Result<(), Violation> {
        if let Some(node) = &mut self.hosts[at].node
            && let Some(what) = node.accused.pop()
        {
            return Err(self.violation(format!("member {at}: {what}")));
        }
        let damaged = matches!(done, Err(StepError::Damaged(_)));
        match done {
            Ok(()) => Ok(()),
            Err(StepError::Broken(what)) => Err(self.violation(format!("member {at}: {what}"))),
            Err(StepError::LogDamaged(reason)) if self.stats.all_damaged > 0 => {
                self.note(format_args!("member {at} failed: {reason}"));
                self.find_gap(at);
                Ok(())
            }
            Err(StepError::LogDamaged(reason)) if logs::has_rotten_log(&self.hosts[at]) => {
                self.stats.failures += 1;
                self.note(format_args!("member {at} failed: {reason}"));
                self.crash(at);
                self.give_up(at);
                Ok(())
            }
            Err(StepError::Failed(reason) | StepError::Damaged(reason) | StepError::LogDamaged(reason)) => {
                let found = self.finds_rot(at, damaged, &reason);
                let host = &self.hosts[at];
                if !host.faulty && !host.vfs.fault_fired() && !found {
                    return Err(self.violation(format!("member {at} failed without a fault: {reason}")));
                }
                self.stats.failures += 1;
                self.note(format_args!("member {at} failed: {reason}"));
                self.crash(at);
                if found {
                    self.quarantine(at);
                }
                Ok(())
            }
        }
    }

    /// Runs an action for the member `at`, or for the network or the clients as a whole.
    fn act(&mut self, at: usize, action: Action) -> Result<(), StepError> {
        match action {
            Action::Time => {
                let times = &self.swarm.times_ms;
                self.now_ms += times[self.rng.index(times.len())];
                return Ok(());
            }
            Action::Partition => {
                let members = self.hosts.len();
                let what = self.network.partition(&mut self.rng, members);
                self.stats.partitions += 1;
                self.note(format_args!("network: {what}"));
                return Ok(());
            }
            _ if self.is_paused(at) => return Ok(()),
            _ if self.hosts[at].node.is_none() => return self.boot(at),
            _ => {}
        }
        match action {
            Action::Write => self.write(at),
            Action::Read => self.read(at),
            Action::Replica => self.replica(at),
            Action::Sync => self.sync(at),
            Action::State => self.step_state(at),
            Action::Checkpoint => self.checkpoint(at),
            Action::Purge => self.purge(at),
            Action::Watch => self.watch(at),
            Action::Drain => self.drain(at),
            Action::CatchUp => Ok(self.node(at).catch_up().map(drop)?),
            Action::Answer => self.finish_deferred_read(),
            Action::KeepAlive => self.keep_alive(at),
            Action::Hash => self.hash(at),
            Action::Deliver => {
                self.deliver();
                Ok(())
            }
            Action::Transfer => self.transfer(at),
            Action::Lead => {
                self.transfer_leadership(at);
                Ok(())
            }
            Action::Hang => {
                self.hang_log(at);
                Ok(())
            }
            Action::Fault => {
                self.arm(at);
                Ok(())
            }
            Action::Crash => {
                self.crash(at);
                Ok(())
            }
            Action::CrashAt => {
                self.moment = Some(CrashMoment::ALL[self.rng.index(CrashMoment::ALL.len())]);
                Ok(())
            }
            Action::Defragment => self.defragment(at),
            Action::Change => self.change(at),
            Action::Pause => {
                self.pause(at);
                Ok(())
            }
            Action::Lose => {
                self.lose(at);
                Ok(())
            }
            Action::Inspect => self.inspect(at, INSPECTED_MAX),
            Action::Rot => {
                self.rot(at);
                Ok(())
            }
            Action::Scrub => self.scrub(at),
            Action::RotLog => {
                self.rot_log(at);
                Ok(())
            }
            Action::DamageAll => self.damage_all(),
            Action::Replace => self.replace(at),
            Action::Time | Action::Partition | Action::Calm => unreachable!("done above"),
        }
    }

    fn node(&mut self, at: usize) -> &mut Node {
        self.hosts[at].node.as_mut().expect("the caller saw that it runs")
    }
}
