// SPDX-License-Identifier: Apache-2.0
//! Watches. A watcher reads the history itself, so a slow one takes no memory and delays no writer.
//!
//! Owns      the position of each watcher, and the wakers of those that wait.
//! Holds     1. a watcher holds the first revision that may have an unread change for it, so it gets every change once
//!              and in order, even across a compaction. One that has read everything holds nothing;
//!           2. a commit and its notes to the watchers are one step, so whoever has seen a commit finds its notes.
//! Never     shows a change before it is durable, or calls a waker under a lock.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Wake, Waker};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::entry::KeyChange;
use super::error::{DatabaseError, Result};
use super::keys::Keys;
use super::snapshot::revision_of_view;
use crate::batch::Batch;
use crate::history::HistoryBudget;
use crate::holds::RevisionHold;
use crate::ops::KeyRange;
use crate::outcome::RevisionEvents;
use crate::read::Reader;

const READ_AHEAD: HistoryBudget = HistoryBudget { entries: 4096, revisions: 256, bytes: 1 << 20 };

/// What the writer knows of the watchers.
#[derive(Default)]
pub(super) struct Subscriptions(Mutex<SubscriptionTable>);

#[derive(Default)]
struct SubscriptionTable {
    by_id: BTreeMap<u64, Subscription>,
    next_id: u64,
    due_wakers: Vec<Waker>,
    is_closed: bool,
}

struct Subscription {
    /// `None` if no key can lie in the range.
    keys: Option<KeyRange>,
    first_revision: i64,
    unread: Option<UnreadRevisions>,
    waker: Option<Waker>,
}

/// The revisions that may have changes for a watcher.
#[derive(Clone)]
struct UnreadRevisions {
    first: RevisionHold,
    last: i64,
}

impl Subscriptions {
    /// Calls `commit`, and tells the watchers whose keys the batch has changed.
    pub(super) fn publish<'s, T>(&self, batch: Batch<'s>, commit: impl FnOnce(Batch<'s>) -> T) -> T {
        let mut table = self.0.lock();
        let SubscriptionTable { by_id, due_wakers, .. } = &mut *table;
        let last = batch.revision();
        for watcher in by_id.values_mut().filter(|watcher| watcher.first_revision <= last) {
            if !watcher.keys.as_ref().is_some_and(|keys| batch.has_changed(keys)) {
                continue;
            }
            let first = match watcher.unread.take() {
                Some(unread) => unread.first,
                None => batch.hold_own_changes(watcher.first_revision),
            };
            watcher.unread = Some(UnreadRevisions { first, last });
            due_wakers.extend(watcher.waker.take());
        }
        commit(batch)
    }

    /// Follows a commit, once its thread has no lock left: a waker may run its task at once.
    pub(super) fn wake(&self) {
        let wakers = std::mem::take(&mut self.0.lock().due_wakers);
        wakers.into_iter().for_each(Waker::wake);
    }

    pub(super) fn close(&self) {
        let mut table = self.0.lock();
        let SubscriptionTable { by_id, due_wakers, is_closed, .. } = &mut *table;
        *is_closed = true;
        due_wakers.extend(by_id.values_mut().filter_map(|watcher| watcher.waker.take()));
        drop(table);
        self.wake();
    }
}

/// The changes of a range as they happen. Each item holds the changes of one revision.
///
/// The iterator blocks until there is a change, and [`recv`](Watcher::recv) awaits one. Both end after an error, or after
/// the last change of a database that was dropped. A watcher misses nothing, so compacted history stays on disk from its
/// first unread change on: drop an unused one.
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
    subscriptions: Arc<Subscriptions>,
    id: u64,
    keys: Option<KeyRange>,
    found: VecDeque<Arc<RevisionEvents>>,
    has_failed: bool,
}

impl Watcher {
    /// Without a `first_revision`, the watcher begins after the current one.
    pub(super) fn new(
        reader: &Reader,
        subscriptions: &Arc<Subscriptions>,
        keys: Keys,
        first_revision: Option<i64>,
    ) -> Result<Watcher> {
        let keys = keys.to_range();
        let mut table = subscriptions.0.lock();
        let last = revision_of_view(&reader.shared.db.view());
        let first_revision = first_revision.unwrap_or(last + 1);
        if first_revision < reader.compact_revision()? {
            return Err(DatabaseError::Compacted);
        }
        let mut unread = None;
        if first_revision <= last {
            let first = reader.hold_changes(first_revision).ok_or(DatabaseError::Compacted)?;
            unread = Some(UnreadRevisions { first, last });
        }
        let id = table.next_id;
        table.next_id += 1;
        table.by_id.insert(id, Subscription { keys: keys.clone(), first_revision, unread, waker: None });
        let subscriptions = Arc::clone(subscriptions);
        Ok(Watcher {
            reader: reader.clone(),
            subscriptions,
            id,
            keys,
            found: VecDeque::new(),
            has_failed: false,
        })
    }

    /// Awaits the next item of the iterator, on any async runtime. Cancelling the future loses no change.
    ///
    /// It reads the changes on the thread that polls it, and may wait there for the disk or for a large commit.
    ///
    /// ```
    /// async fn print_jobs(db: &cairn_mvcc::Database) -> Result<(), cairn_mvcc::DatabaseError> {
    ///     let mut watcher = db.watch(cairn_mvcc::Keys::prefix("job/"));
    ///     while let Some(changes) = watcher.recv().await {
    ///         println!("{:?}", changes?);
    ///     }
    ///     Ok(())
    /// }
    /// ```
    pub async fn recv(&mut self) -> Option<Result<Vec<KeyChange>>> {
        if self.has_failed {
            return None;
        }
        let next = poll_fn(|context| self.poll_changes(context.waker())).await;
        next.inspect_err(|_| self.has_failed = true).transpose()
    }

    /// Returns the changes of the next revision, or `None` if there is none within `timeout`, or
    /// [will be none](Watcher::is_closed). With a timeout of zero, it returns what has already happened.
    pub fn next_timeout(&mut self, timeout: Duration) -> Result<Option<Vec<KeyChange>>> {
        self.next_before(Instant::now().checked_add(timeout))
    }

    /// Returns whether the database has been dropped, or is read-only.
    pub fn is_closed(&self) -> bool {
        self.subscriptions.0.lock().is_closed
    }

    fn next_before(&mut self, deadline: Option<Instant>) -> Result<Option<Vec<KeyChange>>> {
        let signal = Arc::new(ThreadSignal::default());
        let waker = Waker::from(Arc::clone(&signal));
        loop {
            if let Poll::Ready(next) = self.poll_changes(&waker) {
                return next;
            }
            if !signal.wait(deadline) {
                return Ok(None);
            }
        }
    }

    /// Reads at most one part of the history. If more is left, it wakes `waker` itself.
    fn poll_changes(&mut self, waker: &Waker) -> Poll<Result<Option<Vec<KeyChange>>>> {
        if self.found.is_empty() {
            let Some(unread) = std::task::ready!(self.poll_unread(waker)) else {
                return Poll::Ready(Ok(None));
            };
            self.read_part(&unread)?;
        }
        let Some(revision) = self.found.front() else {
            waker.wake_by_ref();
            return Poll::Pending;
        };
        let changes =
            revision.events.iter().map(|event| Ok(KeyChange::decode(&event.kv)?)).collect::<Result<_>>()?;
        self.found.pop_front();
        Poll::Ready(Ok(Some(changes)))
    }

    fn poll_unread(&self, waker: &Waker) -> Poll<Option<UnreadRevisions>> {
        let mut waker = Some(waker.clone());
        let mut table = self.subscriptions.0.lock();
        let is_closed = table.is_closed;
        let own = table.by_id.get_mut(&self.id).expect("a watcher is listed until it is dropped");
        if own.unread.is_some() || is_closed {
            return Poll::Ready(own.unread.clone());
        }
        // The old waker is dropped after the lock.
        std::mem::swap(&mut own.waker, &mut waker);
        Poll::Pending
    }

    fn read_part(&mut self, unread: &UnreadRevisions) -> Result<()> {
        let part = self.reader.held_history(self.keys.as_slice(), &unread.first, unread.last, READ_AHEAD)?;
        self.found.extend(part.revisions);
        let first = self.reader.hold_changes(part.next).expect("an earlier revision is held");
        let mut table = self.subscriptions.0.lock();
        let own = table.by_id.get_mut(&self.id).expect("a watcher is listed until it is dropped");
        // The writer may have added revisions meanwhile.
        let last = own.unread.as_ref().expect("only this watcher reads its revisions").last;
        own.unread = (part.next <= last).then_some(UnreadRevisions { first, last });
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

impl Drop for Watcher {
    fn drop(&mut self) {
        // The waker in it is dropped after the lock.
        let _own = self.subscriptions.0.lock().by_id.remove(&self.id);
    }
}

/// The waker of a thread that blocks.
#[derive(Default)]
struct ThreadSignal {
    is_woken: Mutex<bool>,
    changed: Condvar,
}

impl Wake for ThreadSignal {
    fn wake(self: Arc<Self>) {
        *self.is_woken.lock() = true;
        self.changed.notify_one();
    }
}

impl ThreadSignal {
    /// Returns false if the deadline has passed without a wake.
    fn wait(&self, deadline: Option<Instant>) -> bool {
        let mut is_woken = self.is_woken.lock();
        match deadline {
            Some(deadline) => {
                _ = self.changed.wait_while_until(&mut is_woken, |is_woken| !*is_woken, deadline)
            }
            None => self.changed.wait_while(&mut is_woken, |is_woken| !*is_woken),
        }
        std::mem::take(&mut *is_woken)
    }
}

impl fmt::Debug for Watcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watcher").field("keys", &self.keys).finish_non_exhaustive()
    }
}
