// SPDX-License-Identifier: Apache-2.0
//! `backup verify`: restores a point or a snapshot into a temporary store, and compares that with the cluster.
//!
//! Owns      the comparison, and its exit code.
//! Holds     exit code 0 means that every object of the point is intact and, unless `--offline` is given, that the
//!           store has the cluster's `HashKV`. It also has the cluster's users, roles, limits and leases, unless those
//!           have changed since the point. Without `--to`, the objects of all earlier points are intact too, and
//!           without `--line` those of all timelines. So are the other snapshots in a directory.
//! Never     leaves its store behind, unless it is killed.

use super::source::{file_of, open_reader, refuse_flags, warn_of_faults};
use crate::{
    commands::Invocation,
    connect::Client,
    failure::{Failure, FailureCode, Outcome, until_signal},
    flags::{FlagSpec, switch, text},
    json::Object,
    moment::{self, cluster_history},
    report::EventReporter,
    source,
};
use cairn_backup::{
    archive::{
        ScrubReport,
        name::LineId,
        point::{RestorePoint, is_same_access},
        reader::{BackupReader, ReadError},
        rebuild::RebuiltPoint,
        scrub_line,
    },
    files::{SnapshotFile, folder},
    moment::Moment,
    storage::BackupStorage,
};
use cairn_common::text::{counted, listed};
use cairn_engine_tool::{
    cli::RestoreArgs,
    tasks::{self, StoreBuilder},
};
use cairn_insight::{ChangesRequest, ChangesResponse};
use cairn_proto::{errors, etcdserverpb::HashKvResponse};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

pub(super) const FLAGS: &[FlagSpec] = &[
    text("to", "", "Verify: the revision or time to restore (default: the latest)"),
    switch("offline", "Verify: do not compare with a cluster"),
    text("work-dir", "", "Verify: scratch directory for the test restore (default: TMPDIR)"),
];

const FAULTS_SHOWN_MAX: usize = 10;
const COMPACTED: &str = "the cluster has compacted it, so nothing was compared";
const OTHER_HISTORY: &str = "the cluster has another history, so nothing was compared";
const OFFLINE: &str = "no cluster was compared";

struct Verification {
    revision: i64,
    /// `None` for a snapshot.
    keys: Option<u64>,
    hash: u32,
    /// The cluster's hash, or why there is none.
    expected: Result<u32, &'static str>,
    has_authority: bool,
    state: StateComparison,
}

/// The names of what is not a key, and is not as in the cluster.
#[derive(Default)]
struct StateComparison {
    different: Vec<&'static str>,
    /// The cluster has no history of these, and has changed them after the point.
    changed_since: Vec<&'static str>,
}

impl StateComparison {
    fn of(point: &RestorePoint, rebuilt: &RebuiltPoint, cluster: &ChangesResponse) -> StateComparison {
        let mut comparison = StateComparison::default();
        let Some(now) = cluster.batch.as_ref().and_then(|batch| batch.state.as_ref()) else {
            return comparison;
        };
        let mut access = now.access.clone().unwrap_or_default();
        let registry = std::mem::replace(&mut access.registry, point.access.registry.clone());
        let has_access = is_same_access(&access, &point.access);
        let leases =
            BTreeMap::from_iter(now.leases.iter().filter_map(|lease| Some((lease.id, lease.ttl_s?))));
        for (names, is_same, changed_index) in [
            (&["users", "roles", "limits"][..], has_access, cluster.access_index),
            (&["settings", "certificates"], registry == point.access.registry, cluster.access_index),
            (&["leases"], leases == rebuilt.leases, cluster.leases_index),
        ] {
            // An older version does not tell when they have changed.
            let changed_index = if cluster.history_id.is_some() { changed_index } else { now.index };
            match (is_same, changed_index > point.index) {
                (true, _) => {}
                (false, true) => comparison.changed_since.extend(names),
                (false, false) => comparison.different.extend(names),
            }
        }
        comparison
    }
}

pub(super) async fn run(call: &Invocation, address: &str) -> Outcome {
    let report = EventReporter::new(&call.values)?;
    let goal = moment::of_flag(&call.values, "to")?;
    let parent = call.values.explicit("work-dir").map_or_else(std::env::temp_dir, PathBuf::from);
    let work_dir = tempfile::Builder::new().prefix("cairn-verify-").tempdir_in(&parent);
    let work_dir = work_dir.map_err(|error| Failure::from(error).at(parent.display()))?;
    let (verification, faults) = until_signal(verify_at(call, address, goal, work_dir.path())).await?;
    report_result(&report, verification, faults, call.values.switch("offline"))
}

/// Verifies the backup at `address`. Also returns the number of its faulty objects.
async fn verify_at(
    call: &Invocation,
    address: &str,
    goal: Option<Moment>,
    work_dir: &Path,
) -> Outcome<(Verification, usize)> {
    let advice = "name the cluster to compare with, or give --offline";
    let client = if call.values.switch("offline") {
        None
    } else {
        Some(call.client().await.map_err(|failure| failure.and_line(advice))?)
    };
    if let Some(file) = file_of(address)? {
        refuse_flags(&call.values, &file, &["to", "line", "identity-file"])?;
        let verification = verify_file(&file, client.as_ref(), work_dir).await?;
        return Ok((verification, check_snapshots(address, Some(&file), work_dir)));
    }
    let mut reader = open_reader(address, &call.values, goal, client.as_ref()).await?;
    let verify_point = async |reader: &BackupReader, point: RestorePoint| {
        Ok((verify(reader, &point, client.as_ref(), work_dir).await?, point.route))
    };
    let (verification, route) = reader.with_point(verify_point).await?;
    warn_of_faults(&reader);
    let mut faults = reader.warnings().len();
    if goal.is_none() {
        let scrub = scrub_line(&reader, Some(&route)).await?;
        warn_of_earlier_points(&scrub);
        faults += scrub.faults.len();
    }
    if goal.is_none() && !call.values.is_set("line") {
        faults += scrub_other_lines(call, address, reader.line).await?;
        faults += check_snapshots(address, None, work_dir);
    }
    Ok((verification, faults))
}

/// Compares the snapshots in a directory with their checksums. Returns the number of those that fail.
fn check_snapshots(address: &str, verified: Option<&Path>, work_dir: &Path) -> usize {
    let dir = Path::new(address);
    let files = folder::list(dir).unwrap_or_default().into_iter().map(|snapshot| dir.join(snapshot.name));
    let mut faults = 0;
    for file in files.filter(|file| Some(file.as_path()) != verified) {
        let checked = SnapshotFile::open(&file, work_dir).and_then(|snapshot| snapshot.check());
        // Retention may have removed it meanwhile.
        if let Err(error) = checked
            && file.exists()
        {
            eprintln!("Warning: {error}.");
            faults += 1;
        }
    }
    faults
}

/// Returns the number of their faulty objects.
async fn scrub_other_lines(call: &Invocation, address: &str, verified: LineId) -> Outcome<usize> {
    let catalog = BackupStorage::open(address, false)?.list_all().await?;
    let mut faults = 0;
    for (line, objects) in &catalog.lines {
        if *line == verified || objects.newest().is_none() {
            continue;
        }
        eprintln!("Checking the objects of timeline {line}.");
        let mut values = call.values.clone();
        values.overrule("line", line.to_string());
        let scrub = scrub_line(&open_reader(address, &values, None, None).await?, None).await?;
        warn_of_earlier_points(&scrub);
        faults += scrub.faults.len();
    }
    Ok(faults)
}

fn warn_of_earlier_points(scrub: &ScrubReport) {
    if scrub.undecrypted > 0 {
        let objects = counted(scrub.undecrypted, "earlier object");
        eprintln!("The checksums of {objects} are right, but their content needs another key.");
    }
    for fault in scrub.faults.iter().take(FAULTS_SHOWN_MAX) {
        eprintln!("Warning: {fault}.");
    }
    if !scrub.faults.is_empty() {
        let objects = counted(scrub.faults.len() as u64, "earlier object");
        eprintln!("{objects} cannot be read. These revisions can still be restored:");
    } else if scrub.spans.len() > 1 {
        eprintln!("The backup has gaps, from retention, a pause or deleted objects. It can restore:");
    } else if scrub.spans.is_empty() {
        eprintln!("Warning: no point of this timeline can be restored, because no base is complete.");
    } else {
        return;
    }
    for span in &scrub.spans {
        eprintln!("  {} to {}", span.from.revision, span.to.revision);
    }
}

/// Prints the result, and fails with the exit code that belongs to it.
fn report_result(
    report: &EventReporter,
    verification: Verification,
    faults: usize,
    is_offline: bool,
) -> Outcome {
    let Verification { revision, keys, hash, expected, has_authority, state } = verification;
    let with_keys = keys.map(|keys| counted(keys, "key") + " and ").unwrap_or_default();
    let restored = format!("revision {revision} restores with {with_keys}the hash {hash}");
    let (event, sentence, code) = match expected {
        Ok(expected) if expected != hash => {
            ("different", format!("{restored}, but the cluster has {expected}"), Some(FailureCode::Different))
        }
        Ok(_) if !state.different.is_empty() => {
            let sentence =
                format!("{restored}, but its {} are not all as in the cluster", listed(&state.different));
            ("different", sentence, Some(FailureCode::Different))
        }
        Ok(_) => ("equal", format!("{restored}, as in the cluster"), None),
        Err(reason) => {
            ("uncompared", format!("{restored}; {reason}"), (!is_offline).then_some(FailureCode::Warning))
        }
    };
    let fields = Object::new()
        .field("revision", revision)
        .field("keys", keys)
        .field("hash", hash)
        .field("faulty_objects", faults)
        .optional("has_authority", has_authority)
        .field("changed_since", &state.changed_since);
    report.event(event, fields, &sentence)?;
    if has_authority {
        eprintln!("The backup has the authority too.");
    }
    if !state.changed_since.is_empty() {
        eprintln!(
            "The {} were not compared: the cluster may have changed them since.",
            listed(&state.changed_since)
        );
    }
    let code = if faults > 0 { Some(FailureCode::Different) } else { code };
    match code {
        Some(code) => Err(Failure::new(code, "")),
        None => Ok(()),
    }
}

async fn verify(
    reader: &BackupReader,
    point: &RestorePoint,
    client: Option<&Client>,
    work_dir: &Path,
) -> Result<Verification, ReadError> {
    let expected = match client {
        Some(client) => cluster_hash(client, reader, point).await?,
        None => Err(OFFLINE),
    };
    // A hash depends on the compact revision, so the store gets that of the cluster.
    let compact = expected.as_ref().map_or(point.revision, |expected| expected.compact_revision);
    let mut store = StoreBuilder::new(&work_dir.join("store"), None, compact)?;
    let rebuilt = store.load_point(reader, point).await?;
    let hash = tokio::task::spawn_blocking(move || store.hash()).await??.hash;
    let state = match client {
        Some(client) if expected.is_ok() => {
            let cluster = client.soon(client.history().changes(ChangesRequest::default())).await?;
            StateComparison::of(point, &rebuilt, &cluster)
        }
        _ => StateComparison::default(),
    };
    Ok(Verification {
        revision: point.revision,
        keys: Some(rebuilt.keys),
        hash,
        expected: expected.map(|expected| expected.hash),
        has_authority: rebuilt.authority.is_some(),
        state,
    })
}

/// Restores a snapshot, or a backup of `engine`. It has no id of its history, so the hash alone is compared.
async fn verify_file(file: &Path, client: Option<&Client>, work_dir: &Path) -> Outcome<Verification> {
    let args = RestoreArgs {
        file: file.to_owned(),
        dir: work_dir.join("store"),
        wal_dir: None,
        name: None,
        initial_cluster: None,
        initial_cluster_token: None,
        initial_advertise_peer_urls: None,
        bump_revision: None,
        mark_compacted: false,
        skip_hash_check: false,
    };
    if let Err(error) = tasks::restore_with_report(&args) {
        let checked = SnapshotFile::open(file, work_dir).and_then(|snapshot| snapshot.check());
        let is_damaged = checked.is_err_and(|error| error.is_damage());
        let code = if is_damaged { FailureCode::Different } else { FailureCode::Error };
        return Err(Failure::new(code, error.to_string()));
    }
    let restored = tasks::hash_member(&args.dir, 0)?;
    let revision = restored.hash_revision;
    let expected = match client {
        None => Err(OFFLINE),
        Some(client) if client.now().await?.revision < revision => Err(OTHER_HISTORY),
        Some(client) => match source::readable_hash(client, revision).await? {
            // A hash depends on the compact revision.
            Some((hash, compact_revision)) if compact_revision == restored.compact_revision.max(0) => {
                Ok(hash)
            }
            _ => Err(COMPACTED),
        },
    };
    Ok(Verification {
        revision,
        keys: None,
        hash: restored.hash,
        expected,
        has_authority: false,
        state: StateComparison::default(),
    })
}

async fn cluster_hash(
    client: &Client,
    reader: &BackupReader,
    point: &RestorePoint,
) -> Outcome<Result<HashKvResponse, &'static str>> {
    let now = client.now().await?;
    if !reader.may_be_of(cluster_history(client).await?) || now.revision < point.revision {
        return Ok(Err(OTHER_HISTORY));
    }
    let mut response = source::hash(client, point.revision).await;
    // At its compact revision a member answers with the hash from before that compaction.
    if response.as_ref().is_ok_and(|hash| hash.compact_revision < point.base_compact_revision) {
        response = source::hash(client, 0).await;
    }
    match response {
        Err(failure) if failure.is(errors::COMPACTED) => Ok(Err(COMPACTED)),
        response => {
            response.map(|hash| if hash.hash_revision == point.revision { Ok(hash) } else { Err(COMPACTED) })
        }
    }
}
