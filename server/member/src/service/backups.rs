// SPDX-License-Identifier: Apache-2.0
//! What a member and its cluster remember of continuous backups.
//!
//! Owns      the holds that keep the next changes of each backup, what a backup has last said about itself, and the
//!           entries that give the history an id and name the targets.
//! Holds     a backup that has gone keeps nothing for longer than [`HOLD_TIME`].

use crate::{raft::proposer::Proposer, state::ClusterState, types::printable};
use cairn_core::{
    RpcError,
    admission::ClientId,
    history::{BACKUP_TARGETS_MAX, BackupTargetEntry, History, HistoryEntry, HistoryRecord},
};
use cairn_insight::BackupFacts;
use cairn_mvcc::RevisionHold;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};
use tracing::{debug, info};

/// How long a purge waits for the next call of a backup.
const HOLD_TIME: Duration = Duration::from_secs(5);
/// Further backups get their changes too, but a compaction may overtake them.
const HOLDS_MAX: usize = 16;
/// Beyond this many targets, the one that has been silent for the longest time is forgotten.
const TARGETS_MAX: usize = BACKUP_TARGETS_MAX;
/// The cluster does not remember a target with a longer name.
const TARGET_BYTES_MAX: usize = 1 << 10;
/// After this member has proposed entries for a backup, it waits this long before it tries again.
const PROPOSAL_PAUSE: Duration = Duration::from_secs(10);
/// The wall clock and the monotonic clock are not read at the same moment, so a smaller difference is no step.
const CLOCK_STEP_MS_MIN: i64 = 1000;

pub(crate) struct BackupTracker {
    /// Distinguishes the cursors of this process from those of others.
    pub process: u64,
    started_ms: i64,
    started_at: Instant,
    cluster: Arc<ClusterState>,
    proposer: Arc<Proposer>,
    history: Arc<std::sync::Mutex<History>>,
    holds: Mutex<BTreeMap<u32, (Instant, RevisionHold)>>,
    /// The best report for each target.
    reports: Mutex<BTreeMap<String, BackupReport>>,
    /// When a proposal began that has failed, or has not ended yet.
    proposed_at: Mutex<Option<Instant>>,
}

struct BackupReport {
    facts: BackupFacts,
    received_at: Instant,
    /// As in the history's record at that time. An operator may have ended the backup since, at another member.
    backups_forgotten: u64,
}

impl BackupReport {
    /// Moves the report's times back if the wall clock has stepped back since. Otherwise the report would look new,
    /// and hide a stopped backup, for as long as the step. A step forward may be a suspended machine, so it counts.
    fn follow_clock(&mut self) {
        let step_ms = self.facts.reported_ms - unix_ms_of(self.received_at);
        if step_ms < CLOCK_STEP_MS_MIN {
            return;
        }
        self.facts.reported_ms -= step_ms;
        if self.facts.point_ms != 0 {
            self.facts.point_ms = self.facts.point_ms.saturating_sub(step_ms);
        }
    }
}

/// Returns when `instant` was, by the present setting of the wall clock.
fn unix_ms_of(instant: Instant) -> i64 {
    let age_ms = instant.elapsed().as_millis() as i64;
    unix_ms() - age_ms
}

pub(super) fn unix_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}

fn is_fresh(report: &BackupFacts, now_ms: i64) -> bool {
    now_ms - report.reported_ms < HOLD_TIME.as_millis() as i64
}

impl BackupTracker {
    pub(crate) fn new(
        cluster: Arc<ClusterState>,
        proposer: Arc<Proposer>,
        history: Arc<std::sync::Mutex<History>>,
    ) -> BackupTracker {
        BackupTracker {
            process: fastrand::u64(1..),
            started_ms: unix_ms(),
            started_at: Instant::now(),
            cluster,
            proposer,
            history,
            holds: Mutex::default(),
            reports: Mutex::default(),
            proposed_at: Mutex::default(),
        }
    }

    pub(crate) fn history_record(&self) -> HistoryRecord {
        History::lock(&self.history).record
    }

    /// Returns the last report for each target that no operator has ended since. `cairnctl` 0.3.0 names no target.
    fn reports(&self) -> Vec<BackupFacts> {
        let record = self.history_record();
        let mut reports = self.reports.lock();
        reports.retain(|_, report| report.backups_forgotten == record.backups_forgotten);
        reports.values_mut().for_each(BackupReport::follow_clock);
        let facts_of = |report: &BackupReport| {
            let mut facts = report.facts.clone();
            facts.is_remembered = record.has_backup;
            facts
        };
        reports.values().map(facts_of).collect()
    }

    /// Returns the facts of each target that has called this member, or that the cluster remembers.
    pub(crate) fn facts_of_targets(&self) -> Vec<BackupFacts> {
        let mut all = self.reports();
        all.retain(|report| !report.target.is_empty());
        let remembered = History::lock(&self.history).backup_targets().to_vec();
        for target in remembered {
            if all.iter().all(|report| report.target != target) {
                all.push(self.unheard(target));
            }
        }
        all
    }

    fn unheard(&self, target: String) -> BackupFacts {
        let reported_ms = self.started_ms.min(unix_ms_of(self.started_at));
        BackupFacts { target, reported_ms, is_unheard: true, is_remembered: true, ..Default::default() }
    }

    /// Returns the report with the newest point among the backups that have called last.
    pub(crate) fn facts(&self) -> Option<BackupFacts> {
        let reports = self.reports();
        let Some(last_ms) = reports.iter().map(|report| report.reported_ms).max() else {
            return self.history_record().has_backup.then(|| self.unheard(String::new()));
        };
        reports.into_iter().filter(|report| is_fresh(report, last_ms)).max_by_key(|report| report.point_ms)
    }

    /// Of two backups that run at once with one target, the one with the newer point counts.
    pub(crate) fn record(&self, mut facts: BackupFacts) {
        let received_at = Instant::now();
        facts.reported_ms = unix_ms();
        // The point may have its time from before a step of the clock.
        facts.point_ms = facts.point_ms.min(facts.reported_ms);
        facts.error = printable(&facts.error);
        facts.target = printable(&facts.target);
        facts.is_unheard = false;
        let backups_forgotten = self.history_record().backups_forgotten;
        let mut reports = self.reports.lock();
        reports.values_mut().for_each(BackupReport::follow_clock);
        let is_better = |known: &BackupReport| {
            let has_newer_point = known.facts.point_ms > facts.point_ms;
            is_fresh(&known.facts, facts.reported_ms)
                && has_newer_point
                && known.backups_forgotten == backups_forgotten
        };
        if !reports.get(&facts.target).is_some_and(is_better) {
            reports.insert(facts.target.clone(), BackupReport { facts, received_at, backups_forgotten });
        }
        if reports.len() > TARGETS_MAX {
            let oldest = reports.iter().min_by_key(|(_, report)| report.facts.reported_ms);
            let oldest = oldest.expect("there are several").0.clone();
            reports.remove(&oldest);
        }
    }

    /// Makes the cluster remember its backup to `target`, and gives the history an id if it has none, or has
    /// `forked_id`. The member must have caught up. The backup works without all this, so a failure is no error.
    pub(crate) async fn register(&self, target: &str, forked_id: u64) {
        let seen_index = self.cluster.raft.applied_index.load(Ordering::Relaxed);
        let record = self.history_record();
        let mut entries = Vec::new();
        if record.id == 0 || record.id == forked_id {
            entries.push(HistoryEntry::Name { id: fastrand::u64(1..), seen_index });
        }
        if !record.has_backup {
            entries.push(HistoryEntry::RememberBackup);
        }
        let target = printable(target);
        let is_complete = entries.is_empty() && !self.should_add_target(&target);
        if is_complete {
            return;
        }
        let may_propose = self.begin_proposal();
        if !may_propose {
            return;
        }
        for entry in entries {
            if let Err(error) = self.propose(entry).await {
                return debug!(error = error.text, "failed to note a backup in the log");
            }
        }
        // A new id of the history ends its targets, so this comes last.
        if self.should_add_target(&target) {
            let id = self.proposer.ids.draw();
            let entry = BackupTargetEntry { name: target }.into_entry(id);
            if let Err(error) = self.proposer.propose_bytes(ClientId::default(), id, entry).await {
                return debug!(error = error.text, "failed to note the target of a backup in the log");
            }
        }
        *self.proposed_at.lock() = None;
    }

    /// Gives the history an id if it has none. The member must have caught up.
    pub(crate) async fn name_history(&self) {
        let seen_index = self.cluster.raft.applied_index.load(Ordering::Relaxed);
        if self.history_record().id != 0 {
            return;
        }
        if let Err(error) = self.propose(HistoryEntry::Name { id: fastrand::u64(1..), seen_index }).await {
            debug!(error = error.text, "failed to give the history an id");
        }
    }

    fn should_add_target(&self, target: &str) -> bool {
        let history = History::lock(&self.history);
        let known = history.backup_targets();
        let is_missing = known.len() < BACKUP_TARGETS_MAX && known.iter().all(|name| name != target);
        is_missing && (1..=TARGET_BYTES_MAX).contains(&target.len())
    }

    /// Ends the warnings about a backup that has stopped, on all members.
    pub(crate) async fn forget(&self) -> Result<(), RpcError> {
        self.propose(HistoryEntry::ForgetBackup).await?;
        info!("the cluster has forgotten its continuous backup");
        Ok(())
    }

    /// Returns false during the pause after a failure. A member that cannot write then still serves its changes.
    fn begin_proposal(&self) -> bool {
        let mut proposed_at = self.proposed_at.lock();
        if proposed_at.is_some_and(|at| at.elapsed() < PROPOSAL_PAUSE) {
            return false;
        }
        *proposed_at = Some(Instant::now());
        true
    }

    async fn propose(&self, entry: HistoryEntry) -> Result<(), RpcError> {
        let id = self.proposer.ids.draw();
        self.proposer.propose_bytes(ClientId::default(), id, entry.encode(id)).await.map(drop)
    }

    /// Replaces the hold of a backup, and ends it after [`HOLD_TIME`].
    pub(crate) fn keep(self: &Arc<Self>, caller: u32, hold: RevisionHold) {
        let mut holds = self.holds.lock();
        let is_new = !holds.contains_key(&caller);
        if is_new && holds.len() == HOLDS_MAX {
            return;
        }
        holds.insert(caller, (Instant::now() + HOLD_TIME, hold));
        assert!(holds.len() <= HOLDS_MAX, "the holds of backups are bounded");
        if is_new {
            let tracker = Arc::downgrade(self);
            tokio::spawn(async move {
                while let Some(end) = tracker.upgrade().and_then(|tracker| tracker.expire(caller)) {
                    tokio::time::sleep_until(end.into()).await;
                }
            });
        }
    }

    /// Drops a hold whose time is over. Otherwise returns when that will be.
    fn expire(&self, caller: u32) -> Option<Instant> {
        let mut holds = self.holds.lock();
        let end = holds.get(&caller).map(|(end, _)| *end).filter(|end| *end > Instant::now());
        if end.is_none() {
            holds.remove(&caller);
        }
        end
    }
}
