// SPDX-License-Identifier: Apache-2.0
//! Asks the peers whether they have room on their disks.

use super::hashes::PeerAddress;
use crate::peer::transport::{dialer::PeerDialer, headers::PeerIdentity, http};
use ::http::Method;
use bytes::Bytes;
use cairn_core::{ClusterId, MemberId};
use futures_util::future::join_all;
use std::time::Duration;

/// The path of the question.
pub(crate) const DISK_SPACE: &str = "/members/room";
pub(crate) const FULL: &str = "full\n";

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
