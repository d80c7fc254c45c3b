// SPDX-License-Identifier: Apache-2.0
//! What the daemon and the services can request of a [`Member`] about the registry of its cluster.
//!
//! Owns      these calls.
//! Never     checks a permission, or validates a certificate.

use super::Member;
use crate::{
    peer::transport::{
        dialer::{ConnectError, PeerDialer},
        http::{PeerResponse, request_peer},
    },
    settings::cluster::table::SettingValues,
    state::NodeStatus,
    types::Caller,
};
use bytes::Bytes;
use cairn_core::{
    MemberId, RpcError,
    registry::{Registry, RegistryChange},
    state::ClusterView,
};
use cairn_proto::errors;
use http::Method;
use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Instant,
};
use tokio::sync::watch;

impl Member {
    /// Returns the values of the cluster settings that are in effect on a member. They change before
    /// [`Member::watch_registry`] wakes.
    pub fn settings(&self) -> Arc<SettingValues> {
        self.shared().cluster.settings.current()
    }

    /// Returns the dialer with which a member calls its peers.
    pub fn dialer(&self) -> &PeerDialer {
        &self.shared().options.dialer
    }

    /// Returns 0 while the member knows no leader.
    pub fn leader_id(&self) -> u64 {
        self.shared().raft.leader.load(Ordering::Relaxed)
    }

    /// Returns the term and the index of the last entry in the member's Raft log.
    pub fn last_entry(&self) -> (u64, u64) {
        let wal = &self.shared().disk.wal;
        let index = wal.last_index();
        (wal.term(index).unwrap_or_default(), index)
    }

    /// Makes the diagnosis report that a member of another cluster has this peer URL.
    pub fn note_other_cluster(&self, peer_url: &str) {
        self.shared().peers.other_clusters.note(peer_url.to_owned(), Instant::now());
    }

    /// Returns the registry as it is applied here.
    pub fn registry(&self) -> Arc<Registry> {
        self.shared().cluster.registry()
    }

    /// Returns a receiver that also wakes when members or alarms change.
    pub fn watch_registry(&self) -> watch::Receiver<Arc<Registry>> {
        self.shared().cluster.watch_registry()
    }

    pub async fn change_registry(&self, change: RegistryChange) -> Result<(), RpcError> {
        self.shared().proposer.change_registry(self.client.id, change).await
    }

    pub fn may_change_registry(&self) -> bool {
        self.shared().cluster.may_change_registry()
    }

    pub fn cluster_view(&self) -> Arc<ClusterView> {
        self.shared().cluster.view()
    }

    pub fn has_peers(&self) -> bool {
        self.shared().cluster.has_peers()
    }

    pub fn is_connected_to(&self, id: MemberId) -> bool {
        self.shared().peers.connected_since(id.0).is_some()
    }

    /// Returns `Some(false)` for a removed member that still has to take part until its removal is durable, and `None`
    /// for one that was not removed.
    pub fn is_removal_durable(&self, id: MemberId) -> Option<bool> {
        match self.shared().cluster.node_status(id) {
            NodeStatus::Removed => Some(true),
            NodeStatus::Member => Some(false),
            NodeStatus::Unknown => None,
        }
    }

    pub fn request_bytes_max(&self) -> usize {
        self.shared().cluster.settings.request_bytes_max()
    }

    /// Refuses a caller whose certificate names no user, even after this member has caught up.
    pub async fn check_certificate_user(&self) -> Result<(), RpcError> {
        if !matches!(self.client.caller, Caller::Certificate(_)) || self.is_caller_known() {
            return Ok(());
        }
        Box::pin(self.catch_up()).await?;
        if self.is_caller_known() { Ok(()) } else { Err(errors::PERMISSION_DENIED) }
    }

    /// Returns the peer URLs of all others that this member knows, or that its operator has named.
    pub fn other_peer_urls(&self) -> BTreeSet<String> {
        let shared = self.shared();
        let mut urls = BTreeSet::from_iter(shared.options.named_peers.iter().cloned());
        urls.extend(shared.peers.stats().iter().flat_map(|peer| shared.peers.urls_of(peer.id)));
        urls
    }

    /// Sends a GET to a peer URL, without naming a member.
    pub async fn ask_peer_url(&self, url: &str, path: &str) -> Result<PeerResponse, ConnectError> {
        let options = &self.shared().options;
        let timeout = options.peer_timeouts().request();
        request_peer(&options.dialer, url, Method::GET, path, &[], Bytes::new(), timeout).await
    }
}
