// SPDX-License-Identifier: Apache-2.0
//! `engine dump`: keys, changes, or a tree of prefixes.
//!
//! Owns      the position of a listing, so that it can continue at a newer checkpoint.
//! Holds     1. a listing of keys shows one revision, chosen before its first line;
//!           2. it keeps no pair; the memory for a tree grows with the number of prefixes.
//! Never     reads a value that it does not print, except for its length.

use std::cell::Cell;
use std::ops::ControlFlow;

use cairn_mvcc::{InspectedStore, ListMode, ListedPair, Revision, StoredChange};
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

use super::follow::{MemberContents, StepError, readable};
use super::pair::{ChangeJson, PairJson, after, format_lease, format_value, range, typed};
use super::revisions::RevisionContents;
use crate::bytes::{escaped, put};
use crate::cli;
use crate::outcome::{Outcome, Soundness};
use crate::output::{Column, Output, StreamingTable, left, right};
use cairn_cli::progress::{Progress, ProgressUnit};
use cairn_common::text::{grouped, size};

const KEY_COLUMNS: &[Column] =
    &[right("MODIFIED"), right("CREATED"), right("VERSION"), left("LEASE"), right("BYTES"), left("KEY")];
const KEY_VALUE_COLUMNS: &[Column] = &[
    right("MODIFIED"),
    right("CREATED"),
    right("VERSION"),
    left("LEASE"),
    right("BYTES"),
    left("KEY"),
    left("VALUE"),
];
const CHANGE_COLUMNS: &[Column] =
    &[right("REVISION"), left("CHANGE"), right("VERSION"), right("BYTES"), left("KEY")];
const CHANGE_VALUE_COLUMNS: &[Column] =
    &[right("REVISION"), left("CHANGE"), right("VERSION"), right("BYTES"), left("KEY"), left("VALUE")];
const TREE_COLUMNS: &[Column] = &[right("KEYS"), right("BYTES"), left("PREFIX")];

pub(crate) fn run(args: &cli::DumpArgs, output: &mut Output) -> Outcome {
    if let Some(revisions) = RevisionContents::find(&args.store, &args.replay)? {
        return revisions.dump(args, output);
    }
    let contents = MemberContents::find(&args.store, &args.replay)?;
    let prefix = typed(&args.prefix, &args.typed)?;
    contents.complete(output, |contents, output| {
        match (args.changes, args.tree) {
            (true, _) => changes(args, contents, &prefix, output)?,
            (_, true) => tree(args, contents, &prefix, output)?,
            _ => keys(args, contents, &prefix, output)?,
        }
        Ok(Soundness::Sound)
    })
}

/// Counts a line while no line appears. Afterwards the lines themselves show the progress.
fn tick(progress: &mut Option<Progress>, output: &Output) {
    if output.is_held() {
        progress.get_or_insert_with(|| Progress::new("listing", ProgressUnit::Things("lines"), 0)).tick(1);
    } else {
        *progress = None;
    }
}

/// Passes all keys at one revision to `each`, over several checkpoints if necessary.
pub(crate) fn each_key(
    contents: &mut MemberContents,
    at: Option<i64>,
    prefix: &[u8],
    mode: ListMode,
    mut each: impl FnMut(ListedPair<'_>) -> Outcome<ControlFlow<()>>,
) -> Outcome<()> {
    let moved = Cell::new(0);
    let mut revision = at;
    let mut from = Vec::new();
    contents.follow(&moved, |stored: &InspectedStore| {
        let revision = *revision.get_or_insert(stored.revision());
        readable(stored, revision)?;
        stored.keys::<StepError>(&range(prefix, from.clone()), revision, mode, |listed| {
            let flow = each(listed)?;
            from = after(listed.kv.key);
            moved.set(moved.get() + 1);
            Ok(flow)
        })
    })
}

/// Passes the stored changes to `each`, over several checkpoints if necessary.
pub(crate) fn each_change(
    contents: &mut MemberContents,
    since: i64,
    mut each: impl FnMut(StoredChange<'_>) -> Outcome<ControlFlow<()>>,
) -> Outcome<()> {
    let moved = Cell::new(0);
    let mut from = Revision::new(since.max(0), 0);
    contents.follow(&moved, |stored: &InspectedStore| {
        stored.changes::<StepError>(from, |change| {
            let flow = each(change)?;
            from = Revision::new(change.revision.main, change.revision.sub + 1);
            moved.set(moved.get() + 1);
            Ok(flow)
        })
    })
}

/// Stops the listing after its `n`th line if that is the limit.
fn limited(args: &cli::DumpArgs, n: u64) -> ControlFlow<()> {
    if args.limit.is_some_and(|limit| n >= limit) {
        ControlFlow::Break(())
    } else {
        ControlFlow::Continue(())
    }
}

fn keys(
    args: &cli::DumpArgs,
    contents: &mut MemberContents,
    prefix: &[u8],
    output: &mut Output,
) -> Outcome<()> {
    let mut table = StreamingTable::new(if args.values { KEY_VALUE_COLUMNS } else { KEY_COLUMNS });
    let mut lines = 0;
    let mut progress = None;
    if limited(args, lines).is_continue() {
        let mode = if args.values { ListMode::Values } else { ListMode::Sizes };
        let listed = each_key(contents, args.at, prefix, mode, |listed| {
            let ListedPair { kv, value_bytes } = listed;
            if output.json {
                output.json(&PairJson { listed, value: args.values })?;
            } else {
                let mut cells = vec![
                    kv.modified.to_string(),
                    kv.create.to_string(),
                    kv.version.to_string(),
                    format_lease(kv.lease),
                    (kv.key.len() + value_bytes).to_string(),
                    escaped(kv.key),
                ];
                cells.extend(args.values.then(|| format_value(kv.value)));
                table.row(output, cells)?;
            }
            lines += 1;
            tick(&mut progress, output);
            Ok(limited(args, lines))
        });
        end(listed, &mut table, output)?;
    }
    Ok(())
}

fn changes(
    args: &cli::DumpArgs,
    contents: &mut MemberContents,
    prefix: &[u8],
    output: &mut Output,
) -> Outcome<()> {
    let mut table = StreamingTable::new(if args.values { CHANGE_VALUE_COLUMNS } else { CHANGE_COLUMNS });
    let mut lines = 0;
    let mut progress = None;
    if limited(args, lines).is_continue() {
        let listed = each_change(contents, args.since.unwrap_or(0), |change| {
            let kv = change.kv;
            if !kv.key.starts_with(prefix) {
                return Ok(ControlFlow::Continue(()));
            }
            if output.json {
                output.json(&ChangeJson { change, value: args.values })?;
            } else {
                let name = if change.delete { "delete" } else { "put" };
                let version = if change.delete { String::new() } else { kv.version.to_string() };
                let bytes = (kv.key.len() + kv.value.len()).to_string();
                let mut cells =
                    vec![change.revision.to_string(), name.to_owned(), version, bytes, escaped(kv.key)];
                cells.extend(args.values.then(|| format_value(kv.value)));
                table.row(output, cells)?;
            }
            lines += 1;
            tick(&mut progress, output);
            Ok(limited(args, lines))
        });
        end(listed, &mut table, output)?;
    }
    Ok(())
}

/// Prints the end of the table, also after a failure, so that the rows before it appear.
fn end(listed: Outcome<()>, table: &mut StreamingTable, output: &mut Output) -> Outcome<()> {
    let nothing = listed.is_err() && table.is_empty();
    if !output.json && !nothing {
        table.end(output)?;
    }
    listed
}

/// A prefix, and the sums of the keys below it.
struct PrefixNode {
    depth: usize,
    prefix: Vec<u8>,
    keys: u64,
    bytes: u64,
}

fn tree(
    args: &cli::DumpArgs,
    contents: &mut MemberContents,
    prefix: &[u8],
    output: &mut Output,
) -> Outcome<()> {
    let mut branches = vec![PrefixNode { depth: 0, prefix: prefix.to_vec(), keys: 0, bytes: 0 }];
    // The prefixes of the last key, as places in `branches`.
    let mut open = vec![0];
    let mut progress = Progress::new("counting", ProgressUnit::Things("keys"), 0);
    let counted = each_key(contents, args.at, prefix, ListMode::Sizes, |ListedPair { kv, value_bytes }| {
        let ends: Vec<usize> =
            args.levels.ends(kv.key).into_iter().filter(|end| *end > prefix.len()).collect();
        let same =
            open[1..].iter().zip(&ends).take_while(|(at, end)| branches[**at].prefix == kv.key[..**end]);
        let same = same.count();
        open.truncate(1 + same);
        for end in &ends[same..] {
            open.push(branches.len());
            branches.push(PrefixNode {
                depth: open.len() - 1,
                prefix: kv.key[..*end].to_vec(),
                keys: 0,
                bytes: 0,
            });
        }
        for at in &open {
            branches[*at].keys += 1;
            branches[*at].bytes += (kv.key.len() + value_bytes) as u64;
        }
        progress.tick(1);
        Ok(ControlFlow::Continue(()))
    });
    drop(progress);
    counted?;
    let mut table = StreamingTable::new(TREE_COLUMNS);
    for (at, branch) in branches.iter().enumerate() {
        if output.json {
            output.json(branch)?;
            continue;
        }
        let name = match branches[..at].iter().rev().find(|above| above.depth < branch.depth) {
            Some(above) if above.depth > 0 => &branch.prefix[above.prefix.len()..],
            _ => &branch.prefix[..],
        };
        let name = if at == 0 && name.is_empty() { "all".to_owned() } else { escaped(name) };
        let name = format!("{}{name}", "  ".repeat(branch.depth));
        table.row(output, vec![grouped(branch.keys), size(branch.bytes), name])?;
    }
    end(Ok(()), &mut table, output)
}

impl Serialize for PrefixNode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(4))?;
        put(&mut map, "prefix", &self.prefix)?;
        map.serialize_entry("depth", &self.depth)?;
        map.serialize_entry("keys", &self.keys)?;
        map.serialize_entry("bytes", &self.bytes)?;
        map.end()
    }
}
