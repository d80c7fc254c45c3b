// SPDX-License-Identifier: Apache-2.0
//! `Maintenance.Snapshot`: sends the store as an image of etcd's database, while writes continue.
//!
//! Owns      the two threads of an image, and the messages that it is cut into (SN-2, SN-3). One thread reads the
//!           store and fills blocks. The other hashes them, and passes them on without a copy.
//! Holds     1. an image is made no faster than its caller takes it and than the latency of other clients allows,
//!              and ends when the caller has gone;
//!           2. a few blocks of an image are in memory, and at most [`IMAGES_MAX`] images are made at a time;
//!           3. a mirror that has only a part of its source's data gives no image.
//! Never     stops a writer, or changes what the page cache holds.

use crate::{
    handle::Member,
    scheduling::pacing::{ThreadPace, spawn_background},
    state::shared::SharedState,
};
use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use cairn_core::{
    RpcError, Version,
    mirror::HALF_COPIED,
    quota::{NearQuota, exceeded_quota},
    state::ClusterView,
};
use cairn_engine::io::uncached;
use cairn_etcd::{DatabaseImage, SaveError, StateCapture, bbolt::WriteError};
use cairn_insight::EventKind;
use cairn_proto::{errors, etcdserverpb::SnapshotResponse};
use parking_lot::Mutex;
use std::{
    io,
    sync::{
        Arc, LazyLock,
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    thread,
    time::{Duration, Instant},
};
use tokio::{
    runtime::Handle,
    sync::{Semaphore, mpsc},
    task::spawn_blocking,
};
use tracing::{info, warn};

/// The size of a message, which is the same as etcd's.
const CHUNK_BYTES: usize = 32 << 10;
/// The threads hand over this many messages at once, because each hand-over wakes a thread.
const BLOCK_CHUNKS: usize = 16;
const BLOCK_BYTES: usize = BLOCK_CHUNKS * CHUNK_BYTES;
/// The maximum number of blocks that wait for their hash, and of those that wait for the connection.
const BLOCKS_WAITING_MAX: usize = 2;
/// The maximum number of images that are made at a time. More callers wait.
const IMAGES_MAX: usize = 4;
/// An image is slow if it takes longer than this, and longer than its size needs at this rate. A slow one is logged.
const SLOW: Duration = Duration::from_secs(30);
const SLOW_BYTES_PER_S: u64 = 100 << 20;

pub(super) static PERMITS: LazyLock<Arc<Semaphore>> = LazyLock::new(|| Arc::new(Semaphore::new(IMAGES_MAX)));

/// The messages of an image.
pub(crate) type SnapshotChunks = mpsc::Receiver<Result<SnapshotResponse, RpcError>>;
type ChunkSender = mpsc::Sender<Result<SnapshotResponse, RpcError>>;

impl Member {
    /// Begins an image of the store as it is now.
    ///
    /// # Errors
    /// If the member stops.
    pub async fn snapshot(&self) -> Result<SnapshotChunks, RpcError> {
        let shared = &self.shared;
        let permit = PERMITS.clone().acquire_owned().await.map_err(|_| errors::STOPPED)?;
        let (sender, chunks) = mpsc::channel(BLOCKS_WAITING_MAX * BLOCK_CHUNKS);
        // The stage `state` may wait for the capture, so that does not run with a low priority.
        let capturing = {
            let shared = shared.clone();
            move || moment(&shared)
        };
        let moment = spawn_blocking(capturing).await.map_err(|_| errors::STOPPED)?;
        let name = shared.label_of(shared.member_id.0);
        shared.journal.record(EventKind::Snapshot, &format!("{name} began a snapshot for a client"));
        shared.journal.has_served_snapshot.store(true, std::sync::atomic::Ordering::Relaxed);
        let shared = shared.clone();
        let runtime = Handle::current();
        let making = move || {
            let _permit = permit;
            let sent = match moment {
                Ok(Some(moment)) => uncached(|| send(&shared, moment, &runtime, &sender)),
                // This fails only if the caller has gone.
                Ok(None) => return drop(sender.blocking_send(Err(HALF_COPIED))),
                Err(error) => Err(error),
            };
            if let Err(error) = sent
                && !sender.is_closed()
            {
                warn!(%error, "failed to send database snapshot to client");
                drop(sender.blocking_send(Err(shared.reads.backup_error(error))));
            }
        };
        if let Err(error) = spawn_background("image", making) {
            warn!(%error, "failed to send database snapshot to client");
            return Err(errors::REQUEST_TOO_MANY_REQUESTS);
        }
        Ok(chunks)
    }
}

fn send(
    shared: &SharedState,
    moment: StateCapture,
    runtime: &Handle,
    sender: &ChunkSender,
) -> Result<(), SaveError> {
    let storage = shared.cluster.versions.storage();
    let pace = Arc::new(Mutex::new(shared.disk.pacer.pace()));
    let wanted = {
        let caller = sender.clone();
        let pace = pace.clone();
        move || {
            pace.lock().rest();
            !caller.is_closed()
        }
    };
    let image = DatabaseImage::at(moment, storage.unwrap_or(Version::OWN), Box::new(wanted))?;
    let total = image.bytes();
    let version = storage.map(|version| version.to_string()).unwrap_or_default();
    info!("total-bytes" = total, "storage-version" = version, "sending database snapshot to client");
    let quota = shared.cluster.settings.quota().unwrap_or_default();
    if let Some(quota) = exceeded_quota(total, shared.disk.db.held_bytes(), quota) {
        warn!(
            "total-bytes" = total,
            "quota-backend-bytes" = quota,
            advice = "to restore this snapshot with etcd, give etcd a larger --quota-backend-bytes",
            "the store fits this quota, but its snapshot in etcd's format does not"
        );
    }
    let slow_after = SLOW.max(Duration::from_secs(total / SLOW_BYTES_PER_S));
    let mut out = ChunkStream {
        runtime,
        sender,
        pace: shared.disk.pacer.pace(),
        version: &version,
        remaining: total,
        hash: Context::new(&SHA256),
        slow_at: Some(Instant::now() + slow_after),
    };
    thread::scope(|scope| {
        let (blocks, filled) = sync_channel(BLOCKS_WAITING_MAX);
        let out = &mut out;
        let hasher = thread::Builder::new().name("image-hash".to_owned());
        let hasher =
            hasher.spawn_scoped(scope, move || out.send_blocks(&filled)).map_err(WriteError::from)?;
        // The writer is dropped with this statement. That closes the channel, and so ends the hasher.
        let written = BlockWriter { blocks, block: Vec::new(), pace: &pace }.write_image(&image);
        let sent = hasher.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        written.and(sent)
    })?;
    out.send_checksum()?;
    info!(
        "total-bytes" = total,
        "storage-version" = version,
        "successfully sent database snapshot to client"
    );
    Ok(())
}

/// Captures the state between two batches: the stage `state` holds the lessor while it applies one.
/// Returns `None` for a half-copied mirror.
fn moment(shared: &SharedState) -> Result<Option<StateCapture>, SaveError> {
    let may_be_mirror = shared.cluster.view().mirror.is_active();
    let lessor = shared.leases.lessor();
    let stored = shared.reads.reader.stored()?;
    let leases = lessor.stored();
    if may_be_mirror {
        // The published view of the cluster may be a batch behind the store.
        let mirror = ClusterView::restore(|tree| stored.small_scan(tree))?.mirror;
        if mirror.is_half_copied(stored.revision(), leases.iter().map(|lease| lease.id)) {
            return Ok(None);
        }
    }
    let db = &shared.disk.db;
    // A restore packs the pages, so only new dictionaries can make a store larger.
    let is_compressed = db.stats().saved_bytes > 0;
    let quota_bytes = shared.cluster.settings.quota().unwrap_or_default();
    let near_quota = if is_compressed { NearQuota::of(db.held_bytes(), quota_bytes) } else { None };
    Ok(Some(StateCapture { stored, leases, auth: shared.auth.users.auth(), near_quota }))
}

/// Collects an image in blocks.
struct BlockWriter<'a> {
    blocks: SyncSender<Bytes>,
    block: Vec<u8>,
    pace: &'a Mutex<ThreadPace>,
}

impl BlockWriter<'_> {
    fn write_image(mut self, image: &DatabaseImage) -> Result<(), SaveError> {
        image.write(&mut self)?;
        Ok(self.pass_on().map_err(WriteError::from)?)
    }

    fn pass_on(&mut self) -> io::Result<()> {
        let block = std::mem::take(&mut self.block).into();
        self.pace.lock().wait(|| self.blocks.send(block)).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl io::Write for BlockWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.block.len() == BLOCK_BYTES {
            self.pass_on()?;
        }
        let free_bytes = BLOCK_BYTES - self.block.len();
        let part = &bytes[..bytes.len().min(free_bytes)];
        self.block.reserve_exact(free_bytes);
        self.block.extend_from_slice(part);
        Ok(part.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Hashes blocks, and cuts them into messages.
struct ChunkStream<'a> {
    runtime: &'a Handle,
    sender: &'a ChunkSender,
    pace: ThreadPace,
    version: &'a str,
    remaining: u64,
    hash: Context,
    /// When a log line reports that the transfer is slow. `None` after that.
    slow_at: Option<Instant>,
}

impl ChunkStream<'_> {
    fn send_blocks(&mut self, blocks: &Receiver<Bytes>) -> Result<(), SaveError> {
        let runtime = self.runtime;
        let sender = self.sender;
        while let Ok(mut block) = self.pace.wait(|| blocks.recv()) {
            self.hash.update(&block);
            let permits = sender.reserve_many(block.len().div_ceil(CHUNK_BYTES));
            for permit in self.pace.wait(|| runtime.block_on(permits)).map_err(|_| SaveError::Unwanted)? {
                let blob = block.split_to(block.len().min(CHUNK_BYTES));
                // An image that turns out larger than its layout ends with an error.
                self.remaining = self.remaining.saturating_sub(blob.len() as u64);
                permit.send(Ok(self.message(blob)));
            }
            if self.slow_at.is_some_and(|at| Instant::now() >= at) {
                self.slow_at = None;
                warn!("remaining-bytes" = self.remaining, "snapshotting taking too long to transfer");
            }
            self.pace.rest();
        }
        Ok(())
    }

    /// Sends the checksum that ends a snapshot.
    fn send_checksum(self) -> Result<(), SaveError> {
        info!("sending database sha256 checksum to client");
        let checksum = Bytes::copy_from_slice(self.hash.clone().finish().as_ref());
        self.sender.blocking_send(Ok(self.message(checksum))).map_err(|_| SaveError::Unwanted)
    }

    fn message(&self, blob: Bytes) -> SnapshotResponse {
        SnapshotResponse {
            header: None,
            remaining_bytes: self.remaining,
            blob,
            version: self.version.to_owned(),
        }
    }
}
