// SPDX-License-Identifier: Apache-2.0
//! The stages and the background threads of a member. Each drives a part of the core or of the engine, and decides
//! nothing.
//!
//! The first three rows are stages (`docs/threads.md`). `replica` has a thread of its own, and lets a thread that sends
//! it a small message run the turn. `log` and `state` share the two threads `storage-0` and `storage-1`.
//!
//! | name | does | never |
//! |---|---|---|
//! | replica | runs Raft and its ticks, gathers writes, appends to the WAL | applies, or waits for a disk |
//! | log | writes and syncs what was appended | delays a batch: the next one forms during the sync |
//! | state | applies committed entries, revokes leases, begins purges | holds Raft or the WAL back |
//! | checkpointer | folds the overlay, purges, prepares and releases WAL segments, scrubs | holds up other threads |
//! | catchup | reads the history for watchers that lag | holds the hub's lock while it reads |

mod backlog;
pub(crate) mod catchup;
mod checkpoint;
pub(crate) mod checkpointer;
mod compression;
mod defragment;
mod erasure;
mod gather;
pub(crate) mod guard;
pub(crate) mod log;
mod purger;
mod quota;
#[allow(clippy::disallowed_methods, reason = "it runs on the checkpointer's thread")]
mod renewal;
pub(crate) mod replica;
mod scrubber;
pub(crate) mod state;

use std::time::Duration;

/// A thread carries a batch with at most this many parts and bytes through the next stage itself. It hands a larger one
/// over, so that the stages work side by side.
const SMALL_BATCH_PARTS: usize = 8;
const SMALL_BATCH_BYTES: usize = 128 << 10;

/// How long a thread waits when nothing is due.
pub(crate) const IDLE: Duration = Duration::from_secs(1);

/// Returns whether a batch whose parts have these sizes is small.
fn is_small_batch(mut sizes: impl Iterator<Item = usize>) -> bool {
    sizes.by_ref().take(SMALL_BATCH_PARTS).sum::<usize>() <= SMALL_BATCH_BYTES && sizes.next().is_none()
}
