// SPDX-License-Identifier: Apache-2.0
//! `Maintenance.Snapshot`: sends the store as an image of etcd's database, while writes continue.
//!
//! Owns      the thread that makes an image, and the messages that it is cut into (SN-2, SN-3).
//! Holds     1. an image is made no faster than its caller takes it, and ends when the caller has gone;
//!           2. at most [`CHUNKS_WAITING_MAX`] messages of an image are in memory, and at most [`IMAGES_MAX`] images
//!              are made at a time;
//!           3. a mirror that has only a part of its source's data gives no image.
//! Never     stops a writer: the image is read from a view.

use crate::member::{RpcError, shared::SharedState};
use bytes::Bytes;
use cairn_core::{
    Version,
    etcd::{DatabaseImage, SaveError, StateCapture},
    mirror::HALF_COPIED,
    state::ClusterView,
};
use cairn_mvcc::Reader;
use cairn_proto::{errors, etcdserverpb::SnapshotResponse};
use sha2::{Digest as _, Sha256};
use std::{
    cell::Cell,
    io,
    sync::{Arc, LazyLock},
    time::{Duration, Instant},
};
use tokio::sync::{Semaphore, mpsc};
use tracing::{info, warn};

/// The size of a message, which is the same as etcd's.
const CHUNK_BYTES: usize = 32 << 10;
/// Most messages that are made and not sent yet.
const CHUNKS_WAITING_MAX: usize = 8;
/// Most images that are made at a time. More callers wait.
const IMAGES_MAX: usize = 4;
/// An image is slow if it takes longer than this, and longer than its size needs at this rate. A slow one is logged.
const SLOW: Duration = Duration::from_secs(30);
const SLOW_BYTES_PER_S: u64 = 100 << 20;
/// Beside writers, the thread of an image works and rests in turn, for these times.
const WORK: Duration = Duration::from_micros(400);
const REST: Duration = Duration::from_millis(2);

static PERMITS: LazyLock<Arc<Semaphore>> = LazyLock::new(|| Arc::new(Semaphore::new(IMAGES_MAX)));

/// The messages of an image.
pub type SnapshotChunks = mpsc::Receiver<Result<SnapshotResponse, RpcError>>;

/// Begins an image of the store as it is now.
///
/// # Errors
/// If the member stops.
pub(in crate::member) async fn begin_image(shared: &Arc<SharedState>) -> Result<SnapshotChunks, RpcError> {
    let permit = PERMITS.clone().acquire_owned().await.map_err(|_| errors::STOPPED)?;
    let (sender, chunks) = mpsc::channel(CHUNKS_WAITING_MAX);
    let shared = shared.clone();
    tokio::task::spawn_blocking(move || {
        let _permit = permit;
        if let Err(error) = send(&shared, &sender)
            && !sender.is_closed()
        {
            warn!(%error, "failed to send database snapshot to client");
            // This fails only if the caller has gone.
            drop(sender.blocking_send(Err(errors::CORRUPT)));
        }
    });
    Ok(chunks)
}

fn send(
    shared: &Arc<SharedState>,
    sender: &mpsc::Sender<Result<SnapshotResponse, RpcError>>,
) -> Result<(), SaveError> {
    let Some(moment) = moment(shared)? else {
        // This fails only if the caller has gone.
        drop(sender.blocking_send(Err(HALF_COPIED)));
        return Ok(());
    };
    let storage = shared.cluster.versions.storage();
    let (caller, pace) = (sender.clone(), ImagePacer::new(shared.reads.reader.clone()));
    let wanted = move || {
        pace.rest();
        !caller.is_closed()
    };
    let image = DatabaseImage::at(moment, storage.unwrap_or(Version::OWN), Box::new(wanted))?;
    let (total, version) = (image.bytes(), storage.map(|version| version.to_string()).unwrap_or_default());
    info!("total-bytes" = total, "storage-version" = version, "sending database snapshot to client");
    let slow_after = SLOW.max(Duration::from_secs(total / SLOW_BYTES_PER_S));
    let mut out = ChunkWriter {
        sender,
        version: version.clone(),
        chunk: Vec::with_capacity(CHUNK_BYTES),
        remaining: total,
        hash: Sha256::new(),
        slow_at: Some(Instant::now() + slow_after),
    };
    image.write(&mut out)?;
    out.finish().map_err(cairn_bbolt::WriteError::from)?;
    info!(
        "total-bytes" = total,
        "storage-version" = version,
        "successfully sent database snapshot to client"
    );
    Ok(())
}

/// Captures the state between two batches: the thread `state` holds the lessor while it applies one.
/// Returns `None` for a half-copied mirror.
fn moment(shared: &SharedState) -> Result<Option<StateCapture>, SaveError> {
    let may_be_mirror = shared.cluster.view().mirror.is_active();
    let lessor = shared.leases.lessor();
    let (stored, leases) = (shared.reads.reader.stored()?, lessor.stored());
    if may_be_mirror {
        // The published view of the cluster may be a batch behind the store.
        let mirror = ClusterView::restore(|tree| stored.small_scan(tree))?.mirror;
        if mirror.is_half_copied(stored.revision(), leases.iter().map(|lease| lease.id)) {
            return Ok(None);
        }
    }
    Ok(Some(StateCapture { stored, leases, auth: shared.auth.users.auth() }))
}

/// Leaves processor time to clients that write. The image of an idle member is made at full speed.
struct ImagePacer {
    reader: Reader,
    /// When the last slice of work began, and the revision before its rest.
    slice: Cell<(Instant, Option<i64>)>,
}

impl ImagePacer {
    fn new(reader: Reader) -> ImagePacer {
        ImagePacer { slice: Cell::new((Instant::now(), reader.revision().ok())), reader }
    }

    /// Rests after a slice of work, if clients wrote during that slice or the rest before it.
    fn rest(&self) {
        let (since, before) = self.slice.get();
        if since.elapsed() < WORK {
            return;
        }
        let revision = self.reader.revision().ok();
        if revision != before {
            std::thread::sleep(REST);
        }
        self.slice.set((Instant::now(), revision));
    }
}

/// Cuts an image into messages.
struct ChunkWriter<'a> {
    sender: &'a mpsc::Sender<Result<SnapshotResponse, RpcError>>,
    version: String,
    chunk: Vec<u8>,
    remaining: u64,
    hash: Sha256,
    /// When the log reports that the transfer is slow. `None` after that.
    slow_at: Option<Instant>,
}

impl ChunkWriter<'_> {
    fn send_chunk(&mut self) -> io::Result<()> {
        let blob = std::mem::replace(&mut self.chunk, Vec::with_capacity(CHUNK_BYTES));
        self.hash.update(&blob);
        self.remaining -= blob.len() as u64;
        if self.slow_at.is_some_and(|at| Instant::now() >= at) {
            self.slow_at = None;
            warn!("remaining-bytes" = self.remaining, "snapshotting taking too long to transfer");
        }
        self.send(blob)
    }

    fn send(&self, blob: Vec<u8>) -> io::Result<()> {
        let message = SnapshotResponse {
            header: None,
            remaining_bytes: self.remaining,
            blob: Bytes::from(blob),
            version: self.version.clone(),
        };
        self.sender.blocking_send(Ok(message)).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    /// Sends the rest, and the checksum that ends a snapshot.
    fn finish(mut self) -> io::Result<()> {
        if !self.chunk.is_empty() {
            self.send_chunk()?;
        }
        info!("sending database sha256 checksum to client");
        let hash = self.hash.clone().finalize();
        self.send(hash.to_vec())
    }
}

impl io::Write for ChunkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let len = bytes.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..len]);
        if self.chunk.len() == CHUNK_BYTES {
            self.send_chunk()?;
        }
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
