// SPDX-License-Identifier: Apache-2.0
//! Refuses the writes that exceed the quota, and raises the alarm NOSPACE.
//!
//! Owns      the wait after a compaction until it is known what it freed.
//! Holds     1. a refused write is not done;
//!           2. a write that comes right after a compaction waits for the new room, for [`RECLAIM_TIMEOUT`] at most.
//! Never     counts room that can be used again: `Db::held_bytes` leaves it out.

use crate::{
    handle::Member,
    raft::outcome::untracked,
    state::CheckpointMessage,
    storage::disk::quota::{QuotaState, RECLAIM_TIMEOUT, has_space_left},
};
use cairn_core::{Command, RpcError, quota::QuotaUsage};
use cairn_proto::{errors, etcdserverpb as pb};
use std::{sync::atomic::Ordering, time::Instant};

impl Member {
    /// Refuses a write that would exceed the quota, and raises the alarm if the store is full (ALARM-1, ALARM-2).
    /// etcd checks again at apply, and may then do a write that it refuses (ALARM-3). This member does not.
    pub(crate) async fn check_quota(&self, cost: u64) -> Result<(), RpcError> {
        if cost == 0 {
            return Ok(());
        }
        self.shared.disk.admit_growth(cost)?;
        let Some(usage) = self.shared.disk.usage() else { return Ok(()) };
        if usage.admits(cost) && !self.shared.disk.quota.alarmed.load(Ordering::Acquire) {
            return Ok(());
        }
        Box::pin(self.reclaim_space(cost, usage)).await
    }

    async fn reclaim_space(&self, cost: u64, usage: QuotaUsage) -> Result<(), RpcError> {
        if !usage.admits(cost) && self.shared.disk.overlay_counts(usage) {
            self.shared.disk.quota.reclaiming.lock().get_or_insert_with(Instant::now);
            self.shared.queues.checkpointer.extend([CheckpointMessage::Checkpoint]);
        }
        self.wait_for_space(cost).await;
        let Some(usage) = self.shared.disk.usage().filter(|usage| !usage.admits(cost)) else {
            // If an alarm is still on, apply refuses the write.
            return Ok(());
        };
        // etcd raises the alarm again with each refusal. One entry in the log is enough.
        let raised =
            self.shared.cluster.view().alarms.is_on(self.shared.cluster.member_id.0, pb::AlarmType::Nospace);
        // A write that is too large for the room that is left does not stop smaller ones.
        let admits_smaller = self.shared.options.flags.quota_auto_disarm && has_space_left(usage);
        if raised || admits_smaller {
            return Err(errors::NO_SPACE);
        }
        untracked(self.shared.proposer.propose_as_member(self.client.id, self.nospace_alarm())).await?;
        Err(errors::NO_SPACE)
    }

    /// Returns when the write fits and no alarm forbids it, or when no more room will come.
    async fn wait_for_space(&self, cost: u64) {
        let QuotaState { checked, alarmed, .. } = &self.shared.disk.quota;
        let mut checked = checked.subscribe();
        let decided = async {
            loop {
                let fits = self.shared.disk.usage().is_none_or(|usage| usage.admits(cost));
                let free = fits && !alarmed.load(Ordering::Acquire);
                if free || self.shared.disk.quota.reclaiming_since().is_none() {
                    return;
                }
                let Ok(()) = checked.changed().await else { return };
            }
        };
        tokio::select! {
            // After too long a wait the caller decides by the current numbers.
            _ = tokio::time::timeout(RECLAIM_TIMEOUT, decided) => {}
            _ = self.shared.life.wait_ended() => {}
        }
    }

    /// Returns the command that raises this member's own alarm.
    fn nospace_alarm(&self) -> Command {
        let member_id = self.shared.cluster.member_id.0;
        if self.shared.options.flags.quota_auto_disarm {
            return Command::NoRoom { member_id };
        }
        let action = pb::alarm_request::AlarmAction::Activate as i32;
        Command::Alarm(pb::AlarmRequest { action, member_id, alarm: pb::AlarmType::Nospace as i32 })
    }
}
