// SPDX-License-Identifier: Apache-2.0
//! A run: neighbouring cells of an ordered map, packed into one buffer.
//!
//! Owns      the bytes of a cell in memory, the order of a run's cells, and the sum of their deltas.
//! Holds     1. a cell has no allocation of its own, and most searches read no cell but the one that they find;
//!           2. replaced cells take at most half of the buffer.
//! Never     checks the bytes that all its keys share: the map brings it only keys that have them.

use std::ops::Range;

/// A run with more cells or more bytes is split.
pub(super) const RUN_CELLS: usize = 256;
const RUN_BYTES: usize = 64 << 10;

/// A packed cell begins with the lengths of key and value, and the delta.
const HEADER_BYTES: usize = 16;
/// The length of the value in a tombstone.
const TOMBSTONE: u32 = u32::MAX;

/// A key and the last value that it was set to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RunCell<'a> {
    pub(crate) key: &'a [u8],
    /// `None` is a tombstone: it hides the key in the layers below.
    pub(crate) value: Option<&'a [u8]>,
    /// The key's weight now minus its weight in the layers below.
    pub(crate) delta: i64,
}

/// The bytes of one cell.
#[derive(Clone, Copy)]
pub(super) struct PackedCell<'a>(pub(super) &'a [u8]);

impl<'a> PackedCell<'a> {
    /// Returns the cell with which `bytes` begin.
    #[inline]
    pub(super) fn first_in(bytes: &'a [u8]) -> PackedCell<'a> {
        let (key_len, value_len, _) = header(bytes);
        PackedCell(&bytes[..HEADER_BYTES + key_len + value_len.unwrap_or(0)])
    }

    #[inline]
    pub(super) fn cell(self) -> RunCell<'a> {
        let (key_len, value_len, delta) = header(self.0);
        let (key, value) = self.0[HEADER_BYTES..].split_at(key_len);
        RunCell { key, value: value_len.map(|_| value), delta }
    }
}

#[inline]
fn header(bytes: &[u8]) -> (usize, Option<usize>, i64) {
    let word = u128::from_ne_bytes(*bytes.first_chunk().expect("a cell begins with its header"));
    let key_len = word as u32;
    let value_len = (word >> 32) as u32;
    (key_len as usize, (value_len != TOMBSTONE).then_some(value_len as usize), (word >> 64) as i64)
}

fn narrow(len: usize) -> u32 {
    u32::try_from(len).ok().filter(|len| *len != TOMBSTONE).expect("a key and its value are below 2 GiB")
}

impl RunCell<'_> {
    /// Returns the bytes of key and value.
    pub(super) fn bytes(self) -> usize {
        self.key.len() + self.value.map_or(0, <[u8]>::len)
    }

    fn pack(self, out: &mut Vec<u8>) {
        let value_len = self.value.map_or(TOMBSTONE, |value| narrow(value.len()));
        let lens = u128::from(narrow(self.key.len())) | u128::from(value_len) << 32;
        out.reserve(HEADER_BYTES + self.bytes());
        out.extend_from_slice(&(lens | u128::from(self.delta.cast_unsigned()) << 64).to_ne_bytes());
        out.extend_from_slice(self.key);
        out.extend_from_slice(self.value.unwrap_or_default());
    }
}

#[derive(Clone, Copy, Debug)]
struct CellSlot {
    /// The first bytes of the key after the shared ones, filled up with zeros.
    head: u32,
    /// The place of the cell in the buffer.
    at: u32,
}

#[derive(Debug, Default)]
pub(super) struct CellRun {
    buffer: Vec<u8>,
    /// In key order.
    slots: Vec<CellSlot>,
    /// Every key that belongs in this run begins with the same bytes. This is their number.
    shared: usize,
    replaced_bytes: usize,
    delta: i64,
}

impl CellRun {
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn delta(&self) -> i64 {
        self.delta
    }

    /// Returns the bytes that the run's buffer has room for.
    pub(super) fn capacity(&self) -> usize {
        self.buffer.capacity()
    }

    /// Removes all cells, and keeps the memory.
    pub(super) fn clear(&mut self) {
        self.buffer.clear();
        self.slots.clear();
        self.replaced_bytes = 0;
        self.delta = 0;
    }

    pub(super) fn is_too_large(&self) -> bool {
        let live_bytes = self.buffer.len() - self.replaced_bytes;
        // A single cell cannot be split, however large it is.
        self.len() > RUN_CELLS || (self.len() > 1 && live_bytes > RUN_BYTES)
    }

    pub(super) fn cell(&self, index: usize) -> RunCell<'_> {
        self.packed(self.slots[index]).cell()
    }

    pub(super) fn cells(&self, indexes: Range<usize>) -> impl DoubleEndedIterator<Item = PackedCell<'_>> {
        self.slots[indexes].iter().map(|slot| self.packed(*slot))
    }

    #[inline]
    fn packed(&self, slot: CellSlot) -> PackedCell<'_> {
        PackedCell::first_in(&self.buffer[slot.at as usize..])
    }

    fn head_of(&self, key: &[u8]) -> u32 {
        let rest = &key[self.shared..];
        u32::from_be_bytes(std::array::from_fn(|at| rest.get(at).copied().unwrap_or(0)))
    }

    /// Returns `Ok` with the index of `key`, or `Err` with the index where it would be.
    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let head = self.head_of(key);
        self.slots.binary_search_by(|slot| {
            slot.head.cmp(&head).then_with(|| self.packed(*slot).cell().key.cmp(key))
        })
    }

    /// Sets the value of a key, and adds to its delta. Returns [`RunCell::bytes`] of the cell that this replaces.
    pub(super) fn set(&mut self, mut cell: RunCell<'_>) -> Option<usize> {
        self.delta += cell.delta;
        let slot = CellSlot { head: self.head_of(cell.key), at: narrow(self.buffer.len()) };
        let replaced = match self.search(cell.key) {
            Ok(index) => {
                let old = std::mem::replace(&mut self.slots[index], slot);
                let old = self.packed(old).cell();
                cell.delta += old.delta;
                Some(old.bytes())
            }
            Err(index) => {
                self.slots.insert(index, slot);
                None
            }
        };
        cell.pack(&mut self.buffer);
        self.replaced_bytes += replaced.map_or(0, |bytes| HEADER_BYTES + bytes);
        if self.replaced_bytes > self.buffer.len() / 2 {
            // The copy leaves the replaced cells behind.
            *self = self.part(0..self.len(), self.shared);
        }
        replaced
    }

    /// Returns a run with some of the cells, for keys that have their first `shared` bytes in common.
    pub(super) fn part(&self, indexes: Range<usize>, shared: usize) -> CellRun {
        let bytes: usize = self.cells(indexes.clone()).map(|packed| packed.0.len()).sum();
        // With this room, cells of equal size fit until the next split.
        let buffer = Vec::with_capacity(bytes + (bytes + bytes / 16).min(RUN_BYTES));
        let mut part = CellRun {
            buffer,
            slots: Vec::with_capacity(2 * indexes.len() + 1),
            shared,
            ..CellRun::default()
        };
        for packed in self.cells(indexes) {
            let cell = packed.cell();
            part.slots.push(CellSlot { head: part.head_of(cell.key), at: narrow(part.buffer.len()) });
            part.buffer.extend_from_slice(packed.0);
            part.delta += cell.delta;
        }
        part
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_is_set_again_and_again_takes_no_more_memory() {
        let mut run = CellRun::default();
        for n in 0..10_000_u64 {
            run.set(RunCell { key: b"key", value: Some(&n.to_be_bytes()), delta: 1 });
        }
        assert_eq!(run.cell(0), RunCell { key: b"key", value: Some(&9999_u64.to_be_bytes()), delta: 10_000 });
        assert!(run.buffer.capacity() < 200, "{} bytes", run.buffer.capacity());
    }
}
