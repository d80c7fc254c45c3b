// SPDX-License-Identifier: Apache-2.0
//! The state's stage: applies committed entries, sends their events to the watchers, and answers the callers.
//! Between batches it revokes leases, compacts and purges.
//!
//! Owns      the state, and the timers of leases and auto-compaction.
//! Holds     the order after a batch: publish the new view, raise the applied index, inform the watchers, send the
//!           answers. So a client that has its answer finds its write wherever it looks.
//! Never     holds Raft back: its queue takes every committed entry, and admission bounds their size.

use super::is_small_batch;
use crate::{
    peer::replication::membership::update_cluster,
    service::authorizer::cancel_reason,
    state::{
        LocalProposal, ReadWaiter, ReplyTo, StateMessage,
        shared::SharedState,
        threads::{GuardedStage, IDLE},
        wake_all,
    },
    storage::upkeep::backlog::{OverlayBacklog, headroom, wait_for_overlay},
    types::{stages::RequestStage, wall_s},
};
use cairn_common::syntax::format_duration;
use cairn_core::{
    AutoCompaction, Command, LogIndex, MemberId, RpcError,
    admission::{PACE_INTERVAL_MS, Permit},
    buffers::{append_moving, clear_for_reuse},
    compactor::Compactor,
    leaders::{LeaderEvent, LeaderTracker},
    lessor::{CHECKPOINTS_PER_ENTRY, SCAN_INTERVAL_MS},
    repair::is_of_store,
    replica::{CommittedEntry, Input, Leadership, conf::ChangeKind},
    state::{AppliedCompaction, ApplyResult, BatchOutcome, FatalError, State},
    watch::{HistoryError, Hub, ReaderHistory, publish},
};
use cairn_engine::rechecking;
use cairn_insight::EventKind;
use cairn_mvcc::{OpError, PurgeBudget, PurgeProgress, RevisionEvents};
use cairn_proto::{errors, etcdserverpb as pb};
use cairn_scheduler::{
    inline::run_woken,
    stage::{NextTurn, Runner, Stage},
};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};
use tokio::runtime::Handle;
use tracing::info;

/// The maximum number of entries that are applied as one transaction. The rest waits for the next one.
const ENTRIES_PER_BATCH: usize = 4096;
/// The time that one slice of a purge should take. New requests wait until it ends.
const PURGE_SLICE: Duration = Duration::from_micros(200);
/// The least and the most entries that one slice looks at.
const ENTRIES_PER_PURGE: (usize, usize) = (50, 2000);
/// Watchers that are checked under one hold of the hub's lock.
const WATCHERS_PER_RECHECK: usize = 1000;
/// A purge that waits for a reader ignores the reader's hold after this time.
const HOLD_TIMEOUT_MS: u64 = 30_000;

type Answer = (ReplyTo, Result<ApplyResult, RpcError>);

/// A purge that waits for readers.
struct HeldPurge {
    since_ms: u64,
    /// The hash that was being made at that time.
    hash: Option<u64>,
}

impl HeldPurge {
    /// A slow client may keep a hold for ever. A hash ends by itself, and its time grows with the store. So the purge
    /// waits for one hash without a limit.
    fn may_break_holds(&self, now_ms: u64, running_hash: Option<u64>) -> bool {
        now_ms >= self.since_ms + HOLD_TIMEOUT_MS && (self.hash.is_none() || self.hash != running_hash)
    }
}

struct StateStage {
    shared: Arc<SharedState>,
    messages: Vec<StateMessage>,
    /// Memory for the results of the next batch, and for the permits of their writes.
    spare_answers: Vec<Answer>,
    permits: Vec<Permit>,
    state: State,
    history: ReaderHistory,
    compaction: AutoCompaction,
    compactor: Compactor,
    /// The last revision that this member's auto-compaction asked for.
    auto_compacts: Option<i64>,
    leadership: Leadership,
    /// The last term in which this process has led, or 0.
    led_term: u64,
    /// Reads that wait until an index is applied, by index.
    reads: BTreeMap<LogIndex, Vec<ReadWaiter>>,
    next_scan_ms: u64,
    purge: PurgeState,
    /// How many entries the next slice of the purge looks at.
    purge_entries: usize,
    /// Compactions that are not purged yet.
    compactions: VecDeque<PendingCompaction>,
    /// The number of purged revisions when the last compaction was done.
    purged: u64,
    leaders: LeaderTracker,
    /// Since when the purge waits for a reader.
    held: Option<HeldPurge>,
    /// Checkpoints are behind, so admission paces writes.
    is_paced: bool,
}

/// How the results of a batch reach their connections.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Delivery {
    /// This thread writes them to the sockets.
    Direct,
    /// The threads of the connections write them, while this one applies the next batch.
    ByRuntime,
}

/// A compaction that is not purged yet.
struct PendingCompaction {
    revision: i64,
    since: Instant,
    source: String,
}

/// The state of the purge.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PurgeState {
    Idle,
    /// The next slice can be done now.
    Ready,
    /// The purge waits for a reader or a checkpoint. It is tried again after the next message, or after a while.
    Waiting,
}

fn new_compactor(compaction: AutoCompaction, shared: &SharedState, state: &State) -> Compactor {
    let mut compactor = Compactor::new(compaction, shared.now_ms(), revision(shared));
    let timeline = state.timeline();
    let timeline = timeline.lock().expect("a failure under this lock ends the member");
    compactor.add_past_samples(&timeline, wall_s().cast_signed());
    compactor
}

pub(crate) fn start(shared: &Arc<SharedState>, state: State) {
    let compaction = shared.cluster.settings.compaction();
    let compactor = new_compactor(compaction, shared, &state);
    let history = ReaderHistory::new(shared.reads.reader.clone());
    let stage = StateStage {
        shared: shared.clone(),
        messages: Vec::new(),
        spare_answers: Vec::new(),
        permits: Vec::new(),
        state,
        history,
        compaction,
        compactor,
        auto_compacts: None,
        leadership: Leadership::default(),
        led_term: 0,
        reads: BTreeMap::new(),
        next_scan_ms: 0,
        // An earlier run may have left a purge unfinished.
        purge: PurgeState::Ready,
        purge_entries: ENTRIES_PER_PURGE.0,
        compactions: VecDeque::new(),
        purged: 0,
        leaders: LeaderTracker::new(shared.now_ms(), shared.leaderless_timeout_ms()),
        held: None,
        is_paced: false,
    };
    shared
        .queues
        .state
        .start(Box::new(GuardedStage { name: "state", life: shared.life.clone(), stage }), NextTurn::Now);
}

impl Stage for StateStage {
    fn turn(&mut self, _: Runner) -> NextTurn {
        let mut messages = std::mem::take(&mut self.messages);
        let is_open = self.shared.queues.state.drain(&mut messages);
        if let Err(fatal) = self.handle_messages(&mut messages) {
            self.shared.life.fail(fatal);
        }
        self.messages = messages;
        if is_open && !self.shared.life.has_failed() {
            return self.next_turn();
        }
        close_followers(&self.shared);
        NextTurn::Never
    }
}

/// Ends the threads and the watchers that follow the state.
fn close_followers(shared: &SharedState) {
    shared.queues.checkpointer.close();
    shared.queues.catchup.close();
    let wakers = {
        let mut hub = shared.hub();
        hub.close();
        hub.take_wakers()
    };
    wake_all(wakers);
}

/// Returns how many entries the next slice looks at, after a slice of `entries` that took `took`. The number changes
/// in small steps, because the time of one interrupted slice says little.
fn next_slice(entries: usize, took: Duration) -> usize {
    let (min, max) = ENTRIES_PER_PURGE;
    let next = if took > PURGE_SLICE { entries / 2 } else { entries + entries / 4 };
    next.clamp(min, max)
}

fn is_small(batch: &[CommittedEntry<LocalProposal>]) -> bool {
    is_small_batch(batch.iter().map(|committed| committed.entry.data.len()))
}

fn revision(shared: &SharedState) -> i64 {
    shared.reads.reader.revision().unwrap_or_default()
}

impl StateStage {
    /// Returns when the stage has something to do, unless a message comes first.
    fn next_turn(&self) -> NextTurn {
        if self.purge == PurgeState::Ready {
            return NextTurn::Now;
        }
        let now_ms = self.shared.now_ms();
        let timers = [
            Some(self.next_scan_ms),
            self.compactor.next_ms(),
            self.leaders.next_ms(),
            self.is_paced.then_some(now_ms + PACE_INTERVAL_MS),
            self.shared.hub().next_tick_ms(),
        ];
        let due_ms = timers.into_iter().flatten().min().unwrap_or(u64::MAX);
        NextTurn::At(self.shared.clock.instant_at(due_ms.min(now_ms + IDLE.as_millis() as u64)))
    }

    fn handle_messages(&mut self, messages: &mut Vec<StateMessage>) -> Result<(), FatalError> {
        let mut entries: Vec<CommittedEntry<LocalProposal>> = Vec::new();
        for message in messages.drain(..) {
            match message {
                StateMessage::Committed(more) => append_moving(&mut entries, more),
                StateMessage::Reads(index, waiting) => self.reads.entry(index).or_default().extend(waiting),
                StateMessage::Leadership(leadership) => self.follow(leadership),
                StateMessage::Wake => {}
            }
            if self.purge == PurgeState::Waiting {
                self.purge = PurgeState::Ready;
            }
        }
        self.apply_in_batches(entries)?;
        if self.is_paced {
            let headroom = self.headroom();
            self.shared.proposer.admission.set_headroom(headroom);
        }
        self.complete_reads();
        self.timers();
        self.purge()
    }

    fn apply_in_batches(&mut self, entries: Vec<CommittedEntry<LocalProposal>>) -> Result<(), FatalError> {
        let mut rest = entries.into_iter();
        // Writing to sockets would delay the next batch, so this thread does it only for a small last one.
        while rest.len() > ENTRIES_PER_BATCH {
            self.apply_paced(rest.by_ref().take(ENTRIES_PER_BATCH).collect(), Delivery::ByRuntime)?;
        }
        // This allocates nothing if it is the only batch.
        let last: Vec<_> = rest.collect();
        if last.is_empty() {
            return Ok(());
        }
        let delivery = if is_small(&last) { Delivery::Direct } else { Delivery::ByRuntime };
        self.apply_paced(last, delivery)
    }

    /// Applies a batch, and then waits if checkpoints are far behind.
    fn apply_paced(
        &mut self,
        batch: Vec<CommittedEntry<LocalProposal>>,
        delivery: Delivery,
    ) -> Result<(), FatalError> {
        let mut rest = batch.into_iter();
        while rest.len() > 0 {
            let before = OverlayBacklog::measure(&self.shared);
            match delivery {
                Delivery::Direct => run_woken(|| self.apply(&mut rest, delivery))?,
                Delivery::ByRuntime => self.apply(&mut rest, delivery)?,
            }
            // The wait lasts for as long as the store's disk hangs, and renewals need reads too.
            self.complete_reads();
            wait_for_overlay(&self.shared, before);
        }
        Ok(())
    }

    /// Applies as many entries as fit one transaction.
    fn apply(
        &mut self,
        batch: &mut std::vec::IntoIter<CommittedEntry<LocalProposal>>,
        delivery: Delivery,
    ) -> Result<(), FatalError> {
        let started = Instant::now();
        let now_ms = self.shared.clock.ms_at(started);
        let bytes_of = |entries: &[CommittedEntry<_>]| {
            entries.iter().map(|one| one.entry.data.len() as u64).sum::<u64>()
        };
        let entries_before = batch.len();
        let bytes_before = bytes_of(batch.as_slice());
        self.shared
            .proposer
            .preloader
            .before_apply(now_ms, batch.as_slice(), || self.shared.hub().wants_old_values());
        let mut outcome =
            BatchOutcome { answers: std::mem::take(&mut self.spare_answers), ..Default::default() };
        let mut since = started;
        self.state.apply_some(self.shared.now_ms(), batch, &mut outcome, |kind, succeeded| {
            let now = Instant::now();
            let took = now.duration_since(since);
            since = now;
            self.shared.observer.request_applied(kind, succeeded, took.as_secs_f64());
        })?;
        // The replica publishes the commit index before it queues the entries up to it.
        let committed = self.shared.raft.committed.load(Ordering::Acquire);
        let applied = self.state.last_applied().index.0;
        assert!(applied <= committed, "applied {applied} passes committed {committed}");
        let before = self.shared.cluster.view();
        self.follow_cluster(&outcome);
        if outcome.auth_changed {
            self.end_watchers_without_rights();
        }
        self.shared.raft.set_applied(self.state.last_applied());
        self.shared.disk.db.raise_size();
        self.publish(&outcome.events, outcome.skipped)?;
        self.lead_if_due();
        self.follow_leases(&outcome);
        // A write that follows the answer to a compaction must find the quota waiting for its purge.
        self.begin_purges(&outcome.compactions, started);
        let ended = Instant::now();
        self.respond(&mut outcome.answers, delivery, ended);
        self.spare_answers = outcome.answers;
        let entries = entries_before - batch.len();
        let bytes = bytes_before - bytes_of(batch.as_slice());
        let headroom = self.headroom();
        self.shared.proposer.admission.applied(ended, entries, bytes, self.permits.drain(..), headroom);
        clear_for_reuse(&mut self.permits);
        for change in outcome.conf.iter().filter_map(|(_, change)| change.as_ref()) {
            self.shared.log_member_change(change, &before);
        }
        outcome.alarms.iter().for_each(|change| self.shared.log_alarm(change));
        if !outcome.conf.is_empty() {
            let conf = outcome.conf.into_iter();
            self.shared
                .queues
                .replica
                .extend(conf.map(|(index, change)| Input::ConfApplied { index, change }.into()));
        }
        self.shared.observer.applied(entries, (ended - started).as_secs_f64());
        Ok(())
    }

    /// Publishes what a batch has changed about the members, alarms and settings.
    fn follow_cluster(&mut self, outcome: &BatchOutcome<ReplyTo>) {
        let removed = || {
            let changes = outcome.conf.iter().filter_map(|(index, change)| Some((*index, change.as_ref()?)));
            changes
                .filter(|(_, change)| change.kind == ChangeKind::Remove)
                .map(|(at, change)| (LogIndex(at), MemberId(change.member_id)))
        };
        // Before any other thread can see that the members are gone.
        for (index, id) in removed() {
            self.shared.cluster.removals.applied(id, index);
        }
        if outcome.cluster_changed {
            update_cluster(&self.shared, &self.state);
            self.follow_retention();
            // The alarm that ended may have kept leases from ending.
            self.next_scan_ms = 0;
        }
        // The replica's stage notifies the others, once their removal is durable.
        for (_, id) in removed() {
            if self.shared.cluster.removals.is_durable(id) {
                self.shared.peers.notify_removed(id);
            }
        }
    }

    /// Reports the leases that a batch has changed, and wakes the requests that wait for the end of one.
    fn follow_leases(&mut self, outcome: &BatchOutcome<ReplyTo>) {
        if outcome.leases.revoked > 0 {
            self.report_leases(&outcome.events);
            self.shared.leases.revoked.notify_waiters();
            if self.shared.leases.lessor().has_backlog(self.shared.now_ms()) {
                self.next_scan_ms = 0;
            }
        }
        self.shared.observer.leases_changed(&outcome.leases);
    }

    fn begin_purges(&mut self, compactions: &[AppliedCompaction], since: Instant) {
        for compacted in compactions {
            self.shared.disk.quota.compacted();
            self.purge = PurgeState::Ready;
            let source = self.shared.compaction_source(compacted, self.auto_compacts);
            self.compactions.push_back(PendingCompaction { revision: compacted.revision, since, source });
        }
    }

    /// Checks that other threads see everything that is applied. Only then may a client hear of it.
    fn assert_published(&self) {
        let published = self.shared.raft.applied_index.load(Ordering::Relaxed);
        assert_eq!(
            published,
            self.state.last_applied().index.0,
            "the applied index is raised before an answer"
        );
    }

    /// Replaces the compactor if its setting has changed.
    fn follow_retention(&mut self) {
        let compaction = self.shared.cluster.settings.compaction();
        if compaction != self.compaction {
            self.compaction = compaction;
            self.compactor = new_compactor(compaction, &self.shared, &self.state);
        }
    }

    /// Reports the ends of leases that this member may have committed. Every member applies them, and does so again
    /// after a restart. But only the leader of the entry's term or of a later one commits it, and that member may have
    /// lost the lead by now. Around an election two members may report the same end.
    fn report_leases(&self, events: &[Arc<RevisionEvents>]) {
        let ended = self.state.ended_leases();
        let led = ended.partition_point(|lease| lease.term <= self.led_term);
        self.shared.journal.report_leases(&ended[..led], events);
    }

    /// Ends the watchers of users that have lost the right to read. This runs before the events of the same batch are
    /// sent, so a user gets no event from after the loss.
    fn end_watchers_without_rights(&self) {
        if !self.shared.options.auth.revoke_watches {
            return;
        }
        let auth = self.shared.auth.users.auth();
        let may = |owner: Option<&str>, key: &[u8], end: &[u8]| {
            auth.grants_now(owner).read(key, end).map_err(cancel_reason)
        };
        let mut from = Some(0);
        while let Some(position) = from {
            let wakers = {
                let mut hub = self.shared.hub();
                from = hub.recheck(position, WATCHERS_PER_RECHECK, &may);
                hub.take_wakers()
            };
            wake_all(wakers);
        }
    }

    /// Gives new revisions to the hub. If `skipped` is set, the revisions up to it have no events.
    fn publish(&mut self, events: &[Arc<RevisionEvents>], skipped: Option<i64>) -> Result<(), FatalError> {
        self.assert_published();
        if events.is_empty() && skipped.is_none() {
            return Ok(());
        }
        for part in publish::parts(events) {
            let mut batch = self.shared.hub().prepare(part);
            // This may wait for the disk, so the hub's lock is free meanwhile.
            match rechecking(|| batch.read(&self.history)) {
                Ok(()) => {}
                // The watchers that lack an old value lag. Catching up then reports the damage, and ends them.
                Err(HistoryError::Failed(OpError::Engine(damage))) if is_of_store(&damage) => {}
                Err(HistoryError::Failed(error)) => return Err(error.into()),
                Err(other) => {
                    return Err(FatalError::Stored { what: "pair before an event", why: other.to_string() });
                }
            }
            self.with_hub(|hub| hub.announce(&batch));
        }
        if let Some(revision) = skipped {
            self.with_hub(|hub| hub.reset(revision));
        }
        Ok(())
    }

    /// Runs a change of the hub, and wakes the tasks that it concerns.
    fn with_hub(&self, change: impl FnOnce(&mut Hub)) {
        let (wakers, lagging) = {
            let mut hub = self.shared.hub();
            change(&mut hub);
            (hub.take_wakers(), hub.wants_plan())
        };
        wake_all(wakers);
        if lagging {
            self.shared.queues.catchup.extend([()]);
        }
    }

    /// Returns what admission may still let in, if checkpoints are behind.
    fn headroom(&mut self) -> Option<u64> {
        let headroom = headroom(&self.shared);
        if self.is_paced != headroom.is_some() {
            self.is_paced = headroom.is_some();
            self.shared.disk.db.set_writers_waiting(self.is_paced);
        }
        headroom
    }

    /// Sends the results to their callers, and collects the permits of these writes.
    fn respond(&mut self, responses: &mut Vec<Answer>, delivery: Delivery, now: Instant) {
        self.assert_published();
        let mut clients: Vec<(Handle, Vec<_>)> = Vec::new();
        for (reply_to, result) in responses.drain(..) {
            match reply_to {
                ReplyTo::Client { to, permit, runtime, stopwatch } => {
                    if let Some(stopwatch) = stopwatch {
                        stopwatch.enter(RequestStage::Send, now);
                    }
                    self.permits.push(permit);
                    if delivery == Delivery::Direct {
                        // The caller may be gone.
                        to.send(result).ok();
                        continue;
                    }
                    match clients.iter_mut().find(|(known, _)| known.id() == runtime.id()) {
                        Some((_, results)) => results.push((to, result)),
                        None => clients.push((runtime, vec![(to, result)])),
                    }
                }
                ReplyTo::Compaction(revision) => {
                    if result.is_ok() || result.as_ref().err() == Some(&errors::COMPACTED) {
                        self.compactor.succeeded(self.shared.now_ms(), revision);
                        info!(revision, "completed auto compaction");
                    }
                }
                ReplyTo::Nobody => {}
            }
        }
        clear_for_reuse(responses);
        // Wakes each thread that serves clients once. That thread passes the answers on.
        for (runtime, results) in clients {
            runtime.spawn(async move {
                for (to, result) in results {
                    // The caller may be gone.
                    to.send(result).ok();
                }
            });
        }
    }

    fn complete_reads(&mut self) {
        self.assert_published();
        let index = self.state.last_applied().index;
        self.shared.raft.readable_index.store(index.0, Ordering::Release);
        while let Some(first) = self.reads.first_entry()
            && *first.key() <= index
        {
            for waiter in first.remove() {
                waiter.send(Ok(())).ok();
            }
        }
    }

    fn follow(&mut self, leadership: Leadership) {
        for event in self.leaders.follow(self.shared.now_ms(), leadership) {
            if matches!(event, LeaderEvent::Elected { .. }) {
                self.shared.leases.lessor().note_election(self.shared.now_ms());
            }
            self.shared.log_leader_event(event);
        }
        if leadership.leads {
            self.led_term = leadership.term;
        }
        let has_lost_lead = self.leadership.leads && !leadership.leads;
        self.leadership = leadership;
        if has_lost_lead {
            self.shared.leases.lessor().demote();
            self.shared.life.ready.send_replace(false);
        }
    }

    /// Lets a new leader take over the leases once it has applied everything before its term (LEASE-8). From then on
    /// a leader that is alone answers reads from what it has applied.
    fn lead_if_due(&mut self) {
        let has_applied_own_term = self.state.last_applied().term.0 == self.leadership.term;
        if !self.leadership.leads || !has_applied_own_term || *self.shared.life.ready.borrow() {
            return;
        }
        let now_ms = self.shared.now_ms();
        let mut lessor = self.shared.leases.lessor();
        lessor.credit_pauses(now_ms);
        lessor.promote(now_ms, self.shared.options.election_ms);
        drop(lessor);
        self.shared.raft.reads_alone.store(self.leadership.alone, Ordering::Release);
        self.shared.life.ready.send_replace(true);
    }

    fn timers(&mut self) {
        let now_ms = self.shared.now_ms();
        if let Some(waited_ms) = self.leaders.overdue(now_ms) {
            self.shared.log_leaderless(waited_ms);
        }
        if now_ms >= self.next_scan_ms {
            self.next_scan_ms = now_ms + SCAN_INTERVAL_MS;
            self.scan_leases(now_ms);
        }
        if self.compactor.next_ms().is_some_and(|due_ms| due_ms <= now_ms) {
            let leads = self.leadership.leads;
            if let Some(revision) = self.compactor.tick(now_ms, revision(&self.shared), leads) {
                self.auto_compacts = Some(revision);
                let command = Command::Compact(pb::CompactionRequest { revision, physical: false });
                self.shared.proposer.propose_own(command, ReplyTo::Compaction(revision));
            }
        }
        let wakers = {
            let mut hub = self.shared.hub();
            hub.tick(now_ms);
            hub.take_wakers()
        };
        wake_all(wakers);
    }

    fn scan_leases(&mut self, now_ms: u64) {
        if self.shared.auth.users.enabled() {
            let ttl_ms = self.shared.options.auth.token_ttl_ms;
            self.shared.auth.users.change_tokens(|tokens| tokens.sweep(now_ms, ttl_ms));
        }
        let waits =
            self.shared.disk.log_write.hangs() || self.shared.raft.commit_stall.load(Ordering::Relaxed) > 0;
        let is_stalled = waits && self.shared.cluster.has_peers();
        self.shared.leases.lessor().set_commits_stalled(now_ms, is_stalled);
        if is_stalled {
            return;
        }
        // While this alarm is on, entries that end leases are refused, and would only fill the log.
        let refused = self.state.cluster().alarms.has(pb::AlarmType::Corrupt);
        // The lock is held until the checkpoints are proposed, so that a renewal's entry to clear one comes after them.
        let mut lessor = self.shared.leases.lessor();
        let retry_ms = self.shared.options.request_timeout_ms();
        let expired = if refused { Vec::new() } else { lessor.expired(now_ms, retry_ms) };
        let checkpoints = lessor.checkpoints_due(now_ms, CHECKPOINTS_PER_ENTRY);
        if !expired.is_empty() {
            let end = |(id, granted_index)| (Command::LeaseEnd { id, granted_index }, ReplyTo::Nobody);
            self.shared.proposer.propose_together(expired.into_iter().map(end));
        }
        if !checkpoints.is_empty() {
            let one = |(id, remaining_ttl)| pb::LeaseCheckpoint { id, remaining_ttl };
            let checkpoints = checkpoints.into_iter().map(one).collect();
            let command = Command::LeaseCheckpoint(pb::LeaseCheckpointRequest { checkpoints });
            self.shared.proposer.propose_own(command, ReplyTo::Nobody);
        }
    }

    /// Purges one slice of what compactions left behind.
    fn purge(&mut self) -> Result<(), FatalError> {
        if self.purge == PurgeState::Idle {
            return Ok(());
        }
        // A purge that reaches the damage would stop the member, whose store is about to be replaced anyway.
        if self.shared.life.damage.is_known() && self.shared.cluster.has_peers() {
            self.purge = PurgeState::Waiting;
            return Ok(());
        }
        let now_ms = self.shared.now_ms();
        let hash = self.shared.reads.hashing.running();
        let break_holds = self.held.as_ref().is_some_and(|held| held.may_break_holds(now_ms, hash));
        let budget = PurgeBudget { entries: self.purge_entries, break_holds };
        let started = Instant::now();
        let progress = self.state.store_mut().purge_step(budget)?;
        if !matches!(progress, PurgeProgress::Held(_)) {
            self.held = None;
        }
        self.purge = match progress {
            PurgeProgress::Idle => {
                self.shared.disk.quota.purged();
                PurgeState::Idle
            }
            PurgeProgress::More => {
                let took = started.elapsed();
                self.purge_entries = next_slice(self.purge_entries, took);
                self.shared.observer.purge_slice(took.as_secs_f64());
                PurgeState::Ready
            }
            PurgeProgress::Done(revision) => {
                self.shared.observer.purge_slice(started.elapsed().as_secs_f64());
                self.shared.reads.purged.send_replace(revision);
                self.log_purged(revision);
                PurgeState::Ready
            }
            PurgeProgress::Held(_) => {
                self.held.get_or_insert(HeldPurge { since_ms: now_ms, hash });
                PurgeState::Waiting
            }
            // The checkpointer chooses the pace, and sends a message when it has got further.
            PurgeProgress::AwaitsCheckpoint => PurgeState::Waiting,
        };
        Ok(())
    }

    /// Reports the compactions up to this revision, whose purge is done.
    fn log_purged(&mut self, revision: i64) {
        while let Some(done) = self.compactions.pop_front_if(|done| done.revision <= revision) {
            let purged = self.shared.reads.reader.counts().purged;
            let entries = purged - self.purged;
            self.purged = purged;
            let took = done.since.elapsed();
            self.shared.observer.compacted(took.as_secs_f64());
            let text = format!("compacted to revision {}", done.revision);
            self.shared.journal.record(EventKind::Compaction, &text);
            info!(
                "compact-revision" = done.revision,
                entries,
                took = format_duration(took),
                "asked-by" = done.source,
                "finished scheduled compaction"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_purge_outwaits_the_hash_that_it_met_and_no_later_one() {
        let (late_ms, held) = (100 * HOLD_TIMEOUT_MS, |hash| HeldPurge { since_ms: 0, hash });
        assert!(!held(None).may_break_holds(HOLD_TIMEOUT_MS - 1, None));
        assert!(!held(Some(7)).may_break_holds(late_ms, Some(7)));
        for (met, running) in [(None, None), (None, Some(7)), (Some(7), None), (Some(7), Some(8))] {
            assert!(held(met).may_break_holds(late_ms, running), "{met:?}, {running:?}");
        }
    }

    #[test]
    fn a_slice_of_a_purge_settles_at_what_its_time_allows() {
        for (each_ns, least, most) in [(100, 1000, 2000), (1_000, 90, 250), (100_000, 50, 50)] {
            let mut entries = 1000;
            for round in 0..100 {
                entries = next_slice(entries, Duration::from_nanos(each_ns * entries as u64));
                assert!(round < 20 || (least..=most).contains(&entries), "{entries} at {each_ns} ns each");
            }
        }
    }
}
