// SPDX-License-Identifier: Apache-2.0
//! When a member requests callbacks of a peer, and how it answers such requests.
//!
//! Owns      the conditions for both, and the return to dialling.
//! Holds     1. only voters use callbacks. So a learner with a wrong URL or a closed port is never promoted;
//!           2. only a member that has a leader begins to use them. The caller may be an old copy of a voter, which has
//!              forgotten entries. It must not complete a quorum, and a leader either finds the loss or repairs it;
//!           3. they end once the peer answers at its URL, so such a copy does not keep the real member out.
//! Never     opens a connection for Raft's messages.

use crate::{
    peer_client::disk_space::DISK_SPACE,
    shared::SharedState,
    state::peers::Peer,
    transport::{
        callback::{CALLBACKS_MAX, CallbackToken},
        connection::{DialError, PeerConnection},
        dialer::DialRoute,
        wire::FrameReader,
    },
};
use bytes::Bytes;
use cairn_core::internal::Health;
use cairn_host::net::{inline::return_to_runtime, urls::PeerUrl};
use http::{Method, StatusCode};
use hyper::body::Incoming;
use std::{sync::atomic::Ordering::Relaxed, time::Duration};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use tracing::{debug, info, warn};

/// A peer that calls back is dialled this often.
const DIAL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn may_request(shared: &SharedState, peer: &Peer) -> bool {
    let (voters, _) = shared.cluster.view().members.voters_and_learners();
    let has_leader = shared.raft.leader.load(Relaxed) != 0
        && !matches!(shared.raft.health(), Health::Disconnected | Health::Partitioned);
    has_leader
        && peer.callbacks.is_offered()
        && voters.contains(&peer.id.0)
        && voters.contains(&shared.member_id.0)
}

pub(super) fn note_needed(peer: &Peer, url: &str, error: &DialError) {
    if !peer.set_callback_url(Some(url)) {
        warn!("remote-peer-id" = %peer.id, url, %error, "cannot dial a peer, so it opens the connections; check its URL, DNS and the firewall");
    }
}

pub(super) fn note_dialled(peer: &Peer, url: &str) {
    if peer.set_callback_url(None) {
        info!("remote-peer-id" = %peer.id, url, "a peer can be dialled again");
    }
}

pub(super) async fn wait_until_dialable(shared: &SharedState, peer: &Peer, url: &str) {
    loop {
        sleep(DIAL_INTERVAL).await;
        if answers_at(shared, peer, url).await {
            return;
        }
    }
}

async fn answers_at(shared: &SharedState, peer: &Peer, url: &str) -> bool {
    // The replica may be polling this task, and must not read certificates.
    return_to_runtime().await;
    let timeouts = shared.options.peer_timeouts();
    let request = async {
        let connection =
            PeerConnection::open_by(&shared.options.reach, url, DialRoute::LastGood, timeouts).await?;
        // This path costs little, and any other member refuses it for the wrong receiver.
        connection.call(Method::GET, DISK_SPACE, shared.cluster.identity_for(peer.id), Bytes::new()).await
    };
    matches!(timeout(timeouts.request(), request).await, Ok(Ok(response)) if response.status == StatusCode::OK)
}

/// Opens a connection to `url` for each request of the peer there. Returns when the peer's response ends.
pub(super) async fn answer(
    shared: &SharedState,
    url: &str,
    mut requests: FrameReader<Incoming>,
) -> Result<(), DialError> {
    let mut attempts = JoinSet::new();
    while let Some(request) = requests.next().await? {
        let Ok(token) = CallbackToken::try_from(&request[..]) else { break };
        let Some(queue) = shared.options.callbacks.clone() else { break };
        let Ok(PeerUrl { authority, file: None, .. }) = PeerUrl::try_from(url) else { continue };
        let authority = authority.to_owned();
        let limit = shared.options.peer_timeouts().request();
        let attempt = async move {
            let calling =
                async { queue.call_back(DialRoute::LastGood.connect(&authority).await?, token).await };
            if let Err(error) = timeout(limit, calling).await.unwrap_or_else(|late| Err(late.into())) {
                debug!(address = authority, %error, "cannot open a connection for a peer");
            }
        };
        if attempts.len() == CALLBACKS_MAX {
            attempts.join_next().await;
        }
        attempts.spawn_on(attempt, &shared.peers.runtime);
    }
    Ok(())
}
