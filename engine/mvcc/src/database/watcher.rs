// SPDX-License-Identifier: Apache-2.0
//! Watches. A watcher reads the history itself, so a slow one takes no memory and delays no writer.
//!
//! Owns      the position of each watcher, and the signal that wakes it.
//! Holds     a watcher holds its next revision, so it gets every change once and in order, even across a compaction.
//! Never     shows a change before it is durable.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::entry::KeyChange;
use super::error::Result;
use super::keys::Keys;
use crate::history::HistoryBudget;
use crate::holds::RevisionHold;
use crate::ops::KeyRange;
use crate::outcome::RevisionEvents;
use crate::read::Reader;

const READ_AHEAD: HistoryBudget = HistoryBudget { entries: 4096, revisions: 256, bytes: 1 << 20 };

/// Notifies the watchers of new revisions.
pub(super) struct RevisionSignal {
    state: Mutex<SignalState>,
    changed: Condvar,
}

struct SignalState {
    revision: i64,
    is_closed: bool,
}

impl RevisionSignal {
    pub(super) fn new(revision: i64) -> RevisionSignal {
        RevisionSignal {
            state: Mutex::new(SignalState { revision, is_closed: false }),
            changed: Condvar::new(),
        }
    }

    pub(super) fn announce(&self, revision: i64) {
        self.state.lock().revision = revision;
        self.changed.notify_all();
    }

    pub(super) fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_all();
    }

    /// Returns the newest revision, once it has reached `wanted`, the deadline has passed, or the database is closed.
    fn wait_for(&self, wanted: i64, deadline: Option<Instant>) -> i64 {
        let is_early = |state: &mut SignalState| state.revision < wanted && !state.is_closed;
        let mut state = self.state.lock();
        if let Some(deadline) = deadline {
            self.changed.wait_while_until(&mut state, is_early, deadline);
        } else {
            self.changed.wait_while(&mut state, is_early);
        }
        state.revision
    }
}

/// The changes of a range as they happen. Each item holds the changes of one revision.
///
/// The iterator blocks until there is a change. It ends after an error, or after the last change of a database that was
/// dropped. A watcher misses nothing, so compacted history stays on disk until it has read past it: drop an unused one.
///
/// ```
/// # let dir = tempfile::tempdir()?;
/// # let db = cairn_mvcc::Database::open(&dir)?;
/// let mut watcher = db.watch(cairn_mvcc::Keys::prefix("job/"));
/// let worker = std::thread::spawn(move || watcher.next());
/// db.put("job/1", "build")?;
///
/// let changes = worker.join().expect("no panic").expect("a revision")?;
/// assert_eq!(changes[0].key(), b"job/1");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "a watcher reports nothing until it is read"]
pub struct Watcher {
    reader: Reader,
    signal: Arc<RevisionSignal>,
    keys: Option<KeyRange>,
    /// The first revision that it has not scanned.
    next: RevisionHold,
    found: VecDeque<Arc<RevisionEvents>>,
    has_failed: bool,
}

impl Watcher {
    pub(super) fn new(
        reader: &Reader,
        signal: &Arc<RevisionSignal>,
        keys: Keys,
        next: RevisionHold,
    ) -> Watcher {
        let keys = keys.to_range();
        Watcher {
            reader: reader.clone(),
            signal: Arc::clone(signal),
            keys,
            next,
            found: VecDeque::new(),
            has_failed: false,
        }
    }

    /// Returns the changes of the next revision, or `None` if there is none within `timeout`, or
    /// [will be none](Watcher::is_closed). With a timeout of zero, it returns what has already happened.
    pub fn next_timeout(&mut self, timeout: Duration) -> Result<Option<Vec<KeyChange>>> {
        self.next_before(Instant::now().checked_add(timeout))
    }

    /// Returns whether the database has been dropped.
    pub fn is_closed(&self) -> bool {
        self.signal.state.lock().is_closed
    }

    fn next_before(&mut self, deadline: Option<Instant>) -> Result<Option<Vec<KeyChange>>> {
        while self.found.is_empty() {
            let announced = self.signal.wait_for(self.next.main(), deadline);
            // Readers see a commit just before it is announced.
            let newest = announced.max(super::snapshot::revision_of_view(&self.reader.shared.db.view()));
            if newest < self.next.main() {
                break;
            }
            self.scan_up_to(newest)?;
            // Writes to other keys must not keep the caller here.
            if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                break;
            }
        }
        let Some(revision) = self.found.front() else { return Ok(None) };
        let changes =
            revision.events.iter().map(|event| Ok(KeyChange::decode(&event.kv)?)).collect::<Result<_>>()?;
        self.found.pop_front();
        Ok(Some(changes))
    }

    fn scan_up_to(&mut self, last: i64) -> Result<()> {
        while self.found.is_empty() && self.next.main() <= last {
            let part = self.reader.held_history(self.keys.as_slice(), &self.next, last, READ_AHEAD)?;
            self.next = self.reader.hold_changes(part.next).expect("an earlier revision is held");
            self.found.extend(part.revisions);
        }
        Ok(())
    }
}

impl Iterator for Watcher {
    type Item = Result<Vec<KeyChange>>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_failed {
            return None;
        }
        self.next_before(None).inspect_err(|_| self.has_failed = true).transpose()
    }
}

impl fmt::Debug for Watcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watcher").field("keys", &self.keys).finish_non_exhaustive()
    }
}
