// SPDX-License-Identifier: Apache-2.0
//! Asks other members for the versions of their builds and of their cluster.
//!
//! Owns      the question `/version`, and the reading of its answer (VE-1).

use super::hashes::PeerAddress;
use crate::peer::transport::{dialer::PeerDialer, http};
use ::http::{Method, StatusCode};
use bytes::Bytes;
use cairn_core::Version;
use futures_util::future::join_all;
use std::time::Duration;

/// The path of the question.
pub const VERSION: &str = "/version";

/// The versions that a member reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerVersions {
    /// The version of the member's build.
    pub server: Version,
    /// The version of the cluster; `None` while it is not decided.
    pub cluster: Option<Version>,
}

/// Asks the member at `url` for its versions. Returns `None` without an answer within `timeout`.
pub async fn fetch_versions(dialer: &PeerDialer, url: &str, timeout: Duration) -> Option<PeerVersions> {
    let request = http::request_peer(dialer, url, Method::GET, VERSION, &[], Bytes::new(), timeout).await;
    read(&request.ok().filter(|response| response.status == StatusCode::OK)?.body)
}

/// Asks all these peers at once, each at the first of its URLs that answers.
pub(crate) async fn fetch_all_versions(
    dialer: &PeerDialer,
    peers: &[PeerAddress],
    timeout: Duration,
) -> Vec<(u64, Option<PeerVersions>)> {
    let one = async |peer: &PeerAddress| {
        for url in &peer.urls {
            if let Some(versions) = fetch_versions(dialer, url, timeout).await {
                return (peer.id, Some(versions));
            }
        }
        (peer.id, None)
    };
    join_all(peers.iter().map(one)).await
}

fn read(body: &[u8]) -> Option<PeerVersions> {
    let versions: serde_json::Value = serde_json::from_slice(body).ok()?;
    let version = |key: &str| Version::parse(versions[key].as_str().unwrap_or_default());
    Some(PeerVersions { server: version("etcdserver")?, cluster: version("etcdcluster") })
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: VE-1
    #[test]
    fn versions_are_read_as_members_report_them() {
        let new = |server: (u32, u32), cluster: Option<(u32, u32)>| {
            let version = |(major, minor)| Version::new(major, minor);
            Some(PeerVersions { server: version(server), cluster: cluster.map(version) })
        };
        for (body, versions) in [
            (r#"{"etcdserver":"3.7.1","etcdcluster":"3.6.0","storage":"3.6.0"}"#, new((3, 7), Some((3, 6)))),
            (r#"{"etcdserver":"3.8.0-alpha.0","etcdcluster":"not_decided"}"#, new((3, 8), None)),
            (r#"{"etcdserver":"3.5.1","etcdcluster":"3.5.0"}"#, new((3, 5), Some((3, 5)))),
            (r#"{"etcdcluster":"3.5.0"}"#, None),
            (r#"{"etcdserver":7}"#, None),
            ("etcdserver", None),
            ("", None),
        ] {
            assert_eq!(read(body.as_bytes()), versions, "{body}");
        }
    }
}
