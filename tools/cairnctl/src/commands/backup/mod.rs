// SPDX-License-Identifier: Apache-2.0
//! `backup`: saves snapshots to a directory, once or on a schedule.
//!
//! Owns      the schedule, and the check of each backup.
//! Holds     1. a backup comes from a member with a quorum, so it has everything that was acknowledged before;
//!           2. it gets its name after it was read back whole;
//!           3. old backups are removed only after a new one has its name.
//! Never     ends a schedule because one attempt failed.

mod metrics;
mod shelf;

use super::{Call, Command, Run};
use crate::{
    connect::{Connector, Endpoint},
    failure::{Failure, Outcome},
    flags::{Values, duration, number, text},
    image::{self, Part},
    json::Object,
    report::{JSON, Report},
    text::size,
};
use cairn_core::etcd::Source;
use cairn_engine_tool::tasks;
use metrics::Metrics;
use shelf::Shelf;
use std::{path::Path, time::Duration};
use tokio::{sync::watch, time::Instant};

pub const COMMAND: Command = Command {
    name: "backup",
    arguments: "<directory> [options]",
    about: "Saves checked snapshots to a directory, once or on a schedule",
    flags: &[
        duration("every", "0", "Keep running, and make a backup this often"),
        number("keep", "0", "Keep at most this many backups (default: all)"),
        duration("keep-for", "0", "Remove backups that are older than this (default: none)"),
        text("listen-metrics", "", "With --every: serve /metrics at this HOST:PORT"),
        text("metrics-file", "", "Write the metrics to this file after each attempt"),
        JSON,
    ],
    run: Run::Leaf(|call| Box::pin(backup(call))),
};

/// After a failure, the next attempt comes this soon at the latest.
const RETRY_AFTER: Duration = Duration::from_secs(60);

struct Job<'a> {
    values: &'a Values,
    connector: Connector,
    shelf: Shelf,
    report: Report,
    metrics: watch::Sender<Metrics>,
}

async fn backup(call: Call) -> Outcome {
    let (values, every) = (&call.values, call.values.duration("every"));
    let [dir] = call.arguments.as_slice() else {
        return Err(Failure::arguments("backup needs one argument: the directory for the backups"));
    };
    if values.number("keep") < 0 {
        return Err(Failure::arguments("--keep cannot be negative"));
    }
    if every.is_zero() && values.is_set("listen-metrics") {
        return Err(Failure::arguments(
            "--listen-metrics needs --every; a single run can write --metrics-file",
        ));
    }
    let (report, connector, shelf) =
        (Report::new(values)?, Connector::new(values)?, Shelf::open(Path::new(dir))?);
    let (metrics, shown) = watch::channel(Metrics { backups: shelf.list()?, ..Metrics::default() });
    if let Some(address) = values.given("listen-metrics") {
        metrics::serve(&address, shown).await?;
    }
    let job = Job { values, connector, shelf, report, metrics };
    loop {
        let began = Instant::now();
        let done = job.attempt().await;
        let counted = job.count(done.is_err());
        let pause = if done.is_ok() { every } else { every.min(RETRY_AFTER) };
        match done.and(counted) {
            done if every.is_zero() => return done,
            Ok(()) => {}
            Err(failure) => job.report.event("failed", Object::new(), &format!("failed: {failure}"))?,
        }
        tokio::time::sleep_until(began + pause).await;
    }
}

impl Job<'_> {
    /// Tries the endpoints in turn until one gives a backup.
    async fn attempt(&self) -> Outcome {
        let mut saved = Err(Failure::arguments("no endpoint is named: give --endpoints"));
        for endpoint in &self.connector.endpoints {
            if saved.is_err() {
                saved = self.save(endpoint).await;
            }
        }
        let removed =
            self.shelf.prune(&saved?, self.values.number("keep") as usize, self.values.duration("keep-for"));
        for name in removed.map_err(|error| Failure::from(error).at("remove old backups"))? {
            let file = self.shelf.dir.join(name).display().to_string();
            self.report.event("removed", Object::new().text("file", &file), &format!("removed {file}"))?;
        }
        Ok(())
    }

    /// Saves and checks one backup. Returns its name.
    async fn save(&self, endpoint: &Endpoint) -> Outcome<String> {
        let client = self.connector.connect_to(endpoint).await?;
        let now = client.now().await?;
        // Every attempt uses the same name, so a killed one leaves nothing behind for long.
        let part = Part::begin(&self.shelf.dir.join("cairn-backup"))?;
        image::fetch(&client, &part.file).await?;
        let name = shelf::name(now.cluster_id);
        let path = self.shelf.dir.join(&name);
        let file = path.display().to_string();
        // The listener for metrics needs this thread.
        let checked = tokio::task::spawn_blocking(move || check_and_name(part, &path, now.revision)).await;
        let (revision, image::Status { keys, bytes, .. }) =
            checked.map_err(|error| Failure::error(error.to_string()))??;
        let fields =
            Object::new().text("file", &file).raw("revision", revision).raw("keys", keys).raw("bytes", bytes);
        let text = format!("saved and checked {file}: revision {revision}, {keys} keys, {}", size(bytes));
        self.report.event("saved", fields, &text).map(|()| name)
    }

    fn count(&self, failed: bool) -> Outcome {
        // A directory that cannot be listed offers no backup.
        let backups = self.shelf.list().unwrap_or_default();
        let failures = self.metrics.borrow().failures + u64::from(failed);
        self.metrics.send_replace(Metrics { backups, failures, last_failed: failed });
        let Some(file) = self.values.given("metrics-file") else { return Ok(()) };
        self.metrics.borrow().write(&file).map_err(|error| Failure::from(error).at(&file))
    }
}

/// Reads the file back: its checksum, every page, and every change, user and role. Returns its revision too.
fn check_and_name(part: Part, path: &Path, revision_min: i64) -> Outcome<(i64, image::Status)> {
    part.file.sync_all()?;
    tasks::check_snapshot(&part.path).map_err(Failure::error)?;
    let (status, source) = (image::look(&part.path)?, Source::open(&part.file)?);
    source.users()?;
    let revision = source.changes::<Failure>(|_| Ok(()))?;
    if revision < revision_min {
        return Err(Failure::error(format!(
            "the snapshot ends at revision {revision}, but the cluster had {revision_min}"
        )));
    }
    part.finish(path).map(|()| (revision, status))
}
