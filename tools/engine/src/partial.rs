// SPDX-License-Identifier: Apache-2.0
//! A new file: written as `NAME.tmp`, and renamed once it is complete.
//!
//! Owns      the temporary file, and the lock on it that tells a running command from a leftover.
//! Holds     1. two commands never write the same file;
//!           2. a leftover of a killed command is replaced, and no other file is.
//! Never     knows what the file holds, except for how it begins.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{ErrorKind, Read as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use crate::commands::vfs;
use crate::interrupt::{self, Stage};
use crate::outcome::{Failure, Outcome};

/// This many first bytes show whether a file is a leftover.
const HEAD_BYTES: u64 = 4096;

pub struct PartialFile {
    pub file: File,
    pub temp: PathBuf,
    path: PathBuf,
}

impl PartialFile {
    /// Begins the file `path`, which must not exist. `is_own` recognises the first bytes of such a file.
    pub fn begin(path: &Path, is_own: fn(&[u8]) -> bool) -> Outcome<PartialFile> {
        if path.exists() {
            return Err(Failure::Unable(format!("{} already exists: name a new file", path.display())));
        }
        let mut temp = path.as_os_str().to_owned();
        temp.push(".tmp");
        let temp = PathBuf::from(temp);
        remove_leftover(&temp, is_own)?;
        let mut stage = interrupt::stage();
        // Its owner alone may read the keys.
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temp);
        let file = file.map_err(|e| Failure::io("make", &temp, &e))?;
        lock(&file, &temp)?;
        *stage = Stage::UnfinishedFile { temp: temp.clone(), path: path.to_path_buf() };
        Ok(PartialFile { file, temp, path: path.to_path_buf() })
    }

    /// Makes the file durable, and gives it its name.
    pub fn finish(self) -> Outcome<()> {
        self.file.sync_all().map_err(|e| Failure::io("write", &self.temp, &e))?;
        let mut stage = interrupt::stage();
        fs::rename(&self.temp, &self.path).map_err(|e| Failure::io("name", &self.path, &e))?;
        *stage = Stage::CompleteFile(self.path.clone());
        drop(stage);
        let parent = parent_of(&self.path);
        vfs().sync_dir(parent).map_err(|e| Failure::io("sync", parent, &e))
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        let mut stage = interrupt::stage();
        if matches!(*stage, Stage::UnfinishedFile { .. }) {
            *stage = Stage::Nothing;
        }
        if has_name(&self.file, &self.temp) {
            // The caller reports the failure that led here. An error while tidying up would hide it.
            fs::remove_file(&self.temp).ok();
        }
    }
}

/// Returns the directory that `path` is in.
pub fn parent_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn remove_leftover(temp: &Path, is_own: fn(&[u8]) -> bool) -> Outcome<()> {
    let file = match OpenOptions::new().read(true).write(true).open(temp) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        opened => opened.map_err(|e| Failure::io("open", temp, &e))?,
    };
    lock(&file, temp)?;
    let mut head = Vec::new();
    (&file).take(HEAD_BYTES).read_to_end(&mut head).map_err(|e| Failure::io("read", temp, &e))?;
    // After a loss of power a file may have its length and not its content.
    if head.iter().any(|byte| *byte != 0) && !is_own(&head) {
        return Err(Failure::Unable(format!(
            "{} is in the way: move it, or name another file",
            temp.display()
        )));
    }
    fs::remove_file(temp).map_err(|e| Failure::io("remove", temp, &e))
}

/// Locks `file`, and checks that no other command has replaced or renamed it meanwhile.
fn lock(file: &File, temp: &Path) -> Outcome<()> {
    match file.try_lock() {
        Ok(()) if has_name(file, temp) => Ok(()),
        Ok(()) | Err(TryLockError::WouldBlock) => {
            Err(Failure::Unable(format!("another command is writing {}: wait for it", temp.display())))
        }
        Err(TryLockError::Error(error)) => Err(Failure::io("lock", temp, &error)),
    }
}

fn has_name(file: &File, path: &Path) -> bool {
    let id = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
    matches!((file.metadata().map(id), fs::metadata(path).map(id)), (Ok(open), Ok(named)) if open == named)
}
