// SPDX-License-Identifier: Apache-2.0
//! The quota of the store: which writes it refuses, and the alarm for it.
//!
//! Owns      the wait after a compaction until it is known what it freed, the end of alarms that end on their own,
//!           and the warnings before the quota is reached.
//! Holds     1. a refused write is not done;
//!           2. a write that comes right after a compaction waits for the new room, for [`RECLAIM_TIMEOUT`] at most.
//! Never     counts room that can be used again: `Db::held_bytes` leaves it out.

use crate::{
    ClientContext, RpcError,
    config::MemberConfig,
    requests::proposer::Proposer,
    shared::{CheckpointMessage, ClusterState, Lifecycle, MemberDisk, ReplyTo, SharedState, ThreadQueues},
};
use cairn_core::{
    Command,
    quota::{QuotaUsage, Warnings, alarms_over},
};
use cairn_mvcc::Share;
use cairn_proto::{errors, etcdserverpb as pb};
use parking_lot::Mutex;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::sync::watch;
use tracing::warn;

/// How long a write waits for the room that a compaction makes.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(5);
/// How many prefixes a warning names.
const PREFIXES: usize = 3;
/// Changes take more room in the overlays than in the file. If the overlays have more than this part of the quota,
/// and more than `OVERLAY_BYTES`, they are folded before a write is refused.
const OVERLAY_PART: u64 = 16;
const OVERLAY_BYTES: u64 = 64 << 10;
/// The pause before the end of an alarm is proposed again.
const END_RETRY: Duration = Duration::from_secs(2);
/// A store without room for a value of 1 KiB is full, even if that room is over a tenth of a tiny quota.
const FREE_BYTES_MIN: u64 = 1536;

fn has_space_left(usage: QuotaUsage) -> bool {
    !usage.is_full() && usage.admits(FREE_BYTES_MIN)
}

/// What a member knows about its quota.
#[derive(Default)]
pub(crate) struct QuotaState {
    /// Since when room is being made.
    reclaiming: Mutex<Option<Instant>>,
    /// The state's stage has purged everything that was compacted. False until it has looked for the first time.
    purged: AtomicBool,
    /// An alarm is on that ends on its own.
    alarmed: AtomicBool,
    /// Changes whenever the checkpointer has checked how much room there is.
    checked: watch::Sender<()>,
}

impl QuotaState {
    fn reclaiming_since(&self) -> Option<Instant> {
        *self.reclaiming.lock()
    }

    /// Notes that a compaction was applied. The caller does this before it answers the compaction.
    pub fn compacted(&self) {
        self.purged.store(false, Ordering::Release);
        *self.reclaiming.lock() = Some(Instant::now());
    }

    /// Notes that nothing is left to purge. The next checkpoints then take the purged data out of the file.
    pub fn purged(&self) {
        self.purged.store(true, Ordering::Release);
    }

    /// Notes whether an alarm is on that ends on its own.
    pub fn note_alarms(&self, ends_by_itself: bool) {
        self.alarmed.store(ends_by_itself, Ordering::Release);
        self.checked.send_replace(());
    }
}

impl MemberDisk {
    /// Returns how much of its quota the store holds, or `None` without a quota.
    fn usage(&self) -> Option<QuotaUsage> {
        let quota_bytes = self.settings.quota()?;
        Some(QuotaUsage { held_bytes: self.db.held_bytes(), quota_bytes })
    }

    /// Returns whether the overlays take a large part of the quota.
    fn overlay_counts(&self, usage: QuotaUsage) -> bool {
        self.db.overlay_bytes() > (usage.quota_bytes / OVERLAY_PART).max(OVERLAY_BYTES)
    }
}

/// Refuses the writes that do not fit into the quota or on the disk.
pub(crate) struct QuotaEnforcer {
    pub config: Arc<MemberConfig>,
    pub cluster: Arc<ClusterState>,
    pub life: Arc<Lifecycle>,
    pub queues: Arc<ThreadQueues>,
    pub proposer: Arc<Proposer>,
    pub disk: Arc<MemberDisk>,
}

impl QuotaEnforcer {
    /// Refuses a write that would exceed the quota, and raises the alarm if the store is full (ALARM-1, ALARM-2).
    /// etcd checks again at apply, and may then do a write that it refuses (ALARM-3). This member does not.
    pub async fn check_quota(&self, client: &ClientContext, cost: u64) -> Result<(), RpcError> {
        if cost == 0 {
            return Ok(());
        }
        self.disk.admit_growth(cost)?;
        let Some(usage) = self.disk.usage() else { return Ok(()) };
        if usage.admits(cost) && !self.disk.quota.alarmed.load(Ordering::Acquire) {
            return Ok(());
        }
        Box::pin(self.reclaim_space(client, cost, usage)).await
    }

    async fn reclaim_space(
        &self,
        client: &ClientContext,
        cost: u64,
        usage: QuotaUsage,
    ) -> Result<(), RpcError> {
        if !usage.admits(cost) && self.disk.overlay_counts(usage) {
            self.disk.quota.reclaiming.lock().get_or_insert_with(Instant::now);
            self.queues.checkpointer.extend([CheckpointMessage::Checkpoint]);
        }
        self.wait_for_space(cost).await;
        let Some(usage) = self.disk.usage().filter(|usage| !usage.admits(cost)) else {
            // If an alarm is still on, apply refuses the write.
            return Ok(());
        };
        // etcd raises the alarm again with each refusal. One entry in the log is enough.
        let raised = self.cluster.view().alarms.is_on(self.cluster.member_id.0, pb::AlarmType::Nospace);
        // A write that is too large for the room that is left does not stop smaller ones.
        let admits_smaller = self.config.quota_auto_disarm && has_space_left(usage);
        if raised || admits_smaller {
            return Err(errors::NO_SPACE);
        }
        self.proposer.propose_as_member(client.id, self.nospace_alarm()).await?;
        Err(errors::NO_SPACE)
    }

    /// Returns when the write fits and no alarm forbids it, or when no more room will come.
    async fn wait_for_space(&self, cost: u64) {
        let QuotaState { checked, alarmed, .. } = &self.disk.quota;
        let mut checked = checked.subscribe();
        let decided = async {
            loop {
                let fits = self.disk.usage().is_none_or(|usage| usage.admits(cost));
                let free = fits && !alarmed.load(Ordering::Acquire);
                if free || self.disk.quota.reclaiming_since().is_none() {
                    return;
                }
                let Ok(()) = checked.changed().await else { return };
            }
        };
        tokio::select! {
            // After too long a wait the caller decides by the current numbers.
            _ = tokio::time::timeout(RECLAIM_TIMEOUT, decided) => {}
            _ = self.life.wait_ended() => {}
        }
    }

    /// Returns the command that raises this member's own alarm.
    fn nospace_alarm(&self) -> Command {
        let member_id = self.cluster.member_id.0;
        if self.config.quota_auto_disarm {
            return Command::NoRoom { member_id };
        }
        let action = pb::alarm_request::AlarmAction::Activate as i32;
        Command::Alarm(pb::AlarmRequest { action, member_id, alarm: pb::AlarmType::Nospace as i32 })
    }
}

/// Looks after the quota from the checkpointer's thread, which is the first to know what is free.
#[derive(Default)]
pub(crate) struct QuotaMonitor {
    warnings: Warnings,
    /// When the end of an alarm was last proposed.
    ended: Option<Instant>,
}

impl QuotaMonitor {
    /// Warns, ends alarms that are over, and wakes the writes that wait for room. Returns whether a write waits for a
    /// checkpoint.
    pub fn check(&mut self, shared: &SharedState) -> bool {
        let usage = shared.disk.usage();
        if let Some(usage) = usage
            && let Some(percent) = self.warnings.next(usage)
        {
            log_usage(shared, usage, percent);
        }
        let has_space = usage.is_none_or(has_space_left) && !shared.disk.space.is_short();
        self.end_alarms(shared, has_space);
        if shared.disk.quota.reclaiming_since().is_none() {
            return false;
        }
        reclaim(shared, usage, has_space)
    }

    fn end_alarms(&mut self, shared: &SharedState, has_space: bool) {
        if self.ended.is_some_and(|at| at.elapsed() < END_RETRY) {
            return;
        }
        let leads = shared.raft.leads.load(Ordering::Acquire);
        for member in alarms_over(&shared.cluster.view(), shared.member_id, leads, has_space) {
            let action = pb::alarm_request::AlarmAction::Deactivate as i32;
            let alarm = pb::AlarmRequest { action, member_id: member, alarm: pb::AlarmType::Nospace as i32 };
            shared.proposer.propose_own(Command::Alarm(alarm), ReplyTo::Nobody);
            self.ended = Some(Instant::now());
        }
    }
}

/// Ends the wait for room once no more will come. Returns whether a checkpoint would make room that a write waits
/// for.
fn reclaim(shared: &SharedState, usage: Option<QuotaUsage>, has_space: bool) -> bool {
    let quota = &shared.disk.quota;
    let alarmed = quota.alarmed.load(Ordering::Acquire);
    let own = shared.cluster.view().alarms.is_on(shared.member_id.0, pb::AlarmType::Nospace);
    // If this member has room, it ends its own alarm through the log. Every other member judges its own.
    let alarm_ends = alarmed && (has_space || !own);
    let folds =
        shared.disk.db.purges_waiting() > 0 || usage.is_some_and(|usage| shared.disk.overlay_counts(usage));
    let more = alarm_ends || folds || !quota.purged.load(Ordering::Acquire);
    let late = quota.reclaiming_since().is_some_and(|since| since.elapsed() > RECLAIM_TIMEOUT);
    if late || !more {
        *quota.reclaiming.lock() = None;
    }
    let wanted = alarmed || quota.checked.receiver_count() > 0;
    quota.checked.send_replace(());
    folds && wanted && !late
}

fn log_usage(shared: &SharedState, usage: QuotaUsage, percent: u64) {
    let describe = |share: Share| format!("{} ({}%)", share.prefix.escape_ascii(), share.percent);
    // Damage is reported by the read that serves the damaged data.
    let heaviest = shared.reads.reader.heaviest_prefixes(PREFIXES).unwrap_or_default();
    warn!(
        "quota-percent" = percent,
        "in-use-bytes" = usage.held_bytes,
        "quota-backend-bytes" = usage.quota_bytes,
        "largest-prefixes" = heaviest.into_iter().map(describe).collect::<Vec<_>>().join(", "),
        advice = "delete keys and compact, or raise --quota-backend-bytes",
        "the store nears its quota"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: ALARM-2
    #[test]
    fn a_tiny_quota_is_full_once_a_small_write_does_not_fit() {
        let room = |held_bytes, quota_bytes| has_space_left(QuotaUsage { held_bytes, quota_bytes });
        assert!(room(3000, 5120) && !room(4000, 5120));
        assert!(room(899_999, 1_000_000) && !room(900_000, 1_000_000));
    }
}
