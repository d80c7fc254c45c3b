// SPDX-License-Identifier: Apache-2.0
//! Pins: the checkpoints that snapshots hold.
//!
//! Owns      the list of a store's pins, and the choice of those to let go.
//! Holds     a pin that was let go returns an error, and never a checkpoint whose pages may be reused.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::checkpoint::Checkpoint;
use crate::error::{Error, Result};

/// Keeps a checkpoint's pages for a snapshot, until it is dropped or let go.
pub(crate) struct SnapshotPin {
    seq: u64,
    pub(crate) path: Arc<Path>,
    held: Mutex<PinState>,
    /// The number of frames read. If it grows, the transfer is not stalled.
    pub(crate) frames: AtomicU64,
}

enum PinState {
    Checkpoint(Arc<Checkpoint>),
    Gone(&'static str),
}

impl SnapshotPin {
    /// Returns the checkpoint. Its pages stay in place as long as the caller holds it.
    pub(crate) fn checkpoint(&self) -> Result<Arc<Checkpoint>> {
        match &*self.held.lock() {
            PinState::Checkpoint(checkpoint) => Ok(Arc::clone(checkpoint)),
            PinState::Gone(reason) => Err(Error::SnapshotEnded { seq: self.seq, why: reason }),
        }
    }

    fn let_go(&self, reason: &'static str) {
        *self.held.lock() = PinState::Gone(reason);
    }
}

/// The pinned snapshots of a store, so that their number and age can be limited.
#[derive(Default)]
pub(crate) struct SnapshotPins(Mutex<Vec<PinEntry>>);

struct PinEntry {
    pin: Weak<SnapshotPin>,
    /// The number of frames at the last check, and the time of the first check with this number.
    frames: u64,
    moved_ms: Option<u64>,
}

impl SnapshotPins {
    /// Pins `checkpoint`, and adds the pin to the list.
    pub(crate) fn pin(&self, checkpoint: Arc<Checkpoint>) -> Arc<SnapshotPin> {
        let pin = Arc::new(SnapshotPin {
            seq: checkpoint.seq.0,
            path: Arc::clone(checkpoint.source().file().path()),
            held: Mutex::new(PinState::Checkpoint(checkpoint)),
            frames: AtomicU64::new(0),
        });
        let watched = PinEntry { pin: Arc::downgrade(&pin), frames: 0, moved_ms: None };
        self.0.lock().push(watched);
        pin
    }

    /// The number of snapshots that hold a checkpoint.
    pub(crate) fn count(&self) -> u64 {
        let pins = self.0.lock();
        pins.iter().filter(|watched| watched.pin.strong_count() > 0).count() as u64
    }

    /// Lets go of stalled snapshots, and of the oldest one if `too_much` is pinned. Returns how many it let go.
    pub(crate) fn limit(&self, now_ms: u64, stall_ms: u64, too_much: bool) -> u64 {
        let mut pins = self.0.lock();
        let mut ended = 0;
        let oldest = pins.iter().filter_map(|watched| Some(watched.pin.upgrade()?.seq)).min();
        pins.retain_mut(|watched| {
            let Some(pin) = watched.pin.upgrade() else { return false };
            let frames = pin.frames.load(Ordering::Relaxed);
            if frames != watched.frames {
                watched.frames = frames;
                watched.moved_ms = Some(now_ms);
            }
            let since = *watched.moved_ms.get_or_insert(now_ms);
            let reason = if now_ms.saturating_sub(since) >= stall_ms {
                "no frame of it was read for too long"
            } else if too_much && Some(pin.seq) == oldest {
                "too much space waited for it"
            } else {
                return true;
            };
            pin.let_go(reason);
            ended += 1;
            false
        });
        ended
    }
}
