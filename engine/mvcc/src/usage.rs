// SPDX-License-Identifier: Apache-2.0
//! The sizes of keys and of their history, for a report of what fills the store.
//!
//! Owns      the walks over the index and over `hist` that find them.
//! Holds     1. a size is that of a key and its value;
//!           2. each call does a bounded step in the newest view, and holds nothing afterwards.
//! Never     groups keys, or reads the value of a live key.

use std::ops::{Bound, Range};

use cairn_engine::{AppendKey, Result};

use crate::cell::LiveKey;
use crate::index::{self, ReaderView, TreeSource as _, cell_of, entry_of, known_key_of, revision_of};
use crate::kv::KvRef;
use crate::meta::StoreMeta;
use crate::ops::KeyRange;
use crate::outcome::{OpError, end};
use crate::read::Reader;
use crate::revision::Revision;
use crate::trees::{HIST, IDX, REV, REVISION_BYTES};

/// One step of [`Reader::history_sizes`] reads at most this many changes.
const CHANGES_PER_STEP: usize = 8192;

impl Reader {
    /// Calls `see` with each live key of an interval and its size, in order, until it returns false. Keys that change
    /// meanwhile show their newest state.
    pub fn live_sizes(
        &self,
        keys: &KeyRange,
        mut see: impl FnMut(&[u8], u64) -> bool,
    ) -> Result<(), OpError> {
        let bounds = (Bound::Included(&keys.key[..]), keys.upper());
        let newest = Revision::new(i64::MAX, i64::MAX);
        Ok(index::each_key(&self.snapshot(), bounds, newest, |key, found| {
            let life = found.life.expect("the newest revision of a key is in its cell");
            let LiveKey { create, version, lease, .. } = life;
            let pair = KvRef { key, create, modified: found.revision.main, version, value: &[], lease };
            Ok(see(key, (key.len() + pair.value_len_in_record_of(life.size)) as u64))
        })?)
    }

    /// Looks at the first changes in `revisions` that are not compacted. Calls `see` with the key and the size of each
    /// deletion and of each value that was replaced, if the key is `wanted`. Returns the revision to continue from, or
    /// `None` at the end.
    pub fn history_sizes(
        &self,
        revisions: Range<Revision>,
        wanted: impl Fn(&[u8]) -> bool,
        mut see: impl FnMut(&[u8], u64),
    ) -> Result<Option<Revision>, OpError> {
        let (snapshot, compact, hold) = loop {
            let snapshot = self.snapshot();
            let compact = StoreMeta::read(&snapshot.view())?.compact;
            // The floor may have passed the compact revision in the meantime. A newer view then has a newer one.
            if let Some(hold) = self.shared.holds.take(compact) {
                break (snapshot, compact, hold);
            }
        };
        let revisions = revisions.start.max(Revision::new(compact + 1, 0))..revisions.end;
        end(&hold, history_step(&snapshot, revisions, &wanted, &mut see))
    }

    /// Estimates the bytes of the records that are not the newest of a live key, as if none were compressed.
    pub fn history_bytes(&self) -> Result<u64, OpError> {
        let view = self.shared.db.view();
        let count = |tree| view.weight(tree, Bound::Unbounded, Bound::Unbounded).map(|(weight, _)| weight);
        let records = count(&REV)?;
        let keys = count(&IDX)?;
        let in_file = view.root(&REV);
        if records <= keys {
            return Ok(0);
        }
        // The overlay knows only the memory of all its trees together.
        let in_memory =
            self.shared.db.overlay_bytes().max(records.saturating_sub(in_file.entries) * REVISION_BYTES);
        let plain_bytes = in_file.bytes + view.saved_bytes()? + in_memory;
        Ok(plain_bytes.saturating_sub(StoreMeta::read(&view)?.live_bytes as u64))
    }

    /// Returns how much longer the stored records would be without compression.
    pub fn saved_bytes(&self) -> Result<u64, OpError> {
        Ok(self.shared.db.view().saved_bytes()?)
    }

    /// Returns up to 64 changes of a key that a read can still see, the newest first. Each has its main revision, and
    /// whether it is a deletion.
    pub fn key_changes(&self, key: &[u8]) -> Result<Vec<(i64, bool)>, OpError> {
        let snapshot = self.snapshot();
        let compact = StoreMeta::read(&snapshot.view())?.compact;
        let Some(cell) = snapshot.get(&IDX, key)? else { return Ok(Vec::new()) };
        let mut changes = Vec::new();
        for (revision, is_deletion) in cell_of(&cell)?.revisions() {
            if revision.main > compact || !is_deletion {
                changes.push((revision.main, is_deletion));
            }
            if revision.main <= compact {
                break;
            }
        }
        changes.dedup_by_key(|(main, _)| *main);
        Ok(changes)
    }
}

fn history_step(
    snapshot: &ReaderView<'_>,
    revisions: Range<Revision>,
    wanted: &dyn Fn(&[u8]) -> bool,
    see: &mut dyn FnMut(&[u8], u64),
) -> Result<Option<Revision>> {
    let view = snapshot.view();
    let mut replaced = Vec::new();
    let mut seen = 0;
    let mut cursor = view.cursor(&HIST);
    cursor.seek(&revisions.start.to_key());
    let next = loop {
        let Some((key, value)) = cursor.next()? else { break None };
        let revision = revision_of("hist", key)?;
        if revision >= revisions.end || seen == CHANGES_PER_STEP {
            break Some(revision).filter(|next| *next < revisions.end);
        }
        seen += 1;
        snapshot.count_scanned()?;
        let entry = entry_of(revision, value)?;
        let Some(prev) = entry.replaced() else { continue };
        let key = known_key_of(&view, revision, &entry)?;
        let key = key.key()?;
        if wanted(key) {
            replaced.push(prev);
            if entry.delete {
                see(key, key.len() as u64);
            }
        }
    };
    replaced.sort_unstable();
    let replaced: Vec<AppendKey> = replaced.into_iter().map(Revision::to_key).collect();
    snapshot.messages(&replaced, |message| {
        KvRef::decode(message)
            .into_iter()
            .for_each(|pair| see(pair.key, (pair.key.len() + pair.value.len()) as u64));
        Ok(true)
    })?;
    Ok(next)
}
