// SPDX-License-Identifier: Apache-2.0
//! One member. Each of the daemon's threads is a call here, and the seed decides their order.
//!
//! Owns      the state machines, and the queues between them.
//! Holds     events have the same order as in the daemon: publish, apply, notify the watchers, answer.
//! Never     makes random choices: the world does.

use bytes::Bytes;
use cairn_core::{
    Command, EntryId, LogIndex, RpcError, Term,
    auth::Identity,
    boot::{BootConfig, BootError, BootedMember, boot},
    lessor::{CHECKPOINTS_PER_ENTRY, Lessor},
    replica::{
        CommittedEntry, Effects, Input, Leadership, Proposal, Replica, ReplicaError, conf::ConfChange,
        log::EntryKind, message::PeerMessage,
    },
    state::{ApplyResult, BatchOutcome, FatalError, ProposalContext, State},
    watch::{CatchUpPlan, CatchUpResult, CatchUpStep, HistoryError, Hub, HubOptions, ReaderHistory},
};
use cairn_engine::{
    Db, Error, Scrub,
    io::{Budget, Progress},
    wal::Wal,
};
use cairn_mvcc::{OpError, PurgeBudget, PurgeProgress, Reader};
use cairn_proto::etcdserverpb as pb;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex},
};

/// The number of a client's request, or 0 for the member's own.
pub type OpId = u64;
pub type OpContext = ProposalContext<OpId>;

/// The timeout of requests. It is also the time until a revoke is repeated.
const REQUEST_TIMEOUT_MS: u64 = 7_000;
/// The first id of the member's own requests.
const OWN_IDS: u64 = 1 << 40;
/// The outbox size for all clients together in some members. It holds only a few events.
const OUTBOX_BYTES_CROWDED: usize = 8 << 10;

/// The state of catching up watchers.
enum CatchUp {
    Idle,
    Planned(CatchUpPlan),
    Read(CatchUpResult),
}

/// Why a member stopped.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    #[error(transparent)]
    State(#[from] FatalError),
    #[error(transparent)]
    History(#[from] HistoryError),
}

/// The result of a turn of the state's stage.
pub struct ApplyRound {
    pub entries: Vec<CommittedEntry<()>>,
    pub outcome: BatchOutcome<OpId>,
    /// Reads that may run now.
    pub reads: Vec<OpId>,
    /// The index and request number of the entries that this member proposed.
    pub ops: Vec<(u64, OpId)>,
}

pub struct Node {
    pub db: Db,
    pub wal: Arc<Wal>,
    pub state: State,
    pub lessor: Arc<Mutex<Lessor>>,
    pub reader: Reader,
    pub hub: Hub,
    pub id: u64,
    replica: Replica<OpContext, OpId>,
    effects: Effects<OpContext, OpId>,
    proposals: Vec<Proposal<OpContext>>,
    reads: Vec<OpId>,
    durable: Option<u64>,
    conf: Vec<(u64, Option<ConfChange>)>,
    /// Messages from peers, and other inputs for the replica.
    inputs: Vec<Input<OpContext, OpId>>,
    /// Messages to peers.
    pub outbox: Vec<PeerMessage>,
    /// Peers that need a snapshot.
    pub behind: Vec<u64>,
    /// Events that must never happen: refused messages, entries that a disk lost, and a stop for reverted disks.
    pub accused: Vec<String>,
    /// The member was removed, and must stop.
    pub removed: bool,
    committed: VecDeque<CommittedEntry<OpContext>>,
    waiting: BTreeMap<u64, Vec<OpId>>,
    pub leadership: Leadership,
    pub leads: bool,
    applied: u64,
    catchup: CatchUp,
    own_ids: u64,
    pub refused: Vec<(OpId, RpcError)>,
    pub refused_reads: Vec<(OpId, RpcError)>,
    next_scan_ms: u64,
    /// A checkpoint has begun.
    freezing: bool,
    /// The newest batch that the log's stage knows to be durable.
    synced: u64,
    /// The log has parity, and so gets an end marker as the daemon's does.
    marks_end: bool,
    /// A planted mistake that the checks must find.
    sabotage: Option<HostMutant>,
}

/// Planted mistakes in the host, which test the simulator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HostMutant {
    /// The host reports data as durable before the sync.
    DurableBeforeSync,
    /// A member that does not lead yet answers a linearizable read at once.
    ReadBeforeLead,
    /// Sometimes the hub gets no notice of a batch.
    WatchersForgotten,
    /// The clock for leases is ahead.
    ClockAhead,
    /// The member proposes a client's request twice.
    ProposedTwice,
    /// A leader answers reads without checking that it still leads.
    ReadByLeader,
    /// A member with a damaged store returns under its id with an empty directory.
    RepairedWithoutItsLog,
    /// A member whose log has a gap cuts it there, and votes with the rest.
    VotesDespiteAGap,
}

impl HostMutant {
    /// The mistakes for runs with a single member, by name.
    pub const ALL: [(&str, HostMutant); 5] = [
        ("host-durable-before-sync", HostMutant::DurableBeforeSync),
        ("host-read-before-lead", HostMutant::ReadBeforeLead),
        ("host-watchers-forgotten", HostMutant::WatchersForgotten),
        ("host-clock-ahead", HostMutant::ClockAhead),
        ("host-proposed-twice", HostMutant::ProposedTwice),
    ];

    /// The mistakes for runs with clusters, by name.
    pub const OF_CLUSTERS: [(&str, HostMutant); 6] = [
        ("cluster-durable-before-sync", HostMutant::DurableBeforeSync),
        ("cluster-read-without-asking", HostMutant::ReadBeforeLead),
        ("cluster-read-by-leader", HostMutant::ReadByLeader),
        ("cluster-clock-ahead", HostMutant::ClockAhead),
        ("cluster-proposed-twice", HostMutant::ProposedTwice),
        ("cluster-repaired-without-its-log", HostMutant::RepairedWithoutItsLog),
    ];
}

impl Node {
    /// Starts a member. `boots` counts its starts, so that its own requests get new ids.
    pub fn boot(
        config: BootConfig,
        hub: HubOptions,
        boots: u64,
        sabotage: Option<HostMutant>,
    ) -> Result<Node, BootError> {
        let marks_end = config.wal_options.parity;
        let BootedMember { member_id, db, wal, state, lessor, replica, .. } = boot(config)?;
        let reader = state.reader();
        let revision = reader.revision().map_err(|e| BootError::State(e.into()))?;
        let crowded = hub.seed.is_multiple_of(5);
        let mut hub = Hub::new(revision, hub);
        if crowded {
            hub.bound_outboxes(OUTBOX_BYTES_CROWDED);
        }
        Ok(Node {
            id: member_id.0,
            marks_end,
            db,
            wal,
            hub,
            applied: state.last_applied().index.0,
            state,
            lessor,
            reader,
            replica,
            effects: Effects::default(),
            proposals: Vec::new(),
            reads: Vec::new(),
            durable: None,
            conf: Vec::new(),
            inputs: Vec::new(),
            outbox: Vec::new(),
            behind: Vec::new(),
            accused: Vec::new(),
            removed: false,
            committed: VecDeque::new(),
            waiting: BTreeMap::new(),
            leadership: Leadership::default(),
            leads: false,
            catchup: CatchUp::Idle,
            own_ids: OWN_IDS * (1 + boots),
            refused: Vec::new(),
            refused_reads: Vec::new(),
            next_scan_ms: 0,
            freezing: false,
            synced: 0,
            sabotage,
        })
    }

    /// Proposes a request on behalf of `by`.
    pub fn propose(&mut self, op: OpId, by: Option<Identity>, command: Command) {
        if self.sabotage == Some(HostMutant::ProposedTwice) && op.is_multiple_of(50) {
            self.proposals.push(proposal(op, by.clone(), command.clone(), 0));
        }
        self.proposals.push(proposal(op, by, command, op));
    }

    pub fn propose_change(&mut self, op: OpId, change: &ConfChange) {
        self.proposals.push(Proposal {
            id: op,
            kind: EntryKind::ConfChangeV2,
            leader_only: false,
            data: change.encode(),
            carried: ProposalContext { command: None, by: None, answer: op },
        });
    }

    /// On the leader, returns each voter and learner with the last entry that it is known to have.
    pub fn progress(&self) -> BTreeMap<u64, u64> {
        self.replica.progress().collect()
    }

    /// Returns the highest index that the member knows to be committed.
    pub fn committed(&self) -> u64 {
        self.replica.committed()
    }

    /// Returns the commit index that the member still knows after a crash.
    pub fn durable_commit(&self) -> u64 {
        self.replica.durable_commit()
    }

    /// Returns whether this member leads, and has uncommitted entries in its log.
    pub fn waits_for_a_quorum(&self) -> bool {
        self.leadership.leads && self.wal.last_index() > self.replica.committed()
    }

    /// Returns whether this member has heard of its own addition. Learners serve as with `--learner-serves-clients`.
    pub fn serves_clients(&self) -> bool {
        self.state.cluster().members.get(self.id).is_some()
    }

    pub fn is_voter(&self) -> bool {
        self.state.cluster().members.voters_and_learners().0.contains(&self.id)
    }

    pub fn has_applied_its_removal(&self) -> bool {
        self.state.cluster().members.is_removed(self.id)
    }

    /// Returns whether a linearizable read may run at once. A leader that is the only voter has applied everything.
    pub fn reads_alone(&self) -> bool {
        match self.sabotage {
            Some(HostMutant::ReadBeforeLead) => true,
            Some(HostMutant::ReadByLeader) => self.leads,
            _ => self.leads && self.leadership.alone,
        }
    }

    /// Adds an input for the next turn of the replica.
    pub fn push_input(&mut self, input: Input<OpContext, OpId>) {
        self.inputs.push(input);
    }

    /// Reports a whole, verified snapshot to the replica. Returns true if the caller must install it. This node then
    /// does nothing more.
    pub fn snapshot_received(&mut self, now_ms: u64, index: u64, term: u64) -> Result<bool, NodeError> {
        self.replica.handle_and_settle(now_ms, Input::SnapshotReceived { index, term }, &mut self.effects);
        let install = std::mem::take(&mut self.effects.install);
        self.perform()?;
        Ok(install)
    }

    pub fn read_index(&mut self, op: OpId) {
        self.reads.push(op);
    }

    fn propose_own(&mut self, command: Command) {
        self.own_ids += 1;
        let proposal = proposal(self.own_ids, None, command, 0);
        self.proposals.push(Proposal { leader_only: true, ..proposal });
    }

    /// Runs one turn of the replica's thread, with everything in its queue.
    pub fn step_replica(&mut self, now_ms: u64, tick: bool) -> Result<(), NodeError> {
        let replica = &mut self.replica;
        let effects = &mut self.effects;
        let mut step = |input| replica.handle_input(now_ms, input, effects);
        if let Some(batch) = self.durable.take() {
            step(Input::Durable { batch });
        }
        let index = self.state.last_applied().index.0;
        if index > self.applied && self.conf.is_empty() {
            self.applied = index;
            step(Input::Applied { index });
        }
        for (index, change) in self.conf.drain(..) {
            step(Input::ConfApplied { index, change });
        }
        for input in self.inputs.drain(..) {
            step(input);
        }
        if !self.reads.is_empty() {
            step(Input::Read(std::mem::take(&mut self.reads)));
        }
        if !self.proposals.is_empty() {
            step(Input::Propose(std::mem::take(&mut self.proposals)));
        }
        if tick {
            step(Input::Tick);
        }
        replica.settle(now_ms, effects);
        self.perform()
    }

    fn perform(&mut self) -> Result<(), NodeError> {
        let effects = &mut self.effects;
        let refused = effects.misbehaved.drain(..).map(|(from, reason)| format!("from {from:x}: {reason}"));
        self.accused.extend(refused);
        if let Some((peer, mark)) = effects.diverged.pop_first() {
            self.accused.push(format!("stops the cluster for entry {} of {peer:x}", mark.index));
        }
        if let Some(reason) = effects.failed.take() {
            if let ReplicaError::EntriesLost { .. } = reason {
                self.accused.push(reason.to_string());
            }
            return Err(reason.into());
        }
        effects.sync = false;
        self.removed |= std::mem::take(&mut effects.removed);
        self.outbox.append(&mut effects.messages);
        self.behind.append(&mut effects.snapshots);
        if let Some(leadership) = effects.leadership.take() {
            if self.leadership.leads && !leadership.leads {
                self.lessor.lock().expect("one thread").demote();
                self.leads = false;
            }
            self.leadership = leadership;
        }
        self.committed.extend(effects.committed.drain(..));
        for (index, waiting) in effects.reads.drain(..) {
            self.waiting.entry(index).or_default().extend(waiting);
        }
        self.refused.extend(effects.refused.drain(..).map(|(context, error)| (context.answer, error)));
        self.refused_reads.append(&mut effects.refused_reads);
        Ok(())
    }

    /// Runs one turn of the log's stage. If there is nothing to sync, it seals the newest batch. Returns false if
    /// the disk was full.
    pub fn sync(&mut self) -> Result<bool, Error> {
        if self.sabotage == Some(HostMutant::DurableBeforeSync) {
            self.durable = Some(u64::MAX);
            self.db.log_durable(self.wal.last_index());
            return Ok(true);
        }
        match self.wal.sync() {
            Ok(point) => {
                if self.marks_end {
                    // As in the daemon, a failure costs only the marker.
                    self.wal.mark_end().ok();
                }
                self.db.log_durable(point.last_index);
                self.durable = self.durable.max(Some(point.batch_no.0));
                let has_synced_more = self.synced < point.batch_no.0;
                self.synced = point.batch_no.0;
                if has_synced_more {
                    return Ok(true);
                }
                match self.wal.seal() {
                    Ok(()) | Err(Error::NoSpace { .. }) => Ok(true),
                    Err(error) => Err(error),
                }
            }
            Err(Error::NoSpace { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Runs one turn of the state's stage, with at most `max` of the waiting entries.
    pub fn step_state(&mut self, now_ms: u64, max: usize) -> Result<ApplyRound, NodeError> {
        let take = max.min(self.committed.len());
        let batch: Vec<CommittedEntry<OpContext>> = self.committed.drain(..take).collect();
        let entries =
            batch.iter().map(|c| CommittedEntry { entry: c.entry.clone(), carried: None }).collect();
        let ops =
            batch.iter().filter_map(|c| c.carried.as_ref().map(|k| (c.entry.index, k.answer))).collect();
        let mut outcome = BatchOutcome::default();
        self.state.apply(now_ms, batch, &mut outcome, |_, _| {})?;
        let forgotten = self.sabotage == Some(HostMutant::WatchersForgotten)
            && outcome.events.last().is_some_and(|e| e.main % 20 == 0);
        if !outcome.events.is_empty() && !forgotten {
            let history = history(&self.reader);
            self.hub.publish(&outcome.events, &history)?;
        }
        let EntryId { index: LogIndex(index), term: Term(term) } = self.state.last_applied();
        if self.leadership.leads && term == self.leadership.term && !self.leads {
            self.leads = true;
            self.lessor.lock().expect("one thread").promote(now_ms, 1_000);
        }
        self.conf.append(&mut outcome.conf);
        let mut reads = Vec::new();
        while let Some(first) = self.waiting.first_entry() {
            if *first.key() > index {
                break;
            }
            reads.extend(first.remove());
        }
        self.timers(now_ms);
        Ok(ApplyRound { entries, outcome, reads, ops })
    }

    fn timers(&mut self, now_ms: u64) {
        self.hub.tick(now_ms);
        if now_ms < self.next_scan_ms && !self.lessor.lock().expect("one thread").has_backlog(now_ms) {
            return;
        }
        self.next_scan_ms = now_ms + cairn_core::lessor::SCAN_INTERVAL_MS;
        let ahead_ms = if self.sabotage == Some(HostMutant::ClockAhead) { 1_000 } else { 0 };
        let now_ms = now_ms + ahead_ms;
        let (expired, due) = {
            let mut lessor = self.lessor.lock().expect("one thread");
            (
                lessor.expired(now_ms, REQUEST_TIMEOUT_MS),
                lessor.checkpoints_due(now_ms, CHECKPOINTS_PER_ENTRY),
            )
        };
        for (id, granted_index) in expired {
            self.propose_own(Command::LeaseEnd { id, granted_index });
        }
        if !due.is_empty() {
            let one = |(id, remaining_ttl)| pb::LeaseCheckpoint { id, remaining_ttl };
            let checkpoints = due.into_iter().map(one).collect();
            self.propose_own(Command::LeaseCheckpoint(pb::LeaseCheckpointRequest { checkpoints }));
        }
    }

    /// Does a part of a checkpoint. Returns true if a checkpoint was finished. The log keeps the entries after
    /// `hold`, and `context` entries for followers that are slightly behind.
    pub fn checkpoint(
        &mut self,
        budget: Budget,
        confirm: bool,
        context: u64,
        hold: u64,
    ) -> Result<bool, Error> {
        let full = |error: Error| match error {
            Error::NoSpace { .. } => Ok(Progress::More),
            error => Err(error),
        };
        self.wal.prepare_spare(budget).or_else(full).map(drop)?;
        self.db.log_durable(self.wal.durable().last_index);
        self.freezing |= self.db.freeze()?;
        let done = self.db.checkpoint_step(budget).or_else(full)? == Progress::Done;
        let made = done && std::mem::take(&mut self.freezing);
        if made {
            if confirm {
                self.db.confirm()?;
            }
            let floor = self.replica.applied().saturating_sub(context).min(hold);
            self.wal.release(self.db.log_floor().min(floor))?;
        }
        Ok(made)
    }

    /// Finishes a checkpoint of everything, and lowers the store's size. It then includes no reusable space.
    pub fn defragment(&mut self, context: u64, hold: u64) -> Result<(), Error> {
        while !self.checkpoint(Budget::UNBOUNDED, false, context, hold)? {
            if !self.freezing {
                break;
            }
        }
        self.db.lower_size();
        Ok(())
    }

    /// Returns whether a checkpoint has begun and not ended.
    pub fn is_in_checkpoint(&self) -> bool {
        self.freezing
    }

    /// Reads everything that the newest checkpoint needs from the disk.
    pub fn scrub(&self) -> Result<(), Error> {
        let mut scrub = Scrub::default();
        loop {
            let step = self.db.scrub(&mut scrub, Budget::UNBOUNDED);
            if let Some(damage) = step.damage.into_iter().next() {
                return Err(damage.error);
            }
            if step.pass_ended {
                return Ok(());
            }
        }
    }

    pub fn purge(&mut self, entries: usize, break_holds: bool) -> Result<PurgeProgress, Error> {
        self.state.store_mut().purge_step(PurgeBudget { entries, break_holds })
    }

    /// Runs one of the three steps of catching up watchers.
    pub fn catch_up(&mut self) -> Result<bool, NodeError> {
        let history = history(&self.reader);
        let mut busy = true;
        self.catchup = match std::mem::replace(&mut self.catchup, CatchUp::Idle) {
            CatchUp::Idle => match self.hub.plan(&history)? {
                CatchUpStep::Read(plan) => CatchUp::Planned(plan),
                CatchUpStep::Again => CatchUp::Idle,
                CatchUpStep::Idle => {
                    busy = false;
                    CatchUp::Idle
                }
            },
            CatchUp::Planned(plan) => CatchUp::Read(plan.read(&history)?),
            CatchUp::Read(caught) => {
                self.hub.deliver(caught, &history)?;
                CatchUp::Idle
            }
        };
        Ok(busy)
    }

    /// Returns whether no work is waiting.
    pub fn is_quiet(&self) -> bool {
        self.proposals.is_empty()
            && self.reads.is_empty()
            && self.durable.is_none()
            && self.committed.is_empty()
            && self.conf.is_empty()
            && self.waiting.is_empty()
            && self.inputs.is_empty()
            && self.wal.durable().last_index == self.state.last_applied().index.0
    }
}

fn proposal(id: u64, by: Option<Identity>, command: Command, answer: OpId) -> Proposal<OpContext> {
    let data = command.encode_by(id, by.as_ref());
    let carried = ProposalContext { command: Some(command), by, answer };
    Proposal { id, kind: EntryKind::Normal, leader_only: false, data, carried }
}

/// Returns a history with small bounds, so that plans end early and must be repeated.
fn history(reader: &Reader) -> ReaderHistory {
    ReaderHistory { reader: reader.clone(), entries_max: 50, revisions_max: 20 }
}

/// Converts a member's answer into the model's form. `reader` answers the ranges of transactions.
pub fn outcome(
    result: Result<ApplyResult, RpcError>,
    reader: &Reader,
) -> Result<crate::outcome::ModelOutcome, OpError> {
    use crate::outcome::ModelOutcome as O;
    Ok(match result {
        Err(error) => O::Refused(error.text),
        Ok(ApplyResult::Put { revision, prev_kv }) => O::Put { revision, prev: prev_kv.map(|kv| pair(&kv)) },
        Ok(ApplyResult::DeleteRange { revision, deleted, prev_kvs }) => {
            O::Delete { revision, deleted, prevs: prev_kvs.iter().map(pair).collect() }
        }
        Ok(ApplyResult::Txn(done)) => txn(done, reader, true)?,
        Ok(
            ApplyResult::Compact { revision }
            | ApplyResult::LeaseRevoke { revision }
            | ApplyResult::Auth { revision }
            | ApplyResult::Authenticate { revision, .. },
        ) => O::Revision(revision),
        Ok(ApplyResult::Alarm { revision, alarms }) => {
            let alarms = alarms.iter().map(|one| (one.member_id, one.alarm)).collect();
            O::Alarms { revision, alarms }
        }
        Ok(ApplyResult::LeaseGrant { revision, id, ttl_s }) => O::Grant { revision, id, ttl: ttl_s },
        Ok(ApplyResult::Members(members)) => {
            let one = |member: cairn_proto::membershippb::Member| {
                let raft = member.raft_attributes.unwrap_or_default();
                (member.id, raft.is_learner, raft.peer_urls)
            };
            O::Members(members.into_iter().map(one).collect())
        }
        Ok(ApplyResult::Done) => O::Done,
    })
}

fn txn(
    done: cairn_mvcc::TxnDone,
    reader: &Reader,
    outer: bool,
) -> Result<crate::outcome::ModelOutcome, OpError> {
    use crate::outcome::ModelOutcome as O;
    use cairn_mvcc::OpDone;
    let mut responses = Vec::new();
    for response in done.responses {
        responses.push(match response {
            OpDone::Range(deferred) => range(reader.range_deferred(&deferred)?),
            OpDone::Put(done) => O::Put { revision: done.revision, prev: done.prev_kv.map(|kv| pair(&kv)) },
            OpDone::Delete(done) => O::Delete {
                revision: done.revision,
                deleted: done.deleted,
                prevs: done.prev_kvs.iter().map(pair).collect(),
            },
            OpDone::Txn(done) => txn(done, reader, false)?,
        });
    }
    // Clients do not get the revision of a nested transaction.
    let revision = if outer { done.revision } else { 0 };
    Ok(O::Txn { revision, succeeded: done.succeeded, responses })
}

pub fn range(done: cairn_mvcc::RangeDone) -> crate::outcome::ModelOutcome {
    let kvs = done.kvs.iter().map(pair).collect();
    crate::outcome::ModelOutcome::Range { revision: done.revision, kvs, count: done.count, more: done.more }
}

pub fn pair(kv: &Bytes) -> cairn_proto::mvccpb::KeyValue {
    prost::Message::decode(&kv[..]).expect("a stored pair is a message")
}
