// SPDX-License-Identifier: Apache-2.0
//! Reads all that a corrupt tree still has.
//!
//! Owns      the walk around corruption, and the use of leaves that no branch reaches any more.
//! Holds     1. each key of the tree is either returned with its verified value, or lies in a reported range;
//!           2. leaves replace a corrupt branch without a report only if their weights add up to that of the branch.
//! Never     finds those leaves: the caller knows the file.

use super::TreeContext;
use super::read::Node;
use crate::error::{Error, Result};
use crate::page::{NodePtr, PageSource, TreeRoot};

/// The keys from the first up to the second, or to the end of the tree.
pub(crate) type KeySpan<'k> = (&'k [u8], Option<&'k [u8]>);

/// What a walk finds, in the order of the keys.
pub(crate) enum StoredPart<'f> {
    Entry(&'f [u8], &'f [u8]),
    Hidden(KeySpan<'f>),
}

pub(crate) struct TreeSalvage<'s, S> {
    pub(crate) src: &'s S,
    pub(crate) ctx: &'s TreeContext,
    pub(crate) wanted: KeySpan<'s>,
    /// Returns every leaf of this tree whose first page is intact.
    pub(crate) all_leaves: &'s dyn Fn() -> Result<Vec<NodePtr>>,
    pub(crate) each: &'s mut dyn FnMut(StoredPart<'_>) -> Result<()>,
}

/// A leaf below a corrupt branch.
struct OrphanLeaf {
    first_key: Vec<u8>,
    ptr: NodePtr,
}

impl<S: PageSource> TreeSalvage<'_, S> {
    pub(crate) fn walk(&mut self, root: &TreeRoot) -> Result<()> {
        let Some(ptr) = &root.ptr else { return Ok(()) };
        self.node(ptr, root.height.saturating_sub(1), (&[], None))
    }

    fn node(&mut self, ptr: &NodePtr, level: u8, span: KeySpan<'_>) -> Result<()> {
        if overlap(span, self.wanted).is_none() {
            return Ok(());
        }
        let Some((node, keys)) = unless_damaged(self.open(ptr, level))? else {
            return if level == 0 { self.hide(span) } else { self.orphans(ptr.weight, span) };
        };
        if level == 0 {
            return self.leaf(&node, &keys);
        }
        for (index, key) in keys.iter().enumerate() {
            let low = if index == 0 { span.0 } else { key };
            let high = keys.get(index + 1).map(Vec::as_slice).or(span.1);
            self.node(&node.child(self.ctx, index)?, level - 1, (low, high))?;
        }
        Ok(())
    }

    fn open(&self, ptr: &NodePtr, level: u8) -> Result<(Node, Vec<Vec<u8>>)> {
        let node = Node::open(self.src, self.ctx, ptr, level, self.ctx.seq)?;
        let mut keys = vec![Vec::new(); node.count()];
        for (index, key) in keys.iter_mut().enumerate() {
            node.full_key(self.src, self.ctx, index, key)?;
        }
        Ok((node, keys))
    }

    fn leaf(&mut self, node: &Node, keys: &[Vec<u8>]) -> Result<()> {
        let wanted = self.wanted;
        for (index, key) in keys.iter().enumerate().filter(|(_, key)| contains(wanted, key)) {
            match unless_damaged(node.value(self.src, self.ctx, index))? {
                Some(value) => (self.each)(StoredPart::Entry(key, &value))?,
                None => self.hide((key, Some(&key_after(key))))?,
            }
        }
        Ok(())
    }

    /// Reads the leaves of a corrupt branch.
    fn orphans(&mut self, branch_weight: u64, span: KeySpan<'_>) -> Result<()> {
        let mut leaves = Vec::new();
        for ptr in (self.all_leaves)()? {
            let orphan = unless_damaged(self.weigh(ptr))?;
            leaves.extend(orphan.filter(|leaf| contains(span, &leaf.first_key)));
        }
        leaves.sort_by(|a, b| a.first_key.cmp(&b.first_key));
        let is_complete = leaves.iter().map(|leaf| leaf.ptr.weight).sum::<u64>() == branch_weight;
        let mut low = span.0.to_vec();
        for leaf in &leaves {
            if !is_complete {
                self.hide((&low, Some(&leaf.first_key)))?;
            }
            let (node, keys) = self.open(&leaf.ptr, 0)?;
            self.leaf(&node, &keys)?;
            low = keys.last().map_or(low, |last| key_after(last));
        }
        if is_complete { Ok(()) } else { self.hide((&low, span.1)) }
    }

    fn weigh(&self, ptr: NodePtr) -> Result<OrphanLeaf> {
        let (node, keys) = self.open(&ptr, 0)?;
        let mut weight = 0;
        for (index, key) in keys.iter().enumerate() {
            let value = unless_damaged(node.value(self.src, self.ctx, index))?;
            weight += value.map_or(0, |value| self.ctx.weigh(key, &value));
        }
        Ok(OrphanLeaf {
            first_key: keys.into_iter().next().unwrap_or_default(),
            ptr: NodePtr { weight, ..ptr },
        })
    }

    fn hide(&mut self, span: KeySpan<'_>) -> Result<()> {
        overlap(span, self.wanted).map_or(Ok(()), |span| (self.each)(StoredPart::Hidden(span)))
    }
}

/// Returns `None` for wrong bytes, and for a page that the disk cannot read.
pub(crate) fn unless_damaged<T>(read: Result<T>) -> Result<Option<T>> {
    match read {
        Err(Error::Corrupt(_) | Error::Io(_)) => Ok(None),
        read => read.map(Some),
    }
}

pub(crate) fn key_after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

fn contains((low, high): KeySpan<'_>, key: &[u8]) -> bool {
    low <= key && high.is_none_or(|high| key < high)
}

fn overlap<'k>(a: KeySpan<'k>, b: KeySpan<'k>) -> Option<KeySpan<'k>> {
    let span = (a.0.max(b.0), a.1.into_iter().chain(b.1).min());
    contains(span, span.0).then_some(span)
}
