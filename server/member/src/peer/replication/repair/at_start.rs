// SPDX-License-Identifier: Apache-2.0
//! The repair of a member that cannot start on its store.
//!
//! Owns      the search for its peers, and the receiver that runs while the member does not.
//! Holds     until a complete store is in place, nothing runs here that could vote, acknowledge or serve.
//! Never     gives up while a peer may still answer.

use super::{
    RECOVER_ADVICE, ROUND, ROUNDS_SILENT, Requester, StoreFetcher, install::read_log, replace_damaged_store,
};
use crate::{
    peer::{
        client::{hashes::PeerAddress, members::fetch_members},
        replication::greeting::frame_bytes_max,
        transport::{
            handshake::{HELLO_BYTES_MAX, PeerRejection, check_addressed, read_hello},
            snapshot::inbox::StoreInbox,
            timeouts::PeerTimeouts,
            wire::{FrameReader, SNAPSHOT},
        },
    },
    settings::options::MemberOptions,
    storage::disk::{datadir::DataDir, files::SNAPSHOT_FILE},
    types::start_error::StartError,
};
use cairn_core::{ClusterId, LogIndex, MemberId, PeerRecord, boot::BootError, repair};
use cairn_engine::Options;
use cairn_host::net::transport::{body::ResponseBody, upload::IncomingBody};
use cairn_proto::etcdserverpb as pb;
use http::{Request, Response, StatusCode};
use std::{path::PathBuf, sync::Arc};
use tokio::time::sleep;
use tracing::warn;

/// Answers peers while the member has no store. It takes in the store that the member asked for, and refuses all
/// other requests.
pub struct StoreReceiver {
    cluster_id: ClusterId,
    member_id: MemberId,
    file: PathBuf,
    options: Options,
    frame_bytes_max: usize,
    timeouts: PeerTimeouts,
    inbox: StoreInbox,
}

impl StoreReceiver {
    /// Returns whether a peer is sending its store.
    pub fn is_receiving(&self) -> bool {
        self.inbox.slot.is_busy()
    }

    /// Serves a request of a peer.
    pub async fn serve(
        self: &Arc<StoreReceiver>,
        request: Request<impl Into<IncomingBody>>,
    ) -> Response<ResponseBody> {
        self.receive(request.map(Into::into)).await.unwrap_or_else(Into::into)
    }

    async fn receive(&self, request: Request<IncomingBody>) -> Result<Response<ResponseBody>, PeerRejection> {
        if request.uri().path() != SNAPSHOT {
            let text = "this member has no store yet".to_owned();
            return Err(PeerRejection(StatusCode::SERVICE_UNAVAILABLE, text));
        }
        let mut frames = FrameReader::new(request.into_body(), HELLO_BYTES_MAX);
        let hello = read_hello(&mut frames, self.timeouts).await?;
        check_addressed(&hello, self.cluster_id, self.member_id)?;
        frames.allow(self.frame_bytes_max);
        self.inbox.receive(&hello, frames, self.file.clone(), self.options.clone()).await
    }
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

/// Reads the peer URLs of the other members from a corrupt store.
pub fn peer_urls_in_store(options: &MemberOptions) -> Vec<String> {
    let members = repair::recorded_members(&options.boot.options.vfs, &options.data_dir.join("member"));
    let urls = |member: cairn_proto::membershippb::Member| {
        member.raft_attributes.map(|raft| raft.peer_urls).unwrap_or_default()
    };
    let own = |url: &String| options.peer_urls.contains(url);
    members.into_iter().flat_map(urls).filter(|url| !own(url)).collect()
}

/// Reads the file `member/peers`.
#[allow(clippy::disallowed_methods, reason = "no member runs yet")]
pub fn recorded_peers(options: &MemberOptions) -> Option<PeerRecord> {
    let path = options.data_dir.join("member").join(PeerRecord::FILE);
    Some(PeerRecord::decode(&std::fs::read(path).ok()?))
}

/// Gets a store from a peer, and installs it.
pub async fn fetch_store(
    options: &MemberOptions,
    urls: &[String],
    on_ready: impl FnOnce(Arc<StoreReceiver>),
) -> Result<(), StartError> {
    let dir = DataDir::take(options)?;
    let log = read_log(options, &dir).await.map_err(|error| match error {
        damaged if damaged.is_corrupt() => BootError::LogDamaged(damaged),
        other => other.into(),
    })?;
    let member_id = MemberId(log.member_id);
    let mut rounds = 0;
    let cluster_id = loop {
        if let Some((cluster_id, _)) = find_cluster(options, urls, member_id, rounds).await {
            break cluster_id;
        }
        end_round(&mut rounds, urls).await;
    };
    let mut engine_options = Options::default();
    engine_options.vfs = options.boot.options.vfs.clone();
    let file = dir.member.join(SNAPSHOT_FILE);
    let endpoint = Arc::new(StoreReceiver {
        cluster_id,
        member_id,
        file,
        options: engine_options,
        frame_bytes_max: frame_bytes_max(options),
        timeouts: options.peer_timeouts(),
        inbox: StoreInbox::default(),
    });
    on_ready(endpoint.clone());
    Ok(ask_peers(options, &dir, &endpoint, urls.to_vec(), LogIndex(log.wanted())).await?)
}

/// Asks one peer after the other, until a store is installed.
async fn ask_peers(
    options: &MemberOptions,
    dir: &DataDir,
    endpoint: &StoreReceiver,
    mut urls: Vec<String>,
    wanted: LogIndex,
) -> Result<(), BootError> {
    let StoreReceiver { cluster_id, member_id, .. } = *endpoint;
    let mut fetcher =
        StoreFetcher::new(options, &endpoint.inbox, cluster_id, member_id, Requester::WithoutStore);
    let mut rounds = 0;
    loop {
        let members = match find_cluster(options, &urls, member_id, rounds).await {
            Some((found, members)) if found == cluster_id => members,
            _ => Vec::new(),
        };
        for member in members {
            let new_urls: Vec<_> =
                member.peer_urls.iter().filter(|url| !urls.contains(url)).cloned().collect();
            urls.extend(new_urls);
            let peer = PeerAddress { id: member.id, urls: member.peer_urls };
            let Some(store) = fetcher.fetch(&peer, wanted).await else { continue };
            let is_installed = replace_damaged_store(options, dir, store, None).await?;
            if is_installed {
                return Ok(());
            }
        }
        end_round(&mut rounds, &urls).await;
    }
}

async fn end_round(rounds: &mut u32, urls: &[String]) {
    if rounds.is_multiple_of(ROUNDS_SILENT) {
        warn!(
            urls = urls.join(","),
            advice = format!(
                "if the peers have other URLs now, correct them in member/peers and restart; otherwise {RECOVER_ADVICE}"
            ),
            "waiting for a peer that knows this member and can send it a store"
        );
    }
    *rounds += 1;
    sleep(ROUND).await;
}

/// Returns the cluster of the first member that answers and knows this one, with the peers that may send a store.
async fn find_cluster(
    options: &MemberOptions,
    urls: &[String],
    own: MemberId,
    rounds: u32,
) -> Option<(ClusterId, Vec<pb::Member>)> {
    let record = recorded_peers(options).unwrap_or_default();
    for url in urls {
        let Ok((members, cluster)) =
            fetch_members(&options.dialer, url, options.peer_timeouts().silence()).await
        else {
            continue;
        };
        let (itself, others): (Vec<_>, Vec<_>) = members.into_iter().partition(|member| member.id == own.0);
        let reason = match record.trusted(ClusterId(cluster), others) {
            Ok(peers) if !itself.is_empty() => return Some((ClusterId(cluster), peers)),
            Ok(_) => {
                "it does not know this member: if that was removed, let it join again with an empty directory"
                    .to_owned()
            }
            Err(foreign) => foreign.to_string(),
        };
        if rounds.is_multiple_of(ROUNDS_SILENT) {
            warn!(url, reason, "this member takes no store from a peer");
        }
    }
    None
}
