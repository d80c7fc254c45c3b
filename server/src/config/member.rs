// SPDX-License-Identifier: Apache-2.0
//! The flags of the member itself: its name, its files, its timeouts and its limits.
//!
//! Holds     each of these flags is read here, into the one field that the member or the core uses.
//! Never     reads a flag about sockets.

use super::{
    ConfigError, FeatureGates, FlagReader, MESSAGE_OVERHEAD_BYTES, cluster,
    raw::{ConfigWarning, RawConfig},
    refuse, units, warn,
};
use cairn_common::syntax::{parse_duration_ns, parse_int};
use cairn_core::{AutoCompaction, boot::BootConfig};
use cairn_member::{
    ClusterSetting, CompareConfig, MemberOptions,
    settings::flags::{DEFAULT_NAME, FlagValues},
};
use std::{collections::BTreeSet, path::PathBuf, time::Duration};

/// A larger `--max-request-bytes` causes a warning, as in etcd (RT-7).
const REQUEST_BYTES_RECOMMENDED: u64 = 10 * 1024 * 1024;
/// A larger quota causes a warning, as in etcd (QU-1).
const QUOTA_RECOMMENDED: i64 = 8 << 30;
const ELECTION_MS_MAX: u64 = 50_000;
const PROGRESS_MIN: Duration = Duration::from_millis(100);

pub(super) fn member_options(
    read: &FlagReader<'_>,
    gates: FeatureGates,
    warnings: &mut Vec<ConfigWarning>,
) -> Result<MemberOptions, ConfigError> {
    let name = read.text("name").to_owned();
    let data_dir = match read.text("data-dir") {
        "" => PathBuf::from(format!("{name}.etcd")),
        dir => PathBuf::from(dir),
    };
    let mut defaults = MemberOptions::new(data_dir, 0);
    defaults.options.compress_values = read.bool("compress-values");
    let options = MemberOptions {
        boot: boot_config(read, gates, defaults.boot)?,
        flags: flag_values(read.raw)?,
        own_settings: own_settings(read.raw),
        name,
        wal_dir: Some(PathBuf::from(read.text("wal-dir"))).filter(|dir| !dir.as_os_str().is_empty()),
        max_txn_ops: usize_of("max-txn-ops", read.uint("max-txn-ops"))?,
        max_request_bytes: usize_of("max-request-bytes", read.uint("max-request-bytes"))?,
        compare: compare_config(read, gates)?,
        learners_max: u32::try_from(read.int("max-learners"))
            .map_err(|_| ConfigError("--max-learners must not be negative, nor above 2^32".to_owned()))?,
        downgrade_check: read.duration("downgrade-check-time")?,
        auto_compaction: auto_compaction(read, warnings)?,
        progress_interval: match read.duration("watch-progress-notify-interval")? {
            Duration::ZERO => defaults.progress_interval,
            interval => interval.max(PROGRESS_MIN),
        },
        ..defaults
    };
    advise(&options, warnings);
    Ok(options)
}

/// Parses the flags whose rows declare a field.
pub(crate) fn flag_values(raw: &RawConfig) -> Result<FlagValues, ConfigError> {
    FlagValues::parse(|name| raw.text(name)).map_err(|error| ConfigError(error.to_string()))
}

/// Returns the names of the cluster settings that a flag overrides.
pub(crate) fn own_settings(raw: &RawConfig) -> BTreeSet<&'static str> {
    let is_overruled = |setting: &ClusterSetting| {
        let value = raw.text(setting.name()).unwrap_or_default();
        // etcd's sample config file has these values, which ask for the default.
        let is_default = value.is_empty() || (*setting == ClusterSetting::Quota && value == "0");
        !is_default
    };
    ClusterSetting::all().filter(is_overruled).map(ClusterSetting::name).collect()
}

fn boot_config(
    read: &FlagReader<'_>,
    gates: FeatureGates,
    defaults: BootConfig,
) -> Result<BootConfig, ConfigError> {
    let heartbeat_ms = read.uint("heartbeat-interval");
    let election_ms = read.uint("election-timeout");
    check_times(heartbeat_ms, election_ms)?;
    Ok(BootConfig {
        heartbeat_ms,
        election_ms,
        pre_vote: read.bool("pre-vote"),
        cluster_token: read.text("initial-cluster-token").to_owned(),
        force_new_cluster: read.bool("force-new-cluster"),
        lease_checkpoints: gates.lease_checkpoint,
        ..defaults
    })
}

/// Warns about values that work, but that etcd advises against.
fn advise(options: &MemberOptions, warnings: &mut Vec<ConfigWarning>) {
    if options.name == DEFAULT_NAME {
        warnings.push(warn(cluster::NAME_ADVICE, "name", &options.name));
    }
    if options.max_request_bytes as u64 > REQUEST_BYTES_RECOMMENDED {
        warnings.push(warn(
            "exceeded recommended request limit",
            "max-request-bytes",
            options.max_request_bytes,
        ));
    }
    if options.flags.quota_bytes > QUOTA_RECOMMENDED {
        warnings.push(warn(
            "quota exceeds the maximum value",
            "quota-backend-bytes",
            options.flags.quota_bytes,
        ));
    }
}

fn usize_of(name: &str, value: u64) -> Result<usize, ConfigError> {
    match usize::try_from(value) {
        Ok(value) if value <= i32::MAX as usize - MESSAGE_OVERHEAD_BYTES => Ok(value),
        _ => refuse(format!("--{name}={value} is more than a message can hold")),
    }
}

fn check_times(heartbeat_ms: u64, election_ms: u64) -> Result<(), ConfigError> {
    if heartbeat_ms == 0 {
        return refuse("--heartbeat-interval must be >0 (set to 0ms)");
    }
    if election_ms == 0 {
        return refuse("--election-timeout must be >0 (set to 0ms)");
    }
    if heartbeat_ms.saturating_mul(5) > election_ms {
        return refuse(format!(
            "--election-timeout[{election_ms}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat_ms}ms]"
        ));
    }
    if election_ms > ELECTION_MS_MAX {
        return refuse(format!(
            "--election-timeout[{election_ms}ms] is too long, and should be set less than {ELECTION_MS_MAX}ms"
        ));
    }
    Ok(())
}

/// Reads the settings for comparing stores (CO-1, CO-3, CO-4).
fn compare_config(read: &FlagReader<'_>, gates: FeatureGates) -> Result<CompareConfig, ConfigError> {
    let compactions_every = read.duration("compact-hash-check-time")?;
    if compactions_every.is_zero() {
        return refuse("--compact-hash-check-time must be >0 (set to 0s)");
    }
    Ok(CompareConfig {
        compactions_every: gates.compare_compactions.then_some(compactions_every),
        stores_every: Some(read.duration("corrupt-check-time")?).filter(|period| !period.is_zero()),
        at_start: gates.compare_at_start,
    })
}

const DURATION_IN_REVISION_MODE: &str =
    "the retention is a duration, so compaction is periodic despite --auto-compaction-mode=revision";

/// Reads the settings of automatic compaction (AUTOC-1, AUTOC-2, FL-10).
fn auto_compaction(
    read: &FlagReader<'_>,
    warnings: &mut Vec<ConfigWarning>,
) -> Result<AutoCompaction, ConfigError> {
    let retention = read.text("auto-compaction-retention");
    let mode = read.text("auto-compaction-mode");
    let bad = || {
        let advice = match mode {
            "revision" => "write a number of revisions".to_owned(),
            _ => units::duration_advice(retention),
        };
        ConfigError(format!(
            "--auto-compaction-retention={retention} cannot be read: error parsing it: {advice}"
        ))
    };
    // etcd takes the nanoseconds of a duration for a number of revisions, and so never compacts.
    let is_duration = parse_int(retention).is_none() && parse_duration_ns(retention).is_some();
    let mode = if mode == "revision" && is_duration {
        warnings.push(warn(DURATION_IN_REVISION_MODE, "auto-compaction-retention", retention));
        "periodic"
    } else {
        mode
    };
    match mode {
        "revision" => match parse_int(retention).ok_or_else(bad)? {
            0 => Ok(AutoCompaction::Off),
            n if n < 0 => refuse(format!("--auto-compaction-retention={retention} must not be negative")),
            retention => Ok(AutoCompaction::Revision { retention }),
        },
        "periodic" => {
            let converted = units::days_as_hours(retention);
            warnings.extend(
                converted.iter().map(|text| ConfigWarning::etcd_form("--auto-compaction-retention", text)),
            );
            let ns = match parse_int(retention) {
                Some(hours) => hours.checked_mul(3_600_000_000_000).ok_or_else(bad)?,
                None if retention.is_empty() => 0,
                None => parse_duration_ns(converted.as_deref().unwrap_or(retention)).ok_or_else(bad)?,
            };
            match ns {
                0 => Ok(AutoCompaction::Off),
                ns if ns < 0 => {
                    refuse(format!("--auto-compaction-retention={retention} must not be negative"))
                }
                ns => Ok(AutoCompaction::Periodic { period_ms: (ns as u64).div_ceil(1_000_000) }),
            }
        }
        other => refuse(format!("--auto-compaction-mode must be periodic or revision, not {other:?}")),
    }
}
