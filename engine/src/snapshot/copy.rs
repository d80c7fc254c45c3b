// SPDX-License-Identifier: Apache-2.0
//! Backup and restore: a transfer to a file, from one, or from a store straight into another.
//!
//! A backup begins with the part of the WAL that follows the checkpoint, if the store has a WAL. Then comes the stream
//! of the checkpoint. So a backup holds everything that was durable when it began.
//!
//! Owns      the order in which the files of a copy become durable and get their names.
//! Holds     1. a backup gets its name only once it is whole and durable;
//!           2. a restore never writes into a directory that has a store;
//!           3. if a WAL is created with the store, it is created first. A start refuses a WAL without a store, and
//!              also a store without its WAL, so an interrupted restore never looks like a member.
//! Never     writes to the store that it copies.

use std::hash::{BuildHasher as _, RandomState};
use std::io::IoSlice;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::format::{FRAME_BYTES_MAX, HEADER_BYTES, HEADER_MAGIC, StreamHeader};
use super::receive::{InstalledStore, SnapshotReceiver, sync_parent};
use super::send::{Snapshot, StreamPosition};
use crate::error::{Corruption, Error, Result};
use crate::io::new_file::parent_of;
use crate::io::{OpenHow, VFile, Vfs};
use crate::options::Options;
use crate::page::PAGE_BYTES;
use crate::recover::{self, FILE_NAME};
use crate::schema::{InstallId, Schema};
use crate::wal::{HardState, LogBase, LogPart, Wal, WalOptions};

/// The name of a store's file during the transfer.
const TEMP_NAME: &str = "incoming.tmp";

/// An unfinished backup has this and a random number after its name.
const UNFINISHED_SUFFIX: &str = ".cairn-unfinished-";

/// Reads a backup in pieces of this size.
const READ_BYTES: usize = FRAME_BYTES_MAX / 16;

/// The progress of a copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CopyProgress {
    pub phase: CopyPhase,
    pub pages: u64,
    /// The number of all pages; 0 until it is known.
    pub of_pages: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CopyPhase {
    Copy,
    /// The walk over the finished copy, from its roots.
    Check,
}

/// The content of a new backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BackupSummary {
    /// The number of the checkpoint.
    pub seq: u64,
    /// The newest log index in the checkpoint, and its term.
    pub applied_index: u64,
    pub applied_term: u64,
    /// The newest index in the WAL part, or `applied_index` if there is none.
    pub last_index: u64,
    pub frames: u64,
    pub pages: u64,
    /// The size of the backup.
    pub bytes: u64,
}

/// The head of a backup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackupHead {
    /// The checkpoint in the backup.
    pub checkpoint: StreamHeader,
    /// The part of the WAL in the backup.
    pub log: Option<LogPart>,
    /// Where the stream begins in the file.
    pub(super) stream_at: u64,
}

/// The target of a restore.
#[derive(Clone, Debug)]
pub struct RestoreTo {
    /// The directory, created if it is missing. It must not have a store.
    pub dir: PathBuf,
    pub schema: Schema,
    pub options: Options,
    /// A random number that the caller chooses.
    pub install: InstallId,
    /// The WAL to create with the store, from the WAL part of the backup. If `None`, the store's owner makes one.
    pub log: Option<RestoreLog>,
}

/// The WAL of a restored store.
#[derive(Clone, Debug)]
pub struct RestoreLog {
    pub dir: PathBuf,
    /// The member id in these options is only used if the backup has none.
    pub options: WalOptions,
    /// Kind and data of one more entry after those of the backup.
    pub then: Option<(u8, Bytes)>,
}

/// Writes `log`, which must follow the checkpoint, and `snapshot` to the file `to`, which must not exist. The store
/// may be running, and is not blocked.
///
/// # Errors
/// [`Error::SnapshotEnded`] or [`Error::Overtaken`] if the store released the checkpoint meanwhile; [`Error::Corrupt`]
/// with the page if the store is corrupt; an I/O error of kind `AlreadyExists`; a full disk. After an error the file
/// `to` does not exist.
pub fn backup(
    snapshot: &Snapshot,
    log: Option<&LogPart>,
    vfs: &dyn Vfs,
    to: &Path,
    progress: &mut dyn FnMut(CopyProgress),
) -> Result<BackupSummary> {
    refuse_existing(vfs, to)?;
    let mut temp = to.as_os_str().to_owned();
    temp.push(UNFINISHED_SUFFIX);
    remove_leftovers(vfs, Path::new(&temp));
    temp.push(format!("{:016x}", RandomState::new().hash_one(())));
    backup_through(snapshot, log, vfs, (Path::new(&temp), OpenHow::CreateNew), to, progress)
}

fn refuse_existing(vfs: &dyn Vfs, file: &Path) -> Result<()> {
    if vfs.exists(file).map_err(|e| Error::io("look for", file, None, e))? {
        return Err(Error::io("create", file, None, std::io::ErrorKind::AlreadyExists.into()));
    }
    Ok(())
}

/// Removes the files of interrupted backups, whose names begin with `stem`. A backup that still writes one fails.
fn remove_leftovers(vfs: &dyn Vfs, stem: &Path) {
    let name_of = |path: &Path| path.file_name().unwrap_or_default().as_encoded_bytes().to_vec();
    // A leftover that stays costs only space.
    for file in vfs.list(parent_of(stem)).unwrap_or_default() {
        if name_of(&file).starts_with(&name_of(stem)) {
            vfs.remove(&file).ok();
        }
    }
}

/// Does the same as [`backup`], with an empty temporary file that the caller chooses.
///
/// # Errors
/// As [`backup`].
pub fn backup_through(
    snapshot: &Snapshot,
    log: Option<&LogPart>,
    vfs: &dyn Vfs,
    (temp, how): (&Path, OpenHow),
    to: &Path,
    progress: &mut dyn FnMut(CopyProgress),
) -> Result<BackupSummary> {
    refuse_existing(vfs, to)?;
    let file = vfs.open(temp, how).map_err(|e| Error::io("create", temp, None, e))?;
    let copied = write_parts(snapshot, log, &*file, temp, progress).and_then(|copied| {
        file.sync_data().map_err(|e| Error::io("sync", temp, None, e))?;
        vfs.rename(temp, to).map_err(|e| Error::io("rename", temp, None, e))?;
        Ok(copied)
    });
    if copied.is_err() {
        // The caller needs the first error, so an error while tidying up is ignored.
        vfs.remove(temp).ok();
        return copied;
    }
    sync_parent(vfs, to)?;
    copied
}

fn write_parts(
    snapshot: &Snapshot,
    log: Option<&LogPart>,
    file: &dyn VFile,
    path: &Path,
    progress: &mut dyn FnMut(CopyProgress),
) -> Result<BackupSummary> {
    let header = snapshot.header();
    let mut bytes = 0;
    let mut write = |piece: &[u8]| {
        let written = file.write_at(&[IoSlice::new(piece)], bytes);
        bytes += piece.len() as u64;
        written.map_err(|e| Error::io("write", path, Some(bytes - piece.len() as u64), e))
    };
    if let Some(log) = log {
        assert!(follows(log, header), "the log's part follows the checkpoint that it goes with");
        write(&log.encode())?;
    }
    let mut stream = snapshot.stream();
    while let Some(piece) = stream.next()? {
        write(piece)?;
        let pages = stream.position().pages;
        progress(CopyProgress { phase: CopyPhase::Copy, pages, of_pages: header.pages });
    }
    let StreamPosition { frames, pages, .. } = stream.position();
    let applied_index = header.meta.applied_index;
    let applied_term = header.meta.applied_term;
    let last_index = log.map_or(applied_index, LogPart::last_index);
    Ok(BackupSummary { seq: header.seq, applied_index, applied_term, last_index, frames, pages, bytes })
}

fn follows(log: &LogPart, header: &StreamHeader) -> bool {
    (log.base.index, log.base.term) == (header.meta.applied_index, header.meta.applied_term)
}

/// Returns true if a file that begins with `bytes` is a backup, whole or not.
pub fn is_backup(bytes: &[u8]) -> bool {
    LogPart::is_begun(bytes) || bytes.starts_with(HEADER_MAGIC)
}

/// Reads the head of the backup `from`: the whole WAL part, and the header of the stream.
///
/// # Errors
/// As [`restore`], for the part that it reads.
pub fn read_head(vfs: &dyn Vfs, from: &Path) -> Result<BackupHead> {
    let file = vfs.open(from, OpenHow::Read).map_err(|e| Error::io("open", from, None, e))?;
    let size = file.size().map_err(|e| Error::io("measure", from, None, e))?;
    let read = |at: u64, bytes: u64| {
        let mut buf = vec![0; usize::try_from(bytes.min(size.saturating_sub(at))).unwrap_or(usize::MAX)];
        file.read_at(&mut buf, at).map_err(|e| Error::io("read", from, Some(at), e)).map(|()| buf)
    };
    let part_bytes = LogPart::encoded_bytes(from, &read(0, PAGE_BYTES as u64)?)?;
    let log = part_bytes.map(|bytes| LogPart::decode(from, &read(0, bytes)?)).transpose()?;
    let stream_at = part_bytes.unwrap_or(0);
    let head = read(stream_at, HEADER_BYTES as u64)?;
    let short = || Corruption::new(from, "a backup ends inside the header of its stream").at(size);
    let checkpoint = StreamHeader::decode(head.first_chunk().ok_or_else(short)?);
    let checkpoint = checkpoint.map_err(|refused| refused.in_file(from))?;
    if log.as_ref().is_some_and(|log| !follows(log, &checkpoint)) {
        return Err(Corruption::new(from, "the log's part does not follow the checkpoint").at(0).into());
    }
    Ok(BackupHead { checkpoint, log, stream_at })
}

/// Creates a store from the backup `from`.
///
/// # Errors
/// [`Error::Corrupt`] if the backup is incomplete or corrupt; [`Error::Format`] if a newer build wrote it; an I/O error
/// of kind `AlreadyExists` if the directory has a store or a WAL; [`Error::Locked`]. After an error there is no store.
pub fn restore(
    from: &Path,
    to: &RestoreTo,
    progress: &mut dyn FnMut(CopyProgress),
) -> Result<InstalledStore> {
    let BackupHead { mut log, stream_at, .. } = read_head(&*to.options.vfs, from)?;
    if let (Some(part), Some((kind, data))) = (&mut log, to.log.as_ref().and_then(|log| log.then.clone())) {
        part.append(kind, data);
    }
    let restored = into_store(to, log.as_ref(), progress, |receiver, progress| {
        feed(from, stream_at, receiver, progress)
    });
    restored.map_err(|error| match error {
        Error::Transfer(broken) => {
            let what = format!("{} behind frame {}", broken.what, broken.frames);
            let damage = Corruption::new(from, what);
            damage
                .mismatch(format_args!("{:#x}", broken.expected), format_args!("{:#x}", broken.found))
                .into()
        }
        other => other,
    })
}

fn feed(
    from: &Path,
    stream_at: u64,
    receiver: &mut SnapshotReceiver,
    progress: &mut dyn FnMut(CopyProgress),
) -> Result<()> {
    let vfs = receiver.vfs();
    let file = vfs.open(from, OpenHow::Read).map_err(|e| Error::io("open", from, None, e))?;
    let size = file.size().map_err(|e| Error::io("measure", from, None, e))?;
    let mut buf = vec![0; READ_BYTES];
    let mut at = stream_at;
    while at < size {
        let some = &mut buf[..usize::try_from(size - at).unwrap_or(usize::MAX).min(READ_BYTES)];
        file.read_at(some, at).map_err(|e| Error::io("read", from, Some(at), e))?;
        receiver.push(some)?;
        at += some.len() as u64;
        progress(step_of(receiver));
    }
    Ok(())
}

/// Copies `snapshot` into a store in another directory, without a file between them.
///
/// # Errors
/// As [`backup`] and [`restore`].
pub fn clone_store(
    snapshot: &Snapshot,
    to: &RestoreTo,
    progress: &mut dyn FnMut(CopyProgress),
) -> Result<InstalledStore> {
    into_store(to, None, progress, |receiver, progress| {
        let mut stream = snapshot.stream();
        while let Some(piece) = stream.next()? {
            receiver.push(piece)?;
            progress(step_of(receiver));
        }
        Ok(())
    })
}

fn step_of(receiver: &SnapshotReceiver) -> CopyProgress {
    let of_pages = receiver.header().map_or(0, |header| header.pages);
    CopyProgress { phase: CopyPhase::Copy, pages: receiver.position().pages, of_pages }
}

fn into_store(
    to: &RestoreTo,
    log: Option<&LogPart>,
    progress: &mut dyn FnMut(CopyProgress),
    transfer: impl FnOnce(&mut SnapshotReceiver, &mut dyn FnMut(CopyProgress)) -> Result<()>,
) -> Result<InstalledStore> {
    let vfs = &to.options.vfs;
    vfs.create_dir(&to.dir).map_err(|e| Error::io("create", &to.dir, None, e))?;
    let _lock = recover::lock(&to.dir, &to.options)?;
    let path = to.dir.join(FILE_NAME);
    let taken = |path: &Path| Error::io("create", path, None, std::io::ErrorKind::AlreadyExists.into());
    if recover::exists(&path, &to.options)? {
        return Err(taken(&path));
    }
    if let Some(log) = &to.log
        && Wal::exists(&**vfs, &log.dir)?
    {
        return Err(taken(&log.dir));
    }
    let mut receiver = SnapshotReceiver::new(&to.dir.join(TEMP_NAME), to.options.clone())?;
    let installed =
        transfer(&mut receiver, progress).and_then(|()| install(&mut receiver, to, log, &path, progress));
    if installed.is_err() {
        // The caller needs the first error, so an error while tidying up is ignored.
        receiver.abandon().ok();
    }
    installed
}

fn install(
    receiver: &mut SnapshotReceiver,
    to: &RestoreTo,
    part: Option<&LogPart>,
    path: &Path,
    progress: &mut dyn FnMut(CopyProgress),
) -> Result<InstalledStore> {
    let of_pages = step_of(receiver).of_pages;
    let mut seen = |pages| progress(CopyProgress { phase: CopyPhase::Check, pages, of_pages });
    let received = receiver.verify(to.schema, &mut seen)?;
    if let Some(log) = &to.log {
        let meta = received.meta();
        let nothing = LogPart {
            member_id: log.options.member_id,
            base: LogBase { index: meta.applied_index, term: meta.applied_term, install: to.install },
            hard_state: HardState::default(),
            entries: Vec::new(),
        };
        part.unwrap_or(&nothing).make_log(&log.dir, log.options.clone(), to.install)?;
    }
    received.install(path, to.install)
}
