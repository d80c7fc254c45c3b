// SPDX-License-Identifier: Apache-2.0
//! Describes a WAL that may have a gap, and fills the gap from the WALs of other members.
//!
//! Owns      the walk from the proven end of a WAL back to a checkpoint.
//! Holds     Raft's log matching: an index and a term name one entry and all entries before it, on every member. So the
//!           walk takes each entry by both, with the term of the one before it. An entry that a lost batch has replaced
//!           is never reached, even in the member's own WAL.
//! Never     changes a file, or proves that the WALs are of one cluster.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::Path;

use super::batch::{Entry, LogBase, SegmentCarry};
use super::end::{EndMarker, LostEnd};
use super::inspect::SegmentReader;
use super::part::LogPart;
use super::recover::EntryVisitor;
use crate::error::{Corruption, Result};
use crate::io::Vfs;

/// What a WAL proves, although it may lack entries.
#[derive(Clone, Debug)]
pub struct LogSurvey {
    pub member_id: u64,
    /// The term, the vote, and the last index and term.
    pub end: SegmentCarry,
    /// All entries from this index on can be read.
    pub first_index: u64,
    /// The first known index of each term, with that term. They begin at the index before `first_index`.
    pub terms: Vec<(u64, u64)>,
    /// The corruption that has taken the entries before `first_index`.
    pub gap: Option<Corruption>,
    /// The WAL was longer than `end`, so it proves neither its vote nor all that it has acknowledged.
    pub lost_end: Option<LostEnd>,
}

impl LogSurvey {
    /// Reads the whole WAL in `dir`.
    ///
    /// # Errors
    /// [`Error::Corrupt`](crate::Error::Corrupt) if nothing proves where the WAL ended.
    pub fn read(vfs: &dyn Vfs, dir: &Path) -> Result<LogSurvey> {
        LogSurvey::read_with(vfs, dir, None)
    }

    /// Does the same for a member that wants to continue with this WAL.
    ///
    /// # Errors
    /// Also if the WAL has lost its end.
    pub fn read_own(vfs: &dyn Vfs, dir: &Path) -> Result<LogSurvey> {
        let survey = LogSurvey::read(vfs, dir)?;
        match &survey.lost_end {
            Some(lost) if lost.spans_election || !lost.is_in_copy => Err(lost.damage.clone().into()),
            _ => Ok(survey),
        }
    }

    /// Returns what the WAL in `dir` lacks, if it is a copy that lacks an entry or a vote of its original. Reads only
    /// the end marker of a WAL that is no copy.
    pub fn lost_end_of_copy(vfs: &dyn Vfs, dir: &Path) -> Option<LostEnd> {
        if !EndMarker::read(vfs, &vfs.list(dir).ok()?)?.is_copy {
            return None;
        }
        let survey = LogSurvey::read(vfs, dir).ok()?;
        survey.lost_end.filter(|lost| lost.spans_election || lost.last_index > survey.end.last_index)
    }

    fn read_with(vfs: &dyn Vfs, dir: &Path, visitor: Option<EntryVisitor<'_>>) -> Result<LogSurvey> {
        let mut reader = SegmentReader::start(vfs, dir)?;
        let (member_id, found) = reader.survey(dir, visitor)?;
        Ok(LogSurvey {
            member_id,
            end: found.carry,
            first_index: found.index.first(),
            terms: found.index.terms(),
            lost_end: reader.lost_end(member_id, &found),
            gap: found.gap,
        })
    }
}

/// The readable entries of several WALs of one cluster.
pub struct EntryPool {
    after: u64,
    /// By index and term, each with the term of the entry before it.
    entries: BTreeMap<(u64, u64), (Entry, u64)>,
    has_conflict: bool,
}

/// Why a WAL cannot be put together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    #[error("no WAL has a readable copy of entry {index} of term {term}")]
    Missing { index: u64, term: u64 },
    #[error("the WAL does not continue the checkpoint at entry {index} of term {term}")]
    Unrelated { index: u64, term: u64 },
}

impl EntryPool {
    /// Returns a pool that keeps the entries after this index.
    pub fn after(index: u64) -> EntryPool {
        EntryPool { after: index, entries: BTreeMap::new(), has_conflict: false }
    }

    /// Returns whether two WALs had different entries with the same index and term. They are of two clusters then.
    pub fn has_conflict(&self) -> bool {
        self.has_conflict
    }

    /// Adds the entries of the WAL in `dir`.
    ///
    /// # Errors
    /// As [`LogSurvey::read`]. The entries that were read before the error stay in the pool.
    pub fn add(&mut self, vfs: &dyn Vfs, dir: &Path) -> Result<LogSurvey> {
        let mut keep = |entry: Entry, term_before| {
            if entry.index > self.after {
                let known = self.entries.get(&(entry.index, entry.term));
                self.has_conflict |= known.is_some_and(|(known, _)| known.data != entry.data);
                self.entries.insert((entry.index, entry.term), (entry, term_before));
            }
        };
        LogSurvey::read_with(vfs, dir, Some(&mut keep))
    }

    /// Returns the readable entries after `index`, in order. Some may have been replaced, or never committed.
    pub fn entries_after(&self, index: u64) -> impl Iterator<Item = &Entry> {
        self.entries.range((index + 1, 0)..).map(|(_, (entry, _))| entry)
    }

    /// Returns the runs of indexes between `after` and `before` of which no WAL has any entry.
    pub fn missing_runs(&self, after: u64, before: u64) -> Vec<RangeInclusive<u64>> {
        let present = self.entries_after(after).map(|entry| entry.index).take_while(|index| *index < before);
        let mut runs = Vec::new();
        let mut next = after + 1;
        for index in present.chain([before]) {
            if index > next {
                runs.push(next..=index - 1);
            }
            next = index + 1;
        }
        runs
    }

    /// Returns the entries that `log` had after the checkpoint `base`, which may be another member's.
    ///
    /// # Errors
    /// See [`JoinError`].
    pub fn complete(&self, log: &LogSurvey, base: LogBase) -> Result<LogPart, JoinError> {
        let SegmentCarry { last_index: mut index, last_term: mut term, hard_state, .. } = log.end;
        let mut part = LogPart { member_id: log.member_id, base, hard_state, entries: Vec::new() };
        if (term, index) <= (base.term, base.index) {
            // The checkpoint has every entry of this log that was committed, or ever can be.
            return Ok(part);
        }
        while index > base.index {
            let (entry, term_before) =
                self.entries.get(&(index, term)).ok_or(JoinError::Missing { index, term })?;
            part.entries.push(entry.clone());
            index -= 1;
            term = *term_before;
        }
        if (index, term) != (base.index, base.term) {
            return Err(JoinError::Unrelated { index: base.index, term: base.term });
        }
        part.entries.reverse();
        Ok(part)
    }
}
