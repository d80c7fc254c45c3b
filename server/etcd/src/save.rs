// SPDX-License-Identifier: Apache-2.0
//! Writes Cairn's state as an etcd database.
//!
//! Holds     1. the image shows one moment, no matter how long it takes to write;
//!           2. its size is known before its first byte, and memory does not grow with it;
//!           3. a server that restores it returns the same `HashKV` at every readable revision.
//! Never     appends the checksum at the end of a snapshot: the caller does.

use super::{
    ALARM, AUTH, AUTH_ENABLED, AUTH_REVISION, AUTH_ROLES, AUTH_USERS, CLUSTER, CLUSTER_VERSION, CONF_STATE,
    CONSISTENT_INDEX, ConfState, DOWNGRADE, DowngradeRecord, FINISHED_COMPACTION, KEY, LEASE, LIMITS,
    MEMBERS, MEMBERS_REMOVED, META, MemberRecord, QUOTA, QUOTA_BYTES, REGISTRY, SCHEDULED_COMPACTION,
    STORAGE_VERSION, TERM, TOMBSTONE, USED_BYTES, revision_key,
};
use crate::bbolt::{Layout, PairSink, WriteError};
use cairn_core::{
    Version,
    auth::Auth,
    lessor::StoredLease,
    limits::{Limit, records::key_of},
    quota::NearQuota,
    registry::Registry,
    state::{ClusterView, FatalError, members, stored_auth, stored_lease, stored_limits, stored_registry},
};
use cairn_mvcc::{ChangeSize, InspectedStore, KvRef, OpError, Revision, SmallTree, StoredChange};
use prost::Message as _;
use std::{io::Write, sync::Arc};

/// The first version of etcd that writes its version into the database.
pub(super) const FIRST_STORAGE_VERSION: Version = Version::new(3, 6);

/// How many bytes of changes are written between two checks that the caller still wants the image.
const SLICE_BYTES: usize = 64 << 10;

/// Why an image was not written.
#[derive(Debug, thiserror::Error)]
pub enum SaveError {
    #[error(transparent)]
    Store(#[from] OpError),
    #[error(transparent)]
    State(#[from] FatalError),
    #[error(transparent)]
    Write(#[from] WriteError),
    /// The caller no longer wants the image.
    #[error("the image is no longer wanted")]
    Unwanted,
}

impl From<cairn_engine::Error> for SaveError {
    fn from(error: cairn_engine::Error) -> SaveError {
        SaveError::State(error.into())
    }
}

/// The image of a store, ready to be written.
pub struct DatabaseImage {
    content: ImageContent,
    layout: Layout,
}

/// The state between two batches of entries. A view alone is not enough while a writer runs, because it shows the
/// newest leases and users.
pub struct StateCapture {
    pub stored: InspectedStore,
    pub leases: Vec<StoredLease>,
    pub auth: Arc<Auth>,
    pub near_quota: Option<NearQuota>,
}

impl DatabaseImage {
    /// Plans the image of a store that has no writer. See [`DatabaseImage::at`].
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn of(
        stored: InspectedStore,
        version: Version,
        wanted: Box<dyn Fn() -> bool + Send>,
    ) -> Result<DatabaseImage, SaveError> {
        let auth = Arc::new(stored_auth(stored.small_scan(SmallTree::Auth)?)?);
        let leases = stored.small_scan(SmallTree::Lease)?;
        let leases = leases.iter().map(|(_, value)| stored_lease(value)).collect::<Result<_, _>>()?;
        DatabaseImage::at(StateCapture { stored, leases, auth, near_quota: None }, version, wanted)
    }

    /// Plans the image of a moment in one pass through its history. `version` is the version of etcd that will read
    /// the image. Calls `wanted` between slices of the work, and ends early once it returns false.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn at(
        moment: StateCapture,
        version: Version,
        wanted: Box<dyn Fn() -> bool + Send>,
    ) -> Result<DatabaseImage, SaveError> {
        let StateCapture { stored, mut leases, auth, near_quota } = moment;
        leases.sort_unstable_by_key(|lease| lease.id.to_be_bytes());
        let cluster = ClusterView::restore(|tree| stored.small_scan(tree))?;
        let values = stored.small_scan(SmallTree::Meta)?;
        let limits = stored_limits(&values)?;
        let registry = stored_registry(&values)?;
        let content =
            ImageContent { stored, cluster, limits, near_quota, registry, leases, auth, version, wanted };
        let layout = Layout::measure(|pairs| content.fill(pairs, ImagePass::Layout))?;
        Ok(DatabaseImage { content, layout })
    }

    /// Returns the size of the image.
    pub fn bytes(&self) -> u64 {
        self.layout.bytes()
    }

    /// Writes the image.
    ///
    /// # Errors
    /// If `out` fails or the store cannot be read.
    pub fn write(&self, out: &mut dyn Write) -> Result<(), SaveError> {
        self.layout.write(out, |pairs| self.content.fill(pairs, ImagePass::Bytes))
    }
}

struct ImageContent {
    stored: InspectedStore,
    cluster: ClusterView,
    limits: Vec<Limit>,
    near_quota: Option<NearQuota>,
    registry: Registry,
    leases: Vec<StoredLease>,
    auth: Arc<Auth>,
    version: Version,
    wanted: Box<dyn Fn() -> bool + Send>,
}

/// An image takes two walks through the store.
#[derive(Clone, Copy)]
enum ImagePass {
    /// It needs only sizes, so it decompresses no pair.
    Layout,
    Bytes,
}

impl ImageContent {
    fn fill(&self, pairs: &mut PairSink<'_>, pass: ImagePass) -> Result<(), SaveError> {
        self.alarms(pairs)?;
        self.users(pairs)?;
        self.limits(pairs)?;
        self.quota(pairs)?;
        self.registry(pairs)?;
        self.cluster(pairs)?;
        self.history(pairs, pass)?;
        self.leases(pairs)?;
        self.members(pairs)?;
        self.meta(pairs)
    }

    fn alarms(&self, pairs: &mut PairSink<'_>) -> Result<(), SaveError> {
        pairs.bucket(ALARM)?;
        let mut keys: Vec<Vec<u8>> =
            self.cluster.alarms.list(0).iter().map(|alarm| alarm.encode_to_vec()).collect();
        keys.sort_unstable();
        for key in keys {
            pairs.pair(&key, b"")?;
        }
        Ok(())
    }

    fn users(&self, pairs: &mut PairSink<'_>) -> Result<(), SaveError> {
        pairs.bucket(AUTH)?;
        pairs.pair(AUTH_ENABLED, &[u8::from(self.auth.enabled())])?;
        pairs.pair(AUTH_REVISION, &self.auth.revision().to_be_bytes())?;
        pairs.bucket(AUTH_ROLES)?;
        for role in self.auth.roles() {
            pairs.pair(&role.name, &role.encode_to_vec())?;
        }
        pairs.bucket(AUTH_USERS)?;
        for user in self.auth.users() {
            pairs.pair(&user.name, &user.encode_to_vec())?;
        }
        Ok(())
    }

    /// Writes the limits without their usage: etcd ignores the bucket, and may change the keys.
    fn limits(&self, pairs: &mut PairSink<'_>) -> Result<(), SaveError> {
        if !self.limits.is_empty() {
            pairs.bucket(LIMITS)?;
        }
        for limit in &self.limits {
            pairs.pair(&key_of(&limit.subject), &limit.encode_to_vec())?;
        }
        Ok(())
    }

    fn quota(&self, pairs: &mut PairSink<'_>) -> Result<(), SaveError> {
        if let Some(NearQuota { used_bytes, quota_bytes }) = self.near_quota {
            pairs.bucket(QUOTA)?;
            pairs.pair(QUOTA_BYTES, &quota_bytes.to_be_bytes())?;
            pairs.pair(USED_BYTES, &used_bytes.to_be_bytes())?;
        }
        Ok(())
    }

    fn registry(&self, pairs: &mut PairSink<'_>) -> Result<(), SaveError> {
        if self.registry != Registry::default() {
            pairs.bucket(REGISTRY)?;
            pairs.pair(REGISTRY, &self.registry.encode_to_vec())?;
        }
        Ok(())
    }

    fn cluster(&self, pairs: &mut PairSink<'_>) -> Result<(), SaveError> {
        pairs.bucket(CLUSTER)?;
        if let Some(version) = self.cluster.version {
            pairs.pair(CLUSTER_VERSION, version.min(self.version).to_string().as_bytes())?;
        }
        if let Some(target) = self.cluster.downgrade {
            let downgrade = DowngradeRecord { target_version: target.to_string(), enabled: true };
            pairs.pair(DOWNGRADE, &json(&downgrade))?;
        }
        Ok(())
    }

    /// Writes the readable changes of the store: the state at the compact revision, and everything after it.
    fn history(&self, pairs: &mut PairSink<'_>, pass: ImagePass) -> Result<(), SaveError> {
        pairs.packed_bucket(KEY)?;
        let mut bucket = KeyBucket { pairs, wanted: &*self.wanted, key: Vec::new(), last: 0, slice_bytes: 0 };
        match pass {
            ImagePass::Layout => self.stored.kept_sizes(|size| bucket.add(size, |_| {}))?,
            ImagePass::Bytes => self.stored.kept_changes(|StoredChange { revision, delete, kv }| {
                let kv = if delete { KvRef { create: 0, modified: 0, ..kv } } else { kv };
                let size = ChangeSize { revision, delete, message_bytes: kv.encoded_len() };
                bucket.add(size, |out| kv.encode_into(out))
            })?,
        }
        // etcd takes the current revision from the last record. A restore that raised the revision leaves no record
        // there. So this writes an empty one, as `etcdutl` does when it raises a revision (EX-5).
        if bucket.last.max(self.stored.compact_revision()).max(1) < self.stored.revision() {
            pairs.pair(&revision_key(Revision::new(self.stored.revision(), 0)), b"")?;
        }
        Ok(())
    }

    fn leases(&self, pairs: &mut PairSink<'_>) -> Result<(), SaveError> {
        pairs.bucket(LEASE)?;
        for lease in &self.leases {
            let key = lease.id.to_be_bytes();
            pairs.pair(&key, &LeaseRecord::with_whole_ttl(lease.id, lease.ttl_s).encode_to_vec())?;
        }
        Ok(())
    }

    fn members(&self, pairs: &mut PairSink<'_>) -> Result<(), SaveError> {
        let name = |id: u64| format!("{id:x}").into_bytes();
        pairs.bucket(MEMBERS)?;
        let mut records: Vec<_> =
            self.cluster.members.iter().map(|m| (name(m.id), json(&MemberRecord::from(m)))).collect();
        records.sort_unstable();
        for (key, record) in records {
            pairs.pair(&key, &record)?;
        }
        pairs.bucket(MEMBERS_REMOVED)?;
        let mut removed: Vec<_> = self.cluster.members.removed().map(name).collect();
        removed.sort_unstable();
        for key in removed {
            pairs.pair(&key, members::REMOVED)?;
        }
        Ok(())
    }

    fn meta(&self, pairs: &mut PairSink<'_>) -> Result<(), SaveError> {
        let (index, term) = self.stored.applied();
        let (voters, learners) = self.cluster.members.voters_and_learners();
        let compact = revision_key(Revision::new(self.stored.compact_revision(), 0));
        pairs.bucket(META)?;
        pairs.pair(CONF_STATE, &json(&ConfState { voters, learners, auto_leave: false }))?;
        pairs.pair(CONSISTENT_INDEX, &index.to_be_bytes())?;
        if self.stored.compact_revision() > 0 {
            pairs.pair(FINISHED_COMPACTION, &compact)?;
            pairs.pair(SCHEDULED_COMPACTION, &compact)?;
        }
        if self.version >= FIRST_STORAGE_VERSION {
            pairs.pair(STORAGE_VERSION, self.version.to_string().as_bytes())?;
        }
        pairs.pair(TERM, &term.to_be_bytes())?;
        Ok(())
    }
}

/// Takes the changes of the history, in order.
struct KeyBucket<'a, 'p> {
    pairs: &'a mut PairSink<'p>,
    wanted: &'a dyn Fn() -> bool,
    key: Vec<u8>,
    /// The main revision of the last change.
    last: i64,
    /// The bytes since the last call of `wanted`.
    slice_bytes: usize,
}

impl KeyBucket<'_, '_> {
    /// `append` adds the message to its page. The layout does not call it.
    fn add(&mut self, size: ChangeSize, append: impl FnOnce(&mut Vec<u8>)) -> Result<(), SaveError> {
        self.key.clear();
        self.key.extend_from_slice(&revision_key(size.revision));
        if size.delete {
            self.key.push(TOMBSTONE);
        }
        self.last = size.revision.main;
        self.slice_bytes += self.key.len() + size.message_bytes;
        if self.slice_bytes >= SLICE_BYTES {
            self.slice_bytes = 0;
            if !(self.wanted)() {
                return Err(SaveError::Unwanted);
            }
        }
        Ok(self.pairs.pair_with(&self.key, size.message_bytes, append)?)
    }
}

/// BB-10.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct LeaseRecord {
    #[prost(int64, tag = "1")]
    pub id: i64,
    #[prost(int64, tag = "2")]
    pub ttl_s: i64,
    #[prost(int64, tag = "3")]
    pub remaining_s: i64,
}

impl LeaseRecord {
    /// Leaves out the remaining time. etcd clears it at a renewal only if its lease checkpoints are on, and they are
    /// off by default. Every renewal would then give the lease that time instead of its TTL.
    pub(super) fn with_whole_ttl(id: i64, ttl_s: i64) -> LeaseRecord {
        LeaseRecord { id, ttl_s, remaining_s: 0 }
    }
}

fn json(value: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("numbers and texts are JSON")
}
