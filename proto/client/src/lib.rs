// SPDX-License-Identifier: Apache-2.0
//! An asynchronous client for Cairn and etcd that keeps working when a member fails.
//!
//! Start with [`Client`]. It has reads, writes, transactions, watches, leases and locks, over plain HTTP/2, TLS or mTLS.
//! Errors are `tonic::Status` values with etcd's codes and messages. It needs a Tokio runtime, and no `protoc`.
//! <!--
//! Owns      connections, the choice of a member for each call, logins, and the decision to retry a call.
//! Holds     a write reaches at most one member that may execute it, unless the caller says that it may be retried.
//! Never     reads a flag, or logs.
//! -->

#[doc(hidden)]
pub mod queue;
#[doc(hidden)]
pub mod race;

mod auth;
mod channel;
mod client;
mod cluster_id;
mod connection;
mod control;
mod dialer;
mod endpoint;
mod error;
mod exchange;
mod link;
mod lock;
mod observer;
mod pool;
mod retry;
mod session;
mod single_flight;
mod socket;
mod tls_dialer;
mod tls_files;
mod transaction;
mod watcher;

pub use channel::Channel;
pub use client::{Client, ClientBuilder};
pub use lock::Lock;
pub use session::{LeaseSession, SessionEnd};
pub use transaction::{Condition, Transaction};
pub use watcher::ResumingWatcher;

// Cairn's other crates need these. They are no part of the documented API, and may change in any release.
#[doc(hidden)]
pub use {
    auth::Credentials,
    connection::{Connection, ConnectionOptions},
    dialer::{Dialer, EndpointEvent, Io, open_socket},
    endpoint::{Endpoint, EndpointAddress},
    error::TransportError,
    observer::ElectionObserver,
    retry::{Backoff, outdated_stream_token},
    session::{renew_lease, wait_for_renewal},
    tls_dialer::TlsDialer,
};
