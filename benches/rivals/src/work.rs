// SPDX-License-Identifier: Apache-2.0
//! The stored data: revisions as keys, and incompressible bytes as values.
//!
//! Owns      the key and the value of each revision, and random numbers.
//! Holds     1. the value of a revision is the same in every run and in every process;
//!           2. no compression makes the values smaller.
//! Never     costs more than a look-up, because the clock runs meanwhile.

use crate::store::Key;
use cairn_engine::random::SplitMix;

/// Size of the pool of bytes that values are cut from.
const POOL_BYTES: usize = 1 << 20;

/// Values of one size.
pub(crate) struct ValuePool {
    pool: Vec<u8>,
    bytes: usize,
}

impl ValuePool {
    pub(crate) fn new(bytes: usize) -> ValuePool {
        let mut rng = Rng::new(1);
        let pool = (0..(POOL_BYTES + bytes).div_ceil(8)).flat_map(|_| rng.next().to_le_bytes()).collect();
        ValuePool { pool, bytes }
    }

    /// Returns the value of `revision`.
    pub(crate) fn value(&self, revision: u64) -> &[u8] {
        let at = revision.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - POOL_BYTES.trailing_zeros());
        &self.pool[at as usize..][..self.bytes]
    }

    /// Returns true if `value` has the length and the first bytes of the value of `revision`.
    pub(crate) fn matches(&self, revision: u64, value: &[u8]) -> bool {
        let head = self.bytes.min(8);
        value.len() == self.bytes && value[..head] == self.value(revision)[..head]
    }
}

/// Returns the key of `revision`: two big-endian numbers. The second one counts the writes of one transaction.
pub fn key(revision: u64) -> Key {
    let mut key = [0; 16];
    key[..8].copy_from_slice(&revision.to_be_bytes());
    key
}

/// Returns the revision of a key.
pub(crate) fn revision(key: &[u8]) -> Option<u64> {
    key.first_chunk().map(|bytes| u64::from_be_bytes(*bytes))
}

/// Random numbers, the same in every run.
pub(crate) struct Rng(SplitMix);

impl Rng {
    pub(crate) fn new(seed: u64) -> Rng {
        Rng(SplitMix::new(seed))
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    pub(crate) fn below(&mut self, end: u64) -> u64 {
        ((u128::from(self.next()) * u128::from(end)) >> 64) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_revision_has_its_value_and_its_key() {
        let values = ValuePool::new(512);
        assert_eq!(values.value(7).len(), 512);
        assert!(values.matches(7, ValuePool::new(512).value(7)));
        assert!(!values.matches(8, values.value(7)));
        assert!(!values.matches(7, &values.value(7)[1..]));
        assert_eq!(revision(&key(7)), Some(7));
        assert!(key(255) < key(256));
    }
}
