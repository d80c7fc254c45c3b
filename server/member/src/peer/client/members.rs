// SPDX-License-Identifier: Apache-2.0
//! The records of a cluster's members. Members exchange them over plain HTTP, and a new member asks for them.
//!
//! Owns      the form of the records (CL-15), and the paths of the peer port for promotions and hashes.
//! Holds     bodies are bounded, and an answer that cannot be read does not count.
//! Never     decides about a membership.

use crate::peer::transport::{
    dialer::{ConnectError, PeerDialer},
    headers::PeerIdentity,
    http::{self, PeerResponse},
};
use ::http::{HeaderName, Method, StatusCode};
use bytes::Bytes;
use cairn_proto::etcdserverpb as pb;
use serde_json::Value;
use std::{io, time::Duration};

/// The path of the records.
pub const MEMBERS: &str = "/members";
pub(crate) const PROMOTE: &str = "/members/promote";
pub(crate) const HASH_KV: &str = "/members/hashkv";
pub const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");

/// Writes records with etcd's keys in etcd's order. Leaves out empty fields.
pub fn records(members: Vec<pb::Member>) -> String {
    let records: Vec<String> = members.into_iter().map(record).collect();
    format!("[{}]", records.join(","))
}

fn record(member: pb::Member) -> String {
    let mut record = format!("{{\"id\":{},\"peerURLs\":{}", member.id, Value::from(member.peer_urls));
    if member.is_learner {
        record += ",\"isLearner\":true";
    }
    if !member.name.is_empty() {
        record += &format!(",\"name\":{}", Value::from(member.name));
    }
    if !member.client_urls.is_empty() {
        record += &format!(",\"clientURLs\":{}", Value::from(member.client_urls));
    }
    record + "}"
}

/// Reads records as [`records`] writes them. Returns `None` for anything else.
pub fn parse(text: &[u8]) -> Option<Vec<pb::Member>> {
    let urls = |value: &Value| -> Vec<String> {
        let urls = value.as_array().map(Vec::as_slice).unwrap_or_default();
        urls.iter().filter_map(|url| Some(url.as_str()?.to_owned())).collect()
    };
    let member = |value: &Value| {
        Some(pb::Member {
            id: value["id"].as_u64()?,
            name: value["name"].as_str().unwrap_or_default().to_owned(),
            peer_urls: urls(&value["peerURLs"]),
            client_urls: urls(&value["clientURLs"]),
            is_learner: value["isLearner"].as_bool().unwrap_or_default(),
        })
    };
    serde_json::from_slice::<Value>(text).ok()?.as_array()?.iter().map(member).collect()
}

/// Asks the member at `url` for its records and the id of its cluster.
///
/// # Errors
/// If the member does not answer, or answers something else.
pub async fn fetch_members(
    dialer: &PeerDialer,
    url: &str,
    timeout: Duration,
) -> Result<(Vec<pb::Member>, u64), ConnectError> {
    let response = http::request_peer(dialer, url, Method::GET, MEMBERS, &[], Bytes::new(), timeout).await?;
    let cluster = response.headers.get(CLUSTER_ID).and_then(|id| id.to_str().ok());
    let cluster = cluster.and_then(|id| u64::from_str_radix(id, 16).ok());
    let members = if response.status == StatusCode::OK { parse(&response.body) } else { None };
    members.zip(cluster).ok_or_else(|| {
        ConnectError::Io(io::Error::other(format!(
            "{} to {MEMBERS}: it is not a running member",
            response.status
        )))
    })
}

/// The leader trusts this member to have checked its client, so the client's token stays here.
pub(crate) async fn request_promotion(
    dialer: &PeerDialer,
    url: &str,
    identity: PeerIdentity,
    id: u64,
    timeout: Duration,
) -> Result<PeerResponse, ConnectError> {
    let path = format!("{PROMOTE}/{id}");
    http::request_peer(dialer, url, Method::POST, &path, &identity.headers(), Bytes::new(), timeout).await
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: CL-15
    #[test]
    fn records_have_etcds_keys_and_come_back() {
        let members = vec![
            pb::Member { id: u64::MAX, peer_urls: vec!["http://a:1".into()], ..Default::default() },
            pb::Member {
                id: 2,
                name: "n\"2".into(),
                peer_urls: vec!["http://b:1".into(), "http://b:2".into()],
                client_urls: vec!["http://b:3".into()],
                is_learner: true,
            },
        ];
        let text = records(members.clone());
        let expected = concat!(
            "[{\"id\":18446744073709551615,\"peerURLs\":[\"http://a:1\"]},",
            "{\"id\":2,\"peerURLs\":[\"http://b:1\",\"http://b:2\"],\"isLearner\":true,\"name\":\"n\\\"2\",",
            "\"clientURLs\":[\"http://b:3\"]}]"
        );
        assert_eq!(text, expected);
        assert_eq!(parse(text.as_bytes()), Some(members));
        for other in ["", "{}", "[{}]", "[1]", "null"] {
            assert_eq!(parse(other.as_bytes()), None, "{other}");
        }
    }
}
