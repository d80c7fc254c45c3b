// SPDX-License-Identifier: Apache-2.0
//! A table that reuses its places. Each key finds only its own entry.
//!
//! Owns      the places of watchers and streams, and a count of lookups.
//! Holds     1. a key never finds a later entry in the same place;
//!           2. the table grows by whole chunks, so an insertion never moves existing entries.

use super::counter::ScanCounter;

/// A place in a table. The generation distinguishes its entry from later ones in the same place.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct SlabKey {
    slot: u32,
    generation: u32,
}

impl SlabKey {
    pub(crate) const FIRST: SlabKey = SlabKey { slot: 0, generation: 0 };
}

struct SlabSlot<T> {
    generation: u32,
    tenant: Option<T>,
}

/// The number of places in a chunk.
const CHUNK: usize = 1024;

pub(super) struct Slab<T> {
    chunks: Vec<Vec<SlabSlot<T>>>,
    free: Vec<u32>,
    len: usize,
    scanned: ScanCounter,
}

impl<T> Default for Slab<T> {
    fn default() -> Slab<T> {
        Slab { chunks: Vec::new(), free: Vec::new(), len: 0, scanned: ScanCounter::default() }
    }
}

impl<T> Slab<T> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns the number of places, used or free.
    pub(crate) fn slot_count(&self) -> usize {
        self.chunks.last().map_or(0, |last| (self.chunks.len() - 1) * CHUNK + last.len())
    }

    /// Returns how many times the table looked up an entry. This measures all loops over entries.
    pub(super) fn scanned(&self) -> u64 {
        self.scanned.get()
    }

    pub(super) fn insert(&mut self, tenant: T) -> SlabKey {
        self.insert_with(|_| tenant)
    }

    /// Adds an entry that knows its own key.
    pub(crate) fn insert_with(&mut self, tenant: impl FnOnce(SlabKey) -> T) -> SlabKey {
        self.len += 1;
        if let Some(slot) = self.free.pop() {
            let taken = &mut self.chunks[slot as usize / CHUNK][slot as usize % CHUNK];
            let key = SlabKey { slot, generation: taken.generation };
            taken.tenant = Some(tenant(key));
            return key;
        }
        let slot = u32::try_from(self.slot_count()).expect("memory ends before the places do");
        if (slot as usize).is_multiple_of(CHUNK) {
            self.chunks.push(Vec::with_capacity(CHUNK));
        }
        let chunk = self.chunks.last_mut().expect("one was just made if there was none");
        let key = SlabKey { slot, generation: 0 };
        chunk.push(SlabSlot { generation: 0, tenant: Some(tenant(key)) });
        key
    }

    pub(super) fn remove(&mut self, key: SlabKey) -> Option<T> {
        let slot = self.slot_mut(key)?;
        let tenant = slot.tenant.take()?;
        slot.generation = slot.generation.wrapping_add(1);
        self.free.push(key.slot);
        self.len -= 1;
        Some(tenant)
    }

    pub(super) fn get(&self, key: SlabKey) -> Option<&T> {
        self.scanned.add(1);
        let slot = self.chunks.get(key.slot as usize / CHUNK)?.get(key.slot as usize % CHUNK)?;
        if slot.generation == key.generation { slot.tenant.as_ref() } else { None }
    }

    pub(super) fn get_mut(&mut self, key: SlabKey) -> Option<&mut T> {
        self.slot_mut(key)?.tenant.as_mut()
    }

    /// Returns the entry in a place, from 0 to [`Slab::slot_count`].
    pub(super) fn at(&self, slot: usize) -> Option<(SlabKey, &T)> {
        self.scanned.add(1);
        let found = self.chunks.get(slot / CHUNK)?.get(slot % CHUNK)?;
        let key = SlabKey { slot: slot as u32, generation: found.generation };
        found.tenant.as_ref().map(|tenant| (key, tenant))
    }

    fn slot_mut(&mut self, key: SlabKey) -> Option<&mut SlabSlot<T>> {
        self.scanned.add(1);
        let slot = self.chunks.get_mut(key.slot as usize / CHUNK)?.get_mut(key.slot as usize % CHUNK)?;
        Some(slot).filter(|slot| slot.generation == key.generation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_never_finds_the_next_tenant_of_its_place() {
        let mut slab = Slab::default();
        let keys: Vec<SlabKey> = (0..3 * CHUNK).map(|n| slab.insert(n)).collect();
        assert_eq!(
            keys.iter().map(|key| *slab.get(*key).expect("there")).sum::<usize>(),
            3 * CHUNK * (3 * CHUNK - 1) / 2
        );
        assert_eq!(slab.remove(keys[5]), Some(5));
        assert_eq!((slab.remove(keys[5]), slab.get(keys[5]), slab.len()), (None, None, 3 * CHUNK - 1));
        let next = slab.insert(7_000);
        assert_eq!((slab.get(next), slab.get(keys[5])), (Some(&7_000), None));
        assert_eq!((slab.at(5), slab.slot_count()), (Some((next, &7_000)), 3 * CHUNK));
    }
}
