// SPDX-License-Identifier: Apache-2.0
//! Gives a member whose store is damaged the store of a peer. Both ends are here: the member that asks, and the peer
//! that sends.
//!
//! Owns      the order in which peers are asked, and the receiver that runs while the member does not.
//! Holds     1. a peer sends its store to the URLs that the cluster has for the member, never to the address of the
//!              caller, and never to a member that runs;
//!           2. until a complete store is in place, nothing runs here that could vote, acknowledge or serve;
//!           3. a transfer that breaks off continues where the receiver stopped.
//! Never     gives up while a peer may still answer, or decides which store fits: the core does.

use super::{
    greeting::{frame_bytes_max, make_welcome},
    snapshot,
};
use crate::{
    disk::datadir::DataDir,
    options::MemberOptions,
    peer_client::members::fetch_members,
    shared::SharedState,
    start_error::StartError,
    state::CheckpointMessage,
    transport::{
        connection::{DialError, PeerConnection, read_welcome},
        handshake::{HELLO_BYTES_MAX, PeerRejection, check_addressed, frame_response, read_hello},
        snapshot::intake::{SnapshotIntake, SnapshotSlot, snapshot_response},
        timeouts::PeerTimeouts,
        wire::{FrameReader, Hello, RESEND, SNAPSHOT, Welcome, frame},
    },
};
use ::http::{Request, Response, StatusCode};
use cairn_core::{
    ClusterId, LogIndex, MemberId, Term,
    boot::draw,
    internal::BootError,
    repair::{self, KnownLog, StoreFit},
};
use cairn_engine::{InstallId, Options, snapshot::SnapshotReceiver};
use cairn_host::net::transport::body::ResponseBody;
use cairn_host::net::transport::upload::IncomingBody;
use cairn_proto::etcdserverpb as pb;
use parking_lot::Mutex;
use std::{
    collections::BTreeSet,
    path::PathBuf,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tracing::{debug, error, info, warn};

/// The pause between two rounds over all peers.
const ROUND: Duration = Duration::from_secs(1);
/// Once in this many rounds the log says what the member waits for.
const ROUNDS_SILENT: u32 = 10;
/// How often a peer checks whether its newest checkpoint is new enough, and how many times at most.
const CHECKPOINT: Duration = Duration::from_millis(200);
const CHECKPOINTS_AWAITED: u32 = 50;
const RECOVER_ADVICE: &str = "start the other members; if they are damaged too, stop all of them and run \
    `cairnctl recover` with all their data directories, which joins what each can read";

// ---- the peer that is asked ----

/// Answers a member of the cluster that has no store and asks for one.
pub(crate) async fn serve_request(shared: &Arc<SharedState>, hello: &Hello) -> Response<ResponseBody> {
    let peer = MemberId(hello.from);
    let wanted = LogIndex(hello.wanted);
    if shared.cluster.view().members.get(peer.0).is_none() {
        let text = format!("{peer} is no member of this cluster");
        return PeerRejection(StatusCode::FORBIDDEN, text).into();
    }
    // A running member has a store. No other program may ask for one in its name.
    if shared.peers.connected_since(peer.0).is_some() {
        let text = format!("member {peer} runs");
        return PeerRejection(StatusCode::CONFLICT, text).into();
    }
    if let Some(transfer) = TransferGuard::begin(shared, peer) {
        tokio::spawn(async move {
            await_checkpoint(&transfer.shared, wanted).await;
            snapshot::send(transfer.shared.clone(), peer).await;
        });
    }
    let (responses, body) = mpsc::channel(1);
    // The channel has room for the first frame.
    responses.send(frame(&make_welcome(shared, hello))).await.ok();
    frame_response(body)
}

/// Marks a peer as being sent a store until this is dropped, however the transfer ends.
struct TransferGuard {
    shared: Arc<SharedState>,
    peer: MemberId,
}

impl TransferGuard {
    /// Returns `None` if the peer is already being sent a store.
    fn begin(shared: &Arc<SharedState>, peer: MemberId) -> Option<TransferGuard> {
        let begins = shared.peers.repairing.lock().insert(peer);
        begins.then(|| TransferGuard { shared: shared.clone(), peer })
    }
}

impl Drop for TransferGuard {
    fn drop(&mut self) {
        self.shared.peers.repairing.lock().remove(&self.peer);
    }
}

/// Waits a limited time until the newest checkpoint holds the entry `wanted`.
async fn await_checkpoint(shared: &Arc<SharedState>, wanted: LogIndex) {
    for _ in 0..CHECKPOINTS_AWAITED {
        let db = shared.disk.db.clone();
        let newest = move || db.snapshot().map(|snapshot| snapshot.header().meta.applied_index);
        match tokio::task::spawn_blocking(newest).await {
            Ok(Ok(index)) if index < wanted.0 && !shared.life.is_ended() => {
                shared.queues.checkpointer.extend([CheckpointMessage::Checkpoint]);
                sleep(CHECKPOINT).await;
            }
            // The checkpoint is new enough, or the transfer that follows reports the error.
            _ => return,
        }
    }
}

// ---- the member that asks ----

/// Answers peers while the member has no store. It takes in the store that the member asked for, and refuses all
/// other requests.
pub struct StoreReceiver {
    cluster_id: ClusterId,
    member_id: MemberId,
    file: PathBuf,
    options: Options,
    frame_bytes_max: usize,
    timeouts: PeerTimeouts,
    slot: SnapshotSlot,
    received: mpsc::Sender<SnapshotReceiver>,
    /// The peers that were asked. A store from any other peer is refused.
    requested: Mutex<BTreeSet<MemberId>>,
}

impl StoreReceiver {
    /// Returns whether a peer is sending its store.
    pub fn is_receiving(&self) -> bool {
        self.slot.is_busy()
    }

    fn welcome(&self, protocol: u32) -> Welcome {
        let cluster_id = self.cluster_id.0;
        let member_id = self.member_id.0;
        Welcome { cluster_id, member_id, protocol, position: None }
    }

    /// Serves a request of a peer.
    pub async fn serve(
        self: &Arc<StoreReceiver>,
        request: Request<impl Into<IncomingBody>>,
    ) -> Response<ResponseBody> {
        let request: Request<IncomingBody> = request.map(Into::into);
        if request.uri().path() != SNAPSHOT {
            let text = "this member has no store yet".to_owned();
            return PeerRejection(StatusCode::SERVICE_UNAVAILABLE, text).into();
        }
        let mut frames = FrameReader::new(request.into_body(), HELLO_BYTES_MAX);
        match self.admit(&mut frames).await {
            Ok((intake, protocol)) => self.receive(intake, frames, protocol).await,
            Err(rejection) => rejection.into(),
        }
    }

    async fn admit(
        &self,
        frames: &mut FrameReader<IncomingBody>,
    ) -> Result<(SnapshotIntake, u32), PeerRejection> {
        let hello = read_hello(frames, self.timeouts).await?;
        check_addressed(&hello, self.cluster_id, self.member_id)?;
        if !self.requested.lock().contains(&MemberId(hello.from)) {
            let text = format!("{} was not asked for a store", MemberId(hello.from));
            return Err(PeerRejection(StatusCode::FORBIDDEN, text));
        }
        frames.allow(self.frame_bytes_max);
        let intake = self.slot.open(hello.transfer, self.file.clone(), self.options.clone()).await?;
        Ok((intake, hello.protocol()))
    }

    async fn receive(
        self: &Arc<StoreReceiver>,
        mut intake: SnapshotIntake,
        mut frames: FrameReader<IncomingBody>,
        protocol: u32,
    ) -> Response<ResponseBody> {
        let (responses, body) = mpsc::channel(2);
        let welcome = Welcome { position: Some(intake.position), ..self.welcome(protocol) };
        // The channel has room for the first frame.
        responses.send(frame(&welcome)).await.ok();
        let endpoint = self.clone();
        tokio::spawn(async move {
            // A transfer that broke off stays in the slot, and its sender knows that it has to continue.
            let filled = intake.fill(&mut frames).await;
            if let Ok(receiver) =
                filled.inspect_err(|error| debug!(%error, "the transfer of a store ended early"))
            {
                responses.send(frame(&endpoint.welcome(protocol))).await.ok();
                // This fails only if the process ends, and then nothing needs the store.
                endpoint.received.send(receiver).await.ok();
            }
        });
        snapshot_response(body)
    }
}

/// One repair under way.
struct StoreRepair<'a> {
    options: &'a MemberOptions,
    dir: &'a DataDir,
    log: KnownLog,
    endpoint: Arc<StoreReceiver>,
    stores: mpsc::Receiver<SnapshotReceiver>,
    wanted: u64,
}

/// Renames the store of a stopped member, unless that is done. Returns its new path.
pub fn quarantine_store(options: &MemberOptions) -> Result<PathBuf, StartError> {
    let dir = DataDir::take(options)?;
    let rename = || {
        if repair::is_quarantined(&*options.boot.options.vfs, &dir.member)? {
            return Ok(repair::quarantine_file(&dir.member));
        }
        repair::quarantine(&*options.boot.options.vfs, &dir.member)
    };
    rename().map_err(|error| StartError::Boot(error.into()))
}

/// Reads the peer URLs of the other members from a damaged store.
pub fn peer_urls_in_store(options: &MemberOptions) -> Vec<String> {
    let members = repair::recorded_members(&options.boot.options.vfs, &options.data_dir.join("member"));
    let urls = |member: cairn_proto::membershippb::Member| {
        member.raft_attributes.map(|raft| raft.peer_urls).unwrap_or_default()
    };
    let own = |url: &String| options.peer_urls.contains(url);
    members.into_iter().flat_map(urls).filter(|url| !own(url)).collect()
}

/// Gets a store from a peer, and installs it.
pub async fn fetch_store(
    options: &MemberOptions,
    urls: &[String],
    on_ready: impl FnOnce(Arc<StoreReceiver>),
) -> Result<(), StartError> {
    let dir = DataDir::take(options)?;
    let reading = {
        let vfs = options.boot.options.vfs.clone();
        let wal = dir.wal.clone();
        move || KnownLog::read(&*vfs, &wal)
    };
    let log = tokio::task::spawn_blocking(reading).await.expect("reading a log does not panic");
    let log = log.map_err(|error| match error {
        damaged if damaged.is_corrupt() => BootError::LogDamaged(damaged),
        other => other.into(),
    })?;
    let member_id = MemberId(log.member_id);
    let mut rounds = 0;
    let cluster_id = loop {
        if let Some((cluster_id, _)) = find_cluster(options, urls, member_id).await {
            break cluster_id;
        }
        if rounds % ROUNDS_SILENT == 0 {
            warn!(
                urls = urls.join(","),
                advice = RECOVER_ADVICE,
                "waiting for a peer that knows this member and can send it a store"
            );
        }
        rounds += 1;
        sleep(ROUND).await;
    };
    let mut engine_options = Options::default();
    engine_options.vfs = options.boot.options.vfs.clone();
    let (received, stores) = mpsc::channel(1);
    let file = dir.member.join("incoming.tmp");
    let endpoint = Arc::new(StoreReceiver {
        cluster_id,
        member_id,
        file,
        options: engine_options,
        frame_bytes_max: frame_bytes_max(options),
        timeouts: options.peer_timeouts(),
        slot: SnapshotSlot::default(),
        received,
        requested: Default::default(),
    });
    on_ready(endpoint.clone());
    let wanted = log.wanted();
    StoreRepair { options, dir: &dir, log, endpoint, stores, wanted }.run(urls).await
}

/// Returns the cluster of the first member that answers and knows this one, with the other members of that cluster.
async fn find_cluster(
    options: &MemberOptions,
    urls: &[String],
    own: MemberId,
) -> Option<(ClusterId, Vec<pb::Member>)> {
    for url in urls {
        let Ok((members, cluster)) =
            fetch_members(&options.reach, url, options.peer_timeouts().silence()).await
        else {
            continue;
        };
        if members.iter().any(|member| member.id == own.0) {
            let others = members.into_iter().filter(|member| member.id != own.0).collect();
            return Some((ClusterId(cluster), others));
        }
    }
    None
}

impl StoreRepair<'_> {
    async fn run(mut self, urls: &[String]) -> Result<(), StartError> {
        let mut urls = urls.to_vec();
        loop {
            let members = match find_cluster(self.options, &urls, self.endpoint.member_id).await {
                Some((cluster_id, members)) if cluster_id == self.endpoint.cluster_id => members,
                _ => Vec::new(),
            };
            for member in members {
                let new_urls: Vec<_> =
                    member.peer_urls.iter().filter(|url| !urls.contains(url)).cloned().collect();
                urls.extend(new_urls);
                let will_send = self.request_store(&member).await;
                if !will_send {
                    continue;
                }
                let is_installed = self.install_store(MemberId(member.id)).await?;
                if is_installed {
                    return Ok(());
                }
            }
            sleep(ROUND).await;
        }
    }

    /// Asks a peer for its store. Returns whether the peer will send it.
    async fn request_store(&self, peer: &pb::Member) -> bool {
        for url in &peer.peer_urls {
            let request = self.request_store_at(MemberId(peer.id), url);
            let response = timeout(self.endpoint.timeouts.silence(), request).await;
            match response.unwrap_or(Err(DialError::Late)) {
                Ok(()) => {
                    info!(
                        "remote-peer-id" = %MemberId(peer.id),
                        wanted = self.wanted,
                        "asked a peer for a store"
                    );
                    return true;
                }
                Err(error) => {
                    warn!("remote-peer-id" = %MemberId(peer.id), %error, "a peer does not send its store");
                }
            }
        }
        false
    }

    async fn request_store_at(&self, peer: MemberId, url: &str) -> Result<(), DialError> {
        let endpoint = &self.endpoint;
        let hello =
            Hello { wanted: self.wanted, ..Hello::new(endpoint.cluster_id.0, endpoint.member_id.0, peer.0) };
        // The peer may begin to send before its response arrives here.
        self.endpoint.requested.lock().insert(peer);
        let (frames, body) = mpsc::channel(1);
        let mut connection = PeerConnection::open(&self.options.reach, url, endpoint.timeouts).await?;
        // The channel has room for the first frame.
        frames.send(frame(&hello)).await.ok();
        let response = connection.request(RESEND, body).await?;
        read_welcome(self.endpoint.cluster_id, peer, response).await.map(drop)
    }

    /// Waits for the store of a peer that was asked, and installs it if it fits. Returns whether it did.
    async fn install_store(&mut self, peer: MemberId) -> Result<bool, StartError> {
        // The peer waits for a checkpoint, and then connects.
        let begin_timeout = CHECKPOINT * CHECKPOINTS_AWAITED + self.endpoint.timeouts.silence();
        let receiver = loop {
            match timeout(begin_timeout, self.stores.recv()).await {
                Ok(receiver) => break receiver.expect("the sender lives as long as the endpoint"),
                Err(_) if self.endpoint.slot.is_busy() => {}
                Err(_) => return Ok(false),
            }
        };
        let log = self.log.clone();
        let path = repair::store_file(&self.dir.member);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as u64;
        let other = InstallId(draw(self.options.seed, now));
        let installing = move || {
            let mut receiver = receiver;
            let received = receiver.verify(cairn_mvcc::SCHEMA, &mut |_| ())?;
            let index = received.meta().applied_index;
            let term = received.meta().applied_term;
            let fit = log.fit_store(LogIndex(index), Term(term), other);
            if let StoreFit::Install(install) = fit {
                received.install(&path, install)?;
            }
            Ok::<_, cairn_engine::Error>((index, fit))
        };
        match tokio::task::spawn_blocking(installing).await.expect("a store that is installed does not panic")
        {
            Ok((index, StoreFit::Install(_))) => {
                info!(
                    "remote-peer-id" = %peer,
                    "applied-index" = index,
                    "a peer's store takes the place of the damaged one"
                );
                Ok(true)
            }
            Ok((index, StoreFit::TooOld { wanted })) => {
                self.wanted = wanted;
                let reason = format!("it ends at {index}, and the log begins after {wanted}");
                warn!("remote-peer-id" = %peer, error = reason, advice = RECOVER_ADVICE, "the store of a peer is too old");
                Ok(false)
            }
            Ok((index, StoreFit::Foreign)) => {
                let reason = format!("entry {index} differs from this member's committed entry");
                error!("remote-peer-id" = %peer, error = reason, "the store of a peer is of another history");
                Ok(false)
            }
            // The sender's own store is damaged. Another peer may have a good one.
            Err(error) if error.is_corrupt() => {
                error!("remote-peer-id" = %peer, %error, advice = RECOVER_ADVICE, "the store of a peer is damaged");
                Ok(false)
            }
            Err(error) => Err(StartError::Boot(error.into())),
        }
    }
}
