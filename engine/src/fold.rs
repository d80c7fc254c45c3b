// SPDX-License-Identifier: Apache-2.0
//! The fold: turns a frozen overlay and the due purges into nodes of a new checkpoint.
//!
//! Owns      the position of the fold: the current tree and entry, the purges that are left, and the nodes to move.
//! Holds     1. the work is cut into slices by the bytes they write, so a slice never holds more than a few MiB;
//!           2. purges come after the fold of all trees, so that they find the entries to delete. The dictionaries
//!              follow, because a purge may end their use. Nodes are moved last.
//! Never     writes to the file itself, publishes, or reports anything as durable.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;

use crate::checkpoint::Checkpoint;
use crate::commit::{CommitMeta, CommitSeq};
use crate::compression::recode::Recoding;
use crate::compression::selection::ValueSelection;
use crate::compression::{CompressionBuild, Compressor};
use crate::dictionaries::DICTIONARIES_MAX;
use crate::error::Result;
use crate::options::{Growth, Options};
use crate::page::{PAGE_BYTES, PageId, PageSink, TreeRoot};
use crate::published::OverlayView;
use crate::schema::{AppendKey, COMPRESSED_TREE, ResolvedSchema, TreeKind};
use crate::space::SpaceMap;
use crate::tree::{self, DroppedValues, FileTail, TreeContext};
use crate::treefile::FileSource;
use crate::writequeue::{BuildSource, QueueSink, WriteQueue};

/// A slice of the fold ends once it has written this much.
const SLICE_BYTES: u64 = 8 << 20;

/// A slice also ends once it has compressed this many plain bytes, because it may write few for them.
const SLICE_PLAIN_BYTES: u64 = 4 << 20;

/// Compressing this many bytes counts as much in a step's budget as writing one.
const PLAIN_BYTES_PER_WRITTEN: u64 = 8;

/// A slice of a purge also ends once it has replaced as much as its step may do, or this much if that is more. Each
/// slice writes the branches above it again.
const SLICE_REPLACED_BYTES_MIN: u64 = 4 << 20;

/// A slice of a purge ends after this many keys, because most of them may write nothing.
const SLICE_KEYS: usize = 1 << 16;

/// The number of pages after which a slice of a walk ends.
const SLICE_PAGES_READ: u64 = 4096;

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
pub(crate) struct PendingPurge {
    pub(crate) tree_index: usize,
    /// Shared, so that copying a list of purges is cheap.
    pub(crate) request: Arc<PurgeRequest>,
    pub(crate) after: CommitSeq,
}

/// A checkpoint that is being built.
pub(crate) struct CheckpointBuild {
    pub(crate) frozen: OverlayView,
    pub(crate) seq: CommitSeq,
    pub(crate) stamp: u64,
    pub(crate) meta: CommitMeta,
    pub(crate) roots: Vec<TreeRoot>,
    /// Purges that are still to do, in this checkpoint or the next. The last one is done first.
    pub(crate) purges: Vec<PendingPurge>,
    /// The number of entries of the store's list that `purges` was made from.
    pub(crate) purges_taken: usize,
    /// A purge was due when the build began.
    pub(crate) purges_due: bool,
    /// The checkpoint has the commits of the one before it. `frozen` is empty, and the store's overlays stay.
    pub(crate) repeats: bool,
    /// By index in the schema. They give this checkpoint as the birth of every node that is written.
    pub(crate) ctxs: Vec<TreeContext>,
    pub(crate) source: FileSource,
    pub(crate) queue: RefCell<WriteQueue>,
    pub(crate) at: FoldAt,
    pub(crate) purge_bytes_left: u64,
    /// When the purges begin, their budget rises to what the fold has written. With a fixed budget, a large purge would
    /// need many checkpoints, and each of them would rewrite the leaves that the writers have touched.
    pub(crate) purge_budget_rises: bool,
    /// The nodes to move out of the tail of the file, and the position of that walk.
    pub(crate) relocation: Option<Relocation>,
    /// Bytes of the nodes of ordered trees that the fold has replaced.
    pub(crate) rewritten_bytes: u64,
    /// `None` before the first slice, and if the schema has no dictionaries.
    pub(crate) compression: Option<CompressionBuild>,
    /// The recoding that this checkpoint continues, and its remaining budget in plain bytes. It changes nothing else.
    pub(crate) recoding: Option<(Recoding, u64)>,
}

/// A walk over all trees that moves their pages out of the tail.
#[derive(Clone, Debug)]
pub(crate) struct Relocation {
    pub(crate) floor: u64,
    /// Whether the walk also looks for blobs. Most tails have none, and without them the walk need not read every
    /// leaf.
    pub(crate) blobs: bool,
    /// The tree, by tree index, and the key to continue from; `None` once all trees were walked.
    pub(crate) at: Option<(usize, Vec<u8>)>,
    /// Something had to be written to the tail itself, because the lower pages had no room.
    pub(crate) spilled: bool,
    /// The bytes that the present checkpoint may still write for the walk.
    pub(crate) bytes_left: u64,
}

impl Relocation {
    pub(crate) fn new(floor: u64, blobs: bool) -> Self {
        Self { floor, blobs, at: Some((0, Vec::new())), spilled: false, bytes_left: 0 }
    }

    pub(crate) fn is_walked(&self) -> bool {
        self.at.is_none() || self.spilled
    }
}

/// The position of the fold.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum FoldAt {
    Start,
    /// In the append tree with this index, at this entry of its append log.
    Append(usize, usize),
    /// In the ordered tree with this index, after this key.
    Ordered(usize, Option<Bytes>),
    Purges,
    Recoding,
    Dictionaries,
    Relocation,
    Done,
}

impl FoldAt {
    /// Returns the start of the tree at `tree_index`, or the step after the last tree.
    fn tree(trees: &ResolvedSchema, tree_index: usize) -> Self {
        match trees.schema().get(tree_index).map(|tree| tree.kind) {
            // What an owner has written there, for example by copying all trees of another store, fits no value here.
            Some(_) if trees.dictionary_tree() == Some(tree_index) => FoldAt::tree(trees, tree_index + 1),
            Some(TreeKind::Append) => FoldAt::Append(tree_index, 0),
            Some(TreeKind::Ordered) => FoldAt::Ordered(tree_index, None),
            None => FoldAt::Purges,
        }
    }
}

/// What a slice needs to write.
pub(crate) struct FoldContext<'b> {
    pub(crate) trees: &'b ResolvedSchema,
    pub(crate) space: &'b mut SpaceMap,
    pub(crate) options: &'b Options,
    /// The checkpoint before the one that is being built.
    pub(crate) base: &'b Arc<Checkpoint>,
    pub(crate) compressor: &'b mut Compressor,
    pub(crate) compresses: bool,
    pub(crate) writers_wait: &'b AtomicBool,
    pub(crate) selection: &'b ValueSelection,
    /// What is left of the budget of the step.
    pub(crate) budget_bytes: u64,
}

impl CheckpointBuild {
    pub(crate) fn is_folded(&self) -> bool {
        self.at == FoldAt::Done
    }

    /// Does the next slice. The nodes that it builds are queued. Returns what it has cost besides their
    /// bytes: the nodes that a purge replaced, or a share of the values that were compressed.
    pub(crate) fn slice(&mut self, tools: FoldContext<'_>) -> Result<u64> {
        match self.at.clone() {
            FoldAt::Start => self.start(tools)?,
            FoldAt::Append(tree_index, from) => return self.fold_append(tools, tree_index, from),
            FoldAt::Ordered(tree_index, after) => self.fold_ordered(tools, tree_index, after)?,
            FoldAt::Purges => return crate::io::uncached(|| self.purge(tools)),
            FoldAt::Recoding => crate::io::uncached(|| self.recode(tools))?,
            FoldAt::Dictionaries => self.write_dictionaries(tools)?,
            FoldAt::Relocation => crate::io::uncached(|| self.relocate(tools))?,
            FoldAt::Done => {}
        }
        Ok(0)
    }

    fn start(&mut self, tools: FoldContext<'_>) -> Result<()> {
        if tools.trees.dictionary_tree().is_some() {
            let log = self.frozen.overlay.append_log(COMPRESSED_TREE);
            let base = Arc::clone(tools.base);
            let FoldContext { compressor, selection, compresses, writers_wait, .. } = tools;
            let build = CompressionBuild::begin(compressor, base, log, selection, compresses, writers_wait)?;
            self.compression = Some(build);
        }
        self.at = if self.recoding.is_some() { FoldAt::Recoding } else { FoldAt::tree(tools.trees, 0) };
        Ok(())
    }

    fn fold_append(&mut self, tools: FoldContext<'_>, tree_index: usize, from: usize) -> Result<u64> {
        let len = self.frozen.append_lens[tree_index];
        let output = Cell::new(0);
        let next = Cell::new(from);
        let log = self.frozen.overlay.append_log(tree_index);
        assert_eq!(log.len(), len, "a frozen overlay never changes");
        let mut compression = if tree_index == COMPRESSED_TREE { self.compression.as_mut() } else { None };
        let mut compressed_bytes = 0;
        let entries = (from..len).map_while(|i| {
            if output.get() >= SLICE_BYTES || compressed_bytes >= SLICE_PLAIN_BYTES {
                return None;
            }
            next.set(i + 1);
            let entry = log.entry(i);
            let frame = match &mut compression {
                Some(build) => build.encode(tools.compressor, tools.selection, &entry.key, &entry.value),
                None => None,
            };
            let Some(frame) = frame else { return Some((&entry.key, Cow::Borrowed(&entry.value[..]))) };
            compressed_bytes += entry.value.len() as u64;
            Some((&entry.key, Cow::Owned(frame)))
        });
        let source = BuildSource { source: &self.source, queue: &self.queue };
        let mut sink = sink(tools.space, &self.source, &self.queue, tools.options.growth, &output);
        self.roots[tree_index] =
            tree::append(&source, &mut sink, &self.ctxs[tree_index], &self.roots[tree_index], entries)?;
        self.at = if next.get() < len {
            FoldAt::Append(tree_index, next.get())
        } else {
            FoldAt::tree(tools.trees, tree_index + 1)
        };
        Ok(compressed_bytes / PLAIN_BYTES_PER_WRITTEN)
    }

    fn fold_ordered(
        &mut self,
        tools: FoldContext<'_>,
        tree_index: usize,
        after: Option<Bytes>,
    ) -> Result<()> {
        let output = Cell::new(0);
        let last = Cell::new(None);
        let ended = Cell::new(true);
        // The overlay is frozen, so no writer waits for this lock.
        let half = self.frozen.overlay.ordered();
        let from = after.as_ref().map_or(Bound::Unbounded, |key| Bound::Excluded(&key[..]));
        let changes = half.map(tree_index).from(from).map_while(|cell| {
            if output.get() >= SLICE_BYTES {
                ended.set(false);
                return None;
            }
            last.set(Some(cell.key));
            Some((cell.key, cell.value))
        });
        let source = BuildSource { source: &self.source, queue: &self.queue };
        let replaced = Cell::new(0);
        let sink = sink(tools.space, &self.source, &self.queue, tools.options.growth, &output);
        let mut sink = ReplacingSink { sink, replaced: &replaced };
        self.roots[tree_index] =
            tree::merge(&source, &mut sink, &self.ctxs[tree_index], &self.roots[tree_index], changes)?;
        self.rewritten_bytes += replaced.get();
        // Without a last key, the next slice would begin at the first change again.
        assert!(ended.get() || last.get().is_some(), "a slice folds at least one change");
        self.at = if ended.get() {
            FoldAt::tree(tools.trees, tree_index + 1)
        } else {
            FoldAt::Ordered(tree_index, last.get().map(Bytes::copy_from_slice))
        };
        Ok(())
    }

    /// Does one slice of the last due purge in the list. Returns the bytes of the nodes that it replaced.
    fn purge(&mut self, tools: FoldContext<'_>) -> Result<u64> {
        if self.purge_budget_rises {
            self.purge_budget_rises = false;
            self.purge_bytes_left = self.purge_bytes_left.max(tools.space.taken_pages() * PAGE_BYTES as u64);
        }
        // Until these trees have the commit that a purge names, a restart may still need its keys.
        let due = match self.purges.iter().rposition(|purge| purge.after <= self.seq) {
            Some(due) if self.purge_bytes_left > 0 => due,
            _ => {
                self.at = FoldAt::Dictionaries;
                return Ok(0);
            }
        };
        let PendingPurge { tree_index, request, .. } = &self.purges[due];
        let tree_index = *tree_index;
        let root = self.roots[tree_index];
        // All keys are read before the first node is replaced: an extent that this build wrote and freed is reused at
        // once.
        let keys = match &**request {
            PurgeRequest::Keys(keys) => keys[..keys.len().min(SLICE_KEYS)].to_vec(),
            PurgeRequest::Below(bound) => self.first_keys(tree_index, bound)?,
        };
        let output = Cell::new(0);
        let replaced = Cell::new(0);
        let done = Cell::new(0);
        let stop = self.purge_bytes_left.min(SLICE_BYTES);
        let replaced_max = tools.budget_bytes.max(SLICE_REPLACED_BYTES_MIN);
        let some = keys.iter().map_while(|key| {
            if output.get() >= stop || replaced.get() >= replaced_max {
                return None;
            }
            done.set(done.get() + 1);
            Some((key, None::<&[u8]>))
        });
        let source = BuildSource { source: &self.source, queue: &self.queue };
        let sink = sink(tools.space, &self.source, &self.queue, tools.options.growth, &output);
        let mut sink = ReplacingSink { sink, replaced: &replaced };
        let dropped = match &mut self.compression {
            Some(build) if tree_index == COMPRESSED_TREE && build.dictionaries.len() > 0 => {
                DroppedValues::Report(&mut |key, start, bytes| build.note_purged(key, start, bytes))
            }
            _ => DroppedValues::Release,
        };
        self.roots[tree_index] =
            tree::merge_with(&source, &mut sink, &self.ctxs[tree_index], &root, some, dropped)?;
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
        Ok(replaced.get())
    }

    /// Returns the first keys of the append tree at `tree_index` that are below `bound`.
    fn first_keys(&self, tree_index: usize, bound: &AppendKey) -> Result<Vec<AppendKey>> {
        let source = BuildSource { source: &self.source, queue: &self.queue };
        let mut cursor = tree::Cursor::new(source, &self.ctxs[tree_index], &self.roots[tree_index]);
        let mut keys = Vec::new();
        while keys.len() < SLICE_KEYS
            && let Some(entry) = cursor.next()?
            && entry.key() < &bound[..]
        {
            keys.push(*entry.key().first_chunk().expect("an append tree has keys of 16 bytes"));
        }
        Ok(keys)
    }

    /// Encodes one slice of older values again.
    fn recode(&mut self, tools: FoldContext<'_>) -> Result<()> {
        let (recoding, bytes_left) = self.recoding.as_mut().expect("the fold is at it");
        let build = self.compression.as_mut().expect("the schema has dictionaries");
        let slice_bytes =
            if *bytes_left == 0 { SLICE_PLAIN_BYTES } else { SLICE_PLAIN_BYTES.min(*bytes_left) };
        *bytes_left = bytes_left.saturating_sub(slice_bytes);
        let changes = build.recode(recoding, tools.selection, slice_bytes)?;
        let source = BuildSource { source: &self.source, queue: &self.queue };
        let output = Cell::new(0);
        let mut sink = sink(tools.space, &self.source, &self.queue, tools.options.growth, &output);
        let root = &mut self.roots[COMPRESSED_TREE];
        *root = tree::merge(&source, &mut sink, &self.ctxs[COMPRESSED_TREE], root, changes)?;
        // If the list was full, the new dictionary must replace another one in this checkpoint.
        if recoding.is_done() || (*bytes_left == 0 && build.dictionaries.len() <= DICTIONARIES_MAX) {
            self.at = FoldAt::Dictionaries;
        }
        Ok(())
    }

    /// Brings the tree of dictionaries level with the values.
    fn write_dictionaries(&mut self, tools: FoldContext<'_>) -> Result<()> {
        self.at = FoldAt::Relocation;
        let Some((tree_index, build)) = tools.trees.dictionary_tree().zip(self.compression.as_mut()) else {
            return Ok(());
        };
        let source = BuildSource { source: &self.source, queue: &self.queue };
        build.drop_unused();
        let changes = build.tree_changes()?;
        let output = Cell::new(0);
        let mut sink = sink(tools.space, &self.source, &self.queue, tools.options.growth, &output);
        let ctx = &self.ctxs[tree_index];
        let root = &mut self.roots[tree_index];
        *root = tree::merge_with(&source, &mut sink, ctx, root, changes, DroppedValues::ReleaseUnread)?;
        Ok(())
    }

    /// Does the next slice of the walk that empties the tail of the file.
    fn relocate(&mut self, tools: FoldContext<'_>) -> Result<()> {
        let Some(walk) = &mut self.relocation else {
            self.at = FoldAt::Done;
            return Ok(());
        };
        let may_write = walk.bytes_left > 0 && !walk.spilled;
        let (tree_index, from) = match &walk.at {
            Some((tree_index, from)) if may_write => (*tree_index, from),
            _ => {
                self.at = FoldAt::Done;
                return Ok(());
            }
        };
        let tail = FileTail { floor: PageId::new(walk.floor), blobs: walk.blobs, from };
        let output = Cell::new(0);
        let spilled = Cell::new(false);
        let stop = walk.bytes_left.min(SLICE_BYTES);
        let mut read = 0;
        let mut more = |pages| {
            read += pages;
            output.get() < stop && read < SLICE_PAGES_READ && !spilled.get()
        };
        let source = BuildSource { source: &self.source, queue: &self.queue };
        let mut sink = sink(tools.space, &self.source, &self.queue, tools.options.growth, &output);
        sink.spilled = Some(&spilled);
        let moved = tree::relocate(
            &source,
            &mut sink,
            &self.ctxs[tree_index],
            &self.roots[tree_index],
            tail,
            &mut more,
        )?;
        self.roots[tree_index] = moved.root;
        walk.spilled = spilled.get();
        // Reads count too, at an eighth of the cost of writes.
        walk.bytes_left = walk.bytes_left.saturating_sub(output.get() + read * PAGE_BYTES as u64 / 8);
        walk.at = match moved.next {
            Some(key) => Some((tree_index, key)),
            None => (tree_index + 1 < self.roots.len()).then(|| (tree_index + 1, Vec::new())),
        };
        Ok(())
    }
}

fn sink<'b>(
    space: &'b mut SpaceMap,
    source: &'b FileSource,
    queue: &'b RefCell<WriteQueue>,
    growth: Growth,
    output: &'b Cell<u64>,
) -> QueueSink<'b> {
    QueueSink { space, file: source.file(), queue, growth, output, spilled: None }
}

/// A sink that counts the bytes of the extents that a change replaces. The change has read each of them.
struct ReplacingSink<'b> {
    sink: QueueSink<'b>,
    replaced: &'b Cell<u64>,
}

impl PageSink for ReplacingSink<'_> {
    fn allocate(&mut self, npages: u32) -> Result<PageId> {
        self.sink.allocate(npages)
    }

    fn write(&mut self, first: PageId, bytes: Vec<u8>) -> Result<()> {
        self.sink.write(first, bytes)
    }

    fn release(&mut self, first: PageId, npages: u32, birth: u64) {
        self.replaced.set(self.replaced.get() + u64::from(npages) * PAGE_BYTES as u64);
        self.sink.release(first, npages, birth);
    }
}

/// Joins the due purges of each tree into two: one with the highest bound, and one with all single keys at or above
/// it, sorted. Purges that are not due stay as they are.
pub(crate) fn join(purges: Vec<PendingPurge>, ready: CommitSeq) -> Vec<PendingPurge> {
    let (due, mut out): (Vec<PendingPurge>, Vec<PendingPurge>) =
        purges.into_iter().partition(|purge| purge.after <= ready);
    let mut tree_indexes: Vec<usize> = due.iter().map(|purge| purge.tree_index).collect();
    tree_indexes.sort_unstable();
    tree_indexes.dedup();
    for tree_index in tree_indexes {
        let mut below: Option<AppendKey> = None;
        let mut keys = Vec::new();
        for purge in due.iter().filter(|purge| purge.tree_index == tree_index) {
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
            out.push(PendingPurge { tree_index, request, after: ready });
        }
        out.extend(below.map(|below| {
            let request = Arc::new(PurgeRequest::Below(below));
            PendingPurge { tree_index, request, after: ready }
        }));
    }
    out
}
