// SPDX-License-Identifier: Apache-2.0
//! What the engine does without, because the system refuses it.
//!
//! Owns      the kinds of fallback with their words, and the first refusal of each system call in this process.
//! Holds     a call whose failure the engine hides leaves its refusal here. A call with an equal substitute does not.
//! Never     logs: the engine's owner asks, and reports to its operator.

use std::collections::BTreeMap;
use std::{fmt, io};

use parking_lot::Mutex;
use rustix::io::Errno;

/// Something that the engine works without, at a cost.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[non_exhaustive]
pub enum Fallback {
    Mincore,
    Madvise,
    Fadvise,
    Fallocate,
    PunchHole,
    SyncFileRange,
    DirectIo,
    Statfs,
    /// A file on btrfs lacks the attribute that turns copy-on-write off.
    CopyOnWrite,
    /// The file system has no such attribute.
    CopyingFileSystem,
    SharedBlocks,
    VolatileDisk,
}

impl Fallback {
    /// Returns a name that never changes, for scripts.
    pub fn name(self) -> &'static str {
        match self {
            Fallback::Mincore => "mincore",
            Fallback::Madvise => "madvise",
            Fallback::Fadvise => "fadvise",
            Fallback::Fallocate => "fallocate",
            Fallback::PunchHole => "punch-hole",
            Fallback::SyncFileRange => "sync-file-range",
            Fallback::DirectIo => "direct-io",
            Fallback::Statfs => "statfs",
            Fallback::CopyOnWrite => "copy-on-write",
            Fallback::CopyingFileSystem => "copying-file-system",
            Fallback::SharedBlocks => "shared-blocks",
            Fallback::VolatileDisk => "volatile-disk",
        }
    }

    /// Returns what the fallback costs, as a sentence without its full stop.
    pub fn consequence(self) -> &'static str {
        match self {
            Fallback::Mincore => "nothing is read ahead, and a read from the disk holds up other requests",
            Fallback::Madvise => "the kernel reads ahead blindly, and a core dump may include the store",
            Fallback::Fadvise => "background work fills the page cache, and the next start will fail",
            Fallback::Fallocate => "no space is reserved, so a full disk can stop the member",
            Fallback::PunchHole => {
                "free space inside the store returns to the disk only when the file shrinks"
            }
            Fallback::SyncFileRange => "a checkpoint reaches the disk all at once, and delays the log",
            Fallback::DirectIo => "the log and the scrub go through the page cache",
            Fallback::Statfs => "the free space is unknown, so the member notices a full disk late",
            Fallback::CopyOnWrite | Fallback::CopyingFileSystem | Fallback::SharedBlocks => {
                "an overwrite needs new space, so a full disk can stop the member"
            }
            Fallback::VolatileDisk => "a restart of the machine loses the data",
        }
    }

    /// Returns what an operator can do, in whole sentences.
    pub fn remedy(self) -> &'static str {
        match self {
            Fallback::Mincore => {
                "Allow the system call mincore. Under systemd, add `SystemCallFilter=mincore` to the unit."
            }
            Fallback::Madvise => "Allow the system call madvise.",
            Fallback::Fadvise => "Allow the system call fadvise64.",
            Fallback::Fallocate | Fallback::PunchHole => {
                "Allow the system call fallocate, and use ext4, XFS or btrfs."
            }
            Fallback::SyncFileRange => "Allow the system call sync_file_range.",
            Fallback::DirectIo => "Mount /proc, and use ext4, XFS or btrfs with sectors of at most 4 KiB.",
            Fallback::Statfs => "Allow the system call statfs, and use a file system that reports its size.",
            Fallback::CopyOnWrite => {
                "Free twice the size of that file, and restart the member. For a store above 4 GiB, see \
                 \"File systems\" in docs/operating.md."
            }
            Fallback::CopyingFileSystem => "Reserve space for the data, and set an alert on the free space.",
            Fallback::SharedBlocks => {
                "Keep the data out of snapshots, and copy them only with `cp --reflink=never`."
            }
            Fallback::VolatileDisk => "Choose a directory on a local SSD.",
        }
    }
}

/// A filter of system calls holds for a whole process, so the refusals are the process's too.
static REFUSALS: Mutex<BTreeMap<Fallback, String>> = Mutex::new(BTreeMap::new());

/// Returns each fallback that a refused system call has caused in this process, with its first cause.
pub fn refused_calls() -> Vec<(Fallback, String)> {
    REFUSALS.lock().clone().into_iter().collect()
}

pub(super) fn record(fallback: Fallback, cause: impl fmt::Display) {
    let mut refusals = REFUSALS.lock();
    refusals.entry(fallback).or_insert_with(|| cause.to_string());
}

/// Returns true if the kernel or the file system lacks the call, or a sandbox forbids it.
pub(super) fn is_refusal(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::NOSYS | Errno::OPNOTSUPP | Errno::PERM | Errno::ACCESS))
}

/// Records a refusal of `call`, and returns `None` for it. Other errors stay errors.
pub(super) fn unless_refused<T>(
    fallback: Fallback,
    call: &str,
    result: io::Result<T>,
) -> io::Result<Option<T>> {
    match result {
        Err(error) if is_refusal(&error) => {
            record(fallback, format_args!("{call}: {error}"));
            Ok(None)
        }
        result => result.map(Some),
    }
}
