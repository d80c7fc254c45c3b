// SPDX-License-Identifier: Apache-2.0
//! The blocks of a simulated disk, and the limit on their number.
//!
//! Owns      the set of taken blocks of each file: written or reserved, and not given back.
//! Holds     1. a call that needs more blocks than are free takes none;
//!           2. without a capacity, no call is refused.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};

use super::disk::{DiskState, Ino};

pub(super) const BLOCK_BYTES: u64 = 4096;

/// The blocks that the files of a simulated disk use, and their limit.
#[derive(Clone, Debug, Default)]
pub(super) struct BlockUsage {
    capacity: Option<u64>,
    taken: u64,
    files: BTreeMap<Ino, Vec<bool>>,
}

impl BlockUsage {
    /// Returns the blocks of a disk after a power failure. Every block of a file counts, including holes.
    pub(super) fn new(disk: &DiskState, capacity: Option<u64>) -> BlockUsage {
        let mut blocks = BlockUsage { capacity: None, ..BlockUsage::default() };
        for (ino, content) in disk.names.values().filter_map(|ino| Some((*ino, disk.files.get(ino)?))) {
            blocks.take(ino, 0, content.len()).expect("nothing is refused without a capacity");
        }
        blocks.capacity = capacity;
        blocks
    }

    pub(super) fn capacity(&self) -> Option<u64> {
        self.capacity
    }

    pub(super) fn set_capacity(&mut self, bytes: Option<u64>) {
        self.capacity = bytes;
    }

    pub(super) fn taken_bytes(&self) -> u64 {
        self.taken * BLOCK_BYTES
    }

    pub(super) fn bytes_of(&self, ino: Ino) -> u64 {
        let taken =
            self.files.get(&ino).map_or(0, |blocks| blocks.iter().filter(|is_taken| **is_taken).count());
        taken as u64 * BLOCK_BYTES
    }

    pub(super) fn free_bytes(&self) -> u64 {
        self.capacity.map_or(u64::MAX, |capacity| capacity.saturating_sub(self.taken_bytes()))
    }

    /// Takes the blocks of a range that are not taken yet.
    pub(super) fn take(&mut self, ino: Ino, offset: u64, bytes: u64) -> io::Result<()> {
        let start = (offset / BLOCK_BYTES) as usize;
        let end = if bytes == 0 { start } else { (offset + bytes).div_ceil(BLOCK_BYTES) as usize };
        let file = self.files.entry(ino).or_default();
        if file.len() < end {
            file.resize(end, false);
        }
        let new = file[start..end].iter().filter(|taken| !**taken).count() as u64;
        if new > 0 && self.capacity.is_some_and(|capacity| (self.taken + new) * BLOCK_BYTES > capacity) {
            return Err(ErrorKind::StorageFull.into());
        }
        file[start..end].fill(true);
        self.taken += new;
        Ok(())
    }

    /// Gives back the whole blocks of a range.
    pub(super) fn give_back(&mut self, ino: Ino, offset: u64, bytes: u64) {
        let Some(file) = self.files.get_mut(&ino) else { return };
        let start = (offset.div_ceil(BLOCK_BYTES) as usize).min(file.len());
        let end = ((offset.saturating_add(bytes) / BLOCK_BYTES) as usize).clamp(start, file.len());
        self.taken -= file[start..end].iter().filter(|taken| **taken).count() as u64;
        file[start..end].fill(false);
    }

    /// Gives back all blocks of a file that no longer has a name.
    pub(super) fn remove(&mut self, ino: Ino) {
        self.give_back(ino, 0, u64::MAX);
        self.files.remove(&ino);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_taken_once_and_a_call_that_needs_too_many_takes_none() {
        let mut blocks = BlockUsage::default();
        blocks.set_capacity(Some(4 * BLOCK_BYTES));
        blocks.take(1, 10, 5000).expect("two of four");
        blocks.take(1, 0, 8192).expect("the same two");
        blocks.take(2, 0, 3 * BLOCK_BYTES).expect_err("three of two");
        assert_eq!((blocks.taken_bytes(), blocks.free_bytes()), (2 * BLOCK_BYTES, 2 * BLOCK_BYTES));
        blocks.give_back(1, 1, 8191);
        assert_eq!(blocks.taken_bytes(), BLOCK_BYTES, "the first block is not whole");
        blocks.take(2, 0, 3 * BLOCK_BYTES).expect("three of three");
        blocks.remove(2);
        blocks.remove(1);
        assert_eq!(blocks.taken_bytes(), 0);
    }
}
