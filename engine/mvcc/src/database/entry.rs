// SPDX-License-Identifier: Apache-2.0
//! What reads return.
//!
//! Owns      a copy of a key and its value, in one allocation.
//! Never     keeps a page or a revision alive.

use std::fmt;

use cairn_engine::Result;

use crate::kv::KvRef;
use crate::trees::damaged;

/// A key and its value at one revision.
///
/// ```
/// # let dir = tempfile::tempdir()?;
/// # let db = cairn_mvcc::Database::open(&dir)?;
/// let created = db.put("color", "red")?;
/// let modified = db.put("color", "blue")?;
///
/// let entry = db.get_entry("color")?.expect("it exists");
/// assert_eq!(entry.value(), b"blue");
/// assert_eq!((entry.create_revision(), entry.mod_revision(), entry.version()), (created, modified, 2));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct Entry {
    key_and_value: Box<[u8]>,
    key_bytes: usize,
    create_revision: i64,
    mod_revision: i64,
    version: i64,
}

impl Entry {
    #[inline]
    pub(super) fn from_kv(kv: KvRef<'_>) -> Entry {
        let mut bytes = Vec::with_capacity(kv.key.len() + kv.value.len());
        bytes.extend_from_slice(kv.key);
        bytes.extend_from_slice(kv.value);
        Entry {
            key_and_value: bytes.into(),
            key_bytes: kv.key.len(),
            create_revision: kv.create,
            mod_revision: kv.modified,
            version: kv.version,
        }
    }

    pub(super) fn decode(message: &[u8]) -> Result<Entry> {
        KvRef::decode(message).map(Entry::from_kv).ok_or_else(|| damaged("rev", "record of a pair").into())
    }

    /// Returns the key.
    #[inline]
    pub fn key(&self) -> &[u8] {
        &self.key_and_value[..self.key_bytes]
    }

    /// Returns the value.
    #[inline]
    pub fn value(&self) -> &[u8] {
        &self.key_and_value[self.key_bytes..]
    }

    /// Returns the revision that created the key, after its last deletion.
    pub fn create_revision(&self) -> i64 {
        self.create_revision
    }

    /// Returns the revision that wrote this value.
    pub fn mod_revision(&self) -> i64 {
        self.mod_revision
    }

    /// Returns how often the key was written since its creation, starting at 1.
    pub fn version(&self) -> i64 {
        self.version
    }
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [key, value] = [self.key(), self.value()].map(<[u8]>::escape_ascii);
        write!(f, "\"{key}\" = \"{value}\" at revision {}", self.mod_revision)
    }
}

/// A put or a deletion, as a watcher or a key's history reports it.
///
/// ```
/// # let dir = tempfile::tempdir()?;
/// # let db = cairn_mvcc::Database::open(&dir)?;
/// db.put("color", "red")?;
/// db.delete("color")?;
///
/// let deletion = db.history("color")?.next().expect("it has two changes")?;
/// assert_eq!((deletion.revision(), deletion.value()), (3, None));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct KeyChange(Entry);

impl KeyChange {
    pub(super) fn decode(message: &[u8]) -> Result<KeyChange> {
        Entry::decode(message).map(KeyChange)
    }

    /// Returns the key.
    pub fn key(&self) -> &[u8] {
        self.0.key()
    }

    /// Returns the revision of the change.
    pub fn revision(&self) -> i64 {
        self.0.mod_revision
    }

    /// Returns the new value, or `None` for a deletion.
    pub fn value(&self) -> Option<&[u8]> {
        self.entry().map(Entry::value)
    }

    /// Returns the new entry, or `None` for a deletion.
    pub fn entry(&self) -> Option<&Entry> {
        // A tombstone has no version.
        (self.0.version > 0).then_some(&self.0)
    }
}

impl fmt::Debug for KeyChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.entry() {
            Some(entry) => entry.fmt(f),
            None => write!(f, "\"{}\" deleted at revision {}", self.key().escape_ascii(), self.revision()),
        }
    }
}
