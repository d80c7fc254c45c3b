// SPDX-License-Identifier: Apache-2.0
//! The summary of a WAL, for several commands.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use cairn_engine::Error;
use cairn_engine::embedded::check_embedded_log;
use cairn_engine::inspect::Store;
use cairn_engine::wal::{Evidence, LogInspector, TailState};
use cairn_mvcc::SCHEMA;
use serde::Serialize;

use super::damage::DamageReport;
use super::vfs;
use crate::member_paths::MemberPaths;
use crate::output::FactList;
use cairn_common::text::{grouped, size};

/// The stats of a WAL.
#[derive(Serialize, Debug)]
pub(crate) struct LogReport {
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
    /// Entries that the newest checkpoint does not hold yet; `None` for a WAL alone.
    pub not_in_checkpoint: Option<u64>,
    /// True if the WAL belongs to an earlier store in this directory. Its entries then do not count.
    pub void: bool,
    pub tail: &'static str,
    /// Where the last batch is torn.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub torn_at: Option<TornAt>,
}

#[derive(Serialize, Debug)]
pub(crate) struct TornAt {
    pub file: String,
    pub offset: u64,
}

/// Reads the WAL, and checks it against the store's newest checkpoint, which it reads again on every attempt.
pub(super) fn inspect(log: &Path, paths: Option<&MemberPaths>) -> Result<LogReport, Error> {
    let (opened, applied) = inspect_log(log, paths)?;
    Ok(report(log, &opened, applied))
}

/// Does the same, and lists all damage. There is no report if a member would refuse the WAL.
pub(super) fn check(
    log: &Path,
    paths: Option<&MemberPaths>,
) -> Result<(Option<LogReport>, Vec<DamageReport>), Error> {
    let (opened, applied) = match inspect_log(log, paths) {
        Err(error @ Error::Corrupt(_)) => return Ok((None, vec![DamageReport::new(&error, None, SCHEMA)])),
        read => read?,
    };
    let mut found = opened.harmless_damage().to_vec();
    if !found.is_empty() {
        // A running member may have written the block just after it was read.
        let again =
            BTreeSet::from_iter(inspect_log(log, paths)?.0.harmless_damage().iter().map(Error::to_string));
        found.retain(|error| again.contains(&error.to_string()));
    }
    let harmless = |error| DamageReport { harmless: true, ..DamageReport::new(error, None, SCHEMA) };
    Ok((Some(report(log, &opened, applied)), found.iter().map(harmless).collect()))
}

/// Returns the whole WAL, and the applied index that it was checked against.
pub(crate) fn inspect_log(
    log: &Path,
    paths: Option<&MemberPaths>,
) -> Result<(LogInspector, Option<u64>), Error> {
    let vfs = paths.map_or_else(vfs, |paths| Arc::clone(&paths.vfs));
    let mut applied = None;
    let opened = LogInspector::open(&*vfs, log, || {
        let Some(paths) = paths else { return Ok(None) };
        let evidence = evidence(paths)?;
        applied = Some(evidence.applied_index);
        Ok(Some(evidence))
    });
    let opened = opened?;
    check_embedded_log(&*vfs, log, &opened)?;
    Ok((opened, applied))
}

/// Returns what the newest checkpoint proves about the WAL.
pub(super) fn evidence(paths: &MemberPaths) -> Result<Evidence, Error> {
    let store = Store::open(&paths.vfs, &paths.store, SCHEMA)?;
    let meta = &store.slot().meta;
    let install = store.superblock().install;
    Ok(Evidence { applied_index: meta.applied_index, applied_term: meta.applied_term, install })
}

fn report(dir: &Path, view: &LogInspector, applied: Option<u64>) -> LogReport {
    let torn_at = match &view.tail {
        TailState::Clean => None,
        TailState::Torn { file, offset } => {
            Some(TornAt { file: file.display().to_string(), offset: *offset })
        }
    };
    LogReport {
        dir: dir.display().to_string(),
        member_id: format!("{:x}", view.member_id),
        segments: view.segments.len() as u64,
        file_bytes: view.segments.iter().map(|segment| segment.file_bytes).sum(),
        used_bytes: view.segments.iter().map(|segment| segment.end).sum(),
        other_bytes: view.others.iter().map(|(_, bytes)| bytes).sum(),
        first_index: view.first_index,
        last_index: view.last_index,
        last_batch: view.last_batch,
        term: view.hard_state.term,
        vote: format!("{:x}", view.hard_state.vote),
        commit: view.hard_state.commit,
        not_in_checkpoint: applied.map(|applied| view.last_index.saturating_sub(applied)),
        void: view.void,
        tail: if torn_at.is_some() { "torn" } else { "clean" },
        torn_at,
    }
}

impl LogReport {
    pub(crate) fn facts(&self, facts: &mut FactList) {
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
