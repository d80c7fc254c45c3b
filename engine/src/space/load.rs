// SPDX-License-Identifier: Apache-2.0
//! Loads the space map at open from the bitmaps. If they are corrupt, it comes from a walk over the trees.
//!
//! Owns      the choice of each checkpoint's version among the four of a region.
//! Holds     1. pages that the chosen checkpoint does not use, but one of the two before it does, become pending, so
//!              those two stay whole. If a version of theirs is missing, all free pages become pending;
//!           2. versions newer than the chosen checkpoint are reported. The caller zeroes them before it writes
//!              anything, because they belong to an abandoned history.
//! Never     uses a map that the slot's digest does not confirm.

use super::bitmap::{self, BitmapVersion, COPIES, REGION_PAGES, RegionBits, first_data, regions};
use super::pending::{PendingExtents, ReleasedExtent};
use super::{Region, SpaceMap, digest};
use crate::error::Result;
use crate::page::{PAGE_BYTES, PageId};

/// The facts in a slot about its map.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SlotMapInfo {
    pub(crate) seq: u64,
    pub(crate) high_water: u64,
    pub(crate) digest: u32,
}

/// A map read back.
#[derive(Debug)]
pub(crate) struct LoadedMap {
    pub(crate) space: SpaceMap,
    /// Bitmap pages that are newer than the chosen checkpoint.
    pub(crate) newer: Vec<PageId>,
    /// The map of the chosen checkpoint could not be read, and `space` comes from the walk.
    pub(crate) rebuilt: bool,
}

impl LoadedMap {
    /// Returns a stand-in for a map that is read later. Only the length of the file is known.
    pub(crate) fn unread(uuid: u64, file_pages: u64) -> Self {
        let space = SpaceMap { len_pages: file_pages, ..SpaceMap::new(uuid) };
        Self { space, newer: Vec::new(), rebuilt: false }
    }
}

/// The whole versions of one region.
type Versions = Vec<(BitmapVersion, RegionBits)>;

/// Reads the map of checkpoint `chosen`. `before` has the slots of the two checkpoints before it, if they are whole.
/// `file_pages` is the length of the file. `read` reads pages into a buffer. `walk` lists the extents that the chosen
/// checkpoint reaches, and is called only if the map is corrupt.
pub(crate) fn load(
    uuid: u64,
    chosen: SlotMapInfo,
    before: [Option<SlotMapInfo>; 2],
    file_pages: u64,
    mut read: impl FnMut(PageId, &mut [u8]) -> Result<()>,
    walk: impl FnOnce() -> Result<Vec<(u64, u64)>>,
) -> Result<LoadedMap> {
    let known = before.iter().flatten().map(|slot| slot.high_water).max().unwrap_or(0);
    let span = known.max(chosen.high_water);
    let mut all: Vec<Versions> = Vec::new();
    let mut newer = Vec::new();
    let mut pages = vec![0; COPIES as usize * PAGE_BYTES];
    for region in 0..regions(file_pages) {
        let mut versions = Versions::new();
        let first = bitmap::map_page(region, 0);
        let there = COPIES.min(file_pages.saturating_sub(first.get())) as usize;
        // A file may end inside the region's bitmap pages, or before those of the first region.
        read(first, &mut pages[..there * PAGE_BYTES])?;
        for (copy, page) in (0..COPIES).zip(pages[..there * PAGE_BYTES].chunks(PAGE_BYTES)) {
            let at = bitmap::map_page(region, copy);
            let Some((seq, bits, crc)) = bitmap::decode(page, uuid, region) else { continue };
            if seq > chosen.seq {
                newer.push(at)
            } else {
                versions.push((BitmapVersion { seq, copy, crc }, bits))
            }
        }
        versions.sort_by_key(|(version, _)| version.seq);
        all.push(versions);
    }
    let current = bits_at(&all, chosen);
    let rebuilt = current.is_none();
    let used = match current {
        Some(used) => used,
        None => from_extents(&walk()?, regions(span)),
    };
    let before = used_before(&all, chosen, before);
    let mut space = SpaceMap::new(uuid);
    // Room that no slot confirms is reserved again later, unless an unknown checkpoint may have used it.
    space.file_pages = if before.is_some() { span.max(super::FIRST_DATA) } else { file_pages };
    space.len_pages = file_pages;
    for (region, versions) in all.iter().enumerate().take(regions(space.file_pages) as usize) {
        let used = used.get(region).cloned().unwrap_or_else(RegionBits::new);
        let version = versions.last().map(|(version, _)| version.clone());
        space.used_pages += used.count();
        space.regions.push(Region { used, version, dirty: rebuilt, ..Region::new() });
    }
    let pending = pending(&space, chosen, before);
    add_free(&mut space, &pending);
    space.pending = pending;
    Ok(LoadedMap { space, newer, rebuilt })
}

/// Returns the bits of all regions at a checkpoint, if they match the digest in its slot.
fn bits_at(all: &[Versions], slot: SlotMapInfo) -> Option<Vec<RegionBits>> {
    let span = regions(slot.high_water) as usize;
    let newest: Vec<Option<&(BitmapVersion, RegionBits)>> = all
        .get(..span)?
        .iter()
        .map(|versions| versions.iter().rev().find(|(version, _)| version.seq <= slot.seq))
        .collect();
    if digest(newest.iter().map(|found| found.map(|(version, _)| version))) != slot.digest {
        return None;
    }
    Some(
        newest
            .into_iter()
            .map(|found| found.map_or_else(RegionBits::new, |(_, bits)| bits.clone()))
            .collect(),
    )
}

/// Returns the bits of the checkpoints before the chosen one, newest first. Returns `None` if the bits of any of them
/// are unknown.
fn used_before(
    all: &[Versions],
    chosen: SlotMapInfo,
    before: [Option<SlotMapInfo>; 2],
) -> Option<Vec<Vec<RegionBits>>> {
    // Checkpoints are numbered from 1, so the first has none before it, and the second has one.
    let needed = before.len().min(chosen.seq as usize - 1);
    before[..needed].iter().map(|slot| slot.and_then(|slot| bits_at(all, slot))).collect()
}

/// Returns the pages that the two checkpoints before the chosen one use and it does not. If those are unknown,
/// returns all free pages.
fn pending(space: &SpaceMap, chosen: SlotMapInfo, before: Option<Vec<Vec<RegionBits>>>) -> PendingExtents {
    let mut pending = PendingExtents::default();
    let mut add = |region: usize, runs: Vec<(u64, u64)>, death: u64| {
        // A bitmap does not say when a page was written. With a birth of 0, every older reader holds it.
        for (start, n) in runs {
            pending.add(ReleasedExtent { start: region as u64 * REGION_PAGES + start, n, birth: 0, death });
        }
    };
    let Some(before) = before else {
        for (region, state) in space.regions.iter().enumerate() {
            add(region, free_runs(space, region, &state.used), chosen.seq);
        }
        return pending;
    };
    let none = RegionBits::new();
    let at = |i: usize, region: usize| before.get(i).and_then(|bits| bits.get(region)).unwrap_or(&none);
    // Deaths must be added in order, so first come the pages that only the older of the two uses.
    for (region, state) in space.regions.iter().enumerate() {
        let older = at(1, region).without(at(0, region)).without(&state.used);
        add(region, older.runs(true, 0, REGION_PAGES), chosen.seq - 1);
    }
    for (region, state) in space.regions.iter().enumerate() {
        add(region, at(0, region).without(&state.used).runs(true, 0, REGION_PAGES), chosen.seq);
    }
    pending
}

fn free_runs(space: &SpaceMap, region: usize, used: &RegionBits) -> Vec<(u64, u64)> {
    let start = region as u64 * REGION_PAGES;
    let end = (space.file_pages - start).min(REGION_PAGES);
    let first = first_data(region as u64) - start;
    if first < end { used.runs(false, first, end) } else { Vec::new() }
}

fn add_free(space: &mut SpaceMap, pending: &PendingExtents) {
    let held = from_extents(
        &pending.iter().map(|dead| (dead.start, dead.n)).collect::<Vec<_>>(),
        space.regions.len() as u64,
    );
    for (region, held) in held.iter().enumerate() {
        let taken = space.regions[region].used.with(held);
        for (start, n) in free_runs(space, region, &taken) {
            space.regions[region].free.add(start, n);
            space.free_pages += n;
        }
        space.update_largest_free(region);
    }
}

fn from_extents(extents: &[(u64, u64)], regions: u64) -> Vec<RegionBits> {
    let mut bits = vec![RegionBits::new(); regions as usize];
    for (start, n) in extents {
        let (region, at) = super::locate(*start);
        if let Some(bits) = bits.get_mut(region) {
            bits.set(at, *n);
        }
    }
    bits
}
