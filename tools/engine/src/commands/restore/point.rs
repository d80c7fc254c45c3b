// SPDX-License-Identifier: Apache-2.0
//! A point of a continuous backup as the source of a restore.
//!
//! Owns      the plan for the point, and the way from the backup's reader into the data directory.
//! Holds     members that are made from the same point with the same flags begin with the same state. Members from
//!           different points, or with different users, refuse each other.
//! Never     changes the backup.

use std::path::Path;

use cairn_backup::BackupError;
use cairn_backup::archive::plan_point;
use cairn_backup::archive::point::RestorePoint;
use cairn_backup::archive::reader::{BackupReader, ReadError, ReadOptions};
use cairn_backup::archive::rebuild::RebuiltPoint;
use cairn_backup::moment::{local_time, utc_time};
use cairn_backup::storage::BackupStorage;
use cairn_common::text::counted;
use cairn_restore::{Accepted, Plan};
use prost::Message as _;
use serde::Serialize;
use tokio::runtime::Runtime;

use super::Source;
use super::report::RestoreReport;
use crate::cli::RestoreArgs;
use crate::commands::rebuild::NewStore;
use crate::outcome::{Failure, Outcome};
use crate::output::FactList;

/// A point that has been found and planned.
pub struct PointSource {
    pub plan: Plan,
    reader: BackupReader,
    point: RestorePoint,
}

#[derive(Serialize)]
struct PointFields {
    line: String,
    revision: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<String>,
    keys: u64,
    leases: usize,
    users: usize,
    roles: usize,
    state_in_doubt: bool,
}

/// The reader comes first, so that it is dropped before its runtime.
pub(super) struct BlockingPointSource {
    source: PointSource,
    runtime: Runtime,
}

impl PointSource {
    /// # Errors
    /// If the point cannot be read.
    pub async fn inspect(mut reader: BackupReader) -> Result<PointSource, BackupError> {
        let find = async |reader: &BackupReader, point: RestorePoint| {
            let plan = plan_point(reader, &point).await?;
            Ok((point, plan))
        };
        let (point, plan) = reader.with_point(find).await?;
        Ok(PointSource { plan, reader, point })
    }

    /// Runs `load`, which fills a store from the point. Returns what that has made, and the report on the point.
    ///
    /// # Errors
    /// If `load` fails, and no other route leads to the point.
    pub async fn load<T>(
        self,
        accepted: &Accepted,
        load: impl AsyncFn(&BackupReader, &RestorePoint) -> Result<(T, RebuiltPoint), ReadError>,
    ) -> Result<(T, RestoreReport), BackupError> {
        let PointSource { plan, mut reader, point } = self;
        let load_with_users = async |reader: &BackupReader, mut point: RestorePoint| {
            if *accepted.users() != plan.users {
                point.access.users = accepted.users().encode_to_vec().into();
            }
            load(reader, &point).await
        };
        let (made, point) = match load_with_users(&reader, point).await {
            Ok(loaded) => loaded,
            Err(ReadError::Other(error)) => return Err(error),
            // The reader looks for a route around the object.
            Err(_) => reader.with_point(load_with_users).await?,
        };
        let mut report = describe(&point);
        report.warnings.extend(reader.warnings());
        Ok((made, report))
    }
}

fn describe(point: &RebuiltPoint) -> RestoreReport {
    let second = point.as_of.or(point.written);
    let fields = PointFields {
        line: point.line.to_string(),
        revision: point.revision,
        time: second.map(utc_time),
        keys: point.keys,
        leases: point.leases.len(),
        users: point.users.users.len(),
        roles: point.users.roles.len(),
        state_in_doubt: point.is_in_doubt,
    };
    let word = if point.as_of.is_some() { "as of" } else { "written" };
    let time = second.map(|second| format!(", {word} {}", local_time(second))).unwrap_or_default();
    let counts = [
        counted(fields.keys, "key"),
        counted(fields.leases as u64, "lease"),
        counted(fields.users as u64, "user"),
        counted(fields.roles as u64, "role"),
    ];
    let mut facts = FactList::default();
    facts.add("line", &fields.line);
    facts.add("point", format!("revision {}{time}", point.revision));
    facts.add("", counts.join(", "));
    RestoreReport::new(facts, &fields)
}

pub(super) fn inspect(path: &Path, options: ReadOptions) -> Outcome<BlockingPointSource> {
    let inspect = || {
        let address =
            path.to_str().ok_or_else(|| BackupError::other("the path of the backup is not UTF-8"))?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let source = runtime.block_on(async {
            let reader = BackupReader::open(BackupStorage::open(address, false)?, options).await?;
            PointSource::inspect(reader).await
        })?;
        Ok(BlockingPointSource { source, runtime })
    };
    inspect().map_err(Failure::Backup)
}

impl Source for BlockingPointSource {
    fn plan(&self) -> Plan {
        self.source.plan.clone()
    }

    fn may_be_behind(&self) -> bool {
        true
    }

    fn execute(self: Box<Self>, accepted: &Accepted, member: &RestoreArgs) -> Outcome<RestoreReport> {
        let BlockingPointSource { source, runtime } = *self;
        let is_newest = source.reader.goal().is_none();
        let make = async |reader: &BackupReader, point: &RestorePoint| {
            let compact =
                if member.bump_revision.is_some() { point.revision } else { point.state.compact_revision };
            let mut store = NewStore::begin(&member.dir, member.wal_dir.as_deref(), compact)?;
            let point = store.load_point(reader, point).await?;
            let cluster = store.into_member(member, &point.digest).map_err(BackupError::external)?;
            Ok(((cluster, point.revision), point))
        };
        let loaded = runtime.block_on(source.load(accepted, make));
        let ((cluster, revision), mut report) = loaded.map_err(Failure::Backup)?;
        if cluster.members.len() > 1 && is_newest {
            report.closing.push(format!("restore the other members with --to {revision}"));
        }
        report.cluster = Some(cluster);
        Ok(report)
    }
}
