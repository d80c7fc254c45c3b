// SPDX-License-Identifier: Apache-2.0
//! Reads a store from outside, while another process may write it.
//!
//! Owns      the reading of the newest checkpoint without the store's lock, and the rule that distinguishes corruption
//!           from a page that the writer has reused meanwhile.
//! Holds     1. no file of the store is opened for writing, made, locked or synced;
//!           2. an error in checkpoint `n` is corruption only if the ring afterwards still has slot `n`, byte for byte,
//!              and no slot above `n + 2`. By invariant I3 the writer does not reuse any page of `n` before that;
//!           3. data that was read whole is true, even if the writer has moved on: a reused page has another birth
//!              and fails the checksum in its parent.
//! Never     reads a WAL. A caller that has the WAL can apply it on top, in memory.

mod check;
mod copy;
mod memory;
mod page;
pub(crate) mod salvage;
mod scrub;

pub use check::{Findings, HiddenKeys};
pub use copy::CheckpointCopy;
pub use page::{ExtentInfo, PageRole};
pub use salvage::TreePart;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::checkpoint::{Checkpoint, contexts, mapped};
use crate::commit::CommitSeq;
use crate::dictionaries::list_copy;
use crate::error::{Corruption, Error, Result};
use crate::format::slot::{CommitSlot, SLOTS};
use crate::format::superblock::Superblock;
use crate::io::{OpenHow, Vfs};
use crate::locktimes::LockTimes;
use crate::lookup_cache::LookupCache;
use crate::options::{Options, PageSourceKind};
use crate::overlay::Overlay;
use crate::page::PageId;
use crate::published::{OverlayView, PublishedState};
use crate::recover::{FILE_NAME, SlotRing, match_schema, read_superblock};
use crate::schema::{ResolvedSchema, Schema, is_features, is_listed};
use crate::treefile::TreeFile;
use crate::view::View;

/// A look that the writer overtakes begins again, at most this many times.
const ATTEMPTS_MAX: u32 = 20;

/// The writer leaves the pages of a checkpoint alone during this many later ones.
const SAFE_AFTER: u64 = 2;

/// One checkpoint of a store, read from the disk page by page.
pub struct Store {
    file: Arc<TreeFile>,
    options: Options,
    superblock: Superblock,
    broken_twin: Option<PageId>,
    ring: SlotRing,
    slot: CommitSlot,
    refused: Option<Corruption>,
    pages: u64,
    trees: Arc<ResolvedSchema>,
    checkpoint: Arc<Checkpoint>,
    origin: PageOrigin,
}

/// Which checkpoint an open takes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SlotChoice {
    WithSoundRoots,
    Newest,
}

/// Where the pages of a [`Store`] come from.
enum PageOrigin {
    TreeFile,
    /// A [`CheckpointCopy`]. It has only the trees, so the space map was read before.
    Copy {
        used_runs: Option<Vec<(u64, u64)>>,
    },
}

/// The content of one of the four positions in the ring of commit slots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RingPosition<'s> {
    /// Zeros: never written, or wiped by a start that went back to an older slot.
    Blank,
    Whole(&'s CommitSlot),
    /// Neither zeros nor a whole slot.
    Broken,
}

/// Opens the store in `dir` and calls `each` with it. If the store's writer overtakes it, both begin again.
///
/// # Errors
/// As [`Store::open`] and `each`. [`Error::Overtaken`] if the writer overtook every attempt.
pub fn with_store<T>(
    vfs: &Arc<dyn Vfs>,
    dir: &Path,
    schema: Schema,
    mut each: impl FnMut(&Store) -> Result<T>,
) -> Result<T> {
    let mut attempts = 1;
    loop {
        let store = Store::open(vfs, dir, schema)?;
        match each(&store).map_err(|error| store.classify_error(error)) {
            Err(Error::Overtaken { .. }) if attempts < ATTEMPTS_MAX => attempts += 1,
            done => return done,
        }
    }
}

impl Store {
    /// Opens the newest checkpoint of the store in `dir` whose roots verify. Takes no lock and writes nothing.
    ///
    /// # Errors
    /// [`Error::Io`] if the store does not exist or cannot be read; [`Error::Format`] if a newer build wrote it;
    /// [`Error::Corrupt`] if no checkpoint can be used.
    pub fn open(vfs: &Arc<dyn Vfs>, dir: &Path, schema: Schema) -> Result<Store> {
        Store::open_file(vfs, dir.join(FILE_NAME), schema)
    }

    /// Opens a tree file, which may have any name.
    ///
    /// # Errors
    /// As [`open`](Store::open).
    pub fn open_file(vfs: &Arc<dyn Vfs>, path: PathBuf, schema: Schema) -> Result<Store> {
        Store::open_by(vfs, path, schema, SlotChoice::WithSoundRoots)
    }

    fn open_by(vfs: &Arc<dyn Vfs>, path: PathBuf, schema: Schema, choice: SlotChoice) -> Result<Store> {
        let vfs = Arc::clone(vfs);
        let options = Options { vfs, page_source: PageSourceKind::Pread, ..Options::default() };
        let trees = Arc::new(ResolvedSchema::new(schema));
        let mut attempts = 1;
        loop {
            let handle =
                options.vfs.open(&path, OpenHow::Read).map_err(|e| Error::io("open", &path, None, e))?;
            let file = Arc::new(TreeFile::new(handle, &path));
            let (superblock, broken_twin) = read_superblock(&file, file.pages()?)?;
            let ring = SlotRing::read(&file, superblock.uuid)?;
            // Measured after the ring is read, because the file may have grown for the slot that was just read.
            let pages = file.pages()?;
            if let Some(newest) = ring.newest_whole()
                && let Some(replacement) = list_copy::replacement(&file, superblock.uuid, newest)?
            {
                file.replaced_page.get_or_init(|| replacement);
            }
            let chosen = match ring.newest_whole() {
                Some(newest) if choice == SlotChoice::Newest => Ok((newest, None)),
                _ => ring.choose(&file, superblock.uuid, pages),
            };
            let sound = matches!(&chosen, Ok((_, None))) && ring.is_whole() && broken_twin.is_none();
            let sound = sound && file.replaced_page.get().is_none();
            if !sound && !ring.stands(&file, superblock.uuid)? {
                if attempts == ATTEMPTS_MAX {
                    return Err(Error::Overtaken { file: path });
                }
                attempts += 1;
                continue;
            }
            let (slot, refused) = chosen?;
            let slot = slot.clone();
            let checkpoint = checkpoint(&options, &trees, &file, superblock.uuid, pages, &slot)?;
            return Ok(Store {
                file,
                options,
                superblock,
                broken_twin,
                ring,
                slot,
                refused,
                pages,
                trees,
                checkpoint,
                origin: PageOrigin::TreeFile,
            });
        }
    }

    /// The path of the tree file.
    pub fn path(&self) -> &Path {
        self.file.path()
    }

    pub(crate) fn file(&self) -> &TreeFile {
        &self.file
    }

    /// The superblock, which identifies the file.
    pub fn superblock(&self) -> &Superblock {
        &self.superblock
    }

    /// The corrupt copy of the superblock, if one is corrupt.
    pub fn broken_twin(&self) -> Option<PageId> {
        self.broken_twin
    }

    /// The commit slot of this checkpoint.
    pub fn slot(&self) -> &CommitSlot {
        &self.slot
    }

    /// The format of this checkpoint: 3 if it lists [features](crate::FEATURES), or else 2 if it has dictionaries, and
    /// otherwise 1.
    pub fn format(&self) -> u32 {
        let mut trees = self.trees.schema().iter().zip(&self.checkpoint.roots);
        if trees.any(|(tree, root)| is_features(tree) && root.ptr.is_some()) {
            return 3;
        }
        if self.is_compressed() { 2 } else { 1 }
    }

    /// Returns true if the checkpoint has dictionaries for compressed values.
    pub fn is_compressed(&self) -> bool {
        self.checkpoint.dictionary_tree().is_some()
    }

    /// The pages of the ring, and their content.
    pub fn ring(&self) -> impl Iterator<Item = (PageId, RingPosition<'_>)> {
        self.ring.positions.iter().map(|at| {
            let position = match &at.slot {
                Some(slot) => RingPosition::Whole(slot),
                None if at.blank => RingPosition::Blank,
                None => RingPosition::Broken,
            };
            (at.page, position)
        })
    }

    /// The corruption in the newest whole slot, if this is an older checkpoint because of it.
    pub fn refused(&self) -> Option<&Corruption> {
        self.refused.as_ref()
    }

    /// The length of the file in pages.
    pub fn file_pages(&self) -> u64 {
        self.pages
    }

    /// The trees of the store, in the order of the directory, without the last ones if only later formats have them.
    pub fn schema(&self) -> Schema {
        let schema = self.trees.schema();
        let last = schema.iter().zip(&self.checkpoint.roots).rposition(|(tree, root)| is_listed(tree, root));
        &schema[..last.map_or(0, |last| last + 1)]
    }

    /// Lets lookups remember what they read, in up to `bytes_max`: a quarter for whole nodes, and the rest for the places
    /// of values in append trees, at 12 bytes each and 176 for a leaf. Only the first call counts.
    pub fn cache_lookups(&self, bytes_max: usize) {
        let node_bytes = bytes_max / 4;
        self.file.lookup_cache.get_or_init(|| LookupCache::new(node_bytes));
        self.checkpoint.known_leaves.get_or_init(|| crate::tree::KnownLeaves::new(bytes_max - node_bytes));
    }

    /// Returns the checkpoint as a normal view.
    pub fn view(&self) -> View {
        let holds = Arc::new(LockTimes::new(None));
        let active = OverlayView::new(Arc::new(Overlay::new(&self.trees, self.slot.stamp, holds)));
        View(Arc::new(PublishedState {
            trees: Arc::clone(&self.trees),
            seq: CommitSeq(0),
            stamp: self.slot.stamp,
            meta: self.slot.meta.clone(),
            active,
            frozen: None,
            checkpoint: Arc::clone(&self.checkpoint),
        }))
    }

    /// Returns an older checkpoint. Returns `None` if the ring no longer has its slot, or if the file has become too
    /// short for it.
    ///
    /// # Errors
    /// As [`Store::open`], for the trees of that checkpoint.
    pub fn before(&self, seq: u64) -> Result<Option<Store>> {
        if matches!(self.origin, PageOrigin::Copy { .. }) {
            return Ok(None);
        }
        let slot = self.ring.whole(seq).filter(|slot| slot.seq < self.slot.seq);
        let Some(slot) = slot.filter(|slot| slot.high_water <= self.pages).cloned() else { return Ok(None) };
        let uuid = self.superblock.uuid;
        let checkpoint = checkpoint(&self.options, &self.trees, &self.file, uuid, self.pages, &slot)?;
        Ok(Some(Store {
            file: Arc::clone(&self.file),
            options: self.options.clone(),
            superblock: self.superblock,
            broken_twin: self.broken_twin,
            ring: SlotRing::read(&self.file, uuid)?,
            slot,
            refused: None,
            pages: self.pages,
            trees: Arc::clone(&self.trees),
            checkpoint,
            origin: PageOrigin::TreeFile,
        }))
    }

    /// Decides what an error means that came from reading this checkpoint. Returns [`Error::Overtaken`] if the writer
    /// may have reused the page, else the error itself.
    pub fn classify_error(&self, error: Error) -> Error {
        let suspect = match &error {
            Error::Corrupt(_) => true,
            // The writer has cut the file, and the read went past its end.
            Error::Io(failure) => failure.source.kind() == std::io::ErrorKind::UnexpectedEof,
            _ => false,
        };
        if !suspect {
            return error;
        }
        match self.is_overtaken() {
            Ok(false) => error,
            Ok(true) => Error::Overtaken { file: self.path().to_path_buf() },
            Err(unreadable) => unreadable,
        }
    }

    /// Returns true if the writer may have reused pages of this checkpoint, after a newer one or after a start that
    /// went back.
    ///
    /// # Errors
    /// If the ring cannot be read.
    pub fn is_overtaken(&self) -> Result<bool> {
        if matches!(self.origin, PageOrigin::Copy { .. }) {
            return Ok(false);
        }
        let now = SlotRing::read(&self.file, self.superblock.uuid)?;
        let position = (self.slot.seq % SLOTS) as usize;
        let unchanged = now.positions[position].bytes == self.ring.positions[position].bytes;
        Ok(!unchanged || now.newest() > self.slot.seq + SAFE_AFTER)
    }
}

fn checkpoint(
    options: &Options,
    trees: &ResolvedSchema,
    file: &Arc<TreeFile>,
    uuid: u64,
    pages: u64,
    slot: &CommitSlot,
) -> Result<Arc<Checkpoint>> {
    let roots = match_schema(file, trees, slot)?;
    let ctxs = contexts(trees, options, file, uuid, slot.seq);
    let source = mapped(options, file, pages)?;
    Ok(Arc::new(Checkpoint::new(trees, slot.clone(), roots, ctxs, source)))
}

impl SlotRing {
    /// Returns true if the ring on disk still has exactly the bytes that were read.
    fn stands(&self, file: &TreeFile, uuid: u64) -> Result<bool> {
        let now = SlotRing::read(file, uuid)?;
        Ok(now.positions.iter().zip(&self.positions).all(|(now, then)| now.bytes == then.bytes))
    }

    fn newest(&self) -> u64 {
        self.newest_whole().map_or(0, |slot| slot.seq)
    }

    fn is_whole(&self) -> bool {
        self.positions.iter().all(|at| at.blank || at.slot.is_some())
    }
}
