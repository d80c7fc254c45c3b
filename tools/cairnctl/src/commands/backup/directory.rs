// SPDX-License-Identifier: Apache-2.0
//! A directory of backups.
//!
//! Owns      the notes that hold some of them, and the lock on the directory.
//! Holds     only a checked backup has the name of one.

use crate::failure::{Failure, Outcome};
use cairn_backup::files::folder::{BackupFile, HOLD_ENDING, is_name, list};
use cairn_engine::io::{Leftover, SHARED_MODE};
use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, File, TryLockError},
    io::{self, Write as _},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

/// A backup has this name and `.part` until it is checked. Every attempt uses the same.
pub(crate) const UNCHECKED: &str = "cairn-backup";

pub(crate) struct BackupDir {
    pub dir: PathBuf,
    /// The directory itself.
    lock: File,
}

/// The reasons of holds, by the names of their backups.
pub(crate) type HoldReasons = BTreeMap<String, String>;

impl BackupDir {
    /// Makes the directory if it is missing, locks it, and removes what a killed run has left.
    pub(super) fn open(dir: &Path) -> Outcome<BackupDir> {
        let failed = |error: io::Error| Failure::from(error).at(dir.display());
        DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed)?;
        let lock = File::open(dir).map_err(failed)?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => Failure::error(format!(
                "another backup writes to {}: stop it, or name another directory",
                dir.display()
            )),
            TryLockError::Error(error) => failed(error),
        })?;
        let backup_dir = BackupDir { dir: dir.to_owned(), lock };
        backup_dir.remove(&format!("{UNCHECKED}.part")).map_err(failed)?;
        Ok(backup_dir)
    }

    /// Lists the backups, the newest first.
    pub(super) fn list(&self) -> io::Result<Vec<BackupFile>> {
        list(&self.dir)
    }

    /// Returns all holds, also those of backups that are gone.
    pub(super) fn holds(&self) -> io::Result<HoldReasons> {
        let mut holds = BTreeMap::new();
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            let file = entry.file_name();
            if let Some(name) = file.to_str().and_then(|file| file.strip_suffix(HOLD_ENDING))
                && is_name(name)
            {
                let note = fs::read(entry.path())?;
                let reason = String::from_utf8_lossy(&note).lines().next().map(str::to_owned);
                holds.insert(name.to_owned(), reason.unwrap_or_else(|| "its note gives no reason".into()));
            }
        }
        Ok(holds)
    }

    /// Writes a durable note that keeps a backup.
    pub(super) fn hold(&self, name: &str, reason: &str) -> io::Result<()> {
        let path = self.dir.join(format!("{name}{HOLD_ENDING}"));
        let mut note =
            cairn_engine::io::create(&path, SHARED_MODE, Leftover::Any).map_err(io::Error::other)?;
        note.write_all(format!("{reason}\n").as_bytes())?;
        note.sync_all()?;
        self.lock.sync_all()
    }

    pub(crate) fn forget_hold(&self, name: &str) -> io::Result<()> {
        self.remove(&format!("{name}{HOLD_ENDING}"))
    }

    /// Removes a file, unless it is gone already.
    pub(super) fn remove(&self, name: &str) -> io::Result<()> {
        match fs::remove_file(self.dir.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}
