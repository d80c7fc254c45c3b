// SPDX-License-Identifier: Apache-2.0
//! The file of the audit log, as its writer sees it.
//!
//! Owns      the open file, its rotation, and what happens when a write fails or another process moves or removes the
//!           file.
//! Holds     1. lines that the file refuses are retried, so a full disk loses only what the queue cannot hold;
//!           2. a line never continues a torn one;
//!           3. the queue knows when the writer waits for the disk.

use super::queue::{DiskState, LineQueue};
use cairn_host::log::{LogFile, LogRotation};
use cairn_insight::audit::MarkEvent;
use std::{
    fs::{self, File},
    io,
    os::unix::fs::{FileExt as _, MetadataExt as _},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};
use tracing::{info, warn};

const BACKUPS: usize = 9;
const RETRY: Duration = Duration::from_secs(1);
/// logrotate renames the file and then creates the next one. It reports an error if the member is faster.
const CREATE_DELAY: Duration = Duration::from_millis(100);

pub(super) struct AuditOutput {
    path: PathBuf,
    file: LogFile,
    queue: Arc<LineQueue>,
    /// False for a pipe or a device.
    is_regular: bool,
    /// `None` if the member does not rotate the file.
    file_bytes_max: Option<u64>,
    /// Why the file has no mark of this run, or has lost it.
    missing_mark: Option<MarkEvent>,
    is_torn: bool,
    is_failing: bool,
    /// When creating a new file last failed.
    renewal_failed_at: Option<Instant>,
}

impl AuditOutput {
    /// The file and its backups together get `bytes_max`. With 0 the file is never rotated.
    pub(super) fn open(path: &Path, bytes_max: u64, queue: Arc<LineQueue>) -> io::Result<AuditOutput> {
        let mut file = LogFile::open(path)?;
        let is_regular = file.metadata()?.is_file();
        let file_bytes_max = (is_regular && bytes_max > 0).then_some(bytes_max / (BACKUPS as u64 + 1));
        if let Some(bytes_max) = file_bytes_max {
            file.keep_backups(LogRotation {
                bytes_max,
                age_max: None,
                backups_max: Some(BACKUPS),
                local_time: false,
                compress: false,
            });
        }
        Ok(AuditOutput {
            path: path.to_owned(),
            file,
            queue,
            is_regular,
            file_bytes_max,
            missing_mark: None,
            is_torn: ends_within_a_line(path),
            is_failing: false,
            renewal_failed_at: None,
        })
    }

    pub(super) fn file_bytes_max(&self) -> Option<u64> {
        self.file_bytes_max
    }

    /// Returns why the file needs a mark, if it does. The caller writes one.
    pub(crate) fn take_missing_mark(&mut self) -> Option<MarkEvent> {
        self.missing_mark.take()
    }

    /// Continues in the file that has the path now, if another process has renamed, removed or truncated the open one.
    pub(crate) fn follow_path(&mut self) {
        while let Err(error) = self.wait_for_disk(AuditOutput::try_follow_path) {
            self.pause_after(&error);
        }
        self.end_failure();
    }

    /// Reopens a pipe or a device. A regular file needs no signal for that.
    pub(super) fn reopen(&mut self) {
        if self.is_regular {
            self.renewal_failed_at = None;
        } else if let Err(error) = self.wait_for_disk(AuditOutput::reopen_file) {
            warn!(%error, "cannot reopen the audit log; its lines go on into the old file");
        }
    }

    /// Begins a new file if the open one cannot take `bytes` more.
    pub(crate) fn rotate_if_full(&mut self, bytes: usize) {
        if !self.file.is_full_with(bytes as u64) || !self.may_renew() {
            return;
        }
        let rotated = self.wait_for_disk(|output| output.file.rotate());
        self.note_renewal(rotated);
        if self.file.bytes() == 0 {
            self.missing_mark = Some(MarkEvent::Rotate);
            self.is_torn = false;
        }
    }

    /// Returns once the file has taken all these lines.
    pub(super) fn write(&mut self, lines: &[u8]) {
        let mut written = 0;
        while written < lines.len() {
            match self.wait_for_disk(|output| output.write_some(&lines[written..])) {
                Ok(bytes) => {
                    written += bytes;
                    self.end_failure();
                }
                Err(error) => {
                    self.pause_after(&error);
                    // A removed file keeps its space while it is open. If there is no new one, the write fails again.
                    if let Ok(true) = self.try_follow_path() {
                        written = start_of_line(lines, written);
                    }
                }
            }
        }
    }

    pub(super) fn sync(&mut self) {
        if self.is_regular
            && let Err(error) = self.file.sync()
        {
            warn!(path = %self.path.display(), %error, "cannot sync the audit log");
        }
    }

    fn write_some(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_torn {
            self.file.write_some(b"\n")?;
            self.is_torn = false;
        }
        self.file.write_some(bytes)
    }

    /// Returns whether the next line begins a file. Fails if lines would go into a file that nobody can read.
    fn try_follow_path(&mut self) -> io::Result<bool> {
        if !self.is_regular {
            return Ok(false);
        }
        let open = self.file.metadata()?;
        let named = fs::metadata(&self.path).ok();
        let has_path =
            named.as_ref().is_some_and(|named| (named.dev(), named.ino()) == (open.dev(), open.ino()));
        if has_path && open.len() >= self.file.bytes() {
            return Ok(false);
        }
        let path = self.path.display().to_string();
        if open.nlink() == 0 {
            self.reopen_file()?;
            warn!(path, "the audit log was removed; the member has made it again");
        } else if has_path {
            self.reopen_file()?;
            info!(path, "the audit log was truncated");
        } else {
            if !self.may_renew() {
                return Ok(false);
            }
            if named.is_none() {
                thread::sleep(CREATE_DELAY);
            }
            let reopened = self.reopen_file();
            let is_new = reopened.is_ok();
            self.note_renewal(reopened);
            return Ok(is_new);
        }
        Ok(true)
    }

    fn reopen_file(&mut self) -> io::Result<()> {
        self.file.reopen()?;
        self.is_regular = self.file.metadata()?.is_file();
        self.is_torn = ends_within_a_line(&self.path);
        self.missing_mark = Some(MarkEvent::Reopen);
        Ok(())
    }

    fn may_renew(&self) -> bool {
        self.renewal_failed_at.is_none_or(|failed_at| failed_at.elapsed() >= RETRY)
    }

    fn note_renewal(&mut self, result: io::Result<()>) {
        let Err(error) = result else {
            self.renewal_failed_at = None;
            return;
        };
        if self.renewal_failed_at.is_none() {
            let path = self.path.display();
            warn!(%path, %error, "cannot rotate or reopen the audit log; its lines go on into the open file");
        }
        self.renewal_failed_at = Some(Instant::now());
    }

    fn wait_for_disk<T>(&mut self, access: impl FnOnce(&mut AuditOutput) -> T) -> T {
        // A disk that fails stays stalled until it has taken something.
        if self.is_failing {
            return access(self);
        }
        self.queue.set_disk_state(DiskState::Busy(Instant::now()));
        let result = access(self);
        self.queue.set_disk_state(DiskState::Idle);
        result
    }

    fn pause_after(&mut self, error: &io::Error) {
        if !self.is_failing {
            self.is_failing = true;
            self.queue.set_disk_state(DiskState::Failing);
            warn!(path = %self.path.display(), %error, "cannot write or rotate the audit log");
        }
        thread::sleep(RETRY);
    }

    fn end_failure(&mut self) {
        if self.is_failing {
            self.is_failing = false;
            self.queue.set_disk_state(DiskState::Idle);
            info!(path = %self.path.display(), "the audit log is written again");
        }
    }
}

fn start_of_line(lines: &[u8], within: usize) -> usize {
    lines[..within].iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1)
}

/// Returns whether an earlier writer has left a torn line.
fn ends_within_a_line(path: &Path) -> bool {
    let len = fs::metadata(path).ok().filter(|found| found.is_file()).map_or(0, |found| found.len());
    let mut last = [b'\n'];
    len > 0
        && File::open(path).and_then(|file| file.read_exact_at(&mut last, len - 1)).is_ok()
        && last != [b'\n']
}
