// SPDX-License-Identifier: Apache-2.0
//! Makes the first store of a member: a copy of etcd's history, brought to the end of the newest log.
//!
//! Owns      the copy, the checks that it continues into the source's database, and the store of a witness.
//! Holds     1. a copy has only committed revisions, so any member's copy can lead to the same store;
//!           2. each checkpoint of a finished store has the whole state.
//! Never     continues a copy that an earlier process has left.

use crate::{Result, SourcePage, TakeoverError, agreement::Origin};
use bytes::Bytes;
use cairn_core::{
    ClusterId,
    etcd::{EtcdDatabase, LogReplayer},
    founders::Founders,
    mirror::MirrorChange,
    repair::store_file,
    replay::replay,
    state::members::REMOVED,
};
use cairn_engine::{Db, InstallId, Options};
use cairn_mvcc::{PurgeBudget, PurgeProgress, SCHEMA, SmallTree, Store};
use std::{
    fs::{self, File},
    path::{Path, PathBuf},
};

/// The key that marks the store of a witness. Any store that replaces it lacks the mark.
pub(crate) const WITNESS_MARK: &[u8] = b"awaits_etcd_data";
/// A start may choose any of this many checkpoints.
const CHECKPOINTS: u32 = 4;
/// A copy that follows etcd keeps at most this much outside its file. Clients wait while the last of it is written.
const FOLLOWING_OVERLAY_BYTES: u64 = 4 << 20;
const PURGE_STEP: PurgeBudget = PurgeBudget { entries: 10_000, break_holds: false };
/// A store needs this many percent of its source's bytes, and these bytes for its log and its reserves.
const SPACE_PERCENT: u64 = 130;
const SPACE_BYTES_MIN: u64 = 32 << 20;
/// etcd's default.
const BCRYPT_COST: u32 = 10;

/// A closed store that has applied the origin, in a directory of its own.
#[derive(Debug)]
pub struct FinishedStore(pub(crate) PathBuf);

/// The keys and the history of etcd up to some revision.
pub struct HistoryCopy {
    dir: PathBuf,
    db: Db,
    store: Store,
    /// It exists once the copy has the whole database of the source.
    replayer: Option<LogReplayer>,
    entry_count: usize,
}

/// Refuses a conversion for which the disk is too small.
///
/// # Errors
/// [`TakeoverError::NoSpace`], or if the database is damaged.
pub fn check_space(dir: &Path, database: &EtcdDatabase<File>, options: &Options) -> Result<()> {
    let Some(space) = options.vfs.room(dir).map_err(TakeoverError::io(dir))? else { return Ok(()) };
    let needed_for = |bytes: u64| bytes / 100 * SPACE_PERCENT + SPACE_BYTES_MIN;
    if needed_for(database.bytes()) <= space.free_bytes {
        return Ok(());
    }
    // Much of a database may be free pages. Only a scan shows how much.
    let needed_bytes = needed_for(database.history_bytes()?);
    if needed_bytes <= space.free_bytes {
        return Ok(());
    }
    Err(TakeoverError::NoSpace { dir: dir.to_path_buf(), needed_bytes, free_bytes: space.free_bytes })
}

/// Makes an empty store in a new `dir`. Its number is that of a member's first store.
pub(crate) fn create(dir: &Path, member_id: u64, options: &Options) -> Result<Db> {
    remove_dir(dir)?;
    options.vfs.create_dir(dir).map_err(TakeoverError::io(dir))?;
    // It compresses as every restore does: data that fitted a quota must fit it again.
    Ok(Db::create(dir, SCHEMA, InstallId(member_id), options.clone())?)
}

pub(crate) fn remove_dir(dir: &Path) -> Result<()> {
    if dir.exists() { fs::remove_dir_all(dir).map_err(TakeoverError::io(dir)) } else { Ok(()) }
}

pub(crate) fn fold_if_above(db: &Db, overlay_bytes: u64) -> cairn_engine::Result<()> {
    if db.overlay_bytes() > overlay_bytes { fold(db) } else { Ok(()) }
}

fn fold(db: &Db) -> cairn_engine::Result<()> {
    db.checkpoint()?;
    db.confirm()
}

/// Gives a loaded store the members and the position of the origin, and closes it.
pub(crate) fn found(db: Db, dir: &Path, origin: &Origin) -> Result<FinishedStore> {
    Store::open(db.clone())?.batch()?.commit(origin.index(), origin.term)?;
    let source = &origin.source;
    let founders = Founders { cluster_id: ClusterId(source.cluster_id), members: source.members.clone() };
    let mut state = replay(&db, Vec::new(), |_| Ok(()))?;
    for _ in 0..CHECKPOINTS {
        state.refound(&founders)?;
        let mut batch = state.store_mut().batch()?;
        for id in &source.removed_ids {
            batch.small_put(SmallTree::Member, &id.to_be_bytes(), Bytes::from_static(REMOVED))?;
        }
        batch.commit(origin.index(), origin.term)?;
        db.checkpoint()?;
    }
    db.confirm()?;
    Ok(FinishedStore(store_file(dir)))
}

/// Makes a store that has the members and no data.
pub(crate) fn for_witness(
    dir: &Path,
    member_id: u64,
    origin: &Origin,
    options: &Options,
) -> Result<FinishedStore> {
    let db = create(dir, member_id, options)?;
    let mut store = Store::open(db.clone())?;
    let mut batch = store.batch()?;
    batch.small_put(SmallTree::Meta, WITNESS_MARK, Bytes::new())?;
    batch.commit(0, 0)?;
    drop(store);
    found(db, dir, origin)
}

impl HistoryCopy {
    /// Converts the history of a database into a new `dir`. Tells `progress` the bytes of each step.
    ///
    /// # Errors
    /// If the database is damaged, or the disk fails.
    pub fn load(
        dir: &Path,
        member_id: u64,
        database: &EtcdDatabase<File>,
        options: &Options,
        mut progress: impl FnMut(usize),
    ) -> Result<HistoryCopy> {
        let db = create(dir, member_id, options)?;
        database.load_history(&db, &mut |db, bytes| {
            progress(bytes);
            fold_if_above(db, options.overlay_bytes)
        })?;
        fold(&db)?;
        let store = Store::open(db.clone())?;
        Ok(HistoryCopy { dir: dir.to_path_buf(), db, store, replayer: None, entry_count: 0 })
    }

    /// Returns the revision and the compact revision of the history.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn revisions(&self) -> Result<(i64, i64)> {
        Ok((self.store.revision()?, self.store.compact_revision()?))
    }

    /// Returns how many entries after the source's database it has applied.
    pub fn entry_count(&self) -> usize {
        self.entry_count
    }

    /// Adds the next whole revisions.
    ///
    /// # Errors
    /// [`TakeoverError::Misfit`] if they do not continue the history.
    pub fn append(&mut self, changes: &[MirrorChange]) -> Result<()> {
        assert!(self.replayer.is_none(), "the history ends where the source's database does");
        let mut batch = self.store.batch()?;
        if !batch.repeat(&Vec::from_iter(changes.iter().map(MirrorChange::borrowed)))? {
            return Err(TakeoverError::Misfit);
        }
        batch.commit(0, 0)?;
        Ok(fold_if_above(&self.db, FOLLOWING_OVERLAY_BYTES)?)
    }

    /// Repeats a compaction, unless the copy has it or does not reach that far.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn compact(&mut self, to: i64) -> Result<()> {
        let (revision, compact_revision) = self.revisions()?;
        if compact_revision < to && to <= revision {
            let mut batch = self.store.batch()?;
            batch.compact(to)?;
            batch.commit(0, 0)?;
        }
        Ok(())
    }

    /// Frees a bounded part of what compactions have left. Returns whether more is left.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn purge_step(&mut self) -> Result<bool> {
        let progress = self.store.purge_step(PURGE_STEP)?;
        if progress == PurgeProgress::AwaitsCheckpoint {
            fold(&self.db)?;
        }
        Ok(progress != PurgeProgress::Idle)
    }

    /// Takes in the page that the source has returned for this copy's revision and count of entries.
    ///
    /// # Errors
    /// [`TakeoverError::Misfit`] if the copy is ahead of the source's database, or behind its last compaction.
    pub fn take_in(&mut self, page: &SourcePage) -> Result<()> {
        if self.replayer.is_none() {
            self.take_in_database(page)?;
        }
        let Some(replayer) = &mut self.replayer else { return Ok(()) };
        for entry in &page.entries {
            // etcd 3.4 logs passwords in the clear. All members must store the same hash.
            let salt = u128::from(entry.term) << 64 | u128::from(entry.index);
            let hash = |password: &str| bcrypt::hash_with_salt(password, BCRYPT_COST, salt.to_be_bytes());
            replayer.apply(entry, &|password| hash(password).ok().map(|parts| parts.to_string()))?;
            self.entry_count += 1;
        }
        Ok(fold_if_above(&self.db, FOLLOWING_OVERLAY_BYTES)?)
    }

    fn take_in_database(&mut self, page: &SourcePage) -> Result<()> {
        let (revision, compact_revision) = self.revisions()?;
        let fits = (page.compact_revision..=page.revision).contains(&revision);
        if !fits || compact_revision > page.compact_revision {
            return Err(TakeoverError::Misfit);
        }
        self.append(&page.changes)?;
        let Some(rest) = &page.rest else { return Ok(()) };
        if self.store.revision()? != page.revision {
            return Err(TakeoverError::Misfit);
        }
        self.compact(page.compact_revision)?;
        EtcdDatabase::open(&rest[..])?.load_rest(&self.db)?;
        self.replayer = Some(LogReplayer::new(&self.db, None)?);
        Ok(())
    }

    /// Ends the copy after the source's last page.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn finish(self, origin: &Origin) -> Result<FinishedStore> {
        let HistoryCopy { dir, db, store, replayer, .. } = self;
        assert!(replayer.is_some(), "the copy has the whole database of the source");
        drop((store, replayer));
        found(db, &dir, origin)
    }
}
