// SPDX-License-Identifier: Apache-2.0
//! The WAL entries of a `RevisionStore`.
//!
//! Holds     a write, an open and the `engine` tool apply them with the same code.
//! Never     reads or writes the WAL.

use std::path::Path;

use bytes::Bytes;

use super::files::EMBEDDED_TERM;
use super::read::RevisionView;
use super::revision_tree::{TREE, key_of, revision_in};
use crate::commit::{CommitMeta, CommitSeq};
use crate::db::Db;
use crate::error::{Corruption, Result};
use crate::fold::PurgeRequest;
use crate::view::View;
use crate::wal::Entry;

/// The kind of a WAL entry with a key and its value.
pub(super) const WRITE: u8 = 0;
/// The kind of a WAL entry with the key of the oldest revision to keep.
pub(super) const COMPACT: u8 = 1;

/// Applies durable entries of the WAL in `wal_dir` with one commit.
pub fn replay_revisions(db: &Db, wal_dir: &Path, entries: &[Entry]) -> Result<()> {
    let mut txn = db.begin()?;
    let before = RevisionView(db.view());
    let oldest_before = before.oldest();
    let mut newest = before.newest();
    // With this view alive, the commit would have to copy the state.
    drop(before);
    let mut oldest = oldest_before;
    let mut applied_index = txn.meta().applied_index;
    for Entry { index, kind, data, .. } in entries {
        match (*kind, revision_in(data)) {
            (WRITE, Some(revision)) if revision == newest + 1 => {
                let key = key_of(revision);
                txn.append(&TREE, key, data.slice(key.len()..));
                newest = revision;
            }
            (COMPACT, Some(revision)) => oldest = oldest.max(revision),
            _ => return Err(Corruption::new(wal_dir, format!("entry {index} of the log")).into()),
        }
        applied_index = *index;
    }
    let owner = Bytes::copy_from_slice(&key_of(oldest));
    let seq = txn.commit(CommitMeta { applied_index, applied_term: EMBEDDED_TERM, owner }, newest)?;
    if oldest > oldest_before {
        purge(db, oldest, seq);
    }
    Ok(())
}

impl RevisionView {
    pub fn new(view: View) -> RevisionView {
        RevisionView(view)
    }
}

pub(super) fn purge(db: &Db, oldest: u64, after: CommitSeq) {
    db.purge(&TREE, PurgeRequest::Below(key_of(oldest)), after);
}
