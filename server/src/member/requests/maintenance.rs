// SPDX-License-Identifier: Apache-2.0
//! Members, alarms, hashes and figures.
//!
//! Owns      the answers about the member and its cluster.
//! Holds     answers of the Cluster service have no revision (HDR-7). Each figure is true at some moment, but not all
//!           figures at the same moment.
//! Never     changes a membership.

use super::hashing::HashRequest;
use crate::member::{
    Caller, Member, RpcError, config::MemberStatus, peers::hashes::HashKind, shared::CheckpointMessage,
};
use cairn_core::{ClusterId, Command, MemberId, replica::Input, state::ApplyResult};
use cairn_mvcc::{HashDone, Reader};
use cairn_proto::{errors, etcdserverpb as pb, membershippb};
use std::{sync::atomic::Ordering, time::Duration};
use tokio::sync::oneshot;
use tracing::info;

/// How often this member checks whether leadership has moved.
const TRANSFER_POLL: Duration = Duration::from_millis(10);

/// The smallest size that a member reports. Clients take a size of 0 to mean that the member does not know it.
const STORE_BYTES_MIN: u64 = 4096;

impl Member {
    pub async fn member_list(
        &self,
        request: pb::MemberListRequest,
    ) -> Result<pb::MemberListResponse, RpcError> {
        if request.linearizable {
            self.catch_up().await?;
        }
        let members = self.shared.cluster().members.iter().map(record).collect();
        Ok(pb::MemberListResponse { header: Some(self.cluster_header()), members })
    }

    pub async fn alarm(&self, request: pb::AlarmRequest) -> Result<pb::AlarmResponse, RpcError> {
        if request.action == pb::alarm_request::AlarmAction::Get as i32 {
            self.check_known().await?;
        } else {
            self.check_root_now().await?;
        }
        if request.action == pb::alarm_request::AlarmAction::Activate as i32 {
            self.check_alarm(&request)?;
        }
        match self.propose(Command::Alarm(request)).await? {
            ApplyResult::Alarm { revision, alarms } => {
                Ok(pb::AlarmResponse { header: Some(self.header_at(revision)), alarms })
            }
            other => unreachable!("an alarm came to {other:?}"),
        }
    }

    /// Refuses to raise an alarm that no member could raise. An alarm that an earlier build accepted can still be
    /// ended.
    fn check_alarm(&self, request: &pb::AlarmRequest) -> Result<(), RpcError> {
        if pb::AlarmType::try_from(request.alarm).is_err() {
            return Err(errors::UNKNOWN_METHOD);
        }
        // Member 0 stands for a member that cannot be named (AL-1).
        let is_member =
            request.member_id == 0 || self.shared.cluster().members.get(request.member_id).is_some();
        if is_member { Ok(()) } else { Err(errors::MEMBER_NOT_FOUND) }
    }

    /// Returns the hash of the current revision. etcd hashes its whole file here, for its own tests.
    pub async fn hash(&self) -> Result<pb::HashResponse, RpcError> {
        let done = self.hash_store(0, false).await?;
        Ok(pb::HashResponse { header: Some(self.header_at(done.revision)), hash: done.hash })
    }

    pub async fn hash_kv(&self, request: pb::HashKvRequest) -> Result<pb::HashKvResponse, RpcError> {
        let done = self.hash_store(request.revision, false).await?;
        Ok(pb::HashKvResponse {
            header: Some(self.header_at(done.revision)),
            hash: done.hash,
            compact_revision: done.compact_revision,
            hash_revision: done.hash_revision,
        })
    }

    /// Returns a hash for a peer, which may say which kind it wants.
    pub(in crate::member) async fn hash_for_peer(
        &self,
        revision: i64,
        which: Option<HashKind>,
    ) -> Result<HashDone, RpcError> {
        match which {
            None => self.hash_store(revision, false).await,
            Some(HashKind::Anew) => self.hash_store(revision, true).await,
            Some(HashKind::Remembered) => {
                let hashes = self.shared.reads.reader.compaction_hashes();
                let done = hashes.into_iter().find(|done| done.hash_revision == revision);
                done.ok_or(errors::COMPACTED)
            }
        }
    }

    /// Returns the hash at a revision, where 0 is the current one. One hash is made at a time, and callers with the
    /// same question share it. A hash that a compaction left is returned at once, unless `anew` is set.
    pub(in crate::member) async fn hash_store(
        &self,
        revision: i64,
        anew: bool,
    ) -> Result<HashDone, RpcError> {
        let is_of_revision = |done: &HashDone| done.hash_revision == revision && revision != 0;
        if !anew && self.shared.reads.reader.compaction_hashes().iter().any(is_of_revision) {
            return self.read(true, move |reader| reader.hash_kv(revision)).await;
        }
        let member = self.called_by(Caller::Itself);
        let make = move |permit| async move {
            let walk = move |reader: &Reader| {
                let done = if anew { reader.hash_kv_anew(revision) } else { reader.hash_kv(revision) };
                drop(permit);
                done
            };
            member.read(true, walk).await
        };
        self.shared.reads.hashing.request(HashRequest { revision, anew }, make).await
    }

    /// Folds the changes in memory into the tree file, and gives the free space at its end back. Readers and writers
    /// continue meanwhile.
    ///
    /// # Errors
    /// The engine's text, for a status with code Unknown (MT-3).
    pub async fn defragment(&self) -> Result<(), String> {
        let (to, done) = oneshot::channel();
        if self.shared.queues.checkpointer.push(CheckpointMessage::Defragment(to)).is_err() {
            return Err(errors::STOPPED.text.to_owned());
        }
        done.await.unwrap_or_else(|_| Err(errors::STOPPED.text.to_owned()))
    }

    /// Makes another voter the leader (MT-8).
    ///
    /// # Errors
    /// If this member does not lead, if the other member cannot, or if it takes too long.
    pub async fn move_leader(&self, to: u64) -> Result<(), RpcError> {
        let shared = &self.shared;
        if !self.leads() {
            return Err(errors::NOT_LEADER);
        }
        if !shared.cluster().members.voters_and_learners().0.contains(&to) {
            return Err(errors::BAD_LEADER_TRANSFEREE);
        }
        info!("transferee-member-id" = %MemberId(to), "leadership transfer starting");
        if shared.queues.replica.push(Input::Transfer { to }.into()).is_err() {
            return Err(cairn_core::RETRY_ELSEWHERE);
        }
        let moved = async {
            while shared.raft.leader.load(Ordering::Acquire) != to {
                tokio::time::sleep(TRANSFER_POLL).await;
            }
        };
        let timeout = Duration::from_millis(shared.config.request_timeout_ms());
        tokio::select! {
            moved = tokio::time::timeout(timeout, moved) => moved.map_err(|_| errors::TIMEOUT_LEADER_TRANSFER)?,
            _ = shared.wait_ended() => return Err(errors::STOPPED),
        }
        info!("transferee-member-id" = %MemberId(to), "leadership transfer finished");
        Ok(())
    }

    /// Returns the header for answers of the Cluster service, which has no revision (HDR-7).
    pub fn cluster_header(&self) -> pb::ResponseHeader {
        self.header_at(0)
    }

    pub fn status(&self) -> MemberStatus {
        let shared = &self.shared;
        let raft = &shared.raft;
        let cluster = shared.cluster();
        let hub = shared.hub().stats();
        let leases = shared.lessor().len();
        let member_id = shared.member_id;
        let record = cluster.members.get(member_id.0);
        let (peer_callers_refused, peer_messages_refused) = shared.peers.refused();
        let db_size = shared.db_size().max(STORE_BYTES_MIN);
        // This is what the quota counts. The two figures change one after the other, so the second is capped.
        let db_size_in_use = shared.disk.db.held_bytes().clamp(STORE_BYTES_MIN, db_size);
        MemberStatus {
            cluster_id: shared.cluster_id,
            member_id,
            leader: raft.leader.load(Ordering::Relaxed),
            is_leader: raft.leads.load(Ordering::Relaxed),
            is_learner: record
                .and_then(|m| m.raft_attributes.as_ref())
                .is_some_and(|request| request.is_learner),
            revision: shared.reads.reader.revision().unwrap_or_default(),
            compact_revision: shared.reads.reader.compact_revision().unwrap_or_default(),
            raft_term: raft.term.load(Ordering::Relaxed),
            applied_term: raft.applied_term.load(Ordering::Relaxed),
            committed_index: raft.committed.load(Ordering::Relaxed),
            applied_index: raft.applied_index.load(Ordering::Relaxed),
            db_size: db_size as i64,
            db_size_in_use: db_size_in_use as i64,
            quota_bytes: shared.config.quota(),
            cluster_version: cluster.version,
            storage_version: shared.cluster.versions.storage(),
            downgrade: cluster.downgrade,
            alarms: cluster.alarms.list(pb::AlarmType::None as i32),
            leases,
            watchers: hub.watchers,
            watch_streams: hub.streams,
            slow_watchers: hub.slow,
            events_delivered: hub.events_delivered,
            pending_events: hub.pending_events,
            long_reads: self.shared.reads.walks.under_way(),
            pending_proposals: raft.proposals.load(Ordering::Relaxed) as usize,
            failed_proposals: raft.failed_proposals.load(Ordering::Relaxed),
            failed_read_indexes: raft.failed_read_indexes.load(Ordering::Relaxed),
            auth_revision: shared.auth.users.auth().revision(),
            slow_read_indexes: raft.slow_read_indexes.load(Ordering::Relaxed),
            leader_changes: raft.leader_changes.load(Ordering::Relaxed),
            peers: shared.peers.stats(),
            peer_callers_refused,
            peer_messages_refused,
            learners_promoted: raft.learners_promoted.load(Ordering::Relaxed),
            promotions_refused: self.promotions_refused(),
            keys: shared.reads.reader.keys().unwrap_or_default(),
            counts: shared.reads.reader.counts(),
            wal_written_bytes: shared.disk.wal.stats().written_bytes,
            store: shared.disk.db.stats(),
            shortage: shared.disk.space.shortage().borrow().clone(),
            refused_for_space: shared.disk.space.refused(),
        }
    }

    pub fn member_id(&self) -> MemberId {
        self.shared.member_id
    }

    pub fn cluster_id(&self) -> ClusterId {
        self.shared.cluster_id
    }

    /// Returns whether the cluster has this member's present name and client URLs.
    pub(in crate::member) fn is_published(&self) -> bool {
        let (config, cluster) = (&self.shared.config, self.shared.cluster());
        let known = cluster.members.get(self.shared.member_id.0).and_then(|m| m.member_attributes.as_ref());
        known.is_some_and(|known| known.name == config.name && known.client_urls == config.advertise_client)
    }

    /// Publishes the member's name and client URLs through the log (CL-13). A leader also decides the version of a
    /// new cluster before it serves clients.
    pub(in crate::member) async fn publish(&self) -> Result<(), RpcError> {
        let config = &self.shared.config;
        let attributes = membershippb::Attributes {
            name: config.name.clone(),
            client_urls: config.advertise_client.clone(),
        };
        let set = membershippb::ClusterMemberAttrSetRequest {
            member_id: self.shared.member_id.0,
            member_attributes: Some(attributes),
        };
        self.propose_by(Command::MemberAttributes(set), None).await?;
        if self.leads() && self.shared.cluster().version.is_none() {
            self.decide_version().await;
        }
        Ok(())
    }
}

/// Returns a member in the form that clients get.
pub(in crate::member) fn record(m: &membershippb::Member) -> pb::Member {
    let raft = m.raft_attributes.clone().unwrap_or_default();
    let attributes = m.member_attributes.clone().unwrap_or_default();
    pb::Member {
        id: m.id,
        name: attributes.name,
        peer_urls: raft.peer_urls,
        client_urls: attributes.client_urls,
        is_learner: raft.is_learner,
    }
}
