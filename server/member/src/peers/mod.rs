// SPDX-License-Identifier: Apache-2.0
//! The peer port: serves the requests of other members.
//!
//! Owns      the routes of that port, and the public names of the peer protocol.
//! Holds     a caller is admitted before its request is served.
//! Never     is used by another layer: they call peers through `transport` and `peer_client`.

mod accept;
pub(crate) mod callers;
pub mod disk_space;
pub(crate) mod forwarded;
pub mod leases;
pub mod members;
mod slices;
mod unknown_callers;

use crate::{
    handle::Member,
    peer_client::{
        disk_space::DISK_SPACE,
        progress::{PROGRESS, progress_text},
    },
    transport::http::reply,
};
use ::http::{Request, Response, StatusCode};
use cairn_host::net::transport::{body::ResponseBody, upload::IncomingBody};

#[doc(hidden)]
pub use crate::compat::aliases::peers::*;
pub use crate::{
    state::peers::Peers,
    transport::{
        handshake::REMOVED,
        headers::PeerIdentity,
        timeouts::{PeerTimeouts, REQUEST_ROUND_TRIPS},
    },
    types::PeerStats,
};

/// Opens connections to peers.
pub mod dialer {
    #[doc(hidden)]
    pub use crate::compat::aliases::peers_dialer::*;
    pub use crate::transport::dialer::{ConnectError, PeerDialer, PeerSocket, PeerStream, TlsFailure};
}

/// Asks peers for the hashes of their stores.
pub mod hashes {
    #[doc(hidden)]
    pub use crate::compat::aliases::peers_hashes::*;
    pub use crate::peer_client::hashes::{HashKind, HashQuery, PeerAddress, other_members};
}

/// Plain HTTP between peers.
pub mod http {
    #[doc(hidden)]
    pub use crate::compat::aliases::peers_http::*;
    pub use crate::transport::http::{PeerResponse, reply, request_peer};
}

/// Receives a peer's store in place of a corrupt one.
pub mod repair {
    #[doc(hidden)]
    pub use crate::compat::aliases::peers_repair::*;
    pub use crate::replication::repair::StoreReceiver;
}

/// Asks peers for their versions.
pub mod versions {
    #[doc(hidden)]
    pub use crate::compat::aliases::peers_versions::*;
    pub use crate::peer_client::versions::{PeerVersions, VERSION, fetch_all_versions, fetch_versions};
}

/// The frames and messages of the peer protocol.
pub mod wire {
    #[doc(hidden)]
    pub use crate::compat::aliases::peers_wire::*;
    pub use crate::transport::wire::{
        FrameError, FrameReader, Hello, MESSAGES_MAX, MessageBatch, PROTOCOLS, RESEND, SNAPSHOT,
        SnapshotPosition, TALK, Welcome, body, frame, raw_frame,
    };
}

/// Returns whether this module serves `path` of the peer port.
pub fn is_ours(path: &str) -> bool {
    accept::is_ours(path)
        || forwarded::is_ours(path)
        || leases::is_ours(path)
        || members::is_ours(path)
        || path == DISK_SPACE
        || path == PROGRESS
}

/// Serves a request from `address`. `is_certified` says that the caller has shown a member's certificate.
pub async fn serve_from(
    member: &Member,
    address: &str,
    is_certified: bool,
    request: Request<IncomingBody>,
) -> Response<ResponseBody> {
    let shared = member.shared();
    let path = request.uri().path();
    if accept::is_ours(path) {
        return accept::serve(member, address, request).await;
    }
    if forwarded::is_ours(path) {
        return forwarded::serve(shared, is_certified, request).await.unwrap_or_else(Into::into);
    }
    match callers::admit(shared, is_certified, request.headers()) {
        Ok(_) if leases::is_ours(path) => leases::serve(member, request).await,
        Ok(_) if path == DISK_SPACE => disk_space::serve(member),
        Ok(_) if path == PROGRESS => reply(StatusCode::OK, progress_text(shared.raft.health())),
        Ok(caller_kind) => members::serve_to(member, caller_kind, request).await,
        Err(rejection) => {
            shared.peers.refuse_caller(None, &rejection.1);
            rejection.into()
        }
    }
}
