// SPDX-License-Identifier: Apache-2.0
//! How a continuous backup reports its progress: as lines and as metrics.
//!
//! Owns      the words and the JSON of each event, and the names of the metrics.
//! Holds     a metrics file that cannot be written ends the command only at its start.

use super::super::metrics::{self, MetricsSource};
use crate::{
    failure::{Failure, Outcome},
    json::Object,
    report::EventReporter,
    text::{size, timestamp},
};
use cairn_backup::writer::{BackupEvent, BackupProgress, Trouble};
use cairn_common::{syntax::MetricsText, text::counted};
use std::time::Duration;
use tokio::{sync::watch, time::sleep};

const SHOW_EVERY: Duration = Duration::from_secs(1);

pub(crate) struct BackupOutput {
    pub report: EventReporter,
    pub address: String,
}

pub(super) fn summary(progress: &BackupProgress) -> String {
    match progress.point.revision {
        0 => "this run has no point that can be restored yet".to_owned(),
        _ => format!("saved up to {}", progress.point.describe()),
    }
}

impl BackupOutput {
    /// Keeps the line on a terminal and the metrics file fresh. Ends only if the line cannot be written, or the file
    /// at the first attempt. Later the changes matter more, and the old time in the file raises the alert.
    pub(super) async fn show(
        &self,
        progress: watch::Receiver<BackupProgress>,
        metrics_file: Option<String>,
    ) -> Outcome {
        let write = || match &metrics_file {
            Some(file) => {
                metrics::write(&*progress.borrow(), file).map_err(|error| Failure::from(error).at(file))
            }
            None => Ok(()),
        };
        write()?;
        let mut has_failed = false;
        loop {
            self.report.redraw(&summary(&progress.borrow()))?;
            sleep(SHOW_EVERY).await;
            let written = write();
            if !has_failed && let Err(failure) = &written {
                self.line("failed", Object::new(), format!("failed to write the metrics: {failure}"))?;
            }
            has_failed = written.is_err();
        }
    }

    pub(super) fn print(&self, event: BackupEvent<'_>) -> Outcome {
        let fields = Object::new();
        match event {
            BackupEvent::NewLine(line) => self.line(
                "new-line",
                fields.optional("line", line.to_string()),
                format!("this cluster continues no history in the target, so it begins the line {line}"),
            ),
            BackupEvent::Forked(segment) => self.line(
                "forked",
                fields.optional("object", segment.to_string()),
                format!("a copy of this cluster has saved other changes as {segment}, so a new line follows"),
            ),
            BackupEvent::Following { line, revision } => self.line(
                "following",
                fields.optional("line", line.to_string()).field("revision", revision),
                format!("saving the changes after revision {revision} to {}/{line}", self.address),
            ),
            BackupEvent::Continuing { base } => self.line(
                "continuing",
                fields.field("revision", base.revision),
                format!("continuing the base at {}", base.describe()),
            ),
            BackupEvent::BaseSaved { at, bytes } => self.line(
                "base",
                fields.field("revision", at.revision).field("bytes", bytes),
                format!("saved a base at revision {}, {}", at.revision, size(bytes)),
            ),
            BackupEvent::CompactionGap { after, until } => self.line(
                "gap",
                fields.field("after_revision", after).field("until_revision", until),
                format!(
                    "gap: the cluster compacted the changes after revision {after} before they were saved, so a new \
                     base follows"
                ),
            ),
            BackupEvent::ObjectsLost => self.line(
                "gap",
                fields,
                "gap: objects have gone from the target or are damaged, so a new base follows".to_owned(),
            ),
            BackupEvent::Fault { name, fault } => {
                self.line("fault", fields.optional("object", name.to_string()), format!("{name} {fault}"))
            }
            BackupEvent::Removed { bases, objects } => self.line(
                "removed",
                fields.field("objects", objects).field("bases", bases),
                format!("removed {}, with {}", counted(objects as u64, "old object"), counted(bases as u64, "base")),
            ),
            BackupEvent::Joined { segments, objects } => self.line(
                "joined",
                fields.field("segments", segments).field("objects", objects),
                format!("joined {} into {}", counted(segments as u64, "segment"), counted(objects as u64, "object")),
            ),
            BackupEvent::JoinFailed(error) => self.line("failed", fields, format!("failed to join segments: {error}")),
            BackupEvent::Failed { part, error } => {
                self.line("failed", fields, format!("failed to {}: {error}", work_of(part)))
            }
            BackupEvent::Recovered => self.line("recovered", fields, "going on again".to_owned()),
        }
    }

    fn line(&self, name: &str, fields: Object, sentence: String) -> Outcome {
        let time = timestamp();
        self.report.event(name, fields.optional("time", &time), &format!("{time} {sentence}"))
    }
}

fn work_of(part: Trouble) -> &'static str {
    match part {
        Trouble::Cluster => "read changes",
        Trouble::Start => "find where to go on",
        Trouble::Base => "save or thin bases",
        _ => "save changes",
    }
}

impl MetricsSource for BackupProgress {
    fn text(&self) -> MetricsText {
        let mut text = MetricsText::default();
        let help = "The time of the newest point that can be restored. 0 if this process knows none.";
        text.gauge("cairn_backup_point_timestamp_seconds", help, self.point.time_ms / 1000);
        text.gauge("cairn_backup_point_revision", "The newest restorable revision.", self.point.revision);
        let base_s = self.base().unwrap_or_default().time_ms / 1000;
        text.gauge("cairn_backup_base_timestamp_seconds", "When the newest base was begun.", base_s);
        let has_trouble = u8::from(self.trouble().is_some());
        text.gauge("cairn_backup_last_attempt_failed", "1 if the last attempt failed.", has_trouble);
        text.counter("cairn_backup_failures_total", "The failed attempts of this process.", self.failures);
        let help = "The times that changes were lost before they were saved.";
        text.counter("cairn_backup_gaps_total", help, self.gaps);
        text
    }

    fn add_ages(&self, text: &mut MetricsText) {
        let age_ms = (jiff::Timestamp::now().as_millisecond() - self.point.time_ms).max(0);
        let help = "The age of the newest point that can be restored.";
        text.gauge("cairn_backup_point_age_seconds", help, age_ms as f64 / 1000.0);
    }
}
