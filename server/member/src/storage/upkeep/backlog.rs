// SPDX-License-Identifier: Apache-2.0
//! Bounds the overlay when writers are faster than checkpoints.
//!
//! Owns      three steps as the overlay fills. The checkpointer stops resting, and admission slows heavy writers down.
//!           Then apply slows down, which hits all writers and is for those of other members. Then apply waits.
//! Holds     1. the overlay exceeds its bound by at most one batch, unless the disk is full;
//!           2. a checkpoint of a few seconds delays many batches a little, and none for long.
//! Never     waits on a full disk. The only writes there are a few deletions, which make room.

use crate::state::{CheckpointMessage, shared::SharedState};
use std::{sync::atomic::Ordering::Relaxed, time::Duration};

/// The overlay's bound is this many times the size at which a checkpoint is due. If a small store has lowered that
/// size, the checkpointer hurries sooner, but writers wait only at the usual bound.
const OVERLAY_TIMES_MAX: u64 = 2;
/// The checkpointer does not rest, and admission paces writes, once less than this part of the bound is free.
const HURRY_PART: u64 = 4;
/// Apply slows down once less than this part is free. Its pace is the one that would fill the room in `FILL_TIME`.
const SLOW_PART: u64 = 16;
const FILL_TIME: Duration = Duration::from_secs(1);
/// The longest single wait for the checkpointer.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// What checkpoints have not written yet, at one moment.
#[derive(Clone, Copy)]
pub(crate) struct OverlayBacklog {
    bytes: u64,
    bytes_max: u64,
    /// The size at which a checkpoint is due.
    limit: u64,
}

impl OverlayBacklog {
    pub(crate) fn measure(shared: &SharedState) -> OverlayBacklog {
        let bytes = shared.disk.db.overlay_bytes();
        let limit = shared.disk.db.overlay_limit();
        OverlayBacklog { bytes, bytes_max: limit.max(shared.disk.overlay_bytes) * OVERLAY_TIMES_MAX, limit }
    }

    pub(crate) fn allows_rest(self) -> bool {
        self.is_well_below(self.limit * OVERLAY_TIMES_MAX)
    }

    /// Returns true while no write is paced.
    pub(crate) fn is_unnoticed(self) -> bool {
        self.is_well_below(self.bytes_max)
    }

    fn is_well_below(self, bound: u64) -> bool {
        self.bytes <= bound - bound / HURRY_PART
    }

    /// Returns what admission may let in before apply slows down, or `None` while checkpoints keep up.
    fn headroom(self) -> Option<u64> {
        if self.is_unnoticed() {
            return None;
        }
        Some(self.free_bytes().saturating_sub(self.bytes_max / SLOW_PART))
    }

    fn free_bytes(self) -> u64 {
        self.bytes_max.saturating_sub(self.bytes)
    }

    /// Returns the pause after a batch that found the backlog as `before`.
    fn pause(self, before: OverlayBacklog) -> Option<Duration> {
        let added = self.bytes.saturating_sub(before.bytes);
        let free = self.free_bytes();
        if free == 0 {
            return Some(PAUSE_MAX);
        }
        let is_nearly_full = free < self.bytes_max / SLOW_PART;
        if added == 0 || !is_nearly_full {
            return None;
        }
        Some(FILL_TIME.mul_f64(added as f64 / free as f64).min(PAUSE_MAX))
    }
}

/// Returns the headroom for admission. On a full disk nothing is paced, because the few deletions must not wait.
pub(crate) fn headroom(shared: &SharedState) -> Option<u64> {
    let headroom = OverlayBacklog::measure(shared).headroom()?;
    if shared.disk.space.is_short() { None } else { Some(headroom) }
}

/// Waits until the next batch may be applied. The end of a checkpoint ends a pause.
pub(crate) fn wait_for_overlay(shared: &SharedState, mut before: OverlayBacklog) {
    loop {
        let now = OverlayBacklog::measure(shared);
        let Some(pause) = now.pause(before) else { return };
        if shared.life.has_failed() || shared.disk.space.is_short() {
            return;
        }
        shared.queues.checkpointer.extend([CheckpointMessage::Checkpoint]);
        shared.raft.awaits_checkpoint.store(true, Relaxed);
        shared.queues.overlay_freed.drain(&mut Vec::new(), pause);
        shared.raft.awaits_checkpoint.store(false, Relaxed);
        before = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(mib: u64) -> OverlayBacklog {
        OverlayBacklog { bytes: mib << 20, bytes_max: 128 << 20, limit: 64 << 20 }
    }

    #[test]
    fn in_a_small_store_the_checkpointer_hurries_and_no_writer_waits() {
        let small = |mib| OverlayBacklog { limit: 16 << 20, ..at(mib) };
        let step = |mib| (small(mib).allows_rest(), small(mib).headroom());
        assert_eq!([24, 25, 96].map(step), [(true, None), (false, None), (false, None)]);
    }

    #[test]
    fn the_checkpointer_hurries_and_admission_paces_before_apply_waits() {
        let step = |mib| (at(mib).allows_rest(), at(mib).headroom(), at(mib).pause(at(0)).is_some());
        assert_eq!(
            [96, 97, 120, 121].map(step),
            [
                (true, None, false),
                (false, Some(23 << 20), false),
                (false, Some(0), false),
                (false, Some(0), true)
            ]
        );
    }

    #[test]
    fn only_a_full_overlay_makes_a_batch_wait_again() {
        assert_eq!([127, 129].map(|mib| at(mib).pause(at(mib))), [None, Some(PAUSE_MAX)]);
    }

    #[test]
    fn the_fastest_writers_of_small_batches_do_not_fill_the_overlay_in_four_seconds() {
        let (mut now, mut paused) = (at(0), Duration::ZERO);
        while now.free_bytes() > 0 {
            let before = now;
            now.bytes += 32 << 10;
            paused += now.pause(before).unwrap_or_default();
        }
        assert_eq!(paused.as_secs(), 4);
    }
}
