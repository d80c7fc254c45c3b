// SPDX-License-Identifier: Apache-2.0
//! The disk space that an embedded store leaves free, because even a deletion needs a checkpoint before it frees any.
//!
//! Owns      the estimate of what the next checkpoints need.
//! Never     keeps another process from taking that space.

use std::sync::atomic::Ordering::Relaxed;

use super::files::StoreFiles;
use crate::format::node::{KEY_INLINE_MAX, VALUE_INLINE_MAX};
use crate::page::PAGE_BYTES;
use crate::schema::TreeKind;
use crate::snapshot::SnapshotLimits;

/// A segment of the WAL, a step of the file's growth, and the rewrites of a purge each need some megabytes.
const MARGIN_BYTES_MIN: u64 = 4 << 20;
const MARGIN_BYTES_MAX: u64 = 32 << 20;
const STORE_TO_MARGIN: u64 = 4;
/// A checkpoint may rewrite all ordered trees, whose leaves are not full. Deleting all keys writes each to three
/// trees, and the purge rewrites two of them.
const ORDERED_TREE_COPIES: u64 = 5;
/// The end of a long key takes whole pages of its own, up to this many times the key's length.
const LONG_KEY_TIMES: u64 = (PAGE_BYTES / KEY_INLINE_MAX) as u64;
/// Leaves and large values take whole pages too, which adds up to this part.
const PADDING_PART: u64 = (VALUE_INLINE_MAX / PAGE_BYTES) as u64;
/// What the WAL needs for a deletion, and for the segment of the next open.
const LOG_FLOOR_BYTES: u64 = 2 << 20;
/// The pages that a purge frees can be used only some checkpoints later, so each takes a part of the free space.
const FREE_TO_PURGE: u64 = 4;
/// This part of an intact reserve holds a list of all keys.
const FREE_TO_DELETIONS: u64 = 4;
/// A purge must always advance.
const PURGE_BYTES_MIN: u64 = 64 << 10;
/// With this much free space, the disk sets no limit to a purge.
const AMPLE_FREE_BYTES: u64 = 1 << 30;

impl StoreFiles {
    /// Tells the next checkpoint how much of the disk it may take.
    pub(super) fn limit_checkpoint(&self) {
        self.db.set_tight(self.is_disk_tight());
        let purge_bytes_max = match self.db.shared().options().vfs.room(&self.wal_dir) {
            Ok(Some(disk)) if disk.free_bytes < AMPLE_FREE_BYTES => {
                self.end_backup_before_disk_fills(disk.free_bytes);
                (disk.free_bytes.saturating_sub(LOG_FLOOR_BYTES) / FREE_TO_PURGE).max(PURGE_BYTES_MIN)
            }
            _ => u64::MAX,
        };
        self.db.shared().purge_bytes_max.store(purge_bytes_max, Relaxed);
    }

    /// While a backup runs, no page that a checkpoint replaces becomes free.
    fn end_backup_before_disk_fills(&self, free_bytes: u64) {
        if free_bytes < margin_of(self.db.stats().used_bytes) {
            self.db.limit_snapshots(0, SnapshotLimits { stall_ms: u64::MAX, pinned_bytes: free_bytes });
        }
    }

    /// The engine counts only the holes that it has punched since the open. A restore leaves holes too.
    fn hole_bytes(&self) -> u64 {
        let stats = self.db.stats();
        let allocated = self.tree.allocated_bytes().ok().flatten().unwrap_or(stats.file_bytes);
        stats.hole_bytes.max(stats.file_bytes.saturating_sub(allocated))
    }

    /// Returns whether the file may be made shorter. That moves pages into its holes, which takes disk space first.
    pub(super) fn can_afford_shrinking(&self) -> bool {
        self.hole_bytes() / 2 <= self.writable_bytes().saturating_add(MARGIN_BYTES_MIN / 4)
    }

    /// Returns whether one ordinary step of the file's growth could take the reserve.
    fn is_disk_tight(&self) -> bool {
        let pages = self.db.stats().file_bytes / PAGE_BYTES as u64;
        self.writable_bytes() < self.db.shared().options().growth.step_pages(pages) * PAGE_BYTES as u64
    }

    /// Returns how much [`writable_bytes`](StoreFiles::writable_bytes) can fall when an ordered tree gets an entry.
    pub fn cost_of_ordered(key_bytes: usize, value_bytes: usize) -> u64 {
        let bytes = (key_bytes + value_bytes) as u64;
        // A long key has its pages once in the tree, and once in the reserve.
        let page_bytes = if key_bytes > KEY_INLINE_MAX { 2 * PAGE_BYTES as u64 } else { 0 };
        (padded(bytes) + ORDERED_TREE_COPIES * bytes + page_bytes).div_ceil(2)
    }

    /// Returns how much it can fall when `bytes` go to the WAL and to an append tree.
    pub fn cost_of_appended(bytes: usize) -> u64 {
        (bytes as u64 + padded(bytes as u64)).div_ceil(2)
    }

    /// Returns how many bytes of deletions the WAL may take at once, so that their checkpoints still fit.
    pub fn deletable_bytes(&self) -> u64 {
        let Ok(Some(disk)) = self.db.shared().options().vfs.room(&self.wal_dir) else { return u64::MAX };
        disk.free_bytes / FREE_TO_DELETIONS
    }

    /// Returns how many bytes of further writes leave the reserve intact. Each goes to the WAL and to the tree file.
    pub fn writable_bytes(&self) -> u64 {
        // If the file system does not say, a write finds out.
        let Ok(Some(disk)) = self.db.shared().options().vfs.room(&self.wal_dir) else { return u64::MAX };
        let stats = self.db.stats();
        let view = self.db.view();
        let schema = self.db.shared().trees().schema();
        let ordered = schema.iter().filter(|tree| tree.kind == TreeKind::Ordered);
        let in_file: u64 = ordered.map(|tree| view.root(tree).bytes).sum();
        let in_memory: u64 =
            self.db.shared().published().overlays().map(|layer| layer.overlay.ordered_bytes()).sum();
        let padding = stats.used_bytes.saturating_sub(schema.iter().map(|tree| view.root(tree).bytes).sum());
        // No statistic counts the long keys, so these are upper bounds.
        let for_long_keys = padding.min(LONG_KEY_TIMES * in_file) + LONG_KEY_TIMES * in_memory;
        let for_ordered = ORDERED_TREE_COPIES * (in_file + in_memory) + for_long_keys;
        let for_overlay = padded(stats.overlay_bytes) + LONG_KEY_TIMES * in_memory;
        let margin = margin_of(stats.used_bytes);
        let reusable = stats.free_bytes.saturating_sub(self.hole_bytes());
        let for_rewrites = (margin + for_ordered).saturating_sub(reusable);
        // A value needs consecutive pages, so the free ones may be of no use to the overlay.
        disk.free_bytes.saturating_sub(margin + for_overlay + for_rewrites) / 2
    }
}

fn padded(bytes: u64) -> u64 {
    bytes + bytes / PADDING_PART
}

fn margin_of(used_bytes: u64) -> u64 {
    (used_bytes / STORE_TO_MARGIN).clamp(MARGIN_BYTES_MIN, MARGIN_BYTES_MAX)
}
