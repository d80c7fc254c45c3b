// SPDX-License-Identifier: Apache-2.0
//! Scrub: reads everything that the newest checkpoint needs from the disk and checks it, a little at a time.
//!
//! Owns      the position of a pass, and its reports of corruption.
//! Holds     1. reads go past the page cache where the system can do that, and the next reader of a page checks it
//!              again, even if it passed before;
//!           2. bad data is read again three times before it counts as corruption; corruption stops neither the pass
//!              nor the store;
//!           3. each step reads the checkpoint that is the newest at that moment, so a pass holds no pages between
//!              steps. Data that a checkpoint writes behind the pass was checked when it was written.
//! Never     repairs anything but the dictionaries, of which the file has a second copy. It never waits
//!           for the disk while it holds a lock that others need, and never sets its own speed.

use crate::checkpoint::Checkpoint;
use crate::commit::CheckpointSeq;
use crate::db::Db;
use crate::dictionaries::{DictionarySet, list_copy};
use crate::error::{Error, Result};
use crate::format::slot::{self, CommitSlot};
use crate::format::superblock::{SUPERBLOCKS, Superblock};
use crate::inspect::HiddenKeys;
use crate::io::Budget;
use crate::page::{PAGE_BYTES, PageId};
use crate::schema::TreeKind;
use crate::tree::{self, Extent, ScrubRange, Visitor};
use crate::treefile::{DirectSource, TreeFile};

/// The position of a scrub. A new one begins at the first page.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Scrub {
    at: ScrubPosition,
    /// The newest checkpoint when the pass began.
    began: CheckpointSeq,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
enum ScrubPosition {
    /// At the superblocks, the slot and the space map.
    #[default]
    Head,
    /// At this key of the tree with this index in the schema.
    Tree(usize, Vec<u8>),
}

impl Scrub {
    /// Returns the position in a form that [`Db::resume_scrub`] takes: a CRC-32 of the rest, the checkpoint at which the
    /// pass began, the index of the tree, and the next key. Returns `None` before the first tree.
    pub fn to_bytes(&self) -> Option<Vec<u8>> {
        let ScrubPosition::Tree(tree_index, key) = &self.at else { return None };
        let body = [&self.began.0.to_le_bytes()[..], &(*tree_index as u64).to_le_bytes(), key].concat();
        Some([&crc32fast::hash(&body).to_le_bytes()[..], &body].concat())
    }
}

/// Data that the disk does not return as it was written.
#[derive(Clone, Debug)]
pub struct Damage {
    /// [`Error::Corrupt`] with file, page and tree, or [`Error::Io`] for a page that cannot be read.
    pub error: Error,
    /// The corrupt tree and the range of its keys that cannot be reached. `None` outside the trees.
    pub keys: Option<(&'static str, HiddenKeys)>,
}

/// What one step of a scrub did.
#[derive(Clone, Debug, Default)]
pub struct ScrubStep {
    /// Bytes read. Repeated reads do not count.
    pub bytes: u64,
    /// Extents and pages that were wrong at first and right when read again.
    pub reread: u64,
    pub damage: Vec<Damage>,
    /// This step ended the pass. The next step begins another one.
    pub pass_ended: bool,
}

impl Db {
    /// Returns the scrub that [`Scrub::to_bytes`] has saved, also in an earlier process. Returns `None` if the bytes
    /// are corrupt, or name no tree of this store.
    pub fn resume_scrub(&self, bytes: &[u8]) -> Option<Scrub> {
        let (checksum, body) = bytes.split_first_chunk()?;
        let (began, rest) = body.split_first_chunk()?;
        let (tree_index, key) = rest.split_first_chunk()?;
        let tree_index = usize::try_from(u64::from_le_bytes(*tree_index)).ok()?;
        let is_valid = u32::from_le_bytes(*checksum) == crc32fast::hash(body)
            && tree_index < self.shared().trees().len();
        is_valid.then(|| Scrub {
            at: ScrubPosition::Tree(tree_index, key.to_vec()),
            began: CheckpointSeq(u64::from_le_bytes(*began)),
        })
    }

    /// Continues a scrub until about `budget` is read. Bypasses the page cache and holds a lock only for a moment. It
    /// never fails: a page that cannot be read is reported as corruption.
    pub fn scrub(&self, scrub: &mut Scrub, budget: Budget) -> ScrubStep {
        let state = self.shared().published();
        let mut scrubbed = ScrubStep::default();
        scrub.at = match std::mem::take(&mut scrub.at) {
            ScrubPosition::Head => {
                scrub.began = state.checkpoint.seq;
                self.scrub_head(&state.checkpoint, &mut scrubbed);
                ScrubPosition::Tree(0, Vec::new())
            }
            ScrubPosition::Tree(tree_index, from) => {
                let kind = state.trees.schema()[tree_index].kind;
                let newest = if kind == TreeKind::Append { scrub.began.0 } else { u64::MAX };
                let pages_max = budget.bytes.div_ceil(PAGE_BYTES as u64).max(1);
                let part = ScrubRange { from: &from, pages_max, newest };
                let next = self.scrub_tree(&state.checkpoint, tree_index, part, &mut scrubbed);
                next.map_or(ScrubPosition::Tree(tree_index + 1, Vec::new()), |next| {
                    ScrubPosition::Tree(tree_index, next)
                })
            }
        };
        if matches!(scrub.at, ScrubPosition::Tree(tree_index, _) if tree_index == state.trees.len()) {
            *scrub = Scrub::default();
            scrubbed.pass_ended = true;
        }
        scrubbed
    }

    /// Scrubs a part of one tree. Returns the key to continue from, or `None` at the end of the tree.
    fn scrub_tree(
        &self,
        checkpoint: &Checkpoint,
        tree_index: usize,
        part: ScrubRange<'_>,
        scrubbed: &mut ScrubStep,
    ) -> Option<Vec<u8>> {
        let name = self.shared().trees().schema()[tree_index].name;
        let medium = DirectSource::new(checkpoint.source().file());
        let mut visitor = DamageCollector { tree: name, scrubbed };
        let ctx = checkpoint.ctx(tree_index);
        let root = &checkpoint.roots[tree_index];
        let done = tree::scrub(&medium, ctx, root, part, &mut visitor);
        let tree::ScrubResult { pages, reread, next } = done.expect("the reporter ends no walk");
        scrubbed.bytes += pages * PAGE_BYTES as u64;
        scrubbed.reread += reread;
        if checkpoint.dictionary_tree() == Some(tree_index) && !scrubbed.damage.is_empty() {
            excuse_damaged_copies(self, checkpoint, scrubbed);
        }
        next
    }

    /// Scrubs the superblocks, the newest slot and the space map.
    fn scrub_head(&self, checkpoint: &Checkpoint, scrubbed: &mut ScrubStep) {
        let file = checkpoint.source().file();
        let (uuid, map) = {
            let mut checkpointer = self.checkpointer();
            if let Err(error) = checkpointer.read_space_map(self.shared()) {
                scrubbed.damage.push(Damage { error, keys: None });
            }
            (checkpointer.uuid, checkpointer.space.map_pages())
        };
        let superblock = Superblock { uuid, install: self.install_id() };
        for copy in 0..SUPERBLOCKS {
            let is = |page: &[u8; PAGE_BYTES]| Superblock::decode(page) == Ok(superblock);
            check_page(file, PageId::new(copy), "superblock", is, scrubbed);
        }
        // After four more checkpoints another slot is at this position.
        let at = slot::position(checkpoint.seq.0);
        let is = |page: &[u8; PAGE_BYTES]| {
            CommitSlot::decode(page, uuid, at).is_some_and(|slot| slot.seq >= checkpoint.seq.0)
        };
        check_page(file, at, "commit slot", is, scrubbed);
        for version in map {
            let is = |page: &[u8; PAGE_BYTES]| {
                let still = || self.checkpointer().space.map_pages().contains(&version);
                version.is(page, uuid) || !still()
            };
            check_page(file, version.page, "bitmap of the space map", is, scrubbed);
        }
    }
}

/// Takes back the reports of a step in the tree of dictionaries, if the next checkpoint can write all of them again.
fn excuse_damaged_copies(db: &Db, checkpoint: &Checkpoint, scrubbed: &mut ScrubStep) {
    let repair = || {
        // A checkpoint replaces blobs without reading them, but it needs the leaf.
        let list = checkpoint.dictionary_source().tree.and_then(|(_, root)| root.ptr);
        let checkpointer = db.checkpointer();
        let is_at = |damage: &Damage, page: PageId| matches!(&damage.error, Error::Corrupt(found) if found.page == Some(page.get()));
        if let Some(list) = list.filter(|list| scrubbed.damage.iter().any(|damage| is_at(damage, list.page)))
            && let Some(copy) = list_copy::find(&checkpointer.file, checkpointer.uuid, list)?
        {
            checkpointer.file.write(list.page, &[std::io::IoSlice::new(&*copy)])?;
        }
        drop(checkpointer);
        DictionarySet::read(checkpoint.dictionary_source())?;
        checkpoint.dictionaries()?.request_repair(checkpoint.dictionary_source())
    };
    if repair().is_ok() {
        scrubbed.damage.clear();
    }
}

/// Checks a page, and adds the result to `scrubbed`.
fn check_page(
    file: &TreeFile,
    at: PageId,
    what: &str,
    is: impl Fn(&[u8; PAGE_BYTES]) -> bool,
    scrubbed: &mut ScrubStep,
) {
    scrubbed.bytes += PAGE_BYTES as u64;
    match file.check_page(at, what, is) {
        Ok(rereads) => scrubbed.reread += u64::from(rereads > 0),
        Err(error) => scrubbed.damage.push(Damage { error, keys: None }),
    }
}

/// Collects the reports of one step. A step has at most one report for each page that it reads.
struct DamageCollector<'r> {
    tree: &'static str,
    scrubbed: &'r mut ScrubStep,
}

impl Visitor for DamageCollector<'_> {
    fn extent(&mut self, _: &Extent) -> Result<()> {
        Ok(())
    }

    fn damage(&mut self, error: Error, low: &[u8], high: Option<&[u8]>) -> Result<()> {
        let error = error.in_tree(self.tree);
        let keys = HiddenKeys { low: low.to_vec(), high: high.map(<[u8]>::to_vec) };
        self.scrubbed.damage.push(Damage { error, keys: Some((self.tree, keys)) });
        Ok(())
    }
}
