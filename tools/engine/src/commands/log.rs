// SPDX-License-Identifier: Apache-2.0
//! The summary of a log, for several commands.
//!
//! Owns      the check of a log against its store, and the log's figures.
//! Never     reads a record.

use std::path::Path;
use std::sync::Arc;

use cairn_engine::Error;
use cairn_engine::inspect::Store;
use cairn_engine::wal::{Evidence, LogLook, Tail};
use cairn_mvcc::SCHEMA;
use serde::Serialize;

use super::vfs;
use crate::bytes::{grouped, size};
use crate::output::Facts;
use crate::place::Place;

/// The figures of a log.
#[derive(Serialize, Debug)]
pub struct LogReport {
    pub dir: String,
    pub member_id: String,
    pub segments: u64,
    /// The size of all segment files.
    pub file_bytes: u64,
    /// The bytes in use: in each segment, up to the end of its last batch.
    pub used_bytes: u64,
    /// The size of spare and leftover files.
    pub other_bytes: u64,
    pub first_index: u64,
    pub last_index: u64,
    pub last_batch: u64,
    pub term: u64,
    pub vote: String,
    pub commit: u64,
    /// Entries that the newest checkpoint does not hold yet; `None` for a log alone.
    pub not_in_checkpoint: Option<u64>,
    /// True if the log belongs to an earlier store in this directory. Its entries then do not count.
    pub void: bool,
    pub tail: &'static str,
    /// Where the last batch is torn.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub torn_at: Option<TornAt>,
}

#[derive(Serialize, Debug)]
pub struct TornAt {
    pub file: String,
    pub offset: u64,
}

/// Reads the log, and checks it against the store's newest checkpoint, which it reads again on every attempt.
pub fn look(log: &Path, place: Option<&Place>) -> Result<LogReport, Error> {
    let (looked, applied) = look_at(log, place)?;
    Ok(report(log, &looked, applied))
}

/// Returns the whole log, and the applied index that it was checked against.
pub fn look_at(log: &Path, place: Option<&Place>) -> Result<(LogLook, Option<u64>), Error> {
    let vfs = place.map_or_else(vfs, |place| Arc::clone(&place.vfs));
    let mut applied = None;
    let looked = LogLook::open(&*vfs, log, || {
        let Some(place) = place else { return Ok(None) };
        let evidence = evidence(place)?;
        applied = Some(evidence.applied_index);
        Ok(Some(evidence))
    });
    Ok((looked?, applied))
}

/// Returns what the newest checkpoint proves about the log.
pub fn evidence(place: &Place) -> Result<Evidence, Error> {
    let store = Store::open(&place.vfs, &place.store, SCHEMA)?;
    let (meta, install) = (&store.slot().meta, store.superblock().install);
    Ok(Evidence { applied_index: meta.applied_index, applied_term: meta.applied_term, install })
}

fn report(dir: &Path, look: &LogLook, applied: Option<u64>) -> LogReport {
    let torn_at = match &look.tail {
        Tail::Clean => None,
        Tail::Torn { file, offset } => Some(TornAt { file: file.display().to_string(), offset: *offset }),
    };
    LogReport {
        dir: dir.display().to_string(),
        member_id: format!("{:x}", look.member_id),
        segments: look.segments.len() as u64,
        file_bytes: look.segments.iter().map(|segment| segment.file_bytes).sum(),
        used_bytes: look.segments.iter().map(|segment| segment.end).sum(),
        other_bytes: look.others.iter().map(|(_, bytes)| bytes).sum(),
        first_index: look.first_index,
        last_index: look.last_index,
        last_batch: look.last_batch,
        term: look.hard_state.term,
        vote: format!("{:x}", look.hard_state.vote),
        commit: look.hard_state.commit,
        not_in_checkpoint: applied.map(|applied| look.last_index.saturating_sub(applied)),
        void: look.void,
        tail: if torn_at.is_some() { "torn" } else { "clean" },
        torn_at,
    }
}

impl LogReport {
    pub fn facts(&self, facts: &mut Facts) {
        facts.add("log", &self.dir);
        facts.add("  member", &self.member_id);
        let used = format!("{}, {} used", size(self.file_bytes), size(self.used_bytes));
        facts.add("  segments", format!("{}: {used}; spare files {}", self.segments, size(self.other_bytes)));
        facts.add("  entries", self.entries());
        facts.add("  hard state", format!("term {}, vote {}, commit {}", self.term, self.vote, self.commit));
        let tail = match &self.torn_at {
            None => "clean".to_owned(),
            Some(TornAt { file, offset }) => {
                format!("torn at offset {offset} of {file}: an ordinary crash; the next start cuts it")
            }
        };
        facts.add("  tail", tail);
    }

    fn entries(&self) -> String {
        let count = self.last_index + 1 - self.first_index;
        let range = if count == 0 {
            format!("none, after index {}", self.last_index)
        } else {
            format!("{}, index {} to {}", grouped(count), self.first_index, self.last_index)
        };
        match (self.void, self.not_in_checkpoint) {
            (true, _) => format!("{range}; void, since the store was filled anew"),
            (false, None) => range,
            (false, Some(0)) => format!("{range}; all in the checkpoint"),
            (false, Some(n)) => format!("{range}; {n} not in the checkpoint yet"),
        }
    }
}
