// SPDX-License-Identifier: Apache-2.0
//! When a member requests callbacks of a peer, and how it answers such requests.
//!
//! Owns      the conditions for both, and the return to dialling.
//! Holds     only voters use callbacks. So a learner with a wrong URL or a closed port is never promoted.
//! Never     closes a connection that works.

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
use cairn_host::net::{inline::return_to_runtime, urls::PeerUrl};
use http::{Method, StatusCode};
use hyper::body::Incoming;
use tokio::{task::JoinSet, time::timeout};
use tracing::{debug, info, warn};

pub(super) fn may_request(shared: &SharedState, peer: &Peer) -> bool {
    let (voters, _) = shared.cluster.view().members.voters_and_learners();
    peer.callbacks.is_offered() && voters.contains(&peer.id.0) && voters.contains(&shared.member_id.0)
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

/// Ends the callbacks for new connections if the peer answers at its URL.
pub(super) async fn try_dialling(shared: &SharedState, peer: &Peer, url: &str) {
    // The replica may be polling this task, and must not read certificates.
    return_to_runtime().await;
    let timeouts = shared.options.peer_timeouts();
    let request = async {
        let connection =
            PeerConnection::open_by(&shared.options.reach, url, DialRoute::LastGood, timeouts).await?;
        // This path costs little, and any other member refuses it for the wrong receiver.
        connection.call(Method::GET, DISK_SPACE, shared.cluster.identity_for(peer.id), Bytes::new()).await
    };
    if let Ok(Ok(response)) = timeout(timeouts.request(), request).await
        && response.status == StatusCode::OK
    {
        note_dialled(peer, url);
    }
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
