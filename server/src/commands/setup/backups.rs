// SPDX-License-Identifier: Apache-2.0
//! Compares the source of `cairn init --from` with the continuous backup that the command can know of.
//!
//! Owns      the origin of a restored backup, and the warnings about later points.
//! Holds     a backup that cannot be listed never stops a recovery.
//! Never     changes a backup, or chooses the source.

use super::{
    machine::Machine,
    source::{Source, cairnctl},
    stores::NO_ENTRY,
};
use cairn_member::ClusterOrigin;
use serde::Deserialize;
use std::{
    collections::BTreeMap,
    fs,
    io::Read as _,
    process::{Command, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

/// The service `cairn-backup` has its settings in this file, beside the member's config file.
const SERVICE_FILE: &str = "backup.env";
/// The target of that service, unless the file names another.
const DEFAULT_TARGET: &str = "/var/lib/cairn-backup";
/// The disaster may have taken the target along, and a recovery must not wait for it.
const LIST_TIMEOUT: Duration = Duration::from_secs(15);

/// The output of `cairnctl backup list --json`.
#[derive(Deserialize)]
struct Listing {
    lines: Vec<Timeline>,
}

#[derive(Deserialize)]
struct Timeline {
    line: String,
    newest_revision: i64,
}

/// Returns the origin in the report of `cairnctl restore`. A snapshot names no cluster, and its origin is all zeros.
pub(super) fn origin(report: &str) -> ClusterOrigin {
    let (line, revision) = restored_point(report).unwrap_or_default();
    ClusterOrigin {
        cluster_id: cluster_of(line).unwrap_or_default(),
        last_entry: NO_ENTRY,
        revision,
        is_copy: false,
    }
}

/// Prints what a continuous backup has beyond the point in the report of `cairnctl restore`.
pub(crate) fn compare_with_point(address: &str, report: &str) {
    let Some((line, revision)) = restored_point(report) else { return };
    let timelines = list(cairnctl(), address).unwrap_or_default();
    for later in timelines.iter().filter(|timeline| timeline.newest_revision > revision) {
        let end = later.newest_revision;
        if later.line == line {
            eprintln!(
                "The backup continues to revision {end}. The writes after revision {revision} are left out."
            );
        } else {
            warn_of_other_timeline(later);
        }
    }
}

fn warn_of_other_timeline(Timeline { line, newest_revision }: &Timeline) {
    eprintln!(
        "Warning: timeline {line} ends at the higher revision {newest_revision}. If its cluster came after this one,\n\
         its writes are left out, and the certificates that it revoked may work again.\n\
         If it rotated the CA, rotate it again."
    );
}

/// The target of this machine's backup service.
#[derive(Default)]
pub(crate) struct ServiceBackup {
    target: String,
    /// It is empty if the target cannot be listed.
    timelines: Vec<Timeline>,
}

impl ServiceBackup {
    /// Returns `None` if there is no service, or if its target is the source or says nothing about it.
    pub(super) fn list(machine: &Machine, source: &Source) -> Option<ServiceBackup> {
        let (target, command) = service_target(machine)?;
        match source {
            Source::Backup(address) if is_same_target(address, &target) => None,
            Source::StoppedEtcd(_) | Source::RunningEtcd(_) => None,
            _ => Some(ServiceBackup { timelines: list(command, &target).unwrap_or_default(), target }),
        }
    }

    pub(super) fn highest_revision(&self) -> u64 {
        self.timelines
            .iter()
            .map(|timeline| timeline.newest_revision.unsigned_abs())
            .max()
            .unwrap_or_default()
    }

    /// Prints whether it has later writes than the source, which ends at `origin`.
    pub(super) fn compare(&self, origin: ClusterOrigin) {
        let ServiceBackup { target, timelines } = self;
        let is_own = |timeline: &&Timeline| cluster_of(&timeline.line) == Some(origin.cluster_id);
        let later = timelines
            .iter()
            .filter(|timeline| !is_own(timeline) && timeline.newest_revision > origin.revision);
        later.for_each(warn_of_other_timeline);
        match timelines.iter().filter(is_own).max_by_key(|timeline| timeline.newest_revision) {
            Some(Timeline { line, newest_revision }) if *newest_revision > origin.revision => eprintln!(
                "Warning: the backup in {target} has later writes, up to revision {newest_revision}.\n\
             To keep them, restore it with `--line {line}` before clients connect: see docs/recovery.md."
            ),
            Some(Timeline { newest_revision, .. }) if *newest_revision == origin.revision => eprintln!(
                "The backup in {target} ends at revision {newest_revision}.\n\
             It may still have later revocations and changes of users, which raise no revision."
            ),
            Some(timeline) => {
                eprintln!("The backup in {target} ends at revision {}.", timeline.newest_revision)
            }
            None => eprintln!(
                "A continuous backup may have later writes: compare with `cairnctl backup list TARGET`."
            ),
        }
    }
}

fn is_same_target(one: &str, other: &str) -> bool {
    let canonical = |target: &str| {
        let target = target.strip_prefix("file://").unwrap_or(target);
        fs::canonicalize(target).unwrap_or_else(|_| target.trim_end_matches('/').into())
    };
    canonical(one) == canonical(other)
}

/// Returns the timeline and the revision.
fn restored_point(report: &str) -> Option<(&str, i64)> {
    let value_of = |name: &str| report.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    let revision = value_of("point ")?.strip_prefix("revision ")?.split(',').next()?;
    Some((value_of("line ")?, revision.parse().ok()?))
}

/// The id of a timeline begins with that of its cluster.
fn cluster_of(line: &str) -> Option<u64> {
    u64::from_str_radix(line.split_once('.')?.0, 16).ok()
}

/// Returns the service's target, and a `cairnctl` with the credentials for it.
fn service_target(machine: &Machine) -> Option<(String, Command)> {
    let text = fs::read_to_string(machine.config_file.with_file_name(SERVICE_FILE)).ok()?;
    let variables = parse_variables(&text);
    let target = variables.get("TARGET").copied().unwrap_or(DEFAULT_TARGET);
    let mut command = cairnctl();
    command.envs(variables.iter().filter(|(name, _)| !name.starts_with("ETCDCTL_")));
    Some((target.to_owned(), command))
}

/// Reads the lines `NAME=VALUE` of a systemd environment file. It knows quotes, but no escapes.
fn parse_variables(text: &str) -> BTreeMap<&str, &str> {
    let assignments = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
    let pairs = assignments.filter_map(|line| line.split_once('='));
    pairs.map(|(name, value)| (name.trim(), value.trim().trim_matches(['"', '\'']))).collect()
}

fn list(mut command: Command, target: &str) -> Option<Vec<Timeline>> {
    command.args(["backup", "list", target, "--json"]).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().ok()?;
    let mut output = child.stdout.take().expect("it is piped");
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        let mut json = Vec::new();
        sender.send(output.read_to_end(&mut json).map(|_| json))
    });
    let json = receiver.recv_timeout(LIST_TIMEOUT);
    child.kill().ok()?;
    child.wait().ok()?;
    serde_json::from_slice::<Listing>(&json.ok()?.ok()?).ok().map(|listing| listing.lines)
}
