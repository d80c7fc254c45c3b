// SPDX-License-Identifier: Apache-2.0
//! The scheduler: how reads share the processors.
//!
//! Owns      the amount of work in one turn of a read.
//! Never     waits: the implementation of [`ReadScheduler`] does.

/// How many keys, changes and records a read looks at before it asks for its next turn. This takes about a
/// millisecond.
pub(crate) const SCANNED_PER_SLICE: u64 = 4096;

/// Gives long reads their turns.
pub trait ReadScheduler: Send + Sync {
    /// Returns when the read may continue. Returns `false` if the caller no longer waits for it: the read then ends
    /// with [`Error::Abandoned`](cairn_engine::Error::Abandoned).
    fn next(&self) -> bool;
}
