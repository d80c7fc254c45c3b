// SPDX-License-Identifier: Apache-2.0
//! The operations that a store must offer.
//!
//! Holds     `insert` and `delete` return once their work is durable, so it survives a power loss.

use std::error::Error;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

pub type BenchResult<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// A revision as a key.
pub type Key = [u8; 16];

/// A store of revisions.
pub trait Store: Sized {
    /// Opens the store in `dir`, or creates it.
    fn open(dir: &Path) -> BenchResult<Self>;

    /// Adds entries. Their keys only grow. Durable when it returns.
    fn insert(&mut self, entries: &[(Key, &[u8])]) -> BenchResult<()>;

    /// Deletes the oldest entries, namely all with these revisions. Durable when it returns.
    fn delete(&mut self, revisions: Range<u64>) -> BenchResult<()>;

    /// Reads the value of `key` in a transaction of its own.
    fn read<R>(&self, key: &Key, see: impl FnOnce(&[u8]) -> R) -> BenchResult<Option<R>>;

    /// Reads all entries in order, in one transaction.
    fn scan(&self, see: impl FnMut(&[u8], &[u8])) -> BenchResult<()>;

    /// Finishes work that the store has postponed, as far as it offers that.
    fn settle(&mut self) -> BenchResult<()> {
        Ok(())
    }

    /// Returns the store's size on the disk.
    fn size(&self) -> BenchResult<Size>;
}

/// Bytes on the disk, not counting holes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    pub data: u64,
    /// Size of logs that are cut regularly. It does not depend on the amount of stored data.
    pub log: u64,
}

/// Returns the bytes that `path` and everything in it take on the disk.
pub fn disk_bytes(path: &Path) -> BenchResult<u64> {
    let meta = match std::fs::symlink_metadata(path) {
        // A store may remove files while it tidies up.
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(0),
        other => other?,
    };
    let mut bytes = meta.blocks() * 512;
    if meta.is_dir() {
        for entry in std::fs::read_dir(path)? {
            bytes += disk_bytes(&entry?.path())?;
        }
    }
    Ok(bytes)
}
