// SPDX-License-Identifier: Apache-2.0
//! `snapshot restore`, and what it shares with the other commands that make a data directory.
//!
//! Owns      its flags, which are those of `etcdutl snapshot restore`, and the flags that all restores share.
//! Never     touches a file: the tasks of `engine` do.

use super::{CommandAction, CommandSpec, Invocation};
use crate::{
    failure::{Failure, FailureCode, Outcome},
    flags::{FlagKind, FlagSpec, FlagValues, joined, number, switch, text},
    image, log,
    print::format_name,
    program::stands_in,
    report::{EventReporter, JSON},
};
use cairn_engine_tool::{
    cli,
    tasks::{self, BumpRule, RestoreRequest},
};
use cairn_etcd::bbolt::Database;
use cairn_restore::LossName;
use std::{fs::File, num::NonZeroU64, path::PathBuf};

pub(super) const NEW_MEMBER: &[FlagSpec] = &[
    text("wal-dir", "", "Directory for the new WAL (default: in the data directory)"),
    text("name", "default", "Human-readable name for this member"),
    text("initial-cluster", "", "Members of the new cluster, NAME=URL,... (default: this member alone)"),
    text("initial-advertise-peer-urls", "http://localhost:2380", "This member's peer URLs"),
    number("bump-revision", "0", "How much to increase the latest revision after restore"),
    switch("mark-compacted", "Mark the bumped revision as compacted; only etcd's tools need this flag"),
];
pub(super) const DATA_DIR: FlagSpec =
    text("data-dir", "", "Path to the output data directory (default NAME.etcd)");
pub(super) const TOKEN: FlagSpec =
    text("initial-cluster-token", "", "A token that no restore has had; required for several members");
pub(super) const ACCEPT_LOSS: FlagSpec = FlagSpec::new(
    "accept-loss",
    FlagKind::List,
    "",
    "Accept these losses, by the names that a refusal has printed",
)
.own();
pub(super) const DRY_RUN: FlagSpec =
    switch("dry-run", "Print the plan with its losses, and write nothing").own();
pub(super) const FROM_WAL_DIR: FlagSpec = FlagSpec::new(
    "from-wal-dir",
    FlagKind::List,
    "",
    "The --wal-dir of each old member in order, if they had one",
);
/// The default of `etcdutl`.
const ETCD_TOKEN: &str = "etcd-cluster";
const SKIP_HASH_CHECK: FlagSpec = switch(
    "skip-hash-check",
    "Ignore snapshot integrity hash value (required if copied from data directory)",
);
const MAP_SIZE: FlagSpec = number(
    "initial-memory-map-size",
    "0",
    "Ignored with a warning: Cairn sizes its memory map automatically",
)
.in_bytes();

pub(super) const SNAPSHOT: CommandSpec = CommandSpec {
    name: "restore",
    arguments: "<filename> --data-dir {output dir} [options]",
    about: "Restores an etcd snapshot or a Cairn backup to a Cairn data directory",
    flags: &joined::<12>(&[DATA_DIR, SKIP_HASH_CHECK, JSON.own(), TOKEN, MAP_SIZE, ACCEPT_LOSS], NEW_MEMBER),
    run: CommandAction::Leaf(|call| Box::pin(async move { snapshot(&call) })),
};

pub(super) fn new_member(values: &FlagValues, from: &str) -> Outcome<cli::RestoreArgs> {
    let args = member_args(values, from)?;
    if args.bump_revision.is_some() == values.switch("mark-compacted") {
        return Ok(args);
    }
    if stands_in() {
        return Err(Failure::arguments("--mark-compacted required if --revision-bump > 0"));
    }
    if values.is_set("mark-compacted") {
        return Err(Failure::arguments(
            "--bump-revision alone decides what is compacted: leave out --mark-compacted",
        ));
    }
    Ok(args)
}

/// Reads the flags of a new member. A bump always compacts.
pub(super) fn member_args(values: &FlagValues, from: &str) -> Outcome<cli::RestoreArgs> {
    let bump = u64::try_from(values.number("bump-revision"));
    let bump_revision =
        NonZeroU64::new(bump.map_err(|_| Failure::arguments("--bump-revision cannot be negative"))?);
    Ok(cli::RestoreArgs {
        file: from.into(),
        dir: values.explicit("data-dir").unwrap_or_else(|| format!("{}.etcd", values.text("name"))).into(),
        wal_dir: values.explicit("wal-dir").map(PathBuf::from),
        name: values.explicit("name"),
        initial_cluster: values.explicit("initial-cluster"),
        initial_cluster_token: values.explicit(TOKEN.name),
        initial_advertise_peer_urls: values.explicit("initial-advertise-peer-urls"),
        bump_revision,
        skip_hash_check: false,
    })
}

pub(super) fn accepted_losses(values: &FlagValues) -> Outcome<Vec<LossName>> {
    let names: Result<_, String> = values.list(ACCEPT_LOSS.name).iter().map(|name| name.parse()).collect();
    names.map_err(Failure::arguments)
}

/// Returns the request for the newest point of the backup `member.file`, with the flags that all restores share.
pub(super) fn request(values: &FlagValues, member: cli::RestoreArgs) -> Outcome<RestoreRequest> {
    Ok(RestoreRequest {
        bump: if values.is_set("bump-revision") { BumpRule::AsGiven } else { BumpRule::IfBehind },
        accepted: accepted_losses(values)?,
        ..RestoreRequest::of_backup(member)
    })
}

/// Pairs each data directory with its entry of `--from-wal-dir`.
pub(super) fn member_dirs(values: &FlagValues, dirs: &[String]) -> Outcome<Vec<cli::MemberArgs>> {
    // A single path may contain a comma.
    let logs = match dirs.len() {
        1 => Vec::from_iter(values.explicit("from-wal-dir")),
        _ => values.list("from-wal-dir"),
    };
    if !logs.is_empty() && logs.len() != dirs.len() {
        return Err(Failure::arguments("--from-wal-dir needs one directory for each data directory"));
    }
    let member = |(n, dir): (usize, &String)| cli::MemberArgs {
        dir: dir.into(),
        wal_dir: logs.get(n).map(PathBuf::from),
    };
    Ok(dirs.iter().enumerate().map(member).collect())
}

pub(super) fn run_and_print(request: RestoreRequest, json: bool) -> Outcome {
    Ok(tasks::print_report(tasks::restore(request)?, json)?)
}

/// A report knows no YAML.
pub(super) fn json(values: &FlagValues) -> Outcome<bool> {
    match format_name(values) {
        "yaml" => Err(Failure::new(FailureCode::BadFeature, "yaml not supported as output format")),
        _ => Ok(EventReporter::new(values)?.json),
    }
}

fn snapshot(Invocation { values, arguments, .. }: &Invocation) -> Outcome {
    let [file] = arguments.as_slice() else {
        return Err(Failure::arguments("snapshot restore requires exactly one argument"));
    };
    let new =
        cli::RestoreArgs { skip_hash_check: values.switch("skip-hash-check"), ..new_member(values, file)? };
    if values.is_set(MAP_SIZE.name) {
        log::line("warn", "--initial-memory-map-size has no effect: a store sizes its own mapping", &[]);
    }
    if stands_in() {
        return as_etcdutl(new);
    }
    // etcdutl accepts every format here, and scripts set one for all their commands.
    let json = json(values).unwrap_or_default();
    run_and_print(request(values, new)?, json)
}

/// Restores with the errors and the log output of `etcdutl` (UT-3).
fn as_etcdutl(new: cli::RestoreArgs) -> Outcome {
    let is_new = !tasks::is_unfinished(&new.dir);
    let is_empty = new.dir.read_dir().is_ok_and(|mut entries| entries.next().is_none());
    if is_new && new.dir.exists() && !is_empty {
        return Err(Failure::error(format!("data-dir {:?} not empty or could not be read", new.dir)));
    }
    if is_new
        && let Some(log) = &new.wal_dir
        && log.exists()
    {
        return Err(Failure::error(format!("wal-dir {log:?} exists")));
    }
    let file = new.file.display().to_string();
    let dir = new.dir.display().to_string();
    let paths = [("path", file.as_str()), ("data-dir", &dir)];
    log::line("info", "restoring snapshot", &paths);
    if !new.file.exists() {
        return Err(Failure::error(format!("open {file}: no such file or directory")));
    }
    // The words of etcdutl fit only a database that has all its pages. The task unpacks or names any other file.
    let is_database = Database::open(File::open(&new.file)?).is_ok();
    if is_database && !new.skip_hash_check {
        image::check_sum(&new.file)?;
    }
    let skip_hash_check = is_database || new.skip_hash_check;
    let initial_cluster_token = new.initial_cluster_token.clone().or(Some(ETCD_TOKEN.to_owned()));
    let member = cli::RestoreArgs { skip_hash_check, initial_cluster_token, ..new };
    let request = RestoreRequest { has_etcd_ids: true, ..RestoreRequest::of_backup(member) };
    let report = tasks::restore(request).map_err(tasks::TaskError::without_advice)?;
    let cluster = report.cluster.expect("a restore with a token makes a new cluster");
    for member in &cluster.members {
        let ids = [("cluster-id", cluster.cluster_id.as_str()), ("added-peer-id", &member.member_id)];
        log::line("info", "added member", &ids);
    }
    log::line("info", "restored snapshot", &paths);
    Ok(())
}
