// SPDX-License-Identifier: Apache-2.0
//! Creates the first store of a member: a copy of etcd's history, brought to the end of the newest WAL.
//!
//! Owns      the copy, the checks that it continues into the source's database, and the store of a witness.
//! Holds     1. a copy has only committed revisions, so any member's copy can lead to the same store;
//!           2. each checkpoint of a finished store has the whole state.
//! Never     continues a copy that an earlier process has left.

use crate::{
    DataDirs, Result, SourcePage, TakeoverError,
    agreement::Origin,
    file_ops::remove_dir,
    layout::Layout,
    proof::{HashScope, ScopedHash},
};
use bytes::Bytes;
use cairn_core::{
    ClusterId, founders::Founders, mirror::MirrorChange, repair::store_file, replay::replay,
    state::members::REMOVED,
};
use cairn_engine::{Db, InstallId, Options, View};
use cairn_etcd::{EtcdDatabase, LogReplayer, Release, hash_change};
use cairn_mvcc::{InspectedStore, PurgeBudget, PurgeProgress, SCHEMA, SmallTree, Store};
use std::{
    fs::File,
    path::{Path, PathBuf},
};

/// The key that marks the store of a witness. Any store that replaces it lacks the mark.
const WITNESS_MARK: &[u8] = b"awaits_etcd_data";
/// A start may choose any of this many checkpoints.
const CHECKPOINTS: u32 = 4;
/// A copy that follows etcd keeps at most this much outside its file. Clients wait while the last of it is written.
const FOLLOWING_OVERLAY_BYTES: u64 = 4 << 20;
const PURGE_STEP: PurgeBudget = PurgeBudget { entries: 10_000, break_holds: false };
/// A store needs this many percent of its source's bytes.
const SPACE_PERCENT: u64 = 130;
/// A member takes writes only while this part of its disk is free, within these bounds. The WAL needs a share of it.
const HEADROOM_DIVISOR: u64 = 6;
const HEADROOM_BYTES: (u64, u64) = (32 << 20, 150 << 20);
const WAL_HEADROOM_PERCENT: u64 = 60;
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
    /// The changes since the copy last had etcd's hash. It is `None` before the first proof.
    unproven: Option<ScopedHash>,
    unproven_bytes: usize,
    source_release: Option<Release>,
    source_hash: Option<ScopedHash>,
}

/// Refuses a conversion for which the disk is too small.
///
/// # Errors
/// [`TakeoverError::NoSpace`], or if the database is corrupt.
pub fn check_space(dir: &Path, database: &EtcdDatabase<File>, options: &Options) -> Result<()> {
    let Some(space) = options.vfs.room(dir).map_err(TakeoverError::io(dir))? else { return Ok(()) };
    let needed_for = |bytes: u64| bytes / 100 * SPACE_PERCENT + headroom_bytes(space.total_bytes);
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

impl DataDirs {
    /// Refuses to go on with a finished copy if the member would take no write.
    ///
    /// # Errors
    /// [`TakeoverError::NoSpace`].
    pub fn check_headroom(&self) -> Result<()> {
        self.check_wal_space()?;
        let dir = Layout::of(self).base;
        let Some(space) = self.options.vfs.room(&dir).map_err(TakeoverError::io(&dir))? else {
            return Ok(());
        };
        let needed_bytes = headroom_bytes(space.total_bytes);
        if needed_bytes > space.free_bytes {
            return Err(TakeoverError::NoSpace { dir, needed_bytes, free_bytes: space.free_bytes });
        }
        Ok(())
    }

    /// Refuses a conversion after which a WAL on a volume of its own would take no write.
    ///
    /// # Errors
    /// [`TakeoverError::NoSpace`].
    pub fn check_wal_space(&self) -> Result<()> {
        let Layout { base, shared_log: Some(log), .. } = Layout::of(self) else { return Ok(()) };
        let room = |dir: &Path| self.options.vfs.room(dir).map_err(TakeoverError::io(dir));
        let Some((data, wal)) = room(&base)?.zip(room(&log.dir)?) else { return Ok(()) };
        // The size of a segment follows the volume of the data.
        let needed_bytes = headroom_bytes(data.total_bytes) / 100 * WAL_HEADROOM_PERCENT;
        if needed_bytes > wal.free_bytes {
            return Err(TakeoverError::NoSpace { dir: log.dir, needed_bytes, free_bytes: wal.free_bytes });
        }
        Ok(())
    }
}

fn headroom_bytes(total_bytes: u64) -> u64 {
    (total_bytes / HEADROOM_DIVISOR).clamp(HEADROOM_BYTES.0, HEADROOM_BYTES.1)
}

/// Makes an empty store in a new `dir`. Its number is that of a member's first store.
pub(crate) fn create(dir: &Path, member_id: u64, options: &Options) -> Result<Db> {
    remove_dir(dir)?;
    options.vfs.create_dir(dir).map_err(TakeoverError::io(dir))?;
    // It compresses as every restore does: data that fitted a quota must fit it again.
    Ok(Db::create(dir, SCHEMA, InstallId(member_id), options.clone())?)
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

/// Returns whether a store is that of a witness. It looks like a valid store without keys and without authentication.
///
/// # Errors
/// If it cannot be read.
pub fn is_witness_store(view: View) -> cairn_engine::Result<bool> {
    let values = InspectedStore::new(view)?.small_scan(SmallTree::Meta)?;
    Ok(values.iter().any(|(key, _)| key == WITNESS_MARK))
}

impl HistoryCopy {
    /// Converts the history of a database into a new `dir`. Calls `progress` with the bytes of each step.
    ///
    /// # Errors
    /// If the database is corrupt, or the disk fails.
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
        Ok(HistoryCopy {
            dir: dir.to_path_buf(),
            db,
            store,
            replayer: None,
            entry_count: 0,
            unproven: None,
            unproven_bytes: 0,
            source_release: None,
            source_hash: None,
        })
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
        if let Some(unproven) = &mut self.unproven {
            unproven.scope.revision = self.store.revision()?;
            unproven.hash = changes.iter().fold(unproven.hash, hash_change);
            self.unproven_bytes += changes.iter().map(prost::Message::encoded_len).sum::<usize>();
        }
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
        if let Some(expected) = self.source_hash {
            self.prove(expected)?;
        }
        EtcdDatabase::open(&rest[..])?.load_rest(&self.db)?;
        self.replayer = Some(LogReplayer::new(&self.db, self.source_release)?);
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
        // Clients wait for the last checkpoints, and training a dictionary can take seconds.
        db.set_compression(false);
        found(db, &dir, origin)
    }
}

impl HistoryCopy {
    /// Compares the copy, at its present revision, with a hash of etcd's data.
    ///
    /// # Errors
    /// [`TakeoverError::WrongHash`], or if the disk fails.
    pub fn prove(&mut self, expected: ScopedHash) -> Result<()> {
        let (revision, floor) = self.revisions()?;
        let actual = if expected.scope.is_whole {
            let hash = self.store.reader().hash_kv_uncached(revision)?.hash;
            Some(ScopedHash { scope: HashScope { revision, floor, is_whole: true }, hash })
        } else {
            self.unproven
        };
        if actual != Some(expected) {
            return Err(TakeoverError::WrongHash(revision));
        }
        self.unproven =
            Some(ScopedHash { scope: HashScope { revision, floor: revision, is_whole: false }, hash: 0 });
        self.unproven_bytes = 0;
        Ok(())
    }

    /// Returns the hash of the changes since the last proof.
    pub fn unproven(&self) -> Option<ScopedHash> {
        self.unproven
    }

    pub fn unproven_bytes(&self) -> usize {
        self.unproven_bytes
    }

    /// Makes the copy prove itself once it has the source's database, and replay the WAL by the rules of a release.
    pub fn expect_source(&mut self, hash: ScopedHash, release: Option<Release>) {
        self.source_hash = Some(hash);
        self.source_release = release;
    }

    /// Returns the bytes that count against the quota.
    pub fn held_bytes(&self) -> u64 {
        self.db.raise_size();
        self.db.held_bytes()
    }
}

#[cfg(test)]
#[path = "store_tests.rs"]
mod tests;
