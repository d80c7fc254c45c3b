// SPDX-License-Identifier: Apache-2.0
//! Estimates the memory that a write takes for the keys that it finds in the store.
//!
//! Owns      the cost of a changed key, and of an old value that is returned or written again.
//! Holds     the estimate reads only the index, each key once, and ends as soon as it is above its bound.
//! Never     counts what the request itself brings: the limit on its size bounds that.

use std::ops::Bound;

use crate::attach::scan_lease;
use crate::index::{TreeSource, cell_of};
use crate::keyset::KeySet;
use crate::ops::DeleteOp;
use crate::outcome::OpError;
use crate::read::Reader;
use crate::trees::{IDX, REVISION_BYTES};

/// The entries of one change in the transaction and the overlay, and its event.
pub(crate) const CHANGE_BYTES: u64 = 600;
/// How often these have the key.
pub(crate) const KEY_COPIES: u64 = 8;
/// An old value is read, and then encoded into a response or a new record.
const VALUE_COPIES: u64 = 2;

/// Returns the memory that the deletion of `key` takes.
pub fn change_bytes(key: &[u8]) -> u64 {
    CHANGE_BYTES + KEY_COPIES * key.len() as u64
}

impl Reader {
    /// Returns true if no write to this store can take more than `bytes_max`. Reads no page.
    pub fn is_small(&self, bytes_max: u64) -> bool {
        let cost_per_byte = CHANGE_BYTES.div_ceil(REVISION_BYTES).max(KEY_COPIES + VALUE_COPIES);
        self.live_bytes().is_ok_and(|live| live.unsigned_abs() <= bytes_max / cost_per_byte)
    }

    /// Returns true if a write that changes these keys takes at most `bytes_max`. `prev_kv` marks those whose old
    /// values it reads.
    ///
    /// # Errors
    /// If the index cannot be read.
    pub fn write_fits(&self, changed: &[DeleteOp], bytes_max: u64) -> Result<bool, OpError> {
        let trees = self.snapshot();
        let mut counted = KeySet::default();
        let mut bytes = 0;
        let (with_values, others): (Vec<_>, Vec<_>) = changed.iter().partition(|op| op.prev_kv);
        for op in with_values.into_iter().chain(others) {
            let value_copies = if op.prev_kv { VALUE_COPIES } else { 0 };
            for part in counted.gaps(&op.keys) {
                trees.scan(&IDX, (Bound::Included(&part.key), part.upper()), |key, cell| {
                    trees.count_scanned()?;
                    if let Some(life) = cell_of(cell)?.life {
                        bytes += change_bytes(key) + value_copies * life.size;
                    }
                    Ok(bytes <= bytes_max)
                })?;
            }
            counted.add(&op.keys);
        }
        Ok(bytes <= bytes_max)
    }

    /// Returns true if the end of this lease takes at most `bytes_max`.
    ///
    /// # Errors
    /// If its keys cannot be read.
    pub fn lease_fits(&self, lease: i64, bytes_max: u64) -> Result<bool, OpError> {
        let mut bytes = 0;
        scan_lease(&self.snapshot(), lease, |key| {
            bytes += change_bytes(key);
            bytes <= bytes_max
        })?;
        Ok(bytes <= bytes_max)
    }
}
