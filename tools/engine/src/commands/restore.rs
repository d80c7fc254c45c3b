// SPDX-License-Identifier: Apache-2.0
//! `engine restore`: makes a data directory from a backup.
//!
//! Owns      the choice between the member that was copied and a member of a new cluster, which `founding` makes.
//! Holds     1. one member of several never returns under its old id, because it may have voted and acknowledged
//!              entries since the backup;
//!           2. a restored member has another history than the one that was copied.
//! Never     changes the backup.

use std::num::NonZeroU64;
use std::path::Path;

use cairn_backup::files::{BackupSource, FileFormat};
use cairn_core::Command;
use cairn_core::history::{History, HistoryEntry};
use cairn_core::replay::replay;
use cairn_engine::Options;
use cairn_engine::embedded::EmbeddedKind;
use cairn_engine::inspect::Store;
use cairn_engine::snapshot::{BackupSummary, RestoreTo, read_head, restore};
use cairn_engine::wal::LogPart;
use cairn_mvcc::SCHEMA;
use serde::Serialize;

use super::backup::{BackupReport, CopyReporter};
use super::founding::{ClusterPlan, NewCluster, REQUEST, check_bump, found};
use super::{CheckpointReport, from_continuous, from_etcd, next_step, vfs};
use crate::cli;
use crate::member_paths::{MemberPaths, format_of};
use crate::outcome::{Failure, Outcome, Soundness};
use crate::output::{FactList, Output};
use crate::store_kind::StoreKind;
use crate::target::{self, NewDataDir};
use cairn_common::text::grouped;

#[derive(Serialize)]
struct RestoreReport {
    #[serde(flatten)]
    backup: BackupReport,
    /// How many revisions the restored member skips.
    #[serde(skip_serializing_if = "Option::is_none")]
    bump_revision: Option<NonZeroU64>,
    /// Left out if the restored member is the one that was copied.
    #[serde(skip_serializing_if = "Option::is_none")]
    new_cluster: Option<NewCluster>,
}

pub(crate) fn run(args: &cli::RestoreArgs, output: &mut Output) -> Outcome {
    check_bump(args, 0)?;
    let source = BackupSource::detect(&args.file)?;
    for note in source.notes() {
        eprintln!("{note}");
    }
    match source.file() {
        Some(file) => {
            let args = &cli::RestoreArgs { file: file.to_owned(), ..args.clone() };
            // The code for snapshots also names whatever is neither a backup nor a snapshot.
            if format_of(file)? == FileFormat::Backup {
                from_backup(args, output)
            } else {
                from_etcd::run(args, output)
            }
        }
        None if source == BackupSource::Continuous => from_continuous::run(args, output),
        None if args.file.is_dir() => from_etcd::run(args, output),
        None => Err(Failure::Unable(format!("{} is no file", args.file.display()))),
    }
}

fn from_backup(args: &cli::RestoreArgs, output: &mut Output) -> Outcome {
    let file = &args.file;
    let mut from_flags = ClusterPlan::from_flags(args)?;
    let head = read_head(&*vfs(), file)?;
    check_bump(args, head.checkpoint.stamp)?;
    let Some(mut part) = head.log else {
        let file = file.display();
        return Err(Failure::Unable(format!("{file} has no log with it: it was not made by engine backup")));
    };
    if let (Some(plan), Some(_)) = (&mut from_flags, EmbeddedKind::of_log_owner(part.member_id)) {
        plan.bind_to_state(&format!("{:x}-{}", part.base.install.0, part.last_index()));
    }
    let stays_embedded = EmbeddedKind::of_log_owner(part.member_id).is_some() && from_flags.is_none();
    if stays_embedded && args.wal_dir.is_some() {
        return Err(Failure::Usage(
            "an embedded store keeps its WAL in its directory: leave out --wal-dir".into(),
        ));
    }
    let kind = match EmbeddedKind::of_log_owner(part.member_id) {
        Some(EmbeddedKind::RevisionStore) => MemberPaths::kind_at(file).unwrap_or(StoreKind::Revisions),
        _ => StoreKind::Keys,
    };
    if kind != StoreKind::Keys && (from_flags.is_some() || args.bump_revision.is_some()) {
        let file = file.display();
        return Err(Failure::Unable(format!(
            "{file} has no keys, so it makes no cluster: restore it without flags"
        )));
    }
    let target = NewDataDir::begin(&args.dir)?.with_log_in(args.wal_dir.as_deref())?;
    let install = target::install()?;
    let dir = target.store().to_path_buf();
    let options = Options::default();
    let to = RestoreTo { dir, schema: kind.schema(), options, install, log: None };
    let mut progress = CopyReporter::new("restoring", head.checkpoint.pages);
    let installed = restore(file, &to, &mut |step| progress.step(step))?;
    drop(progress);
    let metadata = std::fs::metadata(file).map_err(|e| Failure::io("measure", file, &e))?;
    let copied = BackupSummary {
        seq: head.checkpoint.seq,
        applied_index: installed.meta.applied_index,
        applied_term: installed.meta.applied_term,
        last_index: part.last_index(),
        frames: installed.frames,
        pages: installed.pages,
        bytes: metadata.len(),
    };
    let store = Store::open(&vfs(), target.store(), SCHEMA)?;
    let backup = BackupReport::new(file, &copied, &part, &CheckpointReport::from_store(&store)?);
    let plan = match from_flags {
        None if kind == StoreKind::Keys => keep_or_found(&store, &mut part, args)?,
        plan => plan,
    };
    drop(store);
    // The skip follows the whole log as one more entry, so that the member itself assigns the revisions.
    if let Some(by) = args.bump_revision {
        part.append(REQUEST, Command::Skip { by: by.get() }.encode(0));
    }
    let new_cluster = match plan {
        None => {
            target.make_log(&part, install)?;
            target.finish()?;
            None
        }
        Some(plan) => Some(found(target, part, &plan, install, |_, _| Ok(()))?),
    };
    done(&RestoreReport { backup, bump_revision: args.bump_revision, new_cluster }, &args.dir, output)
}

/// Returns a new cluster, unless the cluster has one member at the end of the WAL. That member stays who it is, but
/// its WAL gets an entry that ends the history.
fn keep_or_found(store: &Store, part: &mut LogPart, args: &cli::RestoreArgs) -> Outcome<Option<ClusterPlan>> {
    let state = replay(&store.in_memory()?, part.entries.clone(), |_| Ok(()))?;
    // One member of several may have voted and acknowledged entries since the backup, so it cannot return.
    if state.cluster().members.iter().count() > 1 {
        return ClusterPlan::from_args(args).map(Some);
    }
    if History::lock(&state.history()).record.id != 0 {
        part.append(REQUEST, HistoryEntry::Name { id: 0, seen_index: u64::MAX }.encode(0));
    }
    Ok(None)
}

fn done(restored: &RestoreReport, dir: &Path, output: &mut Output) -> Outcome {
    if output.json {
        output.json(restored)?;
        return Ok(Soundness::Sound);
    }
    let mut facts = FactList::default();
    restored.backup.facts(&mut facts);
    if let Some(by) = restored.bump_revision {
        facts.add("revisions", format!("{} are passed over, and compacted", grouped(by.get())));
    }
    if let Some(new) = &restored.new_cluster {
        new.facts(&mut facts);
    }
    facts.print(output)?;
    output.line("")?;
    output.line(&format!("restored to {}: {}", dir.display(), next_step(dir)))?;
    Ok(Soundness::Sound)
}
