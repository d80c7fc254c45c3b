// SPDX-License-Identifier: Apache-2.0
//! The names in a data directory during a takeover, the seal, and the swap of etcd's files for Cairn's.
//!
//! The seal is a file named `proxy`. Every etcd from 3.4 on refuses a directory that has this name beside `member`.
//!
//! Owns      the order of the writes and renames.
//! Holds     1. a promise and the seal become durable in one rename;
//!           2. no file of etcd moves before the seal names the origin;
//!           3. after a crash at any point, the next start finds etcd's files whole, or Cairn's.
//! Never     removes a file of etcd.

use crate::{
    EtcdFiles, FinishedStore, Result, TakeoverError,
    agreement::{Acceptor, Origin},
    files::list_files,
    store::{self, WITNESS_MARK, remove_dir},
};
use cairn_core::repair::store_file;
use cairn_engine::{
    InstallId, Options,
    inspect::with_store,
    internal::{FileAccess, ReplaceOptions, TempName, replace_file},
    wal::{HardState, LogBase, LogPart, WalOptions},
};
use cairn_mvcc::{InspectedStore, SCHEMA, SmallTree};
use prost::Message;
use std::{
    fs::{self, File},
    io::ErrorKind,
    path::{Path, PathBuf},
};

/// The seal begins with this line, for the person who finds it.
const SEAL_HEAD: &[u8] =
    b"Cairn takes this cluster over from etcd. This file keeps etcd out: do not remove it.\n";

/// The content of the seal.
#[derive(Clone, PartialEq, Message)]
pub struct TakeoverRecord {
    #[prost(uint64, tag = "1")]
    pub member_id: u64,
    #[prost(uint64, tag = "2")]
    pub cluster_id: u64,
    #[prost(message, required, tag = "3")]
    pub acceptor: Acceptor,
    /// The decision, once this member knows it.
    #[prost(message, optional, tag = "4")]
    pub origin: Option<Origin>,
    /// Cairn's files have taken the place of etcd's.
    #[prost(bool, tag = "5")]
    pub is_installed: bool,
    /// The other members that were seen with a store of Cairn, or have left.
    #[prost(uint64, repeated, tag = "6")]
    pub arrived_ids: Vec<u64>,
}

/// `--data-dir` and `--wal-dir`.
#[derive(Clone, Debug)]
pub struct DataDirs {
    pub data: PathBuf,
    pub wal: Option<PathBuf>,
    pub options: Options,
}

impl DataDirs {
    pub(crate) fn member(&self) -> PathBuf {
        self.data.join("member")
    }

    /// etcd's directory `member`, after the swap.
    pub fn etcd_member(&self) -> PathBuf {
        self.data.join("member.etcd")
    }

    /// The directory of the history's copy. No later process uses it.
    pub fn copy(&self) -> PathBuf {
        self.data.join("member.copy")
    }

    /// Cairn's directory `member`, before the swap.
    fn staging(&self) -> PathBuf {
        self.data.join("member.converting")
    }

    fn seal(&self) -> PathBuf {
        self.data.join("proxy")
    }

    /// With `--wal-dir`: where etcd's log is after the swap, and where its segments gather on the way.
    fn etcd_log_dirs(&self) -> Option<[PathBuf; 2]> {
        self.wal.as_ref().map(|wal| [wal.join("wal.etcd"), wal.join("wal.etcd.partial")])
    }

    /// Returns whether `member` is etcd's. etcd adds a database to Cairn's directory before it gives up there.
    pub fn is_of_etcd(&self) -> bool {
        self.member().join("snap/db").exists() && !self.is_of_cairn()
    }

    pub fn is_of_cairn(&self) -> bool {
        self.member().join("CAIRN").exists()
    }

    /// Completes a swap that a crash has cut.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn recover(&self) -> Result<()> {
        // The new files were whole and synced before `member` got its other name.
        if !self.member().exists() && self.etcd_member().exists() && self.staging().exists() {
            rename(&self.staging(), &self.member())?;
        }
        Ok(())
    }

    /// # Errors
    /// If the disk fails.
    pub fn remove_copy(&self) -> Result<()> {
        remove_dir(&self.copy())
    }

    /// Refuses to begin where an earlier conversion has left etcd's files.
    ///
    /// # Errors
    /// [`TakeoverError::InTheWay`].
    pub fn check_names_are_free(&self) -> Result<()> {
        let mut names = [self.etcd_member()].into_iter().chain(self.etcd_log_dirs().into_iter().flatten());
        names.find(|name| name.exists()).map(TakeoverError::InTheWay).map_or(Ok(()), Err)
    }

    /// Opens etcd's files, before or after the swap.
    ///
    /// # Errors
    /// As [`EtcdFiles::open`].
    pub fn open_etcd_files(&self) -> Result<EtcdFiles> {
        let member = if self.is_of_cairn() { self.etcd_member() } else { self.member() };
        let log_dirs = match self.wal.clone().zip(self.etcd_log_dirs()) {
            None => vec![member.join("wal")],
            Some((_, [etcd_log, _])) if etcd_log.exists() => vec![etcd_log],
            Some((wal, [_, partial])) => vec![wal, partial],
        };
        EtcdFiles::open(&member, &log_dirs)
    }

    /// Returns the content of the seal, or `None` if the directory is not sealed.
    ///
    /// # Errors
    /// If the seal cannot be read.
    pub fn read_seal(&self) -> Result<Option<TakeoverRecord>> {
        let path = self.seal();
        let bytes = match fs::read(&path) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                return Ok(None);
            }
            bytes => bytes.map_err(TakeoverError::io(&path))?,
        };
        let record = bytes.strip_prefix(SEAL_HEAD).and_then(|record| TakeoverRecord::decode(record).ok());
        record.map(Some).ok_or_else(|| TakeoverError::damaged(&path, "it is no seal of Cairn"))
    }

    /// Seals the directory, or replaces the content of its seal.
    ///
    /// # Errors
    /// If the disk fails. The seal is then the old one or the new one.
    pub fn write_seal(&self, record: &TakeoverRecord) -> Result<()> {
        let path = self.seal();
        let content = [SEAL_HEAD, &record.encode_to_vec()].concat();
        let options = ReplaceOptions {
            access: FileAccess::Shared,
            temp_name: TempName::Extension("tmp"),
            ..Default::default()
        };
        replace_file(&path, &content, options).map_err(TakeoverError::io(&path))
    }

    /// Returns whether Cairn's directory has the store of a witness. A start reports a store that cannot be read.
    pub fn has_witness_store(&self) -> bool {
        let is_marked = with_store(&self.options.vfs, &self.member(), SCHEMA, |store| {
            let values = InspectedStore::new(store.view())?.small_scan(SmallTree::Meta)?;
            Ok(values.iter().any(|(key, _)| key == WITNESS_MARK))
        });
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
        let mark = staging.join("CAIRN");
        File::create(&mark).and_then(|mark| mark.sync_all()).map_err(TakeoverError::io(&mark))?;
        self.move_etcd_log()?;
        let log_dir = self.wal.clone().unwrap_or_else(|| staging.join("wal"));
        self.make_log(&log_dir, member_id, origin, salt)?;
        sync_dir(&staging)?;
        rename(&self.member(), &self.etcd_member())?;
        rename(&staging, &self.member())
    }

    /// Empties `--wal-dir`. Both programs give their segments the same kind of name, so etcd's all leave first.
    fn move_etcd_log(&self) -> Result<()> {
        let Some((wal, [etcd_log, partial])) = self.wal.as_ref().zip(self.etcd_log_dirs()) else {
            return Ok(());
        };
        if etcd_log.exists() {
            // These are of a log that an earlier try has begun.
            let remove = |file: &PathBuf| fs::remove_file(file).map_err(TakeoverError::io(file));
            return list_files(wal)?.iter().try_for_each(remove);
        }
        self.options.vfs.create_dir(&partial).map_err(TakeoverError::io(&partial))?;
        for file in list_files(wal)? {
            rename(&file, &partial.join(file.file_name().expect("a listed file has a name")))?;
        }
        rename(&partial, &etcd_log)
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

    /// Gives a stopped witness its data. Its log continues from either store.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn replace_witness_store(&self, store: FinishedStore) -> Result<()> {
        rename(&store.0, &store_file(&self.member()))
    }
}

/// Renames a file or a directory, durably.
fn rename(from: &Path, to: &Path) -> Result<()> {
    fs::rename(from, to).map_err(TakeoverError::io(from))?;
    sync_dir(to.parent().expect("a name is in a directory"))
}

fn sync_dir(dir: &Path) -> Result<()> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(TakeoverError::io(dir))
}
