// SPDX-License-Identifier: Apache-2.0
//! The steps of a new file that is written under a temporary name.
//!
//! `replace_file` takes these steps for content that is in memory. A command that streams a snapshot takes them itself.
//!
//! Owns      the creation of that file, and the lock on it that distinguishes a running command from a leftover.
//! Holds     1. the file is new, so it has the mode that was asked for, and no link leads from it to another file;
//!           2. two commands never write the same file, if the file system has locks;
//!           3. a command renames or removes only its own file.
//! Never     writes into a file that was there before.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

/// The mode of a file with keys: only its owner may read it.
pub const PRIVATE_MODE: u32 = 0o600;
/// The mode of a file for other users. The umask limits it.
pub const SHARED_MODE: u32 = 0o666;
/// This many first bytes show whether a file is a leftover.
const HEAD_BYTES: u64 = 4096;

/// Which file under the temporary name counts as the leftover of a killed command, and is removed.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub enum Leftover {
    Any,
    /// A regular file whose first bytes are zeros, or pass this test.
    BeginningLike(fn(&[u8]) -> bool),
}

/// Why a file cannot be created.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CreateError {
    #[error("another command is writing it")]
    Busy,
    #[error("another file has its name")]
    InTheWay,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Creates and locks an empty file for reading and writing, in place of a leftover.
///
/// # Errors
/// If another command writes the file, if another file has its name, or if the system refuses.
pub fn create(temp: &Path, mode: u32, leftover: Leftover) -> Result<File, CreateError> {
    match remove_leftover(temp, leftover) {
        Err(CreateError::Io(error)) if error.kind() == ErrorKind::NotFound => {}
        removed => removed?,
    }
    let file = match OpenOptions::new().read(true).write(true).create_new(true).mode(mode).open(temp) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => return Err(CreateError::Busy),
        opened => opened?,
    };
    lock(&file, temp)?;
    Ok(file)
}

/// Gives a file of [`create`] its final name. The caller syncs the file before, and the directory afterwards.
///
/// # Errors
/// Also if another file has taken the temporary name.
pub fn rename(file: &File, temp: &Path, to: &Path) -> io::Result<()> {
    if !has_name(file, temp) {
        return Err(io::Error::other("another program has removed or replaced the unfinished file"));
    }
    fs::rename(temp, to)
}

/// Removes a file of [`create`], if it still has its temporary name.
pub fn discard(file: &File, temp: &Path) {
    if has_name(file, temp) {
        // The caller reports the failure that led here. An error while tidying up would hide it.
        fs::remove_file(temp).ok();
    }
}

/// Returns the directory that `path` is in.
pub fn parent_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn remove_leftover(temp: &Path, leftover: Leftover) -> Result<(), CreateError> {
    if !fs::symlink_metadata(temp)?.is_file() {
        return match leftover {
            Leftover::Any => Ok(fs::remove_file(temp)?),
            Leftover::BeginningLike(_) => Err(CreateError::InTheWay),
        };
    }
    // NFS locks only files that are open for writing.
    let file = OpenOptions::new().read(true).write(true).open(temp)?;
    lock(&file, temp)?;
    if let Leftover::BeginningLike(is_own) = leftover {
        let mut head = Vec::new();
        (&file).take(HEAD_BYTES).read_to_end(&mut head)?;
        // After a loss of power a file may have its length and not its content.
        if head.iter().any(|byte| *byte != 0) && !is_own(&head) {
            return Err(CreateError::InTheWay);
        }
    }
    Ok(fs::remove_file(temp)?)
}

/// Locks `file`, and checks that no other command has replaced or renamed it meanwhile.
fn lock(file: &File, temp: &Path) -> Result<(), CreateError> {
    match file.try_lock() {
        // Some network file systems have no locks. One command at a time works there too.
        Ok(()) | Err(TryLockError::Error(_)) if has_name(file, temp) => Ok(()),
        _ => Err(CreateError::Busy),
    }
}

fn has_name(file: &File, path: &Path) -> bool {
    let id = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
    matches!((file.metadata().map(id), fs::symlink_metadata(path).map(id)), (Ok(open), Ok(named)) if open == named)
}
