// SPDX-License-Identifier: Apache-2.0
//! Reads a corrupt store of a member that does not run.
//!
//! Owns      the open of a checkpoint whose roots may be corrupt, and the search for leaves by the space map.
//! Holds     that search takes only pages that the checkpoint uses, so it revives nothing that was replaced.
//! Never     writes, or knows what the entries mean.

use std::path::PathBuf;
use std::sync::Arc;

use super::{HiddenKeys, SlotChoice, Store};
use crate::error::Result;
use crate::format::crc;
use crate::format::header::{HeaderKind, PageHeader};
use crate::io::Vfs;
use crate::page::{NodePtr, PageId};
use crate::recover::read_page;
use crate::schema::{Schema, TreeDef};
use crate::tree::salvage::{StoredPart, TreeSalvage, key_after, unless_damaged};

/// A part of a corrupt tree.
pub enum TreePart<'s> {
    /// A key and its plain value.
    Entry(&'s [u8], &'s [u8]),
    Hidden(HiddenKeys),
}

impl Store {
    /// Opens the newest checkpoint that has a whole commit slot, even if its roots are corrupt.
    ///
    /// # Errors
    /// As [`Store::open`].
    pub fn open_damaged(vfs: &Arc<dyn Vfs>, path: PathBuf, schema: Schema) -> Result<Store> {
        Store::open_by(vfs, path, schema, SlotChoice::Newest)
    }

    /// Calls `each` for the readable entries and the unreadable ranges among `keys`, in order.
    ///
    /// # Errors
    /// Those of `each`.
    pub fn salvage(
        &self,
        tree: &TreeDef,
        keys: &HiddenKeys,
        each: &mut dyn FnMut(TreePart<'_>) -> Result<()>,
    ) -> Result<()> {
        let checkpoint = &self.checkpoint;
        let tree_index = self.trees.index_of(tree);
        let mut buffer = Vec::new();
        let hidden = |low: &[u8], high| TreePart::Hidden(HiddenKeys { low: low.to_vec(), high });
        let mut decode = |found: StoredPart<'_>| match found {
            StoredPart::Hidden((low, high)) => each(hidden(low, high.map(<[u8]>::to_vec))),
            StoredPart::Entry(key, stored) => {
                match unless_damaged(checkpoint.plain(tree_index, key, stored, &mut buffer))? {
                    Some(value) => each(TreePart::Entry(key, value)),
                    None => each(hidden(key, Some(key_after(key)))),
                }
            }
        };
        let mut walk = TreeSalvage {
            src: checkpoint.source(),
            ctx: checkpoint.ctx(tree_index),
            wanted: (&keys.low, keys.high.as_deref()),
            all_leaves: &|| self.leaves_of(tree),
            each: &mut decode,
        };
        walk.walk(&checkpoint.roots[tree_index])
    }

    /// Returns true if each dictionary has a copy that can be read.
    pub fn has_all_dictionaries(&self) -> bool {
        let source = self.checkpoint.dictionary_source();
        self.checkpoint
            .dictionaries()
            .is_ok_and(|all| all.iter().all(|dictionary| dictionary.content(source).is_ok()))
    }
}

impl Store {
    fn leaves_of(&self, tree: &TreeDef) -> Result<Vec<NodePtr>> {
        let mut leaves = Vec::new();
        for (start, pages) in unless_damaged(self.used_runs())?.flatten().unwrap_or_default() {
            let mut at = start;
            while at < start + pages {
                let Some(PageHeader { kind, tree: id, page, npages, crc, birth, .. }) = self.header_at(at)
                else {
                    at += 1;
                    continue;
                };
                if kind == HeaderKind::Leaf && id == tree.id {
                    leaves.push(NodePtr { page, npages, crc, birth, weight: 0 });
                }
                at += u64::from(npages);
            }
        }
        Ok(leaves)
    }

    /// Returns the header of the extent that begins at this page, if its own checksum confirms it.
    fn header_at(&self, at: u64) -> Option<PageHeader> {
        let page = read_page(&self.file, PageId::new(at)).ok()?;
        let header = PageHeader::decode(&page).ok()?;
        let salt = crc::salt(self.superblock.uuid, PageId::new(at), header.birth);
        (crc::header_page(salt, &page) == header.crc).then_some(header)
    }
}
