// SPDX-License-Identifier: Apache-2.0
//! What `cairn::insight` and the History service can request of a [`Member`].
//!
//! Owns      these calls.
//! Never     does the work itself.

use super::Member;
use crate::{
    peer::{
        client::hashes::other_members,
        table::Lane,
        transport::{
            dialer::ConnectError,
            http::{PeerResponse, request_peer},
        },
    },
    service::{base::BaseMessages, facts, registry_facts},
    state::LeaseListener,
    storage::disk::copy_on_write,
};
use bytes::Bytes;
use cairn_core::{MemberId, RpcError, auth::needs::Grants};
use cairn_engine::io::{self, Fallback};
use cairn_insight::{
    AuthorityFacts, CertificateList, ChangesRequest, ChangesResponse, ClusterFacts, MemberFacts,
    TimesRequest, TimesResponse,
};
use cairn_mvcc::{OpError, Reader};
use http::Method;
use std::pin::pin;
use std::time::Duration;

impl Member {
    pub fn cluster_outline(&self) -> ClusterFacts {
        facts::cluster_outline(self.shared())
    }

    /// Returns the outline, and all else that is the same on every member.
    pub fn shared_facts(&self) -> ClusterFacts {
        let mut facts = self.cluster_outline();
        registry_facts::add_to_cluster(self.shared(), &mut facts);
        facts.waives_backup = self.parts.history.backups.history_record().backups_forgotten > 0;
        facts
    }

    pub fn authority_facts(&self) -> Option<AuthorityFacts> {
        registry_facts::authority_facts(self.shared(), &self.registry())
    }

    pub fn certificate_list(&self) -> CertificateList {
        registry_facts::certificate_list(self.shared())
    }

    /// Returns when a revision was written, if that is known.
    pub fn second_of(&self, revision: i64) -> Option<i64> {
        self.parts.history.second_of(revision)
    }

    /// It may wait for the disk.
    pub fn own_facts(&self) -> MemberFacts {
        let mut facts = facts::own_facts(self.shared());
        facts.backup = self.parts.history.backups.facts();
        facts.backups = self.parts.history.backups.facts_of_targets();
        facts
    }

    /// Returns what the file systems of the store and the WAL cannot promise now. It may wait for the disk.
    pub fn inspect_files(&self) -> Vec<(Fallback, String)> {
        io::inspect_files(&copy_on_write::overwritten_files(&self.shared().disk.dir))
    }

    /// Makes the system calls that the engine needs only now and then. It may wait for the disk.
    pub fn probe_system_calls(&self) -> std::io::Result<()> {
        io::probe_calls(&self.shared().disk.dir.mark())
    }

    pub async fn times(&self, request: TimesRequest) -> Result<TimesResponse, RpcError> {
        self.parts.history.times(&self.client, request).await
    }

    pub async fn changes(&self, request: ChangesRequest) -> Result<ChangesResponse, RpcError> {
        self.parts.history.changes(&self.client, request).await
    }

    pub async fn base(&self) -> Result<BaseMessages, RpcError> {
        self.parts.history.base().await
    }

    /// Returns the revision, the bytes that the quota counts, and the watchers that lag.
    pub fn gauges(&self) -> (i64, u64, usize) {
        let shared = self.shared();
        let lagging = shared.hub().stats().slow;
        (shared.reads.reader.revision().unwrap_or_default(), shared.disk.db.held_bytes(), lagging)
    }

    /// Sets the function that learns which keys the end of a lease has deleted, while this member leads.
    pub fn on_lease_end(&self, listener: LeaseListener) {
        assert!(self.shared().journal.lease_listener.set(listener).is_ok(), "a member has one listener");
    }

    /// Runs a long read, which gets the caller's current permissions.
    pub async fn read_with_grants<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Reader, &Grants<'_>) -> Result<T, OpError> + Send + 'static,
    ) -> Result<T, RpcError> {
        let context = self.parts.auth.auth_context(&self.client).await?;
        if let Some(Grants::Nothing(error)) = context.as_ref().map(|context| context.grants()) {
            return Err(error);
        }
        let read = move |reader: &Reader| {
            read(reader, &context.as_ref().map_or(Grants::Everything, |context| context.grants()))
        };
        self.shared().reads.read(self.client.id, true, read).await
    }

    /// Sends a GET to the peer port of another member. If a new connection fails or is slow, it also takes that of
    /// Raft. All attempts together get `timeout`.
    pub async fn request_peer(
        &self,
        id: MemberId,
        path: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<PeerResponse, ConnectError> {
        let cluster = &self.shared().cluster;
        let mut dialled = pin!(self.dial_peer(id, path, &body, timeout));
        let early_error = match tokio::time::timeout(timeout / 2, &mut dialled).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(error)) => Some(error),
            Err(_) => None,
        };
        let over_raft = async {
            let connection = cluster.peers.connection_to(id.0, Lane::Data)?;
            let request = connection.call(Method::GET, path, cluster.identity_for(id), body.clone());
            tokio::time::timeout(timeout / 2, request).await.ok()?.ok()
        };
        match early_error {
            Some(error) => over_raft.await.ok_or(error),
            None => tokio::select! {
                Some(response) = over_raft => Ok(response),
                response = dialled => response,
            },
        }
    }

    async fn dial_peer(
        &self,
        id: MemberId,
        path: &str,
        body: &Bytes,
        timeout: Duration,
    ) -> Result<PeerResponse, ConnectError> {
        let cluster = &self.shared().cluster;
        let dialer = &self.shared().options.dialer;
        let peers = other_members(&cluster.view(), cluster.member_id.0);
        let headers = cluster.identity_for(id).headers();
        let urls = peers.into_iter().find(|peer| peer.id == id.0).map(|peer| peer.urls).unwrap_or_default();
        let mut response = Err(ConnectError::Url("it has no peer URL".to_owned()));
        for url in &urls {
            let timeout = timeout / urls.len() as u32;
            response = request_peer(dialer, url, Method::GET, path, &headers, body.clone(), timeout).await;
            if response.is_ok() {
                break;
            }
        }
        response
    }
}
