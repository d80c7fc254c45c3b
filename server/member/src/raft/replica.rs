// SPDX-License-Identifier: Apache-2.0
//! The replica's stage. It handles all messages that came since its last turn at once, so they cost one append, and one
//! message to each peer.
//!
//! Owns      the replica and its ticks, and which turns are short enough for a guest.
//! Holds     1. effects are performed in the order in which the replica gave them;
//!           2. a guest runs no turn that may read old entries from the disk.
//! Never     waits for another stage.

use super::{
    is_small_batch,
    reverted::{RevertGuard, name_history},
};
use crate::{
    peer::replication::snapshot::start_transfer,
    state::{
        LocalProposal, ReadWaiter, ReplicaInput, ReplicaMessage, ReplyTo, StateMessage, shared::SharedState,
        threads::GuardedStage,
    },
    types::{observer::EndReason, stages::RequestStage, wall_s},
};
use cairn_core::{
    EntryId, LogIndex, MemberId, RETRY_ELSEWHERE, Term,
    buffers::{append_moving, clear_for_reuse},
    replica::{
        Effects, Health, HostStatus, Input, Leadership, Proposal, Replica,
        message::{CommitMark, MessageKind, PeerMessage},
    },
};
use cairn_engine::failpoints::{self, failpoint};
use cairn_scheduler::{
    inline::run_woken,
    stage::{NextTurn, Runner, Stage},
};
use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tracing::{info, warn};

type MemberReplica = Replica<LocalProposal, ReadWaiter>;
type MemberEffects = Effects<LocalProposal, ReadWaiter>;

/// A member that is at most this many entries behind needs only entries that the WAL has in memory.
const RECENT_ENTRIES: u64 = 64;
/// A tick that comes this late shows that the process gets too little CPU time.
const LATE_TICK: Duration = Duration::from_millis(200);

struct ReplicaStage {
    shared: Arc<SharedState>,
    replica: MemberReplica,
    tick: Duration,
    next_tick: Instant,
    /// The applied index that the replica was told last.
    applied: u64,
    /// The health that was published last.
    health: Health,
    /// Messages that left the queue. A guest leaves them here if they are too many.
    messages: Vec<ReplicaMessage>,
    /// It is empty, and keeps the memory of the last turn for the next one.
    spare_batch: InputBatch,
    effects: MemberEffects,
    revert_guard: RevertGuard,
}

/// The messages of one turn, by kind.
#[derive(Default)]
struct InputBatch {
    proposals: Vec<Proposal<LocalProposal>>,
    reads: Vec<ReadWaiter>,
    durable: Option<u64>,
    conf: Vec<ReplicaInput>,
    /// Messages from peers, and events about them.
    inputs: Vec<ReplicaInput>,
    /// The room that messages from peers have in the queue. It is free once the replica has taken them in.
    permits: Vec<OwnedSemaphorePermit>,
    snapshots: Vec<(EntryId, oneshot::Sender<bool>)>,
    commits: Vec<(CommitMark, oneshot::Sender<bool>)>,
    progress: Vec<oneshot::Sender<Vec<(u64, u64)>>>,
}

impl InputBatch {
    /// Returns an empty batch with the memory that most turns need.
    fn into_spare(self) -> InputBatch {
        let InputBatch { mut inputs, mut permits, .. } = self;
        clear_for_reuse(&mut inputs);
        clear_for_reuse(&mut permits);
        InputBatch { inputs, permits, ..InputBatch::default() }
    }
}

pub(crate) fn start(shared: &Arc<SharedState>, mut replica: MemberReplica) {
    replica.set_gathering(shared.options.flags.gather_writes);
    let life = shared.life.clone();
    let tick = Duration::from_millis(shared.options.heartbeat_ms);
    let next_tick = Instant::now() + tick;
    let stage = ReplicaStage {
        shared: shared.clone(),
        replica,
        tick,
        next_tick,
        applied: 0,
        health: Health::Healthy,
        messages: Vec::new(),
        spare_batch: InputBatch::default(),
        effects: Effects::default(),
        revert_guard: RevertGuard::default(),
    };
    let stage = GuardedStage { name: "replica", life, stage };
    shared.queues.replica.start(Box::new(stage), NextTurn::At(next_tick));
}

impl Stage for ReplicaStage {
    fn turn(&mut self, runner: Runner) -> NextTurn {
        let is_open = self.shared.queues.replica.drain(&mut self.messages);
        if runner == Runner::Guest && !self.is_short_turn() {
            // The messages stay in `self.messages`, ahead of those that the pool's turn will add.
            return NextTurn::Now;
        }
        let mut batch = sort(&mut self.messages, std::mem::take(&mut self.spare_batch));
        let now = Instant::now();
        let now_ms = self.shared.clock.ms_at(now);
        if self.shared.options.is_witness {
            batch
                .inputs
                .retain(|input| !matches!(input, Input::Received(message) if begins_campaign(message)));
        }
        time_batch(&self.shared, &self.replica, &batch, now, self.next_tick + self.tick);
        self.replica.set_time(wall_s().cast_signed());
        self.take_in(now, now_ms, &mut batch);
        self.answer_queries(now_ms, &mut batch);
        self.spare_batch = batch.into_spare();
        // The commit index is published before the state gets the entries up to it.
        self.publish_status();
        self.publish_health();
        while let Some((peer, mark)) = self.effects.diverged.pop_first() {
            self.revert_guard.on_diverged(&self.shared, MemberId(peer), mark);
        }
        perform(&self.shared, &mut self.effects);
        failpoint("raftBeforeAdvance");
        if !is_open || self.shared.life.is_ended() {
            self.close();
            return NextTurn::Never;
        }
        let due = self.replica.due_ms().map(|ms| self.shared.clock.instant_at(ms));
        NextTurn::At(due.map_or(self.next_tick, |due| due.min(self.next_tick)))
    }
}

impl ReplicaStage {
    /// Returns whether the messages are few and small, and neither this member nor a sender is far behind. A commit
    /// mark may need an entry from the disk, to make it or to check it.
    fn is_short_turn(&self) -> bool {
        let last = self.shared.disk.wal.last_index();
        let is_recent = |index: u64| last <= index + RECENT_ENTRIES;
        let is_behind = |id| self.replica.progress().any(|(peer, index)| peer == id && !is_recent(index));
        let size = |message: &ReplicaMessage| match message {
            ReplicaMessage::Input(Input::Propose(all)) => Some(all.iter().map(|one| one.data.len()).sum()),
            ReplicaMessage::Input(Input::Read(_) | Input::Durable { .. }) => Some(0),
            ReplicaMessage::FromPeer { messages, .. } => {
                let may_read =
                    |message: &PeerMessage| is_behind(message.from) || message.commit_mark.is_some();
                let is_short = is_small(messages) && !messages.iter().any(may_read);
                is_short.then(|| messages.iter().map(entry_bytes).sum())
            }
            _ => None,
        };
        is_recent(self.shared.raft.applied_index.load(Ordering::Relaxed))
            && is_small_batch(self.messages.iter().map(|message| size(message).unwrap_or(u32::MAX as usize)))
            && !self.replica.may_send_mark()
            // A failpoint may sleep.
            && !failpoints::any_set()
    }

    /// Gives the replica the inputs of a batch, and a tick if one is due.
    fn take_in(&mut self, now: Instant, now_ms: u64, batch: &mut InputBatch) {
        let mut step = |input| self.replica.handle_input(now_ms, input, &mut self.effects);
        if let Some(batch) = batch.durable {
            failpoint("raftAfterSave");
            step(Input::Durable { batch });
        }
        let index = self.shared.raft.applied_index.load(Ordering::Acquire);
        if index > self.applied {
            self.applied = index;
            step(Input::Applied { index });
        }
        for input in batch.conf.drain(..).chain(batch.inputs.drain(..)) {
            step(input);
        }
        batch.permits.clear();
        if !batch.reads.is_empty() {
            step(Input::Read(std::mem::take(&mut batch.reads)));
        }
        if !batch.proposals.is_empty() {
            step(Input::Propose(std::mem::take(&mut batch.proposals)));
        }
        if now >= self.next_tick {
            step(Input::HostStatus(host_status(&self.shared, now - self.next_tick)));
            step(Input::Tick);
            self.shared.disk.detect_hung_write();
            let mut poor_successors = self.replica.poor_successors();
            poor_successors.extend(self.shared.peers.calling_back().iter().map(|id| id.0));
            *self.shared.raft.poor_successors.lock() = poor_successors;
            if let Some(reason) = self.replica.take_handover() {
                warn!(%reason, "the leader hands over to another voter");
            }
            self.next_tick = (self.next_tick + self.tick).max(Instant::now());
        }
        self.replica.settle(now_ms, &mut self.effects);
    }

    fn answer_queries(&mut self, now_ms: u64, batch: &mut InputBatch) {
        for (EntryId { index: LogIndex(index), term: Term(term) }, to) in batch.snapshots.drain(..) {
            failpoint("raftBeforeApplySnap");
            self.replica.handle_and_settle(
                now_ms,
                Input::SnapshotReceived { index, term },
                &mut self.effects,
            );
            failpoint("raftAfterApplySnap");
            let must_install = std::mem::take(&mut self.effects.install);
            // The receiver is gone if the member ends.
            to.send(must_install).ok();
        }
        for (mark, to) in batch.commits.drain(..) {
            // The caller may be gone.
            to.send(self.replica.has_lost(&mark)).ok();
        }
        for to in batch.progress.drain(..) {
            // The caller may be gone.
            to.send(self.replica.progress().collect()).ok();
        }
    }

    fn publish_status(&mut self) {
        let shared = &self.shared;
        let replica = &self.replica;
        if self.effects.removed {
            self.effects.removed = false;
            shared.life.end(EndReason::Removed);
        }
        if let Some(leadership) = self.effects.leadership {
            // It compares with the old term and leader, so it comes before they are published.
            time_election(shared, leadership, replica.is_failing_over());
        }
        shared.raft.set_committed(replica.committed());
        let slowest = replica.progress().map(|(_, matched)| matched).min().unwrap_or(u64::MAX);
        shared.raft.slowest_follower.store(slowest, Ordering::Release);
        for removed in shared.cluster.removals.durable(LogIndex(replica.durable_commit())) {
            shared.peers.notify_removed(removed);
        }
        shared.raft.proposals.store(replica.proposals() as u64, Ordering::Relaxed);
    }

    fn publish_health(&mut self) {
        self.shared.raft.commit_stall.store(self.replica.commit_stall(), Ordering::Relaxed);
        let health = self.replica.health();
        if health == self.health {
            return;
        }
        match (self.health, health) {
            (_, Health::DiskHung) => {
                warn!("this member's disk is far behind the others: check it")
            }
            (Health::DiskHung, Health::Recovering) => info!("this member's disk has caught up"),
            _ => {}
        }
        self.health = health;
        self.shared.raft.health.send_replace(health);
    }

    /// Refuses all that waits, and ends the stages that follow.
    fn close(&mut self) {
        let queues = &self.shared.queues;
        // The queue is closed first, so no proposal can come behind the last drain and stay without an answer.
        queues.replica.close();
        queues.replica.drain(&mut self.messages);
        let unseen = sort(&mut self.messages, InputBatch::default()).proposals.into_iter();
        self.effects.refused.extend(unseen.map(|proposal| (proposal.carried, RETRY_ELSEWHERE)));
        self.replica.drain(&mut self.effects);
        perform(&self.shared, &mut self.effects);
        queues.state.close();
        queues.log.close();
    }
}

fn host_status(shared: &SharedState, tick_delay: Duration) -> HostStatus {
    let voters = shared.cluster.view().members.voters_and_learners().0;
    let is_connected = |id: &u64| {
        shared.peers.connected_since(*id).is_some() && shared.peers.inbound.is_connected(MemberId(*id))
    };
    HostStatus {
        is_late: tick_delay >= LATE_TICK,
        is_receiving: shared.cluster.raft.has_received_part.swap(false, Ordering::Relaxed),
        is_receiving_snapshot: shared.peers.incoming.slot.poll_link_works(),
        awaits_checkpoint: shared.cluster.raft.awaits_checkpoint.load(Ordering::Relaxed),
        has_hung_write: shared.disk.log_write.hangs(),
        connected_voters: voters.into_iter().filter(is_connected).count(),
        tick_ms: shared.options.heartbeat_ms,
    }
}

fn begins_campaign(message: &PeerMessage) -> bool {
    message.kind() == Some(MessageKind::TimeoutNow)
}

/// Takes back what a witness must not do: it asks for no vote, and applies nothing.
fn restrict_witness(effects: &mut MemberEffects) {
    let asks_for_vote = |message: &PeerMessage| message.kind() == Some(MessageKind::PreVote);
    effects.messages.retain(|message| !asks_for_vote(message));
    effects.committed.clear();
}

fn entry_bytes(message: &PeerMessage) -> usize {
    message.entries.iter().map(|entry| entry.data.len()).sum()
}

fn is_small(messages: &[PeerMessage]) -> bool {
    is_small_batch(messages.iter().map(entry_bytes))
}

/// Moves the messages into the empty batch `sorted`.
fn sort(messages: &mut Vec<ReplicaMessage>, mut sorted: InputBatch) -> InputBatch {
    for message in messages.drain(..) {
        match message {
            ReplicaMessage::Input(Input::Propose(proposals)) => {
                append_moving(&mut sorted.proposals, proposals)
            }
            ReplicaMessage::Input(Input::Read(waiters)) => append_moving(&mut sorted.reads, waiters),
            ReplicaMessage::Input(Input::Durable { batch }) => {
                sorted.durable = sorted.durable.max(Some(batch))
            }
            ReplicaMessage::Input(applied @ Input::ConfApplied { .. }) => sorted.conf.push(applied),
            ReplicaMessage::Input(other) => sorted.inputs.push(other),
            ReplicaMessage::FromPeer { messages, permit } => {
                sorted.inputs.extend(messages.into_iter().map(|m| Input::Received(Box::new(m))));
                sorted.permits.push(permit);
            }
            ReplicaMessage::CheckSnapshot { last, to } => sorted.snapshots.push((last, to)),
            ReplicaMessage::CheckCommit { mark, to } => sorted.commits.push((mark, to)),
            ReplicaMessage::GetProgress(to) => sorted.progress.push(to),
        }
    }
    sorted
}

/// Ends the wait of proposals in the queue. Reports a leader's heartbeats as late if the turn begins after `late`.
fn time_batch(
    shared: &SharedState,
    replica: &MemberReplica,
    sorted: &InputBatch,
    now: Instant,
    late: Instant,
) {
    for stopwatch in sorted.proposals.iter().filter_map(|proposal| proposal.carried.answer.stopwatch()) {
        stopwatch.enter(RequestStage::Raft, now);
    }
    if now > late {
        shared.observer.heartbeats_late(replica.progress().skip(1).count());
    }
}

fn time_commits(shared: &SharedState, effects: &MemberEffects) {
    let syncs = shared.raft.syncs.lock();
    let now = Instant::now();
    for committed in &effects.committed {
        if let Some(stopwatch) = committed.carried.as_ref().and_then(|context| context.answer.stopwatch()) {
            stopwatch.committed(committed.entry.index, &syncs, now);
        }
    }
}

/// Notes when an election should be over, if it began while this member still had a leader. A leadership transfer
/// causes such an election, and so does a leader's death. A partitioned member loses its leader within the same term.
fn time_election(shared: &SharedState, now: Leadership, is_failover: bool) {
    let raft = &shared.raft;
    if now.leader == 0 && raft.leader.load(Ordering::Relaxed) != 0 {
        let is_election = is_failover || now.term > raft.term.load(Ordering::Relaxed);
        let due_ms = if is_election { shared.clock.now_ms() + shared.options.election_ms } else { 0 };
        raft.election_due_ms.store(due_ms, Ordering::Release);
    }
}

fn perform(shared: &Arc<SharedState>, effects: &mut MemberEffects) {
    if let Some(reason) = effects.failed.take() {
        shared.life.fail(reason);
    }
    if shared.options.is_witness {
        restrict_witness(effects);
    }
    // The sync is requested first, so that it runs while the peers receive the same entries.
    if effects.sync {
        effects.sync = false;
        failpoint("raftBeforeSave");
        shared.queues.log.extend([()]);
    }
    let is_direct = !effects.messages.is_empty() && is_small(&effects.messages);
    let mut pass_on = || {
        send_to_peers(shared, effects);
        send_to_state(shared, effects);
    };
    // A turn may write to the sockets of peers. It never polls a client's connection, whose work may be long.
    if is_direct {
        run_woken(pass_on)
    } else {
        pass_on()
    }
    respond(shared, effects);
}

fn send_to_peers(shared: &Arc<SharedState>, effects: &mut MemberEffects) {
    if !effects.messages.is_empty() {
        if failpoints::ON {
            let leads = shared.raft.leads.load(Ordering::Acquire);
            failpoint(if leads { "raftBeforeLeaderSend" } else { "raftBeforeFollowerSend" });
        }
        name_history(shared, &mut effects.messages);
        let not_sent = shared.peers.dispatch(effects.messages.drain(..));
        shared.queues.replica.extend(not_sent);
    }
    for peer in effects.snapshots.drain(..) {
        start_transfer(shared, MemberId(peer));
    }
    for (from, reason) in effects.misbehaved.drain(..) {
        shared.peers.accuse(MemberId(from), reason);
    }
}

fn publish_leadership(shared: &SharedState, leadership: Leadership) {
    let raft = &shared.raft;
    let term_before = raft.term.swap(leadership.term, Ordering::AcqRel);
    assert!(term_before <= leadership.term, "the term goes back: {term_before} to {}", leadership.term);
    let leader_before = raft.leader.swap(leadership.leader, Ordering::AcqRel);
    let has_leader = leadership.leader != 0;
    if has_leader && leadership.leader != leader_before {
        *raft.elected.lock() = Some(Instant::now());
        raft.leader_changes.fetch_add(1, Ordering::Relaxed);
    }
    shared.life.knows_leader.send_if_modified(|led| {
        let is_first_leader = has_leader && !*led;
        *led |= has_leader;
        is_first_leader
    });
    raft.leads.store(leadership.leads, Ordering::Release);
    // Reads without a round must end at once. Only the state's stage lets them begin.
    if !(leadership.leads && leadership.alone) {
        raft.reads_alone.store(false, Ordering::Release);
    }
}

fn send_to_state(shared: &SharedState, effects: &mut MemberEffects) {
    let leadership = effects.leadership.take();
    if let Some(leadership) = leadership {
        publish_leadership(shared, leadership);
    }
    let mut committed = None;
    if !effects.committed.is_empty() {
        time_commits(shared, effects);
        committed = Some(StateMessage::Committed(std::mem::take(&mut effects.committed)));
    }
    // The other reads stay in `effects`, and `respond` answers them without a turn of the state.
    let readable = shared.raft.readable_index.load(Ordering::Acquire);
    let early = effects.reads.extract_if(.., |(index, _)| *index > readable);
    let reads = early.map(|(index, waiters)| StateMessage::Reads(LogIndex(index), waiters));
    let mut messages =
        leadership.map(StateMessage::Leadership).into_iter().chain(committed).chain(reads).peekable();
    if messages.peek().is_some() {
        shared.queues.state.extend(messages);
    }
}

/// Answers the reads that need not wait for the state, and all that the replica has refused.
fn respond(shared: &SharedState, effects: &mut MemberEffects) {
    for waiter in effects.reads.drain(..).flat_map(|(_, waiters)| waiters) {
        // The caller may be gone.
        waiter.send(Ok(())).ok();
    }
    let failed = effects.refused.len() as u64;
    let slow = std::mem::take(&mut effects.slow_reads);
    shared.raft.failed_proposals.fetch_add(failed, Ordering::Relaxed);
    shared.raft.slow_read_indexes.fetch_add(slow, Ordering::Relaxed);
    for (context, error) in effects.refused.drain(..) {
        if let ReplyTo::Client { to, permit, .. } = context.answer {
            shared.proposer.admission.release(permit);
            // The caller may be gone.
            to.send(Err(error)).ok();
        }
    }
    for (waiter, error) in effects.refused_reads.drain(..) {
        waiter.send(Err(error)).ok();
    }
}
