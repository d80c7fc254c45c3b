// SPDX-License-Identifier: Apache-2.0
//! Compares the source of `cairn init --from` with the continuous backup that the command can know of.
//!
//! Owns      the listing of that backup, and the losses that it shows.
//! Holds     a backup that cannot be listed never stops a recovery.
//! Never     changes a backup, or chooses the source.

use super::{
    machine::Machine,
    source::{Source, cairnctl},
};
use cairn_restore::{Loss, SourceEnd};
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

/// The target of this machine's backup service.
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

    pub(super) fn highest_revision(&self) -> i64 {
        self.timelines.iter().map(|timeline| timeline.newest_revision).max().unwrap_or_default()
    }

    /// Returns the timeline of the source's cluster if that goes beyond `end`, and the highest one of another cluster.
    pub(super) fn losses(&self, end: SourceEnd) -> Vec<Loss> {
        let later = self.timelines.iter().filter(|timeline| timeline.newest_revision > end.revision);
        let (own, others): (Vec<_>, Vec<_>) =
            later.partition(|timeline| cluster_of(&timeline.line) == Some(end.cluster_id));
        let loss = |timelines: Vec<&Timeline>| {
            let last = timelines.into_iter().max_by_key(|timeline| timeline.newest_revision)?;
            let (target, line) = (self.target.clone(), last.line.clone());
            Some(Loss::LaterBackup { target, line, revision: last.newest_revision })
        };
        [own, others].into_iter().filter_map(loss).collect()
    }

    /// Returns a line for the plan.
    pub(super) fn fact(&self) -> (String, String) {
        let state = match self.highest_revision() {
            0 => "cannot be listed, or is empty".to_owned(),
            revision => format!("ends at revision {revision}"),
        };
        ("backup service".to_owned(), format!("{} {state}", self.target))
    }
}

fn is_same_target(one: &str, other: &str) -> bool {
    let canonical = |target: &str| {
        let target = target.strip_prefix("file://").unwrap_or(target);
        fs::canonicalize(target).unwrap_or_else(|_| target.trim_end_matches('/').into())
    };
    canonical(one) == canonical(other)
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
