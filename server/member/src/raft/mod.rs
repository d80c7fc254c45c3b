// SPDX-License-Identifier: Apache-2.0
//! The way of a write through Raft, and of a linearizable read.
//!
//! `proposer` hands a write to the stage `replica`, which runs Raft. The stage `log` syncs the WAL, and the stage
//! `state` (`apply.rs`) executes committed entries. `linearizer` makes a read wait for the leader's commit index.
//!
//! The first three rows are stages (`docs/threads.md`). `replica` has a thread of its own, and lets a thread that sends
//! it a small message run the turn. `log` and `state` share the two threads `storage-0` and `storage-1`.
//!
//! | name | does | never |
//! |---|---|---|
//! | replica | runs Raft and its ticks, appends to the WAL | applies, or waits for a disk |
//! | log | writes and syncs what was appended | delays a batch: the next one forms during the sync |
//! | state | applies committed entries, revokes leases, begins purges | holds Raft or the WAL back |
//! | checkpointer | folds the overlay, purges, prepares and releases WAL segments, scrubs | holds up other threads |
//! | catchup | reads the history for watchers that lag | holds the hub's lock while it reads |
//!
//! Each step relies on what the one before it guarantees.
//!
//! - The **proposer** assumes a validated request. It hands the replica each request at most once, with an id that is
//!   not 0, and only with a permit of admission if a client waits for it.
//! - The **replica** assumes that a peer's message is from the member that it names. It releases committed entries in
//!   order, each once, and only after they are durable here. It publishes the commit index before the entries up to it.
//!   Neither that index nor the term goes back while the member runs.
//! - The **log** assumes that a request for a sync follows the append that it is for. It reports a batch only after a
//!   sync that covers it, and writes nothing after a failure.
//! - The **state** assumes those entries, so `applied <= committed`. It publishes the view and the applied index before
//!   any answer, event or read that depends on them.
//! - The **checkpointer** assumes that applied entries are durable in the WAL. It releases only entries that a durable
//!   checkpoint has, so the store and the WAL together always have every applied entry.
//! - A **snapshot** or a **repair** assumes nothing about the bytes that arrive: they are verified, and a fault in them
//!   is an error. The store is replaced only after the member has ended, and its threads have been joined.

pub(crate) mod apply;
pub(crate) mod first_election;
pub(crate) mod linearizer;
pub(crate) mod log;
pub(crate) mod outcome;
pub(crate) mod preloader;
pub(crate) mod priority;
pub(crate) mod proposer;
pub(crate) mod replica;
pub(crate) mod reverted;

/// A thread carries a batch with at most this many parts and bytes through the next stage itself. It hands a larger one
/// over, so that the stages work side by side.
const SMALL_BATCH_PARTS: usize = 8;
const SMALL_BATCH_BYTES: usize = 128 << 10;

/// Returns whether a batch whose parts have these sizes is small.
fn is_small_batch(mut sizes: impl Iterator<Item = usize>) -> bool {
    sizes.by_ref().take(SMALL_BATCH_PARTS).sum::<usize>() <= SMALL_BATCH_BYTES && sizes.next().is_none()
}
