// SPDX-License-Identifier: Apache-2.0
//! What the daemon and the proxies take from their machine: the log, memory, sockets, signals and keys.
//!
//! Owns      the modules that know no member. The crate `cairn` shows them under its own name.
//! Holds     the promises at the top of each module's file.
//! Never     knows a route, a flag or a member.

mod compat;
mod dns;
#[doc(hidden)]
pub mod internal;
pub mod log;
pub mod memory;
pub mod net;
pub mod process;
pub mod security;
