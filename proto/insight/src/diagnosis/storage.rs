// SPDX-License-Identifier: Apache-2.0
//! Findings about disks and the store: room, speed, the quota, limits, corruption, a migration and the backup.
//!
//! Holds     the alarm NOSPACE is blamed on a full disk if a member has one, and otherwise on the quota.

use super::{FENCE_MARK, Finding, Severity, reverted};
use crate::{BackupFacts, ClusterFacts, FullPrefix, MemberFacts};
use cairn_common::{
    syntax::format_size,
    text::{ago, counted, grouped, percent, setting_value, shell_word, span},
};

/// A disk is nearly full with less than this share free, unless the store could grow to its quota twice.
const DISK_FREE_PERCENT_MIN: u64 = 5;
const QUOTA: &str = "quota-backend-bytes";
const QUOTA_PERCENT_MAX: u32 = 80;
/// Fewer syncs say nothing about a disk.
const SYNCS_MIN: u64 = 5;
/// A disk counts as slow if this many fsyncs each took over half a second.
const STALLED_SYNCS_MIN: u64 = 3;
/// A continuous backup is behind if its newest point is older than this.
const BACKUP_AGE_MS_MAX: i64 = 30_000;
/// A cluster with members of an older version cannot be told that its backup has ended. It assumes so after this silence.
const BACKUP_FORGOTTEN_MS: i64 = 24 * 3_600_000;
/// A new cluster gets this long for its first backup.
const FIRST_BACKUP_S_MAX: u64 = 24 * 3600;
const BACKUP_SILENT: &str = "See whether `cairnctl backup --continuous` runs, and read its output. If you have \
                             ended it on purpose, run `cairnctl backup --forget`.";

// finding: corrupt | Critical | The [CORRUPT alarm](recovery.md#repair-data-corruption-or-inconsistency) blocks
//     writes.
// finding: fenced | Critical | A [migration](migrating.md#live-migration-from-a-running-etcd) has fenced this source
//     cluster, so it rejects writes.
pub(super) fn corruption(facts: &ClusterFacts) -> impl Iterator<Item = Finding> {
    let alarms = facts.alarms.iter().filter(|alarm| alarm.kind == "CORRUPT");
    alarms.filter(|alarm| reverted::parse_alarm_id(&alarm.member_id).is_none()).map(|alarm| {
        let is_fence = u64::from_str_radix(&alarm.member_id, 16).is_ok_and(|id| id >> 32 == FENCE_MARK);
        let (id, cause, next_step) = match facts.members.iter().find(|member| member.id == alarm.member_id) {
            Some(member) => (
                "corrupt",
                format!("{} holds damaged or wrong data, so writes are refused.", member.name),
                match facts.is_from_init() {
                    _ if facts.members.len() == 1 => {
                        "Stop it, and keep its data directory. Restore a backup, or run `engine surgery salvage`."
                    }
                    _ if is_majority_corrupt(facts) => {
                        "Keep all data directories. Start each member that is down, and wait for the repairs. \
                         If none begins, stop all members and run `cairnctl recover`."
                    }
                    _ if !member.error.is_empty() => "Start that member: it repairs a damaged store, and clears the alarm.",
                    true => "Remove that member, let it join again, and then run `cairnctl alarm disarm`.",
                    false => "Replace that member with `cairnctl member replace`, and then run `cairnctl alarm disarm`.",
                },
            ),
            None if is_fence => (
                "fenced",
                "a migration has fenced this cluster, so writes are refused.".into(),
                "Send the clients to the new cluster. Without the fence, both clusters would take writes.",
            ),
            None => (
                "corrupt",
                "members have held different data, so writes are refused.".into(),
                "Compare them with `cairnctl endpoint hashkv --cluster`, replace one that differs, \
                 and then run `cairnctl alarm disarm`.",
            ),
        };
        Finding::new(id, Severity::Critical, cause)
            .measured(format!("the alarm CORRUPT is on, with the member id {}", alarm.member_id))
            .then(next_step)
    })
}

/// Returns true if several members have the alarm CORRUPT, and the others are no majority.
fn is_majority_corrupt(facts: &ClusterFacts) -> bool {
    let has_alarm = |member: &&MemberFacts| {
        facts.alarms.iter().any(|alarm| alarm.kind == "CORRUPT" && alarm.member_id == member.id)
    };
    facts.members.iter().filter(has_alarm).count() >= facts.members.len().div_ceil(2).max(2)
}

// finding: disk-full | Critical | A member rejects writes because [its disk is full](operating.md#full-disk).
// finding: disk-low | Warning | Free space is below 5 % of the disk, and below twice the unused quota.
pub(super) fn disk_space(member: &MemberFacts) -> Option<Finding> {
    let name = &member.name;
    let disk = member.disk.as_ref()?;
    let store = member.store.unwrap_or_default();
    let growth_bytes =
        store.quota_bytes.checked_sub(store.used_bytes).map_or(u64::MAX, |left| left.saturating_mul(2));
    let is_low = disk.free_bytes < (disk.total_bytes / 100 * DISK_FREE_PERCENT_MIN).min(growth_bytes);
    let free = format_size(disk.free_bytes);
    let total = format_size(disk.total_bytes);
    let free_space = format!("{} has {free} free of {total}", disk.path);
    let finding = match disk.wanted_bytes {
        0 if !is_low => return None,
        0 => Finding::new("disk-low", Severity::Warning, format!("the disk of {name} is nearly full.")),
        wanted_bytes if wanted_bytes <= disk.free_bytes => {
            let cause = format!("the disk of {name} refuses writes, although it has free space.");
            let step = format!("Check its inodes with `df -i {}` on {name}, and its quotas.", disk.path);
            return Some(
                Finding::new("disk-full", Severity::Critical, cause).measured(free_space).then(step),
            );
        }
        wanted_bytes => Finding::new(
            "disk-full",
            Severity::Critical,
            format!("the disk of {name} is full, so it refuses writes."),
        )
        .measured(format!("writes go on by themselves once {} are free", format_size(wanted_bytes))),
    };
    let finding = finding.measured(free_space);
    let finding = finding.measured(format!("the store takes {}", format_size(store.used_bytes)));
    Some(finding.then(format!("Free space in {} on {name}, or enlarge that disk.", disk.path)))
}

// finding: store-damaged | Warning | A member waits for [the repair of its
//     store](operating.md#database-corruption-and-automatic-repair).
/// With the alarm CORRUPT, [`corruption`] has the advice.
pub(super) fn damaged_stores(facts: &ClusterFacts) -> impl Iterator<Item = Finding> {
    let has_alarm = corruption(facts).next().is_some();
    let step = if facts.members.len() > 1 {
        "Check its disk, and keep the other members up: it repairs itself with the store of one of them."
    } else {
        "Restore a backup, or stop it and run `engine surgery salvage`: see docs/recovery.md."
    };
    facts.members.iter().filter(move |member| !member.store_damage.is_empty() && !has_alarm).map(
        move |member| {
            Finding::new(
                "store-damaged",
                Severity::Warning,
                format!("the store of {} is damaged.", member.name),
            )
            .measured(member.store_damage.clone())
            .then(step)
        },
    )
}

// finding: disk-hangs | Critical | A WAL write hangs.
// finding: slow-disk | Warning | Within 30 s, most of at least five fsyncs took over 32 ms, or three took over 512
//     ms.
pub(super) fn slow_disk(member: &MemberFacts) -> Option<Finding> {
    let name = &member.name;
    let recent = member.recent();
    let step = format!(
        "Give {name} a faster disk, or one of its own. `cairnctl doctor --data-dir DIR` measures a disk."
    );
    let hung_ms = member.disk.as_ref().map_or(0, |disk| disk.hung_ms);
    if hung_ms > 0 || member.health == "disk-hung" {
        let evidence = match hung_ms {
            0 => "it has not synced an entry that the others have committed".to_owned(),
            _ => format!("a write of the log has been waiting for {}", span(hung_ms as f64)),
        };
        let finding = Finding::new("disk-hangs", Severity::Critical, format!("the disk of {name} hangs."))
            .measured(evidence);
        return Some(finding.then(format!("Look for errors of the disk in the kernel's log on {name}.")));
    }
    let is_slow = recent.syncs >= SYNCS_MIN && 2 * recent.slow_syncs > recent.syncs;
    let stalls = recent.stalled_syncs >= STALLED_SYNCS_MIN;
    if !is_slow && !stalls {
        return None;
    }
    let mean = span(recent.mean_sync_ms()?);
    let finding = Finding::new(
        "slow-disk",
        Severity::Warning,
        format!("the disk of {name} is slow: a sync takes {mean} on average."),
    )
    .measured(format!(
        "of {} syncs in {}, {} took over 32 ms and {} over 512 ms",
        grouped(recent.syncs),
        span(recent.seconds * 1000.0),
        grouped(recent.slow_syncs),
        grouped(recent.stalled_syncs)
    ));
    Some(finding.measured("a good disk needs under 10 ms").then(step))
}

// finding: quota-history | Warning; critical with the NOSPACE alarm | Over 80 % of the quota is used, mostly by
//     history.
// finding: quota-live | Warning; critical with the NOSPACE alarm | Over 80 % of the quota is used, mostly by live
//     keys.
// finding: quota | Warning; critical with the NOSPACE alarm | Over 80 % of the quota is used, and the server gives no
//     breakdown, as with etcd.
// finding: nospace-alarm | Critical | The NOSPACE alarm blocks writes although there is enough space.
pub(super) fn quota(facts: &ClusterFacts) -> Option<Finding> {
    let stores = facts.members.iter().filter_map(|member| {
        let store = member.store?;
        Some((percent(store.used_bytes as f64, store.quota_bytes as f64), store, member))
    });
    let (used_percent, store, member) = stores.max_by_key(|(used_percent, ..)| *used_percent)?;
    let has_full_disk =
        facts.members.iter().filter_map(|member| member.disk.as_ref()).any(|disk| disk.wanted_bytes > 0);
    let is_alarmed = !has_full_disk && facts.alarms.iter().any(|alarm| alarm.kind == "NOSPACE");
    let (severity, state) = match is_alarmed {
        true => (Severity::Critical, "writes are refused: the quota is full".to_owned()),
        false if used_percent > QUOTA_PERCENT_MAX => {
            (Severity::Warning, format!("the quota is {used_percent} % full"))
        }
        false => return None,
    };
    let compact = format!("Run `cairnctl compaction {}`", member.revision);
    let is_shared = facts.is_from_init() && !member.own_settings.iter().any(|name| name == QUOTA);
    let raise = match is_shared {
        true => {
            format!("run `cairnctl setting set {QUOTA} {}`", setting_value(QUOTA, &doubled(store.used_bytes)))
        }
        false => format!("raise --{QUOTA}"),
    };
    let shorten = if is_shared { "auto-compaction-retention" } else { "--auto-compaction-retention" };
    let finding = match store.live_bytes.zip(store.history_bytes) {
        Some(_) if used_percent < QUOTA_PERCENT_MAX / 2 => Finding::new(
            "nospace-alarm",
            severity,
            "writes are refused: the alarm NOSPACE is on, although there is room.",
        )
        .then("If no migration has set it as a fence, run `cairnctl alarm disarm`."),
        Some((live_bytes, history_bytes)) if history_bytes > live_bytes => {
            Finding::new("quota-history", severity, format!("{state}, mostly of history."))
                .then(format!("{compact}. Set {shorten} to keep the history short."))
        }
        Some(_) => Finding::new("quota-live", severity, format!("{state}, mostly of live keys."))
            .then(format!("Find them with `cairnctl du`. Delete some and compact, or {raise}.")),
        None => Finding::new("quota", severity, format!("{state}."))
            .then(format!("{compact}, `cairnctl defrag --cluster` and `cairnctl alarm disarm`.")),
    };
    let quota =
        if store.quota_bytes > 0 { format!(" of {}", format_size(store.quota_bytes)) } else { String::new() };
    let finding = finding.measured(format!("{} uses {}{quota}", member.name, format_size(store.used_bytes)));
    let Some((live, history)) = store.live_bytes.map(format_size).zip(store.history_bytes.map(format_size))
    else {
        return Some(finding);
    };
    let revisions = grouped((member.revision - member.compact_revision.max(0)) as u64);
    Some(
        finding.measured(format!(
            "live keys take {live}, and the history of {revisions} revisions about {history}"
        )),
    )
}

/// Returns twice a size, rounded up to a power of two.
fn doubled(bytes: u64) -> String {
    bytes.saturating_mul(2).checked_next_power_of_two().unwrap_or(bytes).to_string()
}

// finding: closed | Critical | This cluster is the target of a migration, and rejects writes until the cutover.
pub(super) fn closed(facts: &ClusterFacts) -> Option<Finding> {
    let migration = facts.migration.as_ref().filter(|migration| migration.is_closed)?;
    let finding =
        Finding::new("closed", Severity::Critical, "a migration is under way, so writes are refused.")
            .measured(format!("this cluster mirrors the cluster {}", migration.source_cluster_id))
            .then("When all members have joined, cut over: see `cairnctl migrate live --help`.");
    Some(finding)
}

// finding: prefix-full | Warning | A prefix has reached 90 % of an enforced [prefix quota](limits.md#prefix-quotas).
pub(super) fn full_prefix(full: &FullPrefix) -> Finding {
    let FullPrefix { prefix, is_of_keys, used, max } = full;
    let cause = match used < max {
        true => format!("the prefix {prefix} is {} % full.", percent(*used as f64, *max as f64)),
        false => format!("the prefix {prefix} is full, so it refuses to grow."),
    };
    let (flag, usage) = match is_of_keys {
        true => ("keys", format!("it has {} of {}", grouped(*used), counted(*max, "key"))),
        false => ("bytes", format!("it has {} of {}", format_size(*used), format_size(*max))),
    };
    // An escaped or shortened prefix would name another one.
    let raise = match prefix.contains(['\\', '…', '`']) {
        true => "raise its limit".to_owned(),
        false => {
            format!("run `cairnctl limit set prefix {} --{flag} {}`", shell_word(prefix), doubled(*used))
        }
    };
    Finding::new("prefix-full", Severity::Warning, cause)
        .measured(usage)
        .then(format!("Delete keys there, or {raise}."))
}

// finding: no-backup | Notice; warning after a day | A cluster created with `cairn init` has keys but no backup.
/// Another kind of cluster may have a backup that no member can see, such as one of its volumes.
pub(super) fn no_backup(facts: &ClusterFacts) -> Option<Finding> {
    let has_snapshots = facts.members.iter().any(|member| member.has_served_snapshot);
    let has_keys = facts.most_advanced()?.store?.keys > 0;
    let needs_backup = facts.is_from_init() && has_keys && !facts.waives_backup;
    let has_backup = facts.backup().is_some() || has_snapshots;
    if !needs_backup || has_backup {
        return None;
    }
    let uptime_s = facts.members.iter().map(|member| member.uptime_s).max()?;
    let severity = if uptime_s > FIRST_BACKUP_S_MAX { Severity::Warning } else { Severity::Healthy };
    let finding = Finding::new("no-backup", severity, "the cluster has no backup.")
        .measured(format!("none has called in {}", span(uptime_s.max(1) as f64 * 1000.0)))
        .then("Start one: see `cairnctl backup --help`. If it needs none, run `cairnctl backup --forget`.");
    Some(finding)
}

pub(super) fn backups_behind(facts: &ClusterFacts) -> Vec<Finding> {
    let backups = facts.backups();
    let check = |(backup, now_ms): &(&BackupFacts, i64)| match backups.len() {
        1 => backup_behind(backup, *now_ms, "the continuous backup"),
        _ => backup_behind(backup, *now_ms, &format!("the backup to {}", backup.target)),
    };
    backups.iter().filter_map(check).collect()
}

// finding: backup-behind | Warning | The newest restore point of a continuous backup is over 30 s old.
fn backup_behind(backup: &BackupFacts, now_ms: i64, name: &str) -> Option<Finding> {
    let age_ms = now_ms - backup.point_ms;
    let silence_ms = now_ms - backup.reported_ms;
    let is_first_base = backup.point_ms == 0 && backup.error.is_empty() && silence_ms <= BACKUP_AGE_MS_MAX;
    let is_forgotten = !backup.is_remembered && silence_ms > BACKUP_FORGOTTEN_MS;
    if age_ms <= BACKUP_AGE_MS_MAX || is_first_base || is_forgotten {
        return None;
    }
    if backup.is_unheard {
        let cause = format!("{name} has not called since the members started.");
        let measured = format!("the last of them started {}", ago(silence_ms));
        return Some(
            Finding::new("backup-behind", Severity::Warning, cause).measured(measured).then(BACKUP_SILENT),
        );
    }
    let cause = match backup.point_ms {
        0 => format!("{name} has nothing that can be restored."),
        _ => format!("the newest point of {name} is {} old.", span(age_ms as f64)),
    };
    let finding = Finding::new("backup-behind", Severity::Warning, cause)
        .measured(format!("`cairnctl backup` has last asked for changes {}", ago(silence_ms)));
    Some(match backup.error.as_str() {
        "" => finding.then(BACKUP_SILENT),
        error => finding
            .measured(error)
            .then("Remove the cause that `cairnctl backup` prints. It goes on by itself."),
    })
}
