// SPDX-License-Identifier: Apache-2.0
//! How far a continuous backup has come, and the events by which it reports that.
//!
//! Owns      the newest point that can be restored.
//! Holds     1. the point advances only while a base and all later segments are in the target;
//!           2. an error is reported when it begins or changes, and when it ends.

use crate::{
    archive::{
        name::{LineId, ObjectName, Position},
        object::ObjectFault,
    },
    error::{BackupError, Result},
};
use cairn_insight::BackupFacts;
use std::collections::BTreeMap;
use tokio::sync::watch;

/// Takes each event. Its error ends the backup.
pub type EventHandler = Box<dyn Fn(BackupEvent<'_>) -> Result>;

#[derive(Debug)]
pub enum BackupEvent<'e> {
    /// The cluster continues no history in the target.
    NewLine(LineId),
    /// Another run has saved this segment, and the cluster's history does not explain it.
    Forked(ObjectName),
    /// A chain begins with the changes after `revision`.
    Following {
        line: LineId,
        revision: i64,
    },
    /// The chain can be restored from a base that was there.
    Continuing {
        base: Position,
    },
    BaseSaved {
        at: Position,
        bytes: u64,
    },
    /// The cluster has compacted these revisions before they were saved.
    CompactionGap {
        after: i64,
        until: i64,
    },
    /// The chain cannot be restored any more, until a new base is saved.
    ObjectsLost,
    Fault {
        name: ObjectName,
        fault: &'e ObjectFault,
    },
    Removed {
        bases: usize,
        objects: usize,
    },
    Joined {
        segments: usize,
        objects: usize,
    },
    /// The backup is whole all the same, but has more objects than it needs.
    JoinFailed(&'e BackupError),
    Failed {
        part: Trouble,
        error: &'e BackupError,
    },
    Recovered,
}

/// The part that is held up.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Trouble {
    Target,
    Cluster,
    Start,
    Base,
}

#[derive(Clone, Copy, Default)]
pub(super) struct ChainProgress {
    /// The end of the last segment that was written.
    pub saved: Option<Position>,
    /// Nothing has changed between `saved` and this.
    pub confirmed: Position,
    pub segment_bytes: u64,
    /// The base from which the chain can be restored.
    pub base: Option<Position>,
}

#[derive(Default)]
pub struct BackupProgress {
    chain: ChainProgress,
    errors: BTreeMap<Trouble, String>,
    /// The newest point that can be restored. It may be that of an earlier chain. Its revision is 0 if there is none.
    pub point: Position,
    pub failures: u64,
    pub gaps: u64,
}

impl BackupProgress {
    pub fn base(&self) -> Option<Position> {
        self.chain.base
    }

    /// Returns what holds the backup up at present.
    pub fn trouble(&self) -> Option<&str> {
        self.errors.values().next().map(String::as_str)
    }
}

pub(super) struct BackupStatus {
    on_event: EventHandler,
    progress: watch::Sender<BackupProgress>,
}

impl BackupStatus {
    pub(super) fn new(on_event: EventHandler) -> BackupStatus {
        BackupStatus { on_event, progress: watch::Sender::default() }
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<BackupProgress> {
        self.progress.subscribe()
    }

    pub(super) fn chain(&self) -> ChainProgress {
        self.progress.borrow().chain
    }

    pub(super) async fn wait_for(&self, is_reached: impl Fn(&ChainProgress) -> bool) {
        let mut progress = self.subscribe();
        progress.wait_for(|progress| is_reached(&progress.chain)).await.expect("this has the sender");
    }

    fn change_chain(&self, change: impl FnOnce(&mut ChainProgress)) {
        self.progress.send_modify(|progress| {
            change(&mut progress.chain);
            if let Some(base) = progress.chain.base {
                progress.point = base.max(progress.chain.confirmed);
            }
        });
    }

    pub(super) fn confirm(&self, at: Position) {
        self.change_chain(|chain| chain.confirmed = at);
    }

    pub(crate) fn note_segment(&self, to: Position, bytes: u64) {
        self.change_chain(|chain| {
            chain.saved = Some(to);
            chain.confirmed = to;
            chain.segment_bytes += bytes;
        });
    }

    pub(super) fn facts(&self, target: String) -> BackupFacts {
        let progress = self.progress.borrow();
        let error = progress.trouble().unwrap_or_default().to_owned();
        BackupFacts {
            revision: progress.point.revision,
            point_ms: progress.point.time_ms,
            error,
            target,
            ..Default::default()
        }
    }

    pub(super) fn report(&self, event: BackupEvent<'_>) -> Result {
        (self.on_event)(event)
    }

    pub(crate) fn begin_chain(&self, line: LineId, revision: i64) -> Result {
        self.change_chain(|chain| *chain = ChainProgress::default());
        self.report(BackupEvent::Following { line, revision })
    }

    /// Notes what a listing has shown.
    pub(crate) fn set_base(&self, base: Option<Position>) -> Result {
        let before = self.chain().base;
        self.change_chain(|chain| chain.base = base);
        match (before, base) {
            (Some(_), None) => {
                self.progress.send_modify(|progress| {
                    progress.gaps += 1;
                    progress.point = Position::default();
                });
                self.report(BackupEvent::ObjectsLost)
            }
            (None, Some(base)) => self.report(BackupEvent::Continuing { base }),
            _ => Ok(()),
        }
    }

    pub(crate) fn report_base(&self, at: Position, bytes: u64) -> Result {
        self.change_chain(|chain| chain.base = Some(at));
        self.report(BackupEvent::BaseSaved { at, bytes })
    }

    pub(super) fn report_gap(&self, after: i64, until: i64) -> Result {
        self.progress.send_modify(|progress| progress.gaps += 1);
        self.report(BackupEvent::CompactionGap { after, until })
    }

    pub(crate) fn report_new_line(&self, line: LineId) -> Result {
        self.progress.send_modify(|progress| progress.point = Position::default());
        self.report(BackupEvent::NewLine(line))
    }

    /// Records how the last attempt of a part has ended. `None` means that it has succeeded.
    pub(crate) fn set_error(&self, part: Trouble, error: Option<&BackupError>) -> Result {
        let before = self.progress.borrow().errors.get(&part).cloned();
        let Some(error) = error else {
            if before.is_none() {
                return Ok(());
            }
            self.progress.send_modify(|progress| drop(progress.errors.remove(&part)));
            return self.report(BackupEvent::Recovered);
        };
        let text = error.to_string();
        let is_new = before.as_ref() != Some(&text);
        self.progress.send_modify(|progress| {
            progress.failures += 1;
            progress.errors.insert(part, text);
        });
        if is_new { self.report(BackupEvent::Failed { part, error }) } else { Ok(()) }
    }
}
