// SPDX-License-Identifier: Apache-2.0
//! `restore`: makes a member of a new cluster, or a snapshot of etcd, from a point of any backup.
//!
//! Owns      its flags, and the file of a snapshot.
//! Holds     by default clients notice the restore: the revision leaps beyond all that the target knows, and all before
//!           it is compacted.
//! Never     changes the backup.

use super::{
    CommandAction, CommandSpec, Invocation,
    backup::source::{READ_FLAGS, open_reader, read_options, refuse_flags},
    restore::{self, ACCEPT_LOSS, DRY_RUN, PLAN_DIR},
    snapshot,
};
use crate::{
    failure::{Failure, Outcome, until_signal},
    flags::{FlagSpec, FlagValues, joined, number, text},
    image::{self, PartialFile},
    moment,
    report::{EventReporter, JSON},
};
use cairn_backup::{
    archive::{point::RestorePoint, reader::BackupReader},
    files::BackupSource,
    moment::Moment,
};
use cairn_core::Version;
use cairn_engine_tool::tasks::{self, BumpRule, NewStore, PointSource, RestoreReport, SourceAddress};
use std::{
    io::{BufWriter, Write as _},
    path::Path,
};
use tokio::task::spawn_blocking;

const MEMBER_FLAGS: &[FlagSpec] = &[
    restore::DATA_DIR,
    restore::NEW_MEMBER[0],
    restore::NEW_MEMBER[1],
    restore::NEW_MEMBER[2],
    restore::NEW_MEMBER[3],
    restore::TOKEN,
    DRY_RUN,
    PLAN_DIR,
    number(
        "bump-revision",
        "0",
        "Revisions to skip and compact (default: a billion or more); 0 keeps the history",
    ),
];

pub(super) const COMMAND: CommandSpec = CommandSpec {
    name: "restore",
    arguments: "<file, directory or s3://BUCKET/PREFIX> [options]",
    about: "Restores any backup as a member of a new cluster, or as a snapshot file",
    flags: &joined::<16>(
        &joined::<10>(
            &[text("to", "", "Point-in-time restore to this revision or time (default: the latest)")],
            MEMBER_FLAGS,
        ),
        &joined::<6>(
            &[
                text("snapshot", "", "Write an etcd snapshot to this file instead of a data directory"),
                snapshot::STORAGE_VERSION[0],
                JSON,
                ACCEPT_LOSS,
            ],
            READ_FLAGS,
        ),
    ),
    run: CommandAction::Leaf(|call| Box::pin(run(call))),
};

async fn run(mut call: Invocation) -> Outcome {
    let [address] = <[String; 1]>::try_from(std::mem::take(&mut call.arguments))
        .map_err(|_| Failure::arguments("restore needs one argument: the place of the backup"))?;
    let is_json = EventReporter::new(&call.values)?.json;
    if let Some(file) = BackupSource::detect(Path::new(&address), None)?.file() {
        refuse_flags(&call.values, file, &["to", "snapshot", "storage-version", "line", "identity-file"])?;
    }
    let goal = moment::of_flag(&call.values, "to")?;
    let version = snapshot::storage_version(&call)?;
    let report = match call.values.explicit("snapshot") {
        Some(file) => {
            if let Some(flag) = MEMBER_FLAGS.iter().find(|flag| call.values.is_set(flag.name)) {
                return Err(Failure::arguments(format!(
                    "--snapshot makes no member, so it takes no --{}",
                    flag.name
                )));
            }
            let made = until_signal(make_snapshot(&call.values, &address, goal, &file, version)).await;
            made.map_err(|failure| failure.and_line(format!("{file} was not written")))?
        }
        None if version.is_some() => return Err(Failure::arguments("--storage-version needs --snapshot")),
        None => make_member(&call.values, &address, goal)?,
    };
    Ok(tasks::print_report(report, is_json)?)
}

fn make_member(values: &FlagValues, address: &str, goal: Option<Moment>) -> Outcome<RestoreReport> {
    let mut member = restore::member_args(values, address)?;
    // Without any flag, the backup of a lone member would give that member again, and not a new cluster.
    member.name = Some(values.text("name").to_string());
    let data_dir = member.dir.display().to_string();
    let mut request = restore::request(values, member)?;
    request.source = SourceAddress::Backup(read_options(values, goal)?);
    request.is_dry_run = restore::is_dry_run(values);
    if request.bump == BumpRule::IfBehind {
        request.bump = BumpRule::Always;
    }
    let mut report = restore::run(request, values)?;
    if report.cluster.is_some() {
        report.add_field("data_dir", &data_dir);
    }
    Ok(report)
}

async fn make_snapshot(
    values: &FlagValues,
    address: &str,
    goal: Option<Moment>,
    file: &str,
    version: Option<Version>,
) -> Outcome<RestoreReport> {
    let names = restore::accepted_losses(values)?;
    let source = PointSource::inspect(open_reader(address, values, goal, None).await?).await?;
    let accepted = source.plan.accept(&names, &tasks::own_command());
    let accepted = accepted.map_err(|refusal| Failure::error(refusal.to_string()))?;
    let part = PartialFile::begin(Path::new(file))?;
    let work_dir = tempfile::Builder::new().prefix("cairn-restore-").tempdir_in(image::dir_of(&part.path))?;
    let build = async |reader: &BackupReader, point: &RestorePoint| {
        let compact = point.state.compact_revision;
        let mut store = NewStore::begin(&work_dir.path().join("store"), None, compact)?;
        let point = store.load_point(reader, point).await?;
        Ok((store, point))
    };
    let (store, mut report) = source.load(&accepted, build).await?;
    let written = part.file.try_clone()?;
    let write = move || -> Outcome {
        let mut out = BufWriter::new(&written);
        store.write_database(version.unwrap_or(Version::OWN), &mut out)?;
        out.flush()?;
        image::append_checksum(&written)
    };
    spawn_blocking(write).await??;
    part.finish(Path::new(file))?;
    report.add_accepted(&accepted);
    report.add_field("snapshot", &file);
    report.closing.push(format!("Snapshot saved at {file}"));
    Ok(report)
}
