// SPDX-License-Identifier: Apache-2.0
//! What the threads of a member and its handles share.
//!
//! Owns      the member's identity and clock, and one part for each subject.
//! Holds     every part has its own locks.
//! Never     holds one of its locks while it takes another, with two exceptions: the state's thread takes the
//!           lessor's lock during its turn, and the locks of `auth` may be taken while another is held, because
//!           nothing else happens under them.

mod disk;
pub(super) mod inbox;
mod lifecycle;
mod queues;
mod raft;

pub(super) use disk::{MemberDisk, SNAPSHOT_FILE};
pub(super) use lifecycle::{Lifecycle, spawn};
pub(super) use queues::{
    CheckpointMessage, LocalProposal, ReadWaiter, ReplicaInput, ReplicaMessage, ReplyTo, StateMessage,
    ThreadQueues,
};
pub(super) use raft::RaftStatus;

use super::{
    auth::passwords::PasswordHasher,
    cluster::{events::CompactionClients, removed::RemovalLog, version::StorageVersion},
    config::{MemberConfig, Observer},
    peers::{PeerIdentity, Peers},
    requests::{admission::AdmissionQueue, hashing::HashScheduler, scans::ScanScheduler},
};
use crate::security::jwt::JwtProvider;
use cairn_core::{
    ClusterId, Command, MemberId,
    auth::cell::AuthCell,
    ids::RequestIds,
    lessor::Lessor,
    limits::cell::LimitsCell,
    replica::{Input, Proposal, log::EntryKind},
    state::{ClusterView, ProposalContext, members::is_learner},
    watch::Hub,
};
use cairn_mvcc::Reader;
use std::{
    mem,
    sync::{Arc, Mutex, MutexGuard, atomic::Ordering},
    task::Waker,
    time::{Duration, Instant},
};
use tokio::sync::{Notify, watch};

pub(super) struct SharedState {
    pub config: MemberConfig,
    pub observer: Arc<dyn Observer>,
    pub member_id: MemberId,
    pub cluster_id: ClusterId,
    pub started: Instant,
    pub hub: Mutex<Hub>,
    pub raft: RaftStatus,
    pub peers: Peers,
    pub queues: ThreadQueues,
    pub reads: Reads,
    pub writes: Writes,
    pub leases: Leases,
    pub auth: Access,
    pub limits: Arc<LimitsCell>,
    pub cluster: Membership,
    pub life: Lifecycle,
    /// The last field, so that the directory stays locked until all others are dropped.
    pub disk: MemberDisk,
}

/// What reads of the store need.
pub(super) struct Reads {
    pub reader: Reader,
    pub walks: ScanScheduler,
    pub hashing: Arc<HashScheduler>,
    /// Everything up to this compact revision is purged.
    pub purged: watch::Sender<i64>,
}

/// What a request needs on its way to the log.
pub(super) struct Writes {
    pub admission: AdmissionQueue,
    pub ids: RequestIds,
    pub compaction_clients: CompactionClients,
}

/// The leases, and the news of their end.
pub(super) struct Leases {
    pub lessor: Arc<Mutex<Lessor>>,
    /// Notified each time a revoke is applied.
    pub revoked: Notify,
}

/// What the member needs to identify a caller and to know its rights.
pub(super) struct Access {
    /// Users and roles as they are applied here, and the tokens.
    pub users: Arc<AuthCell>,
    pub passwords: PasswordHasher,
    /// Set if tokens are JSON web tokens.
    pub jwt: Option<JwtProvider>,
}

/// The cluster as this member has applied it.
#[derive(Default)]
pub(super) struct Membership {
    pub view: Mutex<Arc<ClusterView>>,
    pub versions: StorageVersion,
    pub removals: RemovalLog,
}

impl SharedState {
    /// Returns the milliseconds since the member started. This is the only clock of the core.
    pub fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    pub fn hub(&self) -> MutexGuard<'_, Hub> {
        self.hub.lock().expect("a failure under the hub's lock ends the member")
    }

    pub fn lessor(&self) -> MutexGuard<'_, Lessor> {
        self.leases.lessor.lock().expect("a failure under the lessor's lock ends the member")
    }

    pub fn cluster(&self) -> Arc<ClusterView> {
        self.cluster.view.lock().expect("nothing fails under this lock").clone()
    }

    /// Returns the URLs where this member listens for its peers.
    pub fn own_peer_urls(&self) -> Vec<String> {
        let cluster = self.cluster();
        let record = cluster.members.get(self.member_id.0).and_then(|member| member.raft_attributes.as_ref());
        record.map_or_else(|| self.config.peer_urls.clone(), |attributes| attributes.peer_urls.clone())
    }

    /// Returns the names that a plain request to another member carries.
    pub fn identity_for(&self, to: u64) -> PeerIdentity {
        PeerIdentity { cluster: self.cluster_id, from: self.member_id, to: MemberId(to) }
    }

    /// Takes over the cluster as it was just applied.
    pub fn update_cluster(self: &Arc<Self>, cluster: &ClusterView) {
        let own = cluster.members.get(self.member_id.0);
        self.raft.learns.store(own.is_some_and(is_learner), Ordering::Release);
        let ends_by_itself = cluster.alarms.until_room().next().is_some();
        let known = Arc::new(cluster.clone());
        let before =
            mem::replace(&mut *self.cluster.view.lock().expect("nothing fails under this lock"), known);
        self.update_version(&before, cluster);
        self.disk.quota.note_alarms(ends_by_itself);
        self.peers.follow(self);
    }

    /// Returns whether a committed entry is not applied yet.
    pub fn is_applying(&self) -> bool {
        self.raft.committed.load(Ordering::Acquire) > self.raft.applied_index.load(Ordering::Acquire)
    }

    /// Sends a request of the member itself through the log.
    pub fn propose_own(&self, command: Command, reply_to: ReplyTo) {
        self.propose_together([(command, reply_to)]);
    }

    /// Proposes commands of this member as one group: they share a write of the log and a message to each peer.
    pub fn propose_together(&self, commands: impl IntoIterator<Item = (Command, ReplyTo)>) {
        let proposals = commands.into_iter().map(|(command, reply_to)| {
            let id = self.writes.ids.draw();
            let (data, leader_only) = (command.encode(id), command.is_leaders());
            let carried = ProposalContext { command: Some(command), by: None, answer: reply_to };
            Proposal { id, kind: EntryKind::Normal, leader_only, data, carried }
        });
        // A closed queue means that the member ends.
        self.queues.replica.push(Input::Propose(proposals.collect()).into()).ok();
    }

    /// Returns whether the other voters that are connected are a majority without this member. Then it may leave them
    /// for a while. So no more than a minority is ever without a store.
    pub fn has_quorum_without_self(&self) -> bool {
        let voters = self.cluster().members.voters_and_learners().0;
        let others = voters.iter().filter(|id| **id != self.member_id.0);
        others.filter(|id| self.peers.connected_since(**id).is_some()).count() > voters.len() / 2
    }
}

/// Wakes tasks. The caller holds no lock meanwhile.
pub(super) fn wake_all(wakers: Vec<Waker>) {
    wakers.into_iter().for_each(Waker::wake);
}

/// How long a thread waits when nothing is due.
pub(super) const IDLE: Duration = Duration::from_secs(1);
