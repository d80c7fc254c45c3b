// SPDX-License-Identifier: Apache-2.0
//! `engine backup`: copies a store and its WAL to a file.
//!
//! Owns      the pairing of a checkpoint with the WAL after it, and the report on a backup.
//! Holds     1. a backup has everything that was durable when it began, because it reads the WAL after it chose the
//!              checkpoint and before it reads any page;
//!           2. if the member writes over a page before it is copied, the backup is made from a private copy, which
//!              catches up with the member. Without space for that, it begins again a few times.
//! Never     waits for the member, or blocks it.

use std::path::Path;

use cairn_engine::inspect::Store;
use cairn_engine::io::OpenHow;
use cairn_engine::snapshot::{BackupSummary, CopyPhase, CopyProgress, Snapshot, backup_through, is_backup};
use cairn_engine::wal::LogPart;
use cairn_engine::{Error, without_advice};
use cairn_mvcc::SCHEMA;
use serde::Serialize;

use super::follow::log_behind;
use super::private_copy::PrivateCopy;
use super::{CheckpointReport, PAGE, check};
use crate::cli;
use crate::interrupt::{self, OutputStage};
use crate::member_paths::MemberPaths;
use crate::outcome::{Failure, Outcome, Soundness};
use crate::output::{FactList, Output};
use crate::partial::PartialFile;
use cairn_cli::progress::{Progress, ProgressUnit};
use cairn_common::text::{grouped, size};
use cairn_engine::io::parent_of;

/// Without space for a private copy, the command gives up after this many attempts.
const COPIES_MAX: u32 = 5;

/// The content of a backup.
#[derive(Serialize)]
pub(crate) struct BackupReport {
    /// The path of the backup.
    file: String,
    file_bytes: u64,
    member_id: String,
    checkpoint: CheckpointReport,
    /// The pages of the checkpoint.
    pages: u64,
    /// How many WAL entries the backup has after its checkpoint.
    entries: u64,
    last_index: u64,
}

pub(crate) fn run(args: &cli::BackupArgs, output: &mut Output) -> Outcome {
    let paths = MemberPaths::find(&args.place)?;
    if paths.log.is_none() {
        return Err(paths.without_log());
    }
    let mut copies = 0;
    loop {
        let partial = PartialFile::begin(&args.file, is_backup)?;
        let read = match (copies > 0).then(|| PrivateCopy::create(&paths, parent_of(&args.file), 2)) {
            Some(Ok(copy)) => {
                let (store, part) = copy.fill(&paths, true)?;
                Ok((store, part.expect("the copy was made with the log")))
            }
            Some(Err(no_copy)) if copies == COPIES_MAX => {
                return Err(Failure::Unable(format!(
                    "{} was written faster than it could be copied, {COPIES_MAX} times; {}",
                    paths.store_file().display(),
                    no_copy
                )));
            }
            None | Some(Err(_)) => read_newest(&paths),
        };
        match read.and_then(|(store, part)| write(store, &part, &paths, &partial.temp, &args.file)) {
            Ok(report) => {
                *interrupt::stage() = OutputStage::CompleteFile(args.file.clone());
                return done(&report, output);
            }
            Err(Error::Overtaken { .. }) if copies < COPIES_MAX => copies += 1,
            Err(other) => return Err(explain(other, &paths)),
        }
    }
}

/// A backup is a copy of pages, so it fails also on corruption that loses no data. The error then says how to proceed.
fn explain(error: Error, paths: &MemberPaths) -> Failure {
    if error.is_corrupt() && check::examine(paths, false).is_ok_and(|report| report.is_harmless()) {
        return Failure::Damage(format!(
            "{}; no data is lost: let the member's scrub repair it, or back up the copy that `engine defrag` makes",
            without_advice(&error)
        ));
    }
    error.into()
}

/// Opens the newest checkpoint, and reads the WAL after it.
pub(super) fn read_newest(paths: &MemberPaths) -> Result<(Store, LogPart), Error> {
    let store = Store::open(&paths.vfs, &paths.store, SCHEMA)?;
    let part = log_behind(paths, &store)?;
    Ok((store, part))
}

fn write(
    store: Store,
    part: &LogPart,
    paths: &MemberPaths,
    temp: &Path,
    to: &Path,
) -> Result<BackupReport, Error> {
    let stored = CheckpointReport::from_store(&store)?;
    let snapshot = Snapshot::of_store(store)?;
    let mut progress = CopyReporter::new("copying", snapshot.header().pages);
    let temp = (temp, OpenHow::ReadWrite);
    let copied =
        backup_through(&snapshot, Some(part), &*paths.vfs, temp, to, &mut |step| progress.step(step))?;
    Ok(BackupReport::new(to, &copied, part, &stored))
}

fn done(report: &BackupReport, output: &mut Output) -> Outcome {
    if output.json {
        output.json(report)?;
        return Ok(Soundness::Sound);
    }
    let mut facts = FactList::default();
    report.facts(&mut facts);
    facts.print(output)?;
    output.line("")?;
    output.line("backed up")?;
    Ok(Soundness::Sound)
}

impl BackupReport {
    pub(super) fn new(
        file: &Path,
        copied: &BackupSummary,
        part: &LogPart,
        stored: &CheckpointReport,
    ) -> BackupReport {
        BackupReport {
            file: file.display().to_string(),
            file_bytes: copied.bytes,
            member_id: format!("{:x}", part.member_id),
            checkpoint: CheckpointReport {
                seq: copied.seq,
                applied_index: copied.applied_index,
                applied_term: copied.applied_term,
                ..*stored
            },
            pages: copied.pages,
            entries: copied.last_index - copied.applied_index,
            last_index: copied.last_index,
        }
    }

    pub(crate) fn facts(&self, facts: &mut FactList) {
        facts.add("backup", format!("{}, {}", self.file, size(self.file_bytes)));
        let CheckpointReport { seq, applied_index, revision, .. } = self.checkpoint;
        let pages = size(self.pages * PAGE);
        facts.add("checkpoint", format!("{seq}, at index {applied_index} and revision {revision}, {pages}"));
        let log = match self.entries {
            0 => "nothing after the checkpoint".to_owned(),
            n => format!("{} after the checkpoint, to index {}", entries(n), grouped(self.last_index)),
        };
        facts.add("log", log);
        facts.add("member", &self.member_id);
    }
}

fn entries(n: u64) -> String {
    if n == 1 { "1 entry".into() } else { format!("{} entries", grouped(n)) }
}

/// The progress of a copy. The engine reports pages since the start of a phase; this turns them into steps.
pub(crate) struct CopyReporter {
    total: u64,
    at: (CopyPhase, u64),
    progress: Progress,
}

impl CopyReporter {
    pub(crate) fn new(what: &'static str, pages: u64) -> CopyReporter {
        let total = pages * PAGE;
        CopyReporter {
            total,
            at: (CopyPhase::Copy, 0),
            progress: Progress::new(what, ProgressUnit::Bytes, total),
        }
    }

    pub(crate) fn step(&mut self, step: CopyProgress) {
        if step.phase != self.at.0 {
            self.at = (step.phase, 0);
            self.progress = Progress::new("checking", ProgressUnit::Bytes, self.total);
        }
        self.progress.tick((step.pages - self.at.1) * PAGE);
        self.at.1 = step.pages;
    }
}
