// SPDX-License-Identifier: Apache-2.0
//! What members ask each other about keys, at the peer port.
//!
//! Owns      the question whether a key is a member's, and the paths with the CA keys and the replacement proofs.
//! Holds     1. a member that is behind admits a key for which another member vouches;
//!           2. a refused caller may still ask that question, so two members that are both behind find each other;
//!           3. only a recorded key of a member gets the keys of the CAs.
//! Never     makes a connection wait: its caller retries.

use crate::{
    api::ApiState,
    enrollment::replacement::{PROOFS_PATH, read_proofs_except},
};
use cairn_host::{
    net::transport::{body::ResponseBody, connection::ConnectionState},
    security::pki::{authority::KEYS_FILE, renewal::OwnCertificate},
};
use cairn_member::{Member, peer::transport::http::reply};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use http::{Response, StatusCode};
use parking_lot::Mutex;
use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};
use tokio::task::spawn_blocking;
use tracing::info;

const KEY_PATH: &str = "/members/keys/";
pub(crate) const AUTHORITY_PATH: &str = "/members/authority";
const CONFIRMED_MAX: usize = 64;
const QUERIES_MAX: usize = 8;
/// The others are asked about one key at most this often.
const QUERY_PAUSE: Duration = Duration::from_millis(300);

#[derive(Default)]
pub(super) struct PeerKeys(Arc<Mutex<KeyQueries>>);

#[derive(Default)]
struct KeyQueries {
    confirmed: VecDeque<String>,
    open: BTreeSet<String>,
}

impl PeerKeys {
    /// Returns whether a member has vouched for this key. Otherwise asks the members, for the caller's next try.
    pub(super) fn confirm(&self, api: &ApiState, id: &str) -> bool {
        let mut queries = self.0.lock();
        if queries.confirmed.iter().any(|confirmed| confirmed == id) {
            return true;
        }
        let may_request = queries.open.len() < QUERIES_MAX && !queries.open.contains(id);
        if may_request && let Some(member) = api.running() {
            queries.open.insert(id.to_owned());
            tokio::spawn(query_members(self.0.clone(), member.clone(), id.to_owned()));
        }
        false
    }
}

async fn query_members(queries: Arc<Mutex<KeyQueries>>, member: Member, id: String) {
    let path = format!("{KEY_PATH}{id}");
    let urls = member.other_peer_urls();
    let mut responses = FuturesUnordered::from_iter(urls.iter().map(|url| member.ask_peer_url(url, &path)));
    while let Some(response) = responses.next().await {
        if response.is_ok_and(|response| response.status == StatusCode::OK) {
            info!(key = id, "a member vouches for a key that is not applied here yet");
            let confirmed = &mut queries.lock().confirmed;
            confirmed.push_front(id.clone());
            confirmed.truncate(CONFIRMED_MAX);
            break;
        }
    }
    drop(responses);
    tokio::time::sleep(QUERY_PAUSE).await;
    queries.lock().open.remove(&id);
}

pub(in crate::api) fn is_open_to_refused(path: &str) -> bool {
    path.starts_with(KEY_PATH) || path == PROOFS_PATH
}

pub(in crate::api) fn is_peer_path(path: &str) -> bool {
    is_open_to_refused(path) || path == AUTHORITY_PATH
}

pub(in crate::api) async fn serve_peer(
    api: &ApiState,
    connection: &ConnectionState,
    path: &str,
) -> Response<ResponseBody> {
    let Some((gate, member)) = api.gate.as_ref().zip(api.running()) else {
        return reply(StatusCode::NOT_FOUND, "this member has no authority\n");
    };
    let pki = gate.pki.clone();
    if let Some(id) = path.strip_prefix(KEY_PATH) {
        let is_known = match member.registry().keys.get(id) {
            Some(record) => record.is_peer && !record.is_revoked(),
            None => {
                let own = spawn_blocking(move || pki.key_id(OwnCertificate::Peer)).await;
                own.is_ok_and(|own| own.as_deref() == Some(id))
            }
        };
        return reply(if is_known { StatusCode::OK } else { StatusCode::NOT_FOUND }, "");
    }
    if path == PROOFS_PATH {
        let cluster_id = member.cluster_id().to_string();
        return match spawn_blocking(move || read_proofs_except(&pki, &cluster_id)).await {
            Ok(Ok(proofs)) => {
                reply(StatusCode::OK, serde_json::to_string(&proofs).expect("they have only text"))
            }
            _ => reply(StatusCode::SERVICE_UNAVAILABLE, "this member cannot read its proofs\n"),
        };
    }
    if !connection.is_of_member() {
        return reply(StatusCode::FORBIDDEN, "the cluster has not recorded this key as a member's\n");
    }
    match spawn_blocking(move || pki.read(KEYS_FILE)).await {
        Ok(Ok(keys)) => reply(StatusCode::OK, keys.to_string()),
        _ => reply(StatusCode::SERVICE_UNAVAILABLE, "this member cannot read the keys\n"),
    }
}
