// SPDX-License-Identifier: Apache-2.0
//! The requests of clients: keys, leases, watches and maintenance.
//!
//! Owns      the way of each request from the member's handle to its response.
//! Holds     the promises at the top of each file.
//! Never     knows gRPC or HTTP: `api` does.

pub(crate) mod admission;
pub(crate) mod backups;
pub(crate) mod base;
pub(crate) mod disk_reads;
pub(crate) mod facts;
pub(crate) mod fair_semaphore;
pub(crate) mod hashing;
pub(crate) mod history;
pub(crate) mod image;
pub(crate) mod kv;
pub(crate) mod leader_clock;
pub(crate) mod lease;
pub(crate) mod linearizer;
pub(crate) mod maintenance;
mod mirror;
pub(crate) mod preloader;
pub(crate) mod proposer;
pub(crate) mod reads;
pub(crate) mod registry_facts;
pub(crate) mod scans;
pub(crate) mod slices;
pub(crate) mod status;
pub(crate) mod timeouts;
pub(crate) mod watch;
