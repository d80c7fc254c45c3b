// SPDX-License-Identifier: Apache-2.0
//! The swap of etcd's files for Cairn's in a data directory.
//!
//! Owns      the order of the writes and renames.
//! Holds     1. no file of etcd moves before the seal names the origin;
//!           2. after a crash at any point, the next start finds etcd's files whole, or Cairn's.
//! Never     removes a file of etcd.

use crate::{
    DataDirs, EtcdFiles, FinishedStore, Result, TakeoverError, TakeoverRecord,
    agreement::Origin,
    file_ops::{MARK, list_files, move_files, remove_dir, remove_file, rename, sync_dir},
    layout::{Layout, Placement, SharedLogDir},
    seal::Seal,
    store::{self, is_witness_store},
};
use cairn_core::repair::store_file;
use cairn_engine::{
    InstallId,
    inspect::with_store,
    wal::{HardState, LogBase, LogPart, WalOptions},
};
use cairn_mvcc::SCHEMA;
use std::{fs::File, path::Path};

impl DataDirs {
    /// Completes a swap that a crash has cut.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn recover(&self) -> Result<()> {
        // The new files were whole and synced before `member` got its other name.
        if !self.member().exists() && self.etcd_member().exists() && self.staging().exists() {
            rename(&self.staging(), &self.member())?;
        }
        // 0.3.0 carried a `--wal-dir` inside `member` away with that rename, together with the new WAL.
        if let Some(wal) = &self.wal
            && let Ok(inner) = wal.strip_prefix(self.member())
            && self.etcd_member().join(inner).join("wal.etcd").exists()
            && self.is_of_cairn()
            && list_files(wal)?.is_empty()
        {
            rename(&self.etcd_member().join(inner), wal)?;
        }
        Ok(())
    }

    /// # Errors
    /// If the disk fails.
    pub fn remove_copy(&self) -> Result<()> {
        remove_dir(&self.copy())
    }

    /// Opens etcd's files, before or after the swap.
    ///
    /// # Errors
    /// As [`EtcdFiles::open`].
    pub fn open_etcd_files(&self) -> Result<EtcdFiles> {
        let layout = Layout::of(self);
        let was_renamed = self.is_of_cairn() && layout.placement == Placement::Renamed;
        let member = if was_renamed { self.etcd_member() } else { self.original_member() };
        EtcdFiles::open(&member, &layout.etcd_log_dirs(&member))
    }

    /// Returns the content of the seal, or `None` if the directory is not sealed.
    ///
    /// # Errors
    /// If the seal cannot be read, or the takeover is being undone.
    pub fn read_seal(&self) -> Result<Option<TakeoverRecord>> {
        match Seal::read(self)? {
            Some(seal) if seal.is_aborted => Err(TakeoverError::Aborted),
            seal => Ok(seal.map(|seal| seal.record)),
        }
    }

    /// Seals the directory, or replaces the content of its seal.
    ///
    /// # Errors
    /// If the disk fails. The seal is then the old one or the new one.
    pub fn write_seal(&self, record: &TakeoverRecord) -> Result<()> {
        let attempt = Seal::read(self).ok().flatten().map(|seal| seal.attempt).unwrap_or_default();
        Seal { record: record.clone(), attempt, is_aborted: false }.write(self)
    }

    /// Returns whether Cairn's directory has the store of a witness. A start reports a store that cannot be read.
    pub fn has_witness_store(&self) -> bool {
        let is_marked =
            with_store(&self.options.vfs, &self.member(), SCHEMA, |store| is_witness_store(store.view()));
        is_marked.unwrap_or(false)
    }

    /// Puts Cairn's files in the place of etcd's. Without `store`, the member becomes a witness. `salt` is random.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn install(
        &self,
        member_id: u64,
        origin: &Origin,
        store: Option<FinishedStore>,
        salt: u64,
    ) -> Result<()> {
        let staging = self.staging();
        remove_dir(&staging)?;
        self.options.vfs.create_dir(&staging).map_err(TakeoverError::io(&staging))?;
        match store {
            Some(FinishedStore(file)) => rename(&file, &store_file(&staging))?,
            None => drop(store::for_witness(&staging, member_id, origin, &self.options)?),
        }
        let layout = Layout::of(self);
        if let Some(log) = &layout.shared_log {
            self.move_etcd_log(log)?;
        }
        let log_dir = layout.shared_log.map_or_else(|| staging.join("wal"), |log| log.dir);
        self.make_log(&log_dir, member_id, origin, salt)?;
        if layout.placement == Placement::InPlace {
            rename(&store_file(&staging), &store_file(&self.member()))?;
            remove_dir(&staging)?;
            return create_mark(&self.member());
        }
        create_mark(&staging)?;
        if layout.placement == Placement::Renamed {
            rename(&self.member(), &self.etcd_member())?;
        }
        rename(&staging, &self.member())
    }

    /// Empties the directory. Cairn and etcd give their segments the same kind of name, so etcd's all leave first.
    fn move_etcd_log(&self, log: &SharedLogDir) -> Result<()> {
        if log.etcd.exists() {
            // These are of a log that an earlier try has begun.
            return list_files(&log.dir)?.iter().try_for_each(|file| remove_file(file));
        }
        self.options.vfs.create_dir(&log.partial).map_err(TakeoverError::io(&log.partial))?;
        move_files(&log.dir, &log.partial)?;
        rename(&log.partial, &log.etcd)
    }

    fn make_log(&self, dir: &Path, member_id: u64, origin: &Origin, salt: u64) -> Result<()> {
        let install = InstallId(member_id);
        let base = LogBase { index: origin.index(), term: origin.term, install };
        let hard_state = HardState { term: origin.term, vote: 0, commit: origin.index() };
        let part = LogPart { member_id, base, hard_state, entries: Vec::new() };
        let mut options = WalOptions::new(self.options.vfs.clone(), member_id, salt);
        options.parity = true;
        part.make_log(dir, options, install)?;
        Ok(())
    }

    /// Gives a stopped witness its data. Its WAL continues from either store.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn replace_witness_store(&self, store: FinishedStore) -> Result<()> {
        rename(&store.0, &store_file(&self.member()))
    }

    /// Removes what a member needs only until its takeover is complete or undone.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn remove_working_files(&self) -> Result<()> {
        let positions = Layout::of(self).positions_file();
        // Clients may be waiting, and a file that a crash brings back does no harm. So this takes no sync.
        if positions.exists() {
            std::fs::remove_file(&positions).map_err(TakeoverError::io(&positions))?;
        }
        self.remove_copy()
    }
}

fn create_mark(dir: &Path) -> Result<()> {
    let mark = dir.join(MARK);
    File::create(&mark).and_then(|file| file.sync_all()).map_err(TakeoverError::io(&mark))?;
    sync_dir(dir)
}
