// SPDX-License-Identifier: Apache-2.0
//! Two proxies in front of a cluster: a gRPC proxy, and a TCP gateway.
//!
//! Owns      what happens to a call or a connection between a client and a member.
//! Holds     the proxy has no permissions of its own: each call of a client is passed on with that client's token.
//! Never     reads a flag or a certificate, or binds a socket. The program around it does.

mod calls;
mod codec;
mod feeds;
mod members;
mod memory;
mod namespace;
mod pages;
mod responses;
pub mod tcp;
mod upstream;
mod watch;
mod watcher;

pub use calls::{Proxy, ProxySettings};
pub use members::ProxyRegistration;
pub use memory::{MemoryGuard, MemoryShare, STREAM_WINDOW_BYTES};
pub use upstream::DialSettings;
