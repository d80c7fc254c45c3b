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
use std::{
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard},
};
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
    /// Connects to a member. `protocol` is the name for the TLS handshake.
    fn connect<'a>(
        &'a self,
        url: &'a str,
        protocol: &'a str,
    ) -> BoxFuture<'a, Result<MemberConnection, String>>;
    /// Like [`ProxyHost::connect`], at one of several addresses that the member's name has.
    fn connect_at<'a>(
        &'a self,
        url: &'a str,
        _address: SocketAddr,
        protocol: &'a str,
    ) -> BoxFuture<'a, Result<MemberConnection, String>> {
        self.connect(url, protocol)
    }
    /// Returns the memory for the events of watches that clients share.
    fn shared_memory(&self) -> Arc<dyn MemoryShare> {
        Arc::new(memory::UnlimitedMemory)
    }
    fn info(&self, message: &str, fields: &[(&str, serde_json::Value)]);
    fn warn(&self, message: &str, fields: &[(&str, serde_json::Value)]);
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nothing fails under this lock")
}
