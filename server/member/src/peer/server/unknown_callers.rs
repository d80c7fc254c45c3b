// SPDX-License-Identifier: Apache-2.0
//! Callers that this member has not applied as members. They may have joined while it was away.
//!
//! Owns      the questions about unknown callers.
//! Holds     1. an unknown caller is admitted only if another member has applied it as a member of this cluster. That
//!              other member must be known here, or named by the operator. It also gives the caller's URLs: the
//!              caller's own word does not count;
//!           2. a new member that has applied nothing and was given no other members has none to ask, and nothing to
//!              lose. It admits callers that know its cluster and its id;
//!           3. the number of questions, and the memory for their answers, are bounded.
//! Never     makes a caller a member: for Raft and for clients nothing changes.

use crate::{
    peer::{
        client::members::fetch_members,
        replication::membership::update_peers,
        transport::{handshake::PeerRejection, wire::Hello},
    },
    state::shared::SharedState,
};
use cairn_core::MemberId;
use cairn_host::net::transport::buckets;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use http::StatusCode;
use std::{collections::BTreeSet, sync::Arc, time::Instant};
use tokio::time::timeout;
use tracing::info;

/// The result of a question.
enum PeerLookup {
    /// The caller is a member, and has these URLs.
    Confirmed(Vec<String>),
    NotAMember,
    /// No member answered.
    NoResponse,
}

/// Admits or refuses a caller that is neither a member nor a removed member, as far as this member has applied.
pub(crate) async fn admit_unknown(
    shared: &Arc<SharedState>,
    address: &str,
    hello: &Hello,
) -> Result<(), PeerRejection> {
    let peers = &shared.peers;
    let own = shared.member_id.0;
    let from = hello.from;
    if peers.get(from).is_some() {
        return Ok(());
    }
    let cluster = shared.cluster.view();
    let lookup_urls = peers.pending.lookup_urls(&cluster.members, own);
    if lookup_urls.is_empty() && cluster.members.get(own).is_none() {
        peers.pending.admit_guest(hello);
        update_peers(shared);
        return Ok(());
    }
    let outcome = if peers.pending.is_denied(from, Instant::now()) {
        PeerLookup::NotAMember
    } else {
        let lookup = async {
            let _permit = peers.pending.lookups.acquire(buckets::address(address)).await;
            match peers.get(from) {
                // A peer opens two connections, and the question about the other one was answered meanwhile.
                Some(peer) => PeerLookup::Confirmed(peer.urls()),
                None => lookup_caller(shared, &lookup_urls, from).await,
            }
        };
        // The caller waits for a handshake, which has room for one request.
        timeout(shared.options.peer_timeouts().request(), lookup).await.unwrap_or(PeerLookup::NoResponse)
    };
    match outcome {
        PeerLookup::Confirmed(urls) => {
            let is_remembered = peers.pending.confirm(from, urls.clone());
            if !is_remembered {
                let text =
                    format!("{} has heard of too many members that it has not applied", shared.member_id);
                return Err(PeerRejection(StatusCode::SERVICE_UNAVAILABLE, text));
            }
            info!(
                "remote-peer-id" = %MemberId(from),
                urls = urls.join(","),
                "heard of a member that is not applied here yet"
            );
            update_peers(shared);
            Ok(())
        }
        PeerLookup::NotAMember => {
            peers.pending.deny(from, Instant::now());
            Err(not_found(format!(
                "neither {} nor a member that it knows has applied {from:x} as a member of this cluster; add it with \
                 `etcdctl member add` if it is to be one",
                shared.member_id
            )))
        }
        PeerLookup::NoResponse => Err(not_found(format!(
            "{0} has not applied {from:x} as a member of this cluster, and no member that could vouch for it answers; \
             bring one back, or start {0} with an --initial-cluster that names one that runs",
            shared.member_id
        ))),
    }
}

/// Makes a refusal that begins with etcd's words.
fn not_found(reason: String) -> PeerRejection {
    PeerRejection(StatusCode::NOT_FOUND, format!("error sender not found: {reason}"))
}

async fn lookup_caller(shared: &SharedState, lookup_urls: &BTreeSet<String>, about: u64) -> PeerLookup {
    let dialer = &shared.options.dialer;
    let timeout = shared.options.peer_timeouts().election();
    let mut responses: FuturesUnordered<_> =
        lookup_urls.iter().map(|url| fetch_members(dialer, url, timeout)).collect();
    let mut outcome = if lookup_urls.is_empty() { PeerLookup::NotAMember } else { PeerLookup::NoResponse };
    while let Some(response) = responses.next().await {
        // A member of another cluster knows nothing about this one.
        let Some((members, _)) = response.ok().filter(|(_, cluster)| *cluster == shared.cluster_id.0) else {
            continue;
        };
        if let Some(member) = members.into_iter().find(|member| member.id == about) {
            return PeerLookup::Confirmed(member.peer_urls);
        }
        outcome = PeerLookup::NotAMember;
    }
    outcome
}
