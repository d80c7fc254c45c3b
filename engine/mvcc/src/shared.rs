// SPDX-License-Identifier: Apache-2.0
//! What the writer of a store shares with its readers.
//!
//! Holds     a clone refers to the same store.

use std::sync::Arc;

use cairn_engine::Db;

use crate::counts::SharedCounts;
use crate::hash_cache::HashCache;
use crate::holds::RevisionHolds;
use crate::index::{DeadRanges, ReaderView};
use crate::sweep::SharedSweep;

#[derive(Clone)]
pub(crate) struct SharedStore {
    pub(crate) db: Db,
    pub(crate) holds: Arc<RevisionHolds>,
    pub(crate) dead_ranges: Arc<DeadRanges>,
    pub(crate) hashes: Arc<HashCache>,
    pub(crate) counters: Arc<SharedCounts>,
    pub(crate) sweep: Arc<SharedSweep>,
}

impl SharedStore {
    #[inline]
    pub(crate) fn reader_view(&self) -> ReaderView<'_> {
        ReaderView::new(&self.db).with_dead_ranges(&self.dead_ranges)
    }
}
