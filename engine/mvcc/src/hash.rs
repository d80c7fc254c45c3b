// SPDX-License-Identifier: Apache-2.0
//! HashKV: exactly etcd's hash of the revisions.
//!
//! Holds     1. a hash depends only on the logical state: the progress of a purge does not change it;
//!           2. memory is bounded: the scan collects superseded revisions in one window at a time;
//!           3. each step takes a newer view. Records that a purge removes in the meantime do not count for the hash.
//!              A hold on the compact revision keeps later purges away.
//! Never     holds a view between two steps, because an old checkpoint prevents the reuse of space.

use std::collections::{BTreeMap, BinaryHeap};

use cairn_engine::io::uncached;
use cairn_engine::{Db, Error, Result, View};

use crate::counts::Counts;
use crate::hash_cache::HashDone;
use crate::holds::RevisionHold;
use crate::index::{self, ReaderView, entry_of, known_key_of, revision_of};
use crate::kv::RevisionRecord;
use crate::meta::NEVER_COMPACTED;
use crate::ops::KeyRange;
use crate::outcome::OpError;
use crate::read::Reader;
use crate::revision::Revision;
use crate::scheduler::SCANNED_PER_SLICE;
use crate::trees::{HIST, REV, damaged};

/// With more live bytes than this, a compaction leaves no hash, because the hash would read the whole store each
/// time. [`Reader::hash_slice`] serves to compare stores of any size.
pub const HASHED_STORE_BYTES_MAX: i64 = 256 << 20;

/// The most superseded revisions in one window.
const WINDOW: usize = 1 << 20;

/// How often a hash may restart because a purge stopped waiting for it.
const RESTARTS_MAX: u32 = 3;

/// Every hash begins with the name of the bucket.
const SEED: &[u8] = b"key";

impl Reader {
    /// Returns the hash of all revisions up to `revision`. Zero means the current revision. Reads the whole store:
    /// [`hash_scan`](Reader::hash_scan) does it in steps.
    ///
    /// # Errors
    /// [`OpError::FutureRevision`]; [`OpError::Compacted`] below the compact revision, unless the hash of that
    /// compaction is remembered.
    pub fn hash_kv(&self, revision: i64) -> Result<HashDone, OpError> {
        self.hash_whole(|| self.hash_scan(revision))
    }

    /// Computes a hash like [`hash_kv`](Reader::hash_kv), but never returns the remembered hash of a compaction. If
    /// no key is live, that hash differs from the hash of a member that has not applied the compaction yet (HASH-9).
    /// Members with the same data and the same compact revision get the same result here.
    ///
    /// # Errors
    /// [`OpError::FutureRevision`]; [`OpError::Compacted`] below the compact revision.
    pub fn hash_kv_uncached(&self, revision: i64) -> Result<HashDone, OpError> {
        self.hash_whole(|| self.scan_uncached(revision))
    }

    /// Returns the remembered hashes of compactions, sorted by revision.
    pub fn compaction_hashes(&self) -> Vec<HashDone> {
        self.shared.hashes.all()
    }

    /// Begins a hash like [`hash_kv`](Reader::hash_kv), which the caller drives step by step. The scan holds the
    /// compact revision until it is done.
    pub(crate) fn hash_scan(&self, revision: i64) -> Result<HashScan, OpError> {
        // Compact(0) leaves a hash for revision 0. Here 0 means the current revision, so that hash must not match.
        if revision != 0
            && let Some(done) = self.shared.hashes.get(revision)
        {
            let revision = self.revision()?;
            return Ok(HashScan::known(HashDone { revision, ..done }));
        }
        self.scan_uncached(revision)
    }

    fn scan_uncached(&self, revision: i64) -> Result<HashScan, OpError> {
        loop {
            // A negative revision hashes nothing, and needs nothing that a compaction removes.
            let reading = self.read_at(revision)?;
            let compact = reading.meta.compact;
            // The floor may have passed the compact revision in the meantime. A newer view then has a newer one.
            let Some(hold) = self.shared.holds.take(compact) else { continue };
            let at = if revision == 0 { reading.meta.revision } else { revision };
            let live = at < 0 || reading.end(is_any_live(&reading.snapshot, at))?;
            let scan = HashScan::new(&self.shared.db, compact, at, reading.meta.revision, live);
            return Ok(HashScan { hold: Some(hold), ..scan });
        }
    }
}

impl Reader {
    /// Drives a scan to its end. Restarts it a few times if a purge stopped waiting for it.
    fn hash_whole(&self, begin: impl Fn() -> Result<HashScan, OpError>) -> Result<HashDone, OpError> {
        let mut restarts = 0;
        loop {
            let mut scan = begin()?;
            let ended = loop {
                let scanned = scan.scanned;
                let done = uncached(|| scan.step(SCANNED_PER_SLICE as usize));
                self.shared.counters.add(&Counts { looked: scan.scanned - scanned, ..Counts::default() });
                match done {
                    Ok(None) if self.may_continue() => {}
                    Ok(None) => break Error::Abandoned.into(),
                    Ok(Some(done)) => return Ok(done),
                    Err(error) => break error,
                }
            };
            // The purge stopped waiting. If the revision is still readable, the next attempt hashes what the purge
            // has left.
            restarts += 1;
            if !matches!(ended, OpError::Compacted) || restarts > RESTARTS_MAX {
                return Err(ended);
            }
        }
    }
}

/// Returns whether any key exists at `at`.
pub(crate) fn is_any_live(snapshot: &ReaderView<'_>, at: i64) -> Result<bool> {
    let all = KeyRange::all();
    let count = index::count(snapshot, &all, std::ops::Bound::Unbounded, Revision::end_of(at))?;
    Ok(count > 0)
}

/// A hash that is being computed.
pub(crate) struct HashScan {
    /// The database to read, or `None` if the hash is already known.
    db: Option<Db>,
    /// Keeps the hashed revisions. `None` if the caller protects them.
    hold: Option<RevisionHold>,
    done: HashDone,
    /// Revisions at or below the compact one count if they are live at this revision. Usually this is the hashed
    /// revision. If no key is live there, it is the compact revision, because a purge keeps exactly what is live
    /// there (HASH-7).
    horizon: i64,
    phase: HashPhase,
    /// The scan has collected the superseded revisions up to this one.
    gathered: Revision,
    superseded: Vec<Revision>,
    /// The most superseded revisions that it collects at a time.
    window: usize,
    /// How many entries the scan looked at.
    scanned: u64,
}

enum HashPhase {
    /// Collects the superseded revisions after `gathered`, from this entry of `hist` on. The heap has the largest
    /// first.
    Gather(Revision, BinaryHeap<Revision>),
    /// Hashes records, from this one on.
    Sum(Revision),
    Done,
}

impl HashScan {
    fn new(db: &Db, compact: i64, at: i64, current: i64, any_live: bool) -> HashScan {
        let done = HashDone {
            revision: current,
            hash: crc32c::crc32c(SEED),
            compact_revision: compact,
            hash_revision: at,
        };
        let phase = if compact > 0 {
            HashPhase::Gather(Revision::default(), BinaryHeap::new())
        } else {
            HashPhase::Sum(Revision::default())
        };
        HashScan {
            db: Some(db.clone()),
            hold: None,
            done,
            horizon: if any_live { at } else { compact },
            phase,
            gathered: Revision::default(),
            superseded: Vec::new(),
            window: WINDOW,
            scanned: 0,
        }
    }

    fn known(done: HashDone) -> HashScan {
        HashScan {
            db: None,
            hold: None,
            done,
            horizon: done.hash_revision,
            phase: HashPhase::Done,
            gathered: Revision::default(),
            superseded: Vec::new(),
            window: WINDOW,
            scanned: 0,
        }
    }

    /// Looks at up to `entries` more entries in their current state. Returns the hash once it is complete.
    ///
    /// # Errors
    /// [`OpError::Compacted`] if a purge stopped waiting for the scan.
    pub(crate) fn step(&mut self, entries: usize) -> Result<Option<HashDone>, OpError> {
        let done = self.advance(entries);
        if self.hold.as_ref().is_some_and(|hold| !hold.is_intact()) {
            return Err(OpError::Compacted);
        }
        let done = done?;
        if done.is_some() {
            self.hold = None;
        }
        Ok(done)
    }

    /// Advances like [`HashScan::step`], if the caller prevents a purge of the needed revisions.
    pub(crate) fn advance(&mut self, entries: usize) -> Result<Option<HashDone>> {
        let Some(db) = &self.db else { return Ok(Some(self.done)) };
        let view = db.view();
        match std::mem::replace(&mut self.phase, HashPhase::Done) {
            HashPhase::Gather(from, gathered) => self.gather(&view, from, gathered, entries)?,
            HashPhase::Sum(from) => self.sum(&view, from, entries)?,
            HashPhase::Done => {}
        }
        Ok(matches!(self.phase, HashPhase::Done).then_some(self.done))
    }

    /// Collects revisions at or below the compact one that a later change, up to the horizon, has superseded. Takes
    /// the lowest ones above those that were already collected.
    fn gather(
        &mut self,
        view: &View,
        from: Revision,
        mut lowest: BinaryHeap<Revision>,
        entries: usize,
    ) -> Result<()> {
        let compact = Revision::end_of(self.done.compact_revision);
        let mut cursor = view.cursor(&HIST);
        cursor.seek(&from.to_key());
        let mut seen = 0;
        while let Some((key, value)) = cursor.next()? {
            let revision = revision_of("hist", key)?;
            if revision.main > self.horizon {
                break;
            }
            if seen == entries {
                self.phase = HashPhase::Gather(revision, lowest);
                return Ok(());
            }
            seen += 1;
            self.scanned += 1;
            let entry = entry_of(revision, value)?;
            let prev = entry.prev.filter(|&prev| !entry.creates() && prev > self.gathered && prev <= compact);
            lowest.extend(prev);
            if lowest.len() > self.window {
                lowest.pop();
            }
        }
        let from = self.gathered;
        self.gathered =
            if lowest.len() < self.window { compact } else { *lowest.peek().expect("it is full") };
        self.superseded = lowest.into_sorted_vec();
        self.phase = HashPhase::Sum(Revision::new(from.main, from.sub + i64::from(from.main > 0)));
        Ok(())
    }

    fn sum(&mut self, view: &View, from: Revision, entries: usize) -> Result<()> {
        let HashDone { compact_revision: compact, hash_revision: until, .. } = self.done;
        let mut cursor = view.cursor(&REV);
        cursor.seek(&from.to_key());
        let mut superseded = self.superseded.iter().copied().skip_while(|&s| s < from).peekable();
        let mut seen = 0;
        while let Some((key, value)) = cursor.next()? {
            let revision = revision_of("rev", key)?;
            if revision.main > until {
                break;
            }
            if seen == entries {
                self.phase = HashPhase::Sum(revision);
                return Ok(());
            }
            seen += 1;
            self.scanned += 1;
            let filtered = revision.main <= compact;
            if filtered && revision > self.gathered {
                self.phase = HashPhase::Gather(Revision::default(), BinaryHeap::new());
                return Ok(());
            }
            let record = RevisionRecord::new(value.clone());
            let record = record.ok_or_else(|| damaged("rev", format!("record of revision {revision}")))?;
            let tombstone = record.is_tombstone();
            if tombstone && filtered {
                continue;
            }
            if filtered {
                while superseded.next_if(|&s| s < revision).is_some() {}
                if superseded.next_if_eq(&revision).is_some() {
                    continue;
                }
            }
            self.done.hash = add(self.done.hash, revision, tombstone, hashed(&record, revision)?);
        }
        Ok(())
    }
}

pub(crate) fn hashed(record: &RevisionRecord, revision: Revision) -> Result<&[u8]> {
    record.hashed().ok_or_else(|| Error::from(damaged("rev", format!("record of revision {revision}"))))
}

/// Adds an entry in the form of etcd's file: the revision as key, a mark on tombstones, and the message.
pub(crate) fn add(hash: u32, revision: Revision, tombstone: bool, message: &[u8]) -> u32 {
    let mut key = [0; 18];
    key[..8].copy_from_slice(&revision.main.to_be_bytes());
    key[8] = b'_';
    key[9..17].copy_from_slice(&revision.sub.to_be_bytes());
    key[17] = b't';
    let key = if tombstone { &key[..] } else { &key[..17] };
    crc32c::crc32c_append(crc32c::crc32c_append(hash, key), message)
}

/// Begins the hash that a compaction at `compact` leaves behind, after an earlier compaction at `prev`. A tombstone
/// at `compact` counts as live here. The purge of this compaction drives the scan, so no other purge runs in the
/// meantime.
pub(crate) fn compaction_scan(
    db: &Db,
    snapshot: &ReaderView<'_>,
    prev: i64,
    compact: i64,
    current: i64,
) -> Result<HashScan> {
    let prev = prev.max(NEVER_COMPACTED);
    let live = is_any_live(snapshot, compact)? || is_tombstone_at(&snapshot.view(), compact)?;
    Ok(HashScan::new(db, prev, compact, current, live))
}

/// Returns whether any key's last change in revision `main` is a deletion.
fn is_tombstone_at(view: &View, main: i64) -> Result<bool> {
    let mut cursor = view.cursor(&HIST);
    cursor.seek(&Revision::new(main.max(0), 0).to_key());
    let mut last = BTreeMap::new();
    while let Some((key, value)) = cursor.next()? {
        let revision = revision_of("hist", key)?;
        if revision.main > main {
            break;
        }
        let entry = entry_of(revision, value)?;
        last.insert(known_key_of(view, revision, &entry)?.key()?.to_vec(), entry.delete);
    }
    Ok(last.into_values().any(|delete| delete))
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use cairn_engine::sim::SimVfs;
    use cairn_engine::{Db, InstallId, Options};

    use super::*;
    use crate::{DeleteOp, PurgeBudget, PurgeProgress, PutOp, RangeEnd, SCHEMA, Store};

    // rule: HASH-6
    #[test]
    fn a_hash_is_the_same_in_windows_and_slices_of_any_size() {
        let (_, store) = store();
        let reader = store.reader();
        let want = reader.hash_kv(280).expect("readable");
        for (window, entries) in [(1, 1000), (2, 3), (7, 1), (10, 64), (100, 7)] {
            let mut scan = reader.hash_scan(280).expect("readable");
            scan.window = window;
            let got = loop {
                if let Some(done) = scan.step(entries).expect("reads") {
                    break done;
                }
            };
            assert_eq!(got, want, "windows of {window}, slices of {entries}");
        }
    }

    fn store() -> (Db, Store) {
        let mut options = Options::default();
        options.vfs = Arc::new(SimVfs::new());
        let db = Db::create(Path::new("/member"), SCHEMA, InstallId(7), options).expect("a new store");
        let mut store = Store::open(db.clone()).expect("opens");
        change(&mut store, 0..300, Some(200));
        (db, store)
    }

    /// Applies puts, deletes every ninth key again, and then compacts.
    fn change(store: &mut Store, puts: std::ops::Range<u64>, compact: Option<i64>) {
        let applied = puts.end;
        let mut batch = store.batch().expect("begins");
        for n in puts {
            let key = format!("k{}", n * n % 41);
            let value = Some(n.to_string().into());
            let put = PutOp { key: key.clone().into(), value, lease: Some(0), prev_kv: false };
            batch.put(&put, &|_| true).expect("applies");
            if n % 9 == 0 {
                let keys = KeyRange { key: key.into(), end: RangeEnd::Single };
                batch.delete_range(&DeleteOp { keys, prev_kv: false }).expect("applies");
            }
        }
        if let Some(compact) = compact {
            batch.compact(compact).expect("applies");
        }
        batch.commit(applied, 1).expect("commits");
    }

    fn purge(db: &Db, store: &mut Store, break_holds: bool) -> Vec<PurgeProgress> {
        let mut seen = Vec::new();
        loop {
            let step = store.purge_step(PurgeBudget { entries: 50, break_holds }).expect("purges");
            seen.push(step);
            match step {
                PurgeProgress::AwaitsCheckpoint => drop(db.checkpoint().expect("makes a checkpoint")),
                PurgeProgress::Idle | PurgeProgress::Held(_) => return seen,
                PurgeProgress::More | PurgeProgress::Done(_) => {}
            }
        }
    }

    // rule: HASH-6
    #[test]
    fn a_hash_goes_on_in_newer_views_while_what_it_does_not_need_is_purged() {
        let (db, mut store) = store();
        let reader = store.reader();
        let want = reader.hash_kv(280).expect("readable");
        db.checkpoint().expect("makes a checkpoint");
        let mut scan = reader.hash_scan(280).expect("readable");
        scan.window = 10;
        let mut applied = 300;
        let got = loop {
            if let Some(done) = scan.step(40).expect("reads") {
                break done;
            }
            let before = db.stats().checkpoint_seq;
            change(&mut store, applied..applied + 3, None);
            applied += 3;
            purge(&db, &mut store, false);
            db.checkpoint().expect("makes a checkpoint");
            db.note_readers(0);
            assert!(db.stats().oldest_reader_seq > before, "no checkpoint is held between two slices");
        };
        let steps = (applied - 300) / 3;
        assert!(steps > 10, "{steps} slices");
        assert_eq!(got, want);
    }

    // rule: HASH-6
    #[test]
    fn a_purge_waits_for_a_hash_and_one_that_waits_no_longer_ends_it() {
        let (db, mut store) = store();
        purge(&db, &mut store, false);
        let reader = store.reader();
        let want = reader.hash_kv(290).expect("readable");
        let mut scan = reader.hash_scan(290).expect("readable");
        assert_eq!(scan.step(10).expect("reads"), None);
        change(&mut store, 300..301, Some(280));
        assert_eq!(purge(&db, &mut store, false), [PurgeProgress::Held(200)]);
        assert_eq!(scan.step(usize::MAX).expect("reads"), None, "what is superseded");
        assert_eq!(scan.step(usize::MAX).expect("reads"), Some(want));
        let mut scan = reader.hash_scan(290).expect("readable");
        assert_eq!(
            purge(&db, &mut store, false).last(),
            Some(&PurgeProgress::Idle),
            "a hash that is done holds nothing"
        );
        assert_eq!(scan.done.compact_revision, 280);
        change(&mut store, 301..302, Some(285));
        assert_eq!(purge(&db, &mut store, false), [PurgeProgress::Held(280)]);
        assert_eq!(purge(&db, &mut store, true).last(), Some(&PurgeProgress::Idle));
        assert!(matches!(scan.step(10), Err(OpError::Compacted)));
        assert_eq!(reader.hash_kv(290).expect("readable").compact_revision, 285);
    }
}
