// SPDX-License-Identifier: Apache-2.0
//! Reads a store from outside: its pairs and changes at one checkpoint, and whether its trees agree.
//!
//! Owns      reading through a view without a writer, and the check of the trees against each other.
//! Holds     1. a lookup at a revision gives the same answer as a client would get, or an error for a compacted or
//!              future revision;
//!           2. purged data does not count as missing: nothing needs to exist below the compact revision.
//! Never     writes, holds a revision, or knows where the view came from.

use std::collections::HashSet;
use std::hash::BuildHasher;
use std::ops::ControlFlow;

use bytes::Bytes;
use cairn_engine::tree::Bounds;
use cairn_engine::{Corruption, Cursor, FEATURES, Result, TreeDef, Value, View};

use crate::cell::{self, COPY_BYTES_MAX, LiveKey};
use crate::index::small_scan;
use crate::index::{self, KeyWalk, TreeSource, cell_of, entry_of, record_at, revision_of};
use crate::kept::{self, ChangeSize, PurgeFilter, RevisionWindow};
use crate::kv::{KvRef, RevisionRecord, pair_of};
use crate::meta::StoreMeta;
use crate::ops::KeyRange;
use crate::outcome::check_revision;
use crate::outcome::{OpError, StoredChange};
use crate::revision::Revision;
use crate::trees::{ATTACH, HIST, IDX, INDEX_COPIES, REV, REVISION_BYTES, SmallTree, damaged};

/// More than a record with a small value has besides its key.
const SMALL_RECORD_BYTES_MAX: usize = COPY_BYTES_MAX + 64;

/// This view has no writer.
impl TreeSource for View {
    /// Each probe may read a whole leaf from the file, where a link reads a few bytes.
    const LINKS_BEFORE_PROBES: u64 = 16_384;

    fn scan(
        &self,
        tree: &TreeDef,
        bounds: Bounds<'_>,
        see: impl FnMut(&[u8], &[u8]) -> Result<bool>,
    ) -> Result<()> {
        View::scan(self, tree, bounds, see)
    }

    fn get(&self, tree: &TreeDef, key: &[u8]) -> Result<Option<Value>> {
        View::get(self, tree, key)
    }

    fn cursor(&self, tree: &TreeDef) -> Cursor<'_> {
        View::cursor(self, tree)
    }
}

/// What a caller needs of each pair of a listing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ListMode {
    /// The length of the value is enough.
    Sizes,
    Values,
}

/// A pair, perhaps without its value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ListedPair<'a> {
    /// Its value may be empty, unless the listing has values.
    pub kv: KvRef<'a>,
    pub value_bytes: usize,
}

impl<'a> From<KvRef<'a>> for ListedPair<'a> {
    fn from(kv: KvRef<'a>) -> ListedPair<'a> {
        ListedPair { kv, value_bytes: kv.value.len() }
    }
}

/// What a check of the trees went through.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ContentCheck {
    /// Records of pairs and tombstones.
    pub records: u64,
    /// Entries of the history.
    pub changes: u64,
    /// Cells of the key index.
    pub keys: u64,
    /// Cells of live keys.
    pub live_keys: u64,
    /// Keys attached to leases.
    pub attachments: u64,
}

/// The state of a store, in a view of its trees.
pub struct InspectedStore {
    view: View,
    meta: StoreMeta,
    batch_bytes: usize,
}

impl InspectedStore {
    /// Opens the view of a checkpoint.
    ///
    /// # Errors
    /// If the checkpoint's store metadata cannot be read.
    pub fn new(view: View) -> Result<InspectedStore> {
        let meta = StoreMeta::read(&view)?;
        Ok(InspectedStore { view, meta, batch_bytes: 0 })
    }

    /// Gives [`InspectedStore::changes_at`] this much memory. It walks the index once for each batch, of 16 bytes a key.
    #[must_use]
    pub fn with_batch_bytes(self, batch_bytes: usize) -> InspectedStore {
        InspectedStore { batch_bytes, ..self }
    }

    /// Returns the revision of the store.
    pub fn revision(&self) -> i64 {
        self.meta.revision
    }

    /// Returns the compact revision, or -1 before the first compaction.
    pub fn compact_revision(&self) -> i64 {
        self.meta.compact
    }

    /// Returns the index and term of the last applied Raft log entry.
    pub fn applied(&self) -> (u64, u64) {
        let meta = self.view.meta();
        (meta.applied_index, meta.applied_term)
    }

    /// Returns [`Store::live_bytes`](crate::Store::live_bytes).
    pub fn live_bytes(&self) -> i64 {
        self.meta.live_bytes
    }

    /// Returns the message of the pair of `key` at `revision`. Zero or a negative revision means the newest. Returns
    /// `None` if the key did not exist.
    ///
    /// # Errors
    /// [`OpError::Compacted`], [`OpError::FutureRevision`], and errors of the trees.
    pub fn get(&self, key: &[u8], revision: i64) -> Result<Option<Bytes>, OpError> {
        let found = index::find(&self.view, key, self.end_of(revision)?)?;
        let record = found.map(|found| record_at(&self.view, found.revision)).transpose()?;
        Ok(record.map(RevisionRecord::into_message))
    }

    /// Calls `each` with the pairs of `keys` at `revision`, in key order, until `each` returns `Break`. Zero or a
    /// negative revision means the newest. Without values, the index alone answers for a key that has not changed since.
    ///
    /// # Errors
    /// As [`get`](InspectedStore::get).
    pub fn keys<E: From<OpError>>(
        &self,
        keys: &KeyRange,
        revision: i64,
        mode: ListMode,
        mut each: impl FnMut(ListedPair<'_>) -> Result<ControlFlow<()>, E>,
    ) -> Result<(), E> {
        let mut walk = KeyWalk::forward(&self.view, keys, self.end_of(revision)?);
        while let Some((key, found)) = walk.next().map_err(OpError::from)? {
            let flow = match found.life {
                Some(LiveKey { create, version, size, lease }) if mode == ListMode::Sizes => {
                    let kv = KvRef { key, create, modified: found.revision.main, version, value: &[], lease };
                    each(ListedPair { kv, value_bytes: kv.value_len_in_record_of(size) })?
                }
                _ => {
                    let record = record_at(&self.view, found.revision).map_err(OpError::from)?;
                    each(pair_of(&record).map_err(OpError::from)?.into())?
                }
            };
            if flow.is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Calls `each` with the changes that make up the state at `revision`, in order: the newest change of each
    /// existing key. With `history`, adds all later changes. It also adds the deletions in that revision itself,
    /// because a watcher may still ask for them. Starts with the revision `from`.
    ///
    /// # Errors
    /// As [`get`](InspectedStore::get).
    pub fn changes_at<E: From<OpError>>(
        &self,
        revision: i64,
        history: bool,
        from: Revision,
        mut each: impl FnMut(StoredChange<'_>) -> Result<ControlFlow<()>, E>,
    ) -> Result<(), E> {
        let end = if revision > 0 { self.end_of(revision)? } else { Revision::default() };
        let mut visible = RevisionWindow::new(self.batch_bytes);
        let all_keys = KeyRange::all();
        let walk_index = |add: &mut dyn FnMut(Revision)| {
            let mut walk = KeyWalk::forward(&self.view, &all_keys, end);
            while let Some((_, found)) = walk.next()? {
                add(found.revision);
            }
            Ok(())
        };
        self.changes(from, |change| {
            if change.revision > end && !history {
                return Ok(ControlFlow::Break(()));
            }
            let counts = if change.revision > end {
                true
            } else if change.delete {
                history && change.revision.main == end.main
            } else {
                visible.contains(change.revision, walk_index).map_err(OpError::from)?
            };
            if counts { each(change) } else { Ok(ControlFlow::Continue(())) }
        })
    }

    /// Calls `each` with the changes that a finished purge keeps, in order. Reads only the append trees, so the
    /// result is exact even while a writer changes keys and compacts.
    ///
    /// # Errors
    /// As [`changes`](InspectedStore::changes).
    pub fn kept_changes<E: From<OpError>>(
        &self,
        mut each: impl FnMut(StoredChange<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut filter = PurgeFilter::new(&self.view, self.meta.compact);
        self.changes(Revision::default(), |change| {
            if filter.keeps(change.revision, change.delete).map_err(OpError::from)? {
                each(change)?;
            }
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Returns everything in a small tree, in key order.
    ///
    /// # Errors
    /// The error of the tree.
    pub fn small_scan(&self, tree: SmallTree) -> Result<Vec<(Bytes, Bytes)>> {
        small_scan(&self.view, tree)
    }

    fn end_of(&self, revision: i64) -> Result<Revision, OpError> {
        if revision <= 0 {
            return Ok(Revision::end_of(self.meta.revision));
        }
        check_revision(revision, self.meta.revision, self.meta.compact)?;
        Ok(Revision::end_of(revision))
    }

    /// Calls `each` with the stored changes from revision `from` on, in order, until `each` returns `Break`.
    ///
    /// # Errors
    /// Errors of the trees, and corruption in their content.
    pub fn changes<E: From<OpError>>(
        &self,
        from: Revision,
        mut each: impl FnMut(StoredChange<'_>) -> Result<ControlFlow<()>, E>,
    ) -> Result<(), E> {
        let mut cursor = self.view.cursor(&REV);
        cursor.seek(&from.to_key());
        while let Some((key, value)) = cursor.next().map_err(OpError::from)? {
            let revision = revision_of("rev", key).map_err(OpError::from)?;
            let record = stored_record(revision, value).map_err(OpError::from)?;
            let kv = pair_of(&record).map_err(OpError::from)?;
            if each(StoredChange { revision, delete: record.is_tombstone(), kv })?.is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Calls `each` with the stored changes of one key, newest first.
    ///
    /// # Errors
    /// As [`changes`](InspectedStore::changes).
    pub fn changes_of<E: From<OpError>>(
        &self,
        key: &[u8],
        mut each: impl FnMut(StoredChange<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let cell = self.view.get(&IDX, key).map_err(OpError::from)?;
        let mut next = match cell.as_deref() {
            Some(cell) => Some(cell_of(cell).map_err(OpError::from)?.newest),
            None => None,
        };
        while let Some(revision) = next {
            let value = self.view.get(&REV, &revision.to_key()).map_err(OpError::from)?;
            // If the purge removed a change, it also removed all earlier changes of the key.
            let Some(value) = value else { break };
            let record = stored_record(revision, &value).map_err(OpError::from)?;
            let kv = pair_of(&record).map_err(OpError::from)?;
            each(StoredChange { revision, delete: record.is_tombstone(), kv })?;
            let entry = self.view.get(&HIST, &revision.to_key()).map_err(OpError::from)?;
            next = match entry.as_deref() {
                Some(entry) => entry_of(revision, entry).map_err(OpError::from)?.prev,
                None => None,
            };
        }
        Ok(())
    }

    /// Returns a cell of the index for a copy of the store: with a copy of its value if that `is_wanted` and small, as in
    /// format 3, and otherwise without.
    ///
    /// # Errors
    /// Errors of the trees, and corruption in their content.
    pub fn convert_cell(&self, key: &[u8], bytes: &[u8], is_wanted: bool) -> Result<Vec<u8>> {
        let cell = cell_of(bytes)?;
        let mut record = None;
        let mut copy = if is_wanted { cell.copy } else { None };
        let may_be_small =
            cell.life.is_some_and(|life| life.size as usize <= key.len() + SMALL_RECORD_BYTES_MAX);
        if is_wanted && copy.is_none() && may_be_small {
            let value = pair_of(record.insert(record_at(&self.view, cell.newest)?))?.value;
            copy = (value.len() <= COPY_BYTES_MAX).then_some(value);
        }
        Ok(cell::with_copy(bytes, copy).expect("the cell was decoded"))
    }

    /// Checks the trees against each other: records against history, index against records, leases against the index,
    /// and live bytes against their sum. Calls `found` for every contradiction, and `tick` for every entry. It reads
    /// sound trees once, and keeps a hash for each live key and each attachment meanwhile.
    ///
    /// # Errors
    /// Errors of the trees: an unreadable page ends the check.
    pub fn check(
        &self,
        tick: &mut dyn FnMut() -> Result<()>,
        found: &mut dyn FnMut(Corruption),
    ) -> Result<ContentCheck> {
        let mut check = ContentChecker {
            stored: self,
            tick,
            found,
            done: ContentCheck::default(),
            unconfirmed: Claims::default(),
        };
        check.index()?;
        check.records()?;
        check.attachments()?;
        check.unconfirmed_cells()?;
        Ok(check.done)
    }
}

impl InspectedStore {
    /// Calls `each` with the size of each change that [`InspectedStore::kept_changes`] gives, in the same order.
    ///
    /// # Errors
    /// Errors of the trees. A compressed value that cannot be decoded goes unnoticed.
    pub fn kept_sizes<E: From<OpError>>(
        &self,
        each: impl FnMut(ChangeSize) -> Result<(), E>,
    ) -> Result<(), E> {
        kept::each_size(&self.view, self.meta.compact, each)
    }
}

fn stored_record(revision: Revision, value: &Value) -> Result<RevisionRecord> {
    RevisionRecord::new(value.clone())
        .ok_or_else(|| damaged("rev", format!("record of revision {revision}")).into())
}

struct ContentChecker<'c> {
    stored: &'c InspectedStore,
    tick: &'c mut dyn FnMut() -> Result<()>,
    found: &'c mut dyn FnMut(Corruption),
    done: ContentCheck,
    unconfirmed: Claims,
}

/// What a cell of the index says about another tree.
#[derive(Hash)]
enum Claim<'a> {
    Record { revision: Revision, key: &'a [u8], life: LiveKey, copy: Option<&'a [u8]> },
    Attachment { lease: i64, key: &'a [u8] },
}

/// The hashes of claims. The trees have different orders, so a lookup for each claim would read them many times over.
#[derive(Default)]
struct Claims(HashSet<u64>);

impl Claims {
    fn insert(&mut self, claim: Claim<'_>) {
        self.0.insert(self.0.hasher().hash_one(claim));
    }

    /// Returns true if the claim was there.
    fn remove(&mut self, claim: Claim<'_>) -> bool {
        self.0.remove(&self.0.hasher().hash_one(claim))
    }
}

impl ContentChecker<'_> {
    /// Compares records and history in parallel. Both are sorted by revision, and each change above the compact
    /// revision is in both.
    fn records(&mut self) -> Result<()> {
        let InspectedStore { view, meta, .. } = self.stored;
        let mut history = view.cursor(&HIST);
        let mut entry = history.next()?.map(|(key, value)| (key.to_vec(), value.clone()));
        let mut records = view.cursor(&REV);
        while let Some((key, value)) = records.next()? {
            (self.tick)()?;
            self.done.records += 1;
            let Some(revision) = Revision::from_key(key) else {
                (self.found)(damaged("rev", "key of a revision"));
                continue;
            };
            let record = RevisionRecord::new(value.clone());
            let Some(kv) = record.as_ref().and_then(RevisionRecord::kv) else {
                (self.found)(damaged("rev", format!("record of revision {revision}")));
                continue;
            };
            let life = kv.life(value.len());
            let claim = |copy| Claim::Record { revision, key: kv.key, life, copy };
            if !self.unconfirmed.remove(claim(None)) && kv.value.len() <= COPY_BYTES_MAX {
                self.unconfirmed.remove(claim(Some(kv.value)));
            }
            if kv.modified != revision.main || revision.main > meta.revision {
                let wrong = damaged("rev", format!("mod revision of the record of revision {revision}"));
                (self.found)(wrong.mismatch(revision.main.min(meta.revision), kv.modified));
            }
            while let Some((at, _)) = entry.as_ref().filter(|(at, _)| at[..] < *key) {
                if Revision::from_key(at).is_none_or(|at| at.main > meta.compact) {
                    let what = format!("record of revision {}", escape_key(at));
                    (self.found)(damaged("rev", what).mismatch("the one that the history names", "none"));
                }
                entry = self.next_change(&mut history)?;
            }
            match entry.as_ref().filter(|(at, _)| at[..] == *key) {
                Some((_, value)) => {
                    let delete = record.as_ref().is_some_and(RevisionRecord::is_tombstone);
                    let same = entry_of(revision, value)
                        .is_ok_and(|e| e.key.is_none_or(|key| key == kv.key) && e.delete == delete);
                    if !same {
                        (self.found)(damaged("hist", format!("entry of revision {revision}")));
                    }
                    entry = self.next_change(&mut history)?;
                }
                None if revision.main > meta.compact => {
                    let what = format!("entry of revision {revision}");
                    (self.found)(damaged("hist", what).mismatch("the change that the record is of", "none"));
                }
                None => {}
            }
        }
        while let Some((at, _)) = entry {
            if Revision::from_key(&at).is_none_or(|at| at.main > meta.compact) {
                let what = format!("record of revision {}", escape_key(&at));
                (self.found)(damaged("rev", what).mismatch("the one that the history names", "none"));
            }
            entry = self.next_change(&mut history)?;
        }
        Ok(())
    }

    fn next_change(&mut self, history: &mut Cursor<'_>) -> Result<Option<(Vec<u8>, Value)>> {
        self.done.changes += 1;
        (self.tick)()?;
        Ok(history.next()?.map(|(key, value)| (key.to_vec(), value.clone())))
    }

    /// Counts the cells, and records their claims.
    fn index(&mut self) -> Result<()> {
        let InspectedStore { view, meta, .. } = self.stored;
        let mut live_bytes = 0;
        let may_have_copies = view.get(&FEATURES, INDEX_COPIES)?.is_some();
        let mut cells = view.cursor(&IDX);
        while let Some((key, value)) = cells.next()? {
            (self.tick)()?;
            self.done.keys += 1;
            let Ok(cell) = cell_of(value) else {
                (self.found)(damaged("idx", format!("cell of key {}", key.escape_ascii())));
                continue;
            };
            let Some(life) = cell.life else {
                continue;
            };
            self.done.live_keys += 1;
            live_bytes += (life.size + REVISION_BYTES) as i64;
            self.unconfirmed.insert(Claim::Record { revision: cell.newest, key, life, copy: cell.copy });
            if life.lease != 0 {
                self.done.attachments += 1;
                self.unconfirmed.insert(Claim::Attachment { lease: life.lease, key });
            }
            if cell.copy.is_some() && !may_have_copies {
                (self.found)(damaged("idx", format!("copy of the value of key {}", key.escape_ascii())));
            }
        }
        if live_bytes != meta.live_bytes {
            let wrong = damaged("idx", "live bytes that the checkpoint states against their sum");
            (self.found)(wrong.mismatch(live_bytes, meta.live_bytes));
        }
        Ok(())
    }

    /// Reports how each cell that no record has confirmed differs from its record.
    fn unconfirmed_cells(&mut self) -> Result<()> {
        let view = &self.stored.view;
        let mut cells = view.cursor(&IDX);
        while !self.unconfirmed.0.is_empty()
            && let Some((key, value)) = cells.next()?
        {
            // `index` has reported a cell that cannot be decoded.
            let Ok(cell) = cell_of(value) else { continue };
            let Some(life) = cell.life else { continue };
            if !self.unconfirmed.remove(Claim::Record { revision: cell.newest, key, life, copy: cell.copy }) {
                continue;
            }
            let record = view.get(&REV, &cell.newest.to_key())?;
            let record_bytes = record.as_ref().map_or(0, |record| record.len());
            let record = record.and_then(RevisionRecord::new);
            let kv = record.as_ref().and_then(RevisionRecord::kv).filter(|kv| kv.key == key);
            let in_record = kv.map(|kv| kv.life(record_bytes));
            let damage = if in_record == Some(life) {
                damaged("idx", format!("copy of the value of key {}", key.escape_ascii()))
            } else {
                let what = format!("cell of key {} and revision {}", key.escape_ascii(), cell.newest);
                let found =
                    in_record.map_or("no such record".to_owned(), |in_record| format!("{in_record:?}"));
                damaged("idx", what).mismatch(found, format_args!("{life:?}"))
            };
            (self.found)(damage);
        }
        Ok(())
    }

    /// Checks that each attachment belongs to a live key with this lease. `index` has counted those keys.
    fn attachments(&mut self) -> Result<()> {
        let view = &self.stored.view;
        let mut cursor = view.cursor(&ATTACH);
        let mut good = 0;
        while let Some((attachment, _)) = cursor.next()? {
            (self.tick)()?;
            let (lease, key) = attachment.split_first_chunk::<8>().unwrap_or((&[0; 8], attachment));
            let lease = i64::from_be_bytes(*lease);
            if self.unconfirmed.remove(Claim::Attachment { lease, key }) {
                good += 1;
            } else {
                let cell = view.get(&IDX, key)?;
                let life = cell.as_deref().and_then(|cell| cell_of(cell).ok()).and_then(|cell| cell.life);
                let what = format!("key {} attached to lease {lease:016x}", key.escape_ascii());
                let found =
                    life.map_or("no such key".to_owned(), |life| format!("lease {:016x}", life.lease));
                (self.found)(damaged("attach", what).mismatch("the lease of the key", found));
            }
        }
        if good < self.done.attachments {
            let wrong = damaged("attach", "keys with a lease");
            (self.found)(wrong.mismatch(self.done.attachments, good));
        }
        Ok(())
    }
}

fn escape_key(key: &[u8]) -> String {
    Revision::from_key(key).map_or_else(|| key.escape_ascii().to_string(), |revision| revision.to_string())
}
