// SPDX-License-Identifier: Apache-2.0
//! When a member requests callbacks of a peer, and how it answers such requests.
//!
//! Owns      the conditions for both.
//! Holds     1. only voters are asked to call back. So a learner with a wrong URL or a closed port is never promoted;
//!           2. only a member that has a leader begins to use them. The caller may be an old copy of a voter, which has
//!              forgotten entries. It must not complete a quorum, and a leader either finds the loss or repairs it.
//! Never     opens a connection for Raft's messages.

use crate::{
    peer::{
        table::Peer,
        transport::{
            callback::{CALLBACKS_MAX, CallbackToken},
            connection::DialError,
            dialer::DialRoute,
            wire::FrameReader,
        },
    },
    state::shared::SharedState,
};
use cairn_core::replica::Health;
use cairn_host::net::urls::PeerUrl;
use hyper::body::Incoming;
use std::sync::atomic::Ordering::Relaxed;
use tokio::{task::JoinSet, time::timeout};
use tracing::{debug, info, warn};

pub(super) fn may_request(shared: &SharedState, peer: &Peer) -> bool {
    let leader = shared.raft.leader.load(Relaxed);
    let health = shared.raft.health();
    let has_leader = leader != 0 && health != Health::Disconnected && !health.is_partitioned();
    // A member that joins knows no voters yet.
    let is_voter =
        leader == peer.id.0 || shared.cluster.view().members.voters_and_learners().0.contains(&peer.id.0);
    has_leader && is_voter && peer.callbacks.is_offered()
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
