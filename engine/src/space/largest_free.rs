// SPDX-License-Identifier: Apache-2.0
//! The largest free extent of each region. A search finds the lowest region that has enough room, without a look at
//! the regions below it.
//!
//! Owns      a tree of maxima over all regions.
//! Holds     the cost of a search or a change is the logarithm of the number of regions.

/// A complete binary tree in one vector. Node `i` has the children `2i` and `2i + 1`, and the regions are the leaves.
#[derive(Debug, Default)]
pub(crate) struct LargestFree {
    maxima: Vec<u64>,
    /// The number of leaves, a power of two. Leaves after the last region have no room.
    width: usize,
}

impl LargestFree {
    /// Sets the largest free extent of a region to `pages`.
    pub(crate) fn set(&mut self, region: usize, pages: u64) {
        if region >= self.width {
            self.widen(region + 1);
        }
        let mut node = self.width + region;
        self.maxima[node] = pages;
        while node > 1 {
            node /= 2;
            self.maxima[node] = self.maxima[2 * node].max(self.maxima[2 * node + 1]);
        }
    }

    /// Returns the first region, from `from` on, that has an extent of `n` pages.
    pub(crate) fn find(&self, from: usize, n: u64) -> Option<usize> {
        if from >= self.width {
            return None;
        }
        let mut node = self.width + from;
        // The search climbs until a subtree to the right has enough room, and then descends to the first leaf that
        // has it.
        while self.maxima[node] < n {
            while node % 2 == 1 {
                node /= 2;
            }
            if node == 0 {
                return None;
            }
            node += 1;
        }
        while node < self.width {
            node = if self.maxima[2 * node] >= n { 2 * node } else { 2 * node + 1 };
        }
        Some(node - self.width)
    }

    fn widen(&mut self, regions: usize) {
        let leaves = self.maxima.split_off(self.width.min(self.maxima.len()));
        *self = LargestFree {
            maxima: vec![0; 2 * regions.next_power_of_two()],
            width: regions.next_power_of_two(),
        };
        for (region, pages) in leaves.into_iter().enumerate().filter(|(_, pages)| *pages > 0) {
            self.set(region, pages);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::SplitMix;

    #[test]
    fn the_first_region_with_room_is_the_one_that_a_walk_finds() {
        let mut rng = SplitMix::new(5);
        let (mut rooms, mut model): (LargestFree, Vec<u64>) = Default::default();
        for step in 0..20_000 {
            let region = rng.index(1 + (step / 20).min(300));
            let pages = if rng.one_in(3) { 0 } else { rng.below(50) };
            rooms.set(region, pages);
            model.resize(model.len().max(region + 1), 0);
            model[region] = pages;
            let (from, n) = (rng.index(320), 1 + rng.below(55));
            let walk = (from..model.len()).find(|region| model[*region] >= n);
            assert_eq!(rooms.find(from, n), walk, "step {step}: {n} pages from region {from}");
        }
        assert_eq!(LargestFree::default().find(0, 1), None);
    }
}
