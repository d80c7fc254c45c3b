// SPDX-License-Identifier: Apache-2.0
//! A snapshot in etcd's format as the source of a restore.
//!
//! Owns      the conversion of etcd's database and WAL to a data directory.
//! Holds     1. revisions, leases, users and roles are those of the snapshot, and so is the hash of all revisions;
//!           2. a snapshot that does not fit its checksum makes nothing.
//! Never     changes the snapshot.

use std::fs::File;
use std::path::{Path, PathBuf};

use cairn_backup::files::SnapshotFile;
use cairn_backup::load;
use cairn_core::quota::NearQuota;
use cairn_engine::Db;
use cairn_etcd::{
    EtcdDatabase, LoadError, LoadSummary, LogReplayer, Release, ReplayError, ReplaySummary, log::EtcdEntry,
};
use cairn_mvcc::{SCHEMA, StoredChange};
use cairn_restore::{Accepted, Loss, Plan, SourceEnd};
use serde::Serialize;
use serde_json::json;

use super::Source;
use super::report::RestoreReport;
use crate::cli;
use crate::commands::founding::{ClusterPlan, NewCluster, found_on_loaded};
use crate::outcome::{Failure, Outcome};
use crate::output::FactList;
use crate::target::{self, NewDataDir};
use cairn_cli::progress::{Progress, ProgressUnit};
use cairn_common::text::{grouped, size};

/// etcd's default cost of a password hash.
const BCRYPT_COST: u32 = 10;

pub(super) struct Snapshot {
    file: PathBuf,
    file_bytes: u64,
    database: EtcdDatabase<File>,
    plan: Plan,
    /// The checksum of all keys and values.
    content_crc: u32,
    has_etcd_ids: bool,
}

/// What a new member took from etcd's database and WAL.
pub(super) struct ConvertedMember {
    changes: u64,
    leases: u64,
    users: u64,
    roles: u64,
    pub(super) replayed: ReplaySummary,
    /// How many requests of the WAL passed only the checks of the release that wrote it.
    pub(super) accepted_by_release: u64,
    new_cluster: NewCluster,
}

/// The entries of etcd's WAL after its database.
pub(super) struct EtcdLog<'a> {
    pub(super) entries: &'a [EtcdEntry],
    /// The release that wrote them, if the operator has named it.
    pub(super) release: Option<Release>,
    /// Names etcd's cluster and the last entry.
    pub(super) position: String,
}

/// A compressed snapshot is unpacked in `scratch`.
pub(super) fn inspect(
    file: &Path,
    args: &cli::RestoreArgs,
    scratch: &Path,
    has_etcd_ids: bool,
) -> Outcome<Snapshot> {
    let file_bytes = std::fs::metadata(file).map_err(|e| Failure::io("measure", file, &e))?.len();
    let snapshot = SnapshotFile::open(file, scratch)?;
    if !args.skip_hash_check {
        snapshot.check()?;
    }
    let database = EtcdDatabase::open(snapshot.into_file()).map_err(|error| refused(file, error))?;
    let mut crc = crc32fast::Hasher::new();
    let add_to_crc = |change: StoredChange<'_>| {
        crc.update(change.kv.key);
        crc.update(change.kv.value);
        Ok(())
    };
    let revision = database.changes(add_to_crc).map_err(|error| refused(file, error))?;
    let source = format!("{}, {}, at revision {revision}", file.display(), size(file_bytes));
    let mut losses = Vec::new();
    // `etcdutl` has no flag with which to accept a loss.
    if !has_etcd_ids && let Some(near) = database.near_quota().map_err(|error| refused(file, error))? {
        let NearQuota { used_bytes, quota_bytes } = near;
        losses.push(Loss::Quota { used_bytes, quota_bytes, needed_bytes: near.restored_bytes_max() });
    }
    let plan = Plan {
        losses,
        facts: vec![("snapshot".to_owned(), source)],
        end: SourceEnd { revision, ..SourceEnd::default() },
        highest_revision: revision,
        ..plan_of_database(file, &database)?
    };
    Ok(Snapshot {
        file: file.to_owned(),
        file_bytes,
        database,
        plan,
        content_crc: crc.finalize(),
        has_etcd_ids,
    })
}

/// Returns a plan that has only the users and the registry of etcd's database in `file`.
pub(super) fn plan_of_database(file: &Path, database: &EtcdDatabase<File>) -> Outcome<Plan> {
    let users = database.users().map_err(|error| refused(file, error))?;
    let registry = database.registry().map_err(|error| refused(file, error))?;
    Ok(Plan { users, registry, ..Plan::default() })
}

impl Source for Snapshot {
    fn plan(&self) -> Plan {
        self.plan.clone()
    }

    fn execute(self: Box<Self>, _accepted: &Accepted, args: &cli::RestoreArgs) -> Outcome<RestoreReport> {
        let mut founding = ClusterPlan::from_args(args)?;
        if !self.has_etcd_ids {
            // The Raft term begins again, and a client that knows the cluster's id would take its members for stale.
            let index = self.database.consistent_index().map_err(|error| refused(&self.file, error))?;
            let revision = self.plan.end.revision;
            founding.bind_to_state(&format!("snapshot-{index}-{revision}-{:x}", self.content_crc));
        }
        let made = make(&self.file, &self.database, None, args, founding)?;
        let fields =
            json!({ "snapshot": self.file.display().to_string(), "snapshot_bytes": self.file_bytes });
        Ok(made.into_report(FactList(self.plan.facts), &fields))
    }
}

pub(super) fn open(file: &Path) -> Outcome<EtcdDatabase<File>> {
    EtcdDatabase::open(File::open(file).map_err(|e| Failure::io("open", file, &e))?)
        .map_err(|error| refused(file, error))
}

/// Makes the data directory from etcd's database in `file`, and the entries of etcd's WAL after it.
pub(super) fn make(
    file: &Path,
    source: &EtcdDatabase<File>,
    log: Option<&EtcdLog<'_>>,
    args: &cli::RestoreArgs,
    mut founding: ClusterPlan,
) -> Outcome<ConvertedMember> {
    let target = NewDataDir::begin(&args.dir)?.with_log_in(args.wal_dir.as_deref())?;
    let install = target::install()?;
    let db = Db::create(target.store(), SCHEMA, install, target::store_options())?;
    let mut progress = Progress::new("restoring", ProgressUnit::Bytes, source.bytes());
    let loaded = source.load(&db, &mut |db, bytes| {
        progress.tick(bytes as u64);
        load::fold(db)
    });
    drop(progress);
    let LoadSummary { changes, leases, users, roles, .. } = loaded.map_err(|error| refused(file, error))?;
    let (replayed, accepted_by_release) = log.map(|log| replay(&db, log)).transpose()?.unwrap_or_default();
    if let Some(EtcdLog { position, .. }) = log {
        // The number of replayed requests becomes the index of the new log, so it is part of the state.
        let bump = args.bump_revision.map_or(0, u64::from);
        founding.bind_to_state(&format!("{position}-{}-{accepted_by_release}-{bump}", replayed.requests));
    }
    let new_cluster = found_on_loaded(target, db, install, replayed.requests, args, &founding)?;
    Ok(ConvertedMember { changes, leases, users, roles, replayed, accepted_by_release, new_cluster })
}

/// Applies the WAL. Also returns how many requests passed only the checks of its release.
fn replay(db: &Db, log: &EtcdLog<'_>) -> Outcome<(ReplaySummary, u64)> {
    let mut replay = LogReplayer::new(db, log.release)?;
    let mut progress =
        Progress::new("applying etcd's log", ProgressUnit::Things("entries"), log.entries.len() as u64);
    for entry in log.entries {
        replay.apply(entry, &|password| bcrypt::hash(password, BCRYPT_COST).ok())?;
        load::fold(db)?;
        progress.tick(1);
    }
    let accepted_by_release = replay.accepted_by_release();
    Ok((replay.finish(), accepted_by_release))
}

impl From<ReplayError> for Failure {
    fn from(error: ReplayError) -> Failure {
        let next_step = match error {
            ReplayError::State(fatal) => return fatal.into(),
            ReplayError::ReleaseNeeded { .. } | ReplayError::WrongRelease { .. } => {
                "run the same command again with --etcd-version set to what `etcd --version` prints"
            }
            _ => "start etcd again, check that request's keys, and run `cairnctl migrate live`",
        };
        Failure::Unable(format!("{error}: {next_step}"))
    }
}

impl ConvertedMember {
    /// `facts` and `fields` describe the source.
    pub(super) fn into_report(self, mut facts: FactList, fields: &impl Serialize) -> RestoreReport {
        facts.add("  changes", grouped(self.changes));
        facts.add("  leases", grouped(self.leases));
        facts.add("  users", format!("{}, and {} roles", grouped(self.users), grouped(self.roles)));
        let mut report = RestoreReport::new(facts, fields);
        for (name, count) in
            [("changes", self.changes), ("leases", self.leases), ("users", self.users), ("roles", self.roles)]
        {
            report.add_field(name, &count);
        }
        report.cluster = Some(self.new_cluster);
        report
    }
}

pub(crate) fn refused(file: &Path, error: LoadError) -> Failure {
    match error {
        LoadError::Store(error @ cairn_mvcc::LoadError::Refused { .. }) => Failure::Unable(format!(
            "{}: {error}: start etcd on these data, write one key, compact at the newest revision, and save a snapshot",
            file.display()
        )),
        LoadError::Store(error) => Failure::Unable(format!("{}: {error}", file.display())),
        LoadError::NoBucket(_) | LoadError::Newer { .. } => {
            Failure::Unable(format!("{}: {error}", file.display()))
        }
        error => Failure::Damage(format!("{}: {error}", file.display())),
    }
}
