// SPDX-License-Identifier: Apache-2.0
//! `engine stats`: what uses the space.
//!
//! Owns      the stats of each tree, and the sums of each prefix.
//! Holds     memory is bounded: after `PREFIXES_MAX` prefixes, all others share one sum.
//! Never     reports other damage than a walk finds.

use std::collections::HashMap;
use std::ops::ControlFlow;

use cairn_engine::inspect::{Findings, Store};
use cairn_engine::tree::TreeStats;
use cairn_engine::{Error, Schema};
use cairn_mvcc::{ListMode, ListedPair};
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

use super::PAGE;
use super::damage::{self, DamageReport};
use super::dump::{each_change, each_key};
use super::follow::MemberContents;
use super::pair::typed;
use crate::bytes::{escaped, percent, put};
use crate::cli;
use crate::outcome::{Outcome, Soundness};
use crate::output::{Column, Output, StreamingTable, left, right};
use cairn_cli::progress::{Progress, ProgressUnit};
use cairn_common::text::{grouped, size};

/// At most this many prefixes have sums of their own.
const PREFIXES_MAX: usize = 1 << 16;

const TREE_COLUMNS: &[Column] = &[
    left("TREE"),
    right("HEIGHT"),
    right("ENTRIES"),
    right("BYTES"),
    right("LEAVES"),
    right("BRANCHES"),
    right("BLOBS"),
    right("SIZE"),
    right("FILL"),
];
const PREFIX_COLUMNS: &[Column] =
    &[right("KEYS"), right("LIVE"), right("CHANGES"), right("STORED"), right("SHARE"), left("PREFIX")];

#[derive(Serialize)]
struct StatsReport {
    file: String,
    checkpoint: u64,
    trees: Vec<TreeUsage>,
    /// Without compression the tree `rev` would have this many more bytes.
    saved_bytes: u64,
    prefixes: Vec<PrefixStats>,
    damage: Vec<DamageReport>,
    damages: u64,
}

#[derive(Serialize)]
struct TreeUsage {
    name: &'static str,
    height: u8,
    entries: u64,
    bytes: u64,
    leaves: u64,
    branches: u64,
    blobs: u64,
    pages: u64,
    used_bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct PrefixTotals {
    keys: u64,
    live_bytes: u64,
    changes: u64,
    stored_bytes: u64,
}

struct PrefixStats {
    /// `None` for the sum of all prefixes that are not listed.
    prefix: Option<Vec<u8>>,
    sums: PrefixTotals,
}

impl Serialize for PrefixStats {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        if let Some(prefix) = &self.prefix {
            put(&mut map, "prefix", prefix)?;
        }
        map.serialize_entry("keys", &self.sums.keys)?;
        map.serialize_entry("live_bytes", &self.sums.live_bytes)?;
        map.serialize_entry("changes", &self.sums.changes)?;
        map.serialize_entry("stored_bytes", &self.sums.stored_bytes)?;
        map.end()
    }
}

pub(crate) fn run(args: &cli::StatsArgs, output: &mut Output) -> Outcome {
    MemberContents::find(&args.store, &args.replay)?
        .complete(output, |contents, output| show(args, contents, output))
}

fn show(args: &cli::StatsArgs, contents: &mut MemberContents, output: &mut Output) -> Outcome {
    let prefix = typed(&args.prefix, &args.typed)?;
    let mut report = contents.on_checkpoint(walk)?;
    report.file = contents.paths.store_file().display().to_string();
    if report.damages == 0 {
        report.prefixes = prefixes(args, contents, &prefix)?;
    }
    if output.json {
        output.json(&report)?;
    } else {
        print(&report, output)?;
    }
    Ok(Soundness::from_damages(report.damages))
}

fn walk(store: &Store) -> Result<StatsReport, Error> {
    let mut findings = Findings::default();
    let total: u64 = store.used_runs()?.map_or(0, |runs| runs.iter().map(|(_, n)| n).sum());
    let mut progress = Progress::new("walking the trees", ProgressUnit::Bytes, total * PAGE);
    let mut trees = Vec::new();
    let schema: Schema = store.schema();
    for tree in schema {
        let stats = store.check_tree(tree, &mut findings, &mut |extent| {
            progress.tick(u64::from(extent.npages) * PAGE);
            Ok(())
        })?;
        let TreeStats { height, entries, bytes, leaves, branches, blobs, pages, used, .. } = stats;
        let name = tree.name;
        trees.push(TreeUsage {
            name,
            height,
            entries,
            bytes,
            leaves,
            branches,
            blobs,
            pages,
            used_bytes: used,
        });
    }
    Ok(StatsReport {
        file: store.path().display().to_string(),
        checkpoint: store.slot().seq,
        trees,
        saved_bytes: if findings.count == 0 { store.view().saved_bytes()? } else { 0 },
        prefixes: Vec::new(),
        damage: damage::list(&findings, schema),
        damages: findings.count,
    })
}

/// Returns the prefixes with the most stored bytes, and the sum of the others.
fn prefixes(
    args: &cli::StatsArgs,
    contents: &mut MemberContents,
    prefix: &[u8],
) -> Outcome<Vec<PrefixStats>> {
    let mut sums: HashMap<Vec<u8>, PrefixTotals> = HashMap::new();
    let mut others = PrefixTotals::default();
    let mut progress = Progress::new("reading keys and changes", ProgressUnit::Things("entries"), 0);
    let mut add = |key: &[u8], change: &dyn Fn(&mut PrefixTotals)| {
        progress.tick(1);
        let group = args.levels.ends(key).last().map_or(&key[..0], |end| &key[..*end]);
        if let Some(known) = sums.get_mut(group) {
            change(known);
        } else if sums.len() < PREFIXES_MAX {
            change(sums.entry(group.to_vec()).or_default());
        } else {
            change(&mut others);
        }
    };
    each_key(contents, None, prefix, ListMode::Sizes, |ListedPair { kv, value_bytes }| {
        add(kv.key, &|sums| {
            sums.keys += 1;
            sums.live_bytes += (kv.key.len() + value_bytes) as u64;
        });
        Ok(ControlFlow::Continue(()))
    })?;
    each_change(contents, 0, |change| {
        let kv = change.kv;
        if kv.key.starts_with(prefix) {
            add(kv.key, &|sums| {
                sums.changes += 1;
                sums.stored_bytes += (kv.key.len() + kv.value.len()) as u64;
            });
        }
        Ok(ControlFlow::Continue(()))
    })?;
    let mut sorted: Vec<(Vec<u8>, PrefixTotals)> = sums.into_iter().collect();
    sorted.sort_unstable_by(|(a, one), (b, other)| other.stored_bytes.cmp(&one.stored_bytes).then(a.cmp(b)));
    for (_, rest) in sorted.drain(args.top.min(sorted.len())..) {
        others.keys += rest.keys;
        others.live_bytes += rest.live_bytes;
        others.changes += rest.changes;
        others.stored_bytes += rest.stored_bytes;
    }
    let mut listed: Vec<PrefixStats> =
        sorted.into_iter().map(|(prefix, sums)| PrefixStats { prefix: Some(prefix), sums }).collect();
    if others != PrefixTotals::default() {
        listed.push(PrefixStats { prefix: None, sums: others });
    }
    Ok(listed)
}

fn print(report: &StatsReport, output: &mut Output) -> Outcome<()> {
    let mut table = StreamingTable::new(TREE_COLUMNS);
    for tree in &report.trees {
        let cells = vec![
            tree.name.into(),
            tree.height.to_string(),
            grouped(tree.entries),
            size(tree.bytes),
            grouped(tree.leaves),
            grouped(tree.branches),
            grouped(tree.blobs),
            size(tree.pages * PAGE),
            percent(tree.used_bytes, tree.pages * PAGE),
        ];
        table.row(output, cells)?;
    }
    table.end(output)?;
    output.line("")?;
    if report.damages > 0 {
        return damage::print(output, &report.damage, report.damages);
    }
    if report.saved_bytes > 0 {
        let stored = report.trees[0].bytes;
        let plain = stored + report.saved_bytes;
        let share = percent(stored, plain);
        output
            .line(&format!("rev is compressed to {share} of {}. The sizes below are plain.", size(plain)))?;
        output.line("")?;
    }
    let all: u64 = report.prefixes.iter().map(|prefix| prefix.sums.stored_bytes).sum();
    let mut table = StreamingTable::new(PREFIX_COLUMNS);
    for PrefixStats { prefix, sums } in &report.prefixes {
        let name = match prefix.as_deref() {
            None => "all others".to_owned(),
            Some([]) => "no prefix".to_owned(),
            Some(prefix) => escaped(prefix),
        };
        let cells = vec![
            grouped(sums.keys),
            size(sums.live_bytes),
            grouped(sums.changes),
            size(sums.stored_bytes),
            percent(sums.stored_bytes, all),
            name,
        ];
        table.row(output, cells)?;
    }
    table.end(output)
}
