// SPDX-License-Identifier: Apache-2.0
//! `backup verify`: restores a point or a snapshot into a temporary store, and compares that with the cluster.
//!
//! Owns      the comparison, and its exit code.
//! Holds     exit code 0 means that every object of the point is intact and, unless `--offline` is given, that the
//!           store has the cluster's `HashKV`. It also has the cluster's users, roles, limits and leases, unless those
//!           have changed since the point. Without `--to`, the point has all that the cluster had when the command
//!           began, and each earlier point that retention keeps has intact objects; without `--line`, in all
//!           timelines. The other snapshots in a directory are intact too, and none is held. If the newest lacks writes,
//!           the next is not overdue.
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
        name::{LineId, Position},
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
    tasks::{self, NewStore, RestoreRequest},
};
use cairn_insight::{ChangesRequest, ChangesResponse};
use cairn_proto::{errors, etcdserverpb::HashKvResponse};
use cairn_restore::LossName;
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::time::{Instant, sleep};

pub(super) const FLAGS: &[FlagSpec] = &[
    text("to", "", "Verify: the revision or time to restore (default: the latest)"),
    switch("offline", "Verify: do not compare with a cluster"),
    text("work-dir", "", "Verify: scratch directory for the test restore (default: TMPDIR)"),
];

const FAULTS_SHOWN_MAX: usize = 10;
/// A running backup saves a change within this time. Its interval is at most 3 s.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
const CATCH_UP_PAUSE: Duration = Duration::from_millis(500);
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

/// What keeps a backup from being whole and current, although its point restores.
#[derive(Default)]
struct Defects {
    faulty_objects: usize,
    /// The ranges of revisions that cannot be restored.
    gaps: usize,
    is_behind: bool,
    /// The revisions of the cluster beyond the backup. A snapshot may lack some without being behind its schedule.
    missing_revisions: i64,
    has_held_snapshot: bool,
}

/// The names of what is not a key, and is not as in the cluster.
#[derive(Default)]
struct StateComparison {
    different: Vec<&'static str>,
    /// The cluster has no history of these, and has changed them after the point.
    changed_since: Vec<&'static str>,
    /// More than its leases differs.
    has_changed_access: bool,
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
        let has_registry = registry == point.access.registry;
        comparison.has_changed_access = !has_access || !has_registry;
        let leases =
            BTreeMap::from_iter(now.leases.iter().filter_map(|lease| Some((lease.id, lease.ttl_s?))));
        for (names, is_same, changed_index) in [
            (&["users", "roles", "limits"][..], has_access, cluster.access_index),
            (&["settings", "certificates"], has_registry, cluster.access_index),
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
    let (verification, defects) = until_signal(verify_at(call, address, goal, work_dir.path())).await?;
    report_result(&report, verification, &defects, call.values.switch("offline"))
}

async fn verify_at(
    call: &Invocation,
    address: &str,
    goal: Option<Moment>,
    work_dir: &Path,
) -> Outcome<(Verification, Defects)> {
    let advice = "name the cluster to compare with, or give --offline";
    let client = if call.values.switch("offline") {
        None
    } else {
        Some(call.client().await.map_err(|failure| failure.and_line(advice))?)
    };
    let mut defects = Defects::default();
    let now = match &client {
        Some(client) => Some(client.now().await?),
        None => None,
    };
    if let Some(file) = file_of(address, now.as_ref().map(|now| now.cluster_id))? {
        refuse_flags(&call.values, &file, &["to", "line", "identity-file"])?;
        let now_ms = jiff::Timestamp::now().as_millisecond();
        // A file that the operator has named has no schedule.
        let snapshots = folder::list(Path::new(address)).ok();
        let verification = verify_file(&file, client.as_ref(), work_dir).await?;
        if let Some(now) = now.filter(|now| now.revision > verification.revision) {
            eprintln!(
                "The snapshot lacks the writes after revision {}, up to {}.",
                verification.revision, now.revision
            );
            defects.missing_revisions = now.revision - verification.revision;
            defects.is_behind =
                snapshots.is_some_and(|all| !folder::is_on_schedule(&all, now.cluster_id, now_ms));
        }
        if defects.is_behind {
            eprintln!(
                "Warning: the backup is behind: the times of the snapshots show no running schedule.\n\
                 To verify only what it has, name the file."
            );
        }
        check_snapshots(address, Some(&file), work_dir, &mut defects);
        return Ok((verification, defects));
    }
    let open = async || open_reader(address, &call.values, goal, client.as_ref()).await;
    let mut reader = open().await?;
    let present = match &client {
        Some(client) if goal.is_none() => present_of(client, &reader).await?,
        _ => Position::default(),
    };
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    while !reader.listed_end.includes(present) && Instant::now() < deadline {
        sleep(CATCH_UP_PAUSE).await;
        reader = open().await?;
    }
    let verify_point = async |reader: &BackupReader, point: RestorePoint| {
        Ok((verify(reader, &point, client.as_ref(), work_dir).await?, point.route))
    };
    let (verification, route) = reader.with_point(verify_point).await?;
    warn_of_faults(&reader);
    defects.faulty_objects = reader.warnings().len();
    // A restart of the member raises its index too, so only other content shows that the backup lacks something.
    let lacks_access = route.end.index < present.index && verification.state.has_changed_access;
    if verification.revision < present.revision || lacks_access {
        eprintln!(
            "Warning: the backup is behind: it lacks changes that the cluster had at revision {}. Is it running?\n\
             To verify only what it has, add --to {}.",
            present.revision, verification.revision
        );
        defects.is_behind = true;
        defects.missing_revisions = (present.revision - verification.revision).max(0);
    }
    if goal.is_none() {
        defects.add(&scrub_line(&reader, Some(&route)).await?);
    }
    if goal.is_none() && !call.values.is_set("line") {
        scrub_other_lines(call, address, reader.line, &mut defects).await?;
        check_snapshots(address, None, work_dir, &mut defects);
    }
    if defects.gaps > 0 {
        eprintln!("To verify only the newest point, add --to {}.", verification.revision);
    }
    Ok((verification, defects))
}

/// Returns what a current backup of the cluster has: its revision, and the last change of its users or settings.
async fn present_of(client: &Client, reader: &BackupReader) -> Outcome<Position> {
    if !reader.may_be_of(cluster_history(client).await?) {
        return Ok(Position::default());
    }
    let now = client.soon(client.history().changes(ChangesRequest::default())).await?;
    Ok(Position { revision: now.revision, index: now.access_index, time_ms: 0 })
}

/// Compares the snapshots in a directory with their checksums.
fn check_snapshots(address: &str, verified: Option<&Path>, work_dir: &Path, defects: &mut Defects) {
    let dir = Path::new(address);
    for snapshot in folder::list(dir).unwrap_or_default() {
        let file = dir.join(snapshot.name);
        if snapshot.held {
            eprintln!(
                "Warning: {} is held: restore it, or remove it if the loss was intended.",
                file.display()
            );
            defects.has_held_snapshot = true;
        }
        if Some(file.as_path()) == verified {
            continue;
        }
        let checked = SnapshotFile::open(&file, work_dir).and_then(|snapshot| snapshot.check());
        // Retention may have removed it meanwhile.
        if let Err(error) = checked
            && file.exists()
        {
            eprintln!("Warning: {error}.");
            defects.faulty_objects += 1;
        }
    }
}

async fn scrub_other_lines(
    call: &Invocation,
    address: &str,
    verified: LineId,
    defects: &mut Defects,
) -> Outcome {
    let catalog = BackupStorage::open(address, false)?.list_all().await?;
    for (line, objects) in &catalog.lines {
        if *line == verified || objects.newest().is_none() {
            continue;
        }
        eprintln!("Checking the objects of timeline {line}.");
        let mut values = call.values.clone();
        values.overrule("line", line.to_string());
        defects.add(&scrub_line(&open_reader(address, &values, None, None).await?, None).await?);
    }
    Ok(())
}

impl Defects {
    /// Counts and prints the defects of a timeline's earlier points.
    fn add(&mut self, scrub: &ScrubReport) {
        self.faulty_objects += scrub.faults.len();
        self.gaps += scrub.lost.len();
        if let Some(revision) = scrub.forked_revision {
            eprintln!(
                "Warning: two copies of a member have written this timeline. They differ at revision {revision}."
            );
            self.gaps += 1;
        }
        if scrub.undecrypted > 0 {
            let objects = counted(scrub.undecrypted, "earlier object");
            eprintln!("The checksums of {objects} are right, but their content needs another key.");
        }
        for fault in scrub.faults.iter().take(FAULTS_SHOWN_MAX) {
            eprintln!("Warning: {fault}.");
        }
        for revisions in scrub.lost.iter().take(FAULTS_SHOWN_MAX) {
            eprintln!("Warning: revisions {} to {} cannot be restored.", revisions.start(), revisions.end());
        }
        if !scrub.faults.is_empty() {
            let objects = counted(scrub.faults.len() as u64, "earlier object");
            eprintln!("{objects} cannot be read. These revisions can still be restored:");
        } else if !scrub.lost.is_empty() {
            eprintln!(
                "Objects were deleted, or changes were never saved. These revisions can still be restored:"
            );
        } else if scrub.spans.is_empty() {
            eprintln!("Warning: no point of this timeline can be restored, because no base is complete.");
            self.gaps += 1;
        } else {
            return;
        }
        for span in &scrub.spans {
            eprintln!("  {} to {}", span.from.revision, span.to.revision);
        }
    }

    fn exit_code(&self) -> Option<FailureCode> {
        if self.faulty_objects > 0 || self.gaps > 0 {
            Some(FailureCode::Different)
        } else if self.is_behind || self.has_held_snapshot {
            Some(FailureCode::Warning)
        } else {
            None
        }
    }
}

/// Prints the result, and fails with the exit code that belongs to it.
fn report_result(
    report: &EventReporter,
    verification: Verification,
    defects: &Defects,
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
        .field("faulty_objects", defects.faulty_objects)
        .field("gaps", defects.gaps)
        .field("is_behind", defects.is_behind)
        .field("missing_revisions", defects.missing_revisions)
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
    // A difference is worse than a warning.
    let code = code.filter(|code| *code == FailureCode::Different).or(defects.exit_code()).or(code);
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
    let mut store = NewStore::begin(&work_dir.join("store"), None, compact)?;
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
        has_authority: rebuilt.has_authority,
        state,
    })
}

/// Restores a snapshot, or a backup of `engine`. It has no id of its history, so the hash alone is compared.
async fn verify_file(file: &Path, client: Option<&Client>, work_dir: &Path) -> Outcome<Verification> {
    let args = RestoreArgs { file: file.to_owned(), dir: work_dir.join("store"), ..RestoreArgs::default() };
    // No member starts on this store, so it needs no room for writes.
    let request =
        RestoreRequest { accepted: vec![LossName::Quota], ..RestoreRequest::of_backup(args.clone()) };
    if let Err(error) = tasks::restore(request) {
        let checked = SnapshotFile::open(file, work_dir).and_then(|snapshot| snapshot.check());
        let is_damaged = checked.is_err_and(|error| error.is_damage());
        let code = if is_damaged { FailureCode::Different } else { FailureCode::Error };
        return Err(Failure::new(code, error.without_advice().to_string()));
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
