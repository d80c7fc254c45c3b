// SPDX-License-Identifier: Apache-2.0
//! Writes the pieces of an incoming snapshot to a file.
//!
//! Owns      the transfer that is coming in, also between two connections, and the thread that writes it.
//! Holds     a thread decompresses, checks and writes while the connection receives the next pieces.
//! Never     waits for the disk on the connection's thread.

use super::{
    compression::{ACCEPTS_ZSTD, PieceDecoder},
    error::{STALL, TransferError},
};
use crate::{
    peer::transport::{
        handshake::{PeerRejection, frame_response},
        wire::{FrameReader, SnapshotPosition},
    },
    scheduling::pacing::spawn_background,
};
use bytes::Bytes;
use cairn_core::EntryId;
use cairn_engine::{Options, snapshot::SnapshotReceiver};
use cairn_host::net::transport::{body::ResponseBody, upload::IncomingBody};
use http::{HeaderValue, Response, StatusCode};
use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};
use tokio::{
    sync::{Mutex, OwnedMutexGuard, mpsc},
    task::spawn_blocking,
};
use tracing::warn;

/// The maximum number of pieces that have arrived and wait for the thread that writes.
const PIECES_WAITING_MAX: usize = 2;
/// This much can arrive over a link with a wrong MTU, too.
const PACKET_BYTES_MAX: usize = 1500;

/// A store that is coming in.
struct IncomingSnapshot {
    transfer: u64,
    receiver: SnapshotReceiver,
}

/// The place of the one transfer that a member takes at a time. It is locked while a connection works on it.
#[derive(Default)]
pub(crate) struct SnapshotSlot {
    incoming: Arc<Mutex<Option<IncomingSnapshot>>>,
    link: Arc<LinkActivity>,
}

#[derive(Default)]
struct LinkActivity {
    /// The transfer waits for the sender's next bytes.
    is_awaited: AtomicBool,
    has_delivered: AtomicBool,
}

impl LinkActivity {
    fn record(&self, bytes: usize) {
        if bytes > PACKET_BYTES_MAX {
            self.has_delivered.store(true, Relaxed);
        }
    }
}

impl SnapshotSlot {
    pub(crate) fn is_busy(&self) -> bool {
        self.incoming.try_lock().is_err()
    }

    /// Returns whether a transfer has got data since the last call, or waits only for this member's own disk or CPU.
    pub(crate) fn poll_link_works(&self) -> bool {
        let has_delivered = self.link.has_delivered.swap(false, Relaxed);
        has_delivered || (!self.link.is_awaited.load(Relaxed) && self.is_busy())
    }

    /// Removes the file of a transfer that has broken off.
    pub(crate) async fn discard(&self) {
        let mut slot = self.incoming.clone().lock_owned().await;
        if let Some(IncomingSnapshot { receiver, .. }) = slot.take() {
            ReceivedStore { receiver, _slot: slot }.discard().await;
        }
    }

    /// Continues the transfer in the slot if it has the same number. Otherwise begins a new one in its place.
    pub(crate) async fn open(
        &self,
        transfer: u64,
        file: PathBuf,
        options: Options,
    ) -> Result<SnapshotIntake, PeerRejection> {
        let busy = |_| PeerRejection(StatusCode::CONFLICT, "another snapshot is coming in".to_owned());
        let mut slot = self.incoming.clone().try_lock_owned().map_err(busy)?;
        let link = self.link.clone();
        // Removing the file of an older transfer can take seconds.
        let opening = move || {
            let incoming = match slot.take().filter(|incoming| incoming.transfer == transfer) {
                Some(incoming) => incoming,
                None => IncomingSnapshot { transfer, receiver: SnapshotReceiver::new(&file, options)? },
            };
            let position = incoming.receiver.position().into();
            *slot = Some(incoming);
            Ok::<_, TransferError>(SnapshotIntake { slot, link, position })
        };
        let opened = spawn_blocking(opening).await.unwrap_or_else(|error| Err(error.into()));
        opened.map_err(|error| PeerRejection(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
    }
}

/// A transfer, while one connection has it.
pub(crate) struct SnapshotIntake {
    slot: OwnedMutexGuard<Option<IncomingSnapshot>>,
    link: Arc<LinkActivity>,
    /// The position from which the sender continues.
    pub position: SnapshotPosition,
}

/// A store that has arrived. It keeps the slot, because the next transfer would replace its file.
pub(crate) struct ReceivedStore {
    pub receiver: SnapshotReceiver,
    _slot: OwnedMutexGuard<Option<IncomingSnapshot>>,
}

impl ReceivedStore {
    /// Returns the last entry that the store has applied. Once the store is verified, this reads no page.
    pub(crate) fn last_entry(&mut self) -> Result<EntryId, cairn_engine::Error> {
        Ok(self.receiver.verify(cairn_mvcc::SCHEMA, &mut |_| ())?.meta().into())
    }

    /// Removes its file.
    pub(crate) async fn discard(self) {
        let removing = move || {
            let ReceivedStore { receiver, _slot } = self;
            receiver.abandon()
        };
        if let Ok(Err(error)) = spawn_blocking(removing).await {
            warn!(%error, "cannot remove a store that is not needed");
        }
    }
}

impl SnapshotIntake {
    /// Keeps the slot for the result of [`SnapshotIntake::fill`].
    pub(crate) fn keep(self, receiver: SnapshotReceiver) -> ReceivedStore {
        ReceivedStore { receiver, _slot: self.slot }
    }

    /// Takes in pieces until the store is complete. If the connection breaks, the transfer stays in the slot for the
    /// next connection.
    pub(crate) async fn fill(
        &mut self,
        frames: &mut FrameReader<IncomingBody>,
    ) -> Result<SnapshotReceiver, TransferError> {
        let IncomingSnapshot { transfer, receiver } = self.slot.take().ok_or(TransferError::BrokenOff)?;
        let (pieces, waiting) = mpsc::channel(PIECES_WAITING_MAX);
        let written = spawn_background("snapshot-write", move || write(receiver, waiting));
        let written = written.map_err(TransferError::Spawn)?;
        let broken = tokio::select! {
            broken = forward(frames, &pieces, &self.link) => broken,
            () = pieces.closed() => TransferError::BrokenOff,
        };
        self.link.is_awaited.store(false, Relaxed);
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
async fn forward(
    frames: &mut FrameReader<IncomingBody>,
    pieces: &mpsc::Sender<Bytes>,
    link: &LinkActivity,
) -> TransferError {
    loop {
        link.is_awaited.store(true, Relaxed);
        let received = frames.next_unless_silent(STALL, |bytes| link.record(bytes)).await;
        link.is_awaited.store(false, Relaxed);
        match received {
            Ok(Some(piece)) => {
                link.record(piece.len());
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
