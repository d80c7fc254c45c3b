// SPDX-License-Identifier: Apache-2.0
//! The options of a store and their defaults.
//!
//! Never     changes after the store is opened.

use std::sync::Arc;

use crate::io::{StdVfs, Vfs};
use crate::locktimes::Stopwatch;
use crate::page::PAGE_BYTES;

/// How pages are read.
///
/// ```
/// # let dir = tempfile::tempdir()?;
/// let mut options = cairn_engine::Options::default();
/// options.page_source = cairn_engine::PageSourceKind::Pread;
/// let store = cairn_engine::embedded::RevisionStore::open_with(&dir, options)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PageSourceKind {
    /// Through a memory map, where the file has one.
    Map,
    /// By a new read each time: for suspect disks, and for files much larger than memory.
    Pread,
}

/// Options of a store.
///
/// ```
/// # let dir = tempfile::tempdir()?;
/// let mut options = cairn_engine::Options::default();
/// options.overlay_bytes = 4 << 20;
/// let store = cairn_engine::embedded::RevisionStore::open_with(&dir, options)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// The file system that holds the store.
    pub vfs: Arc<dyn Vfs>,
    pub page_source: PageSourceKind,
    /// Reads the space map at its first use instead of at open. The map grows with the file, so with this option an
    /// open costs the same for any size of file. See [`Db::read_space_map`](crate::Db::read_space_map).
    pub lazy_space_map: bool,
    /// The clock that measures how long locks are held. Without one, holds are only counted.
    pub stopwatch: Option<Arc<dyn Stopwatch>>,
    /// Bytes of address space to reserve for the memory map. A file that outgrows them gets a new mapping.
    pub map_reserve: u64,
    /// A checkpoint is due once the active overlay holds this many bytes, unless the next two options allow another
    /// size. [`Db::overlay_limit`](crate::Db::overlay_limit) returns the size in effect.
    pub overlay_bytes: u64,
    /// If this is below `overlay_bytes`, the size can fall to this value while the store is small and its checkpoints
    /// are cheap.
    pub overlay_bytes_min: u64,
    /// If this is above `overlay_bytes`, the size can rise to this value while checkpoints rewrite more than the
    /// overlay holds.
    pub overlay_bytes_max: u64,
    /// A checkpoint is due once the active overlay holds this many entries, for each `overlay_bytes` of its size.
    pub overlay_entries: u64,
    /// A checkpoint is due this long after the first commit it would fold.
    pub checkpoint_every_ms: u64,
    pub growth: Growth,
    /// An idle store makes checkpoints without new entries to free space. It does so once the space that only later
    /// checkpoints can free exceeds this many bytes and a tenth of the file.
    pub tidy_bytes: u64,
    /// Bytes that purges may rewrite in one checkpoint. The rest waits for the next one. A checkpoint that writes more
    /// for its commits may write as much for purges, unless the disk is nearly full.
    pub purge_bytes: u64,
    /// A file that stays larger than it should be for this long is shrunk in the background.
    pub shrink_after_ms: u64,
    /// The maximum number of bytes that each checkpoint moves to shrink the file.
    pub relocate_bytes: u64,
    /// Free extents of at least this many bytes are given back to the file system as holes. The length of the file
    /// stays the same.
    pub punch_bytes: u64,
    /// An extent must have been free for this long before it becomes a hole.
    pub punch_after_ms: u64,
    /// The maximum number of bytes of content in a leaf or a branch, even if its tree allows more. Small values make
    /// deep trees from few entries.
    pub node_bytes_max: usize,
    /// Checkpoints compress new values, if the schema has the tree [`DICTIONARIES`](crate::DICTIONARIES). The store
    /// becomes format 2 once it has trained a dictionary. [`Db::set_compression`](crate::Db::set_compression) changes
    /// this later. Compressed values can always be read.
    pub compress_values: bool,
    /// Shorter values stay uncompressed. In a store of `cairn-mvcc`, a third of this counts for a pair that is mostly
    /// key.
    pub compress_bytes_min: usize,
    /// The store first tries to train a dictionary after it has written this many bytes of longer values.
    pub dictionary_sample_bytes: u64,
}

/// How the tree file grows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Growth {
    /// A new file's size.
    pub first_bytes: u64,
    /// The file doubles until it reaches this size. After that it grows by at least this much at a time.
    pub step_bytes: u64,
    /// A large file grows by an eighth of its size, and by no more than this.
    pub step_bytes_max: u64,
}

impl Growth {
    /// Returns the number of pages by which a file of `pages` pages grows.
    pub(crate) fn step_pages(&self, pages: u64) -> u64 {
        let bytes = pages * PAGE_BYTES as u64;
        let step = if bytes < self.step_bytes {
            bytes.max(self.first_bytes)
        } else {
            (bytes / 8).max(self.step_bytes).min(self.step_bytes_max.max(self.step_bytes))
        };
        step.div_ceil(PAGE_BYTES as u64).max(1)
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            vfs: Arc::new(StdVfs),
            page_source: PageSourceKind::Map,
            lazy_space_map: false,
            stopwatch: None,
            map_reserve: 1 << 40,
            overlay_bytes: 64 << 20,
            overlay_bytes_min: u64::MAX,
            overlay_bytes_max: 0,
            overlay_entries: 200_000,
            checkpoint_every_ms: 60_000,
            growth: Growth { first_bytes: 1 << 20, step_bytes: 4 << 20, step_bytes_max: 1 << 30 },
            tidy_bytes: 16 << 20,
            purge_bytes: 16 << 20,
            shrink_after_ms: 30_000,
            relocate_bytes: 16 << 20,
            punch_bytes: 1 << 20,
            punch_after_ms: 60_000,
            node_bytes_max: usize::MAX,
            compress_values: false,
            compress_bytes_min: 257,
            dictionary_sample_bytes: 1 << 20,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_doubles_and_then_grows_by_an_eighth() {
        let growth = Options::default().growth;
        let mib = |mib: u64| mib << 20 >> 12;
        let steps = [0, 1, 2, 16, 1024, 100 << 10].map(|size| growth.step_pages(mib(size)));
        assert_eq!(steps, [mib(1), mib(1), mib(2), mib(4), mib(128), mib(1024)]);
    }
}
