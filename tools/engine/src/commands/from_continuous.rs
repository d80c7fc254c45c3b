// SPDX-License-Identifier: Apache-2.0
//! A member of a new cluster from a point of a continuous backup, for `engine restore` and for `cairnctl restore`.
//!
//! Owns      the restore from the backup reader into the data directory, and the report of `engine restore`.
//! Holds     members that are made from the same point with the same flags begin with the same state. Members from
//!           different points refuse each other.
//! Never     changes the backup.

use std::num::NonZeroU64;

use cairn_backup::archive::compare_with_snapshots;
use cairn_backup::archive::point::RestorePoint;
use cairn_backup::archive::reader::{BackupReader, ReadOptions};
use cairn_backup::archive::rebuild::{RebuiltPoint, default_bump};
use cairn_backup::storage::BackupStorage;
use cairn_backup::{BackupError, ErrorKind};
use serde::Serialize;

use super::founding::{ClusterPlan, NewCluster};
use super::rebuild::NewStore;
use crate::outcome::{Failure, Outcome, Soundness};
use crate::output::{FactList, Output};
use crate::{cli, target};
use cairn_common::text::grouped;

const MORE_FLAGS: &str = "`cairnctl restore` does the same, and takes --to, --line and --identity-file";

/// A data directory that was made from a point.
pub struct RestoredMember {
    pub point: RebuiltPoint,
    /// How many revisions it skips.
    pub bump_revision: Option<NonZeroU64>,
    cluster: NewCluster,
}

#[derive(Serialize)]
struct PointReport<'m> {
    line: String,
    revision: i64,
    keys: u64,
    state_in_doubt: bool,
    bump_revision: Option<NonZeroU64>,
    new_cluster: &'m NewCluster,
}

impl RestoredMember {
    /// Returns the report on the new cluster.
    pub fn cluster(&self) -> serde_json::Value {
        self.cluster.to_json()
    }
}

/// Makes the data directory of `args` from the reader's point. With `bumps_by_default`, the cluster begins above every
/// revision that the target knows, whatever `args` says.
///
/// # Errors
/// If the point cannot be read, or the directory cannot be made.
pub async fn restore_point(
    reader: &mut BackupReader,
    args: &cli::RestoreArgs,
    bumps_by_default: bool,
) -> Result<RestoredMember, BackupError> {
    for warning in compare_with_snapshots(reader)? {
        eprintln!("{warning}");
    }
    let make = async |reader: &BackupReader, point: RestorePoint| {
        let mut args = args.clone();
        if bumps_by_default {
            args.bump_revision = Some(default_bump(reader, point.revision));
            args.mark_compacted = true;
        }
        let compact = if args.mark_compacted { point.revision } else { point.state.compact_revision };
        let mut store =
            NewStore::begin(&args.dir, args.wal_dir.as_deref(), compact).map_err(BackupError::external)?;
        let point = store.load_point(reader, &point).await?;
        let cluster = store.into_member(&args, &point.digest).map_err(BackupError::external)?;
        Ok(RestoredMember { point, bump_revision: args.bump_revision, cluster })
    };
    reader.with_point(make).await
}

/// Restores the newest point.
pub(crate) fn run(args: &cli::RestoreArgs, output: &mut Output) -> Outcome {
    ClusterPlan::from_args(args)?;
    target::refuse_member(&args.dir)?;
    // The caller may be within a runtime of its own.
    let restored = std::thread::scope(|scope| scope.spawn(|| restore_newest(args)).join());
    let restored = restored.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    let RestoredMember { point, bump_revision, cluster } = restored.map_err(|error| match error.kind() {
        ErrorKind::Usage | ErrorKind::Damaged => Failure::from(error.and_line(MORE_FLAGS)),
        _ => Failure::from(error),
    })?;
    if let Some(warning) = point.warning() {
        eprintln!("{warning}");
    }
    let report = PointReport {
        line: point.line.to_string(),
        revision: point.revision,
        keys: point.keys,
        state_in_doubt: point.is_in_doubt,
        bump_revision,
        new_cluster: &cluster,
    };
    if output.json {
        return output.json(&report).map(|()| Soundness::Sound);
    }
    let mut facts = FactList::default();
    facts.add("line", report.line);
    facts.add("point", format!("revision {}, with {} keys", point.revision, grouped(point.keys)));
    if let Some(by) = bump_revision {
        facts.add("revisions", format!("{} are passed over, and compacted", grouped(by.get())));
    }
    cluster.facts(&mut facts);
    facts.print(output)?;
    output.line("")?;
    output.line(&format!("restored to {}: start the member on it", args.dir.display()))?;
    Ok(Soundness::Sound)
}

fn restore_newest(args: &cli::RestoreArgs) -> Result<RestoredMember, BackupError> {
    let address =
        args.file.to_str().ok_or_else(|| BackupError::other("the path of the backup is not UTF-8"))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut reader =
            BackupReader::open(BackupStorage::open(address, false)?, ReadOptions::default()).await?;
        let restored = restore_point(&mut reader, args, args.bump_revision.is_none()).await?;
        for warning in reader.warnings() {
            eprintln!("{warning}");
        }
        Ok(restored)
    })
}
