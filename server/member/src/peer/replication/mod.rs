// SPDX-License-Identifier: Apache-2.0
//! The tasks that carry Raft messages and snapshots between members.
//!
//! Owns      the outgoing streams, both ends of a snapshot, and the repair of a corrupt store.
//! Never     serves a client, or routes a request of the peer port.

pub mod callbacks;
pub mod dial;
pub mod greeting;
pub mod lane;
pub mod membership;
pub mod removal;
pub mod repair;
pub mod snapshot;
