// SPDX-License-Identifier: Apache-2.0
//! What the proxies need from the program that runs them: connections and memory.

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
}
