// SPDX-License-Identifier: Apache-2.0
//! The requests of clients: keys, leases, watches and maintenance.
//!
//! Owns      the way of each request from the member's handle to its response.
//! Holds     the promises at the top of each file.
//! Never     knows gRPC or HTTP: `api` does.

pub(super) mod admission;
pub(super) mod backups;
pub(super) mod base;
pub(super) mod disk_reads;
pub(super) mod facts;
pub(super) mod fair_semaphore;
pub(super) mod hashing;
pub(super) mod history;
pub(super) mod image;
pub(super) mod kv;
pub(super) mod leader_clock;
pub(super) mod lease;
pub(super) mod linearizer;
pub(super) mod maintenance;
mod mirror;
pub(super) mod preloader;
pub(super) mod proposer;
pub(super) mod reads;
pub(super) mod registry_facts;
pub(super) mod scans;
pub(super) mod slices;
pub(super) mod status;
pub(super) mod timeouts;
pub(super) mod watch;
