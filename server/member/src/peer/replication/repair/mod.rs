// SPDX-License-Identifier: Apache-2.0
//! Gives a member whose store is corrupt the store of a peer.
//!
//! Owns      both ends of that exchange, and the swap of the two files.
//! Never     decides that a running member needs a repair: `storage::damage` does.

mod at_start;
mod fetch;
mod install;
mod protocol;
mod serve;

pub use at_start::{StoreReceiver, fetch_store, peer_urls_in_store, quarantine_store, recorded_peers};
pub(crate) use fetch::{FetchError, StoreFetcher};
pub(crate) use install::replace_damaged_store;
pub(crate) use protocol::Requester;
pub(crate) use serve::serve_request;

use std::time::Duration;

/// The pause between two rounds over all peers.
pub(crate) const ROUND: Duration = Duration::from_secs(1);
/// Once in this many rounds a log line reports what the member waits for.
pub(crate) const ROUNDS_SILENT: u32 = 10;
pub(crate) const RECOVER_ADVICE: &str = "start the other members; if they are damaged too, stop all of them and run \
    `cairnctl recover` with all their data directories, which joins what each can read; if they are gone, \
    restore a backup, or run `engine surgery salvage`";
