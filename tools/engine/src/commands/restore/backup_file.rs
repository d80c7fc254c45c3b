// SPDX-License-Identifier: Apache-2.0
//! A file of `engine backup` as the source of a restore.
//!
//! Owns      the choice between the member that was copied and a member of a new cluster, which `founding` makes.
//! Holds     1. one member of several never returns under its old id, because it may have voted and acknowledged
//!              entries since the backup;
//!           2. a restored member has another history than the one that was copied.
//! Never     changes the backup.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_core::Command;
use cairn_core::history::HistoryEntry;
use cairn_core::stored::StoreSummary;
use cairn_engine::Options;
use cairn_engine::embedded::EmbeddedKind;
use cairn_engine::inspect::Store;
use cairn_engine::io::Vfs;
use cairn_engine::snapshot::{BackupFiles, BackupSummary, RestoreTo, read_head, restore};
use cairn_engine::wal::LogPart;
use cairn_mvcc::SCHEMA;
use cairn_restore::{Accepted, Plan, SourceEnd};

use super::Source;
use super::report::RestoreReport;
use crate::cli::RestoreArgs;
use crate::commands::backup::{BackupReport, CopyReporter};
use crate::commands::founding::{ClusterPlan, REQUEST, found};
use crate::commands::{CheckpointReport, vfs};
use crate::member_paths::MemberPaths;
use crate::outcome::{Failure, Outcome};
use crate::output::FactList;
use crate::store_kind::StoreKind;
use crate::target::{self, NewDataDir};

pub(super) struct BackupFile {
    file: PathBuf,
    kind: StoreKind,
    checkpoint_seq: u64,
    pages: u64,
    /// The entries after the checkpoint.
    log: LogPart,
    /// The store with the whole WAL applied.
    state: StoreSummary,
}

pub(super) fn inspect(file: &Path) -> Outcome<BackupFile> {
    let head = read_head(&*vfs(), file)?;
    let Some(log) = head.log else {
        let file = file.display();
        return Err(Failure::Unable(format!("{file} has no log with it: it was not made by engine backup")));
    };
    let kind = match EmbeddedKind::of_log_owner(log.member_id) {
        Some(EmbeddedKind::RevisionStore) => MemberPaths::kind_at(file).unwrap_or(StoreKind::Revisions),
        _ => StoreKind::Keys,
    };
    let mut state = StoreSummary::default();
    if kind == StoreKind::Keys {
        let files: Arc<dyn Vfs> = Arc::new(BackupFiles::open(&*vfs(), file)?);
        state = StoreSummary::of_store(&Store::open(&files, file, SCHEMA)?, log.clone())?;
    }
    let (checkpoint_seq, pages) = (head.checkpoint.seq, head.checkpoint.pages);
    Ok(BackupFile { file: file.to_owned(), kind, checkpoint_seq, pages, log, state })
}

impl BackupFile {
    /// Returns the new cluster, or `None` if the member or the embedded store stays who it is.
    fn choose_cluster(&self, args: &RestoreArgs) -> Outcome<Option<ClusterPlan>> {
        let from_flags = ClusterPlan::from_flags(args)?;
        let is_embedded = EmbeddedKind::of_log_owner(self.log.member_id).is_some();
        if is_embedded && from_flags.is_none() && args.wal_dir.is_some() {
            let text = "an embedded store keeps its WAL in its directory: leave out --wal-dir";
            return Err(Failure::Usage(text.into()));
        }
        if self.kind != StoreKind::Keys && (from_flags.is_some() || args.bump_revision.is_some()) {
            let file = self.file.display();
            return Err(Failure::Unable(format!(
                "{file} has no keys, so it makes no cluster: restore it without flags"
            )));
        }
        let mut cluster = match from_flags {
            Some(cluster) => cluster,
            // One member of several may have voted and acknowledged entries since the backup, so it cannot return.
            None if self.state.members.len() > 1 => ClusterPlan::from_args(args)?,
            None => return Ok(None),
        };
        let SourceEnd { cluster_id, term, index, .. } = self.plan().end;
        let owner = if is_embedded { self.log.base.install.0 } else { cluster_id };
        cluster.bind_to_state(&format!("{owner:x}-{term}-{index}"));
        Ok(Some(cluster))
    }
}

impl Source for BackupFile {
    fn plan(&self) -> Plan {
        let StoreSummary { cluster_id, revision, last_entry, users, registry, .. } = self.state.clone();
        let facts = vec![("backup".to_owned(), format!("{}, at revision {revision}", self.file.display()))];
        let end = SourceEnd { cluster_id, term: last_entry.term.0, index: last_entry.index.0, revision };
        Plan { facts, end, highest_revision: revision, users, registry, ..Plan::default() }
    }

    fn execute(self: Box<Self>, _accepted: &Accepted, args: &RestoreArgs) -> Outcome<RestoreReport> {
        let cluster = self.choose_cluster(args)?;
        let BackupFile { ref file, kind, checkpoint_seq, pages, log: mut part, state } = *self;
        let target = NewDataDir::begin(&args.dir)?.with_log_in(args.wal_dir.as_deref())?;
        let install = target::install()?;
        let dir = target.store().to_path_buf();
        let options = Options::default();
        let to = RestoreTo { dir, schema: kind.schema(), options, install, log: None };
        let mut progress = CopyReporter::new("restoring", pages);
        let installed = restore(file, &to, &mut |step| progress.step(step))?;
        drop(progress);
        let metadata = std::fs::metadata(file).map_err(|e| Failure::io("measure", file, &e))?;
        let copied = BackupSummary {
            seq: checkpoint_seq,
            applied_index: installed.meta.applied_index,
            applied_term: installed.meta.applied_term,
            last_index: part.last_index(),
            frames: installed.frames,
            pages: installed.pages,
            bytes: metadata.len(),
        };
        let store = Store::open(&vfs(), target.store(), SCHEMA)?;
        let backup = BackupReport::new(file, &copied, &part, &CheckpointReport::from_store(&store)?);
        drop(store);
        if cluster.is_none() && state.has_history_id {
            part.append(REQUEST, HistoryEntry::Name { id: 0, seen_index: u64::MAX }.encode(0));
        }
        // The skip follows the whole log as one more entry, so that the member itself assigns the revisions.
        if let Some(by) = args.bump_revision {
            part.append(REQUEST, Command::Skip { by: by.get() }.encode(0));
        }
        let mut facts = FactList::default();
        backup.facts(&mut facts);
        let mut report = RestoreReport::new(facts, &backup);
        match cluster {
            None => {
                target.make_log(&part, install)?;
                target.finish()?;
            }
            Some(cluster) => report.cluster = Some(found(target, part, &cluster, install, |_, _| Ok(()))?),
        }
        Ok(report)
    }
}
