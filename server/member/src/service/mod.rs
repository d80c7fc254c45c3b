// SPDX-License-Identifier: Apache-2.0
//! The requests of clients: keys, leases, watches, users, members, limits and maintenance.
//!
//! A file either adds methods to [`Member`](crate::Member), or defines a part of the shared state that has locks or
//! permits of its own.

pub(crate) mod authorizer;
pub(crate) mod backups;
mod base;
mod facts;
mod history;
mod image;
mod kv;
pub(crate) mod leader_clock;
mod lease;
pub(crate) mod lease_forwarder;
pub(crate) mod lease_memory;
mod limits;
mod maintenance;
mod membership;
mod mirror;
pub(crate) mod passwords;
mod quota;
pub(crate) mod range_stream;
pub(crate) mod rates;
pub(crate) mod reads;
mod registry;
mod registry_facts;
pub(crate) mod slices;
mod status;
mod users;
mod version;
pub(crate) mod watch;
pub(crate) mod watch_catchup;
mod write_memory;
