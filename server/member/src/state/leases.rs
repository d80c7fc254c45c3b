// SPDX-License-Identifier: Apache-2.0
//! The leases of a running member.
//!
//! Owns      the handle of the lessor, and the signal for revocations.
//! Never     measures time: the lessor does.

use cairn_core::lessor::Lessor;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::Notify;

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
