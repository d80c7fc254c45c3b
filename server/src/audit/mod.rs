// SPDX-License-Identifier: Apache-2.0
//! The audit log: who did what to which key, as JSON lines.
//!
//! Owns      [`AuditLog`], which joins the queue of lines, their writer, and the search in the files.
//! Holds     1. on a healthy disk no line is dropped. With `--audit-log-blocking` none is on any disk;
//!           2. the files tell a reader where lines may be missing.
//! Never     sees a value, a password or a token, or makes Raft or a lease expiry wait.

mod call;
#[allow(clippy::disallowed_methods, reason = "async code calls it through a blocking thread")]
mod files;
#[allow(clippy::disallowed_methods, reason = "the audit log has a thread of its own")]
mod output;
mod queue;
#[allow(clippy::disallowed_methods, reason = "it runs on a blocking thread")]
mod run;
mod writer;

pub(crate) use call::{CallAudit, RouteRequest};
pub(crate) use run::begin_run;

use cairn_common::syntax::MetricsText;
use cairn_core::state::EndedLease;
use cairn_insight::{
    AuditQuery, AuditResult,
    audit::{AuditLine, AuditMark, AuditOperation, AuditSearch, MarkedMember},
};
use cairn_member::{AuditLevel, AuditLevels, LevelError, settings::flags::FlagValues};
use cairn_mvcc::Event;
use output::AuditOutput;
use parking_lot::{Mutex, MutexGuard, RwLock};
use queue::{AuditedKey, LineGroup, LineQueue, QueueEntry};
use run::RunId;
use std::{
    fs, io,
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout_at},
};

/// A stop that has used up its time still gives the last lines this long.
const CLOSE_TIMEOUT_MIN: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub(crate) enum AuditError {
    #[error(transparent)]
    Level(#[from] LevelError),
    #[error("--audit-log: cannot open {}: {source}: name a file in a directory that this user may write", path.display())]
    Open { path: PathBuf, source: io::Error },
    #[error("--audit-log-blocking and --audit-log-prefix-levels need --audit-log")]
    NoFile,
}

/// The levels, and the texts that they come from.
struct AuditRules {
    levels: Arc<AuditLevels>,
    level: String,
    prefix_levels: Vec<String>,
}

impl AuditRules {
    fn parse(level: String, prefix_levels: Vec<String>) -> Result<AuditRules, LevelError> {
        Ok(AuditRules { levels: Arc::new(AuditLevels::parse(&level, &prefix_levels)?), level, prefix_levels })
    }
}

pub(crate) struct AuditLog {
    path: PathBuf,
    rules: RwLock<AuditRules>,
    queue: Arc<LineQueue>,
    /// The mark that the writer would write next. It is set when the run begins.
    position: OnceLock<Mutex<AuditMark>>,
    written_lines: AtomicU64,
    search_permit: Arc<Semaphore>,
}

impl AuditLog {
    /// Opens the file and starts its thread. Returns `None` if the flags name no file.
    pub(crate) fn open(flags: &FlagValues) -> Result<Option<Arc<AuditLog>>, AuditError> {
        let rules = AuditRules::parse(flags.audit_level.clone(), flags.audit_prefix_levels.clone())?;
        let Some(path) = flags.audit_log.clone() else {
            let needs_file = flags.audit_blocking || !flags.audit_prefix_levels.is_empty();
            return if needs_file { Err(AuditError::NoFile) } else { Ok(None) };
        };
        let log = Arc::new(AuditLog {
            path: path.clone(),
            rules: RwLock::new(rules),
            queue: Arc::new(LineQueue::new(flags.audit_blocking)),
            position: OnceLock::new(),
            written_lines: AtomicU64::new(0),
            search_permit: Arc::new(Semaphore::new(1)),
        });
        AuditOutput::open(&path, flags.audit_bytes_max, log.queue.clone())
            .and_then(|output| writer::start(log.clone(), output))
            .map_err(|source| AuditError::Open { path, source })?;
        Ok(Some(log))
    }

    /// Holds a new call back while many lines wait for a disk that takes them. With `--audit-log-blocking` it also
    /// waits for a disk that hangs or fails.
    pub(crate) async fn wait_for_capacity(&self) {
        self.queue.wait_for_capacity().await;
    }

    /// Logs the keys that a lease's expiry or revocation has deleted.
    pub(crate) fn record_lease_end(&self, lease: &EndedLease, deletions: &[Event]) {
        let line = AuditLine {
            time: timestamp().into(),
            user: lease.user.as_deref().unwrap_or_default().into(),
            method: if lease.has_expired { "Lease/Expiry" } else { "Lease/LeaseRevoke" }.into(),
            target: Some(format!("lease {:x}", lease.id).into()),
            revision: Some(lease.revision),
            result: "OK".into(),
            ..Default::default()
        };
        let levels = self.levels();
        let recorded =
            deletions.iter().filter(|deletion| levels.of(&deletion.key, b"") >= AuditLevel::Deletes);
        self.push_keys(
            &line,
            recorded.map(|deletion| AuditedKey::new(AuditOperation::Delete, &deletion.key, b"", Some(1))),
        );
    }

    /// Returns the level, and those of prefixes.
    pub(crate) fn level_texts(&self) -> (String, Vec<String>) {
        let rules = self.rules.read();
        (rules.level.clone(), rules.prefix_levels.clone())
    }

    /// Changes the levels, and marks that in the file.
    pub(crate) async fn set_levels(
        &self,
        level: String,
        prefix_levels: Vec<String>,
    ) -> Result<(), AuditError> {
        let new = AuditRules::parse(level.clone(), prefix_levels.clone())?;
        let (old_level, old_prefix_levels) = self.level_texts();
        if old_level == level && old_prefix_levels == prefix_levels {
            return Ok(());
        }
        let only_rises = old_prefix_levels == prefix_levels && self.levels().default < new.levels.default;
        // The first mark of a run has the levels of that moment.
        let has_begun = self.position.get().is_some();
        let mark = QueueEntry::Levels(level, prefix_levels);
        // A mark must never promise lines that the log does not take.
        if !has_begun {
            *self.rules.write() = new;
        } else if only_rises {
            *self.rules.write() = new;
            self.queue.push(mark);
        } else {
            self.queue.push(mark);
            self.queue.flush().await;
            *self.rules.write() = new;
        }
        Ok(())
    }

    fn levels(&self) -> Arc<AuditLevels> {
        self.rules.read().levels.clone()
    }

    /// Lets the writer reopen the file.
    pub(crate) fn reopen(&self) {
        self.queue.push(QueueEntry::Reopen);
    }

    /// Ends the run with a mark, after all lines that are queued. Returns whether the disk has taken them in time.
    pub(crate) async fn close(&self, deadline: Instant) -> bool {
        self.queue.push(QueueEntry::Stop);
        let deadline = deadline.max(Instant::now() + CLOSE_TIMEOUT_MIN);
        timeout_at(deadline, self.queue.flush()).await.unwrap_or(false)
    }

    pub(crate) fn dropped_lines(&self) -> u64 {
        self.queue.dropped_lines()
    }

    pub(crate) fn render_metrics(&self) -> String {
        let mut text = MetricsText::default();
        text.counter(
            "cairn_audit_lines_total",
            "Lines that were written to the audit log.",
            self.written_lines.load(Relaxed),
        );
        text.counter(
            "cairn_audit_dropped_lines_total",
            "Lines that the audit log could not take.",
            self.dropped_lines(),
        );
        text.into_string()
    }

    /// Searches the file and its rotated files. One search runs at a time.
    pub(crate) async fn search(self: &Arc<Self>, query: AuditQuery) -> AuditResult {
        if self.position.get().is_none() {
            return AuditResult { error: "it is still starting".into(), ..Default::default() };
        }
        let time_ms = jiff::Timestamp::now().as_millisecond();
        let permit = self.search_permit.clone().acquire_owned().await;
        let has_backlog = !self.flush().await;
        let log = self.clone();
        let search = move || {
            let _permit = permit;
            log.search_files(query, time_ms, has_backlog)
        };
        let found = tokio::task::spawn_blocking(search).await.unwrap_or_else(|error| Err(error.into()));
        found.unwrap_or_else(|error| AuditResult {
            error: format!("{}: {error}", self.path.display()),
            ..Default::default()
        })
    }

    #[allow(clippy::disallowed_methods, reason = "it runs on a blocking thread")]
    fn search_files(&self, query: AuditQuery, time_ms: i64, has_backlog: bool) -> io::Result<AuditResult> {
        if fs::metadata(&self.path).is_ok_and(|found| !found.is_file()) {
            return Err(io::Error::other("it is not a regular file"));
        }
        let position = self.position().clone();
        let mut search = AuditSearch::new(query);
        let unread_files = files::read_all(&self.path, &mut search);
        search.end_at(position, time_ms, has_backlog);
        let mut result = search.finish();
        result.unread_files = unread_files;
        Ok(result)
    }

    /// Waits until the file at the path has its mark and all queued lines. Returns false if the disk stalls.
    async fn flush(&self) -> bool {
        self.queue.push(QueueEntry::Check);
        self.queue.flush().await
    }

    /// Lets the writer begin.
    fn begin(&self, run: RunId, member_id: String, members: Vec<MarkedMember>) {
        let (level, prefix_levels) = self.level_texts();
        let position = AuditMark {
            member_id,
            series: run.series,
            run: run.number,
            level,
            prefix_levels,
            members,
            ..Default::default()
        };
        assert!(self.position.set(Mutex::new(position)).is_ok(), "a process has one run");
    }

    /// Logs one line.
    fn push(&self, line: &AuditLine<'_>) {
        self.queue.push_lines(LineGroup { line: line.to_static(), keys: Vec::new() });
    }

    /// Logs a line for each key. `line` has the fields that they share.
    fn push_keys(&self, line: &AuditLine<'_>, keys: impl Iterator<Item = AuditedKey>) {
        let keys: Vec<_> = keys.collect();
        if !keys.is_empty() {
            self.queue.push_lines(LineGroup { line: line.to_static(), keys });
        }
    }

    fn position(&self) -> MutexGuard<'_, AuditMark> {
        self.position.get().expect("the run has begun").lock()
    }
}

fn timestamp() -> String {
    format!("{:.6}", jiff::Timestamp::now())
}
