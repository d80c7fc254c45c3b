// SPDX-License-Identifier: Apache-2.0
//! `engine check`: compares everything in a store that can be compared.
//!
//! Owns      the order of the checks, and their report.
//! Holds     1. nothing is printed before a pass is over, because a pass that the member overtakes begins again;
//!           2. a store is only reported as intact if every requested check was made;
//!           3. the exit code is 0 only if the files have all data of their member or embedded store.
//! Never     repairs.

use cairn_engine::inspect::{Findings, Store, with_store};
use cairn_engine::tree::SoundExtents;
use cairn_engine::wal::LogSurvey;
use cairn_engine::{Corruption, DICTIONARIES, Error};
use cairn_mvcc::{ContentCheck, InspectedStore, SCHEMA};
use cairn_takeover::is_witness_store;
use serde::Serialize;

use super::PAGE;
use super::damage::{self, DamageReport};
use super::follow::MemberContents;
use super::log::{self, LogReport};
use crate::bytes::percent;
use crate::cli;
use crate::member_paths::MemberPaths;
use crate::outcome::{Failure, Outcome, Soundness};
use crate::output::{Column, FactList, Output, StreamingTable, TextStyle, left, right};
use crate::store_kind::StoreKind;
use cairn_cli::progress::{Progress, ProgressUnit};
use cairn_common::text::{counted, grouped, size};

#[derive(Serialize)]
pub(crate) struct CheckReport {
    file: String,
    checkpoint: u64,
    /// The store is an empty placeholder, because the member still waits for etcd's data.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    takeover_unfinished: bool,
    trees: Vec<TreeReport>,
    /// The number of pages that the trees use.
    pages: u64,
    space_map: &'static str,
    /// With `--deep`. `None` also if damage kept the trees from being read.
    content: Option<ContentReport>,
    /// With `--deep`: the older checkpoints that a start could still choose.
    older: Vec<OlderCheckpoint>,
    /// The first of the findings, this many, are harmless only if the WAL makes up for a skipped checkpoint.
    #[serde(skip)]
    damages_needing_log: usize,
    /// `sound`, `damaged`, or `none` if the store has no WAL.
    log_state: &'static str,
    pub log: Option<LogReport>,
    /// The first 1000 findings; `damages` counts all.
    pub damage: Vec<DamageReport>,
    pub damages: u64,
    /// How many of them are in the WAL.
    #[serde(skip)]
    log_damages: u64,
    /// What the files lack, apart from any damage.
    #[serde(skip)]
    missing: Option<MissingData>,
    pub verdict: &'static str,
}

impl CheckReport {
    /// Returns true if there is damage, and a member starts with all its data in spite of it.
    pub(crate) fn is_harmless(&self) -> bool {
        let harmless = self.damage.iter().filter(|found| found.harmless).count() as u64;
        harmless > 0 && harmless == self.damages && self.log.is_some() && self.missing.is_none()
    }
}

/// Data that intact files can lack.
#[derive(Debug, thiserror::Error)]
enum MissingData {
    #[error("there is no WAL, which has the newest writes: say where it is with --wal-dir")]
    Wal,
    #[error("this copy lacks writes, because its original had entries up to {last_index}")]
    EndOfWal { last_index: u64 },
    #[error("the takeover is unfinished, so this store is empty: keep etcd's files")]
    EtcdData,
}

#[derive(Serialize)]
struct TreeReport {
    name: &'static str,
    height: u8,
    entries: u64,
    bytes: u64,
    leaves: u64,
    branches: u64,
    blobs: u64,
    pages: u64,
    used_bytes: u64,
    damages: u64,
}

#[derive(Serialize)]
struct ContentReport {
    records: u64,
    changes: u64,
    keys: u64,
    live_keys: u64,
    attachments: u64,
}

#[derive(Serialize)]
struct OlderCheckpoint {
    seq: u64,
    /// `sound`, `damaged`, or `let go` if the member has already reused its pages.
    state: &'static str,
}

const TREE_COLUMNS: &[Column] =
    &[left("TREE"), right("ENTRIES"), right("PAGES"), right("FILL"), left("STATE")];

pub(crate) fn run(args: &cli::CheckArgs, output: &mut Output) -> Outcome {
    let paths = MemberPaths::find_readable(&args.place)?;
    let mut report = examine(&paths, args.deep)?;
    report.missing = find_missing_data(&paths, &report);
    if report.missing.is_some() && report.damages == 0 {
        report.verdict = "incomplete";
    }
    if output.json {
        output.json(&report)?;
    } else {
        print(&report, args, output)?;
    }
    match report.missing {
        Some(missing) if report.damages == 0 => Err(Failure::Unable(missing.to_string())),
        _ => Ok(Soundness::from_damages(report.damages)),
    }
}

fn find_missing_data(paths: &MemberPaths, report: &CheckReport) -> Option<MissingData> {
    if report.takeover_unfinished {
        return Some(MissingData::EtcdData);
    }
    let Some(log) = &paths.log else {
        // A backup may end at its checkpoint, and a program with trees of its own needs no WAL.
        let needs_wal = paths.backup.is_none() && paths.kind() != Some(StoreKind::OwnTrees);
        return needs_wal.then_some(MissingData::Wal);
    };
    let lost = LogSurvey::lost_end_of_copy(&*paths.vfs, log)?;
    Some(MissingData::EndOfWal { last_index: lost.last_index })
}

/// A program's own trees can be read only if they happen to have the shape of a member's. Otherwise they look damaged.
pub(crate) fn refuse_unknown_trees(dir: &std::path::Path) -> Outcome<()> {
    if MemberPaths::kind_at(dir) != Some(StoreKind::OwnTrees) {
        return Ok(());
    }
    let paths = MemberPaths::find_readable_store(&cli::StoreDir { dir: dir.to_owned() })?;
    match examine_store(&paths, false) {
        Ok(report) if report.trees.iter().all(|tree| tree.damages == 0) => Ok(()),
        _ => Err(paths.unknown_trees()),
    }
}

/// Finds everything that is wrong with a store and its WAL.
pub(crate) fn examine(paths: &MemberPaths, deep: bool) -> Outcome<CheckReport> {
    let mut report = examine_store(paths, deep)?;
    report.file = paths.store_file().display().to_string();
    if let Some(dir) = &paths.log {
        let (log, damage) = log::check(dir, Some(paths))?;
        report.log = log;
        report.log_state = if damage.is_empty() { "sound" } else { "damaged" };
        report.log_damages = damage.len() as u64;
        report.damages += report.log_damages;
        report.damage.extend(damage);
    }
    if report.log_state != "sound" {
        report.damage.iter_mut().take(report.damages_needing_log).for_each(|damage| damage.harmless = false);
    }
    report.verdict = Soundness::from_damages(report.damages).word();
    Ok(report)
}

/// Checks the store, or a private copy of it. A busy member overtakes every pass over a large store.
fn examine_store(paths: &MemberPaths, deep: bool) -> Outcome<CheckReport> {
    match MemberContents::new(paths.clone(), false).on_checkpoint(|store| pass(store, deep)) {
        // A copy ends at the first damage. Only a pass over the store itself lists all of it.
        Err(damage @ Failure::Damage(_)) => {
            with_store(&paths.vfs, &paths.store, SCHEMA, |store| pass(store, deep)).map_err(|_| damage)
        }
        done => done,
    }
}

fn pass(store: &Store, deep: bool) -> Result<CheckReport, Error> {
    let mut findings = Findings { sound_extents: deep.then(SoundExtents::default), ..Findings::default() };
    store.check_head(&mut findings);
    let in_head = findings.damage.len();
    let used = store.used_runs()?;
    let start_rebuilds_map = used.is_none();
    let total = used.map_or(0, |runs| runs.iter().map(|(_, n)| n).sum::<u64>());
    let mut progress = Progress::new("checking", ProgressUnit::Bytes, total * PAGE);
    let (trees, extents) = walk(store, &mut findings, &mut progress)?;
    drop(progress);
    let whole = trees.iter().all(|tree| tree.damages == 0);
    let before = findings.count;
    let pages = store.check_space(extents, whole, &mut findings)?;
    let space_map = match findings.count - before {
        0 if whole => "sound",
        0 => "unknown",
        _ => "damaged",
    };
    let mut content = None;
    let mut older = Vec::new();
    if deep {
        if whole && StoreKind::of(store) == StoreKind::Keys {
            content = Some(check_content(store, &mut findings)?);
        }
        for seq in store.seqs_before() {
            older.push(OlderCheckpoint { seq, state: check_older(store, seq, &mut findings)? });
        }
    }
    let mut damage = damage::list(&findings, store.schema());
    for (at, found) in damage.iter_mut().enumerate() {
        // A start replaces what is damaged in the head. Whether the log reaches an older checkpoint is its own finding.
        let is_spare_copy = found.tree.as_deref() == Some(DICTIONARIES.name) && store.has_all_dictionaries();
        let is_map = at as u64 == before && start_rebuilds_map && whole;
        found.harmless = at < in_head || is_spare_copy || is_map;
    }
    Ok(CheckReport {
        file: store.path().display().to_string(),
        checkpoint: store.slot().seq,
        // The walk has reported a store that cannot be read.
        takeover_unfinished: is_witness_store(store.view()).unwrap_or(false),
        trees,
        pages,
        space_map,
        content,
        older,
        damages_needing_log: if store.refused().is_some() { in_head } else { 0 },
        log_state: "none",
        log: None,
        damage,
        damages: findings.count,
        log_damages: 0,
        missing: None,
        verdict: "",
    })
}

type Extents = Vec<(u64, u64)>;

fn walk(
    store: &Store,
    findings: &mut Findings,
    progress: &mut Progress,
) -> Result<(Vec<TreeReport>, Extents), Error> {
    let mut extents = Vec::new();
    let mut trees = Vec::new();
    for tree in store.schema() {
        let before = findings.count;
        let stats = store.check_tree(tree, findings, &mut |extent| {
            extents.push((extent.page.get(), u64::from(extent.npages)));
            progress.tick(u64::from(extent.npages) * PAGE);
            Ok(())
        })?;
        trees.push(TreeReport {
            name: tree.name,
            height: stats.height,
            entries: stats.entries,
            bytes: stats.bytes,
            leaves: stats.leaves,
            branches: stats.branches,
            blobs: stats.blobs,
            pages: stats.pages,
            used_bytes: stats.used,
            damages: findings.count - before,
        });
    }
    Ok((trees, extents))
}

fn check_content(store: &Store, findings: &mut Findings) -> Result<ContentReport, Error> {
    let stored = InspectedStore::new(store.view())?;
    let entries: u64 = store.slot().roots.iter().map(|(_, root)| root.entries).sum();
    let mut progress = Progress::new("comparing the trees", ProgressUnit::Things("entries"), entries);
    let mut found = |damage: Corruption| {
        let file = store.path().to_path_buf();
        findings.add(Corruption { file, ..damage }.into(), None);
    };
    let mut tick = || {
        progress.tick(1);
        Ok(())
    };
    let done = stored.check(&mut tick, &mut found);
    let ContentCheck { records, changes, keys, live_keys, attachments } = done?;
    Ok(ContentReport { records, changes, keys, live_keys, attachments })
}

fn check_older(newest: &Store, seq: u64, findings: &mut Findings) -> Result<&'static str, Error> {
    let Some(store) = newest.before(seq)? else { return Ok("let go") };
    let mut its = Findings { sound_extents: findings.sound_extents.take(), ..Findings::default() };
    let pages: u64 = store.file_pages();
    let mut progress = Progress::new("checking an older checkpoint", ProgressUnit::Bytes, pages * PAGE);
    let walked = walk(&store, &mut its, &mut progress);
    findings.sound_extents = its.sound_extents.take();
    match walked {
        Ok(_) => {}
        // The member has reused its pages. That is no damage, because a start uses the newest checkpoint.
        Err(Error::Overtaken { .. }) => return Ok("let go"),
        Err(other) => return Err(other),
    }
    let state = if its.count == 0 { "sound" } else { "damaged" };
    for (error, keys) in its.damage {
        let known = |(other, _): &(Error, _)| other.to_string() == error.to_string();
        if !findings.damage.iter().any(known) {
            findings.add(error, keys);
        }
    }
    Ok(state)
}

fn print(report: &CheckReport, args: &cli::CheckArgs, output: &mut Output) -> Outcome<()> {
    let mut table = StreamingTable::new(TREE_COLUMNS);
    for tree in &report.trees {
        let state = if tree.damages == 0 { "sound".to_owned() } else { counted(tree.damages, "damage") };
        let fill = percent(tree.used_bytes, tree.pages * PAGE);
        table.row(output, vec![tree.name.into(), grouped(tree.entries), grouped(tree.pages), fill, state])?;
    }
    table.end(output)?;
    output.line("")?;
    let mut facts = FactList::default();
    let space_map = match report.space_map {
        "unknown" => "agrees as far as the trees could be walked",
        state => state,
    };
    facts.add("space map", space_map);
    if args.deep {
        facts.add(
            "content",
            match &report.content {
                None => "not compared, since not all of it could be read".to_owned(),
                Some(content) => format!(
                    "{}, {} of {} keys live, {}",
                    counted(content.records, "record"),
                    grouped(content.live_keys),
                    grouped(content.keys),
                    counted(content.attachments, "attachment")
                ),
            },
        );
        let older = report.older.iter().map(|older| format!("{} {}", older.seq, older.state));
        let older = older.collect::<Vec<_>>().join(", ");
        facts.add("older checkpoints", if older.is_empty() { "none".to_owned() } else { older });
    }
    match (report.log_state, &report.log) {
        (_, Some(log)) => log.facts(&mut facts),
        ("none", None) => facts.add("log", "none found"),
        (state, None) => facts.add("log", state),
    }
    facts.print(output)?;
    output.line("")?;
    damage::print(output, &report.damage, report.damages)?;
    // Without damage, the command fails with this sentence.
    if let Some(missing) = report.missing.as_ref().filter(|_| report.damages > 0) {
        output.line(&missing.to_string())?;
    }
    if report.is_harmless() {
        output.line("no data is lost, and a member starts on these files: check the disk")?;
    }
    let about = format!("checkpoint {} of {}, {}", report.checkpoint, report.file, size(report.pages * PAGE));
    let places = match report.log_damages {
        0 => about.clone(),
        in_log if in_log == report.damages => format!("the WAL of {}", report.file),
        _ => format!("the WAL and in {about}"),
    };
    let (paint, verdict) = match report.damages {
        0 if report.missing.is_some() => (TextStyle::Bad, format!("incomplete: {about}")),
        0 => (TextStyle::Good, format!("sound: {about}")),
        n => (TextStyle::Bad, format!("damaged: {} in {places}", counted(n, "damage"))),
    };
    output.line(&output.paint(paint, &verdict))
}
