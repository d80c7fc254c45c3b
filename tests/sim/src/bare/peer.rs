// SPDX-License-Identifier: Apache-2.0
//! One replica with its log in memory, and a state that consists only of the membership.
//!
//! Scripted tests, seeded runs and the fuzz target all drive this type. They decide when it syncs, applies and
//! receives, and what becomes of its messages.

use super::log::MemLog;
use cairn_core::{
    Command,
    replica::{
        CommittedEntry, Effects, Input, Proposal, Replica, ReplicaConfig, ReplicaStartError,
        bootstrap_entries,
        conf::{BadChange, ChangeKind, ConfChange},
        log::{EntryKind, LogEntry},
    },
    state::members::Members,
};
use cairn_proto::{
    etcdserverpb::CompactionRequest,
    membershippb::{Member, RaftAttributes},
};
use std::{collections::VecDeque, sync::Arc};

pub const TICK_MS: u64 = 100;
pub const ELECTION_TICKS: u64 = 10;
const REQUEST_TIMEOUT_MS: u64 = 7_000;

/// The state of a replica: its last applied entry, and the members.
#[derive(Clone, Default)]
pub struct AppliedState {
    pub index: u64,
    pub term: u64,
    pub members: Members,
}

/// Why a committed entry cannot be applied.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    #[error("entry {index} is applied after {applied}")]
    OutOfOrder { index: u64, applied: u64 },
    #[error(transparent)]
    BadChange(#[from] BadChange),
}

/// Sees each input before the replica does.
pub type Observer<W, R> = Box<dyn FnMut(&Input<W, R>)>;

/// A replica and its host. The host keeps a `W` with each proposal, and an `R` with each read.
pub struct Peer<W, R> {
    pub id: u64,
    pub log: Arc<MemLog>,
    /// `None` before the first boot, and after a crash.
    pub(super) replica: Option<Box<Replica<W, R>>>,
    pub effects: Effects<W, R>,
    pub state: AppliedState,
    /// The state that a boot restores.
    pub saved: AppliedState,
    /// The entries that [`Peer::apply_released`] has applied.
    pub applied: Vec<CommittedEntry<W>>,
    /// The reads that may be answered, each after the index that it needs.
    pub reads: Vec<(u64, R)>,
    /// The refused proposals and reads, each with the text of its error.
    pub refused: Vec<(W, &'static str)>,
    pub refused_reads: Vec<(R, &'static str)>,
    /// Until this time, the disk does nothing.
    pub hung_until_ms: u64,
    pub observer: Option<Observer<W, R>>,
    /// The entries that a seeded run has taken from the effects, and not applied yet.
    pub(super) committed: VecDeque<CommittedEntry<W>>,
    /// The newest durable batch of this boot that the replica has not heard of yet.
    pub(super) durable: Option<u64>,
    /// The member was removed, and never boots again.
    pub(super) gone: bool,
}

/// Returns a change of the membership that the state accepts if it fits the members.
pub fn change_of(kind: ChangeKind, id: u64, request_id: u64) -> ConfChange {
    let attributes = RaftAttributes { peer_urls: vec![format!("http://{id}")], is_learner: false };
    let member = Member { id, raft_attributes: Some(attributes), member_attributes: None };
    let brings = matches!(kind, ChangeKind::AddVoter | ChangeKind::AddLearner);
    ConfChange {
        request_id,
        kind,
        member_id: id,
        cluster_id: 5,
        member: brings.then_some(member),
        learners_max: 2,
    }
}

pub fn change_proposal<W>(change: &ConfChange, carried: W) -> Proposal<W> {
    let data = change.encode();
    Proposal { id: change.request_id, kind: EntryKind::ConfChangeV2, leader_only: false, data, carried }
}

/// Returns a small write whose bytes differ from those of every other `id`.
pub fn write_proposal<W>(id: u64, carried: W) -> Proposal<W> {
    let data = Command::Compact(CompactionRequest { revision: id as i64, physical: false }).encode(id);
    Proposal { id, kind: EntryKind::Normal, leader_only: false, data, carried }
}

impl<W, R> Peer<W, R> {
    /// Makes a peer that has not booted yet.
    pub fn new(id: u64, log: Arc<MemLog>) -> Peer<W, R> {
        Peer {
            id,
            log,
            replica: None,
            effects: Effects::default(),
            state: AppliedState::default(),
            saved: AppliedState::default(),
            applied: Vec::new(),
            reads: Vec::new(),
            refused: Vec::new(),
            refused_reads: Vec::new(),
            hung_until_ms: 0,
            observer: None,
            committed: VecDeque::new(),
            durable: None,
            gone: false,
        }
    }

    /// Makes one of the members 1 to `founders` of a new cluster. It has not booted yet.
    pub fn founder(id: u64, founders: u64) -> Peer<W, R> {
        let changes = Vec::from_iter((1..=founders).map(|id| change_of(ChangeKind::AddVoter, id, 0)));
        let (entries, promise) = bootstrap_entries(&changes);
        Peer::new(id, Arc::new(MemLog::new(&entries, promise)))
    }

    /// Returns the configuration that fits the log and the saved state.
    pub fn config(&self) -> ReplicaConfig {
        let (mut voters, learners) = self.saved.members.voters_and_learners();
        if self.saved.members.is_removed(self.id) {
            voters.push(self.id);
        }
        ReplicaConfig {
            id: self.id,
            election_ticks: ELECTION_TICKS as usize,
            heartbeat_ticks: 1,
            pre_vote: true,
            staggered: true,
            seed: self.id,
            boot_nonce: self.id,
            request_timeout_ms: REQUEST_TIMEOUT_MS,
            applied: self.saved.index,
            voters,
            learners,
            promise: self.log.promise(),
        }
    }

    /// Makes a new replica over the log and the saved state.
    ///
    /// # Errors
    /// If the replica refuses them.
    pub fn boot(&mut self, config: ReplicaConfig) -> Result<(), ReplicaStartError> {
        self.state = self.saved.clone();
        self.effects = Effects::default();
        self.committed.clear();
        self.durable = None;
        self.replica = Some(Box::new(Replica::new(config, self.log.clone())?));
        Ok(())
    }

    /// Boots with [`Peer::config`], and gives the replica its first turn.
    pub fn start(&mut self, now_ms: u64) {
        self.boot(self.config()).expect("the log fits the saved state");
        self.step(now_ms, Input::Applied { index: self.saved.index });
    }

    pub fn replica(&self) -> &Replica<W, R> {
        self.replica.as_ref().expect("it runs")
    }

    pub fn replica_mut(&mut self) -> &mut Replica<W, R> {
        self.replica.as_mut().expect("it runs")
    }

    /// Returns whether the replica runs and leads.
    pub fn leads(&self) -> bool {
        self.replica.as_ref().is_some_and(|replica| replica.leadership().leads)
    }

    /// Processes one of several inputs of a turn, which [`Peer::settle`] ends.
    pub fn take_in(&mut self, now_ms: u64, input: Input<W, R>) {
        if let Some(observer) = &mut self.observer {
            observer(&input);
        }
        self.replica.as_mut().expect("it runs").handle_input(now_ms, input, &mut self.effects);
    }

    pub fn settle(&mut self, now_ms: u64) {
        self.replica.as_mut().expect("it runs").settle(now_ms, &mut self.effects);
    }

    /// Processes an input as a turn of its own.
    pub fn step(&mut self, now_ms: u64, input: Input<W, R>) {
        self.take_in(now_ms, input);
        self.settle(now_ms);
    }

    /// Makes all appends durable, and tells the replica. A disk that hangs does neither.
    pub fn sync(&mut self, now_ms: u64) {
        self.effects.sync = false;
        if now_ms >= self.hung_until_ms {
            self.step(now_ms, Input::Durable { batch: self.log.sync() });
        }
    }

    /// Applies an entry to the state. Returns the input that tells the replica.
    pub(super) fn apply(&mut self, entry: &LogEntry) -> Result<Input<W, R>, ApplyError> {
        let index = entry.index;
        if index != self.state.index + 1 {
            return Err(ApplyError::OutOfOrder { index, applied: self.state.index });
        }
        self.state.index = index;
        self.state.term = entry.term;
        if entry.kind == EntryKind::Normal {
            return Ok(Input::Applied { index });
        }
        let change = ConfChange::decode(&entry.data)?;
        if self.state.members.check(&change).is_err() {
            return Ok(Input::ConfApplied { index, change: None });
        }
        self.state.members.apply(&change);
        Ok(Input::ConfApplied { index, change: Some(change) })
    }

    /// Applies the entries that the replica has released so far, and tells it of each.
    ///
    /// # Errors
    /// At the first entry that cannot be applied.
    pub fn apply_released(&mut self, now_ms: u64) -> Result<(), ApplyError> {
        for committed in std::mem::take(&mut self.effects.committed) {
            let input = self.apply(&committed.entry)?;
            self.applied.push(committed);
            self.step(now_ms, input);
        }
        Ok(())
    }

    /// Moves the reads and the refusals from the effects into this peer's lists.
    pub(super) fn take_responses(&mut self) {
        let effects = &mut self.effects;
        for (index, reads) in effects.reads.drain(..) {
            self.reads.extend(reads.into_iter().map(|read| (index, read)));
        }
        self.refused.extend(effects.refused.drain(..).map(|(write, error)| (write, error.text)));
        self.refused_reads.extend(effects.refused_reads.drain(..).map(|(read, error)| (read, error.text)));
    }
}
