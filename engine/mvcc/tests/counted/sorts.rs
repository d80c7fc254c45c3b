// SPDX-License-Identifier: Apache-2.0
//! Counts the memory of a range that is sorted by value.
//!
//! Holds     the order is that of a stable sort of all values.
//! Never     counts the pages of the store's file.

use std::cmp::Reverse;
use std::sync::Arc;

use cairn_engine::io::{StdVfs, Vfs};
use cairn_mvcc::{KeyRange, KvRef, PutOp, RangeOp, SortOrder, SortTarget};

use crate::alloc::with_peak_bytes;
use crate::member::Member;

const KEYS: u8 = 150;
const VALUE_BYTES: usize = 200_000;
/// A fifth of all values.
const PEAK_BYTES_MAX: isize = 6_000_000;

/// The values differ only in their last byte, and many are equal.
fn last_byte(key: u8) -> u8 {
    key.wrapping_mul(37) % 23
}

// rule: KV-19
#[test]
fn a_sort_by_value_is_stable_and_keeps_few_values_in_memory() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let vfs: Arc<dyn Vfs> = Arc::new(StdVfs);
    let mut member = Member::new(&vfs, dir.path());
    for key in 0..KEYS {
        let value = [&[b'v'; VALUE_BYTES][..], &[last_byte(key)]].concat();
        member.apply(&[PutOp {
            key: vec![key].into(),
            value: Some(value.into()),
            lease: Some(0),
            prev_kv: false,
        }]);
    }

    for sort_order in [SortOrder::Ascend, SortOrder::Descend] {
        let mut sorted = Vec::from_iter(0..KEYS);
        match sort_order {
            SortOrder::Descend => sorted.sort_by_key(|key| Reverse(last_byte(*key))),
            _ => sorted.sort_by_key(|key| last_byte(*key)),
        }
        for (limit, length) in [(0, 150), (1, 1), (40, 40), (149, 149), (150, 150)] {
            let all = RangeOp::new(KeyRange::all());
            let op = RangeOp { limit, sort_order, sort_target: SortTarget::Value, keys_only: true, ..all };
            let (done, peak) = with_peak_bytes(|| member.store.reader().range(&op).expect("reads"));
            let keys = Vec::from_iter(done.kvs.iter().map(|kv| KvRef::decode(kv).expect("a pair").key[0]));
            assert_eq!(keys, sorted[..length], "{op:?}");
            assert_eq!((done.count, done.more), (150, length < 150), "{op:?}");
            assert!((VALUE_BYTES as isize..PEAK_BYTES_MAX).contains(&peak), "{peak} bytes for {op:?}");
        }
    }
}
