// SPDX-License-Identifier: Apache-2.0
//! Host facilities for the daemon and the proxies: logging, memory, sockets, signals and TLS keys.
//!
//! Owns      the modules that do not depend on a member. The crate `cairn` re-exports them under its own name.
//! Holds     the invariants at the top of each module's file.
//! Never     knows a route, a flag or a member.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "a test may block"))]

mod blocking;
pub mod dns;
pub mod log;
pub mod memory;
pub mod net;
pub mod process;
pub mod security;

pub use blocking::run_blocking;
