// SPDX-License-Identifier: Apache-2.0
//! The finding that the disks of a majority were reverted.

use super::{Finding, Severity};
use crate::{ClusterFacts, MemberFacts};
use cairn_common::{
    alarms::{is_revert_alarm_id, revert_alarm_id},
    text::{counted, shell_word},
};
use std::collections::BTreeSet;

pub(super) fn parse_alarm_id(text: &str) -> Option<u64> {
    parse_id(text).filter(|id| is_revert_alarm_id(*id))
}

fn parse_id(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}

// finding: disks-reverted | Critical | [The disks of a majority were
//     reverted](troubleshooting.md#the-disks-of-a-majority-were-reverted), and the cluster has stopped because another
//     member has the entries that they lost.
pub(super) fn stops(facts: &ClusterFacts) -> Vec<Finding> {
    // The intact member does not get the alarm, and may be the one that reports.
    let of_members = facts.members.iter().flat_map(|member| &member.revert_alarm_ids);
    let ids = facts.alarms.iter().map(|alarm| &alarm.member_id).chain(of_members);
    let ids = BTreeSet::from_iter(ids.filter_map(|id| parse_alarm_id(id)));
    ids.into_iter().map(|id| stop(facts, id)).collect()
}

fn stop(facts: &ClusterFacts, alarm_id: u64) -> Finding {
    let is_intact = |member: &&MemberFacts| parse_id(&member.id).map(revert_alarm_id) == Some(alarm_id);
    let alarm = format!("the alarm CORRUPT is on, with the member id {alarm_id:x}");
    // A member that has the alarm has applied the entries of the others, so its disk was reverted too.
    let lacks_alarm = |member: &&MemberFacts| member.revert_alarm_ids.is_empty();
    let Some(intact) = facts.members.iter().find(is_intact).filter(lacks_alarm) else {
        let cause = "the cluster is still stopped for a member that has left it, or has caught up.";
        return Finding::new("disks-reverted", Severity::Critical, cause)
            .measured(alarm)
            .then("Run `cairnctl alarm disarm`.");
    };
    let name = &intact.name;
    let cause =
        format!("only {name} is intact: reverted disks have outvoted it, so the cluster has stopped.");
    let mut finding = Finding::new("disks-reverted", Severity::Critical, cause)
        .measured(alarm)
        .measured(format!("{name} has committed an entry that the leader lacks"));
    let stopped = facts.members.iter().filter(|member| !member.revert_alarm_ids.is_empty());
    if let Some(reverted) = stopped.max_by_key(|member| member.applied_index) {
        finding = finding.measured(describe_later_writes(intact, reverted));
    }
    let recovery = match facts.is_from_init() {
        true => format!("run `cairn init --from /var/lib/cairn` on {name}"),
        false => format!("recover from only the directory of {name}: see `cairnctl recover --help`"),
    };
    finding.then(format!(
        "To keep the writes of {name}, stop all members, and {recovery}. Accept the loss `missing-voters`. To give them up and keep those of the \
         others, run `cairnctl member remove {}`.",
        shell_word(name)
    ))
}

/// The reverted members made no write between their snapshots and the intact member's last write. So their own writes
/// are those from that second on.
fn describe_later_writes(intact: &MemberFacts, reverted: &MemberFacts) -> String {
    let name = &intact.name;
    let newest = reverted.revision;
    let Some((last_write, oldest)) = intact.time_marks.last().zip(reverted.time_marks.first()) else {
        return format!(
            "the others are at revision {newest}; their later writes are listed while {name} runs"
        );
    };
    // An inexact mark may stand for any later second.
    let first_later =
        reverted.time_marks.iter().find(|mark| mark.second >= last_write.second || !mark.is_exact);
    let shared = first_later.map_or(newest, |mark| mark.revision);
    let position = format!("{name} is at revision {}; since the second of its last write", intact.revision);
    if shared >= newest {
        return format!("{position}, the others have written nothing");
    }
    let count = counted((newest - shared).unsigned_abs(), "revision");
    let bound = if oldest.second > last_write.second { "at least " } else { "" };
    format!("{position}, the others have written {bound}{count}: {} to {newest}", shared + 1)
}
