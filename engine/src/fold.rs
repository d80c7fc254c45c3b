// SPDX-License-Identifier: Apache-2.0
//! The fold: turns a frozen overlay and the due purges into nodes of a new checkpoint.
//!
//! Owns      the position of the fold: the current tree and entry, and the purges that are left.
//! Holds     1. the work is cut into slices by the bytes they write, so a slice never holds more than a few MiB;
//!           2. purges come after the fold of all trees, so that they find the entries to delete; nodes are moved
//!              last.
//! Never     writes to the file itself, publishes, or reports anything as durable.

use std::cell::{Cell, RefCell};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use crate::commit::{CommitMeta, CommitSeq};
use crate::error::Result;
use crate::options::Growth;
use crate::page::{PAGE_BYTES, TreeRoot};
use crate::schema::{AppendKey, TreeKind, Trees};
use crate::shrink::Relocation;
use crate::space::Space;
use crate::tree::{self, Ctx};
use crate::treefile::Source;
use crate::view::Captured;
use crate::writequeue::{BuildSource, Sink, WriteQueue};

/// A slice of the fold ends once it has written this much.
pub(crate) const SLICE_BYTES: u64 = 8 << 20;

/// A slice of a purge ends after this many keys, because most of them may write nothing.
const SLICE_KEYS: usize = 1 << 16;

/// Keys to delete from an append tree without going through the overlay.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PurgeRequest {
    /// All keys below this one.
    Below(AppendKey),
    /// These keys. Missing ones are skipped.
    Keys(Vec<AppendKey>),
}

/// A purge that waits for the checkpoint that contains commit `after`.
#[derive(Clone, Debug)]
pub(crate) struct Purge {
    pub(crate) place: usize,
    /// Shared, so that copying a list of purges is cheap.
    pub(crate) request: Arc<PurgeRequest>,
    pub(crate) after: CommitSeq,
}

/// A checkpoint that is being built.
pub(crate) struct Building {
    pub(crate) frozen: Captured,
    pub(crate) seq: CommitSeq,
    pub(crate) stamp: u64,
    pub(crate) meta: CommitMeta,
    pub(crate) roots: Vec<TreeRoot>,
    /// Purges that are still to do, in this checkpoint or the next. The last one is done first.
    pub(crate) purges: Vec<Purge>,
    /// The number of entries of the store's list that `purges` was made from.
    pub(crate) purges_taken: usize,
    /// A purge was due when the build began.
    pub(crate) purges_due: bool,
    /// The checkpoint has the commits of the one before it. `frozen` is empty, and the store's overlays stay.
    pub(crate) repeats: bool,
    /// By place in the schema. They give this checkpoint as the birth of every node that is written.
    pub(crate) ctxs: Vec<Ctx>,
    pub(crate) source: Source,
    pub(crate) queue: RefCell<WriteQueue>,
    pub(crate) at: FoldAt,
    pub(crate) purge_bytes_left: u64,
    /// When the purges begin, their budget rises to what the fold has written. With a fixed budget, a large purge would
    /// need many checkpoints, and each of them would rewrite the leaves that the writers have touched.
    pub(crate) purge_budget_rises: bool,
    /// The nodes to move out of the tail of the file, and the position of that walk.
    pub(crate) relocation: Option<Relocation>,
}

/// The position of the fold.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum FoldAt {
    /// In the append tree at this place, at this entry of its log.
    Append(usize, usize),
    /// In the ordered tree at this place, after this key.
    Ordered(usize, Option<Bytes>),
    Purges,
    Relocation,
    Done,
}

impl FoldAt {
    /// Returns the start of the tree at `place`, or the step after the last tree.
    pub(crate) fn tree(trees: &Trees, place: usize) -> Self {
        match trees.schema().get(place).map(|tree| tree.kind) {
            Some(TreeKind::Append) => FoldAt::Append(place, 0),
            Some(TreeKind::Ordered) => FoldAt::Ordered(place, None),
            None => FoldAt::Purges,
        }
    }
}

/// What a slice needs to write.
pub(crate) struct Tools<'b> {
    pub(crate) trees: &'b Trees,
    pub(crate) space: &'b mut Space,
    pub(crate) growth: Growth,
}

impl Building {
    pub(crate) fn is_folded(&self) -> bool {
        self.at == FoldAt::Done
    }

    /// Does the next slice. The nodes that it builds are queued.
    pub(crate) fn slice(&mut self, tools: Tools<'_>) -> Result<()> {
        match self.at.clone() {
            FoldAt::Append(place, from) => self.fold_append(tools, place, from),
            FoldAt::Ordered(place, after) => self.fold_ordered(tools, place, after),
            FoldAt::Purges => self.purge(tools),
            FoldAt::Relocation => self.relocate(tools),
            FoldAt::Done => Ok(()),
        }
    }

    fn fold_append(&mut self, tools: Tools<'_>, place: usize, from: usize) -> Result<()> {
        let len = self.frozen.append_lens[place];
        let (output, next) = (Cell::new(0), Cell::new(from));
        let log = self.frozen.overlay.append_log(place);
        let entries = (from..len).map_while(|i| {
            if output.get() >= SLICE_BYTES {
                return None;
            }
            next.set(i + 1);
            let entry = log.entry(i);
            Some((&entry.key, &entry.value))
        });
        let source = BuildSource { source: &self.source, queue: &self.queue };
        let mut sink = sink(tools.space, &self.source, &self.queue, tools.growth, &output);
        self.roots[place] = tree::append(&source, &mut sink, &self.ctxs[place], &self.roots[place], entries)?;
        self.at = if next.get() < len {
            FoldAt::Append(place, next.get())
        } else {
            FoldAt::tree(tools.trees, place + 1)
        };
        Ok(())
    }

    fn fold_ordered(&mut self, tools: Tools<'_>, place: usize, after: Option<Bytes>) -> Result<()> {
        let output = Cell::new(0);
        let last = Cell::new(None);
        let ended = Cell::new(true);
        // The overlay is frozen, so no writer waits for this lock.
        let half = self.frozen.overlay.ordered();
        let from = after.as_ref().map_or(Bound::Unbounded, |key| Bound::Excluded(&key[..]));
        let changes = half.map(place).from(from).map_while(|cell| {
            if output.get() >= SLICE_BYTES {
                ended.set(false);
                return None;
            }
            last.set(Some(cell.key));
            Some((cell.key, cell.value))
        });
        let source = BuildSource { source: &self.source, queue: &self.queue };
        let mut sink = sink(tools.space, &self.source, &self.queue, tools.growth, &output);
        self.roots[place] = tree::merge(&source, &mut sink, &self.ctxs[place], &self.roots[place], changes)?;
        self.at = if ended.get() {
            FoldAt::tree(tools.trees, place + 1)
        } else {
            FoldAt::Ordered(place, last.get().map(Bytes::copy_from_slice))
        };
        Ok(())
    }

    /// Does one slice of the last due purge in the list.
    fn purge(&mut self, tools: Tools<'_>) -> Result<()> {
        if std::mem::take(&mut self.purge_budget_rises) {
            self.purge_bytes_left = self.purge_bytes_left.max(tools.space.taken_pages() * PAGE_BYTES as u64);
        }
        let due = self.purges.iter().rposition(|purge| purge.after <= self.seq);
        let (Some(due), true) = (due, self.purge_bytes_left > 0) else {
            self.at = FoldAt::Relocation;
            return Ok(());
        };
        let Purge { place, request, .. } = &self.purges[due];
        let (place, root) = (*place, self.roots[*place]);
        // All keys are read before the first node is replaced: an extent that this build wrote and freed is reused at
        // once.
        let keys = match &**request {
            PurgeRequest::Keys(keys) => keys[..keys.len().min(SLICE_KEYS)].to_vec(),
            PurgeRequest::Below(bound) => self.first_keys(place, bound)?,
        };
        let (output, done) = (Cell::new(0), Cell::new(0));
        let stop = self.purge_bytes_left.min(SLICE_BYTES);
        let some = keys.iter().map_while(|key| {
            let more = output.get() < stop;
            done.set(done.get() + usize::from(more));
            more.then_some(key)
        });
        let source = BuildSource { source: &self.source, queue: &self.queue };
        let mut sink = sink(tools.space, &self.source, &self.queue, tools.growth, &output);
        self.roots[place] = tree::delete_sorted(&source, &mut sink, &self.ctxs[place], &root, some)?;
        self.purge_bytes_left = self.purge_bytes_left.saturating_sub(output.get());
        let ended = match Arc::make_mut(&mut self.purges[due].request) {
            PurgeRequest::Keys(keys) => {
                keys.drain(..done.get());
                keys.is_empty()
            }
            PurgeRequest::Below(_) => done.get() == keys.len() && keys.len() < SLICE_KEYS,
        };
        if ended {
            self.purges.remove(due);
        }
        Ok(())
    }

    /// Returns the first keys of the append tree at `place` that are below `bound`.
    fn first_keys(&self, place: usize, bound: &AppendKey) -> Result<Vec<AppendKey>> {
        let source = BuildSource { source: &self.source, queue: &self.queue };
        let mut cursor = tree::Cursor::new(source, &self.ctxs[place], &self.roots[place]);
        let mut keys = Vec::new();
        while keys.len() < SLICE_KEYS
            && let Some(entry) = cursor.next()?
            && entry.key() < &bound[..]
        {
            keys.push(*entry.key().first_chunk().expect("an append tree has keys of 16 bytes"));
        }
        Ok(keys)
    }
}

pub(crate) fn sink<'b>(
    space: &'b mut Space,
    source: &'b Source,
    queue: &'b RefCell<WriteQueue>,
    growth: Growth,
    output: &'b Cell<u64>,
) -> Sink<'b> {
    Sink { space, file: source.file(), queue, growth, output, spilled: None }
}

/// Joins the due purges of each tree into two: one with the highest bound, and one with all single keys at or above
/// it, sorted. Purges that are not due stay as they are.
pub(crate) fn join(purges: Vec<Purge>, ready: CommitSeq) -> Vec<Purge> {
    let (due, mut out): (Vec<Purge>, Vec<Purge>) = purges.into_iter().partition(|purge| purge.after <= ready);
    let mut places: Vec<usize> = due.iter().map(|purge| purge.place).collect();
    places.sort_unstable();
    places.dedup();
    for place in places {
        let mut below: Option<AppendKey> = None;
        let mut keys = Vec::new();
        for purge in due.iter().filter(|purge| purge.place == place) {
            match &*purge.request {
                PurgeRequest::Below(bound) => below = below.max(Some(*bound)),
                PurgeRequest::Keys(list) => keys.extend_from_slice(list),
            }
        }
        keys.retain(|key| below.is_none_or(|below| *key >= below));
        keys.sort_unstable();
        keys.dedup();
        if !keys.is_empty() {
            let request = Arc::new(PurgeRequest::Keys(keys));
            out.push(Purge { place, request, after: ready });
        }
        out.extend(below.map(|below| {
            let request = Arc::new(PurgeRequest::Below(below));
            Purge { place, request, after: ready }
        }));
    }
    out
}
