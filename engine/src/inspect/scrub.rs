// SPDX-License-Identifier: Apache-2.0
//! Scrubs from outside: reads from the disk what the newest checkpoint needs, one part at a time.
//!
//! Owns      the reading of the file's head and of parts of the trees, at one checkpoint.
//! Holds     1. reads bypass the page cache if the system can do that;
//!           2. a bad page is read again, up to three times, before it counts as corruption, and it is only corruption
//!              while the checkpoint still needs the page;
//!           3. if the writer overtakes a part, nothing is reported: the caller reads it again at a newer checkpoint.
//! Never     waits, or decides on the speed.

use super::{Findings, HiddenKeys, Store};
use crate::error::{Corruption, Error, Result};
use crate::format::slot::{self, CommitSlot};
use crate::format::superblock::{SUPERBLOCKS, Superblock};
use crate::page::{PAGE_BYTES, PageId};
use crate::recover::previous;
use crate::schema::{TreeDef, TreeKind};
use crate::space;
use crate::tree::{self, Extent, ScrubRange, ScrubResult};
use crate::treefile::{DirectSource, READS_MAX};

impl Store {
    /// Reads the superblocks, the newest slot and the space map from the disk. Returns the number of pages read.
    ///
    /// # Errors
    /// [`Error::Overtaken`].
    pub fn scrub_head(&self, findings: &mut Findings) -> Result<u64> {
        if let Some(refused) = self.refused() {
            findings.add(refused.clone().into(), None);
        }
        let mut pages = 0;
        for copy in (0..SUPERBLOCKS).map(PageId::new) {
            let is = |page: &[u8; PAGE_BYTES]| Superblock::decode(page) == Ok(self.superblock);
            self.scrub_page(copy, "superblock", is, findings)?;
        }
        let at = slot::position(self.slot.seq);
        let uuid = self.superblock.uuid;
        let is = |page: &[u8; PAGE_BYTES]| {
            CommitSlot::decode(page, uuid, at).is_some_and(|slot| slot.seq >= self.slot.seq)
        };
        self.scrub_page(at, "commit slot", is, findings)?;
        let mut tries = 1;
        loop {
            let read = |page: PageId, out: &mut [u8]| {
                pages += (out.len() / PAGE_BYTES) as u64;
                self.file.read_medium(page, out)
            };
            let map =
                space::load(uuid, previous(&self.slot), [None, None], self.pages, read, || Ok(Vec::new()));
            let error = match map {
                Ok(map) if !map.rebuilt => return Ok(pages + SUPERBLOCKS + 1),
                Ok(_) => Corruption::new(self.path(), "the space map is not the one that the slot confirms")
                    .page(space::map_page(0, 0).get())
                    .into(),
                Err(error) => error,
            };
            if tries == READS_MAX {
                return self.wrong(error, None, findings).map(|()| pages + SUPERBLOCKS + 1);
            }
            tries += 1;
        }
    }

    /// Reads a part of one tree from the disk, beginning at the key `from`. `began` is the checkpoint at which the
    /// pass began. Append trees skip pages written after it, because those are new.
    ///
    /// # Errors
    /// [`Error::Overtaken`]. Then nothing was reported, and the caller has to read the part again.
    pub fn scrub_tree(
        &self,
        tree: &TreeDef,
        from: &[u8],
        pages_max: u64,
        began: u64,
        findings: &mut Findings,
    ) -> Result<ScrubResult> {
        let tree_index = self.trees.index_of(tree);
        let newest = if tree.kind == TreeKind::Append { began } else { u64::MAX };
        let part = ScrubRange { from, pages_max, newest };
        let mut found = Findings::default();
        let mut visitor = ScrubReporter { store: self, tree: tree.name, findings: &mut found };
        let ctx = self.checkpoint.ctx(tree_index);
        let root = &self.checkpoint.roots[tree_index];
        let scrubbed = tree::scrub(&DirectSource::new(&self.file), ctx, root, part, &mut visitor)?;
        for (error, keys) in found.damage {
            findings.add(error, keys);
        }
        Ok(scrubbed)
    }

    /// Reads a page, and checks it with `is`.
    fn scrub_page(
        &self,
        at: PageId,
        what: &str,
        is: impl Fn(&[u8; PAGE_BYTES]) -> bool,
        findings: &mut Findings,
    ) -> Result<()> {
        self.file.check_page(at, what, is).map(drop).or_else(|error| self.wrong(error, None, findings))
    }

    /// Adds a finding, unless the writer has reused the page.
    fn wrong(&self, error: Error, keys: Option<HiddenKeys>, findings: &mut Findings) -> Result<()> {
        match self.classify_error(error) {
            overtaken @ Error::Overtaken { .. } => Err(overtaken),
            error => {
                findings.add(error, keys);
                Ok(())
            }
        }
    }
}

struct ScrubReporter<'r> {
    store: &'r Store,
    tree: &'static str,
    findings: &'r mut Findings,
}

impl tree::Visitor for ScrubReporter<'_> {
    fn extent(&mut self, _: &Extent) -> Result<()> {
        Ok(())
    }

    fn damage(&mut self, error: Error, low: &[u8], high: Option<&[u8]>) -> Result<()> {
        let error = error.in_tree(self.tree);
        let keys = HiddenKeys { low: low.to_vec(), high: high.map(<[u8]>::to_vec) };
        self.store.wrong(error, Some(keys), self.findings)
    }
}
