// SPDX-License-Identifier: Apache-2.0
//! `engine export`: writes a store as lines of JSON, from which `import` makes another.
//!
//! Owns      the lines: a head with the users and roles, the leases, the changes in the order of revisions, and an end
//!           that counts them.
//! Holds     1. an export shows one revision, chosen before its first line, even if it reads several checkpoints;
//!           2. the file gets its name only when it is complete.
//! Never     writes members: an import makes a new member.

use std::cell::Cell;
use std::io::{BufWriter, Write};
use std::ops::ControlFlow;
use std::path::Path;

use cairn_core::lessor::StoredLease;
use cairn_core::mirror::HALF_COPIED;
use cairn_core::state::{ClusterView, stored_auth, stored_lease, stored_limits, stored_registry};
use cairn_mvcc::{InspectedStore, Revision, SmallTree};
use serde::{Deserialize, Serialize};

use super::follow::{MemberContents, StepError, readable};
use super::pair::ChangeJson;
use super::users::{AuthJson, AuthSummary};
use crate::cli;
use crate::outcome::{Failure, Outcome, Soundness};
use crate::output::{FactList, Output};
use crate::partial::PartialFile;
use cairn_cli::progress::{Progress, ProgressUnit};
use cairn_common::text::{grouped, size};

/// The version of the format that this build writes and reads.
pub(crate) const FORMAT: u32 = 1;

/// The first line.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ExportHeader {
    /// The version of the format.
    pub cairn_export: u32,
    /// True if all stored changes follow, false if only the newest of each key.
    pub history: bool,
    pub revision: i64,
    /// -1 if the store was never compacted. Then the imported store is not compacted either.
    pub compact_revision: i64,
}

/// The whole first line. The users are a field of it and not lines of their own, so that programs that know only
/// leases and changes can still read an export.
#[derive(Serialize)]
struct HeadLine {
    #[serde(flatten)]
    head: ExportHeader,
    #[serde(skip_serializing_if = "Option::is_none")]
    auth: Option<AuthJson>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    omitted: Vec<&'static str>,
}

#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LeaseLine {
    pub lease: i64,
    pub ttl_s: i64,
    /// The remaining time that the member last recorded; 0 if it never did.
    pub remaining_s: i64,
}

/// The last line.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct ExportTotals {
    pub leases: u64,
    pub changes: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct EndLine {
    pub end: ExportTotals,
}

#[derive(Serialize)]
struct ExportReport {
    file: String,
    file_bytes: u64,
    #[serde(flatten)]
    head: ExportHeader,
    leases: u64,
    changes: u64,
    #[serde(flatten)]
    auth: AuthSummary,
}

/// Returns the file to make, or `None` for standard output.
pub(crate) fn file_of(args: &cli::ExportArgs) -> Option<&Path> {
    args.file.as_deref().filter(|path| *path != Path::new("-"))
}

pub(crate) fn run(args: &cli::ExportArgs, output: &mut Output) -> Outcome {
    MemberContents::find_whole(&args.store, &args.replay)?.complete(output, |contents, output| {
        match file_of(args) {
            Some(path) => print(&to_file(args, contents, path)?, output)?,
            None => {
                lines(args, contents, &mut |line| output.line(line))?;
            }
        }
        Ok(Soundness::Sound)
    })
}

fn to_file(args: &cli::ExportArgs, contents: &mut MemberContents, path: &Path) -> Outcome<ExportReport> {
    let partial = PartialFile::begin(path, |head| head.starts_with(b"{\"cairn_export\":"))?;
    let failed = |e: std::io::Error| Failure::io("write", &partial.temp, &e);
    let mut file = BufWriter::with_capacity(1 << 16, &partial.file);
    let mut file_bytes = 0;
    let (head, auth, ExportTotals { leases, changes }) = lines(args, contents, &mut |line| {
        file_bytes += line.len() as u64 + 1;
        file.write_all(line.as_bytes()).and_then(|()| file.write_all(b"\n")).map_err(failed)
    })?;
    file.into_inner().map_err(|e| failed(e.into_error()))?;
    partial.finish()?;
    Ok(ExportReport { file: path.display().to_string(), file_bytes, head, leases, changes, auth })
}

fn print(report: &ExportReport, output: &mut Output) -> Outcome<()> {
    if output.json {
        return output.json(report);
    }
    let mut facts = FactList::default();
    facts.add("export", format!("{}, {}", report.file, size(report.file_bytes)));
    facts.add("revision", report.head.revision.to_string());
    facts.add(if report.head.history { "changes" } else { "keys" }, grouped(report.changes));
    facts.add("leases", grouped(report.leases));
    facts.add("auth", report.auth.describe());
    facts.print(output)
}

/// Writes all lines in order.
fn lines(
    args: &cli::ExportArgs,
    contents: &mut MemberContents,
    line: &mut dyn FnMut(&str) -> Outcome<()>,
) -> Outcome<(ExportHeader, AuthSummary, ExportTotals)> {
    let moved = Cell::new(0);
    let mut head: Option<ExportHeader> = None;
    let mut summary = AuthSummary::default();
    let mut end = ExportTotals::default();
    let mut from = Revision::default();
    let mut progress = Progress::new("exporting", ProgressUnit::Things("changes"), 0);
    contents.follow(&moved, |stored: &InspectedStore| {
        let head = match head {
            Some(head) => head,
            None => {
                let begun = begin(args, stored)?;
                // Everything is read before the first line, because a step that is overtaken runs again.
                let auth = AuthJson::from_auth(&stored_auth(stored.small_scan(SmallTree::Auth)?)?);
                let leases = leases(stored)?;
                let omitted = omitted_records(stored)?;
                if !omitted.is_empty() {
                    eprintln!("engine: the export lacks these of the store: {}", omitted.join(", "));
                }
                summary = auth.as_ref().map(AuthJson::summary).unwrap_or_default();
                line(&json(&HeadLine { head: begun, auth, omitted }))?;
                leases.iter().try_for_each(|lease| line(&json(lease)))?;
                end.leases = leases.len() as u64;
                *head.insert(begun)
            }
        };
        // A compaction during the export has removed changes that were still to be written.
        if stored.compact_revision() > head.compact_revision.max(0) && head.history {
            let text = "the store was compacted meanwhile: begin again";
            return Err(StepError::Failure(Failure::Unable(text.into())));
        }
        let at = if head.history { head.compact_revision } else { head.revision };
        if at > 0 {
            readable(stored, at)?;
        }
        stored.changes_at::<StepError>(at, head.history, from, |change| {
            if change.revision.main > head.revision {
                return Ok(ControlFlow::Break(()));
            }
            line(&json(&ChangeJson { change, value: true }))?;
            end.changes += 1;
            progress.tick(1);
            from = Revision::new(change.revision.main, change.revision.sub + 1);
            moved.set(moved.get() + 1);
            Ok(ControlFlow::Continue(()))
        })
    })?;
    line(&json(&EndLine { end }))?;
    Ok((head.expect("the first look sets it"), summary, end))
}

fn begin(args: &cli::ExportArgs, stored: &InspectedStore) -> Result<ExportHeader, StepError> {
    // An import would open the store, although a migration has only begun to fill it.
    let mirror = ClusterView::restore(|tree| stored.small_scan(tree))?.mirror;
    if mirror.is_half_copied(stored.revision(), leases(stored)?.iter().map(|lease| lease.lease)) {
        return Err(StepError::Failure(Failure::Unable(HALF_COPIED.text.into())));
    }
    let revision = args.at.unwrap_or(stored.revision());
    readable(stored, revision)?;
    // An export of one revision holds no older state, so it counts as compacted up to that revision.
    let compact_revision = if args.history { stored.compact_revision() } else { revision };
    Ok(ExportHeader { cairn_export: FORMAT, history: args.history, revision, compact_revision })
}

/// Names the kinds of records that the store has, and for which an export has no lines.
fn omitted_records(stored: &InspectedStore) -> Result<Vec<&'static str>, StepError> {
    let records = stored.small_scan(SmallTree::Meta)?;
    let registry = stored_registry(&records)?;
    let kinds = [
        ("limits", !stored_limits(&records)?.is_empty()),
        ("cluster settings", !registry.settings.is_empty()),
        ("records of certificates and their revocations", registry.authority.is_some()),
    ];
    Ok(kinds.into_iter().filter(|(_, is_stored)| *is_stored).map(|(kind, _)| kind).collect())
}

fn leases(stored: &InspectedStore) -> Result<Vec<LeaseLine>, StepError> {
    let mut leases = Vec::new();
    for (_, value) in stored.small_scan(SmallTree::Lease)? {
        let lease = stored_lease(&value).map_err(|e| StepError::Failure(Failure::Damage(e.to_string())))?;
        let StoredLease { id, ttl_s, remaining_s, .. } = lease;
        leases.push(LeaseLine { lease: id, ttl_s, remaining_s });
    }
    Ok(leases)
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("keys are strings and numbers are finite")
}
