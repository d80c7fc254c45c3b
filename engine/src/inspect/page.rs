// SPDX-License-Identifier: Apache-2.0
//! Reads single pages, whether a checkpoint uses them or not.
//!
//! Owns      the roles of pages by their place, and the search for the extent that a page is part of.
//! Holds     the result shows what the page itself says: a free page may still hold an old node.
//! Never     follows a pointer.

use super::Store;
use crate::error::Result;
use crate::format::DecodeError;
use crate::format::header::{EXTENT_PAGES_MAX, PageHeader, check_extent};
use crate::format::slot::SLOTS;
use crate::format::superblock::SUPERBLOCKS;
use crate::page::{PAGE_BYTES, PageId};
use crate::space::{self, MAPS_OF_REGION, map_page, regions};

/// The purpose of a page.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PageRole {
    Superblock,
    /// One of the four commit slots.
    Slot,
    /// One of the four pages of a region's space map. `version` holds its checkpoint and how many pages that uses in
    /// the region. It is `None` if the page is not whole, or was never written.
    SpaceMap {
        region: u64,
        version: Option<(u64, u64)>,
    },
    /// Lies before the first page that the engine allocates.
    Reserved,
    /// Part of an extent.
    Extent(Box<ExtentInfo>),
    /// None of these: never written, or partly overwritten.
    Unknown,
}

/// An extent, as its own header describes it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExtentInfo {
    pub header: PageHeader,
    /// The bytes of all its pages.
    pub bytes: Vec<u8>,
    /// The error that its checksums show.
    pub fault: Option<DecodeError>,
}

impl Store {
    /// Returns the purpose of `page`, or `None` if the file is shorter.
    ///
    /// # Errors
    /// If the page cannot be read.
    pub fn role(&self, page: PageId) -> Result<Option<PageRole>> {
        let n = page.get();
        if n >= self.file_pages() {
            return Ok(None);
        }
        if n < SUPERBLOCKS {
            return Ok(Some(PageRole::Superblock));
        }
        if n < SUPERBLOCKS + SLOTS {
            return Ok(Some(PageRole::Slot));
        }
        if let Some(region) = self.map_pages().find(|(at, _)| *at == page).map(|(_, region)| region) {
            let bytes = self.bytes(page, 1)?;
            let version = space::map_version(&bytes, self.superblock().uuid, region);
            return Ok(Some(PageRole::SpaceMap { region, version }));
        }
        if n < space::FIRST_DATA {
            return Ok(Some(PageRole::Reserved));
        }
        Ok(Some(self.extent_of(page)?.map_or(PageRole::Unknown, |extent| PageRole::Extent(Box::new(extent)))))
    }

    /// Returns the bytes of `n` pages, beginning at `first`.
    ///
    /// # Errors
    /// If they cannot be read.
    pub fn bytes(&self, first: PageId, n: u64) -> Result<Vec<u8>> {
        let mut bytes = vec![0; usize::try_from(n).expect("an extent fits the address space") * PAGE_BYTES];
        self.file.read(first, &mut bytes)?;
        Ok(bytes)
    }

    /// Returns the runs of pages that are never part of a tree, in order: superblocks, slots, space maps.
    pub fn system_runs(&self) -> Vec<(u64, u64)> {
        let mut runs = vec![(0, space::FIRST_DATA)];
        let later = self.map_pages().filter(|(page, _)| page.get() >= space::FIRST_DATA);
        for (page, _) in later {
            match runs.last_mut() {
                Some((start, n)) if *start + *n == page.get() => *n += 1,
                _ => runs.push((page.get(), 1)),
            }
        }
        runs
    }

    /// Returns the pages of the space map in this file, each with its region.
    fn map_pages(&self) -> impl Iterator<Item = (PageId, u64)> {
        let pages = self.file_pages();
        let all = (0..regions(pages)).flat_map(|region| (0..MAPS_OF_REGION).map(move |copy| (region, copy)));
        all.map(|(region, copy)| (map_page(region, copy), region)).filter(move |(page, _)| page.get() < pages)
    }

    /// Returns the extent that contains `page`: the nearest header at or before the page whose length reaches it.
    fn extent_of(&self, page: PageId) -> Result<Option<ExtentInfo>> {
        let before = (page.get() - space::FIRST_DATA).min(u64::from(EXTENT_PAGES_MAX) - 1);
        let first = page.get() - before;
        let heads = self.bytes(PageId::new(first), before + 1)?;
        let found = heads.chunks_exact(PAGE_BYTES).enumerate().rev().find_map(|(at, head)| {
            let header = PageHeader::decode(head).ok()?;
            let here = first + at as u64;
            let own = header.uuid == self.superblock().uuid && header.page.get() == here;
            (own && here + u64::from(header.npages) > page.get()).then_some(header)
        });
        let Some(header) = found else { return Ok(None) };
        if header.page.get() + u64::from(header.npages) > self.file_pages() {
            return Ok(None);
        }
        let bytes = self.bytes(header.page, header.npages.into())?;
        let fault = check_extent(&bytes, header.uuid, header.page, u64::MAX).err();
        Ok(Some(ExtentInfo { header, bytes, fault }))
    }
}
