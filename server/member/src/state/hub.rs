// SPDX-License-Identifier: Apache-2.0
//! The watchers, as the threads and the watch streams share them.
//!
//! Owns      the lock of the hub.
//! Holds     no watcher gets events from a half-changed hub.
//! Never     wakes a task under the lock.

use cairn_core::watch::Hub;
use std::{
    sync::{Mutex, MutexGuard},
    task::Waker,
};

/// The hub under a lock that uses its poison: after a panic under it, no watcher gets events from a half-changed hub.
pub(crate) struct HubLock(Mutex<Hub>);

impl HubLock {
    pub(crate) fn new(hub: Hub) -> HubLock {
        HubLock(Mutex::new(hub))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Hub> {
        self.0.lock().expect("a failure under the hub's lock ends the member")
    }

    /// Returns `None` after a panic under the lock. This is for destructors, which must not panic.
    pub(crate) fn lock_if_intact(&self) -> Option<MutexGuard<'_, Hub>> {
        self.0.lock().ok()
    }
}

/// Wakes tasks. The caller holds no lock meanwhile.
pub(crate) fn wake_all(wakers: Vec<Waker>) {
    wakers.into_iter().for_each(Waker::wake);
}
