// SPDX-License-Identifier: Apache-2.0
//! Saves what a corrupt WAL still has, for a store that holds everything up to some index.
//!
//! Owns      the search for whole batches after corrupt ones, and the decision which entries still count.
//! Holds     1. an entry counts only if everything between the store's end and it was found. After a gap, entries
//!              count again only if they restart at or below the store's end, because the lost ones may have voided
//!              the rest;
//!           2. the term and the vote are the newest that can be read anywhere, so that a member never votes twice;
//!           3. every place that cannot be read is reported.
//! Never     changes a file, and never claims that nothing was lost if that cannot be known.

use std::path::{Path, PathBuf};

use super::batch::{self, HardState, LogBase};
use super::end::EndMarker;
use super::inspect::{LogRecord, batch_at};
use super::load::read_segment;
use super::part::LogPart;
use super::repair::repair_segment;
use super::segment::{BLOCK, BLOCK_BYTES, SegmentHeader, seq_of};
use crate::error::{Corruption, Error, Result};
use crate::io::{OpenHow, Vfs};
use crate::schema::InstallId;

/// The result of reading a corrupt WAL.
#[derive(Clone, Debug)]
pub struct Salvage {
    /// The entries that count. Its member id is 0 if no segment names the owner of the WAL.
    pub part: LogPart,
    /// The places that cannot be read, oldest first.
    pub damage: Vec<Corruption>,
    /// The largest index that any readable record mentions, whether its entry counts or not.
    pub known_index: u64,
    /// Everything up to the end of the WAL was read, except for corruption before the store's end.
    pub complete: bool,
}

struct BatchSearch {
    salvage: Salvage,
    /// Number and checksum of the batch before; `None` at the start and after a gap.
    chain: Option<(u64, u32)>,
    /// The install id of the WAL's entries, from its newest carry or base.
    install: Option<InstallId>,
    /// No entry came since the last gap.
    fresh: bool,
    /// The present entries come after a gap that nothing closes.
    beyond: bool,
    /// The newest segment is shorter than its header says.
    cut: Option<Corruption>,
}

/// Reads the whole batches of the WAL in `dir`, for the store that ends at `base`.
///
/// # Errors
/// [`Error::Format`] for the WAL of a newer build; a directory or file that cannot be read at all.
pub fn salvage(vfs: &dyn Vfs, dir: &Path, base: LogBase) -> Result<Salvage> {
    salvage_with_install(vfs, dir, base).map(|(salvage, _)| salvage)
}

/// Does the same as [`salvage`], and also returns the install id of the WAL, if that can be read.
///
/// # Errors
/// As [`salvage`].
pub fn salvage_with_install(
    vfs: &dyn Vfs,
    dir: &Path,
    base: LogBase,
) -> Result<(Salvage, Option<InstallId>)> {
    let listed = vfs.list(dir).map_err(|e| Error::io("list", dir, None, e))?;
    let marker = EndMarker::read(vfs, &listed);
    let mut segments: Vec<(u64, PathBuf)> =
        listed.into_iter().filter_map(|path| Some((seq_of(&path)?, path))).collect();
    segments.sort_unstable();
    let part = LogPart { member_id: 0, base, hard_state: HardState::default(), entries: Vec::new() };
    let mut search = BatchSearch {
        salvage: Salvage { part, damage: Vec::new(), known_index: 0, complete: false },
        chain: None,
        install: None,
        fresh: true,
        beyond: false,
        cut: None,
    };
    let newest = segments.last().map(|(seq, _)| *seq);
    let mut before = None;
    for (seq, path) in &segments {
        if before.is_some_and(|before| before + 1 != *seq) {
            search.gap(Corruption::new(path, "a segment before this one is missing").at(0));
        }
        before = Some(*seq);
        let file = vfs.open(path, OpenHow::Read).map_err(|e| Error::io("open", path, None, e))?;
        let size = file.size().map_err(|e| Error::io("measure", path, None, e))?;
        let mut bytes = Vec::new();
        read_segment(path, &*file, size, &mut bytes)?;
        repair_segment(&mut bytes, None);
        search.segment(path, &bytes, Some(*seq) == newest)?;
    }
    if let (Some(marker), Some((last_no, _)), Some((_, newest))) = (marker, search.chain, segments.last())
        && let Some(loss) = marker.loss(search.salvage.part.member_id, last_no, newest)
    {
        search.gap(loss.damage);
        search.salvage.known_index = search.salvage.known_index.max(loss.last_index);
    }
    if let Some(cut) = search.cut.take() {
        search.gap(cut);
    }
    let BatchSearch { mut salvage, install, fresh, beyond, .. } = search;
    let gap_closed = salvage.damage.is_empty() || (!fresh && !beyond);
    salvage.complete = gap_closed && salvage.known_index >= base.index;
    salvage.complete &= salvage.known_index <= salvage.part.last_index();
    if install.is_some_and(|install| install != base.install) {
        salvage.part.entries.clear();
    }
    if segments.is_empty() {
        salvage.damage.push(Corruption::new(dir, "there is no log segment"));
    }
    Ok((salvage, install))
}

impl BatchSearch {
    /// Records that something is missing at this place.
    fn gap(&mut self, damage: Corruption) {
        self.salvage.damage.push(damage);
        self.chain = None;
        self.fresh = true;
    }

    fn segment(&mut self, path: &Path, bytes: &[u8], newest: bool) -> Result<()> {
        let salt = match SegmentHeader::decode(path, bytes) {
            Ok(header) => {
                self.salvage.part.member_id = header.member_id;
                if newest && (bytes.len() as u64) < header.file_bytes {
                    let what = "the newest segment was cut, or the one after it is missing";
                    self.cut = Some(Corruption::new(path, what).at(bytes.len() as u64));
                }
                header.salt
            }
            Err(Error::Corrupt(damage)) => {
                self.gap(*damage);
                return Ok(());
            }
            Err(other) => return Err(other),
        };
        let mut offset = BLOCK;
        while (offset as usize) < bytes.len() {
            let found = match batch_at(path, bytes, salt, offset) {
                Ok(found) => found,
                Err(Error::Corrupt(_)) => None,
                Err(other) => return Err(other),
            };
            let header = batch::decode_header(&bytes[offset as usize..], salt, offset);
            let Some(((batch, next), header)) = found.zip(header) else {
                let Some(next) = self.next_batch(bytes, salt, offset, newest) else { break };
                self.gap(Corruption::new(path, "a batch that others follow cannot be read").at(offset));
                offset = next;
                continue;
            };
            let no = header.batch_no;
            let chain = header.chain;
            if self.chain.is_some_and(|before| before != (no.wrapping_sub(1), chain)) {
                if offset > BLOCK {
                    // This batch is from an earlier use of the file. The log ended before it.
                    break;
                }
                self.gap(
                    Corruption::new(path, "the end of the segment before this one cannot be read").at(offset),
                );
            }
            self.chain = Some((no, header.crc));
            batch.records.iter().for_each(|record| self.record(record));
            offset = next;
        }
        Ok(())
    }

    /// Returns the offset of the next batch after `offset` that belongs to this use of the segment. In the newest
    /// segment, a later batch must also prove that the unreadable one was durable. Otherwise an ordinary crash left
    /// these bytes.
    fn next_batch(&self, bytes: &[u8], salt: u64, offset: u64, newest: bool) -> Option<u64> {
        let lost_no = self.chain.map(|(no, _)| no.wrapping_add(1));
        let offsets = (offset + BLOCK..bytes.len() as u64).step_by(BLOCK_BYTES);
        let mut later = offsets.filter_map(|at| {
            let header = batch::decode_header(&bytes[at as usize..], salt, at)?;
            Some((at, header))
        });
        let (first, header) = later.next()?;
        let proves = |durable_no: u64| lost_no.is_none_or(|lost| durable_no >= lost);
        let proven =
            !newest || proves(header.durable_no) || later.any(|(_, header)| proves(header.durable_no));
        (proven && lost_no.is_none_or(|lost| header.batch_no > lost)).then_some(first)
    }

    fn record(&mut self, record: &LogRecord) {
        match record {
            LogRecord::Entry(entry) => {
                let part = &mut self.salvage.part;
                self.salvage.known_index = self.salvage.known_index.max(entry.index);
                if self.fresh {
                    self.fresh = false;
                    self.beyond = entry.index > part.base.index + 1;
                    if !self.beyond {
                        part.entries.clear();
                    }
                }
                if !self.beyond {
                    part.push(entry);
                }
            }
            LogRecord::HardState(state) => self.hard_state(*state),
            LogRecord::Base(base) => {
                self.install = Some(base.install);
                self.salvage.part.entries.clear();
                self.fresh = true;
                self.beyond = false;
            }
            LogRecord::Carry(carry) => {
                self.install = Some(carry.base.install);
                self.salvage.known_index = self.salvage.known_index.max(carry.last_index);
                self.hard_state(carry.hard_state);
            }
        }
    }

    fn hard_state(&mut self, state: HardState) {
        let known = &mut self.salvage.part.hard_state;
        if state.term >= known.term {
            *known = HardState { commit: known.commit.max(state.commit), ..state };
        }
        self.salvage.known_index = self.salvage.known_index.max(state.commit);
    }
}
