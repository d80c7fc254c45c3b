// SPDX-License-Identifier: Apache-2.0
//! A private copy of a checkpoint, made beside a writer that does not wait for it.
//!
//! A writer reuses the pages of a checkpoint three checkpoints later, which may be sooner than a reader can finish.
//! But a newer checkpoint shares most of its subtrees with an older one. So each round copies only what the rounds
//! before it lack, and the rounds get shorter until one is fast enough.
//!
//! Owns      the file of the copy, in which each extent has the same place as in the store.
//! Holds     1. a round writes over an older extent only if the writer has reused its pages. No later checkpoint
//!              reaches that extent;
//!           2. memory is eight bytes for each page of the file.
//! Never     syncs: the copy ends with its process.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{PageOrigin, Store, checkpoint};
use crate::error::{Error, Result};
use crate::io::VFile;
use crate::page::{PAGE_BYTES, PageId};
use crate::schema::InstallId;
use crate::tree::copy::{CopySink, SubtreeId, copy_missing};
use crate::treefile::TreeFile;

/// A private copy of a checkpoint that is being made.
#[derive(Debug)]
pub struct CheckpointCopy {
    file: Arc<dyn VFile>,
    path: PathBuf,
    /// The uuid and the install id of the store that the earlier rounds read.
    source: Option<(u64, InstallId)>,
    /// For each page, the tag of the complete subtree that begins there, or 0.
    complete: Vec<u64>,
}

impl CheckpointCopy {
    /// Begins a copy in the empty `file`. Errors call it `path`.
    pub fn new(file: Arc<dyn VFile>, path: &Path) -> CheckpointCopy {
        CheckpointCopy { file, path: path.to_path_buf(), source: None, complete: Vec::new() }
    }

    /// Copies what is missing of `store`, and calls `progress` with the bytes of each extent. Returns the same
    /// checkpoint, read from the copy. No writer overtakes it, and it is valid until the next call.
    ///
    /// # Errors
    /// [`Error::Overtaken`] if pages were reused: call again with a newer checkpoint. [`Error::Corrupt`]; a failed
    /// read or write.
    pub fn catch_up(&mut self, store: Store, progress: &mut dyn FnMut(u64)) -> Result<Store> {
        let source = Some((store.superblock.uuid, store.superblock.install));
        if self.source != source {
            self.source = source;
            self.complete.clear();
        }
        self.complete.resize(self.complete.len().max(store.pages as usize), 0);
        // The writer replaces the space map sooner than the trees, so it is read first.
        let used_runs = match store.used_runs() {
            Ok(None) if store.is_overtaken()? => Err(Error::Overtaken { file: store.path().to_path_buf() }),
            read => read,
        };
        let mut round = CopyRound { copy: self, store: &store, progress };
        let mut complete = true;
        for (tree_index, root) in store.checkpoint.roots.iter().enumerate() {
            complete &=
                copy_missing(store.checkpoint.source(), store.checkpoint.ctx(tree_index), root, &mut round)?;
        }
        if !complete {
            return Err(Error::Overtaken { file: store.path().to_path_buf() });
        }
        let origin = PageOrigin::Copy { used_runs: used_runs? };
        let file = Arc::new(TreeFile::new(Arc::clone(&self.file), store.path()));
        let uuid = store.superblock.uuid;
        let checkpoint = checkpoint(&store.options, &store.trees, &file, uuid, store.pages, &store.slot)?;
        Ok(Store { file, checkpoint, origin, ..store })
    }
}

struct CopyRound<'r> {
    copy: &'r mut CheckpointCopy,
    store: &'r Store,
    progress: &'r mut dyn FnMut(u64),
}

/// Distinguishes a subtree from the others that began at its page. It is never 0.
fn tag(subtree: SubtreeId) -> u64 {
    1 << 63 | subtree.birth << 32 | u64::from(subtree.crc)
}

impl CopySink for CopyRound<'_> {
    fn contains(&self, subtree: SubtreeId) -> bool {
        self.copy.complete.get(subtree.page.get() as usize) == Some(&tag(subtree))
    }

    fn write(&mut self, page: PageId, bytes: &[u8]) -> Result<()> {
        let CheckpointCopy { file, path, complete, .. } = &mut *self.copy;
        complete.iter_mut().skip(page.get() as usize).take(bytes.len() / PAGE_BYTES).for_each(|tag| *tag = 0);
        (self.progress)(bytes.len() as u64);
        file.write_all_at(bytes, page.byte_offset()).map_err(|e| Error::io("write a copy in", path, None, e))
    }

    fn mark_complete(&mut self, subtree: SubtreeId) {
        if let Some(known) = self.copy.complete.get_mut(subtree.page.get() as usize) {
            *known = tag(subtree);
        }
    }

    fn tolerate(&mut self, error: Error) -> Result<()> {
        match self.store.classify_error(error) {
            Error::Overtaken { .. } => Ok(()),
            other => Err(other),
        }
    }
}
