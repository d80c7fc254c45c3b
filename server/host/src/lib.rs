// SPDX-License-Identifier: Apache-2.0
//! Host facilities for the daemon and the proxies: logging, memory, sockets, signals and TLS keys.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "a test may block"))]

mod blocking;
pub mod dns;
pub mod log;
pub mod memory;
pub mod net;
pub mod process;
pub mod security;

pub use blocking::run_blocking;
