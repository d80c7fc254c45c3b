// SPDX-License-Identifier: Apache-2.0
//! The sending end of a snapshot.
//!
//! Owns      the two threads of a transfer, its timeouts, and how often it is tried.
//! Holds     1. one thread reads, checks and compresses while the other sends, with [`FRAMES_AHEAD`] frames between;
//!           2. neither is a thread that serves clients or sends heartbeats.
//! Never     reads faster than the latency of clients allows.

use super::retention::{await_restart, follow_receiver};
use crate::{
    peer::{
        replication::greeting::hello,
        table::{InFlightGuard, LogHold},
        transport::{
            connection::{DialError, PeerConnection, read_welcome},
            snapshot::{
                compression::{ACCEPTS_ZSTD, CompressionTuner, PieceEncoder, SpeedSample},
                error::{STALL, TransferError, pause_after_failure},
            },
            wire::{FrameReader, SNAPSHOT, frame, raw_frame},
        },
    },
    scheduling::pacing::spawn_background,
    state::shared::SharedState,
    types::observer::PeerTime,
};
use bytes::Bytes;
use cairn_common::syntax::format_size;
use cairn_core::{LogIndex, MemberId, boot::draw, replica::Input};
use cairn_engine::{
    page::PAGE_BYTES,
    snapshot::{Snapshot, StreamPosition},
};
use cairn_insight::EventKind;
use hyper::body::Incoming;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};
use tokio::{runtime::Builder, sync::mpsc, time::timeout};
use tracing::{info, warn};

/// A transfer ends after this many tries in a row that brought the receiver no further.
const TRIES: u32 = 5;
const RETRY: Duration = Duration::from_millis(500);
/// A transfer that has come this far, or has moved for this long, is expensive to retry. It is tried for
/// `RESUME_TIMEOUT`, which outlasts the receiver's wait for the broken connection.
const LARGE_BYTES: u64 = 64 << 20;
const LONG_TRANSFER: Duration = Duration::from_secs(5);
const RESUME_TIMEOUT: Duration = STALL.saturating_mul(2).saturating_add(Duration::from_secs(5));
/// A receiver that still responds to pings has this long to take a frame, and to verify the snapshot after the last
/// one. It also gets as long as the size takes at this rate.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(600);
const VERIFY_BYTES_PER_S: u64 = 10 << 20;
const FRAMES_AHEAD: usize = 2;

/// Sends a peer the newest checkpoint. A task then tells the replica whether the peer has it, and keeps the WAL until
/// the peer has caught up. `wanted` is set if the peer has requested the checkpoint for a repair.
pub(crate) async fn send(
    shared: Arc<SharedState>,
    peer: MemberId,
    wanted: Option<LogIndex>,
) -> Result<(), TransferError> {
    let counters = shared.peers.counters_of(peer);
    let under_way = InFlightGuard::begin(&counters.snapshots_sending);
    let since = Instant::now();
    // The log is held before the checkpoint is pinned. Otherwise the entries right after it could be released.
    let hold = shared.peers.holds.hold();
    let (sent, may_have_all) = match transfer(&shared, peer, wanted, &hold).await {
        Ok(outcome) => outcome,
        Err(error) => (Err(error), false),
    };
    drop(under_way);
    let installed = sent.is_ok();
    if let Err(error) = &sent {
        counters.snapshot_send_failures.fetch_add(1, Relaxed);
        warn!(to = %peer, %error, "failed to send database snapshot");
        if let Some(damage) = error.damage() {
            shared.life.damage.report(damage.clone());
        }
    } else {
        counters.snapshots_sent.fetch_add(1, Relaxed);
        shared.observer.peer_timed(peer.0, PeerTime::SnapshotSent, since.elapsed().as_secs_f64());
    }
    // Raft would ask again at once, and each attempt reads the store up to the damage.
    let has_met_damage = sent.as_ref().is_err_and(|error| error.damage().is_some());
    let is_withheld = matches!(sent, Err(TransferError::ReceiverIntact));
    let pause = (has_met_damage || is_withheld).then(|| pause_after_failure(since.elapsed()));
    tokio::spawn(async move {
        if let Some(pause) = pause {
            tokio::time::sleep(pause).await;
        }
        if may_have_all {
            await_restart(&hold, &shared, peer).await;
        }
        // A closed queue means that the member ends.
        shared.queues.replica.push(Input::SnapshotEnded { peer: peer.0, installed }.into()).ok();
        if may_have_all {
            follow_receiver(&hold, &shared, peer).await;
        }
    });
    sent
}

/// Pins a checkpoint and sends it. Returns the result of sending, and whether the last byte has left: the peer may
/// then install the snapshot even if its answer was lost.
async fn transfer(
    shared: &Arc<SharedState>,
    peer: MemberId,
    wanted: Option<LogIndex>,
    hold: &LogHold,
) -> Result<(Result<(), TransferError>, bool), TransferError> {
    // A later leader may have released the entries that show the conflict. The alarm remembers it.
    if shared.cluster.has_stopped_for(peer) {
        return Err(TransferError::ReceiverIntact);
    }
    let db = shared.disk.db.clone();
    let snapshot = tokio::task::spawn_blocking(move || db.snapshot()).await??;
    let index = snapshot.header().meta.applied_index;
    let total_bytes = snapshot.header().pages * PAGE_BYTES as u64;
    hold.fit(index, total_bytes);
    info!(to = %peer, "applied-index" = index, "total-bytes" = total_bytes, "sending database snapshot");
    let transfer = OutgoingSnapshot {
        number: draw(shared.options.seed, shared.now_ms() ^ peer.0),
        shared: shared.clone(),
        peer,
        wanted,
        snapshot,
        total_bytes,
        read_bytes: AtomicU64::new(0),
        sent_bytes: AtomicU64::new(0),
        is_sent: AtomicBool::new(false),
    };
    let sending = move || {
        let sent = transfer.run();
        if sent.is_ok() {
            let bytes = transfer.sent_bytes.load(Relaxed);
            info!(to = %peer, "applied-index" = index, "sent-bytes" = bytes, "sent database snapshot");
            let shared = &transfer.shared;
            let size = format_size(total_bytes);
            let from = shared.label_of(shared.member_id.0);
            let to = shared.label_of(peer.0);
            shared.journal.record(EventKind::Snapshot, &format!("{from} sent its store of {size} to {to}"));
        }
        (sent, transfer.is_sent.load(Relaxed))
    };
    Ok(spawn_background("snapshot-send", sending).map_err(TransferError::Spawn)?.await?)
}

/// One transfer, over any number of connections.
struct OutgoingSnapshot {
    shared: Arc<SharedState>,
    peer: MemberId,
    wanted: Option<LogIndex>,
    number: u64,
    snapshot: Snapshot,
    total_bytes: u64,
    /// The furthest position that was read.
    read_bytes: AtomicU64,
    /// Bytes that all connections have taken.
    sent_bytes: AtomicU64,
    /// The newest connection has taken the last piece.
    is_sent: AtomicBool,
}

/// A connection whose receiver has answered.
struct SnapshotConnection {
    /// Dropping it closes the connection.
    _connection: PeerConnection,
    responses: FrameReader<Incoming>,
    position: StreamPosition,
    accepts_zstd: bool,
}

/// The tries of one transfer.
struct RetryState {
    began: Instant,
    /// The end of the last try that got further.
    advanced: Instant,
    attempts: usize,
    /// The tries since then, with that one.
    failures: u32,
}

impl RetryState {
    fn begin() -> RetryState {
        let now = Instant::now();
        RetryState { began: now, advanced: now, attempts: 0, failures: 0 }
    }

    fn count_failure(&mut self, has_advanced: bool) {
        if has_advanced {
            self.failures = 0;
            self.advanced = Instant::now();
        }
        self.attempts += 1;
        self.failures += 1;
    }

    fn is_exhausted(&self, is_large: bool) -> bool {
        let is_costly = is_large || self.advanced - self.began >= LONG_TRANSFER;
        let may_resume = is_costly && self.advanced.elapsed() < RESUME_TIMEOUT;
        self.failures >= TRIES && !may_resume
    }
}

impl OutgoingSnapshot {
    fn run(&self) -> Result<(), TransferError> {
        let mut retries = RetryState::begin();
        loop {
            let urls = self.shared.peers.urls_of(self.peer.0);
            let url = urls.get(retries.attempts % urls.len().max(1)).ok_or(TransferError::NoAddress)?;
            let before = self.read_bytes.load(Relaxed);
            let error = match self.send_to(url) {
                done @ (Ok(()) | Err(TransferError::MemberEnds | TransferError::ReceiverRestarted)) => {
                    return done;
                }
                Err(error) => error,
            };
            let has_advanced = self.read_bytes.load(Relaxed) > before;
            retries.count_failure(has_advanced);
            if error.damage().is_some()
                || retries.is_exhausted(self.is_large())
                || self.shared.life.is_ended()
            {
                return Err(error);
            }
            thread::sleep(RETRY);
        }
    }

    fn is_large(&self) -> bool {
        self.read_bytes.load(Relaxed) >= LARGE_BYTES
    }

    /// Sends over one connection everything that the receiver does not have yet.
    fn send_to(&self, url: &str) -> Result<(), TransferError> {
        let runtime = Builder::new_current_thread().enable_all().build().map_err(TransferError::Spawn)?;
        let (frames, body) = mpsc::channel(FRAMES_AHEAD);
        let timeouts = self.shared.options.peer_timeouts();
        let opening = async { timeout(timeouts.silence(), self.connect(url, &frames, body)).await };
        let mut connection = runtime.block_on(opening).unwrap_or(Err(DialError::TimedOut))?;
        let position = connection.position;
        let accepts_zstd = connection.accepts_zstd;
        if self.is_sent.load(Relaxed) && self.is_large() && position.frames == 0 {
            // It has probably installed the snapshot. If not, Raft asks for another.
            return Err(TransferError::ReceiverRestarted);
        }
        self.is_sent.store(false, Relaxed);
        thread::scope(|scope| {
            let reader = thread::Builder::new().name("snapshot-read".to_owned());
            let read = reader.spawn_scoped(scope, move || self.read(position, accepts_zstd, &frames));
            let read = read.map_err(TransferError::Spawn)?;
            let decision = runtime.block_on(self.await_decision(&mut connection.responses));
            // This ends the tasks of the connection, and with them the reader's wait.
            drop((connection, runtime));
            read.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)).and(decision)
        })
    }

    async fn connect(
        &self,
        url: &str,
        frames: &mpsc::Sender<Bytes>,
        body: mpsc::Receiver<Bytes>,
    ) -> Result<SnapshotConnection, DialError> {
        let options = &self.shared.options;
        let mut connection = PeerConnection::open(&options.dialer, url, options.peer_timeouts()).await?;
        let mut hello = hello(&self.shared, self.peer, self.number);
        hello.wanted = self.wanted.map_or(0, |wanted| wanted.0.max(1));
        // The channel has room for the first frame.
        frames.send(frame(&hello)).await.ok();
        let response = connection.request(SNAPSHOT, body).await?;
        let accepts_zstd = response.headers().contains_key(ACCEPTS_ZSTD);
        let (welcome, responses) = read_welcome(self.shared.cluster_id, self.peer, response).await?;
        let position = welcome.position.unwrap_or_default().into();
        Ok(SnapshotConnection { _connection: connection, responses, position, accepts_zstd })
    }

    /// Reads the pieces from `position` on, until the last one or the end of the connection.
    fn read(
        &self,
        position: StreamPosition,
        accepts_zstd: bool,
        frames: &mpsc::Sender<Bytes>,
    ) -> Result<(), TransferError> {
        let mut stream = self.snapshot.resume(position).read_ahead();
        let mut pace = self.shared.disk.pacer.pace();
        let mut encoder = PieceEncoder::new().map_err(TransferError::Compression)?;
        let mut tuner = CompressionTuner::new();
        let mut began = Instant::now();
        while let Some(piece) = stream.next()? {
            let compresses = accepts_zstd && tuner.compresses();
            let content =
                if compresses { encoder.encode(piece).map_err(TransferError::Compression)? } else { piece };
            let frame = raw_frame(content);
            let bytes = piece.len() as u64;
            let frame_bytes = frame.len() as u64;
            let worked = began.elapsed();
            if pace.wait(|| frames.blocking_send(frame)).is_err() {
                return Ok(());
            }
            tuner.record(SpeedSample { bytes, worked, waited: began.elapsed() - worked });
            self.sent_bytes.fetch_add(frame_bytes, Relaxed);
            self.read_bytes.fetch_max(stream.position().pages.saturating_mul(PAGE_BYTES as u64), Relaxed);
            pace.rest();
            began = Instant::now();
        }
        self.is_sent.store(true, Relaxed);
        Ok(())
    }

    /// Waits for the peer's second answer, which says that it has decided about the snapshot.
    async fn await_decision(&self, responses: &mut FrameReader<Incoming>) -> Result<(), TransferError> {
        let verify_timeout = VERIFY_TIMEOUT + Duration::from_secs(self.total_bytes / VERIFY_BYTES_PER_S);
        let mut sent_bytes = self.sent_bytes.load(Relaxed);
        let mut moved = Instant::now();
        loop {
            let response = tokio::select! {
                response = timeout(STALL, responses.next()) => response,
                _ = self.shared.life.wait_ended() => return Err(TransferError::MemberEnds),
            };
            if let Ok(response) = response {
                return Ok(response.map_err(DialError::from)?.map(drop).ok_or(DialError::Ended)?);
            }
            if sent_bytes != self.sent_bytes.load(Relaxed) {
                sent_bytes = self.sent_bytes.load(Relaxed);
                moved = Instant::now();
            } else if moved.elapsed() >= verify_timeout {
                return Err(DialError::TimedOut.into());
            }
        }
    }
}

/// Begins to send a peer the newest checkpoint.
pub(crate) fn start_transfer(shared: &Arc<SharedState>, peer: MemberId) {
    shared.peers.runtime.spawn(send(shared.clone(), peer, None));
}
