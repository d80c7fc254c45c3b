// SPDX-License-Identifier: Apache-2.0
//! Callers that ask by plain HTTP at the peer port, and the check that they are members.
//!
//! Owns      the check of the headers in which a member names its cluster, itself and the member it asks.
//! Holds     1. only members get answers about leases, hashes and promotions;
//!           2. a request without names is answered only if the caller has shown a member's certificate, or if it asks
//!              for the hash that a takeover still needs.
//! Never     reads a body, or guards the records of `/members`: a new member asks for them before it has an id.

use crate::{
    handle::Member,
    peer::transport::{
        handshake::{PeerRejection, REMOVED, check_addressed},
        headers::{CLUSTER, FROM, TO},
        http::reply,
        wire::{Hello, PROTOCOLS},
    },
    state::{NodeStatus, shared::SharedState},
};
use cairn_core::MemberId;
use cairn_host::net::transport::body::ResponseBody;
use http::{HeaderMap, Response, StatusCode};

/// A caller that was admitted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CallerKind {
    /// The caller has named itself, and is a member.
    Member,
    /// The caller does not say which member it is.
    Unnamed,
}

/// Returns whether a member may still have to be swapped, in a cluster that was taken over from etcd. Before such a member
/// joins, it compares its database with this store. It asks for the hash as etcd does, without names.
pub(super) fn may_await_swap(shared: &SharedState) -> bool {
    let is_missing = |id| id != shared.member_id.0 && !shared.peers.has_called(id);
    shared.options.takeover_tag.is_some()
        && shared.cluster.view().members.iter().any(|member| is_missing(member.id))
}

/// Checks the caller of a plain request.
pub(super) fn admit(
    shared: &SharedState,
    allows_unnamed: bool,
    headers: &HeaderMap,
) -> Result<CallerKind, PeerRejection> {
    let id = |name| {
        let text = headers.get(name).map(|id| id.to_str().unwrap_or_default());
        text.map(|text| u64::from_str_radix(text, 16).unwrap_or_default())
    };
    let Some((from, to)) = id(FROM).zip(id(TO)) else {
        return if allows_unnamed {
            Ok(CallerKind::Unnamed)
        } else {
            Err(forbidden("it does not say which member it is"))
        };
    };
    let protocol_min = *PROTOCOLS.start();
    let protocol_max = *PROTOCOLS.end();
    // A request may leave the cluster out, as etcd's members do. Then only the members are checked.
    let cluster_id = id(CLUSTER).unwrap_or(shared.cluster_id.0);
    let hello = Hello { cluster_id, from, to, protocol_min, protocol_max, ..Hello::default() };
    check_addressed(&hello, shared.cluster_id, shared.member_id)?;
    match shared.cluster.node_status(MemberId(from)) {
        NodeStatus::Member => Ok(CallerKind::Member),
        NodeStatus::Removed => Err(forbidden(REMOVED)),
        // Another member has confirmed the caller.
        NodeStatus::Unknown if shared.peers.get(from).is_some() => Ok(CallerKind::Member),
        NodeStatus::Unknown => Err(forbidden(&format!("{from:x} is no member of this cluster"))),
    }
}

fn forbidden(reason: &str) -> PeerRejection {
    PeerRejection(StatusCode::FORBIDDEN, reason.to_owned())
}

impl Member {
    /// Returns the refusal for a request at the peer port, unless it names a member as its sender.
    pub fn reject_stranger(&self, is_certified: bool, headers: &HeaderMap) -> Option<Response<ResponseBody>> {
        let shared = &self.shared;
        match admit(shared, is_certified, headers) {
            Ok(CallerKind::Member) => None,
            Ok(_) => Some(reply(StatusCode::FORBIDDEN, "the caller does not name itself\n")),
            Err(rejection) => {
                shared.peers.refuse_caller(None, &rejection.1);
                Some(rejection.into())
            }
        }
    }
}
