// SPDX-License-Identifier: Apache-2.0
//! The hub and the lessor, as the stages and the requests share them.
//!
//! Both locks use their poison, so nobody reads what a panic has left half changed. No task is woken under them.

use cairn_core::{lessor::Lessor, watch::Hub};
use std::{
    sync::{Arc, Mutex, MutexGuard},
    task::Waker,
};
use tokio::sync::Notify;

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

/// The leases, as the state's stage and the requests share them.
pub(crate) struct LeaseTable {
    /// The core owns this lock. Its poison keeps readers from the leases of a half-applied batch.
    pub lessor: Arc<Mutex<Lessor>>,
    /// Notified each time a revoke is applied.
    pub revoked: Notify,
}

impl LeaseTable {
    pub(crate) fn lessor(&self) -> MutexGuard<'_, Lessor> {
        self.lessor.lock().expect("a failure under the lessor's lock ends the member")
    }
}
