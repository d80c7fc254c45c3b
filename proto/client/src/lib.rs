// SPDX-License-Identifier: Apache-2.0
//! A client of the etcd v3 API that outlives a sick member.
//!
//! A [`Channel`] carries the calls of tonic's generated clients to the members of a cluster. [`ResumingWatcher`], [`LeaseSession`],
//! [`queue`] and [`ElectionObserver`] build on it, and continue on another member when theirs fails.
//!
//! Owns      connections, the choice of a member for each call, logins, and the decision to repeat a call.
//! Holds     a write reaches at most one member that may execute it, unless the caller says that it may be repeated.
//! Never     reads a flag or a certificate, or logs. Its [`Dialer`] does.

#[doc(hidden)]
pub mod internal;
pub mod queue;
pub mod race;

mod auth;
mod backoff;
mod channel;
mod connection;
mod dialer;
mod endpoint;
mod error;
mod exchange;
mod link;
mod observer;
mod pool;
mod retry;
mod session;
mod socket;
mod watcher;

pub use auth::Credentials;
pub use backoff::Backoff;
pub use channel::Channel;
pub use connection::{Connection, ConnectionOptions};
pub use dialer::{Dialer, EndpointEvent, Io, open_socket};
pub use endpoint::{Endpoint, EndpointAddress};
pub use error::TransportError;
pub use observer::ElectionObserver;
pub use session::{LeaseSession, SessionEnd, renew_lease, wait_for_renewal};
pub use watcher::ResumingWatcher;
