// SPDX-License-Identifier: Apache-2.0
//! A log in memory that can lose unsynced entries, and a disk whose syncs take time.
//!
//! Owns      the entries that the replica sees, the durable entries, and the appends between the two.
//! Holds     a crash keeps everything that was synced, and possibly the first of the later appends.
//! Never     fails.

use cairn_core::replica::log::{LogEntry, LogError, Promise, RaftLog};
use cairn_engine::sim::SplitMix;
use parking_lot::{Mutex, MutexGuard};
use std::{
    collections::VecDeque,
    sync::atomic::{AtomicU64, Ordering},
};

#[derive(Clone, Default)]
struct LogContent {
    /// Index and term of the entry before the first.
    base: (u64, u64),
    entries: VecDeque<LogEntry>,
    promise: Promise,
}

#[derive(Default)]
struct MemLogState {
    seen: LogContent,
    durable: LogContent,
    pending: VecDeque<(Vec<LogEntry>, Option<Promise>)>,
    batches: u64,
    entries_read: u64,
}

/// A log in memory that can lose unsynced entries.
pub struct MemLog {
    state: Mutex<MemLogState>,
    /// The index before the first entry that the replica sees, and that of the last. Raft asks for them so often that
    /// the lock would take a fifteenth of a run.
    base_index: AtomicU64,
    last_index: AtomicU64,
}

impl Default for MemLog {
    fn default() -> MemLog {
        MemLog::with_content(LogContent::default())
    }
}

impl LogContent {
    fn append(&mut self, entries: &[LogEntry], promise: Option<Promise>) {
        for entry in entries {
            self.entries.truncate((entry.index - self.base.0) as usize - 1);
            self.entries.push_back(entry.clone());
        }
        self.promise = promise.unwrap_or(self.promise);
    }

    fn last(&self) -> u64 {
        self.base.0 + self.entries.len() as u64
    }

    fn term(&self, index: u64) -> Option<u64> {
        if index == self.base.0 {
            return Some(self.base.1);
        }
        let at = index.checked_sub(self.base.0 + 1)?;
        self.entries.get(at as usize).map(|entry| entry.term)
    }
}

impl MemLog {
    /// Makes a log whose first entries are durable.
    pub(super) fn new(entries: &[LogEntry], promise: Promise) -> MemLog {
        let mut content = LogContent::default();
        content.append(entries, Some(promise));
        MemLog::with_content(content)
    }

    /// Makes an empty log after `base`, with an earlier promise.
    pub fn after(base: (u64, u64), promise: Promise) -> MemLog {
        MemLog::with_content(LogContent { base, promise, ..LogContent::default() })
    }

    fn with_content(content: LogContent) -> MemLog {
        MemLog {
            base_index: AtomicU64::new(content.base.0),
            last_index: AtomicU64::new(content.last()),
            state: Mutex::new(MemLogState {
                seen: content.clone(),
                durable: content,
                ..MemLogState::default()
            }),
        }
    }

    fn inner(&self) -> MutexGuard<'_, MemLogState> {
        self.state.lock()
    }

    /// Makes everything durable, and returns the number of the newest batch.
    pub(super) fn sync(&self) -> u64 {
        let batch = self.newest_batch();
        self.sync_up_to(batch);
        batch
    }

    fn sync_up_to(&self, batch: u64) {
        let MemLogState { durable, pending, batches, .. } = &mut *self.inner();
        let later = (*batches - batch) as usize;
        for (entries, promise) in pending.drain(..pending.len() - later) {
            durable.append(&entries, promise);
        }
    }

    pub fn newest_batch(&self) -> u64 {
        self.inner().batches
    }

    /// Returns how many entries the replica has asked for.
    pub fn entries_read(&self) -> u64 {
        self.inner().entries_read
    }

    /// Returns the log as it is after a crash.
    pub(super) fn crashed(&self, rng: &mut SplitMix) -> MemLog {
        let inner = self.inner();
        let mut surviving = inner.durable.clone();
        let count = rng.below(inner.pending.len() as u64 + 1) as usize;
        for (entries, promise) in inner.pending.iter().take(count) {
            surviving.append(entries, *promise);
        }
        MemLog::with_content(surviving)
    }

    /// Returns what a snapshot of the disk has now.
    pub fn durable_copy(&self) -> MemLog {
        MemLog::with_content(self.inner().durable.clone())
    }

    /// Returns whether some appends are not synced.
    pub(super) fn is_behind(&self) -> bool {
        !self.inner().pending.is_empty()
    }

    pub fn promise(&self) -> Promise {
        self.inner().seen.promise
    }

    /// Returns the index of the last entry that is certainly durable.
    pub(super) fn durable_last(&self) -> u64 {
        self.inner().durable.last()
    }

    pub(super) fn durable_term(&self, index: u64) -> Option<u64> {
        let inner = self.inner();
        if index < inner.durable.base.0 { Some(u64::MAX) } else { inner.durable.term(index) }
    }

    /// Drops all entries up to `index`, which must be durable.
    pub fn forget(&self, index: u64) {
        let mut inner = self.inner();
        let MemLogState { seen, durable, .. } = &mut *inner;
        for content in [seen, durable] {
            while content.base.0 < index {
                let Some(entry) = content.entries.pop_front() else { break };
                content.base = (entry.index, entry.term);
            }
        }
        self.base_index.store(inner.seen.base.0, Ordering::Relaxed);
    }
}

impl RaftLog for MemLog {
    fn append(&self, entries: &[LogEntry], promise: Option<Promise>) -> Result<u64, LogError> {
        let mut inner = self.inner();
        inner.seen.append(entries, promise);
        self.last_index.store(inner.seen.last(), Ordering::Relaxed);
        inner.pending.push_back((entries.to_vec(), promise));
        inner.batches += 1;
        Ok(inner.batches)
    }

    fn entries(&self, low: u64, high: u64, bytes_max: usize) -> Result<Vec<LogEntry>, LogError> {
        let mut inner = self.inner();
        inner.entries_read += high - low;
        let at = |index: u64| (index - inner.seen.base.0) as usize - 1;
        let mut bytes = 0;
        let fits = |entry: &&LogEntry| {
            let first = bytes == 0;
            bytes += entry.data.len() + 1;
            first || bytes <= bytes_max
        };
        Ok(inner.seen.entries.range(at(low)..at(high)).take_while(fits).cloned().collect())
    }

    fn term(&self, index: u64) -> Option<u64> {
        self.inner().seen.term(index)
    }

    fn first_index(&self) -> u64 {
        self.base_index.load(Ordering::Relaxed) + 1
    }

    fn last_index(&self) -> u64 {
        self.last_index.load(Ordering::Relaxed)
    }
}

/// A disk that runs one sync at a time.
#[derive(Default)]
pub struct Disk {
    /// The duration of each sync that begins from now on.
    pub sync_ms: u64,
    running: Option<RunningSync>,
}

struct RunningSync {
    batch: u64,
    began_ms: u64,
    duration_ms: u64,
}

impl Disk {
    pub fn new(sync_ms: u64) -> Disk {
        Disk { sync_ms, running: None }
    }

    /// Changes the duration of all syncs, including the one that is under way.
    pub fn retime(&mut self, sync_ms: u64) {
        self.sync_ms = sync_ms;
        if let Some(sync) = &mut self.running {
            sync.duration_ms = sync_ms;
        }
    }

    /// Begins a sync if the log needs one, and ends it if its time is over. Returns the batch that has become durable.
    pub fn advance(&mut self, log: &MemLog, now_ms: u64) -> Option<u64> {
        if self.running.is_none() && log.is_behind() {
            let batch = log.newest_batch();
            self.running = Some(RunningSync { batch, began_ms: now_ms, duration_ms: self.sync_ms });
        }
        let ended = self.running.take_if(|sync| sync.began_ms + sync.duration_ms <= now_ms)?;
        log.sync_up_to(ended.batch);
        Some(ended.batch)
    }
}
