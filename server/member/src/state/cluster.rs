// SPDX-License-Identifier: Apache-2.0
//! The cluster as this member sees it.
//!
//! Owns      the member's identity, and the members, alarms, versions and registry that it has applied.
//! Holds     a view never changes: the state's stage replaces it.
//! Never     proposes a change.

use super::{
    raft::RaftStatus,
    removed::{NodeStatus, RemovalLog},
    routing::Routing,
};
use crate::{
    peer::{table::Peers, transport::headers::PeerIdentity},
    settings::live::LiveSettings,
};
use cairn_common::alarms::{is_revert_alarm_id, revert_alarm_id};
use cairn_core::{ClusterId, MemberId, RpcError, Version, registry::Registry, state::ClusterView};
use cairn_proto::{errors, etcdserverpb as pb};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use std::{
    mem,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};
use tokio::sync::{Notify, watch};
use tracing::info;

pub(crate) struct ClusterState {
    pub member_id: MemberId,
    pub cluster_id: ClusterId,
    pub raft: Arc<RaftStatus>,
    pub peers: Arc<Peers>,
    pub versions: StorageVersion,
    pub removals: RemovalLog,
    pub settings: Arc<LiveSettings>,
    /// No entry after this one has changed the registry.
    pub registry_index: AtomicU64,
    /// A digest of the keys and CAs that the registry has revoked. Equal digests admit the same certificates.
    pub revocations: AtomicU64,
    pub routing: Routing,
    view: Mutex<Arc<ClusterView>>,
    /// The view has an alarm for reverted disks. Each linearizable read checks this.
    is_reverted: AtomicBool,
    registry: watch::Sender<Arc<Registry>>,
}

impl ClusterState {
    pub(crate) fn new(
        member_id: MemberId,
        cluster_id: ClusterId,
        raft: Arc<RaftStatus>,
        peers: Arc<Peers>,
        settings: Arc<LiveSettings>,
    ) -> ClusterState {
        ClusterState {
            member_id,
            cluster_id,
            raft,
            peers,
            versions: StorageVersion::default(),
            removals: RemovalLog::default(),
            settings,
            registry_index: AtomicU64::new(0),
            revocations: AtomicU64::new(revocations_digest(&Registry::default())),
            routing: Routing::default(),
            view: Mutex::default(),
            is_reverted: AtomicBool::new(false),
            registry: watch::Sender::default(),
        }
    }

    pub(crate) fn registry(&self) -> Arc<Registry> {
        self.registry.borrow().clone()
    }

    pub(crate) fn watch_registry(&self) -> watch::Receiver<Arc<Registry>> {
        self.registry.subscribe()
    }

    /// Publishes the registry as of the entry `index`.
    pub(crate) fn publish_registry(&self, registry: Arc<Registry>, index: u64) {
        self.settings.follow(&registry);
        self.revocations.store(revocations_digest(&registry), Ordering::Release);
        self.registry_index.store(index, Ordering::Release);
        self.registry.send_replace(registry);
    }

    /// Returns the cluster as it is applied here.
    pub(crate) fn view(&self) -> Arc<ClusterView> {
        self.view.lock().clone()
    }

    /// Publishes a new view, and returns the one before it.
    pub(crate) fn replace_view(&self, view: ClusterView) -> Arc<ClusterView> {
        self.is_reverted.store(!revert_alarm_ids(&view).is_empty(), Ordering::Release);
        let view = Arc::new(view);
        mem::replace(&mut *self.view.lock(), view)
    }

    pub(crate) fn header_at(&self, revision: i64) -> pb::ResponseHeader {
        pb::ResponseHeader {
            cluster_id: self.cluster_id.0,
            member_id: self.member_id.0,
            revision,
            // A partitioned member may raise its current term alone. Clients take a lower term for a stale member.
            raft_term: self.raft.applied_term.load(Ordering::Relaxed),
        }
    }

    pub(crate) fn leads(&self) -> bool {
        self.raft.leads.load(Ordering::Acquire)
    }

    /// Returns whether there are other members. One of them may lead.
    pub(crate) fn has_peers(&self) -> bool {
        self.peers.counts().0 > 0
    }

    /// Returns the names that a plain request to another member carries.
    pub(crate) fn identity_for(&self, to: MemberId) -> PeerIdentity {
        PeerIdentity { cluster: self.cluster_id, from: self.member_id, to }
    }

    /// Returns whether the alarm CORRUPT names this member.
    pub(crate) fn has_corrupt_alarm(&self) -> bool {
        self.view().alarms.is_on(self.member_id.0, pb::AlarmType::Corrupt)
    }

    /// Returns whether the cluster has stopped because this peer has committed entries that the majority has lost.
    pub(crate) fn has_stopped_for(&self, peer: MemberId) -> bool {
        self.view().alarms.is_on(revert_alarm_id(peer.0), pb::AlarmType::Corrupt)
    }

    /// Refuses a linearizable read of keys if this member is known to lack committed entries.
    pub(crate) fn check_not_reverted(&self) -> Result<(), RpcError> {
        if self.is_reverted.load(Ordering::Acquire) { Err(errors::CORRUPT) } else { Ok(()) }
    }

    pub(crate) fn node_status(&self, member_id: MemberId) -> NodeStatus {
        let cluster = self.view();
        if cluster.members.get(member_id.0).is_some() {
            NodeStatus::Member
        } else if !cluster.members.is_removed(member_id.0) {
            NodeStatus::Unknown
        } else if self.removals.is_durable(member_id) {
            NodeStatus::Removed
        } else {
            NodeStatus::Member
        }
    }

    /// Follows the cluster's version as it is applied. For a higher version the store needs no change.
    pub(crate) fn update_version(&self, before: &ClusterView, now: &ClusterView) {
        if (before.version, before.downgrade) != (now.version, now.downgrade) {
            self.follow_version(before, now);
        }
        // One batch may hold the new version and its first request. The log names them in that order.
        #[cfg(feature = "next")]
        if before.next_number != now.next_number {
            info!(number = now.next_number, "applied a request of the next version");
        }
    }

    fn follow_version(&self, before: &ClusterView, now: &ClusterView) {
        if let Some(version) = now.version.filter(|version| before.version != Some(*version)) {
            let cluster = self.cluster_id;
            let own = self.member_id;
            let to = version.short();
            if let Some(from) = before.version.map(Version::short) {
                info!("cluster-id" = %cluster, "local-member-id" = %own, from, to, "updated cluster version");
            } else {
                info!(
                    "cluster-id" = %cluster,
                    "local-member-id" = %own,
                    "cluster-version" = to,
                    "set initial cluster version"
                );
            }
            if version >= STORAGE_VERSION_SINCE
                && self.versions.storage().is_none_or(|storage| storage < version)
            {
                self.versions.set_storage(version);
            }
        }
        self.versions.changed.notify_one();
    }
}

/// Returns the member ids of the alarms for reverted disks.
pub(crate) fn revert_alarm_ids(view: &ClusterView) -> Vec<u64> {
    let alarms = view.alarms.list(pb::AlarmType::Corrupt as i32);
    alarms.iter().map(|alarm| alarm.member_id).filter(|id| is_revert_alarm_id(*id)).collect()
}

fn revocations_digest(registry: &Registry) -> u64 {
    let keys = registry.keys.iter().filter(|(_, record)| record.is_revoked()).map(|(id, _)| id);
    let authorities = registry.authority.iter().flat_map(|authority| &authority.dropped);
    let digest = keys.chain(authorities).fold(Sha256::new(), Sha256::chain_update).finalize();
    u64::from_le_bytes(*digest.first_chunk().expect("a digest has 32 bytes"))
}

/// Stores of earlier versions do not record their version (VE-4).
pub(super) const STORAGE_VERSION_SINCE: Version = Version::new(3, 6);

/// What a member knows about versions in addition to what is applied.
#[derive(Default)]
pub(crate) struct StorageVersion {
    storage: Mutex<Option<Version>>,
    /// The cluster's version or its downgrade changed.
    pub changed: Notify,
}

impl StorageVersion {
    /// Returns the version that the store is ready for.
    pub(crate) fn storage(&self) -> Option<Version> {
        *self.storage.lock()
    }

    pub(crate) fn set_storage(&self, version: Version) {
        *self.storage.lock() = Some(version);
    }
}
