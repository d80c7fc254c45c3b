// SPDX-License-Identifier: Apache-2.0
//! Checks a checkpoint: compares the parts of the tree file with each other.
//!
//! Owns      the walk over all trees, the comparison with the space map, and the rule for corruption in the ring of
//!           slots.
//! Holds     1. the walk continues after corruption, so that all of it is found;
//!           2. a slot that a crash left unfinished is not corruption, because the next start wipes it;
//!           3. if a node cannot be walked, its children's pages are unknown. Then a used page that no tree reaches
//!              proves nothing, and is not reported.
//! Never     repairs.

use super::{PageOrigin, RingPosition, Store};
use crate::error::{Corruption, Error, Result};
use crate::format::slot::{self, CommitSlot, SLOTS};
use crate::format::superblock::SUPERBLOCKS;
use crate::page::PageId;
use crate::recover::previous;
use crate::schema::TreeDef;
use crate::space;
use crate::tree::{self, Extent, SoundExtents, TreeStats};

/// At most this many findings are kept. All are counted.
const FINDINGS_MAX: usize = 1000;

/// The keys that corruption hides: from `low` up to `high`, or to the end of the tree.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HiddenKeys {
    pub low: Vec<u8>,
    pub high: Option<Vec<u8>>,
}

/// The corruption that a check found.
#[derive(Debug, Default)]
pub struct Findings {
    /// The corruption in the order in which it was found, each with the keys that it hides, if any.
    pub damage: Vec<(Error, Option<HiddenKeys>)>,
    /// The number of all findings, including those not kept.
    pub count: u64,
    /// If it is set, a check records what it finds sound, and skips what the checks of other checkpoints have recorded.
    pub sound_extents: Option<SoundExtents>,
}

impl Findings {
    /// Adds a finding.
    pub fn add(&mut self, error: Error, keys: Option<HiddenKeys>) {
        self.count += 1;
        if self.damage.len() < FINDINGS_MAX {
            self.damage.push((error, keys));
        }
    }
}

impl Store {
    /// Checks the superblocks and the ring of slots.
    pub fn check_head(&self, findings: &mut Findings) {
        if let Some(twin) = self.broken_twin() {
            let damage = Corruption::new(self.path(), "one of the two superblocks; the next start heals it");
            findings.add(damage.page(twin.get()).into(), None);
        }
        if let Some((page, _)) = self.file.replaced_page.get() {
            let damage =
                Corruption::new(self.path(), "one of the two lists of dictionaries; the next start heals it");
            findings.add(damage.page(page.get()).into(), None);
        }
        if let Some(refused) = self.refused() {
            findings.add(refused.clone().into(), None);
        }
        // The slot after the chosen one is written without a sync, so a crash may leave any bytes there.
        let unfinished = slot::position(self.slot().seq + 1);
        for (page, position) in self.ring() {
            if position == RingPosition::Broken && page != unfinished {
                let damage = Corruption::new(self.path(), "a commit slot that had been durable");
                findings.add(damage.page(page.get()).into(), None);
            }
        }
    }

    /// Walks one tree and checks all of it. Calls `each` for every whole extent.
    ///
    /// # Errors
    /// The errors of `each`. [`Error::Overtaken`] if the writer may have reused a page that looks corrupt.
    pub fn check_tree(
        &self,
        tree: &TreeDef,
        findings: &mut Findings,
        each: &mut dyn FnMut(&Extent) -> Result<()>,
    ) -> Result<TreeStats> {
        let tree_index = self.trees.index_of(tree);
        let ctx = self.checkpoint.ctx(tree_index);
        let root = &self.checkpoint.roots[tree_index];
        let mut visitor = CheckVisitor { store: self, tree, findings, each };
        tree::survey(self.checkpoint.source(), ctx, root, &mut visitor)
    }

    /// Returns the runs of pages that this checkpoint's space map marks as used, or `None` if the slot does not
    /// confirm the map.
    ///
    /// # Errors
    /// If the map cannot be read.
    pub fn used_runs(&self) -> Result<Option<Vec<(u64, u64)>>> {
        if let PageOrigin::Copy { used_runs } = &self.origin {
            return Ok(used_runs.clone());
        }
        let read = |page: PageId, out: &mut [u8]| self.file.read(page, out);
        let uuid = self.superblock().uuid;
        let slot = previous(self.slot());
        let loaded = space::load(uuid, slot, [None, None], self.file_pages(), read, || Ok(Vec::new()));
        let loaded = loaded.map_err(|error| self.classify_error(error))?;
        Ok((!loaded.rebuilt).then(|| loaded.space.used_runs()))
    }

    /// Compares the space map with `extents`, the start and length of every extent that the trees use, in any order.
    /// `whole` is false if some extents are missing. Returns the number of pages in the extents.
    ///
    /// # Errors
    /// [`Error::Overtaken`], or an I/O error if the map cannot be read.
    pub fn check_space(
        &self,
        mut extents: Vec<(u64, u64)>,
        whole: bool,
        findings: &mut Findings,
    ) -> Result<u64> {
        let damage = |what: &str, page: u64| Corruption::new(self.path(), what).page(page);
        extents.sort_unstable();
        let mut reached: Vec<(u64, u64)> = Vec::new();
        for (start, n) in extents {
            match reached.last_mut() {
                Some((last, len)) if *last + *len > start => {
                    findings.add(damage("a page of two nodes", start).into(), None);
                    *len = (start + n).max(*last + *len) - *last;
                }
                Some((last, len)) if *last + *len == start => *len += n,
                _ => reached.push((start, n)),
            }
        }
        let pages = reached.iter().map(|(_, n)| n).sum();
        let Some(used) = self.used_runs()? else {
            let map = damage("the space map is not the one that the slot confirms", MAP_PAGE);
            let error = self.classify_error(map.into());
            if matches!(error, Error::Overtaken { .. }) {
                return Err(error);
            }
            findings.add(error, None);
            return Ok(pages);
        };
        for (start, n) in without(&reached, &used) {
            let damage = damage("pages of a node that the space map has as free", start);
            findings.add(damage.mismatch("used", format_args!("free, {n} pages")).into(), None);
        }
        if whole {
            for (start, n) in without(&used, &reached) {
                let damage = damage("pages that the space map has as used and no tree reaches", start);
                findings.add(damage.mismatch("free", format_args!("used, {n} pages")).into(), None);
            }
        }
        Ok(pages)
    }

    /// Returns the numbers of the older checkpoints that a start could still choose, newest first.
    pub fn seqs_before(&self) -> impl Iterator<Item = u64> {
        let slots = self.ring().filter_map(|(_, position)| match position {
            RingPosition::Whole(CommitSlot { seq, .. }) => Some(*seq),
            _ => None,
        });
        let mut seqs: Vec<u64> = slots.filter(|seq| *seq < self.slot().seq).collect();
        seqs.sort_unstable();
        // The oldest of the four does not count: the next checkpoint may already write over its pages.
        seqs.into_iter().rev().take(SLOTS as usize - 2)
    }
}

/// The first page of the first region's bitmaps.
const MAP_PAGE: u64 = SUPERBLOCKS + SLOTS;

struct CheckVisitor<'v> {
    store: &'v Store,
    tree: &'v TreeDef,
    findings: &'v mut Findings,
    each: &'v mut dyn FnMut(&Extent) -> Result<()>,
}

impl tree::Visitor for CheckVisitor<'_> {
    fn extent(&mut self, extent: &Extent) -> Result<()> {
        (self.each)(extent)
    }

    fn damage(&mut self, error: Error, low: &[u8], high: Option<&[u8]>) -> Result<()> {
        let error = self.store.classify_error(error);
        let error = match error {
            Error::Corrupt(mut damage) => {
                damage.tree = Some(self.tree.name.to_owned());
                Error::Corrupt(damage)
            }
            // A page that the disk cannot read is as lost as one with wrong bytes.
            Error::Io(_) => error,
            other => return Err(other),
        };
        let keys = HiddenKeys { low: low.to_vec(), high: high.map(<[u8]>::to_vec) };
        self.findings.add(error, Some(keys));
        Ok(())
    }

    fn sound_extents(&mut self) -> Option<&mut SoundExtents> {
        self.findings.sound_extents.as_mut()
    }
}

/// Returns the parts of the runs `of` that are in none of `others`. Both must be in order.
fn without(of: &[(u64, u64)], others: &[(u64, u64)]) -> Vec<(u64, u64)> {
    let mut left = Vec::new();
    let mut others = others.iter().copied().peekable();
    for (start, n) in of {
        let mut at = *start;
        let end = start + n;
        while at < end {
            while others.next_if(|(other, len)| other + len <= at).is_some() {}
            match others.peek() {
                Some((other, len)) if *other <= at => at = (other + len).min(end),
                next => {
                    let upto = next.map_or(end, |(other, _)| (*other).min(end));
                    left.push((at, upto - at));
                    at = upto;
                }
            }
        }
    }
    left
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_left_of_runs_without_others() {
        let of = [(10, 10), (30, 5), (40, 10)];
        for (others, left) in [
            (vec![], vec![(10, 10), (30, 5), (40, 10)]),
            (vec![(0, 100)], vec![]),
            (vec![(0, 12), (15, 2), (34, 8), (49, 50)], vec![(12, 3), (17, 3), (30, 4), (42, 7)]),
            (vec![(20, 10), (35, 5)], vec![(10, 10), (30, 5), (40, 10)]),
        ] {
            assert_eq!(without(&of, &others), left, "{others:?}");
        }
    }
}
