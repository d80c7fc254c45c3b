// SPDX-License-Identifier: Apache-2.0
//! `engine info`: what a store is, without walking its trees.

use std::cell::Cell;
use std::fs;
use std::os::unix::fs::MetadataExt;

use cairn_engine::Error;
use cairn_engine::inspect::{Findings, RingPosition, Store, with_store};
use cairn_mvcc::SCHEMA;
use serde::Serialize;

use super::damage::{self, DamageReport};
use super::follow::MemberContents;
use super::log::{self, LogReport};
use super::revisions::RevisionContents;
use super::{PAGE, kind};
use crate::bytes::percent;
use crate::cli;
use crate::member_paths::MemberPaths;
use crate::outcome::{Outcome, Soundness};
use crate::output::{Column, FactList, Output, StreamingTable, left, right};
use crate::store_kind::StoreKind;
use cairn_common::text::{grouped, size};

#[derive(Serialize)]
struct InfoReport {
    file: String,
    format: u32,
    page_bytes: u64,
    uuid: String,
    install: String,
    file_bytes: u64,
    /// The space that the file takes on disk, without its holes.
    disk_bytes: u64,
    checkpoint: CheckpointInfo,
    /// `None` if anything is damaged.
    with_log: Option<RevisionInfo>,
    slots: Vec<SlotReport>,
    /// `None` if the space map is damaged.
    space: Option<SpaceInfo>,
    trees: Vec<TreeInfo>,
    log: Option<LogReport>,
    damage: Vec<DamageReport>,
}

#[derive(Serialize)]
struct CheckpointInfo {
    seq: u64,
    applied_index: u64,
    applied_term: u64,
    revision: i64,
    compact_revision: i64,
    live_bytes: i64,
}

/// The revisions of all acknowledged data: the checkpoint with the WAL applied.
#[derive(Serialize, Clone, Copy)]
struct RevisionInfo {
    revision: i64,
    compact_revision: i64,
}

#[derive(Serialize)]
struct SlotReport {
    page: u64,
    state: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    seq: Option<u64>,
}

#[derive(Serialize)]
struct SpaceInfo {
    file_pages: u64,
    used_pages: u64,
    /// The end of the last page in use.
    high_water: u64,
}

#[derive(Serialize)]
struct TreeInfo {
    id: u8,
    name: &'static str,
    kind: &'static str,
    height: u8,
    entries: u64,
    bytes: u64,
    root_page: Option<u64>,
}

const TREE_COLUMNS: &[Column] =
    &[right("ID"), left("TREE"), left("KIND"), right("HEIGHT"), right("ENTRIES"), right("BYTES")];

pub(crate) fn run(args: &cli::MemberArgs, output: &mut Output) -> Outcome {
    let paths = MemberPaths::find_readable(args)?.with_known_data()?;
    let (mut report, mut damages) = with_store(&paths.vfs, &paths.store, SCHEMA, read)?;
    report.file = paths.store_file().display().to_string();
    if let Some(dir) = &paths.log {
        match log::inspect(dir, Some(&paths)) {
            Ok(log) => report.log = Some(log),
            Err(error @ Error::Corrupt(_)) => {
                report.damage.push(DamageReport::new(&error, None, SCHEMA));
                damages += 1;
            }
            Err(other) => return Err(other.into()),
        }
    }
    let metadata = fs::metadata(paths.store_file());
    let metadata = metadata.map_err(|e| crate::outcome::Failure::io("measure", &paths.store_file(), &e))?;
    report.disk_bytes = metadata.blocks() * 512;
    if damages == 0 {
        report.with_log = Some(with_log(paths)?);
    }
    if output.json {
        output.json(&report)?;
    } else {
        print(&report, damages, output)?;
    }
    Ok(Soundness::from_damages(damages))
}

/// Returns the revisions after the whole WAL is applied.
fn with_log(paths: MemberPaths) -> Outcome<RevisionInfo> {
    if let Some(kind @ StoreKind::Revisions) = paths.kind() {
        let totals = kind.totals(RevisionContents::read(&paths)?.view)?;
        return Ok(RevisionInfo { revision: totals.revision, compact_revision: totals.compact_revision });
    }
    MemberContents::new(paths, true).follow(&Cell::new(0), |stored| {
        Ok(RevisionInfo { revision: stored.revision(), compact_revision: stored.compact_revision() })
    })
}

fn read(store: &Store) -> Result<(InfoReport, u64), Error> {
    let mut findings = Findings::default();
    store.check_head(&mut findings);
    let used = store.used_runs()?;
    if used.is_none() {
        store.check_space(Vec::new(), false, &mut findings)?;
    }
    let slot = store.slot();
    let totals = StoreKind::of(store).totals(store.view())?;
    let trees = slot.roots.iter().filter_map(|(id, root)| {
        let tree = store.schema().iter().find(|tree| tree.id == *id)?;
        Some(TreeInfo {
            id: *id,
            name: tree.name,
            kind: kind(tree.kind),
            height: root.height,
            entries: root.entries,
            bytes: root.bytes,
            root_page: root.ptr.map(|ptr| ptr.page.get()),
        })
    });
    let slots = store.ring().map(|(page, position)| {
        let (state, seq) = match position {
            RingPosition::Whole(slot) => ("whole", Some(slot.seq)),
            RingPosition::Blank => ("blank", None),
            RingPosition::Broken => ("broken", None),
        };
        SlotReport { page: page.get(), state, seq }
    });
    let report = InfoReport {
        file: store.path().display().to_string(),
        format: store.format(),
        page_bytes: PAGE,
        uuid: format!("{:016x}", store.superblock().uuid),
        install: format!("{:016x}", store.superblock().install.0),
        file_bytes: store.file_pages() * PAGE,
        disk_bytes: 0,
        checkpoint: CheckpointInfo {
            seq: slot.seq,
            applied_index: slot.meta.applied_index,
            applied_term: slot.meta.applied_term,
            revision: totals.revision,
            compact_revision: totals.compact_revision,
            live_bytes: totals.live_bytes,
        },
        with_log: None,
        slots: slots.collect(),
        space: used.map(|used| SpaceInfo {
            file_pages: store.file_pages(),
            used_pages: used.iter().map(|(_, n)| n).sum(),
            high_water: slot.high_water,
        }),
        trees: trees.collect(),
        log: None,
        damage: damage::list(&findings, store.schema()),
    };
    Ok((report, findings.count))
}

fn print(report: &InfoReport, damages: u64, output: &mut Output) -> Outcome<()> {
    let mut facts = FactList::default();
    facts.add("store", &report.file);
    facts.add("format", format!("{}, pages of {}", report.format, size(report.page_bytes)));
    facts.add("file id", format!("{}, install {}", report.uuid, report.install));
    facts.add("size", format!("{}, {} on disk", size(report.file_bytes), size(report.disk_bytes)));
    facts.add(
        "space",
        match &report.space {
            None => "the space map is damaged".to_owned(),
            Some(space) => format!(
                "{} of {} pages used, {}; the last is {}",
                grouped(space.used_pages),
                grouped(space.file_pages),
                percent(space.used_pages, space.file_pages),
                grouped(space.high_water - 1),
            ),
        },
    );
    let at = &report.checkpoint;
    facts.add("checkpoint", format!("{}, at index {}, term {}", at.seq, at.applied_index, at.applied_term));
    let in_checkpoint = RevisionInfo { revision: at.revision, compact_revision: at.compact_revision };
    let RevisionInfo { revision, compact_revision } = report.with_log.unwrap_or(in_checkpoint);
    let compacted = match compact_revision {
        ..0 => "never compacted".to_owned(),
        revision => format!("compacted at {revision}"),
    };
    let behind = match revision - at.revision {
        0 => String::new(),
        n => format!("; {} in the log alone", grouped(n.unsigned_abs())),
    };
    facts.add("revision", format!("{revision}, {compacted}{behind}"));
    facts.add("live", size(u64::try_from(at.live_bytes).unwrap_or(0)));
    let slots = report.slots.iter().map(|slot| match slot.seq {
        Some(seq) => seq.to_string(),
        None => slot.state.to_owned(),
    });
    facts.add("slots", slots.collect::<Vec<_>>().join(", "));
    if let Some(log) = &report.log {
        log.facts(&mut facts);
    }
    facts.print(output)?;
    output.line("")?;
    print_trees(&report.trees, output)?;
    if damages > 0 {
        output.line("")?;
    }
    damage::print(output, &report.damage, damages)
}

fn print_trees(trees: &[TreeInfo], output: &mut Output) -> Outcome<()> {
    let mut table = StreamingTable::new(TREE_COLUMNS);
    for tree in trees {
        let cells = vec![
            tree.id.to_string(),
            tree.name.into(),
            tree.kind.into(),
            tree.height.to_string(),
            grouped(tree.entries),
            size(tree.bytes),
        ];
        table.row(output, cells)?;
    }
    table.end(output)
}
