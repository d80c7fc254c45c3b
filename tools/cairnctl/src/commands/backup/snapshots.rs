// SPDX-License-Identifier: Apache-2.0
//! `backup` without `--continuous`: saves snapshots to a directory, once or on a schedule.
//!
//! Owns      the schedule, and the check of each backup.
//! Holds     1. a backup comes from a member with a quorum, so it has everything that was acknowledged before;
//!           2. it gets its name after it was read back whole;
//!           3. old backups are removed only after a new one has its name.
//! Never     ends a schedule because one attempt failed.

use super::{
    content::BackupContent,
    directory::{self, BackupDir},
    metrics::{self, BackupMetrics},
    retention::RetentionPolicy,
};
use crate::{
    commands::Invocation,
    connect::{Client, Connector, Endpoint},
    failure::{Failure, Outcome, until_signal},
    flags::FlagValues,
    image::{self, PartialFile},
    json::Object,
    moment::cluster_history,
    report::EventReporter,
    text::{size, timestamp},
};
use cairn_backup::{archive::name::ClusterHistory, files::folder};
use cairn_engine_tool::tasks;
use cairn_insight::ChangesRequest;
use std::{fs::File, path::Path, time::Duration};
use tokio::{sync::watch, time::Instant};

/// After a failure, the next attempt comes this soon at the latest.
const RETRY_AFTER: Duration = Duration::from_secs(60);

struct BackupJob<'a> {
    values: &'a FlagValues,
    connector: Connector,
    backup_dir: BackupDir,
    report: EventReporter,
    metrics: watch::Sender<BackupMetrics>,
    retention: RetentionPolicy,
    /// Whether this run has given a backup its name.
    has_saved: bool,
}

pub(super) async fn run(call: &Invocation) -> Outcome {
    let (outcome, has_saved) = match BackupJob::new(call).await {
        Ok(mut job) => (until_signal(job.run()).await, job.has_saved),
        Err(failure) => (Err(failure), false),
    };
    let state = if has_saved { "the saved backups are whole" } else { "no backup was made or removed" };
    outcome
        .map_err(|failure| failure.and_line(format!("{}: {state}: run the same command again", timestamp())))
}

impl<'a> BackupJob<'a> {
    async fn new(call: &'a Invocation) -> Outcome<BackupJob<'a>> {
        let values = &call.values;
        let [dir] = call.arguments.as_slice() else {
            return Err(Failure::arguments("backup needs one argument: the directory for the backups"));
        };
        let keep = usize::try_from(values.number("keep"))
            .map_err(|_| Failure::arguments("--keep cannot be negative"))?;
        if values.duration("every").is_zero() && values.is_set("listen-metrics") {
            return Err(Failure::arguments(
                "--listen-metrics needs --every; a single run can write --metrics-file",
            ));
        }
        let report = EventReporter::new(values)?;
        let connector = Connector::new(values)?;
        let backup_dir = BackupDir::open(Path::new(dir))?;
        let (metrics, text) =
            watch::channel(BackupMetrics { backups: backup_dir.list()?, ..BackupMetrics::default() });
        if let Some(address) = values.explicit("listen-metrics") {
            metrics::serve(&address, text).await?;
        }
        let retention = RetentionPolicy::new(keep, values.duration("keep-for"));
        Ok(BackupJob { values, connector, backup_dir, report, metrics, retention, has_saved: false })
    }

    async fn run(&mut self) -> Outcome {
        let every = self.values.duration("every");
        loop {
            let began = Instant::now();
            let done = self.attempt().await;
            let counted = self.count(done.is_err());
            let pause = if done.is_ok() { every } else { every.min(RETRY_AFTER) };
            match done.and(counted) {
                done if every.is_zero() => return done,
                Ok(()) => {}
                Err(failure) => {
                    let time = timestamp();
                    let sentence = format!("failed: {time}: {failure}");
                    self.report.event("failed", Object::new().optional("time", &time), &sentence)?;
                }
            }
            tokio::time::sleep_until(began + pause).await;
        }
    }

    /// Tries the endpoints in turn until one gives a backup, and then removes old backups.
    async fn attempt(&mut self) -> Outcome {
        let mut saved = Err(Failure::arguments("no endpoint is named: give --endpoints"));
        for endpoint in &self.connector.endpoints {
            if saved.is_err() {
                saved = self.save(endpoint).await;
            }
        }
        let (name, content, bytes) = saved?;
        self.has_saved = true;
        let file = self.path_of(&name);
        let BackupContent { revision, keys, .. } = content;
        let fields = Object::new()
            .optional("file", &file)
            .field("revision", revision)
            .field("keys", keys)
            .field("bytes", bytes);
        let text = format!("saved and checked {file}: revision {revision}, {keys} keys, {}", size(bytes));
        self.report.event("saved", fields, &text)?;
        self.prune(&name, content).await.map_err(|failure| failure.at("remove old backups"))
    }

    /// Saves and checks one backup. Returns its name, its content and its size.
    async fn save(&self, endpoint: &Endpoint) -> Outcome<(String, BackupContent, u64)> {
        let client = self.connector.connect_to(endpoint).await?;
        let now = image::catch_up(&client).await.map_err(image::offer_stale_snapshot)?;
        let history = named_history(&client).await?;
        let part = PartialFile::begin(&self.backup_dir.dir.join(directory::UNCHECKED))?;
        image::fetch(&client, &part.file).await?;
        let name = folder::name(history);
        let path = part.path.clone();
        // The listener for metrics and the signals need this thread. It keeps `part`, so a signal removes the file.
        let checked = tokio::task::spawn_blocking(move || check(&path, now.revision)).await;
        let (content, bytes) = checked.map_err(|error| Failure::error(error.to_string()))??;
        part.finish(&self.backup_dir.dir.join(&name))?;
        Ok((name, content, bytes))
    }

    async fn prune(&mut self, newest: &str, content: BackupContent) -> Outcome {
        let decision = self.retention.decide(&self.backup_dir, newest, content).await?;
        for name in &decision.expired {
            self.backup_dir.remove(name)?;
            let file = self.path_of(name);
            self.report.event(
                "removed",
                Object::new().optional("file", &file),
                &format!("removed {file}"),
            )?;
        }
        for (name, reason) in &decision.held {
            let file = self.path_of(name);
            let text = format!("kept {file}:\n  {reason}\n  restore it, or remove it if that was intended");
            self.report.event(
                "kept",
                Object::new().optional("file", &file).optional("reason", reason),
                &text,
            )?;
        }
        Ok(())
    }

    fn path_of(&self, name: &str) -> String {
        self.backup_dir.dir.join(name).display().to_string()
    }

    fn count(&self, failed: bool) -> Outcome {
        // A directory that cannot be listed offers no backup.
        let backups = self.backup_dir.list().unwrap_or_default();
        let failures = self.metrics.borrow().failures + u64::from(failed);
        self.metrics.send_replace(BackupMetrics { backups, failures, last_failed: failed });
        let Some(file) = self.values.explicit("metrics-file") else { return Ok(()) };
        metrics::write(&*self.metrics.borrow(), &file).map_err(|error| Failure::from(error).at(&file))
    }
}

/// Returns the cluster's history. It gets its id when a backup first asks for its changes.
async fn named_history(client: &Client) -> Outcome<ClusterHistory> {
    let history = cluster_history(client).await?;
    if history.history_id != Some(0) {
        return Ok(history);
    }
    let request = ChangesRequest { caller: fastrand::u32(1..), ..Default::default() };
    let history_id = client.soon(client.history().changes(request)).await?.history_id;
    Ok(ClusterHistory { history_id, ..history })
}

/// Syncs the file and reads it back: its checksum, every page, and every change, user and role. Returns its size too.
fn check(path: &Path, revision_min: i64) -> Outcome<(BackupContent, u64)> {
    let file = File::open(path)?;
    file.sync_all()?;
    tasks::verify_snapshot(path).map_err(|error| Failure::error(error.to_string()))?;
    let bytes = image::inspect(path)?.bytes;
    let content = BackupContent::read(&file)?;
    let revision = content.revision;
    if revision < revision_min {
        return Err(Failure::error(format!(
            "the snapshot ends at revision {revision}, but the cluster had {revision_min}"
        )));
    }
    Ok((content, bytes))
}
