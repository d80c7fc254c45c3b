// SPDX-License-Identifier: Apache-2.0
//! What the proxies need from the program that runs them: connections, memory and log output.
//!
//! Owns      the trait [`ProxyHost`], and its released predecessor, which one of its methods returns.
//! Holds     a released host receives every line that the proxies log.
//! Never     opens a connection itself.

use crate::memory::{MemoryShare, UnlimitedMemory};
use futures_util::future::BoxFuture;
use std::{io, net::SocketAddr, sync::Arc};
use tokio::io::{AsyncRead, AsyncWrite};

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
        Arc::new(UnlimitedMemory)
    }

    /// Returns the released host behind this one, which wants the log lines.
    #[doc(hidden)]
    #[expect(deprecated, reason = "it serves released programs")]
    fn released_host(&self) -> Option<&dyn Host> {
        None
    }
}

#[deprecated = "use `ProxyHost`, and a subscriber of `tracing`"]
pub trait Host: Send + Sync {
    fn connect<'a>(
        &'a self,
        url: &'a str,
        protocol: &'a str,
    ) -> BoxFuture<'a, Result<MemberConnection, String>>;
    fn info(&self, message: &str, fields: &[(&str, serde_json::Value)]);
    fn warn(&self, message: &str, fields: &[(&str, serde_json::Value)]);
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
pub(crate) use log;
