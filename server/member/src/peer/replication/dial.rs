// SPDX-License-Identifier: Apache-2.0
//! The sending end of a connection to a peer.
//!
//! Owns      the task that empties an outbox, the probes of the round trip, and the time of the next try.
//! Holds     1. a callback ends once the peer answers at its URL, so a copy of a member does not keep the real one out;
//!           2. entries take an upgraded connection if one can be had at once, and HTTP/2 otherwise. The choice lasts as
//!              long as the connection, so they stay in order.
//! Never     keeps a message of a broken connection.

use super::{
    callbacks,
    lane::{OpenLane, RETRY_LASTING, connect, dial_until_answered, upgrade},
    removal,
};
use crate::{
    peer::{
        table::{Lane, Peer},
        transport::{
            connection::{DialError, PeerConnection},
            upgrade::{FrameSender, FrameSource},
            wire::{MessageBatch, frame},
        },
    },
    state::shared::SharedState,
    types::observer::{EndReason, PeerTime},
};
use bytes::Bytes;
use cairn_core::{buffers::clear_for_reuse, replica::Input};
use cairn_host::net::{dormant::Dormant, inline::return_to_runtime};
use http::Method;
use std::{
    convert::Infallible,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};
use tokio::{
    sync::{Notify, mpsc},
    task::JoinSet,
    time::timeout,
};
use tracing::{info, warn};

/// The pause between two tries.
const RETRY: Duration = Duration::from_millis(100);
/// The first tries after a lasting connection follow sooner. A dying process closes its sockets one after the other.
const QUICK_RETRY: Duration = Duration::from_millis(10);
const QUICK_RETRIES_MAX: u32 = 3;
/// A round trip to each peer is measured this often.
const PROBE_EVERY: Duration = Duration::from_secs(5);

/// Keeps one connection to a peer open until this member ends.
pub(super) async fn run(shared: Arc<SharedState>, peer: Arc<Peer>, lane: Lane) {
    let mut attempt = 0;
    let mut quick_retries = 0;
    let mut logged = None;
    while !shared.life.is_ended() {
        let urls = peer.urls_to_dial();
        let Some(url) = urls.get(attempt % urls.len().max(1)) else {
            // The member has no URL. A later update may give it one (CL-6).
            tokio::time::sleep(RETRY).await;
            continue;
        };
        attempt += 1;
        let urgent_since = peer.outbox(Lane::Urgent).queue().open;
        let error = match stream_messages(&shared, &peer, lane, url).await {
            Ok(never) => match never {},
            Err(error) => error,
        };
        // The replica may be polling this task. It must not write the log's line, or read certificates.
        return_to_runtime().await;
        let open = peer.outbox(lane).queue().open;
        if open.is_some() {
            peer.outbox(lane).set_open(false);
            peer.counters.disconnects.fetch_add(1, Relaxed);
            // A closed queue means that the member ends.
            shared.queues.replica.push(Input::Unreachable { peer: peer.id.0 }.into()).ok();
            logged = None;
        }
        if error.is_connection_refused() {
            report_if_gone(&shared, &peer);
        }
        if error.is_removal() && removal::is_confirmed(&shared, peer.id, url).await {
            shared.life.end(EndReason::Removed);
            return;
        }
        let text = error.to_string();
        let is_new = logged.as_ref() != Some(&text);
        let urgent_has_lasted =
            urgent_since.is_some() && urgent_since == peer.outbox(Lane::Urgent).queue().open;
        if is_new && lane == Lane::Urgent {
            warn!("remote-peer-id" = %peer.id, url, error = text, "no connection to a peer");
            logged = Some(text);
        } else if is_new && open.is_none() && urgent_has_lasted {
            // Heartbeats arrive, so nothing else shows why the peer gets no entries.
            warn!("remote-peer-id" = %peer.id, url, error = text, "cannot open the connection for entries to a peer");
            logged = Some(text);
        }
        // There is no pause after a connection that lasted: the peer may have ended it because this member was
        // removed, and reports that in its next answer.
        if open.is_some_and(|since| since.elapsed() >= RETRY) {
            quick_retries = QUICK_RETRIES_MAX;
        } else if error.is_lasting() {
            tokio::time::sleep(RETRY_LASTING).await;
        } else if quick_retries > 0 {
            quick_retries -= 1;
            tokio::time::sleep(QUICK_RETRY).await;
        } else {
            tokio::time::sleep(RETRY).await;
        }
    }
}

/// Reports a leader that refuses connections, unless one is still open in either direction.
fn report_if_gone(shared: &SharedState, peer: &Peer) {
    let has_outbound =
        [Lane::Data, Lane::Urgent].into_iter().any(|lane| peer.outbox(lane).queue().open.is_some());
    if shared.raft.leader.load(Relaxed) != peer.id.0
        || has_outbound
        || shared.peers.inbound.is_connected(peer.id)
    {
        return;
    }
    let round_trip_ms = shared.peers.longest_round_trip().as_millis() as u64;
    // A closed queue means that the member ends.
    shared.queues.replica.push(Input::PeerGone { peer: peer.id.0, round_trip_ms }.into()).ok();
}

async fn stream_messages(
    shared: &Arc<SharedState>,
    peer: &Arc<Peer>,
    lane: Lane,
    url: &str,
) -> Result<Infallible, DialError> {
    let mut open = connect(shared, peer, lane, url).await?;
    let mut upgraded = upgrade(shared, peer, lane, &open).await;
    peer.outbox(lane).set_open(true);
    if lane == Lane::Urgent {
        info!("remote-peer-id" = %peer.id, url, protocol = open.protocol, "established connection to a peer");
    } else {
        // Start scripts for etcd wait for these words.
        info!("remote-peer-id" = %peer.id, upgraded = upgraded.is_some(), "established TCP streaming connection with remote peer");
    }
    let mut source = BatchSource { shared, peer, lane, batch: MessageBatch::default() };
    loop {
        if let Some(sender) = upgraded {
            return send_upgraded(&mut source, sender, open).await;
        }
        open = send_until_replaced(&mut source, open).await?;
        callbacks::note_dialled(peer, &open.url);
        upgraded = upgrade(shared, peer, lane, &open).await;
        if upgraded.is_some() {
            info!("remote-peer-id" = %peer.id, upgraded = true, "upgraded the connection for entries");
        }
    }
}

async fn send_upgraded(
    source: &mut BatchSource<'_>,
    sender: FrameSender,
    beside: OpenLane,
) -> Result<Infallible, DialError> {
    let BatchSource { shared, peer, .. } = *source;
    let on_blocked = sender.on_blocked.clone();
    // The replica may poll this task, but must not dial. Dropping the set ends the other task.
    let mut upkeep = JoinSet::new();
    upkeep.spawn_on(keep_open_for_requests(shared.clone(), peer.clone(), beside), &shared.peers.runtime);
    tokio::select! {
        biased;
        never = Dormant::new(Box::pin(report_blockages(shared, peer, &on_blocked))) => match never {},
        ended = sender.send_all(source) => ended,
    }
}

/// Keeps the HTTP/2 connection beside an upgraded one, because renewals of leases and other requests need it. Its end
/// must not end the other: its pings may just have waited in the link's queue, behind the entries.
async fn keep_open_for_requests(shared: Arc<SharedState>, peer: Arc<Peer>, mut open: OpenLane) -> Infallible {
    loop {
        let OpenLane { url, connection, frames, responses, .. } = open;
        peer.outbox(Lane::Data).queue().connection = Arc::downgrade(&connection);
        let dialled = tokio::select! {
            _ = callbacks::answer(&shared, &url, responses) => None,
            next = dial_until_answered(&shared, &peer, Lane::Data), if connection.is_callback => Some(next),
        };
        drop((connection, frames));
        open = match dialled {
            Some(next) => {
                callbacks::note_dialled(&peer, &next.url);
                next
            }
            None => reconnect_for_requests(&shared, &peer).await,
        };
    }
}

async fn reconnect_for_requests(shared: &SharedState, peer: &Peer) -> OpenLane {
    // If the peer has ended both connections, the end of the other one ends this task meanwhile.
    tokio::time::sleep(RETRY).await;
    let mut is_logged = false;
    loop {
        for url in peer.urls_to_dial() {
            match connect(shared, peer, Lane::Data, &url).await {
                Ok(open) => {
                    info!("remote-peer-id" = %peer.id, url, "replaced the connection for requests to a peer");
                    return open;
                }
                Err(error) if !is_logged => {
                    warn!("remote-peer-id" = %peer.id, url, %error, "cannot open the connection for requests to a peer");
                    is_logged = true;
                }
                Err(_) => {}
            }
        }
        tokio::time::sleep(RETRY_LASTING).await;
    }
}

/// Returns the dialled connection that replaces a callback. No message is lost between the two.
async fn send_until_replaced(
    source: &mut BatchSource<'_>,
    OpenLane { url, connection, frames, responses, .. }: OpenLane,
) -> Result<OpenLane, DialError> {
    let BatchSource { shared, peer, lane, .. } = *source;
    let outbox = peer.outbox(lane);
    outbox.queue().connection = Arc::downgrade(&connection);
    let mut end = Box::pin(callbacks::answer(shared, &url, responses));
    let replaced = async {
        tokio::select! {
            biased;
            response = &mut end => response.and(Err(DialError::Ended)),
            never = probe(shared, peer, &connection), if lane == Lane::Urgent => match never {},
            never = report_blockages(shared, peer, &connection.on_blocked), if lane == Lane::Data => match never {},
            next = dial_until_answered(shared, peer, lane), if connection.is_callback => Ok(next),
        }
    };
    let next = tokio::select! {
        biased;
        next = Dormant::new(Box::pin(replaced)) => next?,
        Err(error) = send_over_http2(&frames, source) => return Err(error),
    };
    // The peer ends its response once it has read all frames.
    drop(frames);
    timeout(shared.options.peer_timeouts().election(), end).await.unwrap_or(Err(DialError::TimedOut))?;
    Ok(next)
}

/// Takes messages only when their frame has room, so dropping this future loses none.
async fn send_over_http2(
    frames: &mpsc::Sender<Bytes>,
    source: &mut BatchSource<'_>,
) -> Result<Infallible, DialError> {
    loop {
        let room = frames.reserve().await.map_err(|_| DialError::Ended)?;
        room.send(source.next_frame().await);
    }
}

/// Makes frames of the messages in an outbox.
struct BatchSource<'a> {
    shared: &'a Arc<SharedState>,
    peer: &'a Arc<Peer>,
    lane: Lane,
    /// It is empty between two frames, and keeps its memory.
    batch: MessageBatch,
}

impl FrameSource for BatchSource<'_> {
    async fn next_frame(&mut self) -> Bytes {
        self.peer.outbox(self.lane).fill(&mut self.batch.messages).await;
        let frame = frame(&self.batch);
        clear_for_reuse(&mut self.batch.messages);
        self.peer.counters.sent_bytes.fetch_add(frame.len() as u64, Relaxed);
        frame
    }
}

/// Lets a leader whose entries do not arrive transfer leadership before the connection times out.
async fn report_blockages(shared: &SharedState, peer: &Peer, on_blocked: &Notify) -> Infallible {
    loop {
        on_blocked.notified().await;
        return_to_runtime().await;
        // A closed queue means that the member ends.
        shared.queues.replica.push(Input::LinkBlocked { peer: peer.id.0 }.into()).ok();
    }
}

/// Measures round trips. Any answer counts, so it asks for a path that costs the peer nothing, whatever its version.
async fn probe(shared: &SharedState, peer: &Peer, connection: &PeerConnection) -> Infallible {
    loop {
        let identity = shared.cluster.identity_for(peer.id);
        let since = std::time::Instant::now();
        if connection.call(Method::POST, "/raft/probing", identity, Bytes::new()).await.is_ok() {
            let round_trip = since.elapsed();
            *peer.round_trip.lock() = round_trip;
            shared.observer.peer_timed(peer.id.0, PeerTime::RoundTrip, round_trip.as_secs_f64());
        }
        tokio::time::sleep(PROBE_EVERY).await;
    }
}
