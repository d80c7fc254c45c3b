// SPDX-License-Identifier: Apache-2.0
//! The requests of clients: keys, leases, watches, users, members, limits and maintenance.
//!
//! Owns      the way of each request from the member's handle to its response.
//! Holds     the promises at the top of each file.
//! Never     knows gRPC or the handle.

pub(crate) mod authorizer;
pub(crate) mod backups;
pub(crate) mod base;
pub(crate) mod facts;
pub(crate) mod history;
pub(crate) mod image;
pub(crate) mod kv;
pub(crate) mod leader_clock;
pub(crate) mod lease;
pub(crate) mod lease_forwarder;
pub(crate) mod lease_memory;
pub(crate) mod limits;
pub(crate) mod maintenance;
pub(crate) mod membership;
mod mirror;
pub(crate) mod passwords;
pub(crate) mod quota;
pub(crate) mod range_stream;
pub(crate) mod rates;
pub(crate) mod reads;
pub(crate) mod registry_facts;
pub(crate) mod slices;
pub(crate) mod status;
pub(crate) mod users;
pub(crate) mod version;
pub(crate) mod watch;
pub(crate) mod watch_catchup;
pub(crate) mod write_memory;
