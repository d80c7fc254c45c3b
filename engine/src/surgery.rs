// SPDX-License-Identifier: Apache-2.0
//! Surgery: repairs a corrupt tree file, as far as that is possible without guessing.
//!
//! Owns      the return to the previous checkpoint, and the rebuild of the space map from the trees.
//! Holds     1. the store is locked, so no member runs on it;
//!           2. the roots of the previous checkpoint verify; the map is built from a complete walk of the trees;
//!           3. the repaired store is an ordinary one: the next start needs no surgery.
//! Never     works on the only copy: the caller made one first. Never invents an entry.

use std::io::IoSlice;
use std::path::Path;
use std::sync::Arc;

use crate::db::Db;
use crate::error::{Corruption, Error, Result};
use crate::format::slot::CommitSlot;
use crate::inspect::{Findings, Store};
use crate::io::{OpenHow, Vfs};
use crate::options::Options;
use crate::page::PAGE_BYTES;
use crate::recover::{self, FILE_NAME, SlotRing};
use crate::schema::Schema;
use crate::space::{self, MAPS_OF_REGION, REUSE_AFTER};
use crate::treefile::TreeFile;

/// The checkpoint that a store left, and the earlier one that it returned to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RollbackReport {
    pub from: CommitSlot,
    pub to: CommitSlot,
}

/// The contents of a rebuilt space map.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RebuiltMap {
    /// Used pages according to the old map. `None` if the old map did not match its slot.
    pub used_before: Option<u64>,
    pub used: u64,
}

/// Makes the store in `dir` start from the checkpoint before its newest usable one.
///
/// # Errors
/// [`Error::Corrupt`] if no earlier checkpoint has roots that verify; [`Error::Locked`].
pub fn previous_slot(dir: &Path, options: &Options) -> Result<RollbackReport> {
    let _lock = recover::lock(dir, options)?;
    let file = open(dir, &*options.vfs)?;
    let pages = file.pages()?;
    let (superblock, _) = recover::read_superblock(&file, pages)?;
    let ring = SlotRing::read(&file, superblock.uuid)?;
    let from = ring.choose(&file, superblock.uuid, pages)?.0.clone();
    let none = |error: Error| match error {
        Error::Corrupt(_) => {
            let what = format!("commit slots: the only slot is of checkpoint {}", from.seq);
            Corruption::new(file.path(), what).into()
        }
        other => other,
    };
    let before = ring.below(from.seq);
    let to = before.choose(&file, superblock.uuid, pages).map_err(none)?.0.clone();
    let zeros = vec![0; PAGE_BYTES];
    for page in ring.newer_or_broken(to.seq) {
        file.write(page, &[IoSlice::new(&zeros)])?;
    }
    file.sync()?;
    Ok(RollbackReport { from, to })
}

/// Rebuilds the space map of the store in `dir` from a walk over all trees. Ignores the old map.
///
/// # Errors
/// [`Error::Corrupt`] if a tree cannot be walked to its end, or a page is part of two nodes. Nothing is changed then.
pub fn rebuild_space_map(dir: &Path, schema: Schema, options: &Options) -> Result<RebuiltMap> {
    let used_before = {
        let _lock = recover::lock(dir, options)?;
        let store = Store::open(&options.vfs, dir, schema)?;
        walk(&store)?;
        let used = store.used_runs()?.map(|runs| runs.iter().map(|(_, n)| n).sum());
        let file = open(dir, &*options.vfs)?;
        let zeros = vec![0; PAGE_BYTES];
        for region in 0..space::regions(file.pages()?) {
            let versions = (0..MAPS_OF_REGION).map(|copy| space::map_page(region, copy));
            for page in versions.filter(|page| page.get() < store.file_pages()) {
                file.write(page, &[IoSlice::new(&zeros)])?;
            }
        }
        file.sync()?;
        used
    };
    // A start without a map walks the trees. Each checkpoint from now on has a map of its own; after three of them
    // every checkpoint that a start could return to has one.
    let (db, _) = Db::open(dir, schema, options.clone())?;
    for _ in 0..REUSE_AFTER {
        let meta = db.view().meta().clone();
        let stamp = db.view().stamp();
        db.begin()?.commit(meta, stamp)?;
        db.checkpoint()?;
    }
    db.confirm()?;
    Ok(RebuiltMap { used_before, used: db.stats().used_bytes / PAGE_BYTES as u64 })
}

/// Walks all trees. Fails on corruption and on a page that two nodes share.
fn walk(store: &Store) -> Result<()> {
    let mut findings = Findings::default();
    let mut extents: Vec<(u64, u64)> = Vec::new();
    for tree in store.schema() {
        store.check_tree(tree, &mut findings, &mut |extent| {
            extents.push((extent.page.get(), extent.npages.into()));
            Ok(())
        })?;
    }
    if let Some((damage, _)) = findings.damage.into_iter().next() {
        return Err(damage);
    }
    extents.sort_unstable();
    let shared = extents.windows(2).find(|pair| pair[0].0 + pair[0].1 > pair[1].0);
    match shared {
        Some(pair) => Err(Corruption::new(store.path(), "a page of two nodes").page(pair[1].0).into()),
        None => Ok(()),
    }
}

fn open(dir: &Path, vfs: &dyn Vfs) -> Result<Arc<TreeFile>> {
    let path = dir.join(FILE_NAME);
    let handle = vfs.open(&path, OpenHow::ReadWrite).map_err(|e| Error::io("open", &path, None, e))?;
    Ok(Arc::new(TreeFile::new(handle, &path)))
}

impl SlotRing {
    /// Returns the ring without the slots of `seq` and above.
    fn below(&self, seq: u64) -> SlotRing {
        let positions = self.positions.iter().cloned().map(|mut at| {
            at.slot = at.slot.filter(|slot| slot.seq < seq);
            at
        });
        SlotRing { positions: positions.collect() }
    }
}
