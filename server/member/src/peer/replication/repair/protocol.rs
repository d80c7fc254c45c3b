// SPDX-License-Identifier: Apache-2.0
//! What a request for a store and its response say beyond the handshake.
//!
//! The peer welcomes the request, and sends its store over a connection of its own. It names the `wanted` entry in the
//! handshake of that connection, which distinguishes the transfer from a Raft snapshot.

use crate::peer::transport::wire::Hello;
use std::time::Duration;

/// How long a peer waits for a checkpoint that has the wanted entry.
pub(super) const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of the member that requests a store. It travels in [`Hello::transfer`], which a request has no other use for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Requester {
    WithoutStore = 0,
    Running = 1,
}

impl Requester {
    pub(super) fn of(hello: &Hello) -> Requester {
        if hello.transfer == Requester::Running as u64 { Requester::Running } else { Requester::WithoutStore }
    }
}

/// The frame after the welcome, if no store will come.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct TransferFailure {
    #[prost(string, tag = "1")]
    pub error: String,
    /// The cause is the sender's own store.
    #[prost(bool, tag = "2")]
    pub is_damaged: bool,
}
