// SPDX-License-Identifier: Apache-2.0
//! The audit log: who did what to which key, as lines of JSON.
//!
//! Owns      [`AuditLog`]: the lines that wait for the file, and the count of those that were dropped.
//! Holds     1. no request waits for the file, unless `--audit-log-blocking` is set. Then no line is dropped;
//!           2. the file says where lines are missing, and how many.
//! Never     sees a value, a password or a token.

mod call;
mod levels;
mod writer;

pub(crate) use call::CallAudit;

use crate::{
    config::AuditConfig,
    log::{LogFile, LogRotation},
};
use cairn_core::state::EndedLease;
use cairn_insight::{
    AuditQuery, AuditResult,
    audit::{AuditLine, AuditOperation, AuditSearch},
    message,
};
use cairn_mvcc::Event;
use cairn_syntax::MetricsText;
use levels::{AuditLevel, AuditLevels, LevelError};
use std::{
    fs::{self, File},
    io::{self, BufReader},
    path::PathBuf,
    sync::{
        Arc, Condvar, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    sync::{Semaphore, watch},
    time::timeout,
};

/// Beyond this many bytes that wait for the file, lines are dropped or requests wait.
const QUEUE_BYTES_MAX: usize = 4 << 20;
const BACKUPS: usize = 9;
/// The time that a search or a stop gives the lines that still wait.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub(crate) enum AuditError {
    #[error(transparent)]
    Level(#[from] LevelError),
    #[error("--audit-log: cannot open {}: {source}: name a file in a directory that this user may write", path.display())]
    Open { path: PathBuf, source: io::Error },
    #[error("--audit-log-blocking and --audit-log-prefix-levels need --audit-log")]
    NoFile,
}

pub(crate) struct AuditLog {
    path: PathBuf,
    levels: AuditLevels,
    rotation: LogRotation,
    is_blocking: bool,
    queue: Mutex<LineQueue>,
    filled: Condvar,
    /// How many of the queued lines the writer is done with.
    written: watch::Sender<u64>,
    dropped: AtomicU64,
    search_permit: Arc<Semaphore>,
}

#[derive(Default)]
struct LineQueue {
    text: Vec<u8>,
    /// All lines that were ever queued.
    lines: u64,
    /// The lines that were dropped since the writer last took the text.
    dropped: u64,
    reopens: bool,
}

impl AuditLog {
    /// Opens the file and starts its thread. Returns `None` if the flags name no file.
    pub fn open(config: &AuditConfig) -> Result<Option<Arc<AuditLog>>, AuditError> {
        let levels = AuditLevels::parse(&config.level, &config.prefix_levels)?;
        let Some(path) = config.path.clone() else {
            let needs_file = config.is_blocking || !config.prefix_levels.is_empty();
            return if needs_file { Err(AuditError::NoFile) } else { Ok(None) };
        };
        let bytes_max = config.bytes_max / (BACKUPS as u64 + 1);
        let log = Arc::new(AuditLog {
            path: path.clone(),
            levels,
            rotation: LogRotation {
                bytes_max,
                age_max: None,
                backups_max: Some(BACKUPS),
                local_time: false,
                compress: false,
            },
            is_blocking: config.is_blocking,
            queue: Mutex::default(),
            filled: Condvar::new(),
            written: watch::Sender::new(0),
            dropped: AtomicU64::new(0),
            search_permit: Arc::new(Semaphore::new(1)),
        });
        writer::start(log.clone()).map_err(|source| AuditError::Open { path, source })?;
        Ok(Some(log))
    }

    /// Waits until the queue has room, if the operator has asked for that.
    pub async fn wait_for_capacity(&self) {
        if self.is_blocking {
            let mut written = self.written.subscribe();
            while self.queue().text.len() >= QUEUE_BYTES_MAX && written.changed().await.is_ok() {}
        }
    }

    /// Logs the keys that the end of a lease has deleted.
    pub fn record_lease_end(&self, lease: &EndedLease, deletions: &[Event]) {
        let mut line = message!(AuditLine<'_> {
            time: timestamp().into(),
            user: lease.user.as_deref().unwrap_or_default().into(),
            method: if lease.has_expired { "Lease/Expiry" } else { "Lease/LeaseRevoke" }.into(),
            op: AuditOperation::Delete,
            target: Some(format!("lease {:x}", lease.id).into()),
            revision: Some(lease.revision),
            count: Some(1),
            result: "OK".into(),
        });
        for deletion in
            deletions.iter().filter(|deletion| self.levels.of(&deletion.key, b"") >= AuditLevel::Deletes)
        {
            line.set_keys(&deletion.key, b"");
            self.push(&line);
        }
    }

    fn push(&self, line: &AuditLine<'_>) {
        if self.drop_if_full() {
            return;
        }
        let json = line.to_json();
        let mut queue = self.queue();
        if queue.text.is_empty() {
            self.filled.notify_one();
        }
        queue.text.extend_from_slice(json.as_bytes());
        queue.text.push(b'\n');
        queue.lines += 1;
    }

    fn drop_if_full(&self) -> bool {
        let mut queue = self.queue();
        let drops = !self.is_blocking && queue.text.len() >= QUEUE_BYTES_MAX;
        if drops {
            queue.dropped += 1;
            self.dropped.fetch_add(1, Relaxed);
        }
        drops
    }

    /// Lets the writer open the path again, after the file was renamed.
    pub fn reopen(&self) {
        self.queue().reopens = true;
        self.filled.notify_one();
    }

    /// Waits a moment for the lines that are queued. Returns whether the file has them.
    pub async fn flush(&self) -> bool {
        let (lines, mut written) = (self.queue().lines, self.written.subscribe());
        timeout(FLUSH_TIMEOUT, written.wait_for(|written| *written >= lines)).await.is_ok()
    }

    pub fn dropped_lines(&self) -> u64 {
        self.dropped.load(Relaxed)
    }

    pub fn render_metrics(&self) -> String {
        let mut text = MetricsText::default();
        text.counter(
            "cairn_audit_lines_total",
            "Lines that were written to the audit log.",
            *self.written.borrow(),
        );
        text.counter(
            "cairn_audit_dropped_lines_total",
            "Lines that the audit log could not take.",
            self.dropped_lines(),
        );
        text.into_string()
    }

    /// Searches the file and its backups. One search runs at a time.
    pub async fn search(self: &Arc<Self>, query: AuditQuery) -> AuditResult {
        let (log, permit) = (self.clone(), self.search_permit.clone().acquire_owned().await);
        self.flush().await;
        let search = move || {
            let _permit = permit;
            log.search_files(query)
        };
        let found = tokio::task::spawn_blocking(search).await.unwrap_or_else(|error| Err(error.into()));
        found.unwrap_or_else(|error| {
            message!(AuditResult { error: format!("{}: {error}", self.path.display()) })
        })
    }

    fn search_files(&self, query: AuditQuery) -> io::Result<AuditResult> {
        if !fs::metadata(&self.path)?.is_file() {
            return Err(io::Error::other("it is not a regular file"));
        }
        // All are opened first, so that a rotation during the search hides none.
        let files: Vec<_> =
            LogFile::with_backups(&self.path, self.rotation)?.iter().map(File::open).collect();
        let mut search = AuditSearch::new(query);
        for file in files
            .into_iter()
            .filter(|file| !matches!(file, Err(error) if error.kind() == io::ErrorKind::NotFound))
        {
            search.read(BufReader::new(file?))?;
        }
        Ok(search.finish())
    }

    fn queue(&self) -> MutexGuard<'_, LineQueue> {
        self.queue.lock().expect("nothing fails under this lock")
    }
}

fn timestamp() -> String {
    format!("{:.6}", jiff::Timestamp::now())
}
