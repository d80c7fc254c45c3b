// SPDX-License-Identifier: Apache-2.0
//! The lines that wait for the file.
//!
//! Owns      their order, the wait of new calls while they are many, and the decision to drop some.
//! Holds     1. while the disk takes lines, new calls wait for it and no line is dropped;
//!           2. a call's lines are taken or dropped together, and an entry in their place counts the dropped ones;
//!           3. lines wait as keys and not as JSON, so they take no more memory than their call or lease took.
//! Never     makes the thread wait that adds lines.

use cairn_insight::audit::{AuditLine, AuditOperation, KEY_BYTES_MAX, MarkedMember};
use parking_lot::{Condvar, Mutex};
use std::{
    mem,
    time::{Duration, Instant},
};
use tokio::{sync::watch, time::timeout};

/// New calls wait while this much is queued.
const QUEUE_BYTES_MAX: u64 = 4 << 20;
/// One entry counts for at most this much, so that a single lease with many keys holds up no call.
const ENTRY_BYTES_MAX: u64 = QUEUE_BYTES_MAX / 4;
/// Some calls never wait, such as logins and those that are refused at once. Only a disk that cannot even keep up with
/// these lets the queue reach this length. Further lines are then dropped.
const ENTRIES_MAX: u64 = 250_000;
/// A disk that takes nothing for this long counts as hung.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// How often a waiting call looks whether the disk has hung.
const SILENCE_POLL: Duration = Duration::from_millis(100);

pub(super) struct LineQueue {
    is_blocking: bool,
    state: Mutex<QueueState>,
    filled: Condvar,
    /// All entries that the writer is done with.
    written: watch::Sender<EntryTotals>,
}

#[derive(Default)]
struct QueueState {
    entries: Vec<QueueEntry>,
    /// All entries that were ever queued.
    queued: EntryTotals,
    dropped_lines: u64,
    disk: DiskState,
}

#[derive(Clone, Copy, Default)]
pub(super) struct EntryTotals {
    entries: u64,
    bytes: u64,
}

#[derive(Clone, Copy, Default)]
pub(super) enum DiskState {
    #[default]
    Idle,
    /// The writer has been waiting for the disk since then.
    Busy(Instant),
    /// The last write has failed.
    Failing,
}

pub(super) enum QueueEntry {
    Lines(Box<LineGroup>),
    /// Stands for dropped lines. The last of them had this time.
    Dropped {
        count: u64,
        time: String,
    },
    Members(Vec<MarkedMember>),
    /// The level, and those of prefixes.
    Levels(String, Vec<String>),
    /// SIGHUP has come.
    Reopen,
    /// Somebody waits for the writer to check the file.
    Check,
    Stop,
}

/// The lines of one call, or of the end of one lease.
pub(super) struct LineGroup {
    /// What the lines have in common. Without keys it is the only line.
    pub line: AuditLine<'static>,
    pub keys: Vec<AuditedKey>,
}

/// What one line of a call says about its key.
pub(super) struct AuditedKey {
    pub op: AuditOperation,
    pub key: Box<[u8]>,
    pub range_end: Box<[u8]>,
    pub count: Option<u64>,
}

impl AuditedKey {
    /// Copies the keys, because a slice would keep the whole request with its values.
    pub(super) fn new(op: AuditOperation, key: &[u8], range_end: &[u8], count: Option<u64>) -> AuditedKey {
        let copied = |key: &[u8]| Box::from(&key[..key.len().min(KEY_BYTES_MAX)]);
        AuditedKey { op, key: copied(key), range_end: copied(range_end), count }
    }
}

impl QueueEntry {
    /// Returns what the entry counts for in the queue.
    pub(super) fn totals(&self) -> EntryTotals {
        let mut bytes = size_of::<QueueEntry>();
        if let QueueEntry::Lines(group) = self {
            let line = &group.line;
            let (key, range_end) = line.keys();
            let texts = [&line.time, &line.user, &line.address, &line.method, &line.result];
            let key_bytes = |key: &AuditedKey| size_of::<AuditedKey>() + key.key.len() + key.range_end.len();
            bytes += size_of::<LineGroup>() + key.len() + range_end.len();
            bytes += texts.into_iter().chain(&line.target).map(|text| text.len()).sum::<usize>();
            bytes += group.keys.iter().map(key_bytes).sum::<usize>();
        }
        EntryTotals { entries: 1, bytes: ENTRY_BYTES_MAX.min(bytes as u64) }
    }
}

impl EntryTotals {
    pub(super) fn add(&mut self, other: EntryTotals) {
        self.entries += other.entries;
        self.bytes += other.bytes;
    }
}

impl DiskState {
    fn is_stalled(self) -> bool {
        match self {
            DiskState::Idle => false,
            DiskState::Busy(since) => since.elapsed() >= SILENCE_MAX,
            DiskState::Failing => true,
        }
    }
}

impl LineQueue {
    pub(super) fn new(is_blocking: bool) -> LineQueue {
        LineQueue {
            is_blocking,
            state: Mutex::default(),
            filled: Condvar::new(),
            written: Default::default(),
        }
    }

    pub(crate) fn push_lines(&self, group: LineGroup) {
        let count = group.keys.len().max(1) as u64;
        let entry = QueueEntry::Lines(Box::new(group));
        let totals = entry.totals();
        let mut state = self.state.lock();
        if !self.must_drop(&state) {
            return self.append(&mut state, entry, totals);
        }
        state.dropped_lines += count;
        let time = super::timestamp();
        if let Some(QueueEntry::Dropped { count: earlier, time: last }) = state.entries.last_mut() {
            *earlier += count;
            *last = time;
        } else {
            let dropped = QueueEntry::Dropped { count, time };
            let totals = dropped.totals();
            self.append(&mut state, dropped, totals);
        }
    }

    /// Adds an entry that is never dropped.
    pub(super) fn push(&self, entry: QueueEntry) {
        let totals = entry.totals();
        self.append(&mut self.state.lock(), entry, totals);
    }

    /// Waits until the writer has worked the queue down to its bound. Lines that come meanwhile do not count, so calls
    /// go on in the order in which they came. Only with `--audit-log-blocking` does it wait for a disk that has stalled.
    pub(crate) async fn wait_for_capacity(&self) {
        let bytes = self.state.lock().queued.bytes.saturating_sub(QUEUE_BYTES_MAX);
        self.wait_until_written(bytes, self.is_blocking).await;
    }

    /// Waits for all entries that are queued. Returns false if the disk stalls before it has them.
    pub(super) async fn flush(&self) -> bool {
        let bytes = self.state.lock().queued.bytes;
        self.wait_until_written(bytes, false).await
    }

    pub(super) fn dropped_lines(&self) -> u64 {
        self.state.lock().dropped_lines
    }

    /// Gives the writer all entries. If there are none, waits up to `timeout` for one.
    pub(super) fn take(&self, timeout: Duration) -> Vec<QueueEntry> {
        let mut state = self.state.lock();
        self.filled.wait_while_for(&mut state, |state| state.entries.is_empty(), timeout);
        mem::take(&mut state.entries)
    }

    /// Returns whether so much is queued that the writer must not pause.
    pub(crate) fn is_filling(&self) -> bool {
        self.waiting(&self.state.lock()).bytes >= ENTRY_BYTES_MAX
    }

    pub(crate) fn note_written(&self, totals: EntryTotals) {
        if totals.entries > 0 {
            self.written.send_modify(|written| written.add(totals));
        }
    }

    pub(crate) fn set_disk_state(&self, disk: DiskState) {
        self.state.lock().disk = disk;
    }

    fn must_drop(&self, state: &QueueState) -> bool {
        let waiting = self.waiting(state);
        let is_full_and_stalled = waiting.bytes >= QUEUE_BYTES_MAX && state.disk.is_stalled();
        !self.is_blocking && (is_full_and_stalled || waiting.entries >= ENTRIES_MAX)
    }

    /// Includes the entries that the writer has taken and not yet written.
    fn waiting(&self, state: &QueueState) -> EntryTotals {
        let written = *self.written.borrow();
        assert!(written.bytes <= state.queued.bytes, "the writer counts an entry as the queue has");
        EntryTotals {
            entries: state.queued.entries - written.entries,
            bytes: state.queued.bytes - written.bytes,
        }
    }

    fn append(&self, state: &mut QueueState, entry: QueueEntry, totals: EntryTotals) {
        if state.entries.is_empty() {
            self.filled.notify_one();
        }
        state.entries.push(entry);
        state.queued.add(totals);
    }

    async fn wait_until_written(&self, bytes: u64, outwaits_stall: bool) -> bool {
        if self.written.borrow().bytes >= bytes {
            return true;
        }
        let mut written = self.written.subscribe();
        loop {
            if !outwaits_stall && self.state.lock().disk.is_stalled() {
                return false;
            }
            if timeout(SILENCE_POLL, written.wait_for(|written| written.bytes >= bytes)).await.is_ok() {
                return true;
            }
        }
    }
}
