// SPDX-License-Identifier: Apache-2.0
//! The replica's thread. It handles all messages that came since its last turn at once, so they cost one append, and
//! one message to each peer.
//!
//! Owns      the replica and its ticks.
//! Holds     effects are performed in the order in which the replica gave them.
//! Never     waits for anything except its queue, its next tick, and the time when the replica sends what it has
//!           gathered.

use crate::{
    member::stages::RequestStage,
    member::{
        config::EndReason,
        shared::{
            LocalProposal, ReadWaiter, ReplicaInput, ReplicaMessage, ReplyTo, SharedState, StateMessage,
        },
    },
};
use cairn_core::{
    EntryId, LogIndex, MemberId, RETRY_ELSEWHERE, Term,
    replica::{Effects, Input, Leadership, Proposal, Replica},
};
use cairn_engine::failpoints::{self, failpoint};
use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

type MemberReplica = Replica<LocalProposal, ReadWaiter>;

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
    progress: Vec<oneshot::Sender<Vec<(u64, u64)>>>,
}

pub(in crate::member) fn run(shared: &Arc<SharedState>, mut replica: MemberReplica) {
    let tick = Duration::from_millis(shared.config.heartbeat_ms);
    let mut next_tick = Instant::now() + tick;
    let mut messages = Vec::new();
    let mut effects = Effects::default();
    let mut applied = 0;
    loop {
        let due = replica.due_ms().map(|ms| shared.clock.instant_at(ms));
        let wakes = due.map_or(next_tick, |due| due.min(next_tick));
        let timeout = wakes.saturating_duration_since(Instant::now());
        let open = shared.queues.replica.drain(&mut messages, timeout);
        let mut sorted = sort(&mut messages);
        time_batch(shared, &replica, &sorted, next_tick + tick);
        let now_ms = shared.now_ms();
        let mut step = |input| replica.take_in(now_ms, input, &mut effects);
        if let Some(batch) = sorted.durable {
            failpoint("raftAfterSave");
            step(Input::Durable { batch });
        }
        let index = shared.raft.applied_index.load(Ordering::Acquire);
        if index > applied && sorted.conf.is_empty() {
            applied = index;
            step(Input::Applied { index });
        }
        for input in sorted.conf.drain(..).chain(sorted.inputs.drain(..)) {
            step(input);
        }
        sorted.permits.clear();
        if !sorted.reads.is_empty() {
            step(Input::Read(std::mem::take(&mut sorted.reads)));
        }
        if !sorted.proposals.is_empty() {
            step(Input::Propose(std::mem::take(&mut sorted.proposals)));
        }
        if Instant::now() >= next_tick {
            step(Input::Tick);
            if shared.disk.detect_hung_write() {
                step(Input::LogHangs);
            }
            next_tick = (next_tick + tick).max(Instant::now());
        }
        replica.settle(now_ms, &mut effects);
        for (EntryId { index: LogIndex(index), term: Term(term) }, to) in sorted.snapshots {
            failpoint("raftBeforeApplySnap");
            replica.step(now_ms, Input::SnapshotReceived { index, term }, &mut effects);
            failpoint("raftAfterApplySnap");
            // The receiver is gone if the member ends.
            to.send(std::mem::take(&mut effects.install)).ok();
        }
        for to in sorted.progress {
            // The caller may be gone.
            to.send(replica.progress().collect()).ok();
        }
        if std::mem::take(&mut effects.removed) {
            shared.life.end(EndReason::Removed);
        }
        shared.raft.committed.store(replica.committed(), Ordering::Release);
        for removed in shared.cluster.removals.durable(LogIndex(replica.durable_commit())) {
            shared.peers.notify_removed(removed);
        }
        shared.raft.proposals.store(replica.proposals() as u64, Ordering::Relaxed);
        perform(shared, &mut effects);
        failpoint("raftBeforeAdvance");
        if !open || shared.life.is_ended() {
            break;
        }
    }
    shared.queues.replica.close();
    shared.queues.replica.drain(&mut messages, Duration::ZERO);
    let unseen = sort(&mut messages).proposals;
    effects.refused.extend(unseen.into_iter().map(|proposal| (proposal.carried, RETRY_ELSEWHERE)));
    replica.drain(&mut effects);
    perform(shared, &mut effects);
    shared.queues.state.close();
    shared.queues.log.close();
}

fn sort(messages: &mut Vec<ReplicaMessage>) -> InputBatch {
    let mut sorted = InputBatch::default();
    for message in messages.drain(..) {
        match message {
            ReplicaMessage::Input(Input::Propose(proposals)) => sorted.proposals.extend(proposals),
            ReplicaMessage::Input(Input::Read(waiters)) => sorted.reads.extend(waiters),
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
            ReplicaMessage::GetProgress(to) => sorted.progress.push(to),
        }
    }
    sorted
}

/// Ends the wait of proposals in the queue. Reports a leader's heartbeats as late if the turn begins after `late`.
fn time_batch(shared: &SharedState, replica: &MemberReplica, sorted: &InputBatch, late: Instant) {
    let now = Instant::now();
    for stopwatch in sorted.proposals.iter().filter_map(|proposal| proposal.carried.answer.stopwatch()) {
        stopwatch.enter(RequestStage::Raft, now);
    }
    if now > late {
        shared.observer.heartbeats_late(replica.progress().skip(1).count());
    }
}

fn time_commits(shared: &SharedState, effects: &Effects<LocalProposal, ReadWaiter>) {
    let (syncs, now) = (shared.raft.syncs.lock().expect("nothing fails under this lock"), Instant::now());
    for committed in &effects.committed {
        if let Some(stopwatch) = committed.carried.as_ref().and_then(|context| context.answer.stopwatch()) {
            stopwatch.committed(committed.entry.index, &syncs, now);
        }
    }
}

/// Notes when an election should be over, if it began while this member still had a leader. A hand-over makes such
/// an election. A member that is cut off loses its leader within the same term.
fn time_election(shared: &SharedState, now: Leadership) {
    let raft = &shared.raft;
    if now.leader == 0 && raft.leader.load(Ordering::Relaxed) != 0 {
        let is_election = now.term > raft.term.load(Ordering::Relaxed);
        let due_ms = if is_election { shared.now_ms() + shared.config.election_ms } else { 0 };
        raft.election_due_ms.store(due_ms, Ordering::Release);
    }
}

fn perform(shared: &Arc<SharedState>, effects: &mut Effects<LocalProposal, ReadWaiter>) {
    if let Some(reason) = effects.failed.take() {
        shared.life.fail(reason);
    }
    if std::mem::take(&mut effects.sync) {
        failpoint("raftBeforeSave");
        shared.queues.log.extend([()]);
    }
    if !effects.messages.is_empty() {
        if failpoints::ON {
            let leads = shared.raft.leads.load(Ordering::Acquire);
            failpoint(if leads { "raftBeforeLeaderSend" } else { "raftBeforeFollowerSend" });
        }
        let not_sent = shared.peers.dispatch(effects.messages.drain(..));
        shared.queues.replica.extend(not_sent);
    }
    for peer in effects.snapshots.drain(..) {
        shared.peers.send_snapshot(shared, MemberId(peer));
    }
    for (from, reason) in effects.misbehaved.drain(..) {
        shared.peers.accuse(MemberId(from), reason);
    }
    let mut messages = Vec::new();
    if let Some(leadership) = effects.leadership.take() {
        time_election(shared, leadership);
        shared.raft.term.store(leadership.term, Ordering::Release);
        let before = shared.raft.leader.swap(leadership.leader, Ordering::AcqRel);
        if leadership.leader != 0 && leadership.leader != before {
            *shared.raft.elected.lock().expect("nothing fails under this lock") = Some(Instant::now());
            shared.raft.leader_changes.fetch_add(1, Ordering::Relaxed);
        }
        shared
            .life
            .led
            .send_if_modified(|led| !std::mem::replace(led, *led || leadership.leader != 0) && *led);
        shared.raft.leads.store(leadership.leads, Ordering::Release);
        if !(leadership.leads && leadership.alone) {
            shared.raft.reads_alone.store(false, Ordering::Release);
        }
        messages.push(StateMessage::Leadership(leadership));
    }
    if !effects.committed.is_empty() {
        time_commits(shared, effects);
        messages.push(StateMessage::Committed(std::mem::take(&mut effects.committed)));
    }
    messages.extend(
        effects.reads.drain(..).map(|(index, waiting)| StateMessage::Reads(LogIndex(index), waiting)),
    );
    if !messages.is_empty() {
        shared.queues.state.extend(messages);
    }
    let (failed, slow) = (effects.refused.len() as u64, std::mem::take(&mut effects.slow_reads));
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
