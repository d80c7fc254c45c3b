// SPDX-License-Identifier: Apache-2.0
//! Watches the quota after each checkpoint.
//!
//! Owns      the end of alarms that end on their own, and the warnings before the quota is reached.
//! Holds     a write that waits for room is woken once no more will come.
//! Never     has a thread: the checkpointer calls it.

use crate::{
    state::{ReplyTo, shared::SharedState},
    storage::disk::quota::{RECLAIM_TIMEOUT, has_space_left},
};
use cairn_core::{
    Command,
    quota::{QuotaUsage, Warnings, alarms_over},
};
use cairn_mvcc::Share;
use cairn_proto::etcdserverpb as pb;
use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};
use tracing::warn;

/// How many prefixes a warning names.
const PREFIXES: usize = 3;
/// The pause before the end of an alarm is proposed again.
const END_RETRY: Duration = Duration::from_secs(2);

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
    pub(super) fn check(&mut self, shared: &SharedState) -> bool {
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
