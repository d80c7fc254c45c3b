// SPDX-License-Identifier: Apache-2.0
//! How far a continuous backup has come, and how it tells that: as lines, as metrics, and to the cluster.
//!
//! Owns      the newest point that can be restored, and the names of the metrics.
//! Holds     1. the point advances only while a base and all later segments are in the target;
//!           2. a trouble is printed when it begins or changes, and when it ends.
//! Never     decides what to do about a trouble.

use super::super::metrics::{self, MetricsSource};
use crate::{
    archive::{
        name::{LineId, ObjectName, Position},
        object::ObjectFault,
        reader::describe,
    },
    failure::{Failure, Outcome},
    json::Object,
    report::EventReporter,
    text::{size, timestamp},
};
use cairn_insight::{BackupFacts, message, text::counted};
use cairn_syntax::MetricsText;
use std::{collections::BTreeMap, time::Duration};
use tokio::{sync::watch, time::sleep};

const SHOW_EVERY: Duration = Duration::from_secs(1);

/// The part that is held up.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Trouble {
    Target,
    Cluster,
    Start,
    Base,
}

#[derive(Clone, Copy, Default)]
pub struct ChainProgress {
    /// The end of the last segment that was written.
    pub saved: Option<Position>,
    /// Nothing has changed between `saved` and this.
    pub confirmed: Position,
    pub segment_bytes: u64,
    /// The base from which the chain can be restored.
    base: Option<Position>,
}

#[derive(Default)]
pub struct BackupProgress {
    chain: ChainProgress,
    /// The newest point that can be restored. It may be that of an earlier chain.
    point: Position,
    troubles: BTreeMap<Trouble, String>,
    failures: u64,
    gaps: u64,
}

pub struct BackupStatus {
    report: EventReporter,
    progress: watch::Sender<BackupProgress>,
}

impl BackupStatus {
    pub fn new(report: EventReporter) -> BackupStatus {
        BackupStatus { report, progress: watch::Sender::default() }
    }

    pub fn subscribe(&self) -> watch::Receiver<BackupProgress> {
        self.progress.subscribe()
    }

    pub fn chain(&self) -> ChainProgress {
        self.progress.borrow().chain
    }

    pub async fn wait_for(&self, is_reached: impl Fn(&ChainProgress) -> bool) {
        drop(
            self.subscribe()
                .wait_for(|progress| is_reached(&progress.chain))
                .await
                .expect("this has the sender"),
        );
    }

    fn change_chain(&self, change: impl FnOnce(&mut ChainProgress)) {
        self.progress.send_modify(|progress| {
            change(&mut progress.chain);
            if let Some(base) = progress.chain.base {
                progress.point = base.max(progress.chain.confirmed);
            }
        });
    }

    pub fn confirm(&self, at: Position) {
        self.change_chain(|chain| chain.confirmed = at);
    }

    pub fn note_segment(&self, to: Position, bytes: u64) {
        self.change_chain(|chain| {
            (chain.saved, chain.confirmed, chain.segment_bytes) = (Some(to), to, chain.segment_bytes + bytes)
        });
    }

    pub fn facts(&self) -> BackupFacts {
        let BackupProgress { point, troubles, .. } = &*self.progress.borrow();
        let error = troubles.values().next().cloned().unwrap_or_default();
        message!(BackupFacts { revision: point.revision, point_ms: point.time_ms, error })
    }

    pub fn summary(&self) -> String {
        match self.progress.borrow().point {
            Position { revision: 0, .. } => "this run has no point that can be restored yet".to_owned(),
            point => format!("saved up to {}", describe(point)),
        }
    }

    /// Keeps the line on a terminal and the file of metrics fresh. Ends only if one of them cannot be written.
    pub async fn show(&self, metrics_file: Option<String>) -> Outcome {
        loop {
            self.report.redraw(&self.summary())?;
            if let Some(file) = &metrics_file {
                let written = metrics::write(&*self.progress.borrow(), file);
                written.map_err(|error| Failure::from(error).at(file))?;
            }
            sleep(SHOW_EVERY).await;
        }
    }

    fn event(&self, name: &str, fields: Object, sentence: &str) -> Outcome {
        let time = timestamp();
        self.report.event(name, fields.optional("time", &time), &format!("{time} {sentence}"))
    }

    pub fn begin_chain(&self, line: LineId, revision: i64, address: &str) -> Outcome {
        self.change_chain(|chain| *chain = ChainProgress::default());
        let fields = Object::new().optional("line", line.to_string()).field("revision", revision);
        self.event(
            "following",
            fields,
            &format!("saving the changes after revision {revision} to {address}/{line}"),
        )
    }

    /// Notes what a listing has shown.
    pub fn set_base(&self, base: Option<Position>) -> Outcome {
        let before = self.chain().base;
        self.change_chain(|chain| chain.base = base);
        match (before, base) {
            (Some(_), None) => {
                self.progress.send_modify(|progress| {
                    (progress.gaps, progress.point) = (progress.gaps + 1, Position::default())
                });
                self.event(
                    "gap",
                    Object::new(),
                    "gap: objects have gone from the target, so a new base follows",
                )
            }
            (None, Some(base)) => {
                let sentence = format!("continuing the base at {}", describe(base));
                self.event("continuing", Object::new().field("revision", base.revision), &sentence)
            }
            _ => Ok(()),
        }
    }

    pub fn report_base(&self, at: Position, bytes: u64) -> Outcome {
        self.change_chain(|chain| chain.base = Some(at));
        let fields = Object::new().field("revision", at.revision).field("bytes", bytes);
        self.event("base", fields, &format!("saved a base at revision {}, {}", at.revision, size(bytes)))
    }

    pub fn report_removed(&self, bases: usize, objects: usize) -> Outcome {
        if objects == 0 {
            return Ok(());
        }
        let sentence = format!(
            "removed {}, with {}",
            counted(objects as u64, "old object"),
            counted(bases as u64, "base")
        );
        self.event("removed", Object::new().field("objects", objects).field("bases", bases), &sentence)
    }

    pub fn report_gap(&self, after: i64, until: i64) -> Outcome {
        self.progress.send_modify(|progress| progress.gaps += 1);
        let sentence = format!(
            "gap: the cluster compacted the changes after revision {after} before they were saved, so a new base follows"
        );
        self.event(
            "gap",
            Object::new().field("after_revision", after).field("until_revision", until),
            &sentence,
        )
    }

    pub fn report_new_line(&self, line: LineId) -> Outcome {
        self.progress.send_modify(|progress| progress.point = Position::default());
        let sentence =
            format!("this cluster continues no history in the target, so it begins the line {line}");
        self.event("new-line", Object::new().optional("line", line.to_string()), &sentence)
    }

    pub fn report_fault(&self, name: ObjectName, fault: &ObjectFault) -> Outcome {
        self.event("fault", Object::new().optional("object", name.to_string()), &format!("{name} {fault}"))
    }

    pub fn set_trouble(&self, part: Trouble, failure: Option<&Failure>) -> Outcome {
        let before = self.progress.borrow().troubles.get(&part).cloned();
        let Some(Failure { text, .. }) = failure else {
            if before.is_none() {
                return Ok(());
            }
            self.progress.send_modify(|progress| drop(progress.troubles.remove(&part)));
            return self.event("recovered", Object::new(), "going on again");
        };
        self.progress.send_modify(|progress| {
            progress.failures += 1;
            progress.troubles.insert(part, text.clone());
        });
        let what = match part {
            Trouble::Target => "failed to save changes",
            Trouble::Cluster => "failed to read changes",
            Trouble::Start => "failed to find where to go on",
            Trouble::Base => "failed to save or thin bases",
        };
        if before.as_ref() == Some(text) {
            Ok(())
        } else {
            self.event("failed", Object::new(), &format!("{what}: {text}"))
        }
    }
}

impl MetricsSource for BackupProgress {
    fn text(&self) -> MetricsText {
        let (point, base) = (self.point, self.chain.base.unwrap_or_default());
        let mut text = MetricsText::default();
        let help = "The time of the newest point that can be restored. 0 if this process knows none.";
        text.gauge("cairn_backup_point_timestamp_seconds", help, point.time_ms / 1000);
        text.gauge("cairn_backup_point_revision", "The revision of that point.", point.revision);
        text.gauge(
            "cairn_backup_base_timestamp_seconds",
            "When the newest base was begun.",
            base.time_ms / 1000,
        );
        let has_trouble = u8::from(!self.troubles.is_empty());
        text.gauge("cairn_backup_last_attempt_failed", "1 if the last attempt failed.", has_trouble);
        text.counter("cairn_backup_failures_total", "The failed attempts of this process.", self.failures);
        text.counter(
            "cairn_backup_gaps_total",
            "The times that changes were lost before they were saved.",
            self.gaps,
        );
        text
    }

    fn add_ages(&self, text: &mut MetricsText) {
        let age_ms = (jiff::Timestamp::now().as_millisecond() - self.point.time_ms).max(0);
        let help = "The age of the newest point that can be restored.";
        text.gauge("cairn_backup_point_age_seconds", help, age_ms as f64 / 1000.0);
    }
}
