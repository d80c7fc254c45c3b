// SPDX-License-Identifier: Apache-2.0
//! The watch history: the changes of each revision, for watchers that ask for the past.
//!
//! Owns      the scan of `hist` for the changes of some keys, and its budget. Single keys that change seldom lead the scan
//!           from change to change, by their links. Also finds the pair before a change.
//! Holds     1. a revision is returned whole or not at all;
//!           2. records are read only for matching changes, and short records also for their keys (`hist`);
//!           3. at the compact revision, a key with several changes has only its last one, as if the purge were done
//!              (COMPACT-7);
//!           4. finding the pair before a change takes one lookup, no matter how many versions the key has.
//! Never     knows a watcher: callers pass intervals.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use cairn_engine::{Error, Value};

use crate::holds::RevisionHold;
use crate::index::{ChangeKey, ReaderView, TreeSource, cell_of, entry_of, key_of, record_at, revision_of};
use crate::keyset::KeySet;
use crate::kv::KvRef;
use crate::meta::StoreMeta;
use crate::ops::{KeyRange, RangeEnd};
use crate::outcome::{Event, EventKind, OpError, RevisionEvents, end};
use crate::preload::load_history;
use crate::read::Reader;
use crate::revision::Revision;
use crate::trees::{HIST, IDX, damaged};

/// The keys of a call get this many lookups on average. If that is not enough, those lookups are wasted, and a scan follows.
const LOOKUPS_PER_KEY_MAX: usize = 16;
/// A lookup costs about as much as a scan of this many changes.
const CHANGES_PER_LOOKUP: usize = 8;

/// Bounds for one call. The scan stops after the revision that reaches one of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HistoryBudget {
    /// Changes that the scan looks at, matching or not.
    pub entries: usize,
    /// Revisions with a match.
    pub revisions: usize,
    /// Bytes of the returned pairs.
    pub bytes: usize,
}

/// A part of the history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HistoryDone {
    /// The revisions with matches, in order.
    pub revisions: Vec<Arc<RevisionEvents>>,
    /// The first revision that the scan did not look at. The next call continues there. It is above `to` if the scan
    /// is complete.
    pub next: i64,
}

impl Reader {
    /// Returns the changes of the keys in any of `ranges`, at revisions `from..=to`. Lowers `to` to the current
    /// revision. Scans `hist` at most once, and reads a record for each match and for each change whose key is only in a
    /// short record.
    ///
    /// # Errors
    /// [`OpError::Compacted`] if `from` is below the compact revision. The compact revision itself is readable.
    pub fn history(
        &self,
        ranges: &[KeyRange],
        from: i64,
        to: i64,
        budget: HistoryBudget,
    ) -> Result<HistoryDone, OpError> {
        let reading = match self.read_at(from.max(1)) {
            Err(OpError::FutureRevision) => return Ok(HistoryDone { revisions: Vec::new(), next: from }),
            reading => reading?,
        };
        let to = to.min(reading.meta.revision);
        let mut scan = HistoryScan::new(&reading.snapshot, ranges, reading.meta.compact);
        let next = scan.run(from, to, budget);
        reading.end(next.map(|next| HistoryDone { revisions: scan.revisions, next }))
    }

    /// Does the same from a held revision on, which a compaction may have passed. Revision `to` must exist.
    pub(crate) fn held_history(
        &self,
        ranges: &[KeyRange],
        from: &RevisionHold,
        to: i64,
        budget: HistoryBudget,
    ) -> Result<HistoryDone, OpError> {
        let snapshot = self.snapshot();
        let compact = StoreMeta::read(&snapshot.view())?.compact;
        let mut scan = HistoryScan::new(&snapshot, ranges, compact.min(from.main()));
        let next = scan.run(from.main(), to, budget);
        end(from, next.map(|next| HistoryDone { revisions: scan.revisions, next }))
    }

    /// Returns the pair that an event of revision `main` replaced or deleted, as it was at `main - 1`. Returns `None`
    /// if there was none, or if that revision is compacted. Takes one lookup, because the event has a link.
    ///
    /// # Errors
    /// [`OpError::FutureRevision`] if revision `main - 1` does not exist.
    pub fn pair_before(&self, main: i64, event: &Event) -> Result<Option<Bytes>, OpError> {
        let creates = event.kind == EventKind::Put && event.create == main;
        if creates {
            return Ok(None);
        }
        let Some(newest) = event.prev else { return Ok(None) };
        let pair = self.read_at(main - 1).and_then(|reading| {
            let pair = newest_before(&reading.snapshot, main, newest);
            reading.end(pair)
        });
        match pair {
            Err(OpError::Compacted) => Ok(None),
            pair => pair,
        }
    }
}

/// Returns the pair of the change `newest`, or of the first earlier change that is not in revision `main`. A
/// transaction changes a key at most three times, because it may not put a key twice.
fn newest_before(snapshot: &ReaderView<'_>, main: i64, newest: Revision) -> Result<Option<Bytes>, Error> {
    let mut change = newest;
    while change.main == main {
        let value = stored_entry(snapshot, change)?;
        let entry = entry_of(change, &value)?;
        match entry.prev {
            // Before the creation of a key there is only a tombstone, which may already be purged.
            Some(prev) if !entry.creates() || prev.main == main => change = prev,
            _ => return Ok(None),
        }
    }
    record_at(snapshot, change).map(|record| Some(record.into_message()))
}

fn stored_entry(snapshot: &ReaderView<'_>, change: Revision) -> Result<Value, Error> {
    let value = snapshot.get(&HIST, &change.to_key())?;
    value.ok_or_else(|| damaged("hist", format!("no entry of revision {change}")).into())
}

struct HistoryScan<'a> {
    snapshot: &'a ReaderView<'a>,
    ranges: &'a [KeyRange],
    keys: KeySet,
    compact: i64,
    entries: usize,
    bytes: usize,
    revisions: Vec<Arc<RevisionEvents>>,
}

impl<'a> HistoryScan<'a> {
    fn new(snapshot: &'a ReaderView<'a>, ranges: &'a [KeyRange], compact: i64) -> Self {
        let keys = ranges.iter().collect();
        HistoryScan { snapshot, ranges, keys, compact, entries: 0, bytes: 0, revisions: Vec::new() }
    }

    /// Returns the changes of the keys after revision `from`. Returns `None` if a scan up to `to` is cheaper, or if a
    /// range is more than a key. The reader's hold keeps only later cells and links, so `from` itself needs a scan.
    fn linked_changes(&self, from: i64, to: i64) -> Result<Option<BTreeSet<Revision>>, Error> {
        let revisions = usize::try_from(to.saturating_sub(from)).unwrap_or(0);
        let lookups_max = (revisions / CHANGES_PER_LOOKUP).min(self.ranges.len() * LOOKUPS_PER_KEY_MAX);
        if self.ranges.len() >= lookups_max || self.ranges.iter().any(|keys| keys.end != RangeEnd::Single) {
            return Ok(None);
        }
        let mut changes = BTreeSet::new();
        for KeyRange { key, .. } in self.ranges {
            let Some(cell) = self.snapshot.get(&IDX, key)? else { continue };
            let mut next = Some(cell_of(&cell)?.newest);
            // Two watchers with different filters may have the same key.
            while let Some(change) = next.filter(|change| change.main > from && !changes.contains(change)) {
                changes.insert(change);
                if self.ranges.len() + changes.len() > lookups_max {
                    return Ok(None);
                }
                next = entry_of(change, &stored_entry(self.snapshot, change)?)?.prev;
            }
        }
        Ok(Some(changes))
    }

    /// Scans whole revisions. Returns the first revision that it did not look at.
    fn run(&mut self, from: i64, to: i64, budget: HistoryBudget) -> Result<i64, Error> {
        let linked = self.linked_changes(from, to)?;
        let view = self.snapshot.view();
        let mut cursor = view.cursor(&HIST);
        cursor.seek(&Revision::new(from.max(0), 0).to_key());
        let mut main = from;
        let mut events = Vec::new();
        let mut loaded = None;
        while let Some((key, value)) = cursor.next()? {
            let revision = revision_of("hist", key)?;
            if revision.main > to {
                break;
            }
            if let Some(linked) = &linked
                && revision.main > from
                && !linked.contains(&revision)
            {
                let Some(next) = linked.range(revision..).next() else { break };
                cursor.seek(&next.to_key());
                continue;
            }
            if revision.main > main {
                self.close(main, &mut events)?;
                main = revision.main;
                let spent = self.entries >= budget.entries
                    || self.revisions.len() >= budget.revisions
                    || self.bytes >= budget.bytes;
                if spent {
                    return Ok(main);
                }
            }
            if view.reads_ahead() && linked.is_none() && loaded < Some(revision) {
                loaded = Some(load_history(&view, &self.keys, revision, to)?);
            }
            self.entries += 1;
            self.snapshot.count_scanned()?;
            let entry = entry_of(revision, value)?;
            let Some(stands) = key_of(&view, revision, &entry)? else {
                // A later change in the compact revision superseded this one, and the purge removed it.
                if main == self.compact {
                    continue;
                }
                return Err(no_record(revision));
            };
            let key = stands.key()?;
            if self.keys.contains(key) {
                let key = Bytes::copy_from_slice(key);
                events.push(Event {
                    kind: if entry.delete { EventKind::Delete } else { EventKind::Put },
                    key,
                    kv: match stands {
                        ChangeKey::Entry(_) => Bytes::new(),
                        ChangeKey::Record(record) => record.into_message(),
                    },
                    create: entry.create,
                    version: entry.version,
                    sub: revision.sub,
                    prev: entry.replaced(),
                });
            }
        }
        self.close(main, &mut events)?;
        Ok(to.max(from - 1) + 1)
    }

    /// Reads the pairs of the matches of one revision.
    fn close(&mut self, main: i64, events: &mut Vec<Event>) -> Result<(), Error> {
        let mut events = std::mem::take(events);
        if main == self.compact {
            keep_last_of_each_key(&mut events);
        }
        if events.is_empty() {
            return Ok(());
        }
        for event in &mut events {
            let revision = Revision::new(main, event.sub);
            if event.kv.is_empty() {
                event.kv = record_at(self.snapshot, revision)?.into_message();
            }
            // Each event needs only one buffer, because the key is a part of the pair.
            let kv = KvRef::decode(&event.kv).filter(|kv| kv.key == &event.key[..]);
            let kv = kv.ok_or_else(|| no_record(revision))?;
            event.key = event.kv.slice_ref(kv.key);
            self.bytes += event.kv.len();
        }
        self.revisions.push(Arc::new(RevisionEvents { main, events }));
        Ok(())
    }
}

fn no_record(revision: Revision) -> Error {
    damaged("rev", format!("record of revision {revision}")).into()
}

fn keep_last_of_each_key(events: &mut Vec<Event>) {
    let mut seen = HashSet::new();
    let mut last: Vec<Event> =
        std::mem::take(events).into_iter().rev().filter(|event| seen.insert(event.key.clone())).collect();
    last.reverse();
    *events = last;
}
