// SPDX-License-Identifier: Apache-2.0
//! A log file, and its rotation (LG-3).
//!
//! Owns      the open file, and its backups, which have the names that etcd gives them.
//! Holds     1. a line is in exactly one file. If a new file cannot be made, lines go on into the old one;
//!           2. a thread of its own compresses and removes backups, so no line waits for that.
//! Never     removes a file whose name is not that of a backup.

use super::LogRotation;
use flate2::{Compression, write::GzEncoder};
use jiff::{SignedDuration, Timestamp, civil::DateTime, tz::TimeZone};
use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::mpsc::{SyncSender, sync_channel},
    thread,
};
use tracing::warn;

/// The mode of new log files, because lines name keys and users. An existing file keeps its mode, because the
/// operator chose it.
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
    tidy: SyncSender<()>,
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
        let (file, bytes) = append_to(path)?;
        Ok(LogFile { path: path.to_owned(), file, bytes, rotating: None })
    }

    pub fn rotate_by(&mut self, rotation: LogRotation) -> io::Result<()> {
        if !self.file.metadata()?.is_file() {
            return Err(io::Error::other(format!("{} is not a regular file", self.path.display())));
        }
        let backups = LogBackups::new(&self.path, rotation);
        let (tidy, requests) = sync_channel(1);
        let tidied = backups.clone();
        // What fails now is tried again after the next rotation.
        let work = move || {
            for error in std::iter::once(()).chain(requests).filter_map(|()| tidied.tidy().err()) {
                warn!(%error, "cannot remove or compress old log files");
            }
        };
        thread::Builder::new().name("log backups".into()).spawn(work)?;
        self.rotating = Some(RotationState { backups, last: Timestamp::UNIX_EPOCH, tidy });
        Ok(())
    }

    /// Returns the files that have the lines of the log at `path`, the oldest first.
    pub fn with_backups(path: &Path, rotation: LogRotation) -> io::Result<Vec<PathBuf>> {
        let backups = LogBackups::new(path, rotation);
        let found = backups.list()?.into_iter().map(|(_, name)| backups.dir.join(name));
        Ok(found.chain([path.to_owned()]).collect())
    }

    /// Opens the path again, after the file was renamed.
    pub fn reopen(&mut self) -> io::Result<()> {
        let named = |error| io::Error::other(format!("{}: {error}", self.path.display()));
        (self.file, self.bytes) = append_to(&self.path).map_err(named)?;
        Ok(())
    }

    pub fn write(&mut self, line: &[u8]) -> io::Result<()> {
        let rotated = self.rotate_if_full(line.len() as u64);
        self.file.write_all(line)?;
        self.bytes += line.len() as u64;
        rotated
    }

    /// Writes whole lines, or as much of them as the file takes, and returns how much that was. The caller continues
    /// with the rest. The file is rotated only after the last byte, so that no line spans two files.
    pub fn write_some(&mut self, lines: &[u8]) -> (usize, io::Result<()>) {
        let written = match self.file.write(lines) {
            Ok(written) => written,
            Err(error) => return (0, Err(error)),
        };
        self.bytes += written as u64;
        (written, if written == lines.len() { self.rotate_if_full(0) } else { Ok(()) })
    }

    fn rotate_if_full(&mut self, bytes: u64) -> io::Result<()> {
        let is_due = |rotating: &&mut RotationState| {
            self.bytes > 0 && self.bytes + bytes > rotating.backups.rotation.bytes_max
        };
        let Some(rotating) = self.rotating.as_mut().filter(is_due) else { return Ok(()) };
        rotating.last = Timestamp::now().max(rotating.last + SignedDuration::from_millis(1));
        match fs::rename(&self.path, rotating.backups.path_at(rotating.last)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        (self.file, self.bytes) = append_to(&self.path)?;
        // A full queue already holds this request.
        rotating.tidy.try_send(()).ok();
        Ok(())
    }
}

fn append_to(path: &Path) -> io::Result<(File, u64)> {
    let file = OpenOptions::new().append(true).create(true).mode(FILE_MODE).open(path)?;
    let bytes = file.metadata()?.len();
    Ok((file, bytes))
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
    let file = OpenOptions::new().write(true).create_new(true).mode(FILE_MODE).open(to)?;
    let mut encoder = GzEncoder::new(file, Compression::default());
    io::copy(&mut File::open(from)?, &mut encoder)?;
    encoder.finish()?.sync_all()?;
    fs::remove_file(from)
}
