// SPDX-License-Identifier: Apache-2.0
//! The walk over the pairs of a range, for scans and iterators.
//!
//! Owns      the choice between a cell's copy and the record, and the groups in which records are read.
//! Holds     the groups begin small and grow, so a caller that stops early pays for little more than it takes.
//! Never     copies a pair.

use cairn_engine::{AppendKey, READS_TOGETHER, Result};

use super::keys::Keys;
use crate::cell::visible_copy;
use crate::index::{ReaderView, cell_of, copied_pair, each_cell, resolve};
use crate::kv::KvRef;
use crate::revision::Revision;
use crate::shared::SharedStore;
use crate::trees::damaged;

pub(super) const GROWTH: usize = 4;
/// A group ends with the record that reaches this size.
pub(super) const GROUP_BYTES_MAX: usize = 256 << 10;

#[derive(Clone, Copy)]
pub(super) struct RowWalk<'a> {
    pub(super) shared: &'a SharedStore,
    pub(super) keys: &'a Keys,
    /// The caller holds it.
    pub(super) revision: i64,
    pub(super) is_backward: bool,
    /// The caller will probably take this many pairs.
    pub(super) expected: usize,
}

/// A pair whose revisions are decoded only on request.
#[derive(Clone, Copy)]
pub(super) enum Row<'a> {
    Copy { key: &'a [u8], value: &'a [u8], cell: &'a [u8] },
    Record(&'a KvRef<'a>),
}

impl<'a> Row<'a> {
    #[inline(always)]
    pub(super) fn key_and_value(self) -> (&'a [u8], &'a [u8]) {
        match self {
            Row::Copy { key, value, .. } => (key, value),
            Row::Record(kv) => (kv.key, kv.value),
        }
    }

    #[inline(always)]
    pub(super) fn pair(self) -> Result<KvRef<'a>> {
        match self {
            Row::Copy { key, cell, .. } => {
                Ok(copied_pair(key, &cell_of(cell)?).expect("the cell has a copy"))
            }
            Row::Record(kv) => Ok(*kv),
        }
    }
}

impl RowWalk<'_> {
    /// Calls `see` with each pair, until it returns false.
    #[inline]
    pub(super) fn run(self, mut see: impl FnMut(Row<'_>) -> Result<bool>) -> Result<()> {
        let snapshot = &self.shared.reader_view();
        let at = Revision::end_of(self.revision);
        let mut group = RecordGroup::new(self.expected);
        each_cell(
            snapshot,
            self.keys.bounds(),
            self.is_backward,
            at,
            #[inline(always)]
            |key, cell| match visible_copy(cell, at.main) {
                Some(_) if group.len > 0 && !group.show(snapshot, &mut see)? => Ok(false),
                Some(value) => see(Row::Copy { key, value, cell }),
                None if group.add(snapshot, key, cell, at)? => group.show(snapshot, &mut see),
                None => Ok(true),
            },
        )?;
        if group.len > 0 {
            group.show(snapshot, &mut see)?;
        }
        Ok(())
    }
}

/// The records that were found and not yet read.
struct RecordGroup {
    revisions: [AppendKey; READS_TOGETHER],
    len: usize,
    len_max: usize,
    bytes: usize,
}

impl RecordGroup {
    #[inline]
    fn new(expected: usize) -> RecordGroup {
        let revisions = [AppendKey::default(); READS_TOGETHER];
        RecordGroup { revisions, len: 0, len_max: expected.min(READS_TOGETHER), bytes: 0 }
    }

    /// Adds the record that a reader at `at` sees of a key, if there is one. Returns true if the group is full.
    #[inline(never)]
    fn add(&mut self, snapshot: &ReaderView<'_>, key: &[u8], cell: &[u8], at: Revision) -> Result<bool> {
        let Some(found) = resolve(snapshot, key, &cell_of(cell)?, at)? else { return Ok(false) };
        self.revisions[self.len] = found.revision.to_key();
        self.len += 1;
        // The index knows the size only of a key's newest record.
        self.bytes += found.life.map_or(GROUP_BYTES_MAX, |life| GROUP_BYTES_MAX.min(life.size as usize));
        Ok(self.len == self.len_max || self.bytes >= GROUP_BYTES_MAX)
    }

    /// Empties the group. Returns false if `see` did.
    #[inline(never)]
    fn show(
        &mut self,
        snapshot: &ReaderView<'_>,
        see: &mut impl FnMut(Row<'_>) -> Result<bool>,
    ) -> Result<bool> {
        let len = std::mem::take(&mut self.len);
        self.bytes = 0;
        self.len_max = READS_TOGETHER.min(GROWTH * self.len_max);
        snapshot.messages(&self.revisions[..len], |message| {
            let kv = KvRef::decode(message).ok_or_else(|| damaged("rev", "record of a pair"))?;
            see(Row::Record(&kv))
        })
    }
}
