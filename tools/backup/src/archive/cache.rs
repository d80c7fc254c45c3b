// SPDX-License-Identifier: Apache-2.0
//! Keeps objects that a restore reads twice, so that they cross a slow link once.
//!
//! Owns      a temporary file without a name.
//! Holds     1. it has at most [`CACHE_BYTES_MAX`];
//!           2. the objects stay as they came, so encrypted ones stay encrypted.
//! Never     fails a restore: what it cannot keep is fetched again.

use super::name::ObjectId;
use bytes::Bytes;
use std::{collections::BTreeMap, fs::File, os::unix::fs::FileExt as _};

const CACHE_BYTES_MAX: u64 = 512 << 20;

#[derive(Default)]
pub(crate) struct ObjectCache {
    /// `None` if nothing is kept.
    file: Option<File>,
    file_bytes: u64,
    /// The offset and the length of each object.
    places: BTreeMap<ObjectId, (u64, usize)>,
}

impl ObjectCache {
    pub(crate) fn in_temporary_file() -> ObjectCache {
        ObjectCache { file: tempfile::tempfile().ok(), ..ObjectCache::default() }
    }

    pub(super) fn get(&self, id: ObjectId) -> Option<Bytes> {
        let (offset, length) = *self.places.get(&id)?;
        let mut object = vec![0; length];
        self.file.as_ref()?.read_exact_at(&mut object, offset).ok()?;
        Some(object.into())
    }

    pub(super) fn insert(&mut self, id: ObjectId, object: &[u8]) {
        let Some(file) = &self.file else { return };
        let end = self.file_bytes + object.len() as u64;
        if end > CACHE_BYTES_MAX || self.places.contains_key(&id) {
            return;
        }
        if file.write_all_at(object, self.file_bytes).is_err() {
            // The restored store may need the same disk.
            *self = ObjectCache::default();
            return;
        }
        self.places.insert(id, (self.file_bytes, object.len()));
        self.file_bytes = end;
    }
}
