// SPDX-License-Identifier: Apache-2.0
//! The receiving end of a snapshot.
//!
//! Owns      the transfer that is coming in, also between two connections, and the thread that writes it.
//! Holds     1. a thread decompresses, checks and writes while the connection receives the next pieces;
//!           2. a received store replaces the old one only after the replica has agreed and every thread of the
//!              member has ended. The steps are: verify, sync, rename, sync the directory. Then the member starts as
//!              after a crash.
//! Never     waits for the disk on the connection's thread.

use super::{
    STALL, TransferError,
    compression::{ACCEPTS_ZSTD, PieceDecoder},
};
use crate::{
    config::PeerTime,
    pacing::spawn_background,
    peers::{
        accept::{PeerRejection, frame_response, make_welcome},
        stats::InFlightGuard,
        wire::{FrameReader, Hello, SnapshotPosition, Welcome, frame},
    },
    shared::{ReplicaMessage, SharedState},
};
use ::http::{HeaderValue, Response, StatusCode};
use bytes::Bytes;
use cairn_core::MemberId;
use cairn_engine::{Options, failpoints::failpoint, snapshot::SnapshotReceiver};
use cairn_host::net::transport::{body::ResponseBody, upload::IncomingBody};
use std::{
    path::PathBuf,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};
use tokio::{
    sync::{Mutex, OwnedMutexGuard, mpsc, oneshot},
    task::spawn_blocking,
};
use tracing::{info, warn};

/// Most pieces that have arrived and wait for the thread that writes.
const PIECES_WAITING_MAX: usize = 2;
/// Time for the last answer to leave.
const FAREWELL: Duration = Duration::from_millis(100);

/// A store that is coming in.
struct IncomingSnapshot {
    transfer: u64,
    receiver: SnapshotReceiver,
}

/// The place of the one transfer that a member takes at a time. It is locked while a connection works on it.
#[derive(Default)]
pub(crate) struct SnapshotSlot(Arc<Mutex<Option<IncomingSnapshot>>>);

impl SnapshotSlot {
    pub fn is_busy(&self) -> bool {
        self.0.try_lock().is_err()
    }

    /// Continues the transfer in the slot if it has the same number. Otherwise begins a new one in its place.
    pub(in crate::peers) async fn open(
        &self,
        transfer: u64,
        file: PathBuf,
        options: Options,
    ) -> Result<SnapshotIntake, PeerRejection> {
        let busy = |_| PeerRejection(StatusCode::CONFLICT, "another snapshot is coming in".to_owned());
        let mut slot = self.0.clone().try_lock_owned().map_err(busy)?;
        // Removing the file of an older transfer can take seconds.
        let opening = move || {
            let incoming = match slot.take().filter(|incoming| incoming.transfer == transfer) {
                Some(incoming) => incoming,
                None => IncomingSnapshot { transfer, receiver: SnapshotReceiver::new(&file, options)? },
            };
            let position = incoming.receiver.position().into();
            *slot = Some(incoming);
            Ok::<_, TransferError>(SnapshotIntake { slot, position })
        };
        let opened = spawn_blocking(opening).await.unwrap_or_else(|error| Err(error.into()));
        opened.map_err(|error| PeerRejection(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
    }
}

/// A transfer, while one connection has it.
pub(in crate::peers) struct SnapshotIntake {
    slot: OwnedMutexGuard<Option<IncomingSnapshot>>,
    /// The position from which the sender continues.
    pub position: SnapshotPosition,
}

impl SnapshotIntake {
    /// Takes in pieces until the store is complete. If the connection breaks, the transfer stays in the slot for the
    /// next connection.
    pub async fn fill(
        &mut self,
        frames: &mut FrameReader<IncomingBody>,
    ) -> Result<SnapshotReceiver, TransferError> {
        let IncomingSnapshot { transfer, receiver } = self.slot.take().ok_or(TransferError::BrokenOff)?;
        let (pieces, waiting) = mpsc::channel(PIECES_WAITING_MAX);
        let written = spawn_background("snapshot-write", move || write(receiver, waiting));
        let written = written.map_err(TransferError::Spawn)?;
        let broken = tokio::select! {
            broken = forward(frames, &pieces) => broken,
            () = pieces.closed() => TransferError::BrokenOff,
        };
        // This lets the thread end, once it has written the pieces that wait.
        drop(pieces);
        let receiver = written.await??;
        if receiver.is_complete() {
            return Ok(receiver);
        }
        *self.slot = Some(IncomingSnapshot { transfer, receiver });
        Err(broken)
    }
}

/// Passes pieces to the thread that writes. Returns why no more come.
async fn forward(frames: &mut FrameReader<IncomingBody>, pieces: &mpsc::Sender<Bytes>) -> TransferError {
    loop {
        match frames.next_unless_silent(STALL).await {
            Ok(Some(piece)) => {
                if pieces.send(piece).await.is_err() {
                    return TransferError::BrokenOff;
                }
            }
            Ok(None) => return TransferError::BrokenOff,
            Err(error) => return TransferError::Frame(error),
        }
    }
}

/// Writes pieces until the store is complete, or no more come.
fn write(
    mut receiver: SnapshotReceiver,
    mut pieces: mpsc::Receiver<Bytes>,
) -> Result<SnapshotReceiver, TransferError> {
    receiver.broken_off();
    let mut write_all = || {
        let mut decoder = PieceDecoder::new().map_err(TransferError::Compression)?;
        while !receiver.is_complete()
            && let Some(piece) = pieces.blocking_recv()
        {
            receiver.push(decoder.decode(&piece).map_err(TransferError::Compression)?)?;
        }
        Ok::<_, TransferError>(())
    };
    let Err(error) = write_all() else { return Ok(receiver) };
    // No connection continues this transfer, and its file may have filled the disk.
    Err(match receiver.abandon() {
        Ok(()) => error,
        Err(removal) => TransferError::NotRemoved { write: Box::new(error), removal },
    })
}

/// Makes the answer to the sender of a snapshot from the frames that arrive on `frames`.
pub(crate) fn snapshot_response(frames: mpsc::Receiver<Bytes>) -> Response<ResponseBody> {
    let mut response = frame_response(frames);
    response.headers_mut().insert(ACCEPTS_ZSTD, HeaderValue::from_static("true"));
    response
}

/// Receives a snapshot.
pub(crate) async fn receive(
    shared: &Arc<SharedState>,
    hello: &Hello,
    frames: FrameReader<IncomingBody>,
) -> Response<ResponseBody> {
    let file = shared.disk.snapshot_file();
    let options = shared.disk.engine_options();
    let mut intake = match shared.peers.incoming.open(hello.transfer, file, options).await {
        Ok(intake) => intake,
        Err(rejection) => return rejection.into(),
    };
    let (responses, body) = mpsc::channel(2);
    let position = Some(intake.position);
    // The channel has room for the first frame.
    responses.send(frame(&Welcome { position, ..make_welcome(shared, hello) })).await.ok();
    let last_frame = frame(&make_welcome(shared, hello));
    let shared = shared.clone();
    let from = MemberId(hello.from);
    tokio::spawn(async move {
        shared.life.snapshots_arriving.fetch_add(1, Relaxed);
        info!(from = %from, "receiving database snapshot");
        let counters = shared.peers.counters_of(from);
        let under_way = InFlightGuard::begin(&counters.snapshots_receiving);
        let since = Instant::now();
        let received = receive_store(&shared, &mut intake, frames).await;
        shared.observer.installing(matches!(received, Ok(Some(_))));
        drop(under_way);
        match received {
            Ok(received) => {
                counters.snapshots_received.fetch_add(1, Relaxed);
                shared.observer.peer_timed(from.0, PeerTime::SnapshotReceived, since.elapsed().as_secs_f64());
                // The sender may be gone. If not, it gets the answer before this member ends.
                responses.send(last_frame).await.ok();
                tokio::time::sleep(FAREWELL).await;
                if let Some(receiver) = received {
                    shared.replace_store(receiver);
                }
            }
            Err(error) => {
                counters.snapshot_receive_failures.fetch_add(1, Relaxed);
                warn!(from = %from, %error, "failed to receive database snapshot");
            }
        }
        shared.life.snapshots_arriving.fetch_sub(1, Relaxed);
    });
    snapshot_response(body)
}

/// Receives and verifies a store. Returns `None` if the replica does not need it.
async fn receive_store(
    shared: &Arc<SharedState>,
    intake: &mut SnapshotIntake,
    mut frames: FrameReader<IncomingBody>,
) -> Result<Option<SnapshotReceiver>, TransferError> {
    let mut receiver = intake.fill(&mut frames).await?;
    shared.observer.installing(true);
    let verifying = move || {
        failpoint("raftBeforeSaveSnap");
        let meta = receiver.verify(cairn_mvcc::SCHEMA, &mut |_| ()).map(|received| {
            let meta = received.meta();
            (meta.applied_index, meta.applied_term)
        });
        failpoint("raftAfterSaveSnap");
        (receiver, meta)
    };
    let (receiver, meta) = spawn_blocking(verifying).await?;
    let (index, term) = meta?;
    // The log may have caught up during the transfer, so only the replica knows whether the store is still needed.
    let (to, decision) = oneshot::channel();
    if shared.queues.replica.push(ReplicaMessage::CheckSnapshot { last: (index, term).into(), to }).is_err() {
        return Err(TransferError::MemberEnds);
    }
    let must_install = decision.await.map_err(|_| TransferError::MemberEnds)?;
    if !must_install {
        spawn_blocking(move || receiver.abandon()).await??;
        return Ok(None);
    }
    info!("applied-index" = index, "a snapshot takes the place of the store");
    Ok(Some(receiver))
}
