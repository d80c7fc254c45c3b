// SPDX-License-Identifier: Apache-2.0
//! The settings that `cairn init` gives to its cluster, and that `cairn join` fits to one more disk.
//!
//! Owns      the quota that fits a disk, and which keys move from the first config file to the cluster.
//! Holds     a key leaves the file only after the cluster has it.
//! Never     replaces a value that an operator has chosen.

use super::{cluster::ClusterClient, config_file::ConfigFile, error::SetupError, machine::Machine};
use cairn_common::syntax::format_size;
use cairn_member::{ClusterOrigin, ClusterSetting};
use std::collections::BTreeMap;

/// The package's config file has this too.
pub(crate) const RETENTION_DEFAULT: &str = "8h";
/// A defragmentation and a snapshot from a peer each need room for one more copy of the store.
const DISK_PARTS: u64 = 3;
const QUOTA_BYTES_MIN: u64 = 100_000_000;
const QUOTA_BYTES_MAX: u64 = 32_000_000_000;

/// Returns the quota for a disk with this much room for the store, rounded down to two significant digits.
fn fitting_quota(available_bytes: u64) -> u64 {
    let quota = (available_bytes / DISK_PARTS).clamp(QUOTA_BYTES_MIN, QUOTA_BYTES_MAX);
    let step = 10u64.pow(quota.ilog10() - 1);
    quota / step * step
}

/// Returns the quota that fits the member's disk, and the size of its store.
async fn measure(machine: &Machine, client: &ClusterClient) -> Result<(u64, u64), SetupError> {
    let used_bytes = client.wait_for_status().await?.db_size_in_use.unsigned_abs();
    let disk = rustix::fs::statvfs(machine.data_dir()?)
        .map_err(|error| SetupError::io("measure the disk")(error.into()))?;
    Ok((fitting_quota(disk.f_bavail.saturating_mul(disk.f_frsize).saturating_add(used_bytes)), used_bytes))
}

/// Names the cluster after its first member, unless its source had a name, and records that source.
pub(super) async fn identify(
    client: &ClusterClient,
    member_name: &str,
    origin: Option<String>,
    is_copy: bool,
) -> Result<(), SetupError> {
    let entry = |setting: ClusterSetting, value: String| (setting.name().to_owned(), value);
    // A member's name may be too long for this.
    let name = ClusterSetting::Name.validate(member_name).unwrap_or_default();
    client.change_settings([entry(ClusterSetting::Name, name)].into(), !is_copy).await?;
    // A copy stays one when it is recovered or restored itself.
    let earlier = client.settings().await?.remove(ClusterSetting::Origin.name()).unwrap_or_default();
    let was_copy = ClusterOrigin::parse(&earlier).is_some_and(|earlier| earlier.is_copy);
    let origin = origin.map(|text| match ClusterOrigin::parse(&text) {
        Some(origin) if was_copy => ClusterOrigin { is_copy: true, ..origin }.to_string(),
        _ => text,
    });
    let mut values = BTreeMap::from_iter(origin.map(|origin| entry(ClusterSetting::Origin, origin)));
    if is_copy {
        // These are the names under which clients look for the source.
        values.extend([entry(ClusterSetting::CertificateHosts, String::new())]);
    }
    client.change_settings(values, false).await.map(drop)
}

/// Gives the cluster the settings of its first member. Returns whether that must restart, because its file has changed.
pub(super) async fn found(machine: &Machine, client: &ClusterClient) -> Result<bool, SetupError> {
    let mut file = ConfigFile::read(&machine.config_file)?;
    let counts_revisions = file.scalar("auto-compaction-mode").as_deref() == Some("revision");
    let mut chosen = BTreeMap::new();
    for setting in ClusterSetting::all() {
        let is_shareable = setting != ClusterSetting::Retention || !counts_revisions;
        // The flag takes a path, which stays. The other members get a file in their data directories.
        let value = match file.scalar(setting.name()) {
            Some(path) if setting == ClusterSetting::AuditLog && !path.is_empty() => "audit.log".to_owned(),
            value => value.unwrap_or_default(),
        };
        if let Ok(value) = setting.validate(&value)
            && !value.is_empty()
            && is_shareable
        {
            chosen.insert(setting.name().to_owned(), value);
        }
    }
    client.change_settings(chosen.clone(), false).await?;

    let (quota_bytes, used_bytes) = measure(machine, client).await?;
    let quota = quota_bytes.max(used_bytes.saturating_mul(2)).to_string();
    let defaults =
        [(ClusterSetting::Quota, quota), (ClusterSetting::Retention, RETENTION_DEFAULT.to_owned())];
    client
        .change_settings(defaults.map(|(setting, value)| (setting.name().to_owned(), value)).into(), true)
        .await?;

    chosen.remove(ClusterSetting::AuditLog.name());
    for name in chosen.keys() {
        eprintln!("Moving {name} from the config file to the cluster.");
        file.remove(name);
    }
    file.write()?;
    Ok(!chosen.is_empty())
}

/// Lowers a quota that no operator has chosen, if the disk of a new member needs that.
pub(crate) async fn fit_quota(machine: &Machine, client: &ClusterClient) -> Result<(), SetupError> {
    let name = ClusterSetting::Quota.name();
    let quota_of = |settings: BTreeMap<String, String>| settings.get(name)?.parse::<u64>().ok();
    let Some(before) = quota_of(client.settings().await?) else { return Ok(()) };
    let (fitting, used_bytes) = measure(machine, client).await?;
    if fitting >= before {
        return Ok(());
    }
    let lowered = [(name.to_owned(), fitting.to_string())];
    if fitting >= used_bytes.saturating_mul(2)
        && quota_of(client.change_settings(lowered.into(), true).await?) < Some(before)
    {
        eprintln!("Lowered the cluster's quota to {}, which fits the disk here.", format_size(fitting));
    } else if fitting < QUOTA_BYTES_MAX {
        let [fitting, before] = [fitting, before].map(format_size);
        eprintln!("Warning: the disk here fits a quota of {fitting}, and the cluster's is {before}.");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_quota_is_a_third_of_the_disk_within_its_bounds() {
        let quotas = [1_000, 10_000_000_000, 50_000_000_000, 1 << 40].map(fitting_quota);
        assert_eq!(quotas, [100_000_000, 3_300_000_000, 16_000_000_000, 32_000_000_000]);
    }
}
