// SPDX-License-Identifier: Apache-2.0
//! The pages of one checkpoint, in order. This copy of the map does not change when the store moves on.
//!
//! Owns      one bit for each page of the file, and the order in which runs of used pages are walked.
//! Holds     costs 4 KiB for each 126 MiB of file, wherever the used pages are.

use super::bitmap::{self, REGION_PAGES, RegionBits, first_data, regions};
use super::{BitmapVersion, MapPage, digest};

/// The pages of a file that are part of a checkpoint.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct LivePages(Vec<RegionBits>);

impl LivePages {
    pub(crate) fn new(regions: Vec<RegionBits>) -> Self {
        Self(regions)
    }

    pub(crate) fn count(&self) -> u64 {
        self.0.iter().map(RegionBits::count).sum()
    }

    /// Returns the end of the last page.
    pub(crate) fn end(&self) -> Option<u64> {
        let (region, bits) = self.0.iter().enumerate().rfind(|(_, bits)| bits.end() > 0)?;
        Some(region as u64 * REGION_PAGES + bits.end())
    }

    /// Returns the start and length of the first run of pages at or after `from`. A run ends with its region.
    pub(crate) fn next_run(&self, from: u64) -> Option<(u64, u64)> {
        let (region, at) = super::locate(from);
        let rest = self.0.iter().enumerate().skip(region);
        rest.zip(std::iter::once(at).chain(std::iter::repeat(0))).find_map(|((region, bits), at)| {
            let (start, n) = bits.next_used(at)?;
            Some((region as u64 * REGION_PAGES + start, n))
        })
    }

    /// Returns true if `n` pages from `start` lie in one region and outside its bitmap pages.
    pub(crate) fn may_have(start: u64, n: u64) -> bool {
        let (region, at) = super::locate(start);
        at + n <= REGION_PAGES && start >= first_data(region as u64)
    }

    /// Adds `n` pages from `start`. Returns `false` if any of them was added before, or if they do not lie in one
    /// region outside its bitmap pages.
    pub(crate) fn add(&mut self, start: u64, n: u64) -> bool {
        if !Self::may_have(start, n) {
            return false;
        }
        let (region, at) = super::locate(start);
        while self.0.len() <= region {
            self.0.push(RegionBits::new());
        }
        self.0[region].set(at, n) == n
    }

    /// Removes `n` pages from `start`. Returns `false` if any of them is missing.
    pub(crate) fn take(&mut self, start: u64, n: u64) -> bool {
        let (region, at) = super::locate(start);
        at + n <= REGION_PAGES && self.0.get_mut(region).is_some_and(|bits| bits.clear(at, n) == n)
    }

    /// Returns the bitmap pages of these pages at checkpoint `seq`, for all regions up to `high_water`, and their
    /// digest for the slot.
    pub(crate) fn map(&self, uuid: u64, seq: u64, high_water: u64) -> (Vec<MapPage>, u32) {
        let mut pages = Vec::new();
        let mut versions = Vec::new();
        let none = RegionBits::new();
        for region in 0..regions(high_water) {
            let bits = self.0.get(region as usize).unwrap_or(&none);
            let (bytes, crc) = bitmap::encode(bits, uuid, region, seq);
            pages.push(MapPage { page: bitmap::map_page(region, 0), bytes });
            versions.push(BitmapVersion { seq, copy: 0, crc });
        }
        let digest = digest(versions.iter().map(Some));
        (pages, digest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_come_in_order_over_all_regions() {
        let mut live = LivePages::default();
        let far = 3 * REGION_PAGES + 100;
        for (start, n) in [(far, 5), (16, 4), (REGION_PAGES - 2, 2), (REGION_PAGES + 4, 1)] {
            assert!(live.add(start, n));
        }
        assert!(!live.add(17, 1), "there already");
        assert!(!live.add(REGION_PAGES * 2 - 1, 2), "in two regions");
        assert!(!live.add(REGION_PAGES * 2 + 3, 1) && !live.add(15, 1), "where the bitmaps are");
        let runs = std::iter::successors(live.next_run(0), |(start, n)| live.next_run(start + n));
        let want = [(16, 4), (REGION_PAGES - 2, 2), (REGION_PAGES + 4, 1), (far, 5)];
        assert_eq!(runs.collect::<Vec<_>>(), want);
        assert_eq!(live.next_run(18), Some((18, 2)));
        assert_eq!((live.count(), live.end()), (12, Some(far + 5)));
        assert!(live.take(far, 5) && !live.take(far, 1) && !live.take(1 << 40, 1));
        assert_eq!(live.end(), Some(REGION_PAGES + 5));
    }
}
