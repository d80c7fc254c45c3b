// SPDX-License-Identifier: Apache-2.0
//! Items: entries of one level in key order, on their way from old nodes or from input into new nodes.
//!
//! Owns      the bytes of those entries, and the computation of how many fill a node.
//! Holds     1. keys are whole, so that separators can be cut from them;
//!           2. each item stores running sums, so the size of a node is known without a walk.
//! Never     reads or writes pages.

use crate::format::blob::{BLOB_REF_BYTES, BlobRef};
use crate::format::node::{KEY_HEAD_BYTES, KEY_INLINE_MAX, NodeCell, NodeSums, encode, node_bytes};
use crate::page::NodePtr;

/// A leaf is mostly keys if they have this many times the bytes of its values, and this many bytes each after its prefix.
const MOSTLY_KEYS_TIMES: usize = 8;
const MOSTLY_KEYS_BYTES_MIN: usize = 64;

/// The part of an item that is not its key.
#[derive(Clone, Copy, Debug)]
pub(super) struct ItemPayload<'a> {
    /// Value, encoded [`BlobRef`], or encoded [`NodePtr`].
    pub bytes: &'a [u8],
    pub blob: bool,
    pub weight: u64,
}

/// Entries of one level, oldest first. They are removed from the front, node by node.
#[derive(Debug)]
pub(super) struct ItemQueue {
    level: u8,
    /// Keys and payloads, without gaps.
    arena: Vec<u8>,
    /// Bytes already removed from the front of `arena`. Positions in `items` still count them.
    taken: usize,
    /// Sums over the removed items.
    base: NodeSums,
    items: Vec<Item>,
}

#[derive(Clone, Debug)]
struct Item {
    at: usize,
    key_len: usize,
    value_len: usize,
    tail: Option<BlobRef>,
    blob: bool,
    weight: u64,
    /// Sums up to and including this item.
    sums: NodeSums,
}

impl ItemQueue {
    pub(super) fn new(level: u8) -> ItemQueue {
        ItemQueue { level, arena: Vec::new(), taken: 0, base: NodeSums::default(), items: Vec::new() }
    }

    pub(super) fn level(&self) -> u8 {
        self.level
    }

    fn is_leaf(&self) -> bool {
        self.level == 0
    }

    pub(super) fn len(&self) -> usize {
        self.items.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Adds an entry after the others. `tail` is the blob with the rest of a long key, if it is already written.
    pub(super) fn push(&mut self, key: &[u8], tail: Option<BlobRef>, payload: ItemPayload<'_>) {
        let at = self.taken + self.arena.len();
        self.arena.extend_from_slice(key);
        self.arena.extend_from_slice(payload.bytes);
        let mut sums = self.items.last().map_or(self.base, |last| last.sums);
        let long = key.len() > KEY_INLINE_MAX;
        sums.count += 1;
        sums.long_keys += usize::from(long);
        sums.blobs += usize::from(payload.blob);
        sums.keys += inline_key_bytes(key.len());
        sums.values += payload.bytes.len();
        let key_len = key.len();
        let value_len = payload.bytes.len();
        let ItemPayload { blob, weight, .. } = payload;
        self.items.push(Item { at, key_len, value_len, tail, blob, weight, sums });
    }

    pub(crate) fn push_child(&mut self, separator: &[u8], tail: Option<BlobRef>, ptr: &NodePtr) {
        let payload = ItemPayload { bytes: &ptr.encode(), blob: false, weight: ptr.weight };
        self.push(separator, tail, payload);
    }

    /// Returns true if `key` may follow the last item.
    pub(crate) fn ends_below(&self, key: &[u8]) -> bool {
        self.len().checked_sub(1).is_none_or(|last| self.key(last) < key)
    }

    /// Moves all items of `other` to the end of `self`.
    pub(super) fn append(&mut self, other: ItemQueue) {
        for index in 0..other.len() {
            self.push(other.key(index), other.tail(index), other.payload(index));
        }
    }

    pub(super) fn key(&self, index: usize) -> &[u8] {
        let item = &self.items[index];
        &self.arena[item.at - self.taken..][..item.key_len]
    }

    pub(super) fn tail(&self, index: usize) -> Option<BlobRef> {
        self.items[index].tail
    }

    pub(crate) fn set_tail(&mut self, index: usize, tail: BlobRef) {
        self.items[index].tail = Some(tail);
    }

    /// Returns true if the key needs a tail, written or not.
    pub(crate) fn is_long(&self, index: usize) -> bool {
        self.items[index].key_len > KEY_INLINE_MAX
    }

    pub(super) fn payload(&self, index: usize) -> ItemPayload<'_> {
        let item = &self.items[index];
        let bytes = &self.arena[item.at - self.taken + item.key_len..][..item.value_len];
        ItemPayload { bytes, blob: item.blob, weight: item.weight }
    }

    pub(super) fn child(&self, index: usize) -> NodePtr {
        assert!(!self.is_leaf(), "a leaf has no children");
        NodePtr::decode(self.payload(index).bytes.try_into().expect("push_child wrote a pointer"))
    }

    pub(super) fn pop(&mut self) -> Option<(Vec<u8>, Option<BlobRef>, NodePtr)> {
        let last = self.len().checked_sub(1)?;
        let popped = (self.key(last).to_vec(), self.tail(last), self.child(last));
        let item = self.items.pop()?;
        self.arena.truncate(item.at - self.taken);
        Some(popped)
    }

    /// Returns the size of a node with the first `count` items.
    pub(super) fn node_bytes(&self, count: usize) -> usize {
        let Some(last) = count.checked_sub(1) else { return 0 };
        let end = &self.items[last].sums;
        let base = &self.base;
        let mut sums = NodeSums {
            count,
            long_keys: end.long_keys - base.long_keys,
            blobs: end.blobs - base.blobs,
            keys: end.keys - base.keys,
            values: end.values - base.values,
        };
        if !self.is_leaf() {
            sums.keys -= inline_key_bytes(self.items[0].key_len);
            sums.long_keys -= usize::from(self.is_long(0));
        }
        node_bytes(self.is_leaf(), &sums, self.prefix_len(count))
    }

    /// Returns true if a leaf with the first `count` items has many times more bytes of keys than of values.
    pub(crate) fn is_mostly_keys(&self, count: usize) -> bool {
        let Some(last) = count.checked_sub(1) else { return false };
        let sums = &self.items[last].sums;
        let key_bytes = (sums.keys - self.base.keys).saturating_sub(count * self.prefix_len(count));
        let value_bytes = sums.values - self.base.values;
        key_bytes >= (MOSTLY_KEYS_TIMES * value_bytes).max(count * MOSTLY_KEYS_BYTES_MIN)
    }

    /// Returns the largest number of items whose node has at most `bytes`, but at least `least`.
    pub(super) fn fitting(&self, bytes: usize, least: usize) -> usize {
        let mut fits = least.min(self.len());
        let mut over = self.len() + 1;
        while over - fits > 1 {
            let middle = fits + (over - fits) / 2;
            if self.node_bytes(middle) <= bytes { fits = middle } else { over = middle }
        }
        fits
    }

    pub(super) fn weight(&self, count: usize) -> u64 {
        self.items[..count].iter().fold(0, |sum, item| sum.saturating_add(item.weight))
    }

    /// Encodes a node with the first `count` items. The tails of long keys must be written already.
    pub(super) fn encode(&self, tree: u8, level: u8, count: usize) -> Vec<u8> {
        let prefix = if self.is_leaf() || count > 1 {
            let first = usize::from(!self.is_leaf());
            &self.key(first)[..self.prefix_len(count)]
        } else {
            &[]
        };
        encode(tree, level, prefix, count, |index| {
            let key = self.key(index);
            let payload = self.payload(index);
            let stored = self.is_leaf() || index > 0;
            let tail = if stored && self.is_long(index) {
                Some(self.tail(index).expect("the tail of a long key is written before its node"))
            } else {
                None
            };
            NodeCell { key: &key[..inline_head(key.len())], tail, value: payload.bytes, blob: payload.blob }
        })
    }

    /// Removes the first `count` items.
    pub(crate) fn drop_front(&mut self, count: usize) {
        let Some(last) = count.checked_sub(1) else { return };
        self.base = self.items[last].sums;
        let start = self.items.get(count).map_or(self.taken + self.arena.len(), |next| next.at);
        self.arena.drain(..start - self.taken);
        self.taken = start;
        self.items.drain(..count);
    }

    /// Returns how many leading bytes all stored keys of the first `count` items share.
    fn prefix_len(&self, count: usize) -> usize {
        let first = usize::from(!self.is_leaf());
        if count <= first {
            return 0;
        }
        let low = self.key(first);
        let high = self.key(count - 1);
        // Keys are sorted, so the bytes that the first and the last share are common to all. Of a long key the node
        // stores only the head.
        let inline = inline_head(low.len()).min(inline_head(high.len()));
        let shared = shared_len(low, high).min(inline);
        if self.items[count - 1].sums.long_keys > self.base.long_keys {
            shared.min(KEY_HEAD_BYTES)
        } else {
            shared
        }
    }
}

/// Returns how many leading bytes two keys share.
pub(crate) fn shared_len(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// Returns the shortest key that is above `low` and not above `high`.
pub(super) fn separator<'a>(low: &[u8], high: &'a [u8]) -> &'a [u8] {
    &high[..(shared_len(low, high) + 1).min(high.len())]
}

fn inline_head(key_len: usize) -> usize {
    if key_len > KEY_INLINE_MAX { KEY_HEAD_BYTES } else { key_len }
}

fn inline_key_bytes(key_len: usize) -> usize {
    if key_len > KEY_INLINE_MAX { KEY_HEAD_BYTES + BLOB_REF_BYTES } else { key_len }
}
