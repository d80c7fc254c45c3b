// SPDX-License-Identifier: Apache-2.0
//! `restore`: makes a member of a new cluster from any source, or a snapshot of etcd from a continuous backup.
//!
//! Owns      its flags, and the file of a snapshot.
//! Holds     by default clients notice the restore of a backup: the revision leaps beyond all that the target knows, and
//!           all before it is compacted. Data directories keep their history unless writes may be lost.
//! Never     changes the source.

use super::{
    CommandAction, CommandSpec, Invocation,
    backup::source::{READ_FLAGS, open_reader, read_options, refuse_flags},
    restore::{self, ACCEPT_LOSS, DRY_RUN, FROM_WAL_DIR},
    snapshot,
};
use crate::{
    failure::{Failure, Outcome, until_signal},
    flags::{FlagSpec, FlagValues, joined, number, switch, text},
    image::{self, PartialFile},
    moment,
    report::{EventReporter, JSON},
};
use cairn_backup::{
    archive::{point::RestorePoint, reader::BackupReader},
    files::BackupSource,
    moment::Moment,
};
use cairn_core::{Version, repair::store_file};
use cairn_engine_tool::tasks::{
    self, BumpRule, NewStore, PointSource, RestoreReport, RestoreRequest, SourceAddress,
};
use cairn_host::security::pki::PkiDir;
use cairn_restore::PLAN_FILE;
use std::{
    io::{BufWriter, Write as _},
    path::Path,
};
use tokio::task::spawn_blocking;

const PLAN_DIR: FlagSpec =
    text("plan-dir", "", "For `cairn init`: only save the plan here, with password hashes and CA keys").own();
const IN_PLACE: FlagSpec = switch(
    "in-place",
    "Replace the store of the stopped member in --data-dir, and keep the old one beside it",
);
const ETCD_VERSION: FlagSpec = text(
    "etcd-version",
    "",
    "For etcd's directories: its exact version, if the replay of the WAL depends on it",
);
/// These flags describe a continuous backup.
const POINT_FLAGS: &[&str] = &["to", "snapshot", "storage-version", "line", "identity-file"];

const MEMBER_FLAGS: &[FlagSpec] = &[
    restore::DATA_DIR,
    restore::NEW_MEMBER[0],
    restore::NEW_MEMBER[1],
    restore::NEW_MEMBER[2],
    restore::NEW_MEMBER[3],
    restore::TOKEN,
    IN_PLACE,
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
    arguments: "<file, directory, s3://BUCKET/PREFIX or data dirs> [options]",
    about: "Makes a member of a new cluster from a backup, a snapshot, or data directories",
    flags: &joined::<19>(
        &joined::<11>(
            &[text("to", "", "Point-in-time restore to this revision or time (default: the latest)")],
            MEMBER_FLAGS,
        ),
        &joined::<8>(
            &[
                text("snapshot", "", "Write an etcd snapshot to this file instead of a data directory"),
                snapshot::STORAGE_VERSION[0],
                FROM_WAL_DIR,
                ETCD_VERSION,
                JSON,
                ACCEPT_LOSS,
            ],
            READ_FLAGS,
        ),
    ),
    run: CommandAction::Leaf(|call| Box::pin(run(call))),
};

async fn run(mut call: Invocation) -> Outcome {
    let sources = std::mem::take(&mut call.arguments);
    let is_json = EventReporter::new(&call.values)?.json;
    let address = match &sources[..] {
        [] => {
            return Err(Failure::arguments(
                "restore needs a source: a backup, a snapshot, or data directories",
            ));
        }
        [address] if !is_data_dir(Path::new(address)) => address.clone(),
        dirs => return Ok(tasks::print_report(from_dirs(&call.values, dirs)?, is_json)?),
    };
    refuse_unfit(&call.values, &[FROM_WAL_DIR.name, ETCD_VERSION.name], "data directories")?;
    if let Some(file) = BackupSource::detect(Path::new(&address), None)?.file() {
        refuse_flags(&call.values, file, POINT_FLAGS)?;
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
        None => {
            make_member(&call.values, &address, SourceAddress::Backup(read_options(&call.values, goal)?))?
        }
    };
    Ok(tasks::print_report(report, is_json)?)
}

/// A store that was set aside has no folder `member` around it.
fn is_data_dir(path: &Path) -> bool {
    path.join("member").is_dir() || store_file(path).is_file()
}

fn refuse_unfit(values: &FlagValues, flags: &[&str], source: &str) -> Outcome {
    let flag = flags.iter().find(|flag| values.is_set(flag));
    flag.map_or(Ok(()), |flag| Err(Failure::arguments(format!("--{flag} needs {source} as the source"))))
}

fn from_dirs(values: &FlagValues, dirs: &[String]) -> Outcome<RestoreReport> {
    refuse_unfit(values, POINT_FLAGS, "a continuous backup")?;
    let parse = |text: String| {
        text.parse().map_err(|error| Failure::arguments(format!("--etcd-version is {text}: {error}")))
    };
    let release = values.explicit(ETCD_VERSION.name).map(parse).transpose()?;
    let source =
        SourceAddress::Dirs { dirs: restore::member_dirs(values, dirs)?, root_password: None, release };
    make_member(values, &dirs[0], source)
}

fn make_member(values: &FlagValues, address: &str, source: SourceAddress) -> Outcome<RestoreReport> {
    let mut member = restore::member_args(values, address)?;
    let is_in_place = values.switch(IN_PLACE.name);
    let is_named = ["data-dir", "name", "initial-cluster"].iter().all(|flag| values.explicit(flag).is_some());
    if is_in_place && (!is_named || member.wal_dir.is_some()) {
        let text =
            "--in-place needs the member's --data-dir, --name and --initial-cluster, and takes no --wal-dir";
        return Err(Failure::arguments(text));
    }
    // Without any flag, the backup of a lone member would give that member again, and not a new cluster.
    member.name = Some(values.text("name").to_string());
    let data_dir = member.dir.display().to_string();
    let plan_dir = values.explicit(PLAN_DIR.name);
    let is_dry_run = values.switch(DRY_RUN.name) || plan_dir.is_some();
    let mut request = RestoreRequest { source, is_dry_run, is_in_place, ..restore::request(values, member)? };
    if request.bump == BumpRule::IfBehind && matches!(request.source, SourceAddress::Backup(_)) {
        request.bump = BumpRule::Always;
    }
    let mut report = tasks::restore(request)?;
    if let (Some(plan), Some(dir)) = (&report.plan, plan_dir) {
        PkiDir(dir.into()).write_json(PLAN_FILE, plan)?;
    }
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
