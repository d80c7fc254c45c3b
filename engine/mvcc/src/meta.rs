// SPDX-License-Identifier: Apache-2.0
//! The store's own facts in every commit: the owner meta of a commit slot.
//!
//! Owns      the current revision, the compact revision and the count of live bytes, and their encoding.
//! Holds     a store without a commit is at revision 1, and was never compacted.
//! Never     derives the revision from the keys: compaction may remove the newest one.

use bytes::Bytes;
use cairn_engine::{CommitMeta, Error, Result, View};

use crate::trees::damaged;
use crate::varint;

/// The compact revision before the first compaction.
pub(crate) const NEVER_COMPACTED: i64 = -1;

const FORMAT: u8 = 1;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct StoreMeta {
    pub(crate) revision: i64,
    /// The compact revision: reads below it are refused.
    pub(crate) compact: i64,
    /// The stored bytes of the newest revision of each live key, including the key.
    pub(crate) live_bytes: i64,
}

impl Default for StoreMeta {
    fn default() -> Self {
        StoreMeta { revision: 1, compact: NEVER_COMPACTED, live_bytes: 0 }
    }
}

impl StoreMeta {
    pub(crate) fn encode(self) -> Bytes {
        let numbers = [self.revision, self.compact, self.live_bytes].map(varint::zigzag);
        // `Bytes` needs a second allocation for a vector with spare room.
        let mut out = Vec::with_capacity(1 + numbers.map(varint::len).iter().sum::<usize>());
        out.push(FORMAT);
        for number in numbers {
            varint::put(&mut out, number);
        }
        out.into()
    }

    pub(crate) fn read(view: &View) -> Result<StoreMeta> {
        StoreMeta::of_commit(view.meta())
    }

    pub(crate) fn of_commit(meta: &CommitMeta) -> Result<StoreMeta> {
        let owner = &meta.owner[..];
        if owner.is_empty() {
            return Ok(StoreMeta::default());
        }
        StoreMeta::decode(owner).ok_or_else(|| Error::from(damaged("owner meta", "revisions of the store")))
    }

    fn decode(owner: &[u8]) -> Option<StoreMeta> {
        let (&format, mut rest) = owner.split_first()?;
        let mut number = || varint::take(&mut rest).map(varint::unzigzag);
        let meta = StoreMeta { revision: number()?, compact: number()?, live_bytes: number()? };
        (format == FORMAT && rest.is_empty() && meta.compact <= meta.revision).then_some(meta)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_comes_back_and_a_damaged_one_does_not() {
        for meta in [StoreMeta::default(), StoreMeta { revision: i64::MAX, compact: 0, live_bytes: 1 << 40 }]
        {
            let bytes = meta.encode();
            assert_eq!(StoreMeta::decode(&bytes), Some(meta));
            assert_eq!(StoreMeta::decode(&bytes[..bytes.len() - 1]), None);
            assert_eq!(StoreMeta::decode(&[&bytes[..], &[0]].concat()), None);
        }
        assert_eq!(StoreMeta::decode(&StoreMeta { revision: 1, compact: 2, live_bytes: 0 }.encode()), None);
    }
}
