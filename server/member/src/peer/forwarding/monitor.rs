// SPDX-License-Identifier: Apache-2.0
//! Chooses the peer that serves the clients of an unhealthy member.
//!
//! Owns      the search for that peer, and the probes that keep it in use.
//! Holds     1. a peer is used only while it confirms its health. So a partitioned member sends no write into the void;
//!           2. a member that has recovered takes its clients back only once it has caught up with that peer.
//! Never     decides whether this member is healthy: the core does.

use crate::{
    peer::{client::hashes::other_members, transport::forwarding::Upstream},
    state::{Route, shared::SharedState},
};
use cairn_core::{MemberId, replica::Health};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use std::{
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

/// These times are in heartbeat intervals. While the disk is only behind, requests wait this long for the first search.
const SEARCH_HOLD: u32 = 2;
/// Each search opens connections, so the pause between two grows up to this.
const SEARCH_PAUSE_MAX: u32 = 10;

/// Returns a task that runs until the member has ended. While the member is healthy, it keeps none of its files open.
pub(crate) fn run(shared: &Arc<SharedState>) -> impl Future<Output = ()> + use<> {
    let mut health = shared.raft.health.subscribe();
    let shared = Arc::downgrade(shared);
    async move {
        while health.wait_for(|health| *health != Health::Healthy).await.is_ok() {
            let Some(shared) = shared.upgrade() else { return };
            tokio::select! {
                () = forward_until_healthy(&shared) => {}
                _ = shared.life.wait_ended() => return shared.cluster.routing.set(Route::Local),
            }
        }
    }
}

async fn forward_until_healthy(shared: &SharedState) {
    let mut failures = 0;
    while shared.raft.health() != Health::Healthy {
        let holds_requests =
            failures == 0 && matches!(shared.raft.health(), Health::DiskBehind | Health::DiskHung);
        let upstream =
            if holds_requests { search_holding_requests(shared).await } else { search(shared).await };
        if let Some(upstream) = upstream {
            failures = 0;
            forward_to(shared, Arc::new(upstream)).await;
        } else {
            failures = SEARCH_PAUSE_MAX.min(failures + 1);
        }
        // After the loss of a peer, no write must slip through before the next search holds it.
        if failures > 0 || shared.raft.health() != Health::DiskHung {
            shared.cluster.routing.set(Route::Local);
        }
        if failures > 0 {
            sleep(failures * heartbeat(shared)).await;
        }
    }
    // The disk may have recovered just after the route was kept for another search.
    shared.cluster.routing.set(Route::Local);
}

async fn search_holding_requests(shared: &SharedState) -> Option<Upstream> {
    let mut search = pin!(search(shared));
    shared.cluster.routing.set(Route::Searching);
    // A member whose disk hangs could not answer the writes that it would otherwise take meanwhile.
    if shared.raft.health() == Health::DiskHung {
        return search.await;
    }
    if let Ok(found) = timeout(SEARCH_HOLD * heartbeat(shared), &mut search).await {
        return found;
    }
    shared.cluster.routing.set(Route::Local);
    search.await
}

/// Returns the healthy peer that responds first.
async fn search(shared: &SharedState) -> Option<Upstream> {
    if !may_forward(shared) {
        return None;
    }
    let mut attempts = FuturesUnordered::new();
    for peer in other_members(&shared.cluster.view(), shared.member_id.0) {
        if shared.peers.connected_since(peer.id).is_some() {
            attempts.extend(peer.urls.into_iter().map(|url| connect(shared, MemberId(peer.id), url)));
        }
    }
    while let Ok(Some(result)) = timeout(shared.options.peer_timeouts().election(), attempts.next()).await {
        if result.is_some() {
            return result;
        }
    }
    None
}

async fn connect(shared: &SharedState, peer: MemberId, url: String) -> Option<Upstream> {
    let SharedState { options, cluster, .. } = shared;
    let revocations = cluster.revocations.load(Ordering::Acquire);
    let opening = Upstream::open(
        &options.dialer,
        &url,
        options.peer_timeouts(),
        cluster.identity_for(peer),
        revocations,
        shared.peers.longest_round_trip(),
    );
    let upstream = opening.await.ok()?;
    upstream.probe().await?;
    Some(upstream)
}

async fn forward_to(shared: &SharedState, upstream: Arc<Upstream>) {
    let health = shared.raft.health();
    if health == Health::Healthy {
        return;
    }
    shared.cluster.routing.set(Route::Peer(upstream.clone()));
    warn!("remote-peer-id" = %upstream.peer, health = health.name(), "this member forwards its clients' requests to a peer");
    let probe_timeout = shared.options.peer_timeouts().election();
    while let Ok(Some(peer_index)) = timeout(probe_timeout, upstream.probe()).await {
        sleep(heartbeat(shared)).await;
        let has_caught_up = shared.raft.applied_index.load(Ordering::Acquire) >= peer_index;
        if (shared.raft.health() == Health::Healthy && has_caught_up) || !may_forward(shared) {
            break;
        }
    }
    let health = shared.raft.health().name();
    info!("remote-peer-id" = %upstream.peer, health, "this member no longer forwards requests to that peer");
}

/// A learner and a member with a full disk refuse requests with errors of their own, which name the cause. A link
/// that loses entries would pass the probes, and lose large requests.
pub(crate) fn may_forward(shared: &SharedState) -> bool {
    !shared.raft.learns.load(Ordering::Acquire)
        && !shared.disk.space.is_short()
        && shared.raft.health() != Health::EntriesMissing
}

fn heartbeat(shared: &SharedState) -> Duration {
    Duration::from_millis(shared.options.heartbeat_ms)
}
