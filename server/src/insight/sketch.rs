// SPDX-License-Identifier: Apache-2.0
//! Finds the heaviest of any number of names in bounded memory (Misra and Gries, 1982).
//!
//! Holds     1. a name with more than 2 / capacity of the whole weight is in the sketch, whenever it came;
//!           2. a sum is never too large. It is exact unless the name was dropped in between.

use std::collections::HashMap;

pub(super) struct TopSketch<V> {
    /// Every request looks up five names. The capacity bounds what names that collide can cost.
    entries: HashMap<Box<[u8]>, SketchEntry<V>, foldhash::fast::RandomState>,
    capacity: usize,
    has_dropped: bool,
}

struct SketchEntry<V> {
    /// The name's weight, less what each pruning has taken from all.
    rank: f64,
    sum: V,
}

impl<V: Default> TopSketch<V> {
    pub(super) fn new(capacity: usize) -> TopSketch<V> {
        TopSketch { entries: HashMap::default(), capacity, has_dropped: false }
    }

    /// Adds a weight to a name, and lets `add` change its sum.
    pub(super) fn add(&mut self, name: &[u8], weight: f64, add: impl FnOnce(&mut V)) {
        let entry = match self.entries.get_mut(name) {
            Some(entry) => entry,
            None => {
                if self.entries.len() == self.capacity {
                    self.prune();
                }
                self.entries.entry(name.into()).or_insert(SketchEntry { rank: 0.0, sum: V::default() })
            }
        };
        entry.rank += weight;
        add(&mut entry.sum);
    }

    /// Takes the median rank from all names, which drops at least half of them.
    fn prune(&mut self) {
        let mut ranks: Vec<f64> = self.entries.values().map(|entry| entry.rank).collect();
        let median = *ranks.select_nth_unstable_by(self.capacity / 2, f64::total_cmp).1;
        self.entries.retain(|_, entry| {
            entry.rank -= median;
            entry.rank > 0.0
        });
        self.has_dropped = true;
    }

    pub(crate) fn has_dropped(&self) -> bool {
        self.has_dropped
    }

    pub(crate) fn into_sums(self) -> impl Iterator<Item = (Box<[u8]>, V)> {
        self.entries.into_iter().map(|(name, entry)| (name, entry.sum))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heavy_name_that_comes_last_is_found_among_many_that_came_before() {
        let mut sketch = TopSketch::<u64>::new(64);
        let mut count = |name: &[u8], times| sketch.add(name, times as f64, |sum| *sum += times);
        (0..60u32).for_each(|old| count(&old.to_le_bytes(), 1000));
        for number in 100..100_000u32 {
            count(&number.to_le_bytes(), 1);
            count(b"heavy", u64::from(number % 4 == 0));
        }
        assert!(sketch.has_dropped() && sketch.entries.len() <= 64);
        let (name, sum) = sketch.into_sums().max_by_key(|(_, sum)| *sum).expect("it has names");
        assert!(&*name == b"heavy" && (20_000..25_000).contains(&sum), "{name:?}: {sum}");
    }
}
