// SPDX-License-Identifier: Apache-2.0
//! A log file, and its rotation (LG-3).
//!
//! Owns      the open file, and its backups, which have the names that etcd gives them.
//! Holds     1. a line is in exactly one file. If a new file cannot be created, lines continue in the old one;
//!           2. a thread of its own compresses and removes backups, so no line of the ordinary log waits for that;
//!           3. a file that continues another one has its mode and its group.
//! Never     removes a file whose name is not that of a backup.

use super::LogRotation;
use flate2::{Compression, write::GzEncoder};
use jiff::{SignedDuration, Timestamp, civil::DateTime, tz::TimeZone};
use std::{
    fs::{self, File, Metadata, OpenOptions, Permissions},
    io::{self, Write as _},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown},
    path::{Path, PathBuf},
    sync::mpsc::{SyncSender, sync_channel},
    thread,
};
use tracing::warn;

/// The mode of a log's first file, because lines name keys and users. An existing file keeps its mode and passes it
/// on, because the operator chose it.
const FILE_MODE: u32 = 0o600;
const STAMP: &str = "%Y-%m-%dT%H-%M-%S%.3f";
const COMPRESSED: &str = ".gz";

pub struct LogFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    rotating: Option<RotationState>,
}

struct RotationState {
    backups: LogBackups,
    /// The time in the newest backup's name.
    last: Timestamp,
    /// Wakes the thread for the backups, if there is one.
    tidy: Option<SyncSender<()>>,
}

#[derive(Clone)]
struct LogBackups {
    rotation: LogRotation,
    zone: TimeZone,
    dir: PathBuf,
    /// The parts of a name before and after the time.
    before: String,
    after: String,
}

impl LogFile {
    pub fn open(path: &Path) -> io::Result<LogFile> {
        let file = append_to(path)?;
        let bytes = file.metadata()?.len();
        Ok(LogFile { path: path.to_owned(), file, bytes, rotating: None })
    }

    /// Rotates the file from now on. A thread removes and compresses the backups.
    pub fn rotate_by(&mut self, rotation: LogRotation) -> io::Result<()> {
        if !self.file.metadata()?.is_file() {
            return Err(io::Error::other(format!("{} is not a regular file", self.path.display())));
        }
        let mut rotating = RotationState::new(&self.path, rotation);
        let (tidy, requests) = sync_channel(1);
        let tidied = rotating.backups.clone();
        // What fails now is tried again after the next rotation.
        let work = move || {
            for error in std::iter::once(()).chain(requests).filter_map(|()| tidied.tidy().err()) {
                warn!(%error, "cannot remove or compress old log files");
            }
        };
        thread::Builder::new().name("log backups".into()).spawn(work)?;
        rotating.tidy = Some(tidy);
        self.rotating = Some(rotating);
        Ok(())
    }

    /// Like [`LogFile::rotate_by`], but each rotation removes the old backups itself. So there are never too many.
    pub fn keep_backups(&mut self, rotation: LogRotation) {
        self.rotating = Some(RotationState::new(&self.path, rotation));
    }

    /// Opens the path again. If no file is there, creates one that the same users may read.
    pub fn reopen(&mut self) -> io::Result<()> {
        let named = |error| io::Error::other(format!("{}: {error}", self.path.display()));
        let file = match create_like(&self.path, &self.file.metadata()?) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => append_to(&self.path),
            created => created,
        };
        let file = file.map_err(named)?;
        self.bytes = file.metadata()?.len();
        self.file = file;
        Ok(())
    }

    pub fn write(&mut self, line: &[u8]) -> io::Result<()> {
        let rotated = if self.is_full_with(line.len() as u64) { self.rotate() } else { Ok(()) };
        self.file.write_all(line)?;
        self.bytes += line.len() as u64;
        rotated
    }

    /// Writes as much as the file takes, and returns how much that was. It never rotates, so no line spans two files.
    pub fn write_some(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes)?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        self.bytes += written as u64;
        Ok(written)
    }

    pub fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    /// Returns the length that the open file has, unless another process has changed it.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn metadata(&self) -> io::Result<Metadata> {
        self.file.metadata()
    }

    /// Returns whether the file must be rotated before it gets `bytes` more.
    pub fn is_full_with(&self, bytes: u64) -> bool {
        let is_too_long = |rotating: &RotationState| self.bytes + bytes > rotating.backups.rotation.bytes_max;
        self.bytes > 0 && self.rotating.as_ref().is_some_and(is_too_long)
    }

    /// Renames the file to a backup, and starts a new one.
    pub fn rotate(&mut self) -> io::Result<()> {
        let rotating = self.rotating.as_mut().expect("only a file with a rotation gets full");
        rotating.last = Timestamp::now().max(rotating.last + SignedDuration::from_millis(1));
        match fs::rename(&self.path, rotating.backups.path_at(rotating.last)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let tidied = rotating.tidy_backups();
        self.reopen().and(tidied)
    }
}

impl RotationState {
    fn new(path: &Path, rotation: LogRotation) -> RotationState {
        let backups = LogBackups::new(path, rotation);
        // The clock may have gone back. A new backup with an earlier name would be the first to be removed.
        let newest = backups.list().unwrap_or_default().pop();
        RotationState { backups, last: newest.map_or(Timestamp::UNIX_EPOCH, |(time, _)| time), tidy: None }
    }

    fn tidy_backups(&self) -> io::Result<()> {
        let Some(thread) = &self.tidy else { return self.backups.tidy() };
        // A full queue already holds this request.
        thread.try_send(()).ok();
        Ok(())
    }
}

fn append_to(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(FILE_MODE).open(path)
}

/// Creates a file with the mode, the group and, if the process may, the owner of another one.
fn create_like(path: &Path, model: &Metadata) -> io::Result<File> {
    let file = OpenOptions::new().append(true).create_new(true).mode(FILE_MODE).open(path)?;
    if model.is_file()
        && let Err(error) = copy_access(model, &file)
    {
        let path = path.display().to_string();
        let report =
            move || warn!(path, %error, "cannot give a new log file the group and the mode of the last one");
        // The caller may hold the lock of the log that takes this line.
        thread::Builder::new().name("log warning".into()).spawn(report).ok();
    }
    Ok(file)
}

/// Without the right group the file keeps its first mode, so that no other group can read it.
fn copy_access(model: &Metadata, file: &File) -> io::Result<()> {
    let created = file.metadata()?;
    if created.gid() != model.gid() {
        fchown(file, None, Some(model.gid()))?;
    }
    file.set_permissions(Permissions::from_mode(model.mode() & 0o777))?;
    // Only root may give a file away.
    if created.uid() == 0 && model.uid() != 0 {
        fchown(file, Some(model.uid()), None)?;
    }
    Ok(())
}

impl LogBackups {
    fn new(path: &Path, rotation: LogRotation) -> LogBackups {
        LogBackups {
            rotation,
            zone: if rotation.local_time { TimeZone::system() } else { TimeZone::UTC },
            dir: Path::new(".").join(path.with_file_name("")),
            before: format!("{}-", path.file_stem().unwrap_or_default().display()),
            after: path.extension().map(|extension| format!(".{}", extension.display())).unwrap_or_default(),
        }
    }

    fn path_at(&self, time: Timestamp) -> PathBuf {
        self.dir.join(format!("{}{}{}", self.before, self.zone.to_datetime(time).strftime(STAMP), self.after))
    }

    fn time_in(&self, name: &str) -> Option<Timestamp> {
        let stamp = name
            .strip_suffix(COMPRESSED)
            .unwrap_or(name)
            .strip_prefix(&self.before)?
            .strip_suffix(&self.after)?;
        self.zone.to_timestamp(DateTime::strptime(STAMP, stamp).ok()?).ok()
    }

    /// Returns the time and the name of each backup, the oldest first.
    fn list(&self) -> io::Result<Vec<(Timestamp, String)>> {
        let names = fs::read_dir(&self.dir)?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        let mut found: Vec<_> = names.filter_map(|name| Some((self.time_in(&name)?, name))).collect();
        found.sort();
        // After a crash during a compression a backup has two files. The plain one sorts first, and counts.
        found.dedup_by_key(|(time, _)| *time);
        Ok(found)
    }

    /// Removes the backups that are too many or too old, oldest first, and compresses the others.
    fn tidy(&self) -> io::Result<()> {
        let found = self.list()?;
        let surplus = self.rotation.backups_max.map_or(0, |max| found.len().saturating_sub(max));
        for (index, (time, name)) in found.iter().enumerate() {
            let age: std::time::Duration =
                Timestamp::now().duration_since(*time).try_into().unwrap_or_default();
            if index < surplus || self.rotation.age_max.is_some_and(|max| max < age) {
                fs::remove_file(self.dir.join(name))?;
            } else if self.rotation.compress && !name.ends_with(COMPRESSED) {
                compress(&self.dir.join(name), &self.dir.join(format!("{name}{COMPRESSED}")))?;
            }
        }
        Ok(())
    }
}

fn compress(from: &Path, to: &Path) -> io::Result<()> {
    // The file exists only if a crash left it unfinished.
    drop(fs::remove_file(to));
    let file = create_like(to, &fs::metadata(from)?)?;
    let mut encoder = GzEncoder::new(file, Compression::default());
    io::copy(&mut File::open(from)?, &mut encoder)?;
    encoder.finish()?.sync_all()?;
    fs::remove_file(from)
}
