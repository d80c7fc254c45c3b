// SPDX-License-Identifier: Apache-2.0
//! Keeps a WAL as small as its load allows.
//!
//! Owns      two rules: a WAL that is mostly padding asks for a checkpoint, and a WAL without load gives space back.
//! Holds     under a load that fills the WAL's blocks, neither rule adds a checkpoint.
//! Never     makes a checkpoint or releases a segment: the owner does both.

use std::sync::atomic::Ordering;

use crate::db::Db;
use crate::error::Result;
use crate::wal::Wal;

/// Each sync takes a whole block, so a single client fills the WAL thirty times as fast as the overlay. A checkpoint is
/// due once the WAL has taken this much more than the overlay.
const PADDING_BYTES_MAX: u64 = 16 << 20;
/// A WAL rests if it takes less than [`QUIET_BYTES`] in this time.
const QUIET_MS: u64 = 30_000;
const QUIET_BYTES: u64 = 4 << 20;
/// A smaller WAL is not worth a checkpoint.
const LARGE_BYTES: u64 = 16 << 20;

/// Decides when a WAL needs a checkpoint, and when it may give space back.
#[derive(Debug, Default)]
pub struct LogSize {
    /// The newest commit in a checkpoint.
    folded_seq: u64,
    /// The bytes that the WAL had written when that commit was first seen there.
    written_at_fold: u64,
    /// When the present period began.
    period_start_ms: u64,
    /// The bytes that the WAL had written by then.
    written_at_period_start: u64,
}

impl LogSize {
    /// Looks at the WAL of `db`, and returns true if it needs a checkpoint. The thread that makes checkpoints calls
    /// this between them, and passes its own time.
    ///
    /// # Errors
    /// As [`Wal::rest`].
    pub fn adjust(&mut self, db: &Db, wal: &Wal, now_ms: u64) -> Result<bool> {
        let log = wal.stats();
        let shared = db.shared();
        let seq = shared.folded_seq().0;
        if seq != self.folded_seq {
            self.folded_seq = seq;
            self.written_at_fold = log.written_bytes;
        }
        let quiet = log.written_bytes - self.written_at_period_start < QUIET_BYTES;
        if !quiet || now_ms >= self.period_start_ms + QUIET_MS {
            self.period_start_ms = now_ms;
            self.written_at_period_start = log.written_bytes;
            let rests = quiet && log.segments_bytes > LARGE_BYTES;
            let rested = shared.log_rests.swap(rests, Ordering::Relaxed);
            if rested != rests {
                db.checkpointer().publish_stats(shared);
            }
            if quiet {
                wal.rest()?;
            }
        }
        Ok(shared.has_work()
            && log.written_bytes - self.written_at_fold > db.overlay_bytes() + PADDING_BYTES_MAX)
    }
}
