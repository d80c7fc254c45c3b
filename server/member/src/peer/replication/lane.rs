// SPDX-License-Identifier: Apache-2.0
//! Opens a connection for Raft's messages to a peer.
//!
//! Owns      the handshake of the member that dials, and the choice between a dial and a callback, and of an upgrade.
//! Holds     a connection is returned only after the peer has answered with the expected cluster id and member id,
//!           and has shown that it runs 0.4.0 or later.

use super::{callbacks, greeting::hello};
use crate::{
    peer::{
        table::{Lane, Peer},
        transport::{
            connection::{DialError, PeerConnection, read_welcome},
            dialer::DialRoute,
            headers::OFFERS_UPGRADE,
            upgrade::FrameSender,
            wire::{FrameReader, RAFT_STREAM, frame},
        },
    },
    state::shared::SharedState,
};
use bytes::Bytes;
use cairn_host::net::inline::return_to_runtime;
use hyper::body::Incoming;
use std::{sync::Arc, time::Duration};
use tokio::{sync::mpsc, time::timeout};
use tracing::info;

/// The pause after an error that lasts until an operator changes something, such as a certificate.
pub(super) const RETRY_LASTING: Duration = Duration::from_secs(1);
/// Frames between the queue and the connection.
const FRAMES_AHEAD: usize = 2;

/// A connection whose peer has answered the handshake.
pub(super) struct OpenLane {
    pub url: String,
    pub connection: Arc<PeerConnection>,
    pub frames: mpsc::Sender<Bytes>,
    pub responses: FrameReader<Incoming>,
    pub protocol: u32,
}

/// Heartbeats, votes and lease renewals must pass a link that loses large packets.
fn route_of(lane: Lane) -> DialRoute {
    match lane {
        Lane::Data => DialRoute::LastGood,
        Lane::Urgent => DialRoute::SmallPackets,
    }
}

/// Dials the peer, or else lets it call back. The error is that of the dial.
pub(super) async fn connect(
    shared: &SharedState,
    peer: &Peer,
    lane: Lane,
    url: &str,
) -> Result<OpenLane, DialError> {
    // A dial that began before the peer ran says nothing about its URL.
    let was_offered = peer.callbacks.is_offered();
    let error = match open_lane(shared, peer, lane, url, route_of(lane)).await {
        Ok(open) => {
            callbacks::note_dialled(peer, url);
            return Ok(open);
        }
        Err(error) => error,
    };
    if !was_offered || error.is_removal() || !callbacks::may_request(shared, peer) {
        return Err(error);
    }
    return_to_runtime().await;
    let route = DialRoute::Callback(peer.callbacks.clone());
    let Ok(open) = open_lane(shared, peer, lane, url, route).await else { return Err(error) };
    callbacks::note_needed(peer, url, &error);
    Ok(open)
}

async fn open_lane(
    shared: &SharedState,
    peer: &Peer,
    lane: Lane,
    url: &str,
    route: DialRoute,
) -> Result<OpenLane, DialError> {
    let opening = open_http2(shared, peer, lane, url, route);
    tokio::select! {
        opened = timeout(shared.options.peer_timeouts().handshake(), opening) => opened.unwrap_or(Err(DialError::TimedOut)),
        // A member that starts knows the URLs of its last checkpoint. An address that was given up may stay silent.
        () = peer.wait_until_left(url) => Err(DialError::TimedOut),
    }
}

async fn open_http2(
    shared: &SharedState,
    peer: &Peer,
    lane: Lane,
    url: &str,
    route: DialRoute,
) -> Result<OpenLane, DialError> {
    let (frames, out) = mpsc::channel(FRAMES_AHEAD);
    let timeouts = shared.options.peer_timeouts();
    let is_callback = matches!(route, DialRoute::Callback(_));
    let mut connection = PeerConnection::open_by(&shared.options.dialer, url, route, timeouts).await?;
    connection.leader_priority = shared.options.flags.leader_priority;
    connection.takeover_tag = shared.options.takeover_tag;
    connection.offers_callbacks = lane == Lane::Urgent && shared.options.callbacks.is_some();
    connection.is_callback = is_callback;
    // The channel has room for the first frame.
    frames.send(frame(&hello(shared, peer.id, 0))).await.ok();
    let response = connection.request(RAFT_STREAM, out).await?;
    let is_too_old = !response.headers().contains_key(OFFERS_UPGRADE);
    let (welcome, responses) = read_welcome(shared.cluster_id, peer.id, response).await?;
    // An older member accepts the handshake, but would skip entries that it does not know, or stop at them.
    if is_too_old {
        return Err(DialError::TooOld);
    }
    Ok(OpenLane {
        url: url.to_owned(),
        connection: Arc::new(connection),
        frames,
        responses,
        protocol: welcome.protocol,
    })
}

/// Returns `None` if the messages of this lane stay on HTTP/2.
pub(super) async fn upgrade(
    shared: &SharedState,
    peer: &Peer,
    lane: Lane,
    open: &OpenLane,
) -> Option<FrameSender> {
    let OpenLane { url, connection, .. } = open;
    if lane != Lane::Data || connection.is_callback {
        return None;
    }
    let hello = hello(shared, peer.id, 0);
    let opened =
        connection.open_upgraded(&shared.options.dialer, url, &hello, shared.options.peer_timeouts()).await;
    let log = |error: &DialError| {
        let cause = "the peer is stopping, or the link is slow or has a proxy";
        info!("remote-peer-id" = %peer.id, url, %error, cause, "cannot upgrade the connection for entries, so they use HTTP/2");
    };
    opened.inspect_err(log).ok()
}

/// Reads the peer's URLs again for each round, because an operator may have corrected them with `member update`.
pub(super) async fn dial_until_answered(shared: &SharedState, peer: &Peer, lane: Lane) -> OpenLane {
    loop {
        tokio::time::sleep(RETRY_LASTING).await;
        return_to_runtime().await;
        for url in peer.urls_to_dial() {
            if let Ok(open) = open_lane(shared, peer, lane, &url, route_of(lane)).await {
                return open;
            }
        }
    }
}
