// SPDX-License-Identifier: Apache-2.0
//! The nodes that were read from a file without a map. A walk in key order looks up a record for each key, and would
//! otherwise read its whole leaf each time.
//!
//! Owns      the copies, which belong to one open file.
//! Holds     a copy is verified at each use, just as bytes that come from the file are.
//! Never     evicts: lookups are spread evenly, so the first leaves are as useful as any.

use std::collections::HashMap;

use parking_lot::Mutex;

use crate::page::{PageBuf, PageId};

/// A longer extent is a blob, which only one key needs.
const LEAF_PAGES_MAX: u32 = 8;

/// Walks leave this part of the cache to lookups, which all need the same few branches.
const LOOKUP_PART: usize = 8;

/// Which reads add their nodes to the cache. All of them use it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CachedReads {
    Lookups,
    /// For a caller that walks the trees several times.
    All,
}

#[derive(Debug)]
pub(crate) struct LookupCache {
    /// The bytes that walks must leave free.
    reserved_bytes: usize,
    extents: Mutex<CachedExtents>,
}

#[derive(Debug)]
struct CachedExtents {
    by_place: HashMap<(PageId, u32), PageBuf>,
    free_bytes: usize,
}

impl LookupCache {
    pub(crate) fn new(reads: CachedReads, bytes_max: usize) -> LookupCache {
        let reserved_bytes = if reads == CachedReads::All { bytes_max / LOOKUP_PART } else { bytes_max };
        LookupCache {
            reserved_bytes,
            extents: Mutex::new(CachedExtents { by_place: HashMap::new(), free_bytes: bytes_max }),
        }
    }

    pub(crate) fn get(&self, first: PageId, npages: u32) -> Option<PageBuf> {
        self.extents.lock().by_place.get(&(first, npages)).cloned()
    }

    /// Keeps an extent if there is room.
    pub(crate) fn offer(&self, first: PageId, npages: u32, extent: &PageBuf, is_lookup: bool) {
        let needed_bytes = extent.len() + if is_lookup { 0 } else { self.reserved_bytes };
        let mut cached = self.extents.lock();
        if npages <= LEAF_PAGES_MAX && needed_bytes <= cached.free_bytes {
            cached.free_bytes -= extent.len();
            cached.by_place.insert((first, npages), extent.clone());
        }
    }
}
