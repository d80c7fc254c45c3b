// SPDX-License-Identifier: Apache-2.0
//! The files of an embedded store.
//!
//! Owns      their places, the schema, the form of a key, and the order in which the files are made.
//! Holds     1. the log is made before the tree file, and an open after a crash in between finishes the work;
//!           2. a store that lost its log or its tree file does not open, so it never looks empty.
//! Never     applies an entry.

use std::hash::{BuildHasher, RandomState};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::commit::CommitMeta;
use crate::db::Db;
use crate::error::{Error, Result};
use crate::options::Options;
use crate::recover::{FILE_NAME, lock};
use crate::schema::{AppendKey, InstallId, Schema, TreeDef, TreeKind};
use crate::wal::{Evidence, LogBase, Wal, WalOptions};

pub(super) const TREE: TreeDef =
    TreeDef { id: 1, name: "rev", kind: TreeKind::Append, leaf_pages: 8, weight: |_, _| 1 };
const SCHEMA: Schema = &[TREE];
/// No snapshot ever replaces the tree file, and the log has no other member.
const INSTALL: InstallId = InstallId(1);
const MEMBER: u64 = 1;

pub(super) struct StoreFiles {
    pub wal: Wal,
    /// Holds the lock of the directory, so it is dropped after the log.
    pub db: Db,
    pub wal_dir: PathBuf,
    /// The size of the overlay at which a checkpoint is due.
    pub overlay_bytes: u64,
}

impl StoreFiles {
    pub fn open(dir: &Path, options: Options) -> Result<StoreFiles> {
        let wal_dir = dir.join("wal");
        let tree_file = dir.join(FILE_NAME);
        let overlay_bytes = options.overlay_bytes;
        let vfs = options.vfs.clone();
        let wal_options = WalOptions::new(vfs.clone(), MEMBER, RandomState::new().hash_one(dir));
        let open_log = |&CommitMeta { applied_index, applied_term, .. }: &CommitMeta| {
            let evidence = Evidence { applied_index, applied_term, install: INSTALL };
            Wal::open(&wal_dir, wal_options.clone(), evidence).map(|(wal, _)| wal)
        };
        vfs.create_dir(dir).map_err(|e| Error::io("create", dir, None, e))?;
        // The tree file takes this lock itself, but the log is made before it.
        let locked = lock(dir, &options)?;
        if vfs.exists(&tree_file).map_err(|e| Error::io("look for", &tree_file, None, e))? {
            drop(locked);
            let (db, recovered) = Db::open(dir, SCHEMA, options)?;
            return Ok(StoreFiles { wal: open_log(&recovered.meta)?, db, wal_dir, overlay_bytes });
        }
        let wal = if Wal::exists(&*vfs, &wal_dir)? {
            open_log(&CommitMeta::default())?
        } else {
            Wal::create(&wal_dir, wal_options.clone(), LogBase { index: 0, term: 0, install: INSTALL })?
        };
        if wal.last_index() > 0 {
            return Err(Error::io("open", &tree_file, None, ErrorKind::NotFound.into()));
        }
        drop(locked);
        Ok(StoreFiles { wal, db: Db::create(dir, SCHEMA, INSTALL, options)?, wal_dir, overlay_bytes })
    }
}

/// Returns the key of a revision: the revision as a big-endian number, then zeros.
pub(super) fn key_of(revision: u64) -> AppendKey {
    (u128::from(revision) << 64).to_be_bytes()
}

/// Returns the revision of the key at the start of `bytes`.
#[inline]
pub(super) fn revision_in(bytes: &[u8]) -> Option<u64> {
    bytes.first_chunk().map(|key| (u128::from_be_bytes(*key) >> 64) as u64)
}
