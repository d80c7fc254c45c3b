// SPDX-License-Identifier: Apache-2.0
//! Cairn, a distributed key-value store that speaks the etcd v3 API.
//!
//! A program's tests can run a server with [`TestServer`].

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "a test may block"))]

pub mod api;
mod audit;
pub mod commands;
pub mod config;
pub mod daemon;
mod enrollment;
mod insight;
mod kubernetes;
mod takeover;
pub mod telemetry;

pub use daemon::test_server::TestServer;

/// The version of etcd whose API a member speaks, as shown by `Status` and `/version`.
pub const ETCD_VERSION: &str = if cfg!(feature = "next") { "3.8.0" } else { "3.7.1" };

#[cfg(not(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64"))))]
compile_error!("Cairn runs on Linux, on x86_64 and aarch64");
