// SPDX-License-Identifier: Apache-2.0
//! Asks the peers whether they keep up with the Raft log, and whether they have room on their disks.
//!
//! A peer that does not respond in time counts as left behind, and as having no room.

use super::hashes::PeerAddress;
use crate::peer::transport::{
    dialer::{ConnectError, PeerDialer},
    headers::PeerIdentity,
    http,
};
use ::http::Method;
use bytes::Bytes;
use cairn_core::{ClusterId, MemberId, replica::Health};
use futures_util::future::join_all;
use std::time::Duration;

/// The path of the request.
pub(crate) const PROGRESS: &str = "/members/progress";
const LEFT_BEHIND: &str = "left behind\n";

/// Returns the body of the response of a member in this state.
pub(crate) fn progress_text(health: Health) -> &'static str {
    if health.is_left_behind() { LEFT_BEHIND } else { "keeps up\n" }
}

/// Returns whether the peer is connected but acknowledges no entries, as when its disk hangs or it is paused.
pub(crate) async fn is_left_behind(
    dialer: &PeerDialer,
    identity: PeerIdentity,
    peer: &PeerAddress,
    timeout: Duration,
) -> bool {
    let headers = identity.headers();
    let mut has_timed_out = false;
    for url in &peer.urls {
        let request = http::request_peer(dialer, url, Method::GET, PROGRESS, &headers, Bytes::new(), timeout);
        match request.await {
            Ok(response) => return response.body == LEFT_BEHIND,
            Err(error) => has_timed_out |= matches!(error, ConnectError::TimedOut),
        }
    }
    has_timed_out
}

/// The path of the question.
pub(crate) const DISK_SPACE: &str = "/members/room";
const FULL: &str = "full\n";

pub(crate) fn space_text(is_full: bool) -> &'static str {
    if is_full { FULL } else { "room\n" }
}

/// Returns the peers that have room. `from` is the member that asks. A peer that does not answer within `timeout` is
/// left out.
pub(crate) async fn peers_with_space(
    dialer: &PeerDialer,
    cluster: ClusterId,
    from: MemberId,
    peers: &[PeerAddress],
    timeout: Duration,
) -> Vec<u64> {
    let has_space = async |peer: &PeerAddress| {
        let headers = PeerIdentity { cluster, from, to: MemberId(peer.id) }.headers();
        for url in &peer.urls {
            let request =
                http::request_peer(dialer, url, Method::GET, DISK_SPACE, &headers, Bytes::new(), timeout);
            if let Ok(response) = request.await {
                return (response.body != FULL).then_some(peer.id);
            }
        }
        None
    };
    join_all(peers.iter().map(has_space)).await.into_iter().flatten().collect()
}
