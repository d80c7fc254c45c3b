// SPDX-License-Identifier: Apache-2.0
//! Lookups in an append tree whose file has no map. The first reads a whole leaf, and later ones read only their value.
//!
//! Owns      the directories of those leaves, with a checksum for each value.
//! Holds     1. a checksum comes from verified pages, and a value that is read alone must match it. A running member
//!              may have reused the page meanwhile;
//!           2. whatever goes wrong, the lookup opens the leaf, which names the cause;
//!           3. once the memory is used up, further leaves get no directory. A leaf without one goes through the file's
//!              cache of nodes.
//! Never     keeps a value.

use std::collections::HashMap;

use parking_lot::Mutex;

use super::TreeContext;
use super::directory::LeafDirectory;
use super::extent::read_blob;
use super::read::{LeafPath, Node, find_leaf};
use crate::error::Result;
use crate::format::blob::BlobRef;
use crate::format::node::ValueCell;
use crate::page::{Lent, NodePtr, PageBuf, PageId, TreeRoot};
use crate::schema::AppendKey;
use crate::treefile::{CallSource, TreeFile};

/// The leaves of one checkpoint that lookups have read.
pub(crate) struct KnownLeaves(Mutex<LeafTable>);

struct LeafTable {
    /// `None` if a leaf cannot have a directory.
    leaves: HashMap<PageId, Option<KnownLeaf>>,
    free_bytes: usize,
}

struct KnownLeaf {
    directory: LeafDirectory,
    checksums: Box<[u32]>,
    /// The indexes of the entries that hold the reference to a blob, in order.
    blobs: Box<[usize]>,
}

impl KnownLeaves {
    pub(crate) fn new(bytes_max: usize) -> KnownLeaves {
        KnownLeaves(Mutex::new(LeafTable { leaves: HashMap::new(), free_bytes: bytes_max }))
    }

    /// Does the same as [`lookup`](super::lookup).
    pub(crate) fn lookup(
        &self,
        src: &CallSource<'_>,
        ctx: &TreeContext,
        root: &TreeRoot,
        key: &AppendKey,
    ) -> Result<Option<Lent<'static>>> {
        let Some(LeafPath { ptr, parent_birth, guess }) = find_leaf::<PageBuf, _>(src, ctx, root, key)?
        else {
            return Ok(None);
        };
        // What is needed only once bypasses the cache of nodes, where it would push the branches out.
        let uncached = src.file_source();
        let LeafTable { leaves, free_bytes } = &mut *self.0.lock();
        let known = match leaves.get(&ptr.page) {
            Some(known) => known.as_ref(),
            None if *free_bytes == 0 => None,
            None => {
                let leaf = Node::open(uncached, ctx, &ptr, 0, parent_birth)?;
                let known = KnownLeaf::of(src, ctx, &leaf);
                *free_bytes = free_bytes.saturating_sub(memory_bytes(known.as_ref()));
                leaves.insert(ptr.page, known);
                return leaf.into_value_of(uncached, ctx, key, guess);
            }
        };
        match known.and_then(|leaf| leaf.read(uncached.file(), &ptr, key)) {
            Some(StoredValue::Inline(value)) => Ok(Some(Lent::Held(value.into()))),
            Some(StoredValue::Blob(blob)) => {
                Ok(Some(Lent::Held(read_blob(uncached, ctx, &blob, ptr.birth)?)))
            }
            None => Node::open(src, ctx, &ptr, 0, parent_birth)?.into_value_of(uncached, ctx, key, guess),
        }
    }
}

/// Returns what a leaf takes in the table, which may be half empty.
fn memory_bytes(leaf: Option<&KnownLeaf>) -> usize {
    let entry_bytes = size_of::<u64>() + size_of::<u32>();
    let arrays_bytes = leaf.map_or(0, |leaf| leaf.checksums.len() * entry_bytes + size_of_val(&*leaf.blobs));
    2 * size_of::<(PageId, KnownLeaf)>() + arrays_bytes
}

enum StoredValue {
    Inline(Vec<u8>),
    Blob(BlobRef),
}

impl KnownLeaf {
    /// Returns `None` if any page of the leaf is damaged, or if its keys lie too far apart for a directory.
    fn of(src: &CallSource<'_>, ctx: &TreeContext, leaf: &Node) -> Option<KnownLeaf> {
        let bytes = leaf.extent().bytes();
        let mut checksums = Vec::with_capacity(leaf.count());
        let mut blobs = Vec::new();
        for index in 0..leaf.count() {
            if let ValueCell::Blob(_) = leaf.value_cell(src, ctx, index).ok()? {
                blobs.push(index);
            }
            checksums.push(crc32fast::hash(&bytes[leaf.layout().value_span(bytes, index).ok()?]));
        }
        Some(KnownLeaf {
            directory: LeafDirectory::of(leaf)?,
            checksums: checksums.into(),
            blobs: blobs.into(),
        })
    }

    /// Returns `None` unless the file still has the bytes that were verified.
    fn read(&self, file: &TreeFile, ptr: &NodePtr, key: &AppendKey) -> Option<StoredValue> {
        let (index, place) = self.directory.find(u128::from_be_bytes(*key))?;
        let mut bytes = vec![0; place.len()];
        file.read_bytes(ptr.page.byte_offset() + place.start as u64, &mut bytes).ok()?;
        if crc32fast::hash(&bytes) != self.checksums[index] {
            return None;
        }
        if self.blobs.binary_search(&index).is_err() {
            return Some(StoredValue::Inline(bytes));
        }
        Some(StoredValue::Blob(BlobRef::decode(bytes.as_slice().try_into().ok()?)))
    }
}
