// SPDX-License-Identifier: Apache-2.0
//! A member's configuration as release 0.1.0 had it, for code that was written then.
//!
//! Owns      the old type and its conversion.
//! Holds     settings that came later have their defaults.
//! Never     gets a new field, or serves the daemon itself.

use crate::{AuthConfig, AutoCompaction, CompareConfig, StartMode, config, peers::dialer::PeerDialer};
use cairn_engine::io::Vfs;
use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

/// See [`config::MemberConfig`] for the meaning of the fields.
#[deprecated(note = "use `member::config::MemberConfig`")]
#[derive(Clone, Debug)]
pub struct MemberConfig {
    pub name: String,
    pub data_dir: PathBuf,
    pub wal_dir: Option<PathBuf>,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    pub cluster_token: String,
    pub start: StartMode,
    pub force_new_cluster: bool,
    pub known_peers: BTreeMap<u64, Vec<String>>,
    pub named_peers: Vec<String>,
    pub reach: PeerDialer,
    pub heartbeat_ms: u64,
    pub election_ms: u64,
    pub pre_vote: bool,
    pub quota_bytes: i64,
    pub max_request_bytes: usize,
    pub max_txn_ops: usize,
    pub scrub_bytes_s: u64,
    pub compare: CompareConfig,
    pub catch_up_entries: u64,
    pub auto_compaction: AutoCompaction,
    pub watch_progress_interval_ms: u64,
    pub auth: AuthConfig,
    pub strict_reconfig: bool,
    pub downgrade_check: Option<Duration>,
    pub learners_max: u32,
    pub lease_checkpoints: bool,
    pub seed: u64,
    pub vfs: Arc<dyn Vfs>,
}

impl MemberConfig {
    pub fn new(data_dir: PathBuf, seed: u64) -> MemberConfig {
        let new = config::MemberConfig::new(data_dir, seed);
        MemberConfig {
            name: new.name,
            data_dir: new.data_dir,
            wal_dir: new.wal_dir,
            peer_urls: new.boot.peer_urls,
            client_urls: new.advertise_client,
            cluster_token: new.boot.cluster_token,
            start: new.boot.start,
            force_new_cluster: new.boot.force_new_cluster,
            known_peers: new.known_peers,
            named_peers: new.named_peers,
            reach: new.reach,
            heartbeat_ms: new.boot.heartbeat_ms,
            election_ms: new.boot.election_ms,
            pre_vote: new.boot.pre_vote,
            quota_bytes: new.quota_bytes,
            max_request_bytes: new.max_request_bytes,
            max_txn_ops: new.max_txn_ops,
            scrub_bytes_s: new.scrub_bytes_s,
            compare: new.compare,
            catch_up_entries: new.catch_up_entries,
            auto_compaction: new.auto_compaction,
            watch_progress_interval_ms: new.progress_interval.as_millis() as u64,
            auth: new.auth,
            strict_reconfig: new.strict_reconfig,
            downgrade_check: Some(new.downgrade_check),
            learners_max: new.learners_max,
            lease_checkpoints: new.boot.lease_checkpoints,
            seed: new.boot.seed,
            vfs: new.boot.options.vfs,
        }
    }
}

impl From<MemberConfig> for config::MemberConfig {
    fn from(flat: MemberConfig) -> config::MemberConfig {
        let mut new = config::MemberConfig::new(flat.data_dir, flat.seed);
        new.name = flat.name;
        new.wal_dir = flat.wal_dir;
        new.peer_urls = flat.peer_urls;
        new.advertise_client = flat.client_urls;
        new.cluster_token = flat.cluster_token;
        new.start = flat.start;
        new.force_new_cluster = flat.force_new_cluster;
        new.known_peers = flat.known_peers;
        new.named_peers = flat.named_peers;
        new.reach = flat.reach;
        new.heartbeat_ms = flat.heartbeat_ms;
        new.election_ms = flat.election_ms;
        new.pre_vote = flat.pre_vote;
        new.quota_bytes = flat.quota_bytes;
        new.max_request_bytes = flat.max_request_bytes;
        new.max_txn_ops = flat.max_txn_ops;
        new.scrub_bytes_s = flat.scrub_bytes_s;
        new.compare = flat.compare;
        new.catch_up_entries = flat.catch_up_entries;
        new.auto_compaction = flat.auto_compaction;
        new.progress_interval = Duration::from_millis(flat.watch_progress_interval_ms);
        new.auth = flat.auth;
        new.strict_reconfig = flat.strict_reconfig;
        new.downgrade_check = flat.downgrade_check.unwrap_or_default();
        new.learners_max = flat.learners_max;
        new.lease_checkpoints = flat.lease_checkpoints;
        new.options.vfs = flat.vfs;
        new
    }
}
