// SPDX-License-Identifier: Apache-2.0
//! The threads of a member. Each drives a part of the core or of the engine, and decides nothing.
//!
//! | thread | does | never |
//! |---|---|---|
//! | replica | runs Raft and its ticks, appends to the log | applies, or waits for a disk |
//! | state | applies committed entries, revokes leases, purges | holds Raft back |
//! | log | writes and syncs what was appended | delays a batch: the next one forms during the sync |
//! | checkpointer | folds the overlay, prepares and releases log segments, scrubs | holds up other threads |
//! | catchup | reads the history for watchers that lag | holds the hub's lock while it reads |

mod backlog;
pub(super) mod catchup;
pub(super) mod checkpointer;
pub(super) mod defragment;
pub(super) mod log;
pub(super) mod replica;
mod scrubber;
pub(super) mod state;
