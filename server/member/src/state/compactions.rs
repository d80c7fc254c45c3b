// SPDX-License-Identifier: Apache-2.0
//! The addresses of the clients whose compactions are under way, for the log line about each.

use parking_lot::{Mutex, MutexGuard};
use std::{collections::BTreeMap, sync::Arc};

/// The addresses of the clients whose compactions are under way, by revision.
#[derive(Default)]
pub(crate) struct CompactionClients(Mutex<BTreeMap<i64, Arc<str>>>);

impl CompactionClients {
    /// Remembers which client requests a compaction, until the guard is dropped.
    pub(crate) fn track(&self, revision: i64, address: &Arc<str>) -> CompactionGuard<'_> {
        self.by_revision().insert(revision, address.clone());
        CompactionGuard { clients: self, revision }
    }

    pub(crate) fn address_of(&self, revision: i64) -> Option<Arc<str>> {
        self.by_revision().get(&revision).cloned()
    }

    fn by_revision(&self) -> MutexGuard<'_, BTreeMap<i64, Arc<str>>> {
        self.0.lock()
    }
}

/// Forgets a client that asked for a compaction once its call has ended.
pub struct CompactionGuard<'a> {
    clients: &'a CompactionClients,
    revision: i64,
}

impl Drop for CompactionGuard<'_> {
    fn drop(&mut self) {
        self.clients.by_revision().remove(&self.revision);
    }
}
