// SPDX-License-Identifier: Apache-2.0
//! The data directory: where a member's files are, and which program owns it.
//!
//! Owns      the names below the data directory, and the lock on it.
//! Holds     1. a directory that etcd made is refused before anything in it is touched;
//!           2. one process uses a directory at a time, and a second one is refused at once. etcd's waits for ever
//!              (DD-4).
//! Never     opens a store or a log.

use crate::member::{
    Member,
    config::{MemberConfig, StartError},
};
use cairn_core::{boot::BootError, repair::store_file, whose};
use cairn_engine::io::{FileLock, Vfs};
use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
};

/// A file that marks the directory as Cairn's. It is locked while a member runs there. The store has its own lock,
/// but the log is made before the store.
const MARK: &str = "CAIRN";

/// The directories of a member. See the module.
#[derive(Debug)]
pub(in crate::member) struct DataDir {
    pub member: PathBuf,
    pub wal: PathBuf,
    /// Held while the member runs.
    _lock: Box<dyn FileLock>,
}

impl DataDir {
    /// Refuses a directory that etcd made. This is for callers that write into it before the member starts.
    pub fn check_owner(config: &MemberConfig) -> Result<(), StartError> {
        let member = config.data_dir.join("member");
        let wal = config.wal_dir.clone().unwrap_or_else(|| member.join("wal"));
        refuse_etcd(&*config.options.vfs, &config.data_dir, &member, &wal)
    }

    /// Makes the missing directories and takes the lock.
    pub fn take(config: &MemberConfig) -> Result<DataDir, StartError> {
        let vfs = &*config.options.vfs;
        let member = config.data_dir.join("member");
        let wal = config.wal_dir.clone().unwrap_or_else(|| member.join("wal"));
        refuse_etcd(vfs, &config.data_dir, &member, &wal)?;
        for dir in [&config.data_dir, &member] {
            vfs.create_dir(dir).map_err(|source| StartError::Access { dir: dir.clone(), source })?;
        }
        let lock = vfs.lock(&member.join(MARK)).map_err(|source| match source.kind() {
            ErrorKind::WouldBlock => StartError::InUse(config.data_dir.clone()),
            _ => StartError::Access { dir: config.data_dir.clone(), source },
        })?;
        vfs.sync_dir(&member).map_err(|source| StartError::Access { dir: member.clone(), source })?;
        Ok(DataDir { member, wal, _lock: lock })
    }

    /// Returns a file of the running member that no longer exists: its store, or `segment`, which its log is writing.
    pub fn missing(&self, vfs: &dyn Vfs, segment: &Path) -> Option<PathBuf> {
        let files = [store_file(&self.member), segment.to_path_buf()];
        // A disk that does not answer does not mean that the file is gone.
        files.into_iter().find(|file| matches!(vfs.exists(file), Ok(false)))
    }
}

impl Member {
    /// Empties the data directory of a stopped member, so that another member can begin there.
    ///
    /// # Errors
    /// If another process uses the directory, or the disk fails.
    pub fn give_up_data(config: &MemberConfig) -> Result<(), StartError> {
        let dir = DataDir::take(config)?;
        whose::give_up(&*config.options.vfs, &dir.member, &dir.wal)
            .map_err(|error| BootError::from(error).into())
    }
}

/// Refuses a directory that etcd made. etcd has `member/snap/db`, and log files with names like ours. Only our
/// directories have the mark, which is durable before the first log file is made.
fn refuse_etcd(vfs: &dyn Vfs, data_dir: &Path, member: &Path, wal: &Path) -> Result<(), StartError> {
    let access = |dir: &Path, source| StartError::Access { dir: dir.to_path_buf(), source };
    let exists = |path: &Path| vfs.exists(path).map_err(|e| access(path, e));
    if exists(&member.join(MARK))? {
        return Ok(());
    }
    if exists(&member.join("snap").join("db"))? {
        return Err(StartError::MadeByEtcd(data_dir.to_path_buf()));
    }
    for dir in [member.join("wal"), wal.to_path_buf()] {
        if exists(&dir)? && vfs.list(&dir).map_err(|e| access(&dir, e))?.iter().any(|f| is_etcd_wal(f)) {
            return Err(StartError::MadeByEtcd(data_dir.to_path_buf()));
        }
    }
    Ok(())
}

fn is_etcd_wal(path: &Path) -> bool {
    let name = path.file_name().and_then(|n| n.to_str()).unwrap_or_default();
    let Some((seq, index)) = name.strip_suffix(".wal").and_then(|stem| stem.split_once('-')) else {
        return false;
    };
    let hex16 = |part: &str| part.len() == 16 && part.bytes().all(|b| b.is_ascii_hexdigit());
    hex16(seq) && hex16(index)
}
