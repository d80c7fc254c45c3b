// SPDX-License-Identifier: Apache-2.0
//! Asks the peers whether they have lost an entry that this member has committed.
//!
//! A peer that does not respond, or does not know the question, has lost nothing.

use super::hashes::PeerAddress;
use crate::peer::transport::{
    dialer::PeerDialer,
    headers::{FROM, PeerIdentity},
    http,
};
use ::http::{HeaderMap, Method};
use bytes::Bytes;
use cairn_core::{ClusterId, MemberId, replica::message::CommitMark};
use futures_util::future::join_all;
use prost::Message as _;
use std::time::Duration;

/// The path of the request. Its body is a [`CommitMark`].
pub(crate) const COMMIT: &str = "/members/commit";
const LOST: &str = "lost\n";

pub(crate) fn commit_text(is_lost: bool) -> &'static str {
    if is_lost { LOST } else { "no conflict\n" }
}

/// Returns the member that asks, and its mark.
pub(crate) fn read_request(headers: &HeaderMap, body: Bytes) -> Option<(MemberId, CommitMark)> {
    let from = u64::from_str_radix(headers.get(FROM)?.to_str().ok()?, 16).ok()?;
    Some((MemberId(from), CommitMark::decode(body).ok()?))
}

/// Returns whether any peer has lost the entry. `from` is the member that asks.
pub(crate) async fn is_lost_by_any(
    dialer: &PeerDialer,
    cluster: ClusterId,
    from: MemberId,
    peers: &[PeerAddress],
    mark: CommitMark,
    timeout: Duration,
) -> bool {
    let body = Bytes::from(mark.encode_to_vec());
    let has_lost = async |peer: &PeerAddress| {
        let headers = PeerIdentity { cluster, from, to: MemberId(peer.id) }.headers();
        for url in &peer.urls {
            let request =
                http::request_peer(dialer, url, Method::GET, COMMIT, &headers, body.clone(), timeout);
            if let Ok(response) = request.await {
                return response.body == LOST;
            }
        }
        false
    };
    join_all(peers.iter().map(has_lost)).await.contains(&true)
}
