// SPDX-License-Identifier: Apache-2.0
//! The options of a member.
//!
//! Owns      [`MemberOptions`], the only form in which the member sees its configuration.
//! Holds     the default of an option that has a flag comes from the table of flags.
//! Never     validates a flag: the daemon does.

use crate::{
    peer::transport::{callback::CallbackQueue, dialer::PeerDialer, timeouts::PeerTimeouts},
    settings::flags::{DEFAULT_LEASE_CHECKPOINTS, FlagValues, default_of},
    types::{AuthConfig, CompareConfig},
};
use cairn_core::{
    AutoCompaction,
    boot::{BootConfig, StartMode, election_ticks, request_timeout_ms},
};
use cairn_engine::{Options, wal::WalOptions};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Deref, DerefMut},
    path::PathBuf,
    time::Duration,
};

/// The quota if `--quota-backend-bytes` is 0.
pub const QUOTA_BYTES_DEFAULT: i64 = 2 << 30;
/// The interval if `--watch-progress-notify-interval` is 0.
const PROGRESS_INTERVAL_DEFAULT: Duration = Duration::from_secs(600);
/// The overlay's size at which a checkpoint is due in a small store.
const OVERLAY_BYTES_MIN: u64 = 12 << 20;

/// Everything that a member needs to know before it starts. The fields of `boot` can be used as its own.
#[derive(Clone, PartialEq, Debug)]
pub struct MemberOptions {
    /// What the core needs. The member sets the directories and the sizes of files when it opens.
    pub boot: BootConfig,
    /// The flags that need no validation. If a flag is also a cluster setting, read it from `SettingValues` instead.
    pub flags: FlagValues,
    /// The names of the cluster settings that these options overrule.
    pub own_settings: BTreeSet<&'static str>,
    /// The member's store has no data yet. It votes and keeps the Raft log, and neither applies an entry nor campaigns.
    /// This needs `pre_vote`, so that it never raises its term.
    pub is_witness: bool,
    /// Identifies the takeover that has made this member's store. Two takeovers of one cluster have the same ids, and
    /// their members must not exchange entries.
    pub takeover_tag: Option<u32>,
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
    pub dialer: PeerDialer,
    /// Without it, this member opens no connection for a peer that cannot dial it.
    pub callbacks: Option<CallbackQueue>,
    pub max_request_bytes: usize,
    pub max_txn_ops: usize,
    /// The memory that one request may take for the keys and old values that it finds in the store.
    pub request_memory_bytes_max: u64,
    pub compare: CompareConfig,
    pub auto_compaction: AutoCompaction,
    pub progress_interval: Duration,
    pub auth: AuthConfig,
    /// `--downgrade-check-time`. If it is zero, the operator has to say when a downgrade is over.
    pub downgrade_check: Duration,
    /// `--max-learners`.
    pub learners_max: u32,
}

impl MemberOptions {
    /// Returns the defaults for a member with its files in `data_dir`. Each start needs a fresh `seed`.
    pub fn new(data_dir: PathBuf, seed: u64) -> MemberOptions {
        let mut options = Options::default();
        options.overlay_bytes_min = OVERLAY_BYTES_MIN;
        options.compress_values = default_of("compress-values");
        let boot = BootConfig {
            dir: data_dir.join("member"),
            wal_dir: data_dir.join("member/wal"),
            peer_urls: default_of("initial-advertise-peer-urls"),
            cluster_token: default_of("initial-cluster-token"),
            start: StartMode::New { others: Vec::new() },
            force_new_cluster: default_of("force-new-cluster"),
            heartbeat_ms: default_of("heartbeat-interval"),
            election_ms: default_of("election-timeout"),
            pre_vote: default_of("pre-vote"),
            lease_checkpoints: DEFAULT_LEASE_CHECKPOINTS,
            seed,
            wal_options: WalOptions::new(options.vfs.clone(), 0, 0),
            options,
        };
        MemberOptions {
            boot,
            flags: FlagValues::default(),
            own_settings: BTreeSet::new(),
            is_witness: false,
            takeover_tag: None,
            name: default_of("name"),
            data_dir,
            wal_dir: default_of("wal-dir"),
            advertise_client: default_of("advertise-client-urls"),
            known_peers: BTreeMap::new(),
            named_peers: Vec::new(),
            names: BTreeMap::new(),
            dialer: PeerDialer::default(),
            callbacks: None,
            max_request_bytes: default_of("max-request-bytes"),
            max_txn_ops: default_of("max-txn-ops"),
            request_memory_bytes_max: u64::MAX,
            compare: CompareConfig::default(),
            downgrade_check: default_of("downgrade-check-time"),
            auto_compaction: default_of("auto-compaction-retention"),
            progress_interval: PROGRESS_INTERVAL_DEFAULT,
            auth: AuthConfig::default(),
            learners_max: default_of("max-learners"),
        }
    }

    /// Returns the quota as etcd reports it: the default for 0, otherwise the configured value.
    pub fn effective_quota(&self) -> i64 {
        if self.flags.quota_bytes == 0 { QUOTA_BYTES_DEFAULT } else { self.flags.quota_bytes }
    }

    /// Returns the quota that is in effect as etcd reports it. Without one, that is the negative value of the flag.
    pub fn reported_quota(&self, in_effect: Option<u64>) -> i64 {
        in_effect.map_or(self.effective_quota(), u64::cast_signed)
    }

    /// Returns the quota of these options in bytes, or `None` if there is none (QU-1).
    pub(crate) fn quota(&self) -> Option<u64> {
        u64::try_from(self.effective_quota()).ok()
    }

    /// Returns the election timeout in heartbeats.
    pub(crate) fn election_ticks(&self) -> u64 {
        election_ticks(self.heartbeat_ms, self.election_ms)
    }

    /// Returns how long a request may take (LIMIT-5).
    pub(crate) fn request_timeout_ms(&self) -> u64 {
        request_timeout_ms(self.heartbeat_ms, self.election_ms)
    }

    pub(crate) fn request_timeout(&self) -> Duration {
        Duration::from_millis(self.request_timeout_ms())
    }

    pub fn peer_timeouts(&self) -> PeerTimeouts {
        PeerTimeouts::new(&self.boot)
    }
}

impl Deref for MemberOptions {
    type Target = BootConfig;

    fn deref(&self) -> &BootConfig {
        &self.boot
    }
}

impl DerefMut for MemberOptions {
    fn deref_mut(&mut self) -> &mut BootConfig {
        &mut self.boot
    }
}
