// SPDX-License-Identifier: Apache-2.0
//! Bounds the committed entries that wait for the host to apply them.
//!
//! A member whose store hangs can still sync its WAL, so it goes on receiving entries. Beyond the bound they wait in
//! that WAL, and are read again once the host has caught up.
//!
//! Owns      the count of released bytes, the range of withheld entries, and what the host has kept with those.
//! Holds     the host gets each committed entry once, and in order.
//! Never     decides what is committed, or slows the WAL down.

use super::{
    COMMITTED_BYTES_MAX, CommittedEntry,
    log::{LogError, RaftLog},
};
use std::{collections::VecDeque, ops::Range};

/// No further entry is released while the unapplied ones have this size. It is outside the memory budget, so it must
/// suit the smallest member. The apply needs only a few batches to stay busy.
const UNAPPLIED_BYTES_MAX: usize = 32 << 20;
/// What an entry takes in the host's queue, besides its data.
const ENTRY_OVERHEAD_BYTES: usize = 256;
/// The released entries are counted in parts of about this size.
const PART_BYTES: usize = 1 << 20;

pub(super) struct ApplyBacklog<W> {
    /// The last index and the size of each full part, oldest first.
    parts: VecDeque<(u64, usize)>,
    parts_bytes: usize,
    /// The size of the entries after the last full part.
    open_bytes: usize,
    withheld: Range<u64>,
    /// For the withheld entries that this member has proposed, by index.
    carried: VecDeque<(u64, W)>,
}

impl<W> ApplyBacklog<W> {
    pub(super) fn new() -> ApplyBacklog<W> {
        ApplyBacklog {
            parts: VecDeque::new(),
            parts_bytes: 0,
            open_bytes: 0,
            withheld: 0..0,
            carried: VecDeque::new(),
        }
    }

    /// Releases a newly committed entry to the host, or withholds it.
    #[inline]
    pub(super) fn add(&mut self, committed: CommittedEntry<W>, released: &mut Vec<CommittedEntry<W>>) {
        if self.withheld.is_empty() && self.has_room() {
            return self.release(committed, released);
        }
        let index = committed.entry.index;
        if self.withheld.is_empty() {
            self.withheld = index..index;
        }
        assert_eq!(index, self.withheld.end, "entries are committed in order");
        self.withheld.end += 1;
        self.carried.extend(committed.carried.map(|carried| (index, carried)));
    }

    /// Releases the withheld entries for which there is room, now that the host has applied those up to `applied`.
    pub(super) fn refill(
        &mut self,
        applied: u64,
        log: &dyn RaftLog,
        released: &mut Vec<CommittedEntry<W>>,
    ) -> Result<(), LogError> {
        while let Some((_, bytes)) = self.parts.pop_front_if(|(last, _)| *last <= applied) {
            self.parts_bytes -= bytes;
        }
        while !self.withheld.is_empty() && self.has_room() {
            for entry in log.entries(self.withheld.start, self.withheld.end, COMMITTED_BYTES_MAX as usize)? {
                assert_eq!(Some(entry.index), self.withheld.next(), "the log keeps what is not applied");
                let own = self.carried.pop_front_if(|(index, _)| *index == entry.index);
                self.release(CommittedEntry { entry, carried: own.map(|(_, carried)| carried) }, released);
            }
        }
        Ok(())
    }

    pub(crate) fn last_withheld(&self) -> Option<u64> {
        self.withheld.clone().next_back()
    }

    /// Returns what the host has kept with the withheld entries, because the member stops.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = W> {
        self.carried.drain(..).map(|(_, carried)| carried)
    }

    fn has_room(&self) -> bool {
        self.parts_bytes < UNAPPLIED_BYTES_MAX
    }

    #[inline]
    fn release(&mut self, committed: CommittedEntry<W>, released: &mut Vec<CommittedEntry<W>>) {
        self.open_bytes += committed.entry.data.len() + ENTRY_OVERHEAD_BYTES;
        if self.open_bytes >= PART_BYTES {
            self.parts.push_back((committed.entry.index, self.open_bytes));
            self.parts_bytes += std::mem::take(&mut self.open_bytes);
        }
        released.push(committed);
    }
}
