// SPDX-License-Identifier: Apache-2.0
//! Cursors: walk all layers of a tree as one sorted sequence, in both directions.
//!
//! Owns      the merge of a transaction's own writes, the active overlay, the frozen one and the tree.
//! Holds     1. a cursor stands in a gap between keys: `next` returns the entry after the gap, `prev` the one before
//!              it, and either moves the gap past it;
//!           2. if several layers have a key, the newest layer decides, and its tombstone hides the others;
//!           3. no lock is held between calls: a bounded number of cells is copied from an ordered overlay at a time,
//!              so a long scan sees keys that are written meanwhile at most once and in order;
//!           4. after its first error a cursor returns only that error, so it cannot skip data.
//! Never     returns an entry whose page a checkpoint could reuse: the cursor holds its view.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use crate::checkpoint::Checkpoint;
use crate::error::{Error, Result};
use crate::overlay::{AppendLog, Direction, MapCursor, MapSource, Overlay, WriteBatch};
use crate::published::{PublishedState, Value};
use crate::schema::{AppendKey, TreeDef, TreeKind};
use crate::tree::{self, CursorEntry, join_into};
use crate::treefile;

/// A bidirectional cursor over one tree of a view, or of a transaction with its own writes.
///
#[doc = include_str!("example_setup.md")]
/// let mut cursor = db.view().cursor(&TREE);
/// cursor.seek(b"s");
/// assert_eq!(cursor.next()?.map(|(key, _)| key), Some(&b"sky"[..]));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Cursor<'t> {
    /// The newest layer is first.
    layers: Vec<LayerCursor<'t>>,
    gap: CursorGap,
    direction: Option<Direction>,
    key: Vec<u8>,
    value: Option<Value>,
    failed: Option<Error>,
    form: ValueForm,
    /// Keeps alive the overlays and the checkpoint that the layers read.
    view: Arc<PublishedState>,
}

/// How a cursor returns a compressed value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ValueForm {
    Plain,
    Stored,
}

impl Cursor<'_> {
    /// Lets the cursor return compressed values as they are stored. [`plain_len`](crate::plain_len) tells
    /// them from plain ones.
    #[must_use]
    pub fn without_decoding(self) -> Self {
        Self { form: ValueForm::Stored, ..self }
    }
}

/// The position of the cursor: at an end, or next to `Cursor::key`.
#[derive(Clone, Copy)]
enum CursorGap {
    Start,
    /// Just before the key, or before its place if it is missing.
    Before,
    /// Just after the key.
    After,
    End,
}

impl CursorGap {
    /// Returns where a walk in `direction` starts from here; `None` if no entry can follow.
    fn bound(self, key: &[u8], direction: Direction) -> Option<Bound<&[u8]>> {
        match (self, direction) {
            (CursorGap::Start, Direction::Forward) | (CursorGap::End, Direction::Back) => {
                Some(Bound::Unbounded)
            }
            (CursorGap::Start, Direction::Back) | (CursorGap::End, Direction::Forward) => None,
            (CursorGap::Before, Direction::Forward) | (CursorGap::After, Direction::Back) => {
                Some(Bound::Included(key))
            }
            (CursorGap::After, Direction::Forward) | (CursorGap::Before, Direction::Back) => {
                Some(Bound::Excluded(key))
            }
        }
    }
}

impl<'t> Cursor<'t> {
    /// Returns a cursor at the start of `tree`. It also sees `own`, the uncommitted writes of a transaction.
    pub(crate) fn over(view: Arc<PublishedState>, tree: &TreeDef, own: Option<&'t WriteBatch>) -> Self {
        let tree_index = view.trees.index_of(tree);
        let mut layers = Vec::with_capacity(4);
        match tree.kind {
            TreeKind::Append => {
                layers.extend(
                    own.map(|batch| LayerCursor::OwnAppend { entries: &batch.append[tree_index], at: 0 }),
                );
                let filled = view.overlays().filter(|layer| layer.append_lens[tree_index] > 0);
                layers.extend(filled.map(|layer| LayerCursor::Append {
                    overlay: Arc::clone(&layer.overlay),
                    tree_index,
                    len: layer.append_lens[tree_index],
                    at: 0,
                }));
            }
            TreeKind::Ordered => {
                let own = own.map(|batch| MapSource::Own(&batch.ordered[tree_index]));
                let shared =
                    view.overlays().map(|layer| MapSource::Shared(Arc::clone(&layer.overlay), tree_index));
                layers.extend(
                    own.into_iter()
                        .chain(shared)
                        .map(|source| LayerCursor::Ordered(MapCursor::new(source, Bound::Unbounded))),
                );
            }
        }
        layers.push(LayerCursor::Tree(Box::new(TreeLayer::new(
            view.checkpoint.cursor(tree_index),
            tree_index,
        ))));
        Self {
            layers,
            gap: CursorGap::Start,
            direction: None,
            key: Vec::new(),
            value: None,
            failed: None,
            form: ValueForm::Plain,
            view,
        }
    }

    /// Moves to the gap before the first entry at or after `key`.
    pub fn seek(&mut self, key: &[u8]) {
        self.settle_at(key, CursorGap::Before);
    }

    /// Moves to the gap after `key`, even if the key is missing.
    pub fn seek_after(&mut self, key: &[u8]) {
        self.settle_at(key, CursorGap::After);
    }

    /// Moves to the gap before the first entry.
    pub fn seek_start(&mut self) {
        self.settle(CursorGap::Start);
    }

    /// Moves to the gap after the last entry.
    pub fn seek_end(&mut self) {
        self.settle(CursorGap::End);
    }

    fn settle_at(&mut self, key: &[u8], gap: CursorGap) {
        self.key.clear();
        self.key.extend_from_slice(key);
        self.settle(gap);
    }

    fn settle(&mut self, gap: CursorGap) {
        self.gap = gap;
        self.direction = None;
    }

    /// Returns the entry after the cursor and moves past it.
    #[expect(clippy::should_implement_trait, reason = "lends from the cursor, which an Iterator cannot")]
    pub fn next(&mut self) -> Result<Option<(&[u8], &Value)>> {
        self.step(Direction::Forward)
    }

    /// Returns the entry before the cursor and moves before it.
    pub fn prev(&mut self) -> Result<Option<(&[u8], &Value)>> {
        self.step(Direction::Back)
    }

    fn step(&mut self, direction: Direction) -> Result<Option<(&[u8], &Value)>> {
        if let Some(failed) = &self.failed {
            return Err(failed.clone());
        }
        match self.advance(direction) {
            Ok(true) => Ok(self.value.as_ref().map(|value| (&self.key[..], value))),
            Ok(false) => Ok(None),
            Err(error) => {
                self.failed = Some(error.clone());
                Err(error)
            }
        }
    }

    /// Moves to the nearest live entry in `direction` and stores it in `key` and `value`.
    fn advance(&mut self, direction: Direction) -> Result<bool> {
        if self.direction != Some(direction) {
            let Some(bound) = self.gap.bound(&self.key, direction) else { return Ok(false) };
            for layer in &mut self.layers {
                layer.seek(bound, direction)?;
            }
            self.direction = Some(direction);
        }
        loop {
            let Some(nearest) = self.nearest(direction)? else {
                self.settle(match direction {
                    Direction::Forward => CursorGap::End,
                    Direction::Back => CursorGap::Start,
                });
                return Ok(false);
            };
            self.layers[nearest].take(&self.view.checkpoint, self.form, &mut self.key, &mut self.value)?;
            for (i, layer) in self.layers.iter_mut().enumerate() {
                if i == nearest || layer.head_key()?.is_some_and(|key| key == self.key) {
                    layer.pass(direction);
                }
            }
            self.gap = match direction {
                Direction::Forward => CursorGap::After,
                Direction::Back => CursorGap::Before,
            };
            if self.value.is_some() {
                return Ok(true);
            }
        }
    }

    /// Returns the layer whose head comes first in `direction`; among equal keys the newest layer.
    fn nearest(&mut self, direction: Direction) -> Result<Option<usize>> {
        let mut nearest: Option<(usize, &[u8])> = None;
        for (i, layer) in self.layers.iter_mut().enumerate() {
            let Some(key) = layer.head_key()? else { continue };
            let closer = nearest.is_none_or(|(_, best)| match direction {
                Direction::Forward => key < best,
                Direction::Back => key > best,
            });
            if closer {
                nearest = Some((i, key));
            }
        }
        Ok(nearest.map(|(i, _)| i))
    }
}

/// The entries of one layer in the cursor's direction. Its head is the next entry.
enum LayerCursor<'t> {
    OwnAppend { entries: &'t [(AppendKey, Bytes)], at: usize },
    Append { overlay: Arc<Overlay>, tree_index: usize, len: usize, at: usize },
    Ordered(MapCursor<'t>),
    Tree(Box<TreeLayer>),
}

/// Returns the position to start at. A position before the first or after the last entry is `len` or more.
fn start_at(
    bound: Bound<&[u8]>,
    direction: Direction,
    len: usize,
    rank: impl Fn(&[u8], bool) -> usize,
) -> usize {
    match (direction, bound) {
        (Direction::Forward, Bound::Unbounded) => 0,
        (Direction::Forward, Bound::Included(key)) => rank(key, false),
        (Direction::Forward, Bound::Excluded(key)) => rank(key, true),
        (Direction::Back, Bound::Unbounded) => len.wrapping_sub(1),
        (Direction::Back, Bound::Included(key)) => rank(key, true).wrapping_sub(1),
        (Direction::Back, Bound::Excluded(key)) => rank(key, false).wrapping_sub(1),
    }
}

fn log_rank(log: &AppendLog, len: usize, key: &[u8], past: bool) -> usize {
    let rank = log.rank(len, key);
    rank + usize::from(past && rank < len && log.entry(rank).key.as_slice() == key)
}

impl LayerCursor<'_> {
    fn seek(&mut self, bound: Bound<&[u8]>, direction: Direction) -> Result<()> {
        match self {
            LayerCursor::OwnAppend { entries, at } => {
                *at = start_at(bound, direction, entries.len(), |key, past| {
                    entries.partition_point(|(k, _)| if past { &k[..] <= key } else { &k[..] < key })
                });
            }
            LayerCursor::Append { overlay, tree_index, len, at } => {
                let log = overlay.append_log(*tree_index);
                *at = start_at(bound, direction, *len, |key, past| log_rank(log, *len, key, past));
            }
            LayerCursor::Ordered(copied) => copied.seek(bound, direction),
            LayerCursor::Tree(tree) => tree.seek(bound, direction)?,
        }
        Ok(())
    }

    fn head_key(&mut self) -> Result<Option<&[u8]>> {
        Ok(match self {
            LayerCursor::OwnAppend { entries, at } => entries.get(*at).map(|(key, _)| &key[..]),
            LayerCursor::Append { overlay, tree_index, len, at } => {
                (*at < *len).then(|| &overlay.append_log(*tree_index).entry(*at).key[..])
            }
            LayerCursor::Ordered(copied) => copied.head().map(|cell| cell.key),
            LayerCursor::Tree(tree) => tree.head()?.map(|entry| entry.key()),
        })
    }

    /// Copies the head, which must exist. The value is `None` for a tombstone.
    fn take(
        &mut self,
        checkpoint: &Arc<Checkpoint>,
        form: ValueForm,
        to: &mut Vec<u8>,
        value: &mut Option<Value>,
    ) -> Result<()> {
        let (key, held) = match self {
            LayerCursor::OwnAppend { entries, at } => {
                let (key, held) = &entries[*at];
                (&key[..], Some(held.clone()))
            }
            LayerCursor::Append { overlay, tree_index, at, .. } => {
                let entry = overlay.append_log(*tree_index).entry(*at);
                (&entry.key[..], Some(entry.value.clone()))
            }
            LayerCursor::Ordered(copied) => {
                let cell = copied.head().expect("there is a head");
                (cell.key, cell.value.map(Bytes::copy_from_slice))
            }
            LayerCursor::Tree(tree) => {
                let tree_index = tree.tree_index;
                let entry = tree.head()?.expect("there is a head");
                match value.as_mut().and_then(|value| value.of_tree(checkpoint)) {
                    Some(buffer) => entry.value_into(buffer)?,
                    None => *value = Some(Value::from_tree(entry.value()?, checkpoint)),
                }
                if form == ValueForm::Plain
                    && let Some(frame) = value.as_deref()
                    && checkpoint.is_compressed(tree_index, frame)
                {
                    *value = Some(Value::decode(checkpoint, entry.key(), frame)?);
                }
                join_into(to, entry.key(), &[]);
                return Ok(());
            }
        };
        join_into(to, key, &[]);
        *value = held.map(Value::from);
        Ok(())
    }

    fn pass(&mut self, direction: Direction) {
        match self {
            LayerCursor::OwnAppend { at, .. } | LayerCursor::Append { at, .. } => {
                *at = match direction {
                    Direction::Forward => *at + 1,
                    Direction::Back => at.wrapping_sub(1),
                };
            }
            LayerCursor::Ordered(copied) => _ = copied.pass(),
            LayerCursor::Tree(tree) => tree.passed = true,
        }
    }
}

/// The tree of the view's checkpoint, as a layer.
struct TreeLayer {
    cursor: tree::Cursor<treefile::FileSource>,
    tree_index: usize,
    direction: Direction,
    /// The entry under the cursor was taken, so the next look must move first.
    passed: bool,
}

impl TreeLayer {
    fn new(cursor: tree::Cursor<treefile::FileSource>, tree_index: usize) -> Self {
        Self { cursor, tree_index, direction: Direction::Forward, passed: false }
    }

    /// Moves to the first entry in `direction`, starting at `bound`.
    fn seek(&mut self, bound: Bound<&[u8]>, direction: Direction) -> Result<()> {
        self.direction = direction;
        self.passed = true;
        match bound {
            Bound::Unbounded if direction == Direction::Forward => self.cursor.seek_first(),
            Bound::Unbounded => self.cursor.seek_last(),
            Bound::Included(key) | Bound::Excluded(key) => {
                self.cursor.seek(key)?;
                let past = matches!(bound, Bound::Excluded(_)) == (direction == Direction::Forward);
                if past && self.cursor.next()?.is_some_and(|entry| entry.key() != key) {
                    self.cursor.prev()?;
                }
                Ok(())
            }
        }
    }

    fn head(&mut self) -> Result<Option<CursorEntry<'_, treefile::FileSource>>> {
        if self.passed {
            self.passed = false;
            match self.direction {
                Direction::Forward => self.cursor.next()?,
                Direction::Back => self.cursor.prev()?,
            };
        }
        Ok(self.cursor.current())
    }
}
