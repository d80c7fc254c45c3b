// SPDX-License-Identifier: Apache-2.0
//! What a member knows about the other members.
//!
//! Owns      the table of peers, the messages that wait for them, and what is kept for their snapshots.
//! Never     streams messages or admits a caller: `replication` and `server` do.

mod inbound;
mod log_holds;
mod other_clusters;
mod outbox;
mod peer;
mod peers;
mod pending;
mod removal_claim;
mod stats;

pub(crate) use inbound::InboundConnection;
pub(crate) use log_holds::LogHold;
pub(crate) use outbox::Lane;
pub(crate) use peer::Peer;
pub(crate) use peers::Peers;
pub(crate) use peers::RECEIVED_BYTES_MAX;
pub(crate) use pending::PeerUrls;
pub(crate) use removal_claim::RemovalClaim;
pub(crate) use stats::{InFlightGuard, PeerCounters};
