// SPDX-License-Identifier: Apache-2.0
//! Reads old entries for followers on another thread, so that a slow disk delays no heartbeat.
//!
//! Owns      the runs of entries that are being read or sent.
//! Holds     1. at most [`RUNS_MAX`] runs exist, each of about [`RUN_BYTES`];
//!           2. an entry is handed out only if the Raft log still has its term at its index, which makes it the same
//!              entry.
//! Never     starts a thread or waits for one: the host runs the reads.

use super::log::{LogEntry, LogError, RaftLog};
use raft::GetEntriesContext;
use std::sync::{Arc, OnceLock};

const RUN_BYTES: usize = 2 << 20;
/// Each follower that is far behind needs one run at a time.
const RUNS_MAX: usize = 4;

/// A read of the WAL that may wait for the disk.
pub type LogRead = Box<dyn FnOnce() + Send>;

pub(super) struct EntryFetcher {
    spawn: Box<dyn Fn(LogRead) + Send>,
    /// The oldest is first.
    runs: Vec<EntryRun>,
}

struct EntryRun {
    first: u64,
    entries: Arc<OnceLock<Result<Vec<LogEntry>, LogError>>>,
    /// The append that waits for these entries. A second follower that needs them asks again after a heartbeat.
    waiting: Option<GetEntriesContext>,
}

impl EntryRun {
    fn covers(&self, index: u64) -> bool {
        let len = self.entries.get().and_then(|read| read.as_ref().ok()).map_or(0, Vec::len);
        (self.first..self.first + len.max(1) as u64).contains(&index)
    }
}

impl EntryFetcher {
    pub(super) fn new(spawn: Box<dyn Fn(LogRead) + Send>) -> EntryFetcher {
        EntryFetcher { spawn, runs: Vec::new() }
    }

    /// Returns what [`RaftLog::entries`] does, or `None` if the entries have to be read first.
    pub(super) fn entries(
        &mut self,
        log: &Arc<dyn RaftLog>,
        (low, high): (u64, u64),
        bytes_max: usize,
        context: GetEntriesContext,
    ) -> Option<Result<Vec<LogEntry>, LogError>> {
        if let Some(at) = self.runs.iter().position(|run| run.covers(low)) {
            let run = &self.runs[at];
            let rest = match run.entries.get()? {
                Ok(entries) => &entries[(low - run.first) as usize..],
                Err(error) => return Some(Err(error.clone())),
            };
            let mut bytes = 0;
            let is_wanted = |entry: &&LogEntry| {
                bytes += entry.data.len();
                let fits = entry.index == low || bytes <= bytes_max;
                fits && entry.index < high && log.term(entry.index) == Some(entry.term)
            };
            let wanted: Vec<LogEntry> = rest.iter().take_while(is_wanted).cloned().collect();
            if wanted.is_empty() || wanted.len() == rest.len() {
                self.runs.remove(at);
            }
            if !wanted.is_empty() {
                return Some(Ok(wanted));
            }
        }
        self.begin(log, low, context);
        None
    }

    /// Returns an append whose entries have arrived.
    pub(super) fn take_ready(&mut self) -> Option<GetEntriesContext> {
        self.runs.iter_mut().filter(|run| run.entries.get().is_some()).find_map(|run| run.waiting.take())
    }

    fn begin(&mut self, log: &Arc<dyn RaftLog>, first: u64, context: GetEntriesContext) {
        if self.runs.len() == RUNS_MAX {
            let Some(oldest) = self.runs.iter().position(|run| run.waiting.is_none()) else { return };
            self.runs.remove(oldest);
        }
        let log = log.clone();
        let entries = Arc::new(OnceLock::new());
        self.runs.push(EntryRun { first, entries: entries.clone(), waiting: Some(context) });
        let read = move || {
            entries.get_or_init(|| log.entries_from(first, RUN_BYTES));
        };
        (self.spawn)(Box::new(read));
    }
}
