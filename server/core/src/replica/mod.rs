// SPDX-License-Identifier: Apache-2.0
//! The replica: Raft and the Raft log as a state machine with inputs and effects.
//!
//! Owns      raft-rs's node, the proposals that are not committed yet, and the reads that wait for an index.
//! Holds     1. the replica releases an entry as committed only after it is durable here (I1 of the engine);
//!           2. a message leaves before our own sync only if its term is durable here;
//!           3. raft-rs never sees a message from a peer that could end the process;
//!           4. a member does not campaign while its own WAL is being written;
//!           5. other members learn that a change of the membership is committed only after this is recorded here;
//!           6. Raft's applied index never passes a change of the membership that the host has not reported.
//! Never     applies entries, reads a clock, uses unseeded random numbers, or waits for a write. To compare a commit
//!           mark, it reads one entry on the spot.

mod backlog;
mod commit_marks;
pub mod conf;
mod election;
mod failover;
mod fetch;
pub(crate) mod health;
pub(crate) mod input;
#[cfg(feature = "mutants")]
mod invariants;
mod io;
pub mod log;
mod membership;
pub mod message;
mod proposal_buffer;
mod proposals;
mod proposing;
mod read_shortcut;
mod reads;
mod receiving;
mod sending;

use crate::{EntryId, MemberId, Term, buffers::clear_for_reuse, mutants::planted};
use backlog::ApplyBacklog;
use bytes::Bytes;
use cairn_proto::errors;
use commit_marks::CommitMarks;
use conf::ConfChange;
use election::ElectionBackoff;
use failover::Failover;
use fetch::EntryFetcher;
pub use fetch::LogRead;
use health::HealthMonitor;
pub use health::{HandoverReason, Health, HostStatus};
pub use io::{CommittedEntry, Effects, Leadership, Proposal, ReplicaError};
use log::{EntryKind, LogEntry, LogStorage, Promise, RaftLog, from_raft};
use message::{MessageKind, PeerEntry, PeerMessage, gather};
use proposal_buffer::ProposalBuffer;
use proposals::PendingProposals;
use raft::{
    Config, RawNode, StateRole,
    eraftpb::{self, Message},
};
use reads::PendingReads;
use sending::SendWindow;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

pub use input::Input;

/// The maximum number of appends on their way to one follower (RT-1).
const MESSAGES_IN_FLIGHT: usize = 512;
/// The maximum number of bytes of entries in each append, which has at least one entry. Appends from the same turn
/// still leave as one message (see `message::gather`).
const BYTES_PER_APPEND: usize = 32 << 10;
/// The maximum number of bytes of committed entries that are released at once.
const COMMITTED_BYTES_MAX: u64 = 4 << 20;

/// The settings and the recovered state for a new replica.
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    pub id: u64,
    pub election_ticks: usize,
    pub heartbeat_ticks: usize,
    pub pre_vote: bool,
    /// Voters that lose their leader campaign one after the other, in the order of their ids. Without this, the
    /// random timeouts decide.
    pub staggered: bool,
    /// The seed for election timeouts.
    pub seed: u64,
    /// Distinguishes the read contexts of this boot from those of an earlier one.
    pub boot_nonce: u64,
    /// How long a proposal or a read waits for a leader's answer (RT-5).
    pub request_timeout_ms: u64,
    /// The last applied entry, and the voters and learners at that entry.
    pub applied: u64,
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
    /// The newest recorded term, vote and commit.
    pub promise: Promise,
}

/// Why a replica cannot start. Raft would panic or corrupt data.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaStartError {
    #[error("the log ends at entry {last}, but entry {known} is known to be committed: entries were lost")]
    EntriesLost { last: u64, known: u64 },
    #[error("the log begins at entry {first}, but only {applied} entries are applied")]
    Gap { first: u64, applied: u64 },
    #[error("raft: {0}")]
    Raft(String),
}

/// A Ready with records that are not durable yet.
struct InSync {
    ready: u64,
    batch: u64,
    term: u64,
    commit: u64,
    /// Messages to send once the records are durable.
    held: Vec<PeerMessage>,
}

/// One member's part of Raft: inputs go in, effects come out.
pub struct Replica<W, R> {
    node: RawNode<LogStorage>,
    log: Arc<dyn RaftLog>,
    seed: u64,
    draws: u64,
    /// The term, role and leader for which the timeout was drawn.
    drawn_for: Option<(u64, StateRole, u64)>,
    staggered: bool,
    election_ticks: usize,
    timeout: usize,
    timeout_ms: u64,
    backoff: ElectionBackoff,
    failover: Option<Failover>,
    health: HealthMonitor,
    /// Why this member has begun a leadership transfer, until the host has taken the reason.
    handover: Option<HandoverReason>,
    proposals: PendingProposals<W>,
    gathered: ProposalBuffer<W>,
    /// Proposals may wait in `gathered` for the commit of the entries before them.
    is_gathering: bool,
    in_sync: VecDeque<InSync>,
    backlog: ApplyBacklog<W>,
    /// Memory for the entries of the next Ready.
    spare_entries: Vec<LogEntry>,
    durable_term: u64,
    /// The newest promise in the WAL, which may not be durable yet.
    recorded: Promise,
    /// The commit index in the newest durable record.
    durable_commit: u64,
    /// The highest commit index that a leader reported since the start.
    announced_commit: u64,
    /// The entry that removed this member, once it is applied.
    leaving: Option<u64>,
    /// The newest change of the membership that is committed, as far as this member knows.
    change_committed: u64,
    reads: PendingReads<R>,
    /// The newest term in which this member has seen the leader commit an entry.
    readable_term: u64,
    leadership: Leadership,
    /// The last index of the Raft log when this member became the only one in this run. Until then, lost members may
    /// have shown clients entries up to there.
    alone_after: u64,
    was_alone: bool,
    /// The last known leader, and its term.
    led_by: Option<(MemberId, Term)>,
    /// A message could not reach the leader, and the leader has sent nothing since.
    leader_unreachable: bool,
    applied: u64,
    /// The highest index that the host has reported as applied. It may be ahead of `applied` (invariant 6).
    reported_applied: u64,
    /// The indexes of the released changes of the membership whose results the host has not reported yet.
    unreported_changes: VecDeque<u64>,
    /// A sole voter campaigns as soon as this index is applied.
    campaign_at: Option<u64>,
    /// The leader may not know how far our Raft log reaches, for example after a snapshot. This member then reports it
    /// with each heartbeat until the leader sends entries.
    announcing: bool,
    marks: CommitMarks,
    /// The index of the last acknowledgement of an append, and the term in which it was made.
    acknowledged: Option<EntryId>,
    /// Peers that are being sent a snapshot. Once a peer has it, the number is the ticks that remain for its first
    /// answer.
    sending: BTreeMap<u64, Option<usize>>,
    /// The appends on their way to each follower.
    windows: BTreeMap<u64, SendWindow>,
    /// A snapshot is being installed. This replica does nothing more.
    installing: bool,
    /// The host's Unix time, and the time and the term of the last stamp in the Raft log.
    second: Option<i64>,
    stamped: Option<(i64, Term)>,
    /// What the clock said before it went back, until the Raft log has that.
    second_before_step: Option<i64>,
}

impl<W, R> Replica<W, R> {
    /// Starts Raft over a newly opened WAL.
    ///
    /// # Errors
    /// If the WAL does not fit the state.
    pub fn new(config: ReplicaConfig, log: Arc<dyn RaftLog>) -> Result<Replica<W, R>, ReplicaStartError> {
        let mut promise = config.promise;
        // A new commit index alone causes no write, so the store may be ahead of the recorded one. What it has applied
        // was committed.
        if !planted("commit-behind-applied-at-open") {
            promise.commit = promise.commit.max(config.applied);
        }
        let first = log.first_index();
        let last = log.last_index();
        if promise.commit > last {
            return Err(ReplicaStartError::EntriesLost { last, known: promise.commit });
        }
        if first > config.applied + 1 {
            return Err(ReplicaStartError::Gap { first, applied: config.applied });
        }
        let storage = LogStorage::new(log.clone(), promise, config.voters, config.learners);
        let raft_config = Config {
            id: config.id,
            election_tick: config.election_ticks,
            heartbeat_tick: config.heartbeat_ticks,
            applied: config.applied,
            max_size_per_msg: BYTES_PER_APPEND as u64,
            max_inflight_msgs: MESSAGES_IN_FLIGHT,
            check_quorum: true,
            pre_vote: config.pre_vote,
            max_committed_size_per_ready: COMMITTED_BYTES_MAX,
            ..Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let node = RawNode::new(&raft_config, storage, &logger)
            .map_err(|e| ReplicaStartError::Raft(e.to_string()))?;
        let mut replica = Replica {
            node,
            log,
            seed: config.seed,
            draws: 0,
            drawn_for: None,
            staggered: config.staggered,
            election_ticks: config.election_ticks,
            timeout: config.election_ticks,
            timeout_ms: config.request_timeout_ms,
            backoff: ElectionBackoff::default(),
            failover: None,
            health: HealthMonitor::new(config.election_ticks),
            handover: None,
            proposals: PendingProposals::new(config.election_ticks),
            gathered: ProposalBuffer::default(),
            is_gathering: true,
            in_sync: VecDeque::new(),
            backlog: ApplyBacklog::new(),
            spare_entries: Vec::new(),
            durable_term: promise.term,
            recorded: promise,
            durable_commit: promise.commit,
            announced_commit: 0,
            leaving: None,
            change_committed: 0,
            reads: PendingReads::new(config.boot_nonce),
            readable_term: 0,
            leadership: Leadership { term: promise.term, ..Leadership::default() },
            alone_after: 0,
            was_alone: true,
            led_by: None,
            leader_unreachable: false,
            applied: config.applied,
            reported_applied: config.applied,
            unreported_changes: VecDeque::new(),
            campaign_at: Some(promise.commit),
            announcing: true,
            marks: CommitMarks::default(),
            acknowledged: None,
            sending: BTreeMap::new(),
            windows: BTreeMap::new(),
            installing: false,
            second: None,
            stamped: None,
            second_before_step: None,
        };
        replica.keep_timeout();
        Ok(replica)
    }

    /// Makes the replica pass reads of old entries for followers to `spawn`. The host runs each on another thread,
    /// and then calls [`Replica::settle`].
    pub fn read_log_in_background(&mut self, spawn: impl Fn(LogRead) + Send + 'static) {
        self.node.mut_store().fetcher = Some(EntryFetcher::new(Box::new(spawn)).into());
    }

    /// Sets whether a leader holds proposals back until the entries before them are committed. At first it does.
    pub fn set_gathering(&mut self, is_on: bool) {
        self.is_gathering = is_on;
    }

    /// Sets the Unix time that this member writes into the Raft log while it leads. See [`crate::timeline`].
    pub fn set_time(&mut self, second: i64) {
        let before = self.second.replace(second);
        if self.leads() && before.is_some_and(|before| before > second) {
            self.second_before_step = self.second_before_step.max(before);
        }
    }

    pub fn leadership(&self) -> Leadership {
        self.leadership
    }

    /// Returns the highest index that this member knows to be committed.
    pub fn committed(&self) -> u64 {
        self.node.raft.raft_log.committed
    }

    /// Returns the commit index that this member would still know after a restart.
    pub fn durable_commit(&self) -> u64 {
        self.durable_commit
    }

    /// Returns the last entry that the state has applied, as far as the replica knows. It still reads later entries
    /// from the WAL.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Returns the number of proposals that are neither committed nor refused.
    pub fn proposals(&self) -> usize {
        self.proposals.len() + self.gathered.own.len()
    }

    /// Returns the latest time for the next call of [`Replica::settle`], or `None` if nothing is due.
    pub fn due_ms(&self) -> Option<u64> {
        let accepts_proposals = self.leads() && !self.hands_over();
        if accepts_proposals {
            self.gathered.due_ms()
        } else {
            self.failover.as_ref().map(|failover| failover.due_ms)
        }
    }

    /// On the leader, returns each voter and learner with the last entry that it is known to have.
    pub fn progress(&self) -> impl Iterator<Item = (u64, u64)> {
        let peers = if self.leads() { Some(self.node.raft.prs().iter()) } else { None };
        peers.into_iter().flatten().map(|(id, progress)| (*id, progress.matched))
    }

    /// Refuses everything that waits, because the member stops.
    pub fn drain(&mut self, effects: &mut Effects<W, R>) {
        self.proposals.drain(&mut effects.refused);
        effects.refused.extend(self.backlog.drain().map(|carried| (carried, errors::STOPPED)));
        let gathered = std::mem::take(&mut self.gathered).own.into_iter();
        effects.refused.extend(gathered.map(|proposal| (proposal.carried, crate::RETRY_ELSEWHERE)));
        let reads = self.reads.drain().into_iter();
        effects.refused_reads.extend(reads.map(|read| (read, errors::STOPPED)));
    }

    /// Ends a turn of inputs. The caller performs the effects.
    pub fn settle(&mut self, now_ms: u64, effects: &mut Effects<W, R>) {
        if self.installing {
            return;
        }
        while let Some(append) = self.node.mut_store().fetcher.as_mut().and_then(|f| f.get_mut().take_ready())
        {
            self.node.on_entries_fetched(append);
        }
        if let Err(error) = self.backlog.refill(self.reported_applied, &*self.log, &mut effects.committed) {
            effects.failed = Some(error.into());
            return;
        }
        self.campaign_early(now_ms);
        // The last two steps can give Raft new work, which the steps before them must handle in this turn.
        loop {
            self.campaign_if_alone();
            self.leave(effects);
            self.stamp_clock_step(effects);
            self.propose_waiting(now_ms, effects);
            self.propose_change(effects);
            self.propose_gathered(now_ms, effects);
            self.handle_readies(effects);
            self.note_behind(effects);
            let has_proposed = self.note_leadership(now_ms, effects);
            let has_requested = self.continue_reads(now_ms);
            let has_more_work = has_proposed || has_requested;
            if !has_more_work || effects.failed.is_some() {
                break;
            }
        }
        self.withhold_from_diverged_peers(&mut effects.messages);
        gather(&mut effects.messages);
        self.add_commit_mark(&mut effects.messages);
        #[cfg(feature = "mutants")]
        self.assert_invariants(effects);
    }

    /// Returns whether everything in Raft's log is durable here.
    fn is_persisted(&self) -> bool {
        self.node.raft.raft_log.persisted >= self.node.raft.raft_log.last_index()
    }

    fn leads(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    fn on_tick(&mut self, now_ms: u64, effects: &mut Effects<W, R>) {
        // This must happen before Raft's own tick. That tick may end the leadership while this member's own proposals
        // are still in `gathered`.
        if !self.leads() {
            self.gathered.expire(now_ms, self.timeout_ms);
        }
        self.tick_raft();
        self.tick_health(effects);
        let mut late = Vec::new();
        let is_slow = self.reads.tick(now_ms, self.timeout_ms, &mut late);
        effects.slow_reads += u64::from(is_slow);
        effects.refused_reads.extend(late.into_iter().map(|read| (read, errors::TIMEOUT)));
        let has_leader = self.reachable_leader().is_some();
        self.proposals.tick(now_ms, self.timeout_ms, has_leader, &mut effects.refused);
        self.expire_installed_snapshots();
        self.request_read_index(now_ms);
    }

    /// Skips ticks while there is no leader. Nothing else counts ticks at that time.
    fn on_fast_forward(&mut self, ticks: usize) {
        if self.node.raft.leader_id == 0 && self.is_persisted() {
            for _ in 0..ticks {
                self.node.tick();
            }
        }
    }

    /// Starts one round for all reads that wait at this moment.
    fn on_read(&mut self, now_ms: u64, reads: Vec<R>) {
        self.reads.push(now_ms, reads);
        self.request_read_index(now_ms);
    }

    /// Requests an index for the reads that had to wait for a round, or for the leader's first commit: until then a
    /// leader drops all requests (RT-3). Returns whether it made a request.
    fn continue_reads(&mut self, now_ms: u64) -> bool {
        let raft = &self.node.raft;
        let has_become_readable =
            self.readable_term < raft.term && raft.leader_id != 0 && raft.commit_to_current_term();
        if has_become_readable {
            self.readable_term = raft.term;
            self.backoff = ElectionBackoff::default();
            self.reads.repeat();
        }
        self.request_read_index(now_ms)
    }

    /// Returns whether it made a request.
    fn request_read_index(&mut self, now_ms: u64) -> bool {
        let Some(context) = self.reads.begin(now_ms) else { return false };
        self.node.read_index(context);
        self.add_term_to_read_request();
        true
    }

    fn on_durable(&mut self, batch: u64, effects: &mut Effects<W, R>) {
        let mut ready = None;
        while let Some(done) = self.in_sync.pop_front_if(|front| front.batch <= batch) {
            self.durable_term = self.durable_term.max(done.term);
            self.durable_commit = self.durable_commit.max(done.commit);
            effects.messages.extend(done.held);
            ready = ready.max(Some(done.ready));
        }
        if let Some(ready) = ready {
            self.node.on_persist_ready(ready);
        }
    }

    /// The host may report an index before the changes of the membership up to it. Raft would then campaign among the
    /// old voters, and a former sole voter would elect itself beside the leader of the others.
    fn on_applied(&mut self, reported: u64) {
        self.reported_applied = self.reported_applied.max(reported);
        self.applied = self.applied.max(self.before_unreported_change(self.reported_applied));
        self.advance_raft_applied(self.applied);
    }

    fn before_unreported_change(&self, index: u64) -> u64 {
        self.unreported_changes.front().map_or(index, |change| index.min(change - 1))
    }

    /// Before each campaign, raft-rs reads all entries after its applied index, to look for a change of the membership.
    /// The backlog has no bound, so its entries count as applied up to such a change.
    fn advance_raft_applied(&mut self, index: u64) {
        let index = self.before_unreported_change(index.max(self.backlog.last_withheld().unwrap_or(0)));
        if index > self.node.raft.raft_log.applied {
            self.node.advance_apply_to(index);
        }
    }

    fn campaign_if_alone(&mut self) {
        if self.campaign_at.is_none_or(|at| at > self.applied) {
            return;
        }
        if !self.alone() {
            self.campaign_at = None;
        } else if self.node.raft.promotable() && self.is_persisted() {
            self.campaign_at = None;
            self.node.campaign().expect("Raft takes its own message");
        }
    }

    fn alone(&self) -> bool {
        let voters = self.node.raft.prs().conf().voters().ids();
        voters.len() == 1 && voters.contains(self.node.raft.id)
    }

    fn handle_readies(&mut self, effects: &mut Effects<W, R>) {
        loop {
            self.limit_appends();
            if !self.node.has_ready() {
                break;
            }
            let mut ready = self.node.ready();
            // After a failed read of the log, the Ready may lack entries. So nothing of it may be used.
            if let Some(error) = self.node.raft.store().take_failure() {
                effects.failed = Some(error.into());
                return;
            }
            for state in ready.take_read_states() {
                if let Some(reads) = self.reads.on_response(&state.request_ctx) {
                    effects.reads.push((state.index, reads));
                }
            }
            let committed = ready.take_committed_entries();
            self.hand_out(committed, effects);
            let is_recorded = self.persist(ready, effects);
            if !is_recorded {
                return;
            }
        }
        // A follower learns of a committed change from its state, without a Ready (invariant 5).
        if self.owes_commit(self.recorded.commit) {
            self.record(&[], 0, Vec::new(), effects);
        }
    }

    /// Appends entries, with the current term, vote and commit index. Returns false if the WAL accepts no more records.
    fn record(
        &mut self,
        entries: &[LogEntry],
        ready: u64,
        held: Vec<PeerMessage>,
        effects: &mut Effects<W, R>,
    ) -> bool {
        let hs = self.node.raft.hard_state();
        let vote = if planted("vote-forgotten") { 0 } else { hs.vote };
        let promise = Promise { term: hs.term, vote, commit: hs.commit };
        let batch = match self.log.append(entries, Some(promise)) {
            Ok(batch) => batch,
            Err(error) => {
                effects.failed = Some(error.into());
                return false;
            }
        };
        self.recorded = promise;
        self.in_sync.push_back(InSync { ready, batch, term: hs.term, commit: hs.commit, held });
        effects.sync = true;
        true
    }

    /// Appends the records of a Ready. Its messages leave now, or once the records are durable. Returns false if the
    /// WAL accepts no more records.
    fn persist(&mut self, mut ready: raft::Ready, effects: &mut Effects<W, R>) -> bool {
        let of_peers = |messages: Vec<Message>| messages.into_iter().map(PeerMessage::from_raft);
        let mut at_once: Vec<_> = of_peers(ready.take_messages()).collect();
        let mut held: Vec<_> = of_peers(ready.take_persisted_messages()).collect();
        self.note_change();
        if self.must_hold_messages() {
            held.append(&mut at_once);
        }
        if !self.in_sync.is_empty() || ready.must_sync() {
            // It promises nothing about the log. Behind a slow sync, it would make the leader doubt its quorum.
            let is_sign_of_life = |message: &mut PeerMessage| {
                message.kind == MessageKind::HeartbeatResponse as i32 && message.term <= self.durable_term
            };
            at_once.extend(held.extract_if(.., is_sign_of_life));
        }
        #[cfg(feature = "mutants")]
        self.send_early_if_planted(&mut at_once, &mut held);
        effects.messages.append(&mut at_once);
        let number = ready.number();
        if ready.must_sync() || self.owes_commit(self.recorded.commit) {
            // A new commit index alone causes no write. It is recorded here together with other data, as evidence for
            // recovery.
            let mut entries = std::mem::take(&mut self.spare_entries);
            entries.extend(ready.take_entries().into_iter().map(from_raft));
            let is_recorded = self.record(&entries, number, held, effects);
            clear_for_reuse(&mut entries);
            self.spare_entries = entries;
            if !is_recorded {
                return false;
            }
        } else if let Some(last) = self.in_sync.back_mut() {
            // This Ready has no records, but its messages may rely on earlier ones that are not durable yet.
            last.ready = number;
            last.held.append(&mut held);
        } else {
            effects.messages.append(&mut held);
        }
        // Raft now takes its term and vote for recorded. A member that forgot them could vote twice in one term.
        let raft = &self.node.raft;
        assert_eq!(self.recorded.term, raft.term, "the log has the member's term");
        assert_eq!(self.recorded.vote, raft.vote, "the log has the member's vote");
        self.node.advance_append_async(ready);
        self.advance_raft_applied(self.applied);
        if self.in_sync.is_empty() {
            self.node.on_persist_ready(number);
        }
        true
    }

    /// Returns whether all messages must wait for the next sync (invariants 2 and 5).
    fn must_hold_messages(&self) -> bool {
        let has_new_term =
            self.node.raft.term > self.durable_term && !planted("messages-before-their-term-is-durable");
        has_new_term || self.owes_commit(self.durable_commit)
    }

    fn hand_out(&mut self, committed: Vec<eraftpb::Entry>, effects: &mut Effects<W, R>) {
        if let Some(last) = committed.last() {
            let persisted = self.node.raft.raft_log.persisted;
            assert!(last.index <= persisted, "entry {} is released before its sync", last.index);
        }
        effects.committed.reserve(committed.len());
        for entry in committed {
            let entry = from_raft(entry);
            if entry.kind != EntryKind::Normal {
                self.unreported_changes.push_back(entry.index);
            }
            let carried = self.proposals.committed(&entry, &mut effects.refused);
            self.backlog.add(CommittedEntry { entry, carried }, &mut effects.committed);
        }
    }

    /// Handles a change of leadership. Returns true if it proposed something that the caller must process.
    fn note_leadership(&mut self, now_ms: u64, effects: &mut Effects<W, R>) -> bool {
        let now = self.observe_leadership();
        let before = self.leadership;
        if now == before {
            return false;
        }
        self.leadership = now;
        effects.leadership = Some(now);
        self.leader_unreachable = false;
        self.marks = CommitMarks::new(self.node.raft.raft_log.last_index());
        self.health.on_leadership(now.leads);
        self.backoff.elections += u32::from(now.term > before.term);

        let has_leader = now.leader != 0;
        let follows = has_leader && !now.leads;
        if planted("proposed-again-to-the-next-leader") && follows {
            let entry = |data: &Bytes| PeerEntry { data: data.clone(), ..Default::default() };
            let entries: Vec<PeerEntry> = self.proposals.forwarded().map(entry).collect();
            if !entries.is_empty() {
                self.hand_on(now.leader, entries, 0, effects);
            }
        }
        // Without a leader, reads wait for one as long as their timeout allows (KV-25).
        if has_leader {
            self.abort_reads_of_earlier_leader(now, effects);
        }

        let mut retries = Vec::new();
        if before.leads && !now.leads {
            retries.append(&mut self.proposals.deposed(now_ms));
            retries.append(&mut self.gathered.own);
        }
        if now.leads {
            let last = self.node.raft.raft_log.last_index();
            self.proposals.elected(last, &mut effects.refused);
        }
        if follows {
            self.hand_on_gathered(effects);
            self.hand_on_changes(now.leader, effects);
        }
        let can_propose_waiting = has_leader && self.proposals.has_leaderless();
        let proposes = !retries.is_empty() || can_propose_waiting;
        self.on_propose(now_ms, retries, effects);
        proposes
    }

    /// Returns the leadership as Raft has it now. Notes where the Raft log ends if this member has just become the only
    /// one.
    fn observe_leadership(&mut self) -> Leadership {
        let raft = &self.node.raft;
        let is_only_member = self.alone() && raft.prs().conf().learners().is_empty();
        if is_only_member && !self.was_alone {
            self.alone_after = raft.raft_log.last_index();
        }
        self.was_alone = is_only_member;
        Leadership {
            term: raft.term,
            leader: raft.leader_id,
            leads: self.leads(),
            alone: is_only_member && self.applied >= self.alone_after,
        }
    }

    fn abort_reads_of_earlier_leader(&mut self, now: Leadership, effects: &mut Effects<W, R>) {
        let leader = (MemberId(now.leader), Term(now.term));
        let has_changed = self.led_by.is_some_and(|before| before != leader);
        self.led_by = Some(leader);
        if has_changed {
            let aborted = self.reads.abort();
            effects.refused_reads.extend(aborted.map(|read| (read, errors::LEADER_CHANGED)));
        }
    }

    /// Forwards the changes of the membership that other members sent here while this one led.
    fn hand_on_changes(&mut self, leader: u64, effects: &mut Effects<W, R>) {
        let entry = |data| PeerEntry { kind: EntryKind::ConfChangeV2 as i32, data, ..Default::default() };
        let orphans: Vec<PeerEntry> = self.proposals.take_changes_of_others().map(entry).collect();
        if !orphans.is_empty() {
            self.hand_on(leader, orphans, 1, effects);
        }
    }
}

/// Returns the first entries of a new cluster: one change of the membership for each initial member, and the promise
/// that they are committed. Every initial member makes the same entries.
pub fn bootstrap_entries(changes: &[ConfChange]) -> (Vec<LogEntry>, Promise) {
    let entry = |(at, change): (usize, &ConfChange)| LogEntry {
        index: at as u64 + 1,
        term: 1,
        kind: EntryKind::ConfChangeV2,
        data: change.encode(),
    };
    let entries: Vec<LogEntry> = changes.iter().enumerate().map(entry).collect();
    let commit = entries.len() as u64;
    (entries, Promise { term: 1, vote: 0, commit })
}
