// SPDX-License-Identifier: Apache-2.0
//! Sends a pinned checkpoint in pieces to a member that is so far behind that the log no longer has its next entry.
//!
//! Owns      both ends of a transfer, and how often it is tried.
//! Holds     1. a transfer that breaks off continues where the receiver stopped;
//!           2. the sender reads while its writers work, at a bounded rate and with a few frames in memory;
//!           3. a received store replaces the old one only after the replica has agreed and every thread of the
//!              member has ended. The steps are: verify, sync, rename, sync the directory. Then the member starts as
//!              after a crash.
//! Never     changes a file that is in use.

use super::{
    accept::{PeerRejection, frame_response, make_welcome},
    dial::{DialError, PeerConnection, hello, read_welcome},
    dialer::ConnectError,
    stats::InFlightGuard,
    wire::{FrameError, FrameReader, Hello, SNAPSHOT, SnapshotPosition, Welcome, frame, raw_frame},
};
use crate::net::transport::upload::IncomingBody;
use crate::{
    member::{
        config::PeerTime,
        shared::{ReplicaMessage, SharedState},
    },
    net::transport::body::ResponseBody,
};
use ::http::{Response, StatusCode};
use cairn_core::{LogIndex, MemberId, boot::draw, replica::Input};
use cairn_engine::{
    Error as EngineError, Options,
    failpoints::failpoint,
    snapshot::{Snapshot, SnapshotReceiver},
};
use std::{
    path::Path,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinError,
    time::timeout,
};
use tracing::{info, warn};

/// How often one transfer is tried.
const TRIES: u32 = 5;
const RETRY: Duration = Duration::from_millis(500);
const HANDSHAKE: Duration = Duration::from_secs(5);
/// Time for the receiver to verify and install a snapshot after its last byte.
const INSTALL: Duration = Duration::from_secs(600);
/// The receiver gives a connection up if no frame arrives for this long.
const STALL: Duration = Duration::from_secs(30);
/// Most bytes that a sender reads in a second.
const BYTES_A_SECOND: u64 = 100 << 20;
const FRAMES_AHEAD: usize = 2;
/// After a transfer the log keeps the entries that follow the snapshot for this long, so that the peer can catch up.
const CATCH_UP: Duration = Duration::from_secs(60);
/// Time for the last answer to leave.
const FAREWELL: Duration = Duration::from_millis(100);

/// Why a snapshot was not sent or not received.
#[derive(Debug, thiserror::Error)]
pub(super) enum TransferError {
    #[error("it has no address")]
    NoAddress,
    #[error("it broke off")]
    BrokenOff,
    #[error("the member ends")]
    MemberEnds,
    #[error("{0}")]
    Dial(#[from] DialError),
    #[error("{0}")]
    Frame(FrameError),
    #[error("{0}")]
    Engine(#[from] EngineError),
    /// A write failed, and so did the removal of the partial file.
    #[error("{write}; {removal}")]
    NotRemoved { write: Box<EngineError>, removal: EngineError },
    #[error("{0}")]
    Task(#[from] JoinError),
}

/// A store that is coming in. It is kept between two connections.
pub(super) struct IncomingSnapshot {
    transfer: u64,
    receiver: SnapshotReceiver,
}

impl IncomingSnapshot {
    /// Continues the transfer `before` if it has the same number. Otherwise begins a new one in its place.
    pub fn resume_or_begin(
        before: Option<IncomingSnapshot>,
        transfer: u64,
        file: &Path,
        options: impl FnOnce() -> Options,
    ) -> Result<IncomingSnapshot, EngineError> {
        match before {
            Some(incoming) if incoming.transfer == transfer => Ok(incoming),
            // The new transfer replaces the file of the old one.
            _ => {
                SnapshotReceiver::new(file, options()).map(|receiver| IncomingSnapshot { transfer, receiver })
            }
        }
    }

    /// Returns the position from which the sender continues.
    pub fn position(&self) -> SnapshotPosition {
        self.receiver.position().into()
    }

    /// Takes in pieces until the store is complete. If the connection breaks, puts the transfer into `slot` for the
    /// next connection.
    pub async fn fill(
        mut self,
        slot: &mut Option<IncomingSnapshot>,
        frames: &mut FrameReader<IncomingBody>,
    ) -> Result<SnapshotReceiver, TransferError> {
        self.receiver.broken_off();
        while !self.receiver.is_complete() {
            let next = timeout(STALL, frames.next()).await.unwrap_or(Err(FrameError::Broken));
            let piece = match next {
                Ok(Some(piece)) => piece,
                ended => {
                    *slot = Some(self);
                    return Err(ended.err().map_or(TransferError::BrokenOff, TransferError::Frame));
                }
            };
            let pushing = move || {
                let pushed = self.receiver.push(&piece);
                (self, pushed)
            };
            let (back, pushed) = tokio::task::spawn_blocking(pushing).await?;
            self = back;
            if let Err(error) = pushed {
                // No connection continues this transfer, and its file may have filled the disk.
                return Err(match self.receiver.abandon() {
                    Ok(()) => error.into(),
                    Err(removal) => TransferError::NotRemoved { write: Box::new(error), removal },
                });
            }
        }
        Ok(self.receiver)
    }
}

/// Sends a peer the newest checkpoint, and reports to the replica whether the peer has it.
pub(super) async fn send(shared: Arc<SharedState>, peer: MemberId) {
    let counters = shared.peers.counters_of(peer);
    let under_way = InFlightGuard::begin(&counters.snapshots_sending);
    let since = Instant::now();
    let sent = transfer(&shared, peer).await;
    drop(under_way);
    let installed = match sent {
        Ok(()) => {
            counters.snapshots_sent.fetch_add(1, Relaxed);
            shared.observer.peer_timed(peer.0, PeerTime::SnapshotSent, since.elapsed().as_secs_f64());
            true
        }
        Err(error) => {
            counters.snapshot_send_failures.fetch_add(1, Relaxed);
            warn!(to = %peer, %error, "failed to send database snapshot");
            false
        }
    };
    // A closed queue means that the member ends.
    shared.queues.replica.push(Input::SnapshotEnded { peer: peer.0, installed }.into()).ok();
}

async fn transfer(shared: &Arc<SharedState>, peer: MemberId) -> Result<(), TransferError> {
    let pinning = {
        let db = shared.disk.db.clone();
        move || db.snapshot()
    };
    let snapshot = tokio::task::spawn_blocking(pinning).await?;
    let snapshot = Arc::new(snapshot?);
    let index = snapshot.header().meta.applied_index;
    shared.peers.hold_log(peer, LogIndex(index), None);
    info!(to = %peer, "applied-index" = index, "sending database snapshot");
    let number = draw(shared.config.seed, shared.now_ms() ^ peer.0);
    let mut result = Err(TransferError::NoAddress);
    for attempt in 0..TRIES {
        let urls = shared.peers.urls_of(peer.0);
        let Some(url) = urls.get(attempt as usize % urls.len().max(1)) else { break };
        result = stream_snapshot(shared, peer, url, &snapshot, number).await.map_err(TransferError::from);
        if result.is_ok() || shared.life.is_ended() {
            break;
        }
        tokio::time::sleep(RETRY).await;
    }
    shared.peers.hold_log(peer, LogIndex(index), Some(Instant::now() + CATCH_UP));
    if result.is_ok() {
        info!(to = %peer, "applied-index" = index, "sent database snapshot");
    }
    result
}

/// Sends over one connection everything that the receiver does not have yet.
async fn stream_snapshot(
    shared: &SharedState,
    peer: MemberId,
    url: &str,
    snapshot: &Arc<Snapshot>,
    number: u64,
) -> Result<(), DialError> {
    let (frames, body) = mpsc::channel(FRAMES_AHEAD);
    let opening = async {
        let mut connection = PeerConnection::open(&shared.config.reach, url).await?;
        // The channel has room for the first frame.
        frames.send(frame(&hello(shared, peer, number))).await.ok();
        let response = connection.request(SNAPSHOT, body).await?;
        let (Welcome { position, .. }, responses) = read_welcome(shared.cluster_id, peer, response).await?;
        Ok::<_, DialError>((connection, position.unwrap_or_default(), responses))
    };
    let (connection, position, mut responses) =
        timeout(HANDSHAKE, opening).await.unwrap_or(Err(DialError::Late))?;
    let reading = {
        let snapshot = snapshot.clone();
        move || -> Result<(), EngineError> {
            let mut stream = snapshot.resume(position.into());
            let (began, mut sent) = (Instant::now(), 0);
            while let Some(piece) = stream.next()? {
                if frames.blocking_send(raw_frame(piece)).is_err() {
                    break;
                }
                sent += piece.len() as u64;
                let due = Duration::from_secs_f64(sent as f64 / BYTES_A_SECOND as f64);
                std::thread::sleep(due.saturating_sub(began.elapsed()));
            }
            Ok(())
        }
    };
    let read = tokio::task::spawn_blocking(reading);
    // The peer answers a second time when it has decided about the snapshot.
    let ended = timeout(INSTALL, responses.next()).await;
    // Closing the connection ends the task that still reads for it.
    drop(connection);
    match read.await {
        Ok(Err(error)) => return Err(ConnectError::Io(std::io::Error::other(error.to_string())).into()),
        Ok(Ok(())) => {}
        Err(panicked) => std::panic::resume_unwind(panicked.into_panic()),
    }
    match ended {
        Ok(Ok(Some(_))) => Ok(()),
        Ok(Ok(None)) => Err(DialError::Ended),
        Ok(Err(error)) => Err(error.into()),
        Err(_) => Err(DialError::Late),
    }
}

/// Receives a snapshot.
pub(super) async fn receive(
    shared: &Arc<SharedState>,
    hello: &Hello,
    frames: FrameReader<IncomingBody>,
) -> Response<ResponseBody> {
    // One snapshot at a time.
    let Ok(mut slot) = shared.peers.incoming.clone().try_lock_owned() else {
        return PeerRejection(StatusCode::CONFLICT, "another snapshot is coming in".to_owned()).into();
    };
    let (file, options) = (shared.disk.snapshot_file(), || shared.disk.engine_options());
    let incoming = match IncomingSnapshot::resume_or_begin(slot.take(), hello.transfer, &file, options) {
        Ok(incoming) => incoming,
        Err(error) => return PeerRejection(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into(),
    };
    let (responses, body) = mpsc::channel(2);
    let position = Some(incoming.position());
    // The channel has room for the first frame.
    responses.send(frame(&Welcome { position, ..make_welcome(shared, hello) })).await.ok();
    let last_frame = frame(&make_welcome(shared, hello));
    let (shared, from) = (shared.clone(), MemberId(hello.from));
    tokio::spawn(async move {
        shared.life.snapshots_arriving.fetch_add(1, Relaxed);
        info!(from = %from, "receiving database snapshot");
        let counters = shared.peers.counters_of(from);
        let under_way = InFlightGuard::begin(&counters.snapshots_receiving);
        let since = Instant::now();
        let taken = take(&shared, &mut slot, incoming, frames).await;
        shared.observer.installing(matches!(taken, Ok(Some(_))));
        drop(under_way);
        match taken {
            Ok(taken) => {
                counters.snapshots_received.fetch_add(1, Relaxed);
                shared.observer.peer_timed(from.0, PeerTime::SnapshotReceived, since.elapsed().as_secs_f64());
                // The sender may be gone. If not, it gets the answer before this member ends.
                responses.send(last_frame).await.ok();
                tokio::time::sleep(FAREWELL).await;
                if let Some(receiver) = taken {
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
    frame_response(body)
}

async fn take(
    shared: &Arc<SharedState>,
    slot: &mut Option<IncomingSnapshot>,
    incoming: IncomingSnapshot,
    mut frames: FrameReader<IncomingBody>,
) -> Result<Option<SnapshotReceiver>, TransferError> {
    let mut receiver = incoming.fill(slot, &mut frames).await?;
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
    let (receiver, meta) = tokio::task::spawn_blocking(verifying).await?;
    let (index, term) = meta?;
    let (to, decision) = oneshot::channel();
    if shared.queues.replica.push(ReplicaMessage::CheckSnapshot { last: (index, term).into(), to }).is_err() {
        return Err(TransferError::MemberEnds);
    }
    match decision.await {
        Ok(true) => {
            info!("applied-index" = index, "a snapshot takes the place of the store");
            Ok(Some(receiver))
        }
        Ok(false) => receiver.abandon().map(|()| None).map_err(TransferError::from),
        Err(_) => Err(TransferError::MemberEnds),
    }
}
