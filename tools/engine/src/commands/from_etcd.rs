// SPDX-License-Identifier: Apache-2.0
//! `engine restore` of a snapshot of etcd: a member of a new cluster with etcd's data.
//!
//! Owns      the conversion of etcd's database and WAL to a data directory.
//! Holds     1. revisions, leases, users and roles are those of the snapshot, and so is the hash of all revisions;
//!           2. a snapshot that does not fit its checksum makes nothing.
//! Never     changes the snapshot.

use std::fs::File;
use std::path::Path;

use cairn_backup::files::SnapshotFile;
use cairn_backup::load;
use cairn_engine::Db;
use cairn_etcd::{
    EtcdDatabase, LoadError, LoadSummary, LogReplayer, Release, ReplayError, ReplaySummary, log::EtcdEntry,
};
use cairn_mvcc::SCHEMA;
use serde::Serialize;

use super::founding::{ClusterPlan, NewCluster, found_on_loaded};
use crate::cli;
use crate::outcome::{Failure, Outcome, Soundness};
use crate::output::{FactList, Output};
use crate::target::{self, NewDataDir};
use cairn_cli::progress::{Progress, ProgressUnit};
use cairn_common::text::{grouped, size};

/// etcd's default cost of a password hash.
const BCRYPT_COST: u32 = 10;

#[derive(Serialize)]
struct SnapshotReport {
    snapshot: String,
    snapshot_bytes: u64,
    #[serde(flatten)]
    made: ConvertedMember,
}

/// What a new member took from etcd's database and WAL.
#[derive(Serialize)]
pub(super) struct ConvertedMember {
    changes: u64,
    leases: u64,
    users: u64,
    roles: u64,
    #[serde(skip)]
    pub(super) replayed: ReplaySummary,
    /// How many requests of the WAL passed only the checks of the release that wrote it.
    #[serde(skip)]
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

pub(crate) fn run(args: &cli::RestoreArgs, output: &mut Output) -> Outcome {
    let founding = ClusterPlan::from_args(args)?;
    let file = args.file.as_path();
    let bytes = std::fs::metadata(file).map_err(|e| Failure::io("measure", file, &e))?.len();
    // A compressed snapshot is unpacked on the volume of the new directory.
    let scratch = args.dir.ancestors().find(|dir| dir.is_dir()).unwrap_or(Path::new("."));
    let snapshot = SnapshotFile::open(file, scratch)?;
    if !args.skip_hash_check {
        snapshot.check()?;
    }
    let source = EtcdDatabase::open(snapshot.into_file()).map_err(|error| refused(file, error))?;
    let made = make(file, &source, None, args, founding)?;
    let restored = SnapshotReport { snapshot: file.display().to_string(), snapshot_bytes: bytes, made };
    if output.json {
        return output.json(&restored).map(|()| Soundness::Sound);
    }
    let mut facts = FactList::default();
    facts.add("snapshot", format!("{}, {}, of etcd", restored.snapshot, size(bytes)));
    restored.made.print(facts, &args.dir, output)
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
    pub(super) fn print(&self, mut facts: FactList, dir: &Path, output: &mut Output) -> Outcome {
        facts.add("  changes", grouped(self.changes));
        facts.add("  leases", grouped(self.leases));
        facts.add("  users", format!("{}, and {} roles", grouped(self.users), grouped(self.roles)));
        self.new_cluster.facts(&mut facts);
        facts.print(output)?;
        output.line("")?;
        output.line(&format!("restored to {}: start the member on it", dir.display()))?;
        Ok(Soundness::Sound)
    }
}

pub(super) fn refused(file: &Path, error: LoadError) -> Failure {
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
