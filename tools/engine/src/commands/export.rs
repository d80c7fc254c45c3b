// SPDX-License-Identifier: Apache-2.0
//! `engine export`: writes a store as lines of JSON, from which `import` makes another.
//!
//! Owns      the lines: a head that says what follows, the leases, the changes in the order of revisions, and an end
//!           that counts them.
//! Holds     1. an export shows one revision, chosen before its first line, even if it reads several checkpoints;
//!           2. the file gets its name only when it is complete.
//! Never     writes members or users: an import makes a new member.

use std::cell::Cell;
use std::fs::{self, File, OpenOptions};
use std::io::{BufWriter, Write};
use std::ops::ControlFlow;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use cairn_core::lessor::StoredLease;
use cairn_core::state::stored_lease;
use cairn_mvcc::{InspectedStore, Revision, SmallTree};
use serde::{Deserialize, Serialize};

use super::follow::{Contents, Stop, readable};
use super::pair::ChangeJson;
use super::vfs;
use crate::bytes::{grouped, size};
use crate::cli;
use crate::outcome::{Failure, Outcome, Verdict};
use crate::output::{Facts, Output};
use crate::progress::{Progress, Unit};

/// The version of the format that this build writes and reads.
pub const FORMAT: u32 = 1;

/// The first line.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub struct Head {
    /// The version of the format.
    pub cairn_export: u32,
    /// True if all stored changes follow, false if only the newest of each key.
    pub history: bool,
    pub revision: i64,
    /// -1 if the store was never compacted. Then the imported store is not compacted either.
    pub compact_revision: i64,
}

#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lease {
    pub lease: i64,
    pub ttl_s: i64,
    /// The remaining time that the member last recorded; 0 if it never did.
    pub remaining_s: i64,
}

/// The last line.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct End {
    pub leases: u64,
    pub changes: u64,
}

#[derive(Serialize, Deserialize)]
pub struct EndLine {
    pub end: End,
}

#[derive(Serialize)]
struct Report {
    file: String,
    file_bytes: u64,
    #[serde(flatten)]
    head: Head,
    leases: u64,
    changes: u64,
}

pub fn run(args: &cli::Export, output: &mut Output) -> Outcome {
    let mut contents = Contents::find(&args.store, &args.replay)?;
    let path = args.file.as_deref().filter(|path| *path != Path::new("-"));
    let Some(path) = path else {
        lines(args, &mut contents, &mut |line| output.line(line))?;
        return Ok(Verdict::Sound);
    };
    if path.exists() {
        return Err(Failure::Unable(format!("{} already exists: name a new file", path.display())));
    }
    let mut temp = path.as_os_str().to_owned();
    temp.push(".tmp");
    let temp = PathBuf::from(temp);
    // Its owner alone may read the keys. A file that is there already is another command's, or was cut short.
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temp);
    let file = file.map_err(|e| Failure::io("make", &temp, &e))?;
    let made = to_file(args, &mut contents, file, &temp);
    let named = made.and_then(|made| {
        fs::rename(&temp, path).map_err(|e| Failure::io("name", path, &e))?;
        Ok(made)
    });
    let (head, end, file_bytes) = named.inspect_err(|_| {
        // The caller reports the first failure, so an error while tidying up is ignored.
        fs::remove_file(&temp).ok();
    })?;
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    vfs().sync_dir(parent).map_err(|e| Failure::io("sync", parent, &e))?;
    let End { leases, changes } = end;
    let report = Report { file: path.display().to_string(), file_bytes, head, leases, changes };
    if output.json {
        output.json(&report)?;
        return Ok(Verdict::Sound);
    }
    let mut facts = Facts::default();
    facts.add("export", format!("{}, {}", report.file, size(file_bytes)));
    facts.add("revision", head.revision.to_string());
    facts.add(if head.history { "changes" } else { "keys" }, grouped(changes));
    facts.add("leases", grouped(leases));
    facts.print(output)?;
    Ok(Verdict::Sound)
}

fn to_file(
    args: &cli::Export,
    contents: &mut Contents,
    file: File,
    temp: &Path,
) -> Outcome<(Head, End, u64)> {
    let failed = |e: std::io::Error| Failure::io("write", temp, &e);
    let mut file = BufWriter::with_capacity(1 << 16, file);
    let mut bytes = 0;
    let (head, end) = lines(args, contents, &mut |line| {
        bytes += line.len() as u64 + 1;
        file.write_all(line.as_bytes()).and_then(|()| file.write_all(b"\n")).map_err(failed)
    })?;
    file.into_inner().map_err(|e| failed(e.into_error()))?.sync_all().map_err(failed)?;
    Ok((head, end, bytes))
}

/// Writes all lines in order.
fn lines(
    args: &cli::Export,
    contents: &mut Contents,
    line: &mut dyn FnMut(&str) -> Outcome<()>,
) -> Outcome<(Head, End)> {
    let moved = Cell::new(0);
    let mut head: Option<Head> = None;
    let mut end = End::default();
    let mut from = Revision::default();
    let mut progress = Progress::new("exporting", Unit::Things("changes"), 0);
    contents.follow(&moved, |stored: &InspectedStore| {
        let head = match head {
            Some(head) => head,
            None => {
                let begun = begin(args, stored)?;
                line(&json(&begun))?;
                end.leases = leases(stored, line)?;
                *head.insert(begun)
            }
        };
        // A compaction during the export has removed changes that were still to be written.
        if stored.compact_revision() > head.compact_revision.max(0) && head.history {
            let text = "the store was compacted meanwhile: begin again";
            return Err(Stop::Failure(Failure::Unable(text.into())));
        }
        let at = if head.history { head.compact_revision } else { head.revision };
        if at > 0 {
            readable(stored, at)?;
        }
        stored.changes_at::<Stop>(at, head.history, from, |change| {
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
    Ok((head.expect("the first look sets it"), end))
}

fn begin(args: &cli::Export, stored: &InspectedStore) -> Result<Head, Stop> {
    let revision = args.at.unwrap_or(stored.revision());
    readable(stored, revision)?;
    // An export of one revision holds no older state, so it counts as compacted up to that revision.
    let compact_revision = if args.history { stored.compact_revision() } else { revision };
    Ok(Head { cairn_export: FORMAT, history: args.history, revision, compact_revision })
}

fn leases(stored: &InspectedStore, line: &mut dyn FnMut(&str) -> Outcome<()>) -> Result<u64, Stop> {
    let mut leases = 0;
    for (_, value) in stored.small_scan(SmallTree::Lease)? {
        let lease = stored_lease(&value).map_err(|e| Stop::Failure(Failure::Damage(e.to_string())))?;
        let StoredLease { id, ttl_s, remaining_s, .. } = lease;
        line(&json(&Lease { lease: id, ttl_s, remaining_s }))?;
        leases += 1;
    }
    Ok(leases)
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("keys are strings and numbers are finite")
}
