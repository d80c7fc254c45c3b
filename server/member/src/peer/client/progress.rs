// SPDX-License-Identifier: Apache-2.0
//! Asks the peers whether they keep up with the Raft log. One that does not respond in time counts as left behind.

use super::hashes::PeerAddress;
use crate::peer::transport::{
    dialer::{ConnectError, PeerDialer},
    headers::PeerIdentity,
    http,
};
use ::http::Method;
use bytes::Bytes;
use cairn_core::replica::Health;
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
