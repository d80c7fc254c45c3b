// SPDX-License-Identifier: Apache-2.0
//! Two programs that stand in front of a cluster: a gRPC proxy, and a gateway that copies TCP.
//!
//! Owns      what happens to a call or a connection between a client and a member.
//! Holds     the proxy has no rights of its own: each call of a client is passed on with that client's token.
//! Never     reads a flag or a certificate, or binds a socket. Its [`ProxyHost`] does.

mod calls;
mod codec;
mod compat;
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

use futures_util::future::BoxFuture;
use std::{io, net::SocketAddr, sync::Arc};
use tokio::io::{AsyncRead, AsyncWrite};

#[doc(hidden)]
pub use crate::compat::aliases::root::*;

/// A connection, plain or with TLS.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// A connection to a member, with the member's host and port.
pub type MemberConnection = (Box<dyn Io>, String);

/// What a proxy needs from the program around it.
pub trait ProxyHost: Send + Sync {
    /// Connects to a member. If its name has several addresses, `address` is the one to use. `protocol` is the name
    /// for the TLS handshake.
    fn connect<'a>(
        &'a self,
        url: &'a str,
        address: Option<SocketAddr>,
        protocol: &'a str,
    ) -> BoxFuture<'a, io::Result<MemberConnection>>;

    /// Returns the memory for the events of watches that clients share.
    fn shared_memory(&self) -> Arc<dyn MemoryShare> {
        Arc::new(memory::UnlimitedMemory)
    }

    /// Returns the released host behind this one, which wants the lines of the log.
    #[doc(hidden)]
    #[expect(deprecated, reason = "it serves released programs")]
    fn released_host(&self) -> Option<&dyn Host> {
        None
    }
}

/// Emits an event of `tracing`. A released host gets the same line through its own method.
macro_rules! log {
    ($host:expr, $level:ident, $message:literal, $($key:ident = $value:expr),+) => {{
        tracing::$level!($($key = cairn_syntax::JsonField::wrap(serde_json::json!($value).to_string()),)+ $message);
        #[expect(deprecated, reason = "it serves released programs")]
        if let Some(host) = $host.released_host() {
            host.$level($message, &[$((stringify!($key), $value.into())),+]);
        }
    }};
}
use log;
