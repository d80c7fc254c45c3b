// SPDX-License-Identifier: Apache-2.0
//! Reads the key index: which revision of a key a reader sees, in which order, and how many keys exist.
//!
//! Owns      the walk over an interval of keys at a revision, and the counts.
//! Holds     1. an index cell may be newer than the reader's view, so every cell is resolved at an explicit revision;
//!           2. a count is the weight of the index minus the later changes in `hist`, or it comes from a walk. The
//!              shorter way is taken, and both give the same number.
//! Never     reads a record, except for fields that the cell of an old revision lacks, and for keys that are only in
//!           records.

mod dead_ranges;
mod older;

use std::cell::{Cell as StdCell, RefCell};
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use cairn_engine::tree::{Bounds, ScanMode};
use cairn_engine::{AppendKey, Cursor, Db, Error, Result, TreeDef, Value, View, WriteTxn};

pub(crate) use self::dead_ranges::DeadRanges;
use crate::cell::{self, IndexCell, LiveKey, VisibleRevision};
use crate::counts::{Counts, SharedCounts};
use crate::hist;
use crate::kv::{KvRef, RevisionRecord, pair_of};
use crate::ops::{KeyRange, RangeEnd};
use crate::revision::Revision;
use crate::scheduler::{ReadScheduler, SCANNED_PER_SLICE};
use crate::trees::{HIST, IDX, REV, SmallTree, damaged};

/// A source through which the trees can be read.
pub(crate) trait TreeSource {
    /// The links in the first turn of a search for an old revision. They cost about as much as its probes.
    const LINKS_BEFORE_PROBES: u64 = 32;

    /// Releases the view that was read so far, if the source holds one. Returns `true` if the caller must make its
    /// cursors again.
    fn renew(&self) -> bool {
        false
    }
    /// Counts one more key, change or record.
    ///
    /// # Errors
    /// If the caller no longer waits for the read.
    fn count_scanned(&self) -> Result<()> {
        Ok(())
    }
    fn get(&self, tree: &TreeDef, key: &[u8]) -> Result<Option<Value>>;
    fn cursor(&self, tree: &TreeDef) -> Cursor<'_>;
    fn scan(
        &self,
        tree: &TreeDef,
        bounds: Bounds<'_>,
        see: impl FnMut(&[u8], &[u8]) -> Result<bool>,
    ) -> Result<()>;
}

/// The view of the only writer, which includes its own uncommitted writes.
pub(crate) struct WriterView<'b, 's> {
    pub(crate) txn: &'b WriteTxn<'s>,
    pub(crate) scanned: &'b AtomicU64,
}

impl TreeSource for WriterView<'_, '_> {
    fn count_scanned(&self) -> Result<()> {
        // The count is atomic only to keep the batch `Sync`, so this spares the lock of `fetch_add`.
        self.scanned.store(self.scanned.load(Relaxed) + 1, Relaxed);
        Ok(())
    }

    fn get(&self, tree: &TreeDef, key: &[u8]) -> Result<Option<Value>> {
        self.count_scanned()?;
        self.txn.get(tree, key)
    }

    fn cursor(&self, tree: &TreeDef) -> Cursor<'_> {
        self.txn.cursor(tree)
    }

    fn scan(
        &self,
        tree: &TreeDef,
        bounds: Bounds<'_>,
        see: impl FnMut(&[u8], &[u8]) -> Result<bool>,
    ) -> Result<()> {
        self.txn.scan(tree, bounds, see)
    }
}

/// After this many keys or records, a read continues in a newer view, at its own revision. So a long read does not
/// hold an old checkpoint for long, which would prevent the reuse of space.
pub(crate) const STEPS_A_VIEW: u32 = 16_384;

/// After this many deleted keys in a row, a walk records them, and looks for a known range to jump over.
const DEAD_KEYS_A_PASS: u32 = 128;
/// A walk that has jumped over a range extends it once this many deleted keys follow it.
const DEAD_KEYS_TO_EXTEND: u32 = 4;

/// A reader's view. The database serves to look up links that are newer than the view.
pub(crate) struct ReaderView<'a> {
    db: &'a Db,
    view: RefCell<View>,
    /// The number of lookups since the view was taken.
    steps: StdCell<u32>,
    /// The number of keys, changes and records that were looked at, and the counters that get this number in the end.
    scanned: StdCell<u64>,
    counters: Option<&'a SharedCounts>,
    dead_ranges: Option<&'a DeadRanges>,
    /// Gives the next turn to a long read.
    scheduler: Option<&'a dyn ReadScheduler>,
}

impl Drop for ReaderView<'_> {
    #[inline]
    fn drop(&mut self) {
        if let Some(counters) = self.counters {
            counters.add(&Counts { looked: self.scanned.get(), ..Counts::default() });
        }
    }
}

impl<'a> ReaderView<'a> {
    #[inline]
    pub(crate) fn new(db: &'a Db) -> Self {
        ReaderView {
            db,
            view: RefCell::new(db.view()),
            steps: StdCell::new(0),
            scanned: StdCell::new(0),
            counters: None,
            dead_ranges: None,
            scheduler: None,
        }
    }

    /// Its walks share what they learn about deleted keys.
    #[inline]
    pub(crate) fn with_dead_ranges(mut self, dead_ranges: &'a DeadRanges) -> Self {
        self.dead_ranges = Some(dead_ranges);
        self
    }

    /// Its lookups are counted, and a long read works in turns.
    pub(crate) fn for_request(
        mut self,
        counters: &'a SharedCounts,
        scheduler: Option<&'a dyn ReadScheduler>,
    ) -> Self {
        self.counters = Some(counters);
        self.scheduler = scheduler;
        self
    }

    /// Returns the number of keys, changes and records that were looked at.
    pub(crate) fn scanned(&self) -> u64 {
        self.scanned.get()
    }

    /// Returns the current view.
    #[inline]
    pub(crate) fn view(&self) -> View {
        self.view.borrow().clone()
    }

    /// Calls `see` with the message in the record of each of these revisions, until it returns false. Returns false if
    /// it did.
    pub(crate) fn messages(
        &self,
        revisions: &[AppendKey],
        mut see: impl FnMut(&[u8]) -> Result<bool>,
    ) -> Result<bool> {
        for _ in revisions {
            self.count_scanned()?;
            self.step();
        }
        self.view.borrow().get_while(&REV, revisions, |key, record| {
            match record.and_then(RevisionRecord::message_in) {
                Some(message) => see(message),
                None => Err(missing_record(revision_of("rev", key)?)),
            }
        })
    }

    /// Counts a lookup, and takes a newer view after many.
    #[inline]
    fn step(&self) {
        self.steps.update(|steps| steps + 1);
        if self.steps.get() == STEPS_A_VIEW {
            self.renew();
        }
    }

    /// Returns a view that contains all of `main`. The ordered trees show a commit a moment before its publication,
    /// so this waits for the publication, which follows without further work.
    fn view_of(&self, main: i64) -> View {
        let mut view = self.view();
        if signed(view.stamp()) < main {
            view = self.db.view();
        }
        while signed(view.stamp()) < main {
            std::thread::yield_now();
            view = self.db.view();
        }
        view
    }
}

impl TreeSource for ReaderView<'_> {
    /// Takes a newer view. It shows the same data at a held revision.
    fn renew(&self) -> bool {
        self.view.replace(self.db.view());
        self.steps.set(0);
        true
    }

    #[inline]
    fn count_scanned(&self) -> Result<()> {
        let scanned = self.scanned.get() + 1;
        self.scanned.set(scanned);
        let goes_on =
            !scanned.is_multiple_of(SCANNED_PER_SLICE) || self.scheduler.is_none_or(ReadScheduler::next);
        if goes_on { Ok(()) } else { Err(Error::Abandoned) }
    }

    fn get(&self, tree: &TreeDef, key: &[u8]) -> Result<Option<Value>> {
        self.count_scanned()?;
        if tree.id == HIST.id {
            // The link may come from a cell that is newer than the view.
            let revision = revision_of("hist", key)?;
            return self.view_of(revision.main).get(tree, key);
        }
        self.step();
        self.view.borrow().get(tree, key)
    }

    fn cursor(&self, tree: &TreeDef) -> Cursor<'_> {
        self.view.borrow().cursor(tree)
    }

    fn scan(
        &self,
        tree: &TreeDef,
        bounds: Bounds<'_>,
        see: impl FnMut(&[u8], &[u8]) -> Result<bool>,
    ) -> Result<()> {
        self.view().scan(tree, bounds, see)
    }
}

/// The revision of a key that a reader sees.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct KeyVersion {
    pub(crate) revision: Revision,
    /// Known only if this is the key's newest revision.
    pub(crate) life: Option<LiveKey>,
}

#[inline(always)]
pub(crate) fn cell_of(bytes: &[u8]) -> Result<IndexCell<'_>> {
    IndexCell::decode(bytes).ok_or_else(|| damaged("idx", "cell of a key").into())
}

/// Returns the newest pair of a key, if its cell has a copy of the value.
#[inline]
pub(crate) fn copied_pair<'a>(key: &'a [u8], cell: &IndexCell<'a>) -> Option<KvRef<'a>> {
    let LiveKey { create, version, lease, .. } = cell.life?;
    Some(KvRef { key, create, modified: cell.newest.main, version, value: cell.copy?, lease })
}

pub(crate) fn record_at<T: TreeSource>(trees: &T, revision: Revision) -> Result<RevisionRecord> {
    record_of(revision, trees.get(&REV, &revision.to_key())?)
}

pub(crate) fn record_of(revision: Revision, value: Option<Value>) -> Result<RevisionRecord> {
    let record = value.and_then(RevisionRecord::new);
    record.ok_or_else(|| missing_record(revision))
}

#[cold]
pub(crate) fn missing_record(revision: Revision) -> Error {
    damaged("rev", format!("record of revision {revision}")).into()
}

pub(crate) fn entry_of(at: Revision, bytes: &[u8]) -> Result<hist::HistEntry<'_>> {
    hist::HistEntry::decode(at, bytes)
        .ok_or_else(|| Error::from(damaged("hist", format!("entry of revision {at}"))))
}

/// Where the key of a change was found.
pub(crate) enum ChangeKey<'e> {
    Entry(&'e [u8]),
    Record(RevisionRecord),
}

impl ChangeKey<'_> {
    pub(crate) fn key(&self) -> Result<&[u8]> {
        match self {
            ChangeKey::Entry(key) => Ok(key),
            ChangeKey::Record(record) => Ok(pair_of(record)?.key),
        }
    }
}

/// Returns the key of the change at `at`. Returns `None` if the key was only in a record that no longer exists. This
/// can happen at or below the compact revision, after a later change superseded the record.
pub(crate) fn key_of<'e>(
    view: &View,
    at: Revision,
    entry: &hist::HistEntry<'e>,
) -> Result<Option<ChangeKey<'e>>> {
    match entry.key {
        Some(key) => Ok(Some(ChangeKey::Entry(key))),
        None => match view.get(&REV, &at.to_key())? {
            Some(value) => record_of(at, Some(value)).map(|record| Some(ChangeKey::Record(record))),
            None => Ok(None),
        },
    }
}

/// Returns the key like [`key_of`], for a change whose record must exist.
pub(crate) fn known_key_of<'e>(
    view: &View,
    at: Revision,
    entry: &hist::HistEntry<'e>,
) -> Result<ChangeKey<'e>> {
    match key_of(view, at, entry)? {
        Some(key) => Ok(key),
        None => record_of(at, None).map(ChangeKey::Record),
    }
}

pub(crate) fn revision_of(tree: &'static str, key: &[u8]) -> Result<Revision> {
    Revision::from_key(key).ok_or_else(|| damaged(tree, "key of a revision").into())
}

/// Returns the revision of a cell's key that a reader at `at` sees.
#[inline(always)]
pub(crate) fn resolve<T: TreeSource>(
    trees: &T,
    key: &[u8],
    cell: &IndexCell<'_>,
    at: Revision,
) -> Result<Option<KeyVersion>> {
    // A walk passes here for each key. The way through `seen` would copy the cell in memory, and stall the processor.
    if cell.newest <= at {
        return Ok(cell.life.map(|life| KeyVersion { revision: cell.newest, life: Some(life) }));
    }
    let seen = cell.seen(at).ok_or_else(|| Error::from(damaged("idx", "older revisions of a key")))?;
    match seen {
        VisibleRevision::Absent => Ok(None),
        VisibleRevision::Newest(life) => Ok(Some(KeyVersion { revision: cell.newest, life: Some(life) })),
        VisibleRevision::Older(revision) => Ok(Some(KeyVersion { revision, life: None })),
        VisibleRevision::Before(oldest) => {
            Ok(older::find(trees, key, oldest, at)?.map(|revision| KeyVersion { revision, life: None }))
        }
    }
}

/// Returns what a reader at `at` sees of one key.
pub(crate) fn find<T: TreeSource>(trees: &T, key: &[u8], at: Revision) -> Result<Option<KeyVersion>> {
    match trees.get(&IDX, key)? {
        None => Ok(None),
        Some(bytes) => resolve(trees, key, &cell_of(&bytes)?, at),
    }
}

/// Calls `see` with each key within `bounds` that exists at `at`, in order, until it returns false.
pub(crate) fn each_key(
    snapshot: &ReaderView<'_>,
    bounds: Bounds<'_>,
    at: Revision,
    see: impl FnMut(&[u8], KeyVersion) -> Result<bool>,
) -> Result<()> {
    each_key_from(snapshot, bounds, false, at, see)
}

/// Does the same as [`each_key`], from either end.
pub(crate) fn each_key_from(
    snapshot: &ReaderView<'_>,
    bounds: Bounds<'_>,
    is_backward: bool,
    at: Revision,
    mut see: impl FnMut(&[u8], KeyVersion) -> Result<bool>,
) -> Result<()> {
    each_cell(snapshot, bounds, is_backward, at, |key, cell| {
        match resolve(snapshot, key, &cell_of(cell)?, at)? {
            Some(found) => see(key, found),
            None => Ok(true),
        }
    })
}

/// Calls `see` with each key within the bounds that may exist at `at`, and with its cell, until it returns false. It
/// jumps over long runs of keys that were deleted before `at`.
#[inline]
pub(crate) fn each_cell(
    snapshot: &ReaderView<'_>,
    (low, high): Bounds<'_>,
    is_backward: bool,
    at: Revision,
    mut see: impl FnMut(&[u8], &[u8]) -> Result<bool>,
) -> Result<()> {
    // A read within a transaction does not see the rest of its revision.
    let last_whole = if at >= Revision::end_of(at.main) { at.main } else { at.main - 1 };
    let mode = ScanMode { is_backward, skips_weightless_until: u64::try_from(last_whole).ok() };
    let (first, last) = if is_backward { (high, low) } else { (low, high) };
    let note_dead = |near: Bound<&[u8]>, far: Bound<&[u8]>| {
        if let Some(ranges) = snapshot.dead_ranges {
            ranges.add(if is_backward { (far, near) } else { (near, far) }, at);
        }
    };
    // The key at which the next pass begins.
    let mut next: Option<Vec<u8>> = None;
    let mut steps = 0;
    loop {
        let resumed = next.take();
        let start = resumed.as_deref().map_or(first, Bound::Included);
        let edge = snapshot.dead_ranges.and_then(|ranges| ranges.far_edge(start, is_backward, at));
        let from = match &edge {
            None => start,
            Some(None) => return Ok(()),
            Some(Some(edge)) if is_backward => Bound::Excluded(&edge[..]),
            Some(Some(edge)) => Bound::Included(&edge[..]),
        };
        let mut pass = WalkPass::new(edge.is_some() || resumed.is_some());
        let mut is_stopped = false;
        snapshot.view().scan_with(
            &IDX,
            if is_backward { (last, from) } else { (from, last) },
            mode,
            #[inline(always)]
            |key, cell| {
                if steps == STEPS_A_VIEW || pass.dead_in_a_row == DEAD_KEYS_A_PASS {
                    next = Some(key.to_vec());
                    return Ok(false);
                }
                steps += 1;
                snapshot.count_scanned()?;
                if !cell::is_live(cell) && cell_of(cell)?.newest <= at {
                    pass.dead_in_a_row += 1;
                    return Ok(true);
                }
                if pass.dead_in_a_row > 0 && pass.is_worth_noting() {
                    note_dead(start, Bound::Excluded(key));
                }
                pass.note_possible_key();
                is_stopped = !see(key, cell)?;
                Ok(!is_stopped)
            },
        )?;
        if !is_stopped && pass.is_worth_noting() {
            note_dead(start, next.as_deref().map_or(last, Bound::Excluded));
        }
        if next.is_none() {
            return Ok(());
        }
        if steps == STEPS_A_VIEW {
            steps = 0;
            snapshot.renew();
        }
    }
}

/// One scan of a walk. Only the deleted keys at its start are recorded, because that needs no copy of any other key.
struct WalkPass {
    dead_in_a_row: u32,
    /// With this many deleted keys at its start, the pass records them.
    dead_keys_min: u32,
}

impl WalkPass {
    #[inline]
    fn new(continues_a_range: bool) -> WalkPass {
        let dead_keys_min = if continues_a_range { DEAD_KEYS_TO_EXTEND } else { DEAD_KEYS_A_PASS / 4 };
        WalkPass { dead_in_a_row: 0, dead_keys_min }
    }

    #[inline]
    fn is_worth_noting(&self) -> bool {
        self.dead_in_a_row >= self.dead_keys_min
    }

    #[inline]
    fn note_possible_key(&mut self) {
        self.dead_in_a_row = 0;
        self.dead_keys_min = u32::MAX;
    }
}

/// Walks over the keys of an interval that exist at a revision, in order.
pub(crate) struct KeyWalk<'a, T> {
    trees: &'a T,
    cursor: Cursor<'a>,
    keys: &'a KeyRange,
    at: Revision,
    key: Vec<u8>,
    /// The number of keys since the cursor was made. At the limit, `last` is the key where a new cursor continues.
    steps: u32,
    last: Vec<u8>,
}

impl<'a, T: TreeSource> KeyWalk<'a, T> {
    /// Starts before the first key of the interval.
    pub(crate) fn forward(trees: &'a T, keys: &'a KeyRange, at: Revision) -> Self {
        let mut cursor = trees.cursor(&IDX);
        cursor.seek(&keys.key);
        KeyWalk { trees, cursor, keys, at, key: Vec::new(), steps: 0, last: Vec::new() }
    }

    /// Makes a new cursor if this releases an old view. The caller must move it to the old position.
    fn renew(&mut self) -> bool {
        self.steps = 0;
        let renewed = self.trees.renew();
        if renewed {
            self.cursor = self.trees.cursor(&IDX);
        }
        renewed
    }

    /// Returns the next existing key.
    pub(crate) fn next(&mut self) -> Result<Option<(&[u8], KeyVersion)>> {
        loop {
            if self.steps == STEPS_A_VIEW && self.renew() {
                self.cursor.seek_after(&self.last);
            }
            let Some((key, value)) = self.cursor.next()? else { return Ok(None) };
            if self.keys.is_past(key) {
                return Ok(None);
            }
            step(&mut self.steps, &mut self.last, key);
            self.trees.count_scanned()?;
            if let Some(found) = resolve(self.trees, key, &cell_of(value)?, self.at)? {
                self.key.clear();
                self.key.extend_from_slice(key);
                return Ok(Some((&self.key, found)));
            }
        }
    }
}

/// Counts `key`, which the walk has passed.
fn step(steps: &mut u32, last: &mut Vec<u8>, key: &[u8]) {
    *steps += 1;
    if *steps == STEPS_A_VIEW {
        last.clear();
        last.extend_from_slice(key);
    }
}

/// Counts the keys in `keys` after the bound `lo` that exist at `at`.
pub(crate) fn count(
    snapshot: &ReaderView<'_>,
    keys: &KeyRange,
    lo: Bound<&[u8]>,
    at: Revision,
) -> Result<i64> {
    if let (RangeEnd::Until(end), Bound::Included(from) | Bound::Excluded(from)) = (&keys.end, lo)
        && end <= from
    {
        return Ok(0);
    }
    let (weight, stamp) = snapshot.view().weight(&IDX, lo, keys.upper())?;
    let weight = signed(weight);
    let stamp = signed(stamp);
    let weighed_at = Revision::end_of(stamp);
    if weighed_at <= at {
        return Ok(weight);
    }
    let view = snapshot.view_of(stamp);
    let from = at.to_key();
    let to = weighed_at.to_key();
    let (changes, _) = view.weight(&HIST, Bound::Excluded(&from), Bound::Included(&to))?;
    if signed(changes) <= weight {
        return Ok(weight - born_since(snapshot, &view, keys, lo, at, weighed_at)?);
    }
    walk_count(snapshot, keys, lo, at)
}

fn signed(n: u64) -> i64 {
    i64::try_from(n).unwrap_or(i64::MAX)
}

/// Returns the number of keys of the interval that were created after `at`, up to `to`, minus the number of those
/// deleted in that time.
fn born_since(
    snapshot: &ReaderView<'_>,
    view: &View,
    keys: &KeyRange,
    lo: Bound<&[u8]>,
    at: Revision,
    to: Revision,
) -> Result<i64> {
    let mut cursor = view.cursor(&HIST);
    cursor.seek_after(&at.to_key());
    let mut born = 0;
    while let Some((key, value)) = cursor.next()? {
        let revision = revision_of("hist", key)?;
        if revision > to {
            break;
        }
        snapshot.count_scanned()?;
        let entry = entry_of(revision, value)?;
        let change = i64::from(entry.creates()) - i64::from(entry.delete);
        if change == 0 {
            continue;
        }
        let stands = known_key_of(view, revision, &entry)?;
        let key = stands.key()?;
        if keys.contains(key) && is_beyond(lo, key) {
            born += change;
        }
    }
    Ok(born)
}

fn is_beyond(lo: Bound<&[u8]>, key: &[u8]) -> bool {
    match lo {
        Bound::Unbounded => true,
        Bound::Included(from) => key >= from,
        Bound::Excluded(from) => key > from,
    }
}

fn walk_count(snapshot: &ReaderView<'_>, keys: &KeyRange, lo: Bound<&[u8]>, at: Revision) -> Result<i64> {
    let mut count = 0;
    each_key(snapshot, (lo, keys.upper()), at, |_, _| {
        count += 1;
        Ok(true)
    })?;
    Ok(count)
}

pub(crate) fn small_scan<T: TreeSource>(trees: &T, tree: SmallTree) -> Result<Vec<(Bytes, Bytes)>> {
    let mut cursor = trees.cursor(tree.def());
    let mut all = Vec::new();
    while let Some((key, value)) = cursor.next()? {
        trees.count_scanned()?;
        all.push((Bytes::copy_from_slice(key), value.clone().into_bytes()));
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use bytes::Bytes;
    use cairn_engine::sim::SimVfs;
    use cairn_engine::{InstallId, Options};

    use super::*;
    use crate::{DeleteOp, PutOp, SCHEMA, Store};

    const KEYS: u32 = 2 * STEPS_A_VIEW + 100;

    fn key(n: u32) -> Bytes {
        Bytes::copy_from_slice(&n.to_be_bytes())
    }

    #[test]
    fn a_long_walk_goes_on_in_newer_views_at_its_own_revision() {
        let disk = SimVfs::new();
        disk.stop_recording();
        let mut options = Options::default();
        options.vfs = Arc::new(disk);
        let db = Db::create(Path::new("/member"), SCHEMA, InstallId(7), options).expect("a new store");
        let mut store = Store::open(db.clone()).expect("opens");
        let mut batch = store.batch().expect("begins");
        for n in 0..KEYS {
            let put = PutOp { key: key(n), value: Some("v".into()), lease: Some(0), prev_kv: false };
            batch.put(&put, &|_| true).expect("applies");
        }
        let revision = batch.revision();
        batch.commit(1, 1).expect("commits");
        db.checkpoint().expect("makes a checkpoint");
        let _hold = store.reader().hold(revision).expect("is there");
        let all = KeyRange::all();
        for back in [false, true] {
            let snapshot = ReaderView::new(&db);
            let begun_at = db.stats().checkpoint_seq;
            let at = Revision::end_of(revision);
            let mut held_until = None;
            let mut step = 0;
            let mut see = |found: &[u8]| {
                let want = if back { KEYS - 1 - step } else { step };
                assert_eq!(found, &key(want)[..], "step {step}");
                if step % 5000 == 0 {
                    // Keys appear and disappear on both sides of the walk.
                    let mut batch = store.batch().expect("begins");
                    let keys = crate::KeyRange { key: key(KEYS / 2 + step), end: RangeEnd::Single };
                    batch.delete_range(&DeleteOp { keys, prev_kv: false }).expect("applies");
                    batch
                        .commit(u64::from(step) + u64::from(KEYS) * (1 + u64::from(back)), 1)
                        .expect("commits");
                    db.checkpoint().expect("makes a checkpoint");
                    db.note_readers(0);
                    if held_until.is_none() && db.stats().oldest_reader_seq > begun_at {
                        held_until = Some(step);
                    }
                }
                step += 1;
                true
            };
            if back {
                let bounds = (Bound::Unbounded, Bound::Unbounded);
                each_key_from(&snapshot, bounds, true, at, |found, _| Ok(see(found))).expect("walks");
            } else {
                let mut walk = KeyWalk::forward(&snapshot, &all, at);
                while walk.next().expect("walks").is_some_and(|(found, _)| see(found)) {}
            }
            assert_eq!(step, KEYS, "all keys are there at the revision");
            let held_until = held_until.expect("the first view was let go of");
            assert!((STEPS_A_VIEW..STEPS_A_VIEW + 5000).contains(&held_until), "held for {held_until} keys");
        }
    }
}
