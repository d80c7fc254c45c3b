// SPDX-License-Identifier: Apache-2.0
//! The one error type of the engine: it says what happened, where, and what the operator can do.
//!
//! Owns      one variant for each case that a caller treats differently, and its text.
//! Holds     1. an error names its location: the file, and the offset or page where one is known;
//!           2. bad bytes on disk cause an error, never a panic.
//! Never     retries, logs, or decides whether the process continues.

use std::{fmt, io, path::Path, path::PathBuf, sync::Arc};

use crate::io::descriptors::is_out_of_descriptors;

/// `Result` with the engine's [`Error`].
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why the engine rejected a call or stopped. Cheap to clone, because every waiter gets a copy of the failure.
///
#[doc = include_str!("example_setup.md")]
/// let second = Db::open(dir.path(), &[TREE], Options::default());
/// assert!(matches!(second, Err(Error::Locked { .. })));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Data corruption: bytes on disk differ from what was written.
    #[error("{0}")]
    Corrupt(Box<Corruption>),
    /// A read, write or fsync failed.
    #[error("{0}")]
    Io(Box<IoFailure>),
    /// No disk space for `file`. Nothing was written. Deletes and compaction still work.
    #[error("no space left on the device for {}: free some space, or compact and delete keys", file.display())]
    NoSpace { file: PathBuf },
    /// An earlier write or sync of `file` failed, so it is unknown what is durable. Fatal for this process. `full` says
    /// that the disk was full.
    #[error(
        "writes stopped because an earlier write or sync of {} failed{}, then restart; acknowledged data is replayed",
        file.display(),
        if *full { " because the disk is full: free some space" } else { ": check the disk" }
    )]
    Poisoned { file: PathBuf, full: bool },
    /// Another process has locked the data directory.
    #[error("{} is locked by another process: stop that process, or choose another data directory", file.display())]
    Locked { file: PathBuf },
    /// The file is intact, but this build does not know its kind or version.
    #[error("{0}")]
    Format(Box<FormatMismatch>),
    /// A key, value or record that the format cannot hold.
    #[error("{what} of {bytes} bytes exceeds the limit of {bytes_max}: split it or make it smaller")]
    TooLarge { what: &'static str, bytes: u64, bytes_max: u64 },
    /// The received part of a snapshot differs from what was sent. The receiver kept none of the bad part: the sender
    /// must send again from the receiver's position.
    #[error("{0}")]
    Transfer(Box<BrokenTransfer>),
    /// The store may write to the pages of this snapshot again, so the snapshot cannot continue.
    #[error("the snapshot of checkpoint {seq} has ended: {why}; begin a new one")]
    SnapshotEnded { seq: u64, why: &'static str },
    /// The caller has abandoned a read, so the read did not finish.
    #[error("nobody waits for this read any more")]
    Abandoned,
    /// A read that must not wait for the disk needs a page that is not in memory. Another thread can retry it.
    #[error("a page of the store is not in memory, and this read must not wait for the disk")]
    NotResident,
    /// Keys that must be given to a tree in order were out of order. None of the writes count.
    #[error(
        "keys given to tree {tree} are out of order: report this as a bug; the store on disk is as before"
    )]
    OutOfOrder { tree: u8 },
    /// The process that writes `file` reused pages while this reader read them. This is not corruption.
    #[error("{} was written again while it was read: try again, or stop the process that writes it", file.display())]
    Overtaken { file: PathBuf },
    /// A value of a compressed tree begins with the magic number of zstd. None of the writes count.
    #[error(
        "a value of a compressed tree begins like a zstd frame: put a byte of your own before each value"
    )]
    ReservedPrefix,
    /// A directory or backup has other content than the call needs.
    #[error("cannot use {}: {cause}", path.display())]
    #[non_exhaustive]
    Unusable { path: Box<Path>, cause: Box<str> },
    /// The process or the machine has no free file descriptor for `file`. The call can be repeated.
    #[error(
        "cannot open {}: too many open files; close some, or raise the limit (ulimit -n), and try again",
        file.display()
    )]
    #[non_exhaustive]
    TooManyOpenFiles { file: PathBuf },
}

/// The location of the corruption, and the value that was expected there. The message leaves out fields that are
/// `None`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Corruption {
    /// The corrupt file.
    pub file: PathBuf,
    /// Byte offset of the corruption in `file`.
    pub offset: Option<u64>,
    /// Page number, for the tree file.
    pub page: Option<u64>,
    /// Name or number of the tree that the page belongs to.
    pub tree: Option<String>,
    /// What is wrong, as a phrase: "checksum of batch 7".
    pub what: String,
    /// The value that was expected.
    pub expected: Option<String>,
    /// The value that was found.
    pub found: Option<String>,
}

impl Corruption {
    /// Describes corruption in `file`; `what` says what is wrong.
    pub fn new(file: &Path, what: impl Into<String>) -> Self {
        Corruption { file: file.to_path_buf(), what: what.into(), ..Self::default() }
    }

    /// Sets the byte offset of the corruption.
    pub fn at(mut self, offset: u64) -> Self {
        self.offset = Some(offset);
        self
    }

    /// Sets the page of the corruption. Leaves `offset` as it is.
    pub fn page(mut self, page: u64) -> Self {
        self.page = Some(page);
        self
    }

    /// Sets the tree that the corrupt page belongs to.
    pub fn tree(mut self, tree: impl fmt::Display) -> Self {
        self.tree = Some(tree.to_string());
        self
    }

    /// Sets the two values that should have been equal.
    pub fn mismatch(mut self, expected: impl fmt::Display, found: impl fmt::Display) -> Self {
        self.expected = Some(expected.to_string());
        self.found = Some(found.to_string());
        self
    }
}

impl fmt::Display for Corruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is damaged", self.file.display())?;
        if let Some(offset) = self.offset {
            write!(f, " at offset {offset}")?;
        }
        if let Some(page) = self.page {
            write!(f, ", page {page}")?;
        }
        if let Some(tree) = &self.tree {
            write!(f, ", tree {tree}")?;
        }
        write!(f, ": {}", self.what)?;
        if let Some(expected) = &self.expected {
            write!(f, ", expected {expected}")?;
        }
        if let Some(found) = &self.found {
            write!(f, ", found {found}")?;
        }
        f.write_str(DAMAGE_ADVICE)
    }
}

const DAMAGE_ADVICE: &str = "; keep the file for inspection and restore this member from a peer or a backup";

/// Returns the message of an error without the general advice for corruption, for a caller that knows a better next
/// step.
pub fn without_advice(error: &dyn fmt::Display) -> String {
    error.to_string().replace(DAMAGE_ADVICE, "")
}

impl From<Corruption> for Error {
    fn from(corruption: Corruption) -> Self {
        Error::Corrupt(Box::new(corruption))
    }
}

/// A system call that failed on a file.
#[derive(Debug, Clone)]
pub struct IoFailure {
    /// The call, as a verb: "read", "write", "sync".
    pub op: &'static str,
    /// The file or directory of the call.
    pub file: PathBuf,
    /// Byte offset, where the call has one.
    pub offset: Option<u64>,
    /// The error from the operating system.
    pub source: Arc<io::Error>,
}

impl fmt::Display for IoFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot {} {}", self.op, self.file.display())?;
        if let Some(offset) = self.offset {
            write!(f, " at offset {offset}")?;
        }
        write!(f, ": {}; ", self.source)?;
        f.write_str(match self.source.kind() {
            io::ErrorKind::NotFound => "check the path and that the data directory is mounted",
            io::ErrorKind::PermissionDenied => "check the owner and mode of the data directory",
            io::ErrorKind::ReadOnlyFilesystem => "mount the file system writable",
            _ => "check the disk and the kernel log, then restart",
        })
    }
}

/// An intact file that this build cannot read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FormatMismatch {
    /// The file.
    pub file: PathBuf,
    /// What differs, as a phrase: "format", "feature flag".
    pub what: String,
    /// The value in the file.
    pub found: String,
    /// The value that this build reads.
    pub supported: String,
}

impl fmt::Display for FormatMismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}: {} is {}, this build reads {}; nothing was changed: use the build that wrote the file, or another data directory",
            self.file.display(),
            self.what,
            self.found,
            self.supported
        )
    }
}

impl From<FormatMismatch> for Error {
    fn from(mismatch: FormatMismatch) -> Self {
        Error::Format(Box::new(mismatch))
    }
}

/// Where the stream of a snapshot broke.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokenTransfer {
    /// Good frames received before the break.
    pub frames: u64,
    /// What is wrong, as a phrase: "checksum of a frame".
    pub what: &'static str,
    pub expected: u64,
    pub found: u64,
}

impl fmt::Display for BrokenTransfer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the stream of a snapshot is broken behind frame {}: {}, expected {:#x}, found {:#x}; send it again from there",
            self.frames, self.what, self.expected, self.found
        )
    }
}

impl From<BrokenTransfer> for Error {
    fn from(broken: BrokenTransfer) -> Self {
        Error::Transfer(Box::new(broken))
    }
}

impl Error {
    /// Creates the error for a failed system call `op` on `file`. A full disk becomes [`Error::NoSpace`], and a lack
    /// of file descriptors [`Error::TooManyOpenFiles`].
    pub fn io(op: &'static str, file: &Path, offset: Option<u64>, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Error::NoSpace { file: file.to_path_buf() }
            }
            _ if is_out_of_descriptors(&source) => Error::TooManyOpenFiles { file: file.to_path_buf() },
            _ => Error::Io(Box::new(IoFailure {
                op,
                file: file.to_path_buf(),
                offset,
                source: Arc::new(source),
            })),
        }
    }

    /// Creates the error that every later write and sync of `file` returns after this failure.
    pub(crate) fn poison(&self, file: &Path) -> Error {
        Error::Poisoned { file: file.to_path_buf(), full: self.is_full() }
    }

    /// Adds the name of the corrupt tree.
    pub(crate) fn in_tree(self, tree: &str) -> Error {
        match self {
            Error::Corrupt(mut corruption) => {
                corruption.tree = Some(tree.to_owned());
                Error::Corrupt(corruption)
            }
            other => other,
        }
    }

    /// Returns true if the disk was full, either now or at the failed write or sync that stopped all later ones.
    pub fn is_full(&self) -> bool {
        matches!(self, Error::NoSpace { .. } | Error::Poisoned { full: true, .. })
    }

    /// Returns true if the bytes on disk are bad, so a retry cannot help.
    pub fn is_corrupt(&self) -> bool {
        matches!(self, Error::Corrupt(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_text_says_what_where_and_what_to_do() {
        let file = Path::new("d/x.wal");
        let corrupt: Error =
            Corruption::new(file, "checksum of batch 7").at(4096).page(1).tree("rev").mismatch(1, 2).into();
        assert_eq!(
            corrupt.to_string(),
            "d/x.wal is damaged at offset 4096, page 1, tree rev: checksum of batch 7, expected 1, found 2; \
             keep the file for inspection and restore this member from a peer or a backup"
        );
        let read = Error::io("read", file, Some(8), io::Error::from(io::ErrorKind::PermissionDenied));
        assert_eq!(
            read.to_string(),
            "cannot read d/x.wal at offset 8: permission denied; check the owner and mode of the data directory"
        );
        let full = Error::io("write", file, None, io::Error::from(io::ErrorKind::StorageFull));
        assert_eq!(
            full.to_string(),
            "no space left on the device for d/x.wal: free some space, or compact and delete keys"
        );
        assert_eq!(
            full.poison(file).to_string(),
            "writes stopped because an earlier write or sync of d/x.wal failed because the disk is full: free some space, \
             then restart; acknowledged data is replayed"
        );
        assert_eq!(
            read.poison(file).to_string(),
            "writes stopped because an earlier write or sync of d/x.wal failed: check the disk, then restart; \
             acknowledged data is replayed"
        );
        assert!(full.poison(file).is_full() && !read.poison(file).is_full());
    }
}
