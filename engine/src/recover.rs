// SPDX-License-Identifier: Apache-2.0
//! Creates a tree file, and finds the checkpoint from which an existing one continues.
//!
//! Owns      creation, the choice of a commit slot, and the writes that must be durable before anything is allocated.
//! Holds     1. a new file gets its name only once it is whole and durable, and no store is open before its name is
//!              durable;
//!           2. the newest slot that is whole, fits the file, and whose roots verify is chosen. If a newer slot fails
//!              because of its roots, the result says so;
//!           3. every newer or broken slot is zeroed, and the file synced, before anything else is written. Otherwise
//!              a rejected slot could come back after the next crash and point into pages that are in use again;
//!           4. a read error is returned, never taken as a reason to fall back;
//!           5. the caller can refuse the chosen slot before any other is zeroed.
//! Never     reads more of the trees than their roots, unless the space map is corrupt.
//!
//! The chosen slot is synced but not written again, because a torn write could destroy the only good slot. It may exist
//! only in the system's cache, if a failed sync ended the process before this one. Then the slot before it is durable,
//! and the WAL still has everything after that slot (I4), so nothing is lost.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::checkpoint::{Checkpoint, contexts, mapped};
use crate::checkpointer::{Checkpointer, UnreadMap, WrittenSlot, ZEROS};
use crate::commit::CommitMeta;
use crate::dictionaries::list_copy;
use crate::error::{Corruption, Error, FormatMismatch, Result};
use crate::format::crc;
use crate::format::slot::{self, CommitSlot};
use crate::format::superblock::{FORMAT, SUPERBLOCKS, Superblock, SuperblockError};
use crate::io::{FileLock, OpenHow};
use crate::marks::hit;
use crate::mutants::planted;
use crate::options::Options;
use crate::page::{PAGE_BYTES, PageId, TreeRoot};
use crate::schema::{AppendKey, InstallId, ResolvedSchema, TreeKind};
use crate::space::{self, LoadedMap, SlotMapInfo, SpaceMap};
use crate::treefile::TreeFile;

/// The name of the tree file in the store's directory.
pub(crate) const FILE_NAME: &str = "engine.db";

/// Its name until it is whole.
const TEMP_NAME: &str = "engine.db.tmp";

/// The process that has locked this file owns the directory.
pub(crate) const LOCK_NAME: &str = "LOCK";

/// The result of opening a store.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct RecoveryReport {
    /// The checkpoint from which the store continues.
    pub slot_seq: u64,
    /// A newer checkpoint existed, but its roots did not verify.
    pub fell_back: bool,
    /// The space map was corrupt, and a walk over all trees rebuilt it. Not yet known if the map is [read
    /// later](crate::Options::lazy_space_map).
    pub space_map_rebuilt: bool,
    /// The metadata of the newest commit in that checkpoint. The WAL continues after it.
    pub meta: CommitMeta,
    pub stamp: u64,
    pub install_id: InstallId,
}

/// The parts of a store that was just opened.
pub(crate) struct OpenedStore {
    pub(crate) lock: Box<dyn FileLock>,
    pub(crate) checkpointer: Checkpointer,
    pub(crate) checkpoint: Arc<Checkpoint>,
    pub(crate) last_keys: Vec<Option<AppendKey>>,
    pub(crate) recovered: RecoveryReport,
    /// The size mark of the checkpoint from which the store continues.
    pub(crate) size_mark: u64,
}

/// Makes a new, empty store in `dir`.
pub(crate) fn create(
    dir: &Path,
    trees: &ResolvedSchema,
    install: InstallId,
    options: &Options,
) -> Result<OpenedStore> {
    let vfs = &options.vfs;
    vfs.create_dir(dir).map_err(|e| Error::io("create", dir, None, e))?;
    let lock = lock(dir, options)?;
    let temp = dir.join(TEMP_NAME);
    let path = dir.join(FILE_NAME);
    if exists(&path, options)? {
        return Err(Error::io("create", &path, None, std::io::ErrorKind::AlreadyExists.into()));
    }
    if exists(&temp, options)? {
        vfs.remove(&temp).map_err(|e| Error::io("remove", &temp, None, e))?;
    }
    let building = if planted("created-in-place") { &path } else { &temp };
    let handle =
        vfs.open(building, OpenHow::CreateNew).map_err(|e| Error::io("create", building, None, e))?;
    let file = TreeFile::new(handle, building);
    let pages = options.growth.step_pages(0).max(space::FIRST_DATA);
    file.reserve(0, pages)?;
    let superblock = Superblock { uuid: uuid_of(install), install };
    for copy in 0..SUPERBLOCKS {
        file.write(PageId::new(copy), &[IoSlice::new(&superblock.encode())])?;
    }
    let mut space = SpaceMap::new(superblock.uuid);
    space.grow(pages);
    let slot = CommitSlot {
        seq: 1,
        meta: CommitMeta::default(),
        stamp: 0,
        roots: trees.directory(&vec![TreeRoot::EMPTY; trees.len()]),
        high_water: space.high_water(),
        map_digest: space.digest(),
        previous_crc: 0,
        size_mark: 0,
    };
    file.write(slot::position(slot.seq), &[IoSlice::new(&slot.encode(superblock.uuid))])?;
    file.sync()?;
    if building != &path {
        // A crash before the rename leaves no store, and one after it leaves a whole one.
        vfs.rename(&temp, &path).map_err(|e| Error::io("rename", &temp, None, e))?;
    }
    open_locked(dir, trees, options, lock, |_| Ok(()))
}

/// Opens the store in `dir`, if `accept` agrees to the chosen slot.
pub(crate) fn open<E: From<Error>>(
    dir: &Path,
    trees: &ResolvedSchema,
    options: &Options,
    accept: impl FnOnce(&RecoveryReport) -> Result<(), E>,
) -> Result<OpenedStore, E> {
    let lock = lock(dir, options)?;
    open_locked(dir, trees, options, lock, accept)
}

/// Returns the file's own id. It is computed from the install id, which was drawn at random, so the same input gives
/// the same file.
fn uuid_of(install: InstallId) -> u64 {
    let mixed = (install.0 ^ install.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed ^ mixed >> 31
}

/// Takes the lock that a store in `dir` holds while it is open. Whoever replaces its files needs it.
///
/// # Errors
/// [`Error::Locked`] if a process has the store open.
pub fn lock(dir: &Path, options: &Options) -> Result<Box<dyn FileLock>> {
    let path = dir.join(LOCK_NAME);
    options.vfs.lock(&path).map_err(|e| match e.kind() {
        std::io::ErrorKind::WouldBlock => Error::Locked { file: path },
        _ => Error::io("lock", &path, None, e),
    })
}

pub(crate) fn exists(path: &Path, options: &Options) -> Result<bool> {
    options.vfs.exists(path).map_err(|e| Error::io("look for", path, None, e))
}

fn open_locked<E: From<Error>>(
    dir: &Path,
    trees: &ResolvedSchema,
    options: &Options,
    lock: Box<dyn FileLock>,
    accept: impl FnOnce(&RecoveryReport) -> Result<(), E>,
) -> Result<OpenedStore, E> {
    let path: PathBuf = dir.join(FILE_NAME);
    let handle =
        options.vfs.open(&path, OpenHow::ReadWrite).map_err(|e| Error::io("open", &path, None, e))?;
    let file = Arc::new(TreeFile::new(handle, &path));
    let pages = file.pages()?;
    let (superblock, broken_twin) = read_superblock(&file, pages)?;
    let ring = SlotRing::read(&file, superblock.uuid)?;
    if let Some(newest) = ring.newest_whole()
        && let Some((page, copy)) = list_copy::replacement(&file, superblock.uuid, newest)?
    {
        file.write(page, &[IoSlice::new(&*copy)])?;
    }
    let (chosen, refused) = ring.choose(&file, superblock.uuid, pages)?;
    if refused.is_some() {
        hit("slot-fallen-back");
    }
    let roots = match_schema(&file, trees, chosen)?;
    let ctxs = contexts(trees, options, &file, superblock.uuid, chosen.seq);
    let source = mapped(options, &file, pages)?;
    let checkpoint = Arc::new(Checkpoint::new(trees, chosen.clone(), roots, ctxs, source));
    // The statistics never wait for the disk, so the list of dictionaries is read now.
    checkpoint.dictionaries()?;

    let whole = |seq| ring.whole(seq).filter(|slot| slot.high_water <= pages).map(previous);
    let before = [1, 2].map(|n| whole(chosen.seq.checked_sub(n)?));
    let unread = UnreadMap { uuid: superblock.uuid, chosen: previous(chosen), before, pages };
    let (loaded, unread) = if options.lazy_space_map {
        (LoadedMap::unread(superblock.uuid, pages), Some(unread))
    } else {
        (unread.read(&file, &checkpoint)?, None)
    };
    let LoadedMap { space, newer, rebuilt } = loaded;

    let recovered = RecoveryReport {
        slot_seq: chosen.seq,
        fell_back: refused.is_some(),
        space_map_rebuilt: rebuilt,
        meta: chosen.meta.clone(),
        stamp: chosen.stamp,
        install_id: superblock.install,
    };
    accept(&recovered)?;

    let twin = broken_twin.map(|page| (page, superblock));
    let rejected = ring.newer_or_broken(chosen.seq);
    repair_and_sync(&file, twin, rejected, &newer)?;
    // The file got its name just now, or from a process that ended before it synced the directory.
    if !planted("name-not-synced") {
        options.vfs.sync_dir(dir).map_err(|e| Error::io("sync", dir, None, e))?;
    }

    let last_keys = last_keys(&checkpoint, trees)?;
    let size_mark = chosen.size_mark;
    let written = ring.written(chosen.seq, superblock.uuid);
    let checkpointer = Checkpointer::new(superblock.uuid, file, space, unread, written, chosen.seq);
    Ok(OpenedStore { lock, checkpointer, checkpoint, last_keys, recovered, size_mark })
}

/// Makes the first writes of an open, and syncs them: restores a broken copy of the superblock, and zeroes the slots
/// and bitmaps that do not belong to the history of the chosen checkpoint.
fn repair_and_sync(
    file: &TreeFile,
    broken_twin: Option<(PageId, Superblock)>,
    slots: impl Iterator<Item = PageId>,
    bitmaps: &[PageId],
) -> Result<()> {
    // These writes may reach the disk in any order, because each of them alone is harmless.
    let write = |page: PageId, bytes: &[u8]| file.write(page, &[IoSlice::new(bytes)]);
    if let Some((page, superblock)) = broken_twin {
        write(page, &superblock.encode())?;
    }
    if !planted("rejected-slot-kept") {
        for page in slots {
            hit("slot-zeroed");
            write(page, &ZEROS)?;
        }
    }
    for page in bitmaps {
        write(*page, &ZEROS)?;
    }
    file.sync()
}

pub(crate) fn previous(slot: &CommitSlot) -> SlotMapInfo {
    SlotMapInfo { seq: slot.seq, high_water: slot.high_water, digest: slot.map_digest }
}

/// Returns the superblock, and the page of its copy if that is corrupt and must be written again.
pub(crate) fn read_superblock(file: &TreeFile, pages: u64) -> Result<(Superblock, Option<PageId>)> {
    if pages < space::FIRST_DATA {
        let what = "a tree file has at least its superblocks, slots and first bitmaps";
        return Err(Corruption::new(file.path(), what).mismatch(space::FIRST_DATA, pages).into());
    }
    let mut found = None;
    let mut broken = None;
    let mut refused = None;
    for at in (0..SUPERBLOCKS).map(PageId::new) {
        match Superblock::decode(&read_page(file, at)?) {
            Ok(superblock) => found = found.or(Some(superblock)),
            Err(reason) => {
                broken = Some(at);
                // If a whole copy refuses this build, that counts more than damage to the other copy.
                let whole = !matches!(reason, SuperblockError::NotOurs | SuperblockError::Damaged { .. });
                if whole {
                    return Err(refuse(file, at, reason));
                }
                refused = refused.or(Some((at, reason)));
            }
        }
    }
    match (found, refused) {
        (Some(superblock), _) => Ok((superblock, broken)),
        (None, Some((at, reason))) => Err(refuse(file, at, reason)),
        (None, None) => unreachable!("each twin is found or refused"),
    }
}

fn refuse(file: &TreeFile, at: PageId, reason: SuperblockError) -> Error {
    let mismatch = |what: &str, found: String, supported: String| {
        let file = file.path().to_path_buf();
        Error::from(FormatMismatch { file, what: what.into(), found, supported })
    };
    match reason {
        SuperblockError::NotOurs => {
            Corruption::new(file.path(), "magic of the superblock").page(at.get()).into()
        }
        SuperblockError::Damaged { expected, found } => {
            Corruption::new(file.path(), "checksum of the superblock")
                .page(at.get())
                .mismatch(format_args!("{expected:#010x}"), format_args!("{found:#010x}"))
                .into()
        }
        SuperblockError::Format(format) => mismatch("format", format.to_string(), FORMAT.to_string()),
        SuperblockError::Flags(flags) => {
            mismatch("required feature flags", format!("{flags:#x}"), "none of them".into())
        }
        SuperblockError::PageBytes(bytes) => mismatch("page size", bytes.to_string(), PAGE_BYTES.to_string()),
    }
}

pub(crate) fn read_page(file: &TreeFile, at: PageId) -> Result<[u8; PAGE_BYTES]> {
    let mut page = [0; PAGE_BYTES];
    file.read(at, &mut page)?;
    Ok(page)
}

/// The four positions of the ring.
#[derive(Clone)]
pub(crate) struct SlotRing {
    pub(crate) positions: Vec<RingEntry>,
}

#[derive(Clone)]
pub(crate) struct RingEntry {
    pub(crate) page: PageId,
    /// The slot, if it is whole.
    pub(crate) slot: Option<CommitSlot>,
    crc: u32,
    /// All bytes of the position. A checksum over a whole slot could not replace them: the slot ends with its own
    /// checksum, which makes the result the same for every slot.
    pub(crate) bytes: Box<[u8]>,
    pub(crate) blank: bool,
}

impl SlotRing {
    pub(crate) fn read(file: &TreeFile, uuid: u64) -> Result<SlotRing> {
        let mut positions = Vec::new();
        for at in slot::positions() {
            let page = read_page(file, at)?;
            let slot = CommitSlot::decode(&page, uuid, at);
            let blank = page.iter().all(|byte| *byte == 0);
            positions.push(RingEntry {
                page: at,
                slot,
                crc: slot::crc(&page),
                bytes: Box::from(&page[..]),
                blank,
            });
        }
        Ok(SlotRing { positions })
    }

    pub(crate) fn whole(&self, seq: u64) -> Option<&CommitSlot> {
        self.positions.iter().filter_map(|at| at.slot.as_ref()).find(|slot| slot.seq == seq)
    }

    pub(crate) fn newest_whole(&self) -> Option<&CommitSlot> {
        self.positions.iter().filter_map(|at| at.slot.as_ref()).max_by_key(|slot| slot.seq)
    }

    fn crc(&self, seq: u64) -> Option<u32> {
        let mut positions = self.positions.iter();
        positions.find(|at| at.slot.as_ref().is_some_and(|slot| slot.seq == seq)).map(|at| at.crc)
    }

    /// Returns the newest slot whose roots verify. If a newer slot is whole but cannot be used, returns its fault
    /// too.
    pub(crate) fn choose(
        &self,
        file: &TreeFile,
        uuid: u64,
        pages: u64,
    ) -> Result<(&CommitSlot, Option<Corruption>)> {
        let mut slots: Vec<&CommitSlot> = self.positions.iter().filter_map(|at| at.slot.as_ref()).collect();
        slots.sort_by_key(|slot| std::cmp::Reverse(slot.seq));
        let mut damage = None;
        for slot in slots {
            let misfit = short_file(file, slot, pages).or_else(|| self.unchained(file, slot));
            match if misfit.is_some() { misfit } else { check_roots(file, uuid, slot)? } {
                None => return Ok((slot, damage)),
                Some(found) => damage = damage.or(Some(found)),
            }
        }
        let none = || Corruption::new(file.path(), "commit slots: none of the four is whole");
        Err(damage.unwrap_or_else(none).into())
    }

    /// Checks the checksum that each slot stores of the slot before it. If it does not match the slot on disk, this
    /// slot is left over from an abandoned history.
    fn unchained(&self, file: &TreeFile, slot: &CommitSlot) -> Option<Corruption> {
        let before = self.crc(slot.seq - 1).filter(|crc| *crc != slot.previous_crc)?;
        let damage = Corruption::new(file.path(), format!("checksum of the slot before {}", slot.seq));
        let damage = damage.page(slot::position(slot.seq).get());
        Some(damage.mismatch(format_args!("{:#010x}", slot.previous_crc), format_args!("{before:#010x}")))
    }

    pub(crate) fn newer_or_broken(&self, chosen: u64) -> impl Iterator<Item = PageId> {
        let bad = self.positions.iter().filter(move |at| match &at.slot {
            Some(slot) => slot.seq > chosen,
            None => !at.blank,
        });
        bad.map(|at| at.page)
    }

    /// Returns the slots up to the chosen one, oldest first.
    pub(crate) fn written(&self, chosen: u64, uuid: u64) -> VecDeque<WrittenSlot> {
        let whole = self.positions.iter().filter_map(|at| at.slot.as_ref()).filter(|slot| slot.seq <= chosen);
        let mut written: Vec<WrittenSlot> = whole
            .map(|slot| WrittenSlot {
                seq: slot.seq,
                applied: slot.meta.applied_index,
                crc: slot::crc(&slot.encode(uuid)),
            })
            .collect();
        written.sort_by_key(|written| written.seq);
        written.into()
    }
}

/// Returns a fault if the slot needs more pages than the file has. A file that is long enough proves nothing.
fn short_file(file: &TreeFile, slot: &CommitSlot, pages: u64) -> Option<Corruption> {
    let damage = || {
        let damage = Corruption::new(file.path(), "pages of the file").page(slot::position(slot.seq).get());
        damage.mismatch(slot.high_water, pages)
    };
    (slot.high_water > pages).then(damage)
}

/// Compares the header page of each root with the slot's checksum for it.
fn check_roots(file: &TreeFile, uuid: u64, slot: &CommitSlot) -> Result<Option<Corruption>> {
    for (id, root) in &slot.roots {
        let Some(ptr) = &root.ptr else { continue };
        let damage = |what: &str| Corruption::new(file.path(), what).page(ptr.page.get()).tree(id);
        if ptr.page.get() + u64::from(ptr.npages) > slot.high_water {
            return Ok(Some(damage("root beyond the last used page")));
        }
        let page = read_page(file, ptr.page)?;
        let sum = crc::header_page(crc::salt(uuid, ptr.page, ptr.birth), &page);
        if sum != ptr.crc {
            let what = damage("checksum of a root");
            return Ok(Some(what.mismatch(format_args!("{:#010x}", ptr.crc), format_args!("{sum:#010x}"))));
        }
    }
    Ok(None)
}

/// Returns the roots in the order of the schema. A tree that the slot does not know is new and empty.
pub(crate) fn match_schema(
    file: &TreeFile,
    trees: &ResolvedSchema,
    slot: &CommitSlot,
) -> Result<Vec<TreeRoot>> {
    let known = |id: &u8| trees.schema().iter().any(|tree| tree.id == *id);
    if let Some((id, _)) = slot.roots.iter().find(|(id, _)| !known(id)) {
        let ids: Vec<String> = trees.schema().iter().map(|tree| tree.id.to_string()).collect();
        let found = id.to_string();
        let supported = ids.join(", ");
        let file = file.path().to_path_buf();
        return Err(FormatMismatch { file, what: "tree".into(), found, supported }.into());
    }
    let root =
        |id: u8| slot.roots.iter().find(|(known, _)| *known == id).map_or(TreeRoot::EMPTY, |(_, root)| *root);
    Ok(trees.schema().iter().map(|tree| root(tree.id)).collect())
}

pub(crate) fn last_keys(checkpoint: &Checkpoint, trees: &ResolvedSchema) -> Result<Vec<Option<AppendKey>>> {
    let mut keys = Vec::new();
    for (tree_index, tree) in trees.schema().iter().enumerate() {
        let mut last = None;
        if tree.kind == TreeKind::Append {
            let mut cursor = checkpoint.cursor(tree_index);
            cursor.seek_last()?;
            last = cursor.prev()?.and_then(|entry| entry.key().first_chunk().copied());
        }
        keys.push(last);
    }
    Ok(keys)
}
