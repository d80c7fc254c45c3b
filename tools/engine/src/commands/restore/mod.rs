// SPDX-License-Identifier: Apache-2.0
//! The one restore: inspects a source, plans, and executes the plan. Each command that makes a member from a backup or
//! from old data directories fills a [`RestoreRequest`].
//!
//! Owns      the order of these steps, the choice of the reader for an address, and the default bump.
//! Holds     1. nothing is written before the operator has accepted each loss of the plan;
//!           2. a restore that may reuse revisions skips them, unless the operator has chosen the bump.
//! Never     prints, or changes the source.

mod backup_file;
mod comparison;
mod etcd_dirs;
mod in_place;
pub(crate) mod point;
pub(crate) mod report;
pub(super) mod snapshot;
mod survivors;

use std::path::{Path, PathBuf};

use cairn_backup::archive::reader::ReadOptions;
use cairn_backup::files::{BackupSource, FileFormat};
use cairn_etcd::Release;
use cairn_restore::{Accepted, Loss, LossName, Plan, bump_by_clock};
use cairn_takeover::is_of_etcd;
use serde::Serialize;

use self::in_place::InPlace;
use self::report::RestoreReport;
use super::founding::{ClusterPlan, check_bump};
use crate::cli::{MemberArgs, RestoreArgs};
use crate::member_paths::format_of;
use crate::outcome::{Failure, Outcome};
use crate::target;

pub struct RestoreRequest {
    pub source: SourceAddress,
    /// The member to make.
    pub member: RestoreArgs,
    pub bump: BumpRule,
    pub accepted: Vec<LossName>,
    /// Only the plan is wanted.
    pub is_dry_run: bool,
    /// `member.dir` has a stopped member. The new one takes its place.
    pub is_in_place: bool,
    /// The ids follow from the flags alone, as those of `etcdutl` do, and so may be those of the old cluster.
    pub has_etcd_ids: bool,
}

pub enum SourceAddress {
    /// The backup of any kind in `member.file`. The options choose the point of a continuous one.
    Backup(ReadOptions),
    /// The directories of stopped members. Those of Cairn may get a new password for root, and those of etcd may need
    /// the release that ran on them.
    Dirs { dirs: Vec<MemberArgs>, root_password: Option<String>, release: Option<Release> },
}

/// When the new cluster skips revisions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum BumpRule {
    /// The operator has chosen the bump, or none.
    AsGiven,
    /// If the source shows that clients may have seen later revisions.
    IfBehind,
    Always,
}

/// A data directory that the restore cannot use as it is.
#[derive(Serialize, Clone)]
struct DamagedDir {
    dir: String,
    damage: String,
}

/// A source that has been inspected. It keeps its locks and temporary files until it is dropped.
trait Source {
    fn plan(&self) -> Plan;

    /// Returns what a dry run reports as JSON, beside the plan.
    fn fields(&self) -> serde_json::Value {
        serde_json::Value::Null
    }

    /// Returns whether clients may have seen revisions that the source lacks.
    fn may_be_behind(&self) -> bool {
        false
    }

    fn execute(self: Box<Self>, accepted: &Accepted, member: &RestoreArgs) -> Outcome<RestoreReport>;
}

impl RestoreRequest {
    /// Returns a request for the newest point of the backup `member.file`, which accepts no loss.
    pub fn of_backup(member: RestoreArgs) -> RestoreRequest {
        RestoreRequest {
            source: SourceAddress::Backup(ReadOptions::default()),
            bump: if member.bump_revision.is_some() { BumpRule::AsGiven } else { BumpRule::IfBehind },
            member,
            accepted: Vec::new(),
            is_dry_run: false,
            is_in_place: false,
            has_etcd_ids: false,
        }
    }
}

pub(crate) fn loss_names(words: &[String]) -> Outcome<Vec<LossName>> {
    words.iter().map(|word| word.parse().map_err(Failure::Usage)).collect()
}

pub(crate) fn restore(request: RestoreRequest) -> Outcome<RestoreReport> {
    // A continuous backup needs a runtime, and the caller may be within one of its own.
    let ended = std::thread::scope(|scope| scope.spawn(|| run_steps(request)).join());
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn run_steps(request: RestoreRequest) -> Outcome<RestoreReport> {
    let RestoreRequest { source, mut member, bump, mut accepted, is_dry_run, is_in_place, has_etcd_ids } =
        request;
    let (source_dirs, has_point) = match &source {
        SourceAddress::Backup(options) => (Vec::new(), options.goal.is_some()),
        SourceAddress::Dirs { dirs, .. } => (dirs.iter().map(|member| member.dir.clone()).collect(), false),
    };
    let place = is_in_place.then(|| InPlace::begin(&member, &source_dirs)).transpose()?;
    let cluster = ClusterPlan::from_args(&member)?;
    if !has_etcd_ids {
        cluster.check_token()?;
    }
    if !is_dry_run && !is_in_place {
        target::refuse_member(&member.dir)?;
    }
    let (source, folder_losses) = inspect(source, &member, has_etcd_ids)?;

    let mut plan = source.plan();
    plan.losses.extend(folder_losses);
    if let Some(place) = &place {
        place.add_to(&mut plan, has_point);
    }
    if is_dry_run {
        return Ok(RestoreReport::of_plan(plan, source.fields()));
    }
    if bump == BumpRule::Always || (bump == BumpRule::IfBehind && source.may_be_behind()) {
        member.bump_revision = Some(bump_by_clock(plan.end.revision, plan.highest_revision, cluster.time()?));
    }
    check_bump(&member, plan.end.revision.unsigned_abs())?;
    if member.bump_revision.is_some() {
        accepted.push(LossName::History);
    }
    let accepted = plan.accept(&accepted, &target::own_command()).map_err(Failure::Refused)?;

    let report = match place {
        Some(place) => place.execute(
            source,
            &accepted,
            &member,
            bump == BumpRule::AsGiven && member.bump_revision.is_none(),
        )?,
        None => source.execute(&accepted, &member)?,
    };
    Ok(report.of_member(&accepted, &member))
}

/// Also returns the losses that follow from taking the newest snapshot of a folder.
fn inspect(
    address: SourceAddress,
    member: &RestoreArgs,
    has_etcd_ids: bool,
) -> Outcome<(Box<dyn Source>, Vec<Loss>)> {
    let scratch = &scratch_dir(member);
    let options = match address {
        SourceAddress::Backup(options) => options,
        SourceAddress::Dirs { dirs, root_password, release } => {
            let has_etcd_dir = dirs.iter().any(|member| is_of_etcd(&member.dir));
            let unfit = |text: &str| Err(Failure::Usage(text.to_owned()));
            return match (has_etcd_dir, root_password, release) {
                (true, Some(_), _) => {
                    unfit("--reset-root-password needs directories of Cairn: restore etcd's first")
                }
                (true, None, release) => Ok((Box::new(etcd_dirs::inspect(&dirs, release)?), Vec::new())),
                (false, _, Some(_)) => unfit("--etcd-version needs directories of etcd"),
                (false, password, None) => {
                    Ok((Box::new(survivors::inspect(&dirs, password, scratch)?), Vec::new()))
                }
            };
        }
    };
    let path = member.file.as_path();
    let backup = BackupSource::detect(path, None).map_err(Failure::Backup)?;
    let source: Box<dyn Source> = match backup.file() {
        Some(file) if format_of(file)? == FileFormat::Backup => Box::new(backup_file::inspect(file)?),
        None if backup == BackupSource::Continuous => Box::new(point::inspect(path, options)?),
        None if !path.is_dir() => return Err(Failure::Unable(format!("{} is no file", path.display()))),
        // The reader of snapshots also names whatever is neither a backup nor a snapshot.
        file => Box::new(snapshot::inspect(file.unwrap_or(path), member, scratch, has_etcd_ids)?),
    };
    Ok((source, backup.losses()))
}

/// Temporary files go to the volume of the new directory.
fn scratch_dir(member: &RestoreArgs) -> PathBuf {
    member.dir.ancestors().find(|dir| dir.is_dir()).unwrap_or(Path::new(".")).to_owned()
}
