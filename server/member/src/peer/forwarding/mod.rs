// SPDX-License-Identifier: Apache-2.0
//! Lets a healthy peer serve the clients of this member while its disk or its link to the leader fails.
//!
//! Owns      the sending side. `peer::server::forwarded` is the other one.
//! Holds     the peer authorizes each request by the client's own credentials, and never forwards it again.
//! Never     sends a write that this member has begun to execute.

pub(crate) mod caller;
pub(crate) mod forwarder;
pub(crate) mod monitor;
mod remote_watch;
pub(crate) mod watch;
