// SPDX-License-Identifier: Apache-2.0
//! Keeps a copy close behind etcd until the decision, so that clients then wait for little.
//!
//! Owns      the watch, the compactions that it replays, the proofs on the way, and the snapshot for a copy that is too
//!           far behind.
//! Holds     the copy stays some seconds behind the last event. The newest Raft log can only be applied to a copy that
//!           is not ahead of that member's database, and etcd writes its database late.
//! Never     is needed for a correct takeover: a member without a mirror only takes longer.

use super::{Takeover, in_thread, wire::Stage};
use cairn_client::{Channel, ResumingWatcher};
use cairn_core::mirror::MirrorChange;
use cairn_etcd::{EtcdDatabase, hash_database};
use cairn_host::run_blocking;
use cairn_proto::{
    errors,
    etcdserverpb::{self as pb, kv_client::KvClient, maintenance_client::MaintenanceClient},
    mvccpb::event::EventType,
};
use cairn_takeover::{HashScope, HistoryCopy, Result, ScopedHash, TakeoverError};
use prost::Message as _;
use std::{collections::VecDeque, fs::File, io::Write as _, time::Duration};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};
use tracing::{info, warn};

/// A change enters the copy once another one has arrived this much later, or once these bytes wait.
const DELAY: Duration = Duration::from_secs(2);
const DELAYED_BYTES_MAX: usize = 64 << 20;
/// The copy takes in changes at most this often, unless too many bytes wait.
const APPLY_INTERVAL: Duration = Duration::from_millis(250);
const COMPACTION_INTERVAL: Duration = Duration::from_secs(10);
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(2);
/// Clients wait while the source hashes the changes since the last proof.
const UNPROVEN_BYTES_MAX: usize = 256 << 20;
const PROOF_INTERVAL_MIN: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_millis(500);

/// The changes of one response, and the compaction that was known by then.
struct DelayedChanges {
    arrived: Instant,
    changes: Vec<MirrorChange>,
    bytes: usize,
    compact_revision: i64,
}

/// Why a watch has ended.
enum WatchEnd {
    Decided,
    Compacted,
    Denied(String),
    Failed,
}

struct Mirror<'a> {
    takeover: &'a Takeover,
    channel: Channel,
    delayed: VecDeque<DelayedChanges>,
    /// The last revision that has arrived.
    revision: i64,
    compact_revision: i64,
    compaction_asked: Instant,
    applied: Instant,
    /// When a proof was last tried, and the copy's compact revision at the last one.
    proof_tried: Instant,
    proven_compaction: i64,
    can_prove: bool,
}

impl Takeover {
    /// Follows etcd until the decision. Returns `None` if the copy is of no use.
    pub(super) async fn follow(&self, mut copy: HistoryCopy) -> Result<Option<HistoryCopy>> {
        loop {
            let end;
            (copy, end) = match Mirror::new(self, &copy)?.run(copy).await {
                Err(TakeoverError::Misfit) => {
                    return Ok(self.give_up("etcd's history does not continue this member's", None));
                }
                result => result?,
            };
            match end {
                WatchEnd::Decided => return Ok(Some(copy)),
                WatchEnd::Denied(cause) => return Ok(self.give_up(&cause, Some(copy))),
                WatchEnd::Compacted => match self.unless_decided(self.download_snapshot()).await {
                    None => return Ok(Some(copy)),
                    Some(Ok(snapshot)) => copy = self.load_snapshot(copy, snapshot).await?,
                    Some(Err(status)) if status.code() == Code::Unavailable => sleep(RETRY).await,
                    Some(Err(status)) => return Ok(self.give_up(status.message(), Some(copy))),
                },
                WatchEnd::Failed => {
                    if self.unless_decided(sleep(RETRY)).await.is_none() {
                        return Ok(Some(copy));
                    }
                }
            }
        }
    }

    fn give_up(&self, error: &str, copy: Option<HistoryCopy>) -> Option<HistoryCopy> {
        warn!(error, "cannot mirror etcd: writes will pause longer, so swap the next member soon");
        self.set_stage(Stage::Ready);
        copy
    }

    async fn unless_decided<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            _ = self.wait_for_origin() => None,
            result = work => Some(result),
        }
    }

    #[allow(clippy::disallowed_methods, reason = "it runs on a blocking thread")]
    async fn download_snapshot(&self) -> Result<File, Status> {
        info!("etcd has compacted the revisions that this member lacks: fetching a snapshot");
        self.set_stage(Stage::Copying);
        let dirs = self.dirs.clone();
        let file = in_thread(move || tempfile::tempfile_in(dirs.copy())).await?;
        save_snapshot(self.forwarder.channel(), file).await
    }

    async fn load_snapshot(&self, old: HistoryCopy, snapshot: File) -> Result<HistoryCopy> {
        let dirs = self.dirs.clone();
        let member_id = self.member_id;
        drop(old);
        in_thread(move || {
            let database = EtcdDatabase::open(snapshot)?;
            let mut copy = HistoryCopy::load(&dirs.copy(), member_id, &database, &dirs.options, drop)?;
            let scope = HashScope {
                revision: database.revision()?,
                floor: database.compact_revision(),
                is_whole: true,
            };
            let hash = hash_database(&database, scope.revision, scope.floor)?.of_store;
            copy.prove(ScopedHash { scope, hash }).map(|()| copy)
        })
        .await
    }
}

pub(super) async fn save_snapshot(channel: Channel, mut file: File) -> Result<File, Status> {
    let mut responses = MaintenanceClient::new(channel).snapshot(pb::SnapshotRequest {}).await?.into_inner();
    while let Some(response) = responses.message().await? {
        file = run_blocking(move || file.write_all(&response.blob).map(|()| file)).await?;
    }
    Ok(file)
}

impl<'a> Mirror<'a> {
    fn new(takeover: &'a Takeover, copy: &HistoryCopy) -> Result<Mirror<'a>> {
        let (revision, compact_revision) = copy.revisions()?;
        Ok(Mirror {
            takeover,
            channel: takeover.forwarder.channel(),
            delayed: VecDeque::new(),
            revision,
            compact_revision,
            compaction_asked: Instant::now(),
            applied: Instant::now(),
            proof_tried: Instant::now(),
            proven_compaction: compact_revision,
            can_prove: true,
        })
    }

    async fn run(mut self, mut copy: HistoryCopy) -> Result<(HistoryCopy, WatchEnd)> {
        let all = pb::WatchCreateRequest {
            key: vec![0].into(),
            range_end: vec![0].into(),
            start_revision: self.revision + 1,
            ..Default::default()
        };
        let mut watcher = ResumingWatcher::new(&self.channel, all);
        let mut ready_at = None;
        loop {
            let response = match self.takeover.unless_decided(watcher.next()).await {
                None => return Ok((copy, WatchEnd::Decided)),
                Some(Err(_)) => return Ok((copy, WatchEnd::Failed)),
                Some(Ok(response)) if response.compact_revision > 0 => {
                    return Ok((copy, WatchEnd::Compacted));
                }
                Some(Ok(response)) if response.canceled => {
                    return Ok((copy, WatchEnd::Denied(response.cancel_reason)));
                }
                Some(Ok(response)) => response,
            };
            let ready_at = *ready_at.get_or_insert(response.header.unwrap_or_default().revision);
            self.receive(response).await;
            copy = self.apply_due(copy).await?;
            copy = self.prove_if_due(copy).await?;
            *self.takeover.followed.lock() = copy.unproven();
            if self.revision >= ready_at && self.takeover.stage() == Stage::Copying {
                self.takeover.set_stage(Stage::Ready);
            }
        }
    }

    /// Keeps the last proof above etcd's next compaction. Without that, clients would wait for a whole hash.
    async fn prove_if_due(&mut self, mut copy: HistoryCopy) -> Result<HistoryCopy> {
        let takeover = self.takeover;
        let (revision, compact_revision) = copy.revisions()?;
        let is_due = compact_revision > self.proven_compaction || copy.unproven_bytes() > UNPROVEN_BYTES_MAX;
        if !is_due || !self.can_prove || self.proof_tried.elapsed() < PROOF_INTERVAL_MIN {
            return Ok(copy);
        }
        self.proof_tried = Instant::now();
        let Some(url) = takeover.survey.borrow().etcd_members().next().map(|(_, url)| url.clone()) else {
            return Ok(copy);
        };
        let expected = match takeover.unless_decided(takeover.fetch_etcd_hash(&url, revision)).await {
            Some(Ok(expected)) if expected.scope.floor == compact_revision => expected,
            _ => return Ok(copy),
        };
        let (proof, copy) = in_thread(move || (copy.prove(expected), copy)).await;
        self.proven_compaction = compact_revision;
        if let Err(TakeoverError::WrongHash(revision)) = proof {
            // So it is after a restore with a bumped revision. The source's files decide, and no more hashes are asked.
            warn!(revision, url, "the copy does not have etcd's hash: writes may pause longer for its proof");
            self.can_prove = false;
            return Ok(copy);
        }
        proof.map(|()| copy)
    }

    async fn receive(&mut self, response: pb::WatchResponse) {
        let bytes = response.encoded_len();
        let mut changes: Vec<MirrorChange> = Vec::new();
        for event in response.events {
            let delete = event.r#type() == EventType::Delete;
            let kv = event.kv.unwrap_or_default();
            let before = changes.last().filter(|last| last.kv.mod_revision == kv.mod_revision);
            let sub = before.map_or(0, |before| before.sub + 1);
            self.revision = kv.mod_revision;
            changes.push(MirrorChange { kv, sub, delete });
        }
        if self.compaction_asked.elapsed() > COMPACTION_INTERVAL {
            self.compaction_asked = Instant::now();
            let takeover = self.takeover;
            // The next search continues one that has no time.
            takeover.unless_decided(timeout(COMPACTION_TIMEOUT, self.find_compaction())).await;
        }
        if !changes.is_empty() {
            let compact_revision = self.compact_revision;
            self.delayed.push_back(DelayedChanges {
                arrived: Instant::now(),
                changes,
                bytes,
                compact_revision,
            });
        }
    }

    /// Finds the oldest revision that etcd still serves. No call reports it cheaply: a watch would read the history.
    async fn find_compaction(&mut self) {
        let mut served = self.revision;
        let mut next = self.compact_revision.max(1);
        while self.compact_revision.max(1) < served {
            let request = pb::RangeRequest {
                key: vec![0].into(),
                revision: next,
                serializable: true,
                ..Default::default()
            };
            match KvClient::new(self.channel.clone()).range(request).await {
                Ok(_) => served = next,
                Err(status) if status.message() == errors::COMPACTED.text => self.compact_revision = next + 1,
                Err(_) => return,
            }
            next = self.compact_revision.max(1).midpoint(served);
        }
    }

    async fn apply_due(&mut self, mut copy: HistoryCopy) -> Result<HistoryCopy> {
        let Some(newest) = self.delayed.back().map(|newest| newest.arrived) else { return Ok(copy) };
        let mut bytes: usize = self.delayed.iter().map(|delayed| delayed.bytes).sum();
        if self.applied.elapsed() < APPLY_INTERVAL && bytes <= DELAYED_BYTES_MAX {
            return Ok(copy);
        }
        let mut changes = Vec::new();
        let mut compact_revision = -1;
        while let Some(due) =
            self.delayed.pop_front_if(|oldest| newest - oldest.arrived > DELAY || bytes > DELAYED_BYTES_MAX)
        {
            bytes -= due.bytes;
            changes.extend(due.changes);
            compact_revision = due.compact_revision;
        }
        self.applied = Instant::now();
        let apply = move || {
            copy.append(&changes)?;
            copy.compact(compact_revision)?;
            let began = Instant::now();
            while copy.purge_step()? && began.elapsed() < APPLY_INTERVAL {}
            Ok(copy)
        };
        in_thread(apply).await
    }
}
