// SPDX-License-Identifier: Apache-2.0
//! Statistics of a store, for metrics and for tests that bound counts.

use crate::locktimes::LockStats;

/// A store's statistics at one moment. Counters start at zero when the store is opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Stats {
    /// Memory of the active and the frozen overlay.
    pub overlay_bytes: u64,
    /// Entries of the active and the frozen overlay.
    pub overlay_entries: u64,
    pub commits: u64,
    pub checkpoints: u64,
    /// The newest checkpoint, and the newest one whose slot is known to be durable.
    pub checkpoint_seq: u64,
    pub confirmed_seq: u64,
    /// The oldest checkpoint that a reader holds. If no reader holds an old one, the newest checkpoint.
    pub oldest_reader_seq: u64,
    /// How long readers or snapshots have held the oldest replaced checkpoint, measured at the last call of
    /// [`Db::note_readers`](crate::Db::note_readers). Zero if none was held.
    pub oldest_reader_ms: u64,
    /// Snapshots that hold a checkpoint.
    pub snapshots: u64,
    /// Size of the tree file and its parts. `used`: the newest checkpoint reaches it. `free`: ready for use.
    /// `pending`: waits for later checkpoints or for readers. `pinned`: the part of `pending` that waits for readers
    /// alone.
    pub file_bytes: u64,
    pub used_bytes: u64,
    pub free_bytes: u64,
    pub pending_bytes: u64,
    pub pinned_bytes: u64,
    /// The part of the free bytes that is holes. The file takes that much less space on the disk.
    pub hole_bytes: u64,
    pub syncs: u64,
    pub bytes_written: u64,
    /// Nodes and blobs that were opened.
    pub extents_read: u64,
    /// Pages whose checksum was computed.
    pub pages_verified: u64,
    pub extents_allocated: u64,
    pub bytes_punched: u64,
    /// How much longer the values in the newest checkpoint would be without compression.
    pub saved_bytes: u64,
    /// The dictionaries of the newest checkpoint. A store that has one is of format 2.
    pub dictionaries: u64,
    /// Values that checkpoints have tried to compress.
    pub values_tried: u64,
    /// Dictionaries that were written again after corruption of a copy.
    pub dictionary_repairs: u64,
    /// How long locks were held that a reader or the writer may wait for.
    pub locks: LockStats,
}
