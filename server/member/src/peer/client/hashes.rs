// SPDX-License-Identifier: Apache-2.0
//! Asks the peers for the hashes of their stores.
//!
//! Owns      the question, and the check of the answers (CO-2, HASH-20).
//! Holds     1. all peers are asked at once, and each has the same bounded time;
//!           2. an answer does not count if it is from another cluster, is for another revision, or cannot be read.
//! Never     compares hashes: `cairn_core::divergence` does.

use super::members::{CLUSTER_ID, HASH_KV};
use crate::peer::transport::{
    dialer::{ConnectError, PeerDialer},
    headers::PeerIdentity,
    http::{self, PeerResponse},
};
use ::http::{Method, StatusCode};
use bytes::Bytes;
use cairn_core::{ClusterId, MemberId, state::ClusterView};
use cairn_mvcc::HashDone;
use futures_util::future::join_all;
use serde_json::{Value, json};
use std::time::Duration;

/// A peer and its URLs.
pub(crate) struct PeerAddress {
    pub id: u64,
    pub urls: Vec<String>,
}

/// Returns all members except this one.
pub(crate) fn other_members(cluster: &ClusterView, own: u64) -> Vec<PeerAddress> {
    let others = cluster.members.iter().filter(|member| member.id != own);
    let addresses = others.map(|member| {
        let urls = member.raft_attributes.as_ref().map(|attributes| attributes.peer_urls.clone());
        PeerAddress { id: member.id, urls: urls.unwrap_or_default() }
    });
    addresses.collect()
}

/// Which hash is asked for. Without this choice a peer may answer with the hash that a compaction left. That hash can
/// differ from the hash that the store gives now (HASH-9, HASH-10).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum HashKind {
    /// The hash that a compaction left, or none.
    Remembered,
    /// The hash that the store gives now.
    Fresh,
}

/// A question to peers.
pub(crate) struct HashQuery {
    pub dialer: PeerDialer,
    pub cluster: ClusterId,
    /// The member that asks.
    pub own: MemberId,
    pub revision: i64,
    pub kind: HashKind,
    pub timeout: Duration,
}

/// Why there is no hash of a peer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HashError {
    #[error("it has no address")]
    NoAddress,
    #[error("{url}: {cause}")]
    AtUrl { url: String, cause: Box<HashError> },
    #[error("{0}")]
    Connect(#[from] Box<ConnectError>),
    #[error("{} {text}", status.as_u16())]
    Rejected { status: StatusCode, text: String },
    #[error("it is of cluster {0}")]
    OtherCluster(String),
    #[error("the answer cannot be read")]
    Malformed,
    #[error("it answers for revision {0}")]
    OtherRevision(i64),
}

impl HashQuery {
    /// Asks all peers at once. Returns the hash of each, or a short reason why there is none.
    pub(crate) async fn fetch(&self, peers: &[PeerAddress]) -> Vec<(u64, Result<HashDone, HashError>)> {
        join_all(peers.iter().map(|peer| async move { (peer.id, self.fetch_one(peer).await) })).await
    }

    async fn fetch_one(&self, peer: &PeerAddress) -> Result<HashDone, HashError> {
        let identity = PeerIdentity { cluster: self.cluster, from: self.own, to: MemberId(peer.id) };
        let mut headers = vec![("content-type", "application/json".to_owned())];
        headers.extend(identity.headers());
        let body = json!({ "revision": self.revision, "remembered": self.kind == HashKind::Remembered });
        let body = Bytes::from(body.to_string());
        let mut reason = HashError::NoAddress;
        for url in &peer.urls {
            let dialer = &self.dialer;
            let body = body.clone();
            let request = http::request_peer(dialer, url, Method::GET, HASH_KV, &headers, body, self.timeout);
            match request
                .await
                .map_err(|error| HashError::Connect(error.into()))
                .and_then(|response| self.read(&response))
            {
                Ok(done) => return Ok(done),
                Err(error) => reason = HashError::AtUrl { url: url.clone(), cause: Box::new(error) },
            }
        }
        Err(reason)
    }

    fn read(&self, response: &PeerResponse) -> Result<HashDone, HashError> {
        check_response(response, self.cluster)?;
        let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let done = || {
            Some(HashDone {
                revision: body["header"]["revision"].as_i64()?,
                hash: u32::try_from(body["hash"].as_u64()?).ok()?,
                compact_revision: body["compact_revision"].as_i64()?,
                hash_revision: body["hash_revision"].as_i64()?,
            })
        };
        let done = done().ok_or(HashError::Malformed)?;
        if done.hash_revision != self.revision {
            return Err(HashError::OtherRevision(done.hash_revision));
        }
        Ok(done)
    }
}

/// Checks that a response is a success, and comes from this cluster.
pub(super) fn check_response(response: &PeerResponse, cluster: ClusterId) -> Result<(), HashError> {
    if response.status != StatusCode::OK {
        let text = String::from_utf8_lossy(&response.body[..response.body.len().min(QUOTED_BYTES_MAX)]);
        return Err(HashError::Rejected { status: response.status, text: text.trim_end().to_owned() });
    }
    let of = response.headers.get(CLUSTER_ID).and_then(|id| id.to_str().ok());
    if of != Some(&cluster.to_string()) {
        return Err(HashError::OtherCluster(of.unwrap_or("unknown").to_owned()));
    }
    Ok(())
}

/// The maximum number of bytes that an error quotes of a refusal.
const QUOTED_BYTES_MAX: usize = 200;

#[cfg(test)]
mod tests {
    use super::*;
    use ::http::{HeaderMap, HeaderValue};

    // rule: CO-2, HASH-20
    // R31: an answer from another cluster never counts.
    #[test]
    fn only_a_hash_of_this_cluster_at_this_revision_counts() {
        let cluster = ClusterId(0xab);
        let (dialer, timeout) = (PeerDialer::default(), Duration::from_secs(1));
        let query =
            HashQuery { dialer, cluster, own: MemberId(1), revision: 7, kind: HashKind::Fresh, timeout };
        let read = |status: u16, id: Option<&'static str>, body: &str| {
            let mut headers = HeaderMap::new();
            if let Some(id) = id {
                headers.insert(CLUSTER_ID, HeaderValue::from_static(id));
            }
            let status = StatusCode::from_u16(status).expect("a status");
            query
                .read(&PeerResponse { status, headers, body: Bytes::from(body.to_owned()) })
                .map_err(|error| error.to_string())
        };
        let sound =
            "{\"header\":{\"revision\":9},\"hash\":4294967295,\"compact_revision\":-1,\"hash_revision\":7}";
        let done = HashDone { revision: 9, hash: u32::MAX, compact_revision: -1, hash_revision: 7 };
        assert_eq!(read(200, Some("ab"), sound), Ok(done));
        for (status, id, body, reason) in [
            (412, Some("cd"), "cluster ID mismatch\n", "412 cluster ID mismatch"),
            (200, Some("cd"), sound, "it is of cluster cd"),
            (200, None, sound, "it is of cluster unknown"),
            (
                400,
                Some("ab"),
                "mvcc: required revision has been compacted\n",
                "400 mvcc: required revision has been compacted",
            ),
            (200, Some("ab"), "{\"hash\":1}", "the answer cannot be read"),
            (200, Some("ab"), &sound.replace("4294967295", "4294967296"), "the answer cannot be read"),
            (200, Some("ab"), "", "the answer cannot be read"),
            (
                200,
                Some("ab"),
                &sound.replace("hash_revision\":7", "hash_revision\":8"),
                "it answers for revision 8",
            ),
        ] {
            assert_eq!(read(status, id, body), Err(reason.to_owned()), "{status} {id:?} {body}");
        }
    }
}
