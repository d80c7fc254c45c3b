// SPDX-License-Identifier: Apache-2.0
//! Requests that a running etcd serves at its peer port, where it needs no authentication and no quorum.
//!
//! It never sends a message of etcd's Raft.

use bytes::Bytes;
use cairn_core::Version;
use cairn_etcd::Release;
use cairn_member::{
    peer::transport::{dialer::PeerDialer, http::request_peer},
    printable,
};
use cairn_takeover::{HashScope, ScopedHash};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use std::time::Duration;

/// A hash reads the whole database.
pub(super) const HASH_TIMEOUT: Duration = Duration::from_secs(600);

/// The response of `/version`.
#[derive(Clone)]
pub(super) struct EtcdVersion {
    pub json: Bytes,
    pub server: String,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum HashError {
    #[error("it lacks the revision for the hash, so it lags or has skipped an entry")]
    Behind,
    #[error("it has compacted the revision")]
    Compacted,
    #[error("etcd before 3.4.4 has no hash at its peer port")]
    Unsupported,
    #[error("{0}")]
    Failed(String),
}

impl EtcdVersion {
    pub(super) fn release(&self) -> Option<Release> {
        self.server.parse().ok()
    }

    pub(crate) fn is_too_new(&self) -> bool {
        Version::parse(&self.server) > Some(Version::OWN)
    }
}

/// Cairn imitates most paths of the peer port, but not the one at which etcd takes its Raft messages.
/// Returns `None` without a response.
pub(crate) async fn runs_etcd(dialer: &PeerDialer, url: &str, timeout: Duration) -> Option<bool> {
    let response = request_peer(dialer, url, Method::GET, "/raft", &[], Bytes::new(), timeout).await;
    Some(response.ok()?.status == StatusCode::METHOD_NOT_ALLOWED)
}

pub(super) async fn fetch_version(dialer: &PeerDialer, url: &str, timeout: Duration) -> Option<EtcdVersion> {
    let json =
        request_peer(dialer, url, Method::GET, "/version", &[], Bytes::new(), timeout).await.ok()?.body;
    let server = printable(serde_json::from_slice::<Value>(&json).ok()?["etcdserver"].as_str()?.as_bytes());
    Some(EtcdVersion { json, server })
}

/// Returns `HashKV` at a revision, or at the current one for zero. That etcd applies no write meanwhile.
pub(super) async fn fetch_hash(
    dialer: &PeerDialer,
    url: &str,
    revision: i64,
) -> Result<ScopedHash, HashError> {
    let result = request_hash(dialer, url, revision).await;
    if revision == 0 || !matches!(result, Err(HashError::Failed(_))) {
        return result;
    }
    // With its default logger, etcd 3.4 closes the connection in place of an error.
    let current = request_hash(dialer, url, 0).await?.scope;
    match revision {
        _ if revision > current.revision => Err(HashError::Behind),
        _ if revision <= current.floor => Err(HashError::Compacted),
        _ => result,
    }
}

async fn request_hash(dialer: &PeerDialer, url: &str, revision: i64) -> Result<ScopedHash, HashError> {
    let request = json!({ "revision": revision }).to_string().into();
    let response =
        request_peer(dialer, url, Method::GET, "/members/hashkv", &[], request, HASH_TIMEOUT).await;
    let response = response.map_err(|error| HashError::Failed(error.to_string()))?;
    let text = printable(response.body.trim_ascii());
    match response.status {
        StatusCode::OK => parse_hash(&response.body, revision).ok_or(HashError::Failed(text)),
        StatusCode::NOT_FOUND => Err(HashError::Unsupported),
        _ if text.contains("compacted") => Err(HashError::Compacted),
        _ if text.contains("future revision") => Err(HashError::Behind),
        _ => Err(HashError::Failed(text)),
    }
}

/// Go leaves out a field that is zero.
fn parse_hash(json: &[u8], requested: i64) -> Option<ScopedHash> {
    let response: Value = serde_json::from_slice(json).ok()?;
    let current = response["header"]["revision"].as_i64()?;
    let revision = if requested == 0 { current } else { requested };
    let floor = response["compact_revision"].as_i64().unwrap_or(0);
    let hash = response["hash"].as_u64().unwrap_or(0).try_into().ok()?;
    Some(ScopedHash { scope: HashScope { revision, floor, is_whole: true }, hash })
}
