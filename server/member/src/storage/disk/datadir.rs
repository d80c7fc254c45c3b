// SPDX-License-Identifier: Apache-2.0
//! The data directory: where a member's files are, and whether Cairn or etcd owns it.
//!
//! Owns      the names below the data directory, and the lock on it.
//! Holds     1. a directory that etcd made is refused before anything in it is touched;
//!           2. one process uses a directory at a time, and a second one is refused at once. etcd's waits for ever
//!              (DD-4);
//!           3. no member begins where a restore or a similar command has not finished.
//! Never     opens a store or a WAL.

use super::copies::CopyDetector;
use crate::{settings::options::MemberOptions, types::start_error::StartError};
use cairn_core::{
    boot::BootError,
    data_dir_owner::{self, UNFINISHED_COMMAND, UNFINISHED_DIR, UNFINISHED_LOG},
    repair::store_file,
};
use cairn_engine::io::{FileLock, OpenHow, Vfs};
use std::{
    ffi::OsString,
    io::{self, ErrorKind},
    os::unix::ffi::OsStringExt as _,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

/// A file that marks the directory as Cairn's. It is locked while a member runs there. The store has its own lock, but
/// the WAL is created before the store.
const MARK: &str = "CAIRN";

/// A note of an unfinished command is read up to this length.
const NOTE_BYTES_MAX: u64 = 64 << 10;

/// The directories of a member.
#[derive(Debug)]
pub(crate) struct DataDir {
    pub member: PathBuf,
    pub wal: PathBuf,
    /// It is set once the member has opened its files.
    pub copies: Arc<OnceLock<CopyDetector>>,
    /// Held while the member runs.
    _lock: Box<dyn FileLock>,
}

impl DataDir {
    /// Refuses a directory that etcd made, or that is unfinished. This is for callers that write into it
    /// before the member starts.
    pub(crate) fn check_owner(options: &MemberOptions) -> Result<(), StartError> {
        let member = options.data_dir.join("member");
        let wal = options.wal_dir.clone().unwrap_or_else(|| member.join("wal"));
        refuse_unfinished(&*options.boot.options.vfs, &options.data_dir, &member, &wal)?;
        refuse_etcd(&*options.boot.options.vfs, &options.data_dir, &member, &wal)
    }

    /// Makes the missing directories and takes the lock.
    pub(crate) fn take(options: &MemberOptions) -> Result<DataDir, StartError> {
        let vfs = &*options.boot.options.vfs;
        let member = options.data_dir.join("member");
        let wal = options.wal_dir.clone().unwrap_or_else(|| member.join("wal"));
        DataDir::check_owner(options)?;
        for dir in [&options.data_dir, &member] {
            vfs.create_dir(dir).map_err(|source| StartError::Access { dir: dir.clone(), source })?;
        }
        let lock = vfs.lock(&member.join(MARK)).map_err(|source| match source.kind() {
            ErrorKind::WouldBlock => StartError::InUse(options.data_dir.clone()),
            _ => StartError::Access { dir: options.data_dir.clone(), source },
        })?;
        vfs.sync_dir(&member).map_err(|source| StartError::Access { dir: member.clone(), source })?;
        remove_log_mark(vfs, &wal).map_err(|source| StartError::Access { dir: wal.clone(), source })?;
        Ok(DataDir { member, wal, copies: Arc::default(), _lock: lock })
    }

    /// Empties the directories of a stopped member.
    pub(crate) fn clear(options: &MemberOptions) -> Result<(), StartError> {
        let dir = DataDir::take(options)?;
        data_dir_owner::abandon(&*options.boot.options.vfs, &dir.member, &dir.wal)
            .map_err(|error| BootError::from(error).into())
    }

    /// Returns the empty file that marks the directory as Cairn's.
    pub(crate) fn mark(&self) -> PathBuf {
        self.member.join(MARK)
    }

    /// Returns a file of the running member that no longer exists: its store, or `segment`, which its WAL is writing.
    pub(crate) fn missing(&self, vfs: &dyn Vfs, segment: &Path) -> Option<PathBuf> {
        let files = [store_file(&self.member), segment.to_path_buf()];
        // A disk that does not answer does not mean that the file is gone.
        files.into_iter().find(|file| matches!(vfs.exists(file), Ok(false)))
    }
}

/// Refuses the directories of a command that makes a member and has not finished. A member would begin empty there,
/// and without authentication.
fn refuse_unfinished(vfs: &dyn Vfs, data_dir: &Path, member: &Path, wal: &Path) -> Result<(), StartError> {
    let access = |source| StartError::Access { dir: data_dir.to_path_buf(), source };
    let has_member = vfs.exists(&member.join(MARK)).map_err(access)?;
    let partial = data_dir.join(UNFINISHED_DIR);
    let (leftover, command) = if !has_member && vfs.exists(&partial).map_err(access)? {
        (partial.clone(), read_note(vfs, &partial.join(UNFINISHED_COMMAND)).map_err(access)?)
    } else {
        let Some(owner) = read_note(vfs, &wal.join(UNFINISHED_LOG)).map_err(access)? else { return Ok(()) };
        // The command was killed after it had named the member, and before it removed its mark from the log.
        if has_member && data_dir.canonicalize().map_err(access)?.as_os_str() == owner {
            return Ok(());
        }
        (wal.to_path_buf(), None)
    };
    let step = match command.filter(|command| !command.is_empty()) {
        Some(command) => format!("run `{}`", command.display()),
        None => "run the same command again".to_owned(),
    };
    Err(access(io::Error::other(format!(
        "a restore or a similar command was interrupted in {leftover}, or still runs: to finish it, {step}; to start \
         without its data, remove {leftover}",
        leftover = leftover.display()
    ))))
}

/// Returns the content of a small file, or `None` if it does not exist.
fn read_note(vfs: &dyn Vfs, path: &Path) -> io::Result<Option<OsString>> {
    if !vfs.exists(path)? {
        return Ok(None);
    }
    let file = vfs.open(path, OpenHow::Read)?;
    let mut bytes = vec![0; file.size()?.min(NOTE_BYTES_MAX) as usize];
    file.read_at(&mut bytes, 0)?;
    Ok(Some(OsString::from_vec(bytes)))
}

/// Removes the mark that a finished command has left. A later command would take the WAL for a leftover.
fn remove_log_mark(vfs: &dyn Vfs, wal: &Path) -> io::Result<()> {
    let mark = wal.join(UNFINISHED_LOG);
    if vfs.exists(&mark)? {
        vfs.remove(&mark)?;
        vfs.sync_dir(wal)?;
    }
    Ok(())
}

/// Refuses a directory that etcd created. etcd has `member/snap/db`, and WAL files with names like ours. Only our
/// directories have the mark, which is durable before the first WAL file is created.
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
            return Err(StartError::WalWithoutStore(data_dir.to_path_buf()));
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
