// SPDX-License-Identifier: Apache-2.0
//! The requests that the daemon sends to the peers of its member.

use crate::{
    handle::Member,
    peer::{
        client::hashes::other_members,
        table::Lane,
        transport::{
            dialer::{ConnectError, PeerDialer},
            http::{PeerResponse, request_peer},
        },
    },
};
use bytes::Bytes;
use cairn_core::MemberId;
use http::Method;
use std::{
    collections::BTreeSet,
    pin::pin,
    time::{Duration, Instant},
};

impl Member {
    /// Returns the dialer with which a member calls its peers.
    pub fn dialer(&self) -> &PeerDialer {
        &self.shared.options.dialer
    }

    pub fn is_connected_to(&self, id: MemberId) -> bool {
        self.shared.peers.connected_since(id.0).is_some()
    }

    /// Makes the diagnosis report that a member of another cluster has this peer URL.
    pub fn note_other_cluster(&self, peer_url: &str) {
        self.shared.peers.other_clusters.note(peer_url.to_owned(), Instant::now());
    }

    /// Returns the peer URLs of all others that this member knows, or that its operator has named.
    pub fn other_peer_urls(&self) -> BTreeSet<String> {
        let shared = &self.shared;
        let mut urls = BTreeSet::from_iter(shared.options.named_peers.iter().cloned());
        urls.extend(shared.peers.stats().iter().flat_map(|peer| shared.peers.urls_of(peer.id)));
        urls
    }

    /// Sends a GET to a peer URL, without naming a member.
    pub async fn ask_peer_url(&self, url: &str, path: &str) -> Result<PeerResponse, ConnectError> {
        let options = &self.shared.options;
        let timeout = options.peer_timeouts().request();
        request_peer(&options.dialer, url, Method::GET, path, &[], Bytes::new(), timeout).await
    }

    /// Sends a GET to the peer port of another member. If a new connection fails or is slow, it also takes that of
    /// Raft. All attempts together get `timeout`.
    pub async fn request_peer(
        &self,
        id: MemberId,
        path: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<PeerResponse, ConnectError> {
        let cluster = &self.shared.cluster;
        let mut dialled = pin!(self.dial_peer(id, path, &body, timeout));
        let early_error = match tokio::time::timeout(timeout / 2, &mut dialled).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(error)) => Some(error),
            Err(_) => None,
        };
        let over_raft = async {
            let connection = cluster.peers.connection_to(id.0, Lane::Data)?;
            let request = connection.call(Method::GET, path, cluster.identity_for(id), body.clone());
            tokio::time::timeout(timeout / 2, request).await.ok()?.ok()
        };
        match early_error {
            Some(error) => over_raft.await.ok_or(error),
            None => tokio::select! {
                Some(response) = over_raft => Ok(response),
                response = dialled => response,
            },
        }
    }

    async fn dial_peer(
        &self,
        id: MemberId,
        path: &str,
        body: &Bytes,
        timeout: Duration,
    ) -> Result<PeerResponse, ConnectError> {
        let cluster = &self.shared.cluster;
        let dialer = &self.shared.options.dialer;
        let peers = other_members(&cluster.view(), cluster.member_id.0);
        let headers = cluster.identity_for(id).headers();
        let urls = peers.into_iter().find(|peer| peer.id == id.0).map(|peer| peer.urls).unwrap_or_default();
        let mut response = Err(ConnectError::Url("it has no peer URL".to_owned()));
        for url in &urls {
            let timeout = timeout / urls.len() as u32;
            response = request_peer(dialer, url, Method::GET, path, &headers, body.clone(), timeout).await;
            if response.is_ok() {
                break;
            }
        }
        response
    }
}
