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
//! | replica | runs Raft and its ticks, gathers writes, appends to the WAL | applies, or waits for a disk |
//! | log | writes and syncs what was appended | delays a batch: the next one forms during the sync |
//! | state | applies committed entries, revokes leases, begins purges | holds Raft or the WAL back |
//! | checkpointer | folds the overlay, purges, prepares and releases WAL segments, scrubs | holds up other threads |
//! | catchup | reads the history for watchers that lag | holds the hub's lock while it reads |

pub(crate) mod apply;
pub(crate) mod first_election;
mod gather;
pub(crate) mod linearizer;
pub(crate) mod log;
pub(crate) mod outcome;
pub(crate) mod preloader;
pub(crate) mod priority;
pub(crate) mod proposer;
pub(crate) mod replica;
