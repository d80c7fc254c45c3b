// SPDX-License-Identifier: Apache-2.0
//! The revisions that are being read, so that a purge keeps what they need.
//!
//! Owns      the number of readers at each revision, and the floor. Data that only reads below the floor need is
//!           gone.
//! Holds     1. a reader gets a hold only at or above the floor. The floor passes a hold only by force;
//!           2. if a hold is still intact after a read, the read has missed nothing.
//! Never     looks at a clock: the purge's caller decides how long it waits.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

#[derive(Debug)]
struct HoldsState {
    floor: i64,
    readers: BTreeMap<i64, usize>,
}

/// The holds of one store.
#[derive(Debug)]
pub(crate) struct RevisionHolds(Mutex<HoldsState>);

// A caller may keep a hold across `catch_unwind`: no panic can leave the counts half changed.
impl std::panic::RefUnwindSafe for RevisionHolds {}

impl RevisionHolds {
    pub(crate) fn new(floor: i64) -> Arc<RevisionHolds> {
        Arc::new(RevisionHolds(Mutex::new(HoldsState { floor, readers: BTreeMap::new() })))
    }

    fn state(&self) -> MutexGuard<'_, HoldsState> {
        self.0.lock()
    }

    /// Takes a hold on everything that a read at `main` needs. Returns `None` if that is gone.
    pub(crate) fn take(self: &Arc<RevisionHolds>, main: i64) -> Option<RevisionHold> {
        let mut state = self.state();
        if main < state.floor {
            return None;
        }
        *state.readers.entry(main).or_insert(0) += 1;
        drop(state);
        Some(RevisionHold { holds: Arc::clone(self), main })
    }

    /// Raises the floor towards `to`, as far as the holds allow. Returns the new floor.
    pub(crate) fn raise(&self, to: i64) -> i64 {
        let mut state = self.state();
        let oldest = state.readers.keys().next().copied().unwrap_or(i64::MAX);
        state.floor = state.floor.max(to.min(oldest));
        state.floor
    }

    /// Raises the floor to `to`, and breaks the holds below it.
    pub(crate) fn force(&self, to: i64) {
        let mut state = self.state();
        state.floor = state.floor.max(to);
    }
}

/// Keeps everything that a read at one revision needs, until it is dropped.
pub struct RevisionHold {
    holds: Arc<RevisionHolds>,
    main: i64,
}

impl RevisionHold {
    /// Returns the held main revision.
    #[inline]
    pub fn main(&self) -> i64 {
        self.main
    }

    /// Returns whether everything that a read at the held revision needs still exists. A purge breaks a hold after it
    /// has waited for long enough.
    pub fn is_intact(&self) -> bool {
        self.holds.state().floor <= self.main
    }
}

impl Clone for RevisionHold {
    fn clone(&self) -> Self {
        *self.holds.state().readers.entry(self.main).or_insert(0) += 1;
        RevisionHold { holds: Arc::clone(&self.holds), main: self.main }
    }
}

impl Drop for RevisionHold {
    fn drop(&mut self) {
        let mut state = self.holds.state();
        let readers = state.readers.get_mut(&self.main).expect("a hold is counted until it is dropped");
        *readers -= 1;
        if *readers == 0 {
            state.readers.remove(&self.main);
        }
    }
}

impl fmt::Debug for RevisionHold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RevisionHold({})", self.main)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_floor_waits_for_the_oldest_hold_unless_forced() {
        let holds = RevisionHolds::new(-1);
        let five = holds.take(5).expect("above the floor");
        let also_five = five.clone();
        assert_eq!(holds.raise(9), 5);
        drop(five);
        assert_eq!(holds.raise(9), 5, "its clone still holds");
        assert!(also_five.is_intact());
        holds.force(7);
        assert!(!also_five.is_intact());
        assert!(holds.take(6).is_none());
        drop(also_five);
        assert_eq!(holds.raise(9), 9);
        assert_eq!(holds.raise(3), 9, "it never sinks");
    }
}
