// SPDX-License-Identifier: Apache-2.0
//! The space map: says which pages of the tree file are used, free, or not yet reusable.
//!
//! Owns      the bitmaps, the free and the pending extents, and the extents that the checkpoint being built took.
//! Holds     1. on disk, and between checkpoints, a page's bit is set exactly if the newest checkpoint reaches the
//!              page, so a walk over the trees can check or rebuild the map;
//!           2. a page is in at most one of: used, taken, pending, free;
//!           3. a failed build gives back the extents that it took, and the ones that it released stay used.
//! Never     reads or writes the file: it returns the pages to write.

mod bitmap;
mod extents;
#[cfg(feature = "sim")]
#[path = "../../testing/space_fuzz.rs"]
pub(crate) mod fuzz;
mod holes;
mod largest_free;
mod live;
mod load;
mod pending;

use std::collections::BTreeMap;

use bitmap::{BitmapVersion, REGION_PAGES, RegionBits, first_data};
pub(crate) use bitmap::{COPIES as MAPS_OF_REGION, FIRST_DATA, map_page, regions};
use extents::FreeExtents;
pub(crate) use holes::HoleRule;
use holes::RegionHoles;
use largest_free::LargestFree;
pub(crate) use live::LivePages;
pub(crate) use load::{LoadedMap, SlotMapInfo, load};
pub(crate) use pending::REUSE_AFTER;
use pending::{PendingExtents, ReleasedExtent};

use crate::mutants::planted;
use crate::page::PageId;

/// The largest possible extent: a region without its bitmap pages.
pub(crate) const EXTENT_PAGES_MAX: u64 = REGION_PAGES - FIRST_DATA;

/// The number of regions searched for holes in one call.
const HOLE_REGIONS_MAX: usize = 64;

#[derive(Debug)]
struct Region {
    /// The pages that the newest checkpoint uses.
    used: RegionBits,
    free: FreeExtents,
    backing: RegionHoles,
    /// The version on disk of the newest checkpoint; `None` if no checkpoint ever used the region.
    version: Option<BitmapVersion>,
    /// `used` differs from `version`.
    dirty: bool,
}

impl Region {
    fn new() -> Self {
        Self {
            used: RegionBits::new(),
            free: FreeExtents::default(),
            backing: RegionHoles::new(),
            version: None,
            dirty: false,
        }
    }
}

/// The space of one tree file.
#[derive(Debug)]
pub(crate) struct SpaceMap {
    uuid: u64,
    regions: Vec<Region>,
    /// The largest free extent of each region.
    largest_free: LargestFree,
    pending: PendingExtents,
    /// Pages that surely exist and can be written.
    file_pages: u64,
    /// The length of the file in pages. After a crash it may be more than `file_pages`.
    len_pages: u64,
    free_pages: u64,
    used_pages: u64,
    /// The file is being cut from this page on. Pages above it are taken only if no page below is free.
    floor: u64,
    /// The disk is nearly full, so the file reserves little ahead.
    tight: bool,
    hole_pages: u64,
    /// The next region to search for holes.
    hole_at: usize,
    /// Extents that the checkpoint being built took: start and length.
    taken: BTreeMap<u64, u64>,
    /// Extents of older checkpoints that it no longer reaches: start, length, birth.
    released: Vec<(u64, u64, u64)>,
}

/// Statistics of the space map, in pages.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct SpaceStats {
    pub(crate) file: u64,
    pub(crate) free: u64,
    pub(crate) used: u64,
    pub(crate) pending: u64,
    pub(crate) pinned: u64,
    pub(crate) holes: u64,
}

/// A version of a bitmap that has to be written.
#[derive(Debug)]
pub(crate) struct MapPage {
    pub(crate) page: PageId,
    pub(crate) bytes: Vec<u8>,
}

/// The version of a region's bitmap that belongs to a checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct MapVersion {
    region: u64,
    pub(crate) page: PageId,
    seq: u64,
    crc: u32,
}

impl MapVersion {
    /// Returns true if `bytes` are that version.
    pub(crate) fn is(&self, bytes: &[u8], uuid: u64) -> bool {
        let found = bitmap::decode(bytes, uuid, self.region);
        found.is_some_and(|(seq, _, crc)| (seq, crc) == (self.seq, self.crc))
    }
}

impl SpaceMap {
    /// Returns the space of a file that has no used pages and no room yet.
    pub(crate) fn new(uuid: u64) -> Self {
        Self {
            uuid,
            regions: Vec::new(),
            largest_free: LargestFree::default(),
            pending: PendingExtents::default(),
            file_pages: 0,
            len_pages: 0,
            free_pages: 0,
            used_pages: 0,
            floor: u64::MAX,
            tight: false,
            hole_pages: 0,
            hole_at: 0,
            taken: BTreeMap::new(),
            released: Vec::new(),
        }
    }

    pub(crate) fn file_pages(&self) -> u64 {
        self.file_pages
    }

    /// Returns the length of the file in pages.
    pub(crate) fn len_pages(&self) -> u64 {
        self.len_pages
    }

    pub(crate) fn stats(&self) -> SpaceStats {
        SpaceStats {
            file: self.len_pages,
            free: self.free_pages,
            used: self.used_pages,
            pending: self.pending.pages(),
            pinned: self.pending.pinned_pages(),
            holes: self.hole_pages,
        }
    }

    /// Begins to build checkpoint `seq`. The pages that it may write to become free.
    pub(crate) fn begin(&mut self, seq: u64, readers: &[u64]) {
        assert!(self.taken.is_empty() && self.released.is_empty(), "one checkpoint is built at a time");
        for dead in self.pending.reusable(seq, readers) {
            let ReleasedExtent { start, n, birth, death } = dead;
            assert!(death + REUSE_AFTER <= seq, "I3: page {start} is reused while a crash can return to it");
            let has_reader = readers.iter().any(|reader| (birth..death).contains(reader));
            assert!(!has_reader, "I3: page {start} is reused under a reader");
            self.give_back(start, n);
        }
    }

    /// Takes `n` free pages in a row: the best fit in the lowest region that has them. Prefers pages below the floor.
    /// Returns `None` if the file has to grow.
    pub(crate) fn take(&mut self, n: u64) -> Option<PageId> {
        assert!(n > 0 && n <= EXTENT_PAGES_MAX, "an extent of {n} pages");
        let start = self.take_below(n, self.floor).or_else(|| self.take_below(n, u64::MAX))?;
        self.free_pages -= n;
        self.taken.insert(start, n);
        Some(PageId::new(start))
    }

    fn take_below(&mut self, n: u64, end: u64) -> Option<u64> {
        let mut from = 0;
        while let Some(region) = self.largest_free.find(from, n) {
            let start = region as u64 * REGION_PAGES;
            if start >= end {
                return None;
            }
            // The region that contains `end` may have free pages only after it.
            if let Some(at) = self.regions[region].free.take(n, end - start) {
                self.update_largest_free(region);
                return Some(start + at);
            }
            from = region + 1;
        }
        None
    }

    /// Updates the largest free extent of a region after a change.
    fn update_largest_free(&mut self, region: usize) {
        self.largest_free.set(region, self.regions[region].free.largest());
    }

    /// From now on, pages from `floor` on are taken only if no page below it is free.
    pub(crate) fn set_floor(&mut self, floor: u64) {
        self.floor = floor;
    }

    pub(crate) fn set_tight(&mut self, tight: bool) {
        self.tight = tight;
    }

    pub(crate) fn is_tight(&self) -> bool {
        self.tight
    }

    pub(crate) fn floor(&self) -> u64 {
        self.floor
    }

    /// Returns the number of pages that the checkpoint being built holds.
    pub(crate) fn taken_pages(&self) -> u64 {
        self.taken.values().sum()
    }

    /// Returns the start and length of each run of `pages_min` or more that the checkpoint being built has released.
    pub(crate) fn released_runs(&self, pages_min: u64) -> Vec<(u64, u64)> {
        let mut runs: Vec<_> = self.released.iter().map(|(start, n, _)| (*start, *n)).collect();
        runs.sort_unstable();
        runs.dedup_by(|next, run| {
            let joins = run.0 + run.1 == next.0;
            if joins {
                run.1 += next.1;
            }
            joins
        });
        runs.retain(|(_, n)| *n >= pages_min);
        runs
    }

    /// Returns true if the newest checkpoint uses any page from `first` on.
    pub(crate) fn is_used_from(&self, first: u64) -> bool {
        self.high_water() > first
    }

    /// Returns true if any page from `first` on waits for later checkpoints or for a reader.
    pub(crate) fn is_pending_from(&self, first: u64) -> bool {
        self.pending.iter().any(|dead| dead.start + dead.n > first)
    }

    /// Returns true if all `n` pages from `start` can be allocated now.
    pub(crate) fn is_free(&self, start: u64, n: u64) -> bool {
        let (region, at) = locate(start);
        self.regions[region].free.contains(at, n)
    }

    /// Returns true if a page that checkpoint `seq` no longer used is still not free.
    pub(crate) fn is_pending_since(&self, seq: u64) -> bool {
        self.pending.iter().any(|dead| dead.death <= seq)
    }

    /// Returns the start and the length of the first free run from page `first` on.
    pub(crate) fn next_free(&self, first: u64) -> Option<(u64, u64)> {
        self.regions.iter().enumerate().skip(locate(first).0).find_map(|(i, region)| {
            let base = i as u64 * REGION_PAGES;
            let (start, n) = region.free.next_from(first.saturating_sub(base))?;
            Some((base + start, n))
        })
    }

    /// Returns true if any page from `first` on becomes free after later checkpoints.
    pub(crate) fn is_waiting_from(&self, first: u64) -> bool {
        self.pending.is_waiting_from(first)
    }

    /// Returns the range that must be reserved before an extent just taken is written: its first page and its end.
    /// Returns `None` if all of it is reserved.
    pub(crate) fn unreserved(&mut self, first: PageId, n: u64) -> Option<(u64, u64)> {
        let (i, at) = locate(first.get());
        let start = i as u64 * REGION_PAGES;
        let end = if self.tight { at + n } else { (self.file_pages - start).min(REGION_PAGES) };
        let upto = self.regions[i].backing.take(at, n, end)?;
        Some((first.get(), start + upto))
    }

    /// Records that the pages from `from` to `to` now have room on the disk. They are in one region.
    pub(crate) fn reserved(&mut self, from: u64, to: u64) {
        let (i, at) = locate(from);
        self.hole_pages -= self.regions[i].backing.reserve(at, to - from);
    }

    /// Returns the start and length of free pages to give back to the file system. Searches a few regions, and the
    /// next call continues after them. Returns `None` if they have no such pages.
    pub(crate) fn next_hole(&mut self, now_ms: u64, rule: HoleRule) -> Option<(u64, u64)> {
        if planted("punch-early") {
            let whole = |dead: &&ReleasedExtent| {
                let (i, at) = locate(dead.start);
                !self.regions[i].backing.is_hole(at)
            };
            return self.pending.iter().find(whole).map(|dead| (dead.start, dead.n));
        }
        for _ in 0..HOLE_REGIONS_MAX.min(self.regions.len()) {
            self.hole_at %= self.regions.len();
            let Region { free, backing, .. } = &mut self.regions[self.hole_at];
            if let Some((start, n)) = backing.next(free, now_ms, rule) {
                return Some((self.hole_at as u64 * REGION_PAGES + start, n));
            }
            self.hole_at += 1;
        }
        None
    }

    /// Records that the pages from [`next_hole`](Space::next_hole) were punched.
    pub(crate) fn punched(&mut self, start: u64, n: u64) {
        let (i, at) = locate(start);
        self.hole_pages += self.regions[i].backing.punch(at, n);
    }

    /// Releases an extent. Returns `true` if the checkpoint being built took it itself. Then the caller drops any
    /// write to it that is still waiting.
    pub(crate) fn release(&mut self, first: PageId, n: u64, birth: u64) -> bool {
        if self.taken.get(&first.get()) == Some(&n) {
            // No slot and no reader has ever reached these pages, so they need not wait.
            self.taken.remove(&first.get());
            self.give_back(first.get(), n);
            return true;
        }
        self.released.push((first.get(), n, birth));
        false
    }

    /// Records that the file now has room for `file_pages`. All pages that it did not have before are reserved.
    pub(crate) fn grow(&mut self, file_pages: u64) {
        let before = self.file_pages;
        self.file_pages = file_pages.max(before);
        self.len_pages = self.len_pages.max(self.file_pages);
        for region in before / REGION_PAGES..regions(self.file_pages) {
            if region as usize == self.regions.len() {
                self.regions.push(Region::new());
            }
            let start = first_data(region).max(before);
            let end = self.file_pages.min((region + 1) * REGION_PAGES);
            if start < end {
                self.reserved(start, end);
                self.give_back(start, end - start);
            }
        }
    }

    /// Returns the smallest length of the file, in pages, at which it has room for `n` more in a row.
    pub(crate) fn pages_to_fit(&self, n: u64) -> u64 {
        let region = self.file_pages / REGION_PAGES;
        // Free pages at the end of the file count too.
        let tail = self.regions.get(region as usize).and_then(|r| r.free.last());
        let start = match tail {
            Some((start, len)) if region * REGION_PAGES + start + len == self.file_pages => {
                region * REGION_PAGES + start
            }
            _ => self.file_pages.max(first_data(region)),
        };
        if start + n <= (region + 1) * REGION_PAGES { start + n } else { first_data(region + 1) + n }
    }

    /// Ends the build of checkpoint `seq`. The extents that it took are now used, and the released ones are pending.
    /// Returns the bitmap pages to write before the checkpoint's sync.
    ///
    /// # Panics
    /// If an extent is taken twice or released twice, because two nodes would share it.
    pub(crate) fn seal(&mut self, seq: u64) -> Vec<MapPage> {
        for (start, n) in std::mem::take(&mut self.taken) {
            let (region, at) = locate(start);
            let region = &mut self.regions[region];
            assert!(region.used.set(at, n) == n, "pages {start}+{n} are used already");
            region.dirty = true;
            self.used_pages += n;
        }
        // The earlier checkpoints still reach the released pages, so these become pending and not free.
        for (start, n, birth) in std::mem::take(&mut self.released) {
            let (region, at) = locate(start);
            let region = &mut self.regions[region];
            assert!(region.used.clear(at, n) == n, "pages {start}+{n} are not used");
            region.dirty = true;
            self.used_pages -= n;
            self.pending.add(ReleasedExtent { start, n, birth, death: seq });
        }
        let mut pages = Vec::new();
        for (i, region) in self.regions.iter_mut().enumerate().filter(|(_, r)| r.dirty) {
            let copy = match &region.version {
                None => 0,
                Some(version) if planted("bitmap-in-place") => version.copy,
                Some(version) => (version.copy + 1) % bitmap::COPIES,
            };
            let is_in_place = region.version.as_ref().is_some_and(|version| version.copy == copy);
            assert!(!is_in_place, "I5: the bitmap of region {i} is written over its newest version");
            let (bytes, crc) = bitmap::encode(&region.used, self.uuid, i as u64, seq);
            pages.push(MapPage { page: bitmap::map_page(i as u64, copy), bytes });
            region.version = Some(BitmapVersion { seq, copy, crc });
            region.dirty = false;
        }
        pages
    }

    /// Ends a failed build and discards its changes.
    pub(crate) fn abort(&mut self) {
        self.released.clear();
        for (start, n) in std::mem::take(&mut self.taken) {
            self.give_back(start, n);
        }
    }

    /// Returns the end of the last page in use.
    pub(crate) fn high_water(&self) -> u64 {
        let used = self.regions.iter().enumerate().rev().find_map(|(i, region)| {
            let end = region.used.end();
            (end > 0).then_some(i as u64 * REGION_PAGES + end)
        });
        used.unwrap_or(FIRST_DATA)
    }

    /// Returns the checksum over the versions of the bitmaps, for all regions up to the last one in use.
    pub(crate) fn digest(&self) -> u32 {
        let used = regions(self.high_water()) as usize;
        digest(self.regions[..used.min(self.regions.len())].iter().map(|r| r.version.as_ref()))
    }

    /// Returns the page at which the file could end. Pending extents are below it too.
    pub(crate) fn end(&self) -> u64 {
        let dead = self.pending.iter().map(|dead| dead.start + dead.n).max().unwrap_or(0);
        let dead = if planted("truncate-early") { 0 } else { dead };
        let taken = self.taken.last_key_value().map_or(0, |(start, n)| start + n);
        self.high_water().max(dead).max(taken)
    }

    /// Records that the file was truncated to `file_pages`, which [`end`](Space::end) allows.
    pub(crate) fn truncate(&mut self, file_pages: u64) {
        assert!(file_pages >= self.end(), "the file is cut at {file_pages}, below what is used");
        self.len_pages = file_pages;
        if file_pages >= self.file_pages {
            return;
        }
        let keep = regions(file_pages) as usize;
        let before = self.regions.len();
        for region in self.regions.drain(keep.min(self.regions.len())..) {
            self.free_pages -= region.free.iter().map(|(_, n)| n).sum::<u64>();
            self.hole_pages -= region.backing.hole_pages();
        }
        for region in keep..before {
            self.largest_free.set(region, 0);
        }
        if let Some(region) = self.regions.last_mut() {
            let start = (keep as u64 - 1) * REGION_PAGES;
            self.free_pages -= region.free.truncate(file_pages - start);
            self.hole_pages -= region.backing.truncate(file_pages - start);
            self.update_largest_free(keep - 1);
        }
        self.file_pages = file_pages;
    }

    /// Returns the used extents of the newest checkpoint as runs of pages, in order.
    pub(crate) fn used_runs(&self) -> Vec<(u64, u64)> {
        let regions = self.regions.iter().enumerate();
        let runs = regions.flat_map(|(i, region)| {
            let runs = region.used.runs(true, 0, REGION_PAGES);
            runs.into_iter().map(move |(start, n)| (i as u64 * REGION_PAGES + start, n))
        });
        runs.collect()
    }

    /// Returns the bitmap pages of the newest checkpoint, each with the facts that identify its version.
    pub(crate) fn map_pages(&self) -> Vec<MapVersion> {
        let regions = self.regions.iter().enumerate();
        let versions = regions.filter_map(|(i, region)| {
            let BitmapVersion { seq, copy, crc } = *region.version.as_ref()?;
            Some(MapVersion { region: i as u64, page: bitmap::map_page(i as u64, copy), seq, crc })
        });
        versions.collect()
    }

    /// Returns the pages that the newest checkpoint reaches, even while the next one is being built.
    pub(crate) fn live(&self) -> LivePages {
        LivePages::new(self.regions.iter().map(|region| region.used.clone()).collect())
    }

    fn give_back(&mut self, start: u64, n: u64) {
        // The pages still exist: the file is never cut below `end`, which includes pending extents.
        let (region, at) = locate(start);
        self.regions[region].free.add(at, n);
        self.update_largest_free(region);
        self.free_pages += n;
    }
}

/// Returns the length in pages of the smallest file that has room for `used` pages of trees, besides its superblocks,
/// slots and bitmaps.
pub(crate) fn pages_of_file(used: u64) -> u64 {
    let with_maps = |pages: u64| used + FIRST_DATA + (regions(pages) - 1) * MAPS_OF_REGION;
    // Computed twice, because the bitmaps themselves may need one more region.
    with_maps(with_maps(used + FIRST_DATA))
}

/// Returns the checkpoint of a bitmap page of `region`, and the number of pages that this checkpoint uses there.
/// Returns `None` if the page is not a whole bitmap.
pub(crate) fn map_version(page: &[u8], uuid: u64, region: u64) -> Option<(u64, u64)> {
    let (seq, bits, _) = bitmap::decode(page, uuid, region)?;
    Some((seq, bits.count()))
}

/// Returns the region of a page, and its place in that region.
fn locate(page: u64) -> (usize, u64) {
    ((page / REGION_PAGES) as usize, page % REGION_PAGES)
}

fn digest<'v>(versions: impl Iterator<Item = Option<&'v BitmapVersion>>) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    for version in versions {
        let (seq, crc) = version.map_or((0, 0), |v| (v.seq, v.crc));
        hasher.update(&seq.to_le_bytes());
        hasher.update(&crc.to_le_bytes());
    }
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn space(pages: u64) -> SpaceMap {
        let mut space = SpaceMap::new(7);
        space.grow(pages);
        space
    }

    #[test]
    fn a_build_that_fails_gives_back_what_it_took_and_keeps_what_it_released() {
        let mut space = space(256);
        space.begin(1, &[]);
        let kept = space.take(8).expect("room");
        space.seal(1);
        let before = space.stats();
        space.begin(2, &[]);
        space.take(4).expect("room");
        space.release(kept, 8, 1);
        space.abort();
        assert_eq!(space.stats(), before);
        assert_eq!(space.used_runs(), [(16, 8)]);
    }

    #[test]
    fn what_a_build_took_and_let_go_again_is_free_at_once() {
        let mut space = space(256);
        space.begin(1, &[]);
        let first = space.take(4).expect("room");
        assert!(space.release(first, 4, 1));
        assert_eq!(space.take(4), Some(first));
        assert!(!space.release(PageId::new(100), 2, 0));
    }

    #[test]
    fn growth_says_how_much_one_extent_needs_and_skips_the_next_regions_bitmaps() {
        let mut space = space(256);
        assert_eq!(space.pages_to_fit(10), 26, "the free end counts");
        space.begin(1, &[]);
        space.take(240).expect("room");
        assert_eq!(space.pages_to_fit(10), 266);
        space.grow(REGION_PAGES - 5);
        space.take(REGION_PAGES - 5 - 256).expect("room");
        assert_eq!(space.pages_to_fit(10), REGION_PAGES + 4 + 10);
        space.grow(REGION_PAGES + 14);
        assert_eq!(space.take(10), Some(PageId::new(REGION_PAGES + 4)));
        assert_eq!(space.take(5), Some(PageId::new(REGION_PAGES - 5)));
    }

    #[test]
    fn only_the_free_tail_is_cut() {
        let mut space = space(REGION_PAGES * 2);
        space.begin(1, &[]);
        let low = space.take(8).expect("room");
        let high = space.take(EXTENT_PAGES_MAX - 8).expect("room");
        space.seal(1);
        space.begin(2, &[]);
        space.release(high, EXTENT_PAGES_MAX - 8, 1);
        space.seal(2);
        assert_eq!(space.high_water(), low.get() + 8);
        assert_eq!(space.end(), high.get() + EXTENT_PAGES_MAX - 8, "pending space stays");
        space.begin(5, &[]);
        assert_eq!(space.end(), low.get() + 8);
        space.truncate(space.end());
        assert_eq!((space.stats().free, space.file_pages()), (0, low.get() + 8));
    }
}
