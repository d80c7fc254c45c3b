// SPDX-License-Identifier: Apache-2.0
//! `restore`: makes a member of a new cluster, or a snapshot of etcd, from a point of any backup.
//!
//! Owns      its flags and its report.
//! Holds     by default clients notice the restore: the revision leaps beyond all that the target knows, and all before
//!           it is compacted.
//! Never     changes the backup.

use super::{
    CommandAction, CommandSpec, Invocation,
    backup::source::{READ_FLAGS, file_of, open_reader, refuse_flags, warn_of_faults},
    restore, snapshot,
};
use crate::{
    failure::{Failure, Outcome, until_signal},
    flags::{FlagSpec, FlagValues, joined, number, text},
    image::{self, PartialFile},
    json::Object,
    moment, print,
    report::{EventReporter, JSON},
};
use cairn_backup::{
    archive::{compare_with_snapshots, point::RestorePoint, reader::BackupReader, rebuild::RebuiltPoint},
    moment::{Moment, local_time, utc_time},
};
use cairn_common::text::{counted, grouped};
use cairn_core::Version;
use cairn_engine_tool::{
    cli::RestoreArgs,
    tasks::{self, RestoredMember, StoreBuilder},
};
use cairn_host::security::pki::{CaFiles, PkiDir};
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
    text(restore::TOKEN.name, "", "Initial cluster token (default: etcd-cluster; random for one member)"),
    text("authority-dir", "", "Directory to restore the backed-up CA to, unless it has a CA already"),
    number("bump-revision", "1000000000", "Revisions to skip and compact; 0 keeps revision and history"),
];

pub(super) const COMMAND: CommandSpec = CommandSpec {
    name: "restore",
    arguments: "<file, directory or s3://BUCKET/PREFIX> [options]",
    about: "Restores any backup as a member of a new cluster, or as a snapshot file",
    flags: &joined::<14>(
        &joined::<9>(
            &[text("to", "", "Point-in-time restore to this revision or time (default: the latest)")],
            MEMBER_FLAGS,
        ),
        &joined::<5>(
            &[
                text("snapshot", "", "Write an etcd snapshot to this file instead of a data directory"),
                snapshot::STORAGE_VERSION[0],
                JSON,
            ],
            READ_FLAGS,
        ),
    ),
    run: CommandAction::Leaf(|call| Box::pin(run(call))),
};

/// What a restored point has, as lines for a person and as JSON.
struct PointReport {
    revision: i64,
    text: String,
    json: Object,
}

async fn run(mut call: Invocation) -> Outcome {
    let [address] = <[String; 1]>::try_from(std::mem::take(&mut call.arguments))
        .map_err(|_| Failure::arguments("restore needs one argument: the place of the backup"))?;
    let is_json = EventReporter::new(&call.values)?.json;
    if let Some(file) = file_of(&address)? {
        refuse_flags(&call.values, &file, &["to", "snapshot", "storage-version", "line", "identity-file"])?;
        let args = member_args(&call.values, &address)?;
        if call.values.explicit("authority-dir").is_some() {
            eprintln!("A snapshot has no authority, so none is taken from it.");
        }
        return Ok(tasks::restore_data_dir(&RestoreArgs { file, ..args }, is_json)?);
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
        None => make_member(&call.values, &address, goal).await?,
    };
    print::line(if is_json { report.json.to_string() } else { report.text })
}

/// Several members need one token, to derive the same ids. A lone one gets a random token by default. Otherwise the
/// members that had joined an earlier restore of the same point would take the new one for their peer.
fn member_args(values: &FlagValues, address: &str) -> Outcome<RestoreArgs> {
    let mut args = restore::member_args(values, address)?;
    if args.initial_cluster.as_ref().is_none_or(|members| !members.contains(',')) {
        args.initial_cluster_token.get_or_insert_with(|| format!("cairn-{:016x}", fastrand::u64(..)));
    }
    Ok(args)
}

async fn make_member(values: &FlagValues, address: &str, goal: Option<Moment>) -> Outcome<PointReport> {
    let args = &member_args(values, address)?;
    tasks::begin_new_member(args)?;
    let make = async {
        let mut reader = open_reader(address, values, goal, None).await?;
        let restored = tasks::restore_point(&mut reader, args, !values.is_set("bump-revision")).await?;
        warn_of_faults(&reader);
        Outcome::Ok(restored)
    };
    let restored: RestoredMember =
        make.await.map_err(|failure| failure.and_line(tasks::state_of_new_member()))?;
    let mut report = PointReport::new(&restored.point);
    let cluster = restored.cluster();
    let id = cluster["cluster_id"].as_str().unwrap_or_default();
    let dir = args.dir.display().to_string();
    report.text += &format!("new cluster  {id}, at revision {}\n", cluster["revision"]);
    if let Some(by) = restored.bump_revision {
        report.text += &format!("             {} revisions are skipped and compacted\n", grouped(by.get()));
    }
    if let Some(dir) = values.explicit("authority-dir") {
        let state = match &restored.point.authority {
            None => "none in this backup",
            Some(saved) => {
                let is_restored =
                    CaFiles::new(&saved.certificates, &saved.keys).restore(&PkiDir(dir.into()))?;
                if is_restored { "restored" } else { "kept the one that was here" }
            }
        };
        report.text += &format!("authority    {state}\n");
        report.json = report.json.optional("authority", state);
    }
    report.text += &format!("\nrestored to {dir}: start the member on it");
    if cluster["members"].as_array().is_some_and(|members| members.len() > 1) && goal.is_none() {
        report.text += &format!("\nrestore the other members with --to {}", report.revision);
    }
    Ok(PointReport { json: report.json.optional("data_dir", &dir).field("new_cluster", cluster), ..report })
}

async fn make_snapshot(
    values: &FlagValues,
    address: &str,
    goal: Option<Moment>,
    file: &str,
    version: Option<Version>,
) -> Outcome<PointReport> {
    let part = PartialFile::begin(Path::new(file))?;
    let work_dir = tempfile::Builder::new().prefix("cairn-restore-").tempdir_in(image::dir_of(&part.path))?;
    let build = async |reader: &BackupReader, point: RestorePoint| {
        let compact = point.state.compact_revision;
        let mut store = StoreBuilder::new(&work_dir.path().join("store"), None, compact)?;
        Ok((store.load_point(reader, &point).await?, store))
    };
    let mut reader = open_reader(address, values, goal, None).await?;
    for warning in compare_with_snapshots(&reader)? {
        eprintln!("{warning}");
    }
    let (point, store) = reader.with_point(build).await?;
    warn_of_faults(&reader);
    let report = PointReport::new(&point);
    let written = part.file.try_clone()?;
    let write = move || -> Outcome {
        let mut out = BufWriter::new(&written);
        store.write_database(version.unwrap_or(Version::OWN), &mut out)?;
        out.flush()?;
        image::append_checksum(&written)
    };
    spawn_blocking(write).await??;
    part.finish(Path::new(file))?;
    Ok(PointReport {
        text: format!("{}\nSnapshot saved at {file}", report.text),
        json: report.json.optional("snapshot", file),
        ..report
    })
}

impl PointReport {
    fn new(point: &RebuiltPoint) -> PointReport {
        let RebuiltPoint { revision, keys, .. } = *point;
        let line = point.line.to_string();
        let leases = point.leases.len();
        let users = point.users.users.len();
        let roles = point.users.roles.len();
        let word = if point.as_of.is_some() { "as of" } else { "written" };
        let second = point.as_of.or(point.written);
        let time = second.map(|second| format!(", {word} {}", local_time(second))).unwrap_or_default();
        let counts =
            [(keys, "key"), (leases as u64, "lease"), (users as u64, "user"), (roles as u64, "role")];
        let counts = counts.map(|(count, noun)| counted(count, noun)).join(", ");
        let json = Object::new()
            .optional("line", &line)
            .field("revision", revision)
            .optional("time", second.map(utc_time).unwrap_or_default());
        if let Some(warning) = point.warning() {
            eprintln!("{warning}");
        }
        PointReport {
            revision,
            text: format!(
                "line         {line}\npoint        revision {revision}{time}\n             {counts}\n"
            ),
            json: json
                .field("keys", keys)
                .field("leases", leases)
                .field("users", users)
                .field("roles", roles)
                .field("state_in_doubt", point.is_in_doubt),
        }
    }
}
