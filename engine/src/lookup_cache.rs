// SPDX-License-Identifier: Apache-2.0
//! The nodes that lookups have read from a file without a map. A walk in key order looks up a record for each key, and
//! would otherwise read its whole leaf each time.
//!
//! Owns      the copies, which belong to one checkpoint.
//! Holds     a copy is verified at each use, just as bytes that come from the file are.
//! Never     evicts: lookups are spread evenly, so the first leaves are as useful as any.

use std::collections::HashMap;

use parking_lot::Mutex;

use crate::error::Result;
use crate::page::{PageBuf, PageId, PageSource};

/// A longer extent is a blob, which only one key needs.
const LEAF_PAGES_MAX: u32 = 8;

#[derive(Debug)]
pub(crate) struct LookupCache(Mutex<CachedExtents>);

#[derive(Debug)]
struct CachedExtents {
    by_place: HashMap<(PageId, u32), PageBuf>,
    free_bytes: usize,
}

pub(crate) struct CachingSource<'a> {
    cache: &'a LookupCache,
    source: &'a dyn PageSource,
}

impl LookupCache {
    pub(crate) fn new(bytes_max: usize) -> LookupCache {
        LookupCache(Mutex::new(CachedExtents { by_place: HashMap::new(), free_bytes: bytes_max }))
    }

    pub(crate) fn get(&self, first: PageId, npages: u32) -> Option<PageBuf> {
        self.0.lock().by_place.get(&(first, npages)).cloned()
    }

    pub(crate) fn over<'a>(&'a self, source: &'a dyn PageSource) -> CachingSource<'a> {
        CachingSource { cache: self, source }
    }
}

impl PageSource for CachingSource<'_> {
    fn extent(&self, first: PageId, npages: u32) -> Result<PageBuf> {
        if let Some(extent) = self.cache.get(first, npages) {
            return Ok(extent);
        }
        let extent = self.source.extent(first, npages)?;
        let mut cached = self.cache.0.lock();
        if npages <= LEAF_PAGES_MAX && extent.len() <= cached.free_bytes {
            cached.free_bytes -= extent.len();
            cached.by_place.insert((first, npages), extent.clone());
        }
        Ok(extent)
    }

    fn is_verified(&self, _: PageId) -> bool {
        false
    }

    fn set_verified(&self, _: PageId) {}
}
