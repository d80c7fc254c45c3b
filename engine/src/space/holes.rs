// SPDX-License-Identifier: Apache-2.0
//! Holes: free pages of one region that were given back to the file system.
//!
//! Owns      three sets of pages: those with reserved room on the disk, those in holes, and those in extents that
//!           stayed free.
//! Holds     1. only pages that can be allocated become a hole, so no slot and no reader reaches them (invariant I3);
//!           2. a page without reserved room gets it before it is written, so a full disk shows in the reservation
//!              and not in a write;
//!           3. after an open nothing is known, so all free pages are reserved again.
//! Never     calls the file system: it returns the pages to punch or to reserve.

use super::bitmap::{REGION_PAGES, RegionBits};
use super::extents::FreeExtents;

/// Room is reserved up to a multiple of this number of pages, so one call serves several extents.
const RESERVE_PAGES: u64 = 64;

/// The largest hole in pages. A reader of the file may have to wait while the file system makes one.
const HOLE_PAGES_MAX: u64 = 256;
const _: () = assert!(REGION_PAGES.is_multiple_of(HOLE_PAGES_MAX), "units align in the file as in a region");

/// If a hole took a part of an extent, the rest gets a hole too, provided that it has a quarter of the pages that the
/// rule asks for.
const PART: u64 = 4;

/// The conditions for a hole in a free extent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct HoleRule {
    /// The smallest size of the extent, in pages.
    pub(crate) pages: u64,
    /// The time for which the extent must have stayed free.
    pub(crate) after_ms: u64,
    /// A hole begins and ends at a multiple of this many pages. It divides [`HOLE_PAGES_MAX`].
    pub(crate) unit_pages: u64,
}

impl HoleRule {
    /// Returns the whole units in a run of pages, if they are worth a hole.
    fn hole_in(self, start: u64, n: u64) -> Option<(u64, u64)> {
        let first = start.next_multiple_of(self.unit_pages);
        let n = ((start + n) / self.unit_pages * self.unit_pages).checked_sub(first)?;
        (n >= self.pages.div_ceil(PART)).then_some((first, n.min(HOLE_PAGES_MAX)))
    }
}

/// The state of one region in the file system. Pages are counted from the start of the region.
#[derive(Debug)]
pub(crate) struct RegionHoles {
    reserved: RegionBits,
    holes: RegionBits,
    /// Pages in extents that were large enough for a hole at `since_ms`, without those taken since.
    quiet: RegionBits,
    since_ms: Option<u64>,
}

impl RegionHoles {
    /// Returns the state of a region about which nothing is known.
    pub(crate) fn new() -> Self {
        Self {
            reserved: RegionBits::new(),
            holes: RegionBits::new(),
            quiet: RegionBits::new(),
            since_ms: None,
        }
    }

    /// Records that the pages are no longer free. If any of them lacks room on the disk, returns the end of the range
    /// to reserve from `at` on. The result is at most `end`.
    pub(crate) fn take(&mut self, at: u64, n: u64, end: u64) -> Option<u64> {
        self.quiet.clear(at, n);
        let need = !self.reserved.all(at, n) && !crate::mutants::planted("hole-not-reserved");
        need.then(|| (at + n).next_multiple_of(RESERVE_PAGES).min(end))
    }

    /// Records that the pages have room on the disk. Returns how many of them were holes.
    pub(crate) fn reserve(&mut self, at: u64, n: u64) -> u64 {
        self.reserved.set(at, n);
        self.holes.clear(at, n)
    }

    /// Records that the pages were punched. Returns how many of them were not holes before.
    pub(crate) fn punch(&mut self, at: u64, n: u64) -> u64 {
        self.reserved.clear(at, n);
        self.holes.set(at, n)
    }

    /// Records that the file now ends at `end`. Returns how many of the pages after it were holes.
    pub(crate) fn truncate(&mut self, end: u64) -> u64 {
        let n = REGION_PAGES - end;
        self.reserved.clear(end, n);
        self.quiet.clear(end, n);
        self.holes.clear(end, n)
    }

    pub(crate) fn is_hole(&self, at: u64) -> bool {
        self.holes.all(at, 1)
    }

    pub(crate) fn hole_pages(&self) -> u64 {
        self.holes.count()
    }

    /// Returns the start and length of the next free run that should become a hole.
    pub(crate) fn next(&mut self, free: &FreeExtents, now_ms: u64, rule: HoleRule) -> Option<(u64, u64)> {
        let old = self.since_ms.is_none_or(|since| now_ms.saturating_sub(since) >= rule.after_ms);
        if !old || free.largest() < rule.pages {
            return None;
        }
        let mut large = RegionBits::new();
        for (start, n) in free.at_least(rule.pages) {
            large.set(start, n);
        }
        let whole = large.without(&self.holes);
        let runs = whole.within(&self.quiet).runs(true, 0, REGION_PAGES);
        let found = runs.into_iter().find_map(|(start, n)| rule.hole_in(start, n));
        if found.is_none() {
            self.quiet = whole;
            self.since_ms = Some(now_ms);
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULE: HoleRule = HoleRule { pages: 100, after_ms: 60, unit_pages: 1 };

    #[test]
    fn what_stayed_free_for_long_enough_becomes_a_hole_once() {
        let (mut backing, mut free) = (RegionHoles::new(), FreeExtents::default());
        free.add(0, 99);
        free.add(200, 300);
        assert_eq!(backing.next(&free, 0, RULE), None, "seen for the first time");
        assert_eq!(backing.next(&free, 59, RULE), None);
        assert_eq!(free.take(100, 500), Some(200));
        assert_eq!(backing.take(200, 100, 500), Some(320), "nothing is known of them");
        free.add(200, 100);
        assert_eq!(backing.next(&free, 60, RULE), Some((300, 200)), "the others were taken meanwhile");
        backing.punch(300, 200);
        assert_eq!(backing.next(&free, 60, RULE), None);
        assert_eq!(backing.next(&free, 120, RULE), Some((200, 100)));
        backing.punch(200, 100);
        for now_ms in (120..1000).step_by(10) {
            assert_eq!(backing.next(&free, now_ms, RULE), None, "all of it is a hole");
        }
        assert_eq!(backing.hole_pages(), 300);
    }

    #[test]
    fn a_large_extent_is_punched_piece_by_piece_and_slivers_are_left() {
        let (mut backing, mut free) = (RegionHoles::new(), FreeExtents::default());
        free.add(0, 600);
        assert_eq!(backing.next(&free, 0, RULE), None);
        let mut holes = Vec::new();
        while let Some((start, n)) = backing.next(&free, 60, RULE) {
            backing.punch(start, n);
            holes.push((start, n));
        }
        assert_eq!(holes, [(0, 256), (256, 256), (512, 88)]);
        backing.reserve(100, 24);
        for now_ms in [200, 400] {
            assert_eq!(backing.next(&free, now_ms, RULE), None, "24 pages are no quarter of a hundred");
        }
    }

    #[test]
    fn only_whole_units_are_punched() {
        let rule = HoleRule { unit_pages: 256, ..RULE };
        let (mut backing, mut free) = (RegionHoles::new(), FreeExtents::default());
        free.add(10, 400);
        free.add(500, 600);
        assert_eq!(backing.next(&free, 0, rule), None);
        let mut holes = Vec::new();
        while let Some((start, n)) = backing.next(&free, 60, rule) {
            backing.punch(start, n);
            holes.push((start, n));
        }
        assert_eq!(holes, [(512, 256), (768, 256)]);
    }

    #[test]
    fn a_hole_is_reserved_again_before_it_is_written() {
        let mut backing = RegionHoles::new();
        backing.reserve(0, 128);
        assert_eq!(backing.take(3, 9, 128), None);
        backing.punch(64, 64);
        assert_eq!(backing.take(60, 8, 128), Some(128));
        assert_eq!(backing.take(120, 8, 125), Some(125), "no further than the file");
        assert_eq!(backing.reserve(60, 68), 64);
        assert_eq!(backing.take(100, 28, 128), None);
        backing.punch(0, 64);
        assert_eq!(backing.truncate(40), 24);
        assert_eq!(backing.hole_pages(), 40);
    }
}
