// SPDX-License-Identifier: Apache-2.0
//! Everything between members.
//!
//! `transport` has the connections and their frames, and `table` what this member knows of each peer. `client` sends
//! one request, and `server` serves the peer port. `replication` carries Raft's messages and whole stores.
//! `forwarding` lets a peer serve the clients of an unhealthy member.

pub mod client;
pub(crate) mod forwarding;
pub mod replication;
mod requests;
pub mod server;
pub(crate) mod table;
pub mod transport;
