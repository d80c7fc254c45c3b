// SPDX-License-Identifier: Apache-2.0
//! Shows the entries between two keys to a function, a leaf at a time.
//!
//! Holds     a leaf is opened and compared with the bounds once, so an entry costs only the copy of its key.
//! Never     reads a node outside the bounds, or keeps a position: a cursor does.

use std::ops::{Bound, Range};

use super::TreeContext;
use super::extent::read_blob;
use super::read::{Guess, Node, root_of};
use crate::error::Result;
use crate::format::DecodeError;
use crate::format::node::{KEY_INLINE_MAX, PlainLeaf, ValueCell};
use crate::page::{ExtentBytes, Lent, NodePtr, PAGE_BYTES, PageBuf, PageSource, TreeRoot};
use crate::treefile::CallSource;

/// The rest of a short key is copied as this many bytes, which takes two instructions instead of a call.
const SHORT_KEY_BYTES: usize = 32;

/// The lower and the upper bound of some keys.
pub type Bounds<'k> = (Bound<&'k [u8]>, Bound<&'k [u8]>);

/// How a scan walks. By default it shows every entry, from the lowest key on.
#[derive(Clone, Copy, Default, Debug)]
pub struct ScanMode {
    pub is_backward: bool,
    /// The scan may leave out entries of weight zero that were committed up to this stamp.
    pub skips_weightless_until: Option<u64>,
}

/// Calls `see` with each key and value within `bounds`, in order, until it returns false. Returns false if it did.
/// The caller has compared the stamp in `mode` with that of the tree.
#[inline]
pub(crate) fn scan(
    src: &CallSource<'_>,
    ctx: &TreeContext,
    root: &TreeRoot,
    bounds: Bounds<'_>,
    mode: ScanMode,
    mut see: impl FnMut(&[u8], &[u8]) -> Result<bool>,
) -> Result<bool> {
    let Some((ptr, level)) = root_of(ctx, root)? else { return Ok(true) };
    let mut key = [0; KEY_INLINE_MAX + SHORT_KEY_BYTES];
    let mut see_leaf = |leaf: &Node<&[u8]>, indexes: Range<usize>| {
        let indexes = in_order(indexes, mode.is_backward);
        match leaf.layout().plain_leaf(leaf.extent().bytes()) {
            Some(plain) => show_plain(src, ctx, leaf, &plain, indexes, &mut key, &mut see),
            None => show_any(src, ctx, leaf, indexes, &mut see),
        }
    };
    let mut walk = LeafWalk { src, ctx, mode, see_leaf: &mut see_leaf };
    if src.lends() {
        walk.node::<&[u8]>(&ptr, level, ctx.seq, bounds, None)
    } else {
        walk.node::<PageBuf>(&ptr, level, ctx.seq, bounds, None)
    }
}

#[inline]
fn in_order(indexes: Range<usize>, is_backward: bool) -> impl Iterator<Item = usize> + Clone {
    let mirror = indexes.start + indexes.end;
    indexes.map(move |index| if is_backward { mirror - 1 - index } else { index })
}

/// Gets a key and its value, and returns whether the scan goes on.
pub(crate) type SeeEntry<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<bool>;

/// Gets a leaf, and the indexes of its entries within the bounds.
type SeeLeaf<'a> = &'a mut dyn FnMut(&Node<&[u8]>, Range<usize>) -> Result<bool>;

/// It does not depend on the caller's function, so all scans share its code.
struct LeafWalk<'a, 's> {
    src: &'a CallSource<'s>,
    ctx: &'a TreeContext,
    mode: ScanMode,
    see_leaf: SeeLeaf<'a>,
}

impl<'s> LeafWalk<'_, 's> {
    fn node<'b, B>(
        &mut self,
        ptr: &NodePtr,
        level: u8,
        parent_birth: u64,
        (low, high): Bounds<'_>,
        guess: Guess,
    ) -> Result<bool>
    where
        B: ExtentBytes<'b, CallSource<'s>>,
    {
        let src = self.src;
        let ctx = self.ctx;
        let opened = Node::<B>::open_as(src, ctx, ptr, level, parent_birth)?;
        let node = opened.borrowed();
        let Some(below) = level.checked_sub(1) else { return self.leaf(&node, (low, high), guess) };
        let child_at = |bound, edge| match bound {
            Bound::Unbounded => Ok(edge),
            Bound::Included(key) | Bound::Excluded(key) => node.child_index_near(src, ctx, key, guess),
        };
        let first = child_at(low, 0)?;
        let last = child_at(high, node.count() - 1)?;
        let mut children = in_order(first..last + 1, self.mode.is_backward);
        let skips = self.mode.skips_weightless_until.is_some();
        let is_wanted = |ptr: NodePtr| !skips || ptr.weight > 0;
        let mut opened = 0;
        while let Some(index) = children.next() {
            let ptr = node.child(ctx, index)?;
            if !is_wanted(ptr) {
                continue;
            }
            if opened > 0 {
                let later = children
                    .clone()
                    .take(opened)
                    .filter(|later| node.child(ctx, *later).is_ok_and(is_wanted));
                node.read_children_ahead(src, ctx, std::iter::once(index).chain(later), opened);
                // The processor's own prefetch ends with each page.
                if let Some(Ok(next)) = children.clone().next().map(|next| node.child(ctx, next)) {
                    src.prefetch(next.page, 0..usize::from(next.npages.min(2)) * PAGE_BYTES);
                }
            }
            opened += 1;
            let only_in = |edge, bound| if index == edge { bound } else { Bound::Unbounded };
            let bounds = (only_in(first, low), only_in(last, high));
            let guess = match if self.mode.is_backward { bounds.1 } else { bounds.0 } {
                Bound::Included(key) | Bound::Excluded(key) => node.guess_in_child(index, key),
                Bound::Unbounded => None,
            };
            if !self.node::<B>(&ptr, below, node.birth(), bounds, guess)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn leaf(&mut self, leaf: &Node<&[u8]>, (low, high): Bounds<'_>, guess: Guess) -> Result<bool> {
        let gap_at = |bound, past: bool, edge, guess| match bound {
            Bound::Unbounded => Ok(edge),
            Bound::Included(key) | Bound::Excluded(key) => {
                let found = leaf.search_near(self.src, self.ctx, key, 0, guess);
                found.map(|at| at.map_or_else(|gap| gap, |at| at + usize::from(past)))
            }
        };
        let start = gap_at(low, matches!(low, Bound::Excluded(_)), 0, guess)?;
        let end = gap_at(high, matches!(high, Bound::Included(_)), leaf.count(), guess)?;
        (self.see_leaf)(leaf, start..end)
    }
}

#[inline(always)]
fn show_plain(
    src: &CallSource<'_>,
    ctx: &TreeContext,
    leaf: &Node<&[u8]>,
    plain: &PlainLeaf<'_>,
    indexes: impl Iterator<Item = usize>,
    key: &mut [u8; KEY_INLINE_MAX + SHORT_KEY_BYTES],
    see: &mut impl FnMut(&[u8], &[u8]) -> Result<bool>,
) -> Result<bool> {
    let extent = leaf.extent();
    let values_at = leaf.layout().keys_end();
    let bad_entry = |index: usize| {
        extent.fault(ctx, DecodeError::new("ends of an entry", 0, leaf.count() as u64, index as u64))
    };
    let prefix = leaf.layout().prefix(extent.bytes()).map_err(|fault| extent.fault(ctx, fault))?;
    if prefix.len() > KEY_INLINE_MAX {
        return Err(bad_entry(0));
    }
    key[..prefix.len()].copy_from_slice(prefix);
    let is_verified = extent.is_verified(src);
    for index in indexes {
        let Some([key_span, value_span]) = plain.spans(index) else { return Err(bad_entry(index)) };
        let (Some(suffix), Some(value)) =
            (plain.keys.get(key_span.clone()), plain.values.get(value_span.clone()))
        else {
            return Err(bad_entry(index));
        };
        let key_len = prefix.len() + suffix.len();
        match plain.keys[key_span.start..].first_chunk::<SHORT_KEY_BYTES>() {
            Some(short) if suffix.len() <= SHORT_KEY_BYTES => {
                key[prefix.len()..][..SHORT_KEY_BYTES].copy_from_slice(short);
            }
            _ if key_len > KEY_INLINE_MAX => return Err(bad_entry(index)),
            _ => key[prefix.len()..key_len].copy_from_slice(suffix),
        }
        if !is_verified {
            extent.touch(src, ctx, values_at + value_span.start..values_at + value_span.end)?;
        }
        if !see(&key[..key_len], value)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn show_any(
    src: &CallSource<'_>,
    ctx: &TreeContext,
    leaf: &Node<&[u8]>,
    indexes: impl Iterator<Item = usize>,
    see: SeeEntry<'_>,
) -> Result<bool> {
    let mut key = Vec::new();
    for index in indexes {
        leaf.full_key(src, ctx, index, &mut key)?;
        let value = match leaf.value_cell(src, ctx, index)? {
            ValueCell::Inline(span) => Lent::Borrowed(&leaf.extent().bytes()[span]),
            ValueCell::Blob(blob) => Lent::Held(read_blob(src, ctx, &blob, leaf.birth())?),
        };
        if !see(&key, &value)? {
            return Ok(false);
        }
    }
    Ok(true)
}
