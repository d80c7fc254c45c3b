// SPDX-License-Identifier: Apache-2.0
//! Shows the entries between two keys to a function, a leaf at a time.
//!
//! Holds     a leaf is opened and compared with the bounds once, so an entry costs only the copy of its key.
//! Never     reads a node outside the bounds, or keeps a position: a cursor does.

use std::ops::{Bound, Range};

use super::TreeContext;
use super::read::{Node, open_root};
use crate::error::Result;
use crate::page::{NodePtr, PageSource, TreeRoot};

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
pub(crate) fn scan<S: PageSource>(
    src: &S,
    ctx: &TreeContext,
    root: &TreeRoot,
    bounds: Bounds<'_>,
    mode: ScanMode,
    see: impl FnMut(&[u8], &[u8]) -> Result<bool>,
) -> Result<bool> {
    let Some((node, _)) = open_root(src, ctx, root)? else { return Ok(true) };
    LeafScan { src, ctx, mode, key: Vec::new(), see }.node(&node, bounds)
}

struct LeafScan<'a, S, F> {
    src: &'a S,
    ctx: &'a TreeContext,
    mode: ScanMode,
    key: Vec<u8>,
    see: F,
}

impl<S: PageSource, F: FnMut(&[u8], &[u8]) -> Result<bool>> LeafScan<'_, S, F> {
    fn in_order(&self, indexes: Range<usize>) -> impl Iterator<Item = usize> + Clone + use<S, F> {
        let is_backward = self.mode.is_backward;
        let mirror = indexes.start + indexes.end;
        indexes.map(move |index| if is_backward { mirror - 1 - index } else { index })
    }

    fn node(&mut self, node: &Node, (low, high): Bounds<'_>) -> Result<bool> {
        let Some(below) = node.level().checked_sub(1) else { return self.leaf(node, (low, high)) };
        let src = self.src;
        let ctx = self.ctx;
        let child_at = |bound, edge| match bound {
            Bound::Unbounded => Ok(edge),
            Bound::Included(key) | Bound::Excluded(key) => node.child_index(src, ctx, key),
        };
        let first = child_at(low, 0)?;
        let last = child_at(high, node.count() - 1)?;
        let mut children = self.in_order(first..last + 1);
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
            }
            opened += 1;
            let child = Node::open(src, ctx, &ptr, below, node.birth())?;
            let only_in = |edge, bound| if index == edge { bound } else { Bound::Unbounded };
            if !self.node(&child, (only_in(first, low), only_in(last, high)))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn leaf(&mut self, leaf: &Node, (low, high): Bounds<'_>) -> Result<bool> {
        let src = self.src;
        let ctx = self.ctx;
        let gap_at = |bound, past: bool, edge| match bound {
            Bound::Unbounded => Ok(edge),
            Bound::Included(key) | Bound::Excluded(key) => {
                leaf.search(src, ctx, key, 0).map(|at| at.map_or_else(|gap| gap, |at| at + usize::from(past)))
            }
        };
        let start = gap_at(low, matches!(low, Bound::Excluded(_)), 0)?;
        let end = gap_at(high, matches!(high, Bound::Included(_)), leaf.count())?;

        let extent = leaf.extent();
        let layout = leaf.layout();
        let bytes = extent.bytes();
        let fault = |fault| extent.fault(ctx, fault);
        let prefix = layout.prefix(bytes).map_err(fault)?;
        let keys = layout.keys(bytes).map_err(fault)?;
        self.key.clear();
        self.key.extend_from_slice(prefix);
        for index in self.in_order(start..end) {
            let cell = keys.get(index).map_err(fault)?;
            let blob;
            let value = if cell.tail.is_some() || layout.has_blobs() {
                leaf.full_key(src, ctx, index, &mut self.key)?;
                blob = leaf.value(src, ctx, index)?;
                &blob
            } else {
                self.key.truncate(prefix.len());
                self.key.extend_from_slice(cell.suffix);
                let span = layout.value_span(bytes, index).map_err(fault)?;
                extent.touch(src, ctx, span.clone())?;
                &bytes[span]
            };
            if !(self.see)(&self.key, value)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
