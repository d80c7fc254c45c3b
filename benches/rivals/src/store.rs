// SPDX-License-Identifier: Apache-2.0
//! The operations that a store in Rust must offer.

use std::error::Error;
use std::path::Path;

pub type BenchResult<T> = Result<T, Box<dyn Error + Send + Sync>>;
pub type Key = [u8; 16];
/// A key with its new value, or with `None` for a deletion.
pub type Write = (Key, Option<Vec<u8>>);

/// What a rival's settings depend on.
#[derive(Clone, Copy)]
pub struct Tuning {
    pub cache_bytes: usize,
    /// The data is larger than the memory.
    pub is_large: bool,
}

/// An ordered key-value store that threads share.
pub trait KeyStore: Sized + Sync {
    /// Opens the store in `dir`, or creates it. A process calls this once.
    fn open(dir: &Path, tuning: Tuning) -> BenchResult<Self>;

    /// Applies all writes atomically. They are synced when it returns.
    fn commit(&self, writes: &[Write]) -> BenchResult<()>;

    /// Reads the newest values of some keys from one snapshot, and calls `see` for each that exists.
    fn get(&self, keys: &[Key], see: impl FnMut(&[u8], &[u8])) -> BenchResult<()>;

    /// Reads at most `limit` pairs in key order, in the store's fastest way.
    fn scan(&self, from: &[u8], limit: usize, see: impl FnMut(&[u8], &[u8])) -> BenchResult<()>;

    /// Does the same through the store's iterator.
    fn iterate(&self, from: &[u8], limit: usize, see: impl FnMut(&[u8], &[u8])) -> BenchResult<()> {
        self.scan(from, limit, see)
    }

    /// Lets the store drop the values that were replaced or deleted so far.
    fn discard_history(&self) -> BenchResult<()> {
        Ok(())
    }

    /// Writes what is only in the WAL to the data files, if dropping the store does not.
    fn flush(&self) -> BenchResult<()> {
        Ok(())
    }

    /// Moves the data of an LSM tree to its last level, which has its best compression.
    fn compact(&self) -> BenchResult<()> {
        Ok(())
    }
}
