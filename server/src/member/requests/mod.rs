// SPDX-License-Identifier: Apache-2.0
//! What clients ask of a member: keys, leases, watches and maintenance.
//!
//! Owns      the way of each request from the member's handle to its answer.
//! Holds     the promises at the top of each file.
//! Never     knows gRPC or HTTP: `front` does.

pub(super) mod admission;
pub(super) mod hashing;
pub(super) mod image;
pub(super) mod kv;
pub(super) mod lease;
pub(super) mod maintenance;
mod mirror;
mod places;
pub(super) mod reads;
mod restarts;
pub(super) mod timeouts;
pub(super) mod walks;
pub(super) mod watch;
