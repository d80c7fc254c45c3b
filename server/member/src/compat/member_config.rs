// SPDX-License-Identifier: Apache-2.0
//! The released configuration of a member.
//!
//! Owns      [`MemberConfig`], [`MemberRoles`], and their conversion to and from [`MemberOptions`].
//! Holds     every field takes effect. The options that came later have their defaults.
//! Never     gets a new field, or states a default.

use super::settings::OwnSettings;
use crate::{
    cluster_settings::table::ClusterSetting,
    config::MemberStatus,
    flags::FlagValues,
    options::MemberOptions,
    transport::{dialer::PeerDialer, timeouts::PeerTimeouts},
    types::{AuthConfig, CompareConfig},
};
use cairn_core::{AutoCompaction, boot::BootConfig};
use std::{
    collections::BTreeMap,
    ops::{Deref, DerefMut},
    path::PathBuf,
    time::Duration,
};

/// Everything that a member needs to know before it starts. The fields of `boot` can be used as its own.
#[derive(Clone, PartialEq, Debug)]
pub struct MemberConfig {
    /// What the core needs. The member sets the directories and the sizes of files when it opens.
    pub boot: BootConfig,
    pub name: String,
    /// The data directory. The member's own files are below `member/` in it.
    pub data_dir: PathBuf,
    /// `--wal-dir`: another directory for the WAL.
    pub wal_dir: Option<PathBuf>,
    /// `--advertise-client-urls`.
    pub advertise_client: Vec<String>,
    /// The URLs of other members by id. They are used until this member has applied its own membership.
    pub known_peers: BTreeMap<u64, Vec<String>>,
    /// `--initial-cluster`: the URLs of the other members. They may confirm members that this one does not know
    /// yet.
    pub named_peers: Vec<String>,
    /// `--initial-cluster`: the name of the member at each URL. Log lines use it until the member has published its
    /// name.
    pub names: BTreeMap<String, String>,
    /// How this member reaches the others.
    pub reach: PeerDialer,
    /// `--quota-backend-bytes` as given: 0 means 2 GiB, and a negative number means no quota.
    pub quota_bytes: i64,
    /// `--quota-auto-disarm`: the alarm NOSPACE ends once there is room again.
    pub quota_auto_disarm: bool,
    pub max_request_bytes: usize,
    pub max_txn_ops: usize,
    /// `--scrub-rate`: the bytes that the scrub reads per second. 0 turns it off.
    pub scrub_bytes_s: u64,
    pub compare: CompareConfig,
    /// `--snapshot-catchup-entries`: applied entries that the Raft log keeps for followers that are a little behind.
    pub catch_up_entries: u64,
    pub auto_compaction: AutoCompaction,
    pub progress_interval: Duration,
    pub auth: AuthConfig,
    /// `--strict-reconfig-check`: refuses changes of the membership that would endanger the quorum.
    pub strict_reconfig: bool,
    /// `--downgrade-check-time`. If it is zero, the operator has to say when a downgrade is over.
    pub downgrade_check: Duration,
    /// `--max-learners`.
    pub learners_max: u32,
}

impl MemberConfig {
    /// Returns etcd's defaults for a member with its files in `data_dir`. Each start needs a fresh `seed`.
    pub fn new(data_dir: PathBuf, seed: u64) -> MemberConfig {
        MemberOptions::new(data_dir, seed).into()
    }

    /// Returns the quota as etcd reports it: the default for 0, otherwise the configured value.
    pub fn effective_quota(&self) -> i64 {
        to_options(self).effective_quota()
    }

    pub fn peer_timeouts(&self) -> PeerTimeouts {
        PeerTimeouts::new(&self.boot)
    }
}

impl Deref for MemberConfig {
    type Target = BootConfig;

    fn deref(&self) -> &BootConfig {
        &self.boot
    }
}

impl DerefMut for MemberConfig {
    fn deref_mut(&mut self) -> &mut BootConfig {
        &mut self.boot
    }
}

impl MemberStatus {
    /// Returns the quota as etcd reports it. Without one, that is the negative value of the flag.
    pub fn reported_quota(&self, config: &MemberConfig) -> i64 {
        to_options(config).reported_quota(self.quota_bytes)
    }
}

/// Converts either of the released forms of a member's configuration.
pub(super) fn to_options(config: &(impl Clone + Into<MemberConfig>)) -> MemberOptions {
    let config: MemberConfig = config.clone().into();
    config.into()
}

#[doc(hidden)]
impl From<MemberConfig> for MemberOptions {
    fn from(config: MemberConfig) -> MemberOptions {
        let defaults = MemberOptions::new(config.data_dir.clone(), config.seed);
        // A program that embeds a member has no flags, so any value but the default overrules the cluster's.
        let comparisons = [
            (ClusterSetting::Quota, config.quota_bytes != defaults.flags.quota_bytes),
            (ClusterSetting::RequestBytes, config.max_request_bytes != defaults.max_request_bytes),
            (ClusterSetting::Retention, config.auto_compaction != defaults.auto_compaction),
        ];
        let overruled = comparisons.into_iter().filter(|(_, differs)| *differs);
        MemberOptions {
            own_settings: overruled.map(|(setting, _)| setting.name()).collect(),
            flags: FlagValues {
                quota_bytes: config.quota_bytes,
                quota_auto_disarm: config.quota_auto_disarm,
                scrub_bytes_s: config.scrub_bytes_s,
                catch_up_entries: config.catch_up_entries,
                strict_reconfig: config.strict_reconfig,
                ..defaults.flags
            },
            boot: config.boot,
            name: config.name,
            data_dir: config.data_dir,
            wal_dir: config.wal_dir,
            advertise_client: config.advertise_client,
            known_peers: config.known_peers,
            named_peers: config.named_peers,
            names: config.names,
            reach: config.reach,
            max_request_bytes: config.max_request_bytes,
            max_txn_ops: config.max_txn_ops,
            compare: config.compare,
            auto_compaction: config.auto_compaction,
            progress_interval: config.progress_interval,
            auth: config.auth,
            downgrade_check: config.downgrade_check,
            learners_max: config.learners_max,
            ..defaults
        }
    }
}

#[doc(hidden)]
impl From<MemberOptions> for MemberConfig {
    fn from(options: MemberOptions) -> MemberConfig {
        MemberConfig {
            quota_bytes: options.flags.quota_bytes,
            quota_auto_disarm: options.flags.quota_auto_disarm,
            scrub_bytes_s: options.flags.scrub_bytes_s,
            catch_up_entries: options.flags.catch_up_entries,
            strict_reconfig: options.flags.strict_reconfig,
            boot: options.boot,
            name: options.name,
            data_dir: options.data_dir,
            wal_dir: options.wal_dir,
            advertise_client: options.advertise_client,
            known_peers: options.known_peers,
            named_peers: options.named_peers,
            names: options.names,
            reach: options.reach,
            max_request_bytes: options.max_request_bytes,
            max_txn_ops: options.max_txn_ops,
            compare: options.compare,
            auto_compaction: options.auto_compaction,
            progress_interval: options.progress_interval,
            auth: options.auth,
            downgrade_check: options.downgrade_check,
            learners_max: options.learners_max,
        }
    }
}

/// What a member does beyond the defaults.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct MemberRoles {
    /// `--leader-priority`.
    pub leader_priority: i64,
    /// `--learner-serves-clients`.
    pub serves_as_learner: bool,
    pub own_settings: OwnSettings,
    /// `--unsafe-no-fsync`.
    pub skips_syncs: bool,
    /// The member's store has no data yet. It votes and keeps the Raft log, and neither applies an entry nor campaigns.
    /// This needs `pre_vote`, so that it never raises its term.
    pub is_witness: bool,
}

impl MemberRoles {
    pub(super) fn apply_to(self, options: &mut MemberOptions) {
        options.flags.leader_priority = self.leader_priority;
        options.flags.serves_as_learner = self.serves_as_learner;
        options.flags.skips_syncs = self.skips_syncs;
        options.is_witness = self.is_witness;
        options.own_settings.extend(self.own_settings.names());
    }
}
