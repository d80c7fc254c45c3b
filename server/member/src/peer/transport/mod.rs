// SPDX-License-Identifier: Apache-2.0
//! The peer protocol on the wire.
//!
//! Owns      sockets, TLS, frames, handshakes and their timeouts.
//! Holds     all of it works without a running member, as a repair needs.
//! Never     knows who is a member, or what a message means.

pub(crate) mod callback;
pub mod connection;
#[cfg(test)]
mod connection_tests;
pub mod dialer;
pub mod forwarding;
pub mod handshake;
pub mod headers;
pub mod http;
pub mod silence;
pub mod snapshot;
pub mod timeouts;
pub mod upgrade;
pub mod wire;
