// SPDX-License-Identifier: Apache-2.0
//! The state: applies committed entries to the store, the leases, the alarms and the members.
//!
//! Owns      the store's only writer, and everything else that only applied entries change.
//! Holds     1. entries are applied in order, each once. A batch of them is one write transaction, which includes the
//!              applied index;
//!           2. a refused request changes nothing, but advances the applied index like any other;
//!           3. the same entries give the same state on every member. The other arguments of `apply` only move the
//!              deadlines of leases.
//! Never     answers clients: it returns the results, and the caller sends them once the transaction is committed and
//!           published.

pub mod alarms;
mod applying;
pub(crate) mod entries;
mod limiting;
pub mod members;
mod merged_users;
mod mirroring;
pub mod reconfig;
mod refound;
mod registering;
mod tracking;
mod unchecked;
mod versions;

use crate::{
    Command, RpcError,
    auth::{Auth, Identity, cell::AuthCell},
    buffers::append_moving,
    command::CommandKind,
    history::History,
    ids::{ClusterId, EntryId, Term},
    lessor::{Lessor, StoredLease},
    limits::{cell::LimitsCell, records::MARK},
    mirror::Mirror,
    registry::Registry,
    replica::{CommittedEntry, conf::ConfChange},
    timeline::Timeline,
    version::Version,
};
use alarms::Alarms;
use applying::{BatchApplier, BatchEffects};
use bytes::Bytes;
use cairn_engine::{failpoints::failpoint, rechecking};
use cairn_mvcc::{OpError, Reader, RevisionEvents, SmallTree, Store, TxnDone};
use cairn_proto::{etcdserverpb as pb, membershippb};
pub use entries::is_housekeeping;
use limiting::AppliedLimits;
pub use limiting::stored_limits;
use members::{Members, REMOVED};
use prost::Message;
pub use registering::stored_registry;
use std::sync::{Arc, Mutex};

/// What a proposer keeps of a request until it is applied: the decoded request, its sender, and where the answer
/// goes.
pub struct ProposalContext<A> {
    /// `None` for a change of the membership or of a limit, because every member decodes its entry.
    pub command: Option<Command>,
    /// The sender, as in the header of the entry.
    pub by: Option<Identity>,
    pub answer: A,
}

/// Why the state cannot continue. The member stops, because it is unclear what was applied.
#[derive(Debug, thiserror::Error)]
pub enum FatalError {
    #[error("{0}")]
    Engine(#[from] cairn_engine::Error),
    #[error("{0}")]
    Store(OpError),
    #[error("entry {index} of the log: {why}")]
    Entry { index: u64, why: String },
    #[error("stored {what} cannot be read: {why}")]
    Stored { what: &'static str, why: String },
    /// VE-3.
    #[error(
        "invalid downgrade; server version is lower than determined cluster version: this member speaks {own}, and the \
         cluster {cluster}: start the version that ran before, and downgrade the cluster first",
        own = Version::OWN
    )]
    NewerCluster { cluster: Version },
}

impl From<OpError> for FatalError {
    fn from(error: OpError) -> FatalError {
        match error {
            OpError::Engine(error) => FatalError::Engine(error),
            other => FatalError::Store(other),
        }
    }
}

/// The result of a request, before it becomes a message with a header.
#[derive(Debug)]
pub enum ApplyResult {
    Put {
        revision: i64,
        prev_kv: Option<Bytes>,
    },
    DeleteRange {
        revision: i64,
        deleted: i64,
        prev_kvs: Vec<Bytes>,
    },
    Txn(TxnDone),
    Compact {
        revision: i64,
    },
    LeaseGrant {
        revision: i64,
        id: i64,
        ttl_s: i64,
    },
    LeaseRevoke {
        revision: i64,
    },
    Alarm {
        revision: i64,
        alarms: Vec<pb::AlarmMember>,
    },
    /// The members after a change of the membership, sorted by id.
    Members(Vec<membershippb::Member>),
    /// The user gets this token. `None` means that the proposer makes the token itself.
    Authenticate {
        revision: i64,
        token: Option<String>,
    },
    /// Users, roles or their permissions changed.
    Auth {
        revision: i64,
    },
    /// The result of requests that members send, and not clients.
    Done,
}

/// The result of a batch of entries.
pub struct BatchOutcome<A> {
    pub answers: Vec<(A, Result<ApplyResult, RpcError>)>,
    pub events: Vec<Arc<RevisionEvents>>,
    /// Changes of the membership, with the index of each. `None` means that the change was refused.
    pub conf: Vec<(u64, Option<ConfChange>)>,
    /// Members, alarms, the registry or the cluster's version changed.
    pub cluster_changed: bool,
    /// After a revoke, keep-alives that wait for it may try again.
    pub leases: LeaseChanges,
    /// The compact revision, if the batch compacted the history. The store then has old data to purge.
    pub compacted: Option<i64>,
    /// Each compaction, with its sender.
    pub compactions: Vec<AppliedCompaction>,
    /// Alarms that were raised or cleared.
    pub alarms: Vec<AlarmChange>,
    /// The last skipped revision, if the batch skipped revisions.
    pub skipped: Option<i64>,
    /// Permissions changed. The caller must check running requests and watchers again.
    pub auth_changed: bool,
}

/// An applied compaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AppliedCompaction {
    pub revision: i64,
    /// The user who requested it, if authentication is on.
    pub user: Option<Arc<str>>,
    /// The id of the request. It shows which member proposed it ([`crate::ids::is_drawn_by`]).
    pub request_id: u64,
}

/// An alarm that went on or off.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AlarmChange {
    pub member_id: u64,
    /// The number of the alarm's type.
    pub alarm: i32,
    pub raised: bool,
}

/// The changes of leases in a batch of entries.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LeaseChanges {
    /// The TTL of each granted lease.
    pub granted_ttls_s: Vec<i64>,
    pub revoked: usize,
    /// How many of the revoked leases had expired.
    pub expired: usize,
}

/// A lease whose expiry or revocation has deleted keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EndedLease {
    pub id: i64,
    /// The revision that has the deletions.
    pub revision: i64,
    /// The user who has revoked it, if known.
    pub user: Option<Arc<str>>,
    pub has_expired: bool,
    /// The term of the entry that has ended it.
    pub term: u64,
}

impl<A> Default for BatchOutcome<A> {
    fn default() -> Self {
        BatchOutcome {
            answers: Vec::new(),
            events: Vec::new(),
            conf: Vec::new(),
            cluster_changed: false,
            leases: LeaseChanges::default(),
            compacted: None,
            compactions: Vec::new(),
            alarms: Vec::new(),
            skipped: None,
            auth_changed: false,
        }
    }
}

impl<A> BatchOutcome<A> {
    fn add(&mut self, effects: BatchEffects) {
        self.auth_changed |= effects.auth_changed;
        self.cluster_changed |= effects.cluster_changed;
        self.alarms.extend(effects.alarms);
        self.leases.granted_ttls_s.extend(effects.leases.granted_ttls_s);
        self.leases.revoked += effects.leases.revoked;
        self.leases.expired += effects.leases.expired;
        self.compacted = effects.compacted.or(self.compacted);
        self.skipped = effects.skipped.or(self.skipped);
    }

    /// Adds the answer to an entry, if this member proposed it.
    fn add_answer(&mut self, context: Option<ProposalContext<A>>, result: Result<ApplyResult, RpcError>) {
        if let Some(context) = context {
            self.answers.push((context.answer, result));
        }
    }
}

/// The part of the state that other threads read. The state replaces it as a whole when it changes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterView {
    pub cluster_id: Option<ClusterId>,
    /// Stands for the state from which the cluster was restored. It is 0 if it never was.
    pub restore_id: u64,
    pub version: Option<Version>,
    /// The target version of a running downgrade.
    pub downgrade: Option<Version>,
    /// The number in the last request that the next version adds.
    #[cfg(feature = "next")]
    pub next_number: u64,
    pub members: Members,
    pub alarms: Alarms,
    /// The state of a live migration into this cluster.
    pub mirror: Mirror,
}

impl ClusterView {
    /// Loads the small trees of a store.
    ///
    /// # Errors
    /// If they cannot be read.
    pub fn restore(
        scan: impl Fn(SmallTree) -> cairn_engine::Result<Vec<(Bytes, Bytes)>>,
    ) -> Result<ClusterView, FatalError> {
        let mut cluster = ClusterView::default();
        for (key, value) in scan(SmallTree::Alarm)? {
            if !cluster.alarms.restore_entry(&key, &value) {
                return Err(FatalError::Stored {
                    what: "alarm",
                    why: format!("a key of {} bytes", key.len()),
                });
            }
        }
        for (key, value) in scan(SmallTree::Member)? {
            match <[u8; 8]>::try_from(&key[..]) {
                Ok(id) if &value[..] == REMOVED => cluster.members.restore_removed(u64::from_be_bytes(id)),
                _ => cluster.members.restore(decode("member", &value)?),
            }
        }
        for (key, value) in scan(SmallTree::Meta)? {
            match &key[..] {
                CLUSTER_ID => cluster.cluster_id = Some(ClusterId(stored_id("cluster id", &value)?)),
                RESTORE_ID => cluster.restore_id = stored_id("restore id", &value)?,
                CLUSTER_VERSION => cluster.version = Some(versions::stored("cluster version", &value)?),
                MIRROR => cluster.mirror = decode("migration", &value)?,
                DOWNGRADE => cluster.downgrade = Some(versions::stored("downgrade", &value)?),
                #[cfg(feature = "next")]
                versions::NEXT_NUMBER => cluster.next_number = versions::stored_number(&value)?,
                _ => {}
            }
        }
        Ok(cluster)
    }

    /// Returns the restore id, if this voter has served in the history of this state.
    ///
    /// A restore under etcd's rules keeps the ids of the cluster and its members, and two restores of one snapshot
    /// share their restore id too. But each drops the client URLs, which a member publishes before it serves.
    pub fn history_of(&self, id: u64) -> Option<u64> {
        let member = self.members.get(id)?;
        let has_served = !member.member_attributes.as_ref()?.client_urls.is_empty();
        (has_served && !members::is_learner(member)).then_some(self.restore_id)
    }

    /// Returns whether a peer is a voter of this history. `claimed` is the result of `history_of` in its own state.
    pub fn shares_history(&self, peer: u64, claimed: Option<u64>) -> bool {
        claimed.is_some() && claimed == self.history_of(peer)
    }
}

fn stored_id(what: &'static str, value: &[u8]) -> Result<u64, FatalError> {
    let id = <[u8; 8]>::try_from(value).map_err(|e| FatalError::Stored { what, why: e.to_string() })?;
    Ok(u64::from_be_bytes(id))
}

/// Loads the users and roles from the pairs of their tree.
///
/// # Errors
/// [`FatalError::Stored`].
pub fn stored_auth(pairs: Vec<(Bytes, Bytes)>) -> Result<Auth, FatalError> {
    let mut auth = Auth::default();
    for (key, value) in pairs.into_iter().filter(|(key, _)| key != MARK) {
        auth.restore(&key, &value)
            .map_err(|why| FatalError::Stored { what: "user or role", why: why.to_string() })?;
    }
    Ok(auth)
}

/// The state machine that committed entries are applied to.
pub struct State {
    store: Store,
    lessor: Arc<Mutex<Lessor>>,
    cluster: ClusterView,
    auth: Auth,
    auth_cell: Arc<AuthCell>,
    limits: AppliedLimits,
    registry: Arc<Registry>,
    timeline: Arc<Mutex<Timeline>>,
    history: Arc<Mutex<History>>,
    /// Tokens from entries below this index belong to an earlier run. They ended with it.
    token_index_min: u64,
    /// Entries of a later term belong to this run at any index: they have replaced the end of the old Raft log.
    earlier_run_term: u64,
    applied: EntryId,
    ended_leases: Vec<EndedLease>,
}

/// The stored form of a lease: etcd's `leasepb.Lease`, and the entry that granted it.
#[derive(Clone, PartialEq, Message)]
struct LeaseRecord {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(int64, tag = "2")]
    ttl_s: i64,
    #[prost(int64, tag = "3")]
    remaining_s: i64,
    #[prost(uint64, tag = "15")]
    granted_index: u64,
}

/// Decodes a value from the tree of leases.
///
/// # Errors
/// [`FatalError::Stored`].
pub fn stored_lease(value: &Bytes) -> Result<StoredLease, FatalError> {
    let LeaseRecord { id, ttl_s, remaining_s, granted_index } = decode("lease", value)?;
    Ok(StoredLease { id, ttl_s, remaining_s, granted_index })
}

/// Returns the key and value of a lease in the tree of leases.
pub fn lease_entry(lease: StoredLease) -> ([u8; 8], Bytes) {
    let StoredLease { id, ttl_s, remaining_s, granted_index } = lease;
    let value = LeaseRecord { id, ttl_s, remaining_s, granted_index }.encode_to_vec();
    (id.to_be_bytes(), value.into())
}

/// Returns the key and value of the cluster's version in the tree of single values.
pub fn cluster_version_entry(version: Version) -> (Vec<u8>, Bytes) {
    (CLUSTER_VERSION.to_vec(), version.to_string().into())
}

pub const CLUSTER_ID: &[u8] = b"cluster_id";
const RESTORE_ID: &[u8] = b"restore_id";
const CLUSTER_VERSION: &[u8] = b"cluster_version";
const MIRROR: &[u8] = b"mirror";
const DOWNGRADE: &[u8] = b"downgrade";

impl State {
    /// Opens the store as the last run left it. `applied` is the last entry in its last commit.
    ///
    /// # Errors
    /// If the stored data cannot be read.
    pub fn open(
        store: Store,
        lessor: Arc<Mutex<Lessor>>,
        applied: impl Into<EntryId>,
    ) -> Result<State, FatalError> {
        let reader = store.reader();
        let cluster = ClusterView::restore(|tree| reader.small_scan(tree))?;
        let mut leases = lessor.lock().expect("no one panics while holding the lessor");
        for (_, value) in reader.small_scan(SmallTree::Lease)? {
            leases.restore(stored_lease(&value)?);
        }
        if cluster.mirror.is_active() {
            leases.pause();
        }
        drop(leases);
        versions::check(cluster.version)?;
        let auth = stored_auth(reader.small_scan(SmallTree::Auth)?)?;
        let auth_cell = Arc::new(AuthCell::default());
        auth_cell.publish(auth.clone());
        let values = reader.small_scan(SmallTree::Meta)?;
        let limits = AppliedLimits::restore(&values)?;
        let applied: EntryId = applied.into();
        let mut timeline = Timeline::restore(&values)
            .map_err(|error| FatalError::Stored { what: "times", why: error.to_string() })?;
        timeline.notice_missed_entries(applied.term.0, reader.revision()?);
        let registry = Arc::new(stored_registry(&values)?);
        let mut history = History::restore(&values, applied.index.0)
            .map_err(|error| FatalError::Stored { what: "history", why: error.to_string() })?;
        history.registry = registry.clone();
        Ok(State {
            store,
            lessor,
            cluster,
            auth,
            auth_cell,
            limits,
            registry,
            timeline: Arc::new(Mutex::new(timeline)),
            history: Arc::new(Mutex::new(history)),
            token_index_min: 0,
            earlier_run_term: u64::MAX,
            applied,
            ended_leases: Vec::new(),
        })
    }

    /// Returns the shared users, roles and tokens, for the threads that take requests.
    pub fn auth_cell(&self) -> Arc<AuthCell> {
        self.auth_cell.clone()
    }

    /// Returns the shared limits, for the threads that take requests.
    pub fn limits_cell(&self) -> Arc<LimitsCell> {
        self.limits.cell.clone()
    }

    pub fn registry(&self) -> Arc<Registry> {
        self.registry.clone()
    }

    /// Returns the times of the revisions, for the threads that take requests.
    pub fn timeline(&self) -> Arc<Mutex<Timeline>> {
        self.timeline.clone()
    }

    /// Returns what a backup must know, for the threads that take requests.
    pub fn history(&self) -> Arc<Mutex<History>> {
        self.history.clone()
    }

    /// Marks entries up to `index` as older than this run. Replaying them issues no tokens, because the tokens became
    /// invalid with the earlier run (AU-25).
    pub fn issue_tokens_after(&mut self, index: u64) {
        self.token_index_min = index + 1;
    }

    /// Returns the leases whose expiry or revocation has deleted keys in the last batch, in the order of their
    /// revisions.
    pub fn ended_leases(&self) -> &[EndedLease] {
        &self.ended_leases
    }

    pub fn reader(&self) -> Reader {
        self.store.reader()
    }

    pub fn store_mut(&mut self) -> &mut Store {
        &mut self.store
    }

    pub fn cluster(&self) -> &ClusterView {
        &self.cluster
    }

    pub fn last_applied(&self) -> EntryId {
        self.applied
    }

    /// Applies entries as one transaction. Calls `done` after each request with its kind and whether it succeeded, so
    /// the caller can time it. Holds the lessor until the transaction is committed, so a thread that has the lessor
    /// sees keys, leases and users between two batches.
    ///
    /// # Errors
    /// If the engine failed, or this version cannot apply an entry. The caller must then answer no request of the
    /// batch.
    pub fn apply<A>(
        &mut self,
        now_ms: u64,
        entries: Vec<CommittedEntry<ProposalContext<A>>>,
        outcome: &mut BatchOutcome<A>,
        done: impl FnMut(CommandKind, bool),
    ) -> Result<(), FatalError> {
        self.apply_up_to(u64::MAX, now_ms, &mut entries.into_iter(), outcome, done)
    }

    /// Applies entries until their changes take `bytes_max` of memory.
    fn apply_up_to<A>(
        &mut self,
        bytes_max: u64,
        now_ms: u64,
        entries: &mut std::vec::IntoIter<CommittedEntry<ProposalContext<A>>>,
        outcome: &mut BatchOutcome<A>,
        done: impl FnMut(CommandKind, bool),
    ) -> Result<(), FatalError> {
        // With a page that has changed since its last check, this member would differ from the others.
        rechecking(|| self.apply_batch(bytes_max, now_ms, entries, outcome, done))
    }

    fn apply_batch<A>(
        &mut self,
        bytes_max: u64,
        now_ms: u64,
        entries: &mut std::vec::IntoIter<CommittedEntry<ProposalContext<A>>>,
        outcome: &mut BatchOutcome<A>,
        mut done: impl FnMut(CommandKind, bool),
    ) -> Result<(), FatalError> {
        if entries.len() == 0 {
            return Ok(());
        }
        let mut batch = self.store.batch()?;
        self.limits.begin(&mut batch);
        let mut applying = BatchApplier {
            batch: &mut batch,
            lessor: &mut self.lessor.lock().expect("no one panics while holding the lessor"),
            cluster: &mut self.cluster,
            auth: &mut self.auth,
            auth_cell: &self.auth_cell,
            limits: &mut self.limits,
            registry: &mut self.registry,
            token_index_min: self.token_index_min,
            earlier_run_term: self.earlier_run_term,
            by: None,
            now_ms,
            index: 0,
            term: 0,
            outcome_flags: BatchEffects::default(),
        };
        let mut timeline = self.timeline.lock().expect("no one panics while holding the timeline");
        for CommittedEntry { entry, carried: context } in entries {
            self.applied.index.0 += 1;
            assert_eq!(entry.index, self.applied.index.0, "entries are applied in order, each once");
            applying.apply_entry(&entry, context, &mut timeline, &self.history, outcome, &mut done)?;
            if applying.batch.memory_bytes() >= bytes_max {
                break;
            }
        }

        let BatchApplier { index, term, .. } = applying;
        let mut effects = applying.outcome_flags;
        // New rights are published before the commit. Otherwise a request could read this batch under the old ones.
        if effects.auth_changed {
            self.auth_cell.publish(self.auth.clone());
        }
        let has_compacted = effects.compacted.is_some();
        self.ended_leases = std::mem::take(&mut effects.ended_leases);
        outcome.add(effects);

        // The meters go into the same transaction as the writes that moved them, so a restart counts nothing.
        self.limits.end(&mut batch)?;
        append_moving(&mut outcome.events, batch.commit(index, term)?);
        if has_compacted {
            failpoint("compactAfterCommitScheduledCompact");
        }
        self.applied.term = Term(term);
        Ok(())
    }
}

fn decode<M: Message + Default>(what: &'static str, bytes: &Bytes) -> Result<M, FatalError> {
    M::decode(bytes.clone()).map_err(|e| FatalError::Stored { what, why: e.to_string() })
}

/// A transaction ends with the entry that takes its changes past this much memory. Entry sizes cannot give that bound: a
/// short entry may delete many keys, or copy a large value.
const TXN_BYTES: u64 = 16 << 20;

impl State {
    /// Exempts the entries of later terms from [`State::issue_tokens_after`]. The old Raft log had none of them.
    pub fn issue_tokens_after_term(&mut self, term: u64) {
        self.earlier_run_term = term;
    }

    /// Does what [`State::apply`] does, for the first of `entries`: at least one, and as many as fit a transaction.
    ///
    /// # Errors
    /// As [`State::apply`].
    pub fn apply_some<A>(
        &mut self,
        now_ms: u64,
        entries: &mut std::vec::IntoIter<CommittedEntry<ProposalContext<A>>>,
        outcome: &mut BatchOutcome<A>,
        done: impl FnMut(CommandKind, bool),
    ) -> Result<(), FatalError> {
        self.apply_up_to(TXN_BYTES, now_ms, entries, outcome, done)
    }
}
