// SPDX-License-Identifier: Apache-2.0
//! A new data directory: built under a temporary name, and renamed once it is complete.
//!
//! Owns      `member.partial` in the given directory, which becomes `member` in the end.
//! Holds     1. a directory that has a member is refused before anything is written;
//!           2. `member` exists only if it is whole and durable; a failed command leaves nothing.
//! Never     touches files that it did not make.

use std::fs::{self, DirBuilder};
use std::io::{ErrorKind, Read};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use cairn_engine::InstallId;
use cairn_engine::wal::WalOptions;

use crate::commands::vfs;
use crate::outcome::{Failure, Outcome};

/// This file tells the daemon that the directory is Cairn's and not etcd's. It must exist before the log does,
/// because log files have names like etcd's.
const MARK: &str = "CAIRN";

/// Only the owner may read a member's files.
const DIR_MODE: u32 = 0o700;

pub struct Target {
    dir: PathBuf,
    partial: PathBuf,
    /// The directory of the log, if it is outside the data directory.
    log: Option<PathBuf>,
    made_dir: bool,
    done: bool,
}

impl Target {
    /// Begins a data directory in `dir`, and creates `dir` if it is missing.
    pub fn begin(dir: &Path) -> Outcome<Target> {
        let member = dir.join("member");
        if member.exists() {
            return Err(Failure::Unable(format!(
                "{} has a member already: name a directory that has none",
                dir.display()
            )));
        }
        let made_dir = !dir.exists();
        let vfs = vfs();
        vfs.create_dir(dir).map_err(|e| Failure::io("make", dir, &e))?;
        let partial = dir.join("member.partial");
        let target = Target { dir: dir.to_path_buf(), partial, log: None, made_dir, done: false };
        if let Err(error) = DirBuilder::new().mode(DIR_MODE).create(&target.partial) {
            let shown = target.partial.display().to_string();
            let failure = match error.kind() {
                ErrorKind::AlreadyExists => Failure::Unable(format!(
                    "{shown} exists: another command is running or was interrupted; remove it if none is running"
                )),
                _ => Failure::io("make", &target.partial, &error),
            };
            // Another command made `member.partial`, so dropping this target must not remove it.
            std::mem::forget(target);
            return Err(failure);
        }
        target.mark()?;
        Ok(target)
    }

    /// Puts the log into `dir` if there is one. It must be empty or missing.
    pub fn with_log_in(mut self, dir: Option<&Path>) -> Outcome<Target> {
        let Some(dir) = dir.filter(|dir| *dir != self.dir.join("member/wal")) else { return Ok(self) };
        vfs().create_dir(dir).map_err(|e| Failure::io("make", dir, &e))?;
        if fs::read_dir(dir).map_err(|e| Failure::io("list", dir, &e))?.next().is_some() {
            return Err(Failure::Unable(format!("{} is not empty: name an empty --wal-dir", dir.display())));
        }
        self.log = Some(dir.to_path_buf());
        Ok(self)
    }

    fn mark(&self) -> Outcome<()> {
        let path = self.partial.join(MARK);
        let made = fs::File::create_new(&path).and_then(|file| file.sync_all());
        made.and_then(|()| vfs().sync_dir(&self.partial)).map_err(|e| Failure::io("make", &path, &e))
    }

    /// The directory for the new store.
    pub fn store(&self) -> &Path {
        &self.partial
    }

    /// The directory for the new log.
    pub fn log(&self) -> PathBuf {
        self.log.clone().unwrap_or_else(|| self.partial.join("wal"))
    }

    /// Renames the finished directory to `member`.
    pub fn finish(mut self) -> Outcome<()> {
        let (vfs, member) = (vfs(), self.dir.join("member"));
        let named = vfs.sync_dir(&self.partial).and_then(|()| vfs.rename(&self.partial, &member));
        named.and_then(|()| vfs.sync_dir(&self.dir)).map_err(|e| Failure::io("name", &member, &e))?;
        self.done = true;
        Ok(())
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        if self.done {
            return;
        }
        // The caller reports the failure that led here. An error while tidying up would hide it, so it is ignored.
        fs::remove_dir_all(&self.partial).ok();
        for file in self.log.iter().flat_map(fs::read_dir).flatten().flatten() {
            fs::remove_file(file.path()).ok();
        }
        if self.made_dir {
            fs::remove_dir(&self.dir).ok();
        }
    }
}

/// Returns a random number from the system.
pub fn random() -> Outcome<u64> {
    let path = Path::new("/dev/urandom");
    let mut bytes = [0; 8];
    let read = fs::File::open(path).and_then(|mut file| file.read_exact(&mut bytes));
    read.map_err(|e| Failure::io("read", path, &e))?;
    Ok(u64::from_le_bytes(bytes))
}

/// Returns a random install id for a new store and its log.
pub fn install() -> Outcome<InstallId> {
    random().map(InstallId)
}

/// Returns the options of a member's new log.
pub fn wal_options(member_id: u64) -> Outcome<WalOptions> {
    Ok(WalOptions::new(vfs(), member_id, random()?))
}
