// SPDX-License-Identifier: Apache-2.0
//! Cursors: walk the entries in key order, in both directions.
//!
//! Owns      the path from the root to one leaf, and the key of the last returned entry.
//! Holds     1. a cursor stands between two entries: `next` returns the one after it and steps over it, `prev` the
//!              one before it. So `prev` right after `next` returns the same entry again;
//!           2. after an error every further call returns that error, so no entry is skipped silently.
//! Never     copies a value. Allocates nothing once its key buffer has the size of the longest key.

use std::iter::successors;

use super::TreeContext;
use super::read::{Node, ValueRef, open_root};
use crate::error::Error;
use crate::format::DecodeError;
use crate::format::node::ValueCell;
use crate::page::{PageSource, TreeRoot};

/// A position in a tree. It begins before the first entry.
pub struct Cursor<S> {
    src: S,
    ctx: TreeContext,
    root: TreeRoot,
    /// From the root to a leaf. Empty before the first step, and in an empty tree.
    path: Vec<PathStep>,
    key: Vec<u8>,
    /// The index of the last returned entry in the leaf at the end of `path`.
    current: Option<usize>,
    /// How often the cursor has moved to a neighbouring leaf since its last seek.
    leaves_passed: usize,
    failed: Option<Error>,
}

struct PathStep {
    node: Node,
    /// In a branch: the child that the path continues with. In a leaf: the number of entries before the cursor.
    index: usize,
}

/// The last entry that a cursor returned.
pub struct CursorEntry<'c, S> {
    cursor: &'c Cursor<S>,
    index: usize,
}

impl<'c, S: PageSource> CursorEntry<'c, S> {
    pub fn key(&self) -> &'c [u8] {
        &self.cursor.key
    }

    /// Returns the value. A large one is read from its blob now.
    ///
    /// # Errors
    /// As [`get`](super::get).
    pub fn value(&self) -> Result<ValueRef, Error> {
        self.cursor.leaf()?.value(&self.cursor.src, &self.cursor.ctx, self.index)
    }

    /// Does the same as [`CursorEntry::value`], but writes into `out`. This is cheap if `out` already holds a value of
    /// the same leaf.
    ///
    /// # Errors
    /// As [`get`](super::get).
    pub(crate) fn value_into(&self, out: &mut ValueRef) -> Result<(), Error> {
        self.cursor.leaf()?.value_into(&self.cursor.src, &self.cursor.ctx, self.index, out)
    }

    /// Returns the value if the leaf holds it, and `None` if a blob does.
    ///
    /// # Errors
    /// As [`get`](super::get).
    pub fn inline(&self) -> Result<Option<&'c [u8]>, Error> {
        let node = self.cursor.leaf()?;
        match node.value_cell(&self.cursor.src, &self.cursor.ctx, self.index)? {
            ValueCell::Inline(span) => Ok(Some(&node.extent().bytes()[span])),
            ValueCell::Blob(_) => Ok(None),
        }
    }

    /// Returns the number of bytes in the value. Reads no blob.
    ///
    /// # Errors
    /// As [`get`](super::get).
    pub fn value_len(&self) -> Result<usize, Error> {
        match self.cursor.leaf()?.value_cell(&self.cursor.src, &self.cursor.ctx, self.index)? {
            ValueCell::Inline(span) => Ok(span.len()),
            ValueCell::Blob(blob) => Ok(blob.len as usize),
        }
    }
}

impl<S: PageSource> Cursor<S> {
    pub fn new(src: S, ctx: &TreeContext, root: &TreeRoot) -> Cursor<S> {
        let ctx = ctx.clone();
        Cursor {
            src,
            ctx,
            root: *root,
            path: Vec::new(),
            key: Vec::new(),
            current: None,
            leaves_passed: 0,
            failed: None,
        }
    }

    /// Moves to just before the first entry whose key is not below `key`.
    ///
    /// # Errors
    /// As [`get`](super::get).
    pub fn seek(&mut self, key: &[u8]) -> Result<(), Error> {
        self.guarded(|cursor| {
            cursor.descend(
                |node, src, ctx| node.child_index(src, ctx, key),
                |node, src, ctx| Ok(node.search(src, ctx, key, 0)?.unwrap_or_else(|index| index)),
            )
        })
    }

    /// Moves before the first entry.
    ///
    /// # Errors
    /// As [`get`](super::get).
    pub fn seek_first(&mut self) -> Result<(), Error> {
        self.guarded(|cursor| cursor.descend(|_, _, _| Ok(0), |_, _, _| Ok(0)))
    }

    /// Moves after the last entry.
    ///
    /// # Errors
    /// As [`get`](super::get).
    pub fn seek_last(&mut self) -> Result<(), Error> {
        self.guarded(|cursor| {
            cursor.descend(|node, _, _| Ok(node.count() - 1), |node, _, _| Ok(node.count()))
        })
    }

    /// Returns the entry after the cursor and moves past it. `None` at the end.
    ///
    /// # Errors
    /// As [`get`](super::get).
    #[expect(clippy::should_implement_trait, reason = "it lends, and it can fail")]
    pub fn next(&mut self) -> Result<Option<CursorEntry<'_, S>>, Error> {
        self.guarded(Cursor::step_forward)?;
        Ok(self.current())
    }

    /// Returns the entry before the cursor and moves before it. `None` at the start.
    ///
    /// # Errors
    /// As [`get`](super::get).
    pub fn prev(&mut self) -> Result<Option<CursorEntry<'_, S>>, Error> {
        self.guarded(Cursor::step_back)?;
        Ok(self.current())
    }

    /// Returns the result of the last `next` or `prev`, until the cursor moves again.
    pub fn current(&self) -> Option<CursorEntry<'_, S>> {
        self.current.map(|index| CursorEntry { cursor: self, index })
    }

    fn guarded(&mut self, step: impl FnOnce(&mut Self) -> Result<(), Error>) -> Result<(), Error> {
        self.current = None;
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        step(self).inspect_err(|error| self.failed = Some(error.clone()))
    }

    fn leaf(&self) -> Result<&Node, Error> {
        match self.path.last() {
            Some(step) => Ok(&step.node),
            None => Err(self
                .ctx
                .corrupt(crate::page::PageId::new(0), DecodeError::new("cursor without a path", 0, 1, 0))),
        }
    }

    fn descend(
        &mut self,
        child: impl Fn(&Node, &S, &TreeContext) -> Result<usize, Error>,
        locate: impl Fn(&Node, &S, &TreeContext) -> Result<usize, Error>,
    ) -> Result<(), Error> {
        self.path.clear();
        self.leaves_passed = 0;
        let Some((mut node, mut level)) = open_root(&self.src, &self.ctx, &self.root)? else { return Ok(()) };
        while level > 0 {
            level -= 1;
            let index = child(&node, &self.src, &self.ctx)?;
            let ptr = node.child(&self.ctx, index)?;
            let below = Node::open(&self.src, &self.ctx, &ptr, level, node.birth())?;
            self.path.push(PathStep { node, index });
            node = below;
        }
        let index = locate(&node, &self.src, &self.ctx)?;
        self.path.push(PathStep { node, index });
        Ok(())
    }

    fn step_forward(&mut self) -> Result<(), Error> {
        if self.path.is_empty() {
            self.descend(|_, _, _| Ok(0), |_, _, _| Ok(0))?;
        }
        if self.path.last().is_some_and(|leaf| leaf.index == leaf.node.count())
            && !self.next_leaf(|node, index| (index + 1 < node.count()).then_some(index + 1), |_| 0)?
        {
            return Ok(());
        }
        let Some(leaf) = self.path.last_mut() else { return Ok(()) };
        leaf.node.full_key(&self.src, &self.ctx, leaf.index, &mut self.key)?;
        self.current = Some(leaf.index);
        leaf.index += 1;
        Ok(())
    }

    fn step_back(&mut self) -> Result<(), Error> {
        if self.path.last().is_none_or(|leaf| leaf.index == 0)
            && !self.next_leaf(|_, index| index.checked_sub(1), |node| node.count())?
        {
            return Ok(());
        }
        let Some(leaf) = self.path.last_mut() else { return Ok(()) };
        let Some(index) = leaf.index.checked_sub(1) else { return Ok(()) };
        leaf.node.full_key(&self.src, &self.ctx, index, &mut self.key)?;
        self.current = Some(index);
        leaf.index = index;
        Ok(())
    }

    /// Moves to the neighbouring leaf. Without one, returns `false` and does not move.
    fn next_leaf(
        &mut self,
        sideways: impl Fn(&Node, usize) -> Option<usize>,
        enter: impl Fn(&Node) -> usize,
    ) -> Result<bool, Error> {
        let Some(above) = self.path.len().checked_sub(1) else { return Ok(false) };
        let mut steps = self.path[..above].iter().enumerate().rev();
        let turn = steps.find_map(|(depth, step)| Some((depth, sideways(&step.node, step.index)?)));
        let Some((depth, index)) = turn else { return Ok(false) };
        self.path.truncate(depth + 1);
        self.path[depth].index = index;
        loop {
            let Some(step) = self.path.last() else { return Ok(false) };
            let Some(level) = step.node.level().checked_sub(1) else { return Ok(true) };
            if level == 0 {
                let children = successors(Some(step.index), |index| sideways(&step.node, *index));
                step.node.read_children_ahead(&self.src, &self.ctx, children, self.leaves_passed);
                self.leaves_passed += 1;
            }
            let ptr = step.node.child(&self.ctx, step.index)?;
            let node = Node::open(&self.src, &self.ctx, &ptr, level, step.node.birth())?;
            if level == 0 {
                node.extent().probe(&self.src);
            }
            // `enter` returns 0 or the count. In a branch the count stands for the last child; in a leaf it is the
            // position after the last entry.
            let index = if level > 0 { enter(&node).min(node.count() - 1) } else { enter(&node) };
            self.path.push(PathStep { node, index });
        }
    }
}
