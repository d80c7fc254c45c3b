// SPDX-License-Identifier: Apache-2.0
//! The nodes that lookups have read from a file without a map. Each lookup would otherwise read its whole path.
//!
//! Owns      the copies, which belong to one open file.
//! Holds     1. a copy is verified at each use, just as bytes that come from the file are;
//!           2. it begins again once it is full, so lookups in the order of their keys read each leaf about once.
//! Never     keeps what a cursor or a check reads, or a leaf that has a directory (`tree/unmapped.rs`).

use std::collections::HashMap;

use parking_lot::Mutex;

use crate::page::{PageBuf, PageId};

/// A longer extent is a blob, which only one key needs.
const LEAF_PAGES_MAX: u32 = 8;

#[derive(Debug)]
pub(crate) struct LookupCache {
    bytes_max: usize,
    extents: Mutex<CachedExtents>,
}

#[derive(Debug, Default)]
struct CachedExtents {
    by_place: HashMap<(PageId, u32), PageBuf>,
    bytes: usize,
}

impl LookupCache {
    pub(crate) fn new(bytes_max: usize) -> LookupCache {
        LookupCache { bytes_max, extents: Mutex::default() }
    }

    pub(crate) fn get(&self, first: PageId, npages: u32) -> Option<PageBuf> {
        self.extents.lock().by_place.get(&(first, npages)).cloned()
    }

    pub(crate) fn insert(&self, first: PageId, npages: u32, extent: &PageBuf) {
        if npages > LEAF_PAGES_MAX {
            return;
        }
        let mut cached = self.extents.lock();
        if cached.bytes + extent.len() > self.bytes_max {
            *cached = CachedExtents::default();
        }
        cached.bytes += extent.len();
        cached.by_place.insert((first, npages), extent.clone());
    }
}
