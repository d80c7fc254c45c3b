// SPDX-License-Identifier: Apache-2.0
//! What the threads of a member and its handles share.
//!
//! Owns      the member's identity, and a handle of each part of the layers below.
//! Holds     every part has its own locks.
//! Never     holds one of its locks while it takes another, with two exceptions: the state's stage takes the
//!           lessor's lock during its turn, and the locks of `auth` may be taken while another is held, because
//!           nothing else happens under them.

use crate::{
    peer::table::Peers,
    raft::proposer::Proposer,
    service::{authorizer::Authorizer, reads::StoreReader},
    settings::options::MemberOptions,
    state::{
        ClusterState, CompactionClients, EventJournal, HubLock, LeaseTable, Lifecycle, RaftStatus,
        ThreadQueues,
    },
    storage::disk::files::{MemberDisk, StoreReplacement},
    types::{
        MemberClock,
        observer::{EndReason, Observer},
    },
};
use cairn_core::{ClusterId, MemberId, limits::cell::LimitsCell, watch::Hub};
use std::sync::{Arc, MutexGuard, atomic::Ordering};

/// The parts that the threads and the tasks for peers work with.
pub(crate) struct SharedState {
    pub options: Arc<MemberOptions>,
    pub observer: Arc<dyn Observer>,
    pub member_id: MemberId,
    pub cluster_id: ClusterId,
    pub clock: MemberClock,
    pub hub: Arc<HubLock>,
    pub raft: Arc<RaftStatus>,
    pub peers: Arc<Peers>,
    pub queues: Arc<ThreadQueues>,
    pub reads: Arc<StoreReader>,
    pub proposer: Arc<Proposer>,
    pub compaction_clients: CompactionClients,
    pub journal: EventJournal,
    pub leases: Arc<LeaseTable>,
    pub auth: Arc<Authorizer>,
    pub limits: Arc<LimitsCell>,
    pub cluster: Arc<ClusterState>,
    pub life: Arc<Lifecycle>,
    /// The last field, so that the directory stays locked until all others are dropped.
    pub disk: Arc<MemberDisk>,
}

impl SharedState {
    pub(crate) fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    pub(crate) fn hub(&self) -> MutexGuard<'_, Hub> {
        self.hub.lock()
    }

    /// Returns the URLs where this member listens for its peers.
    pub(crate) fn own_peer_urls(&self) -> Vec<String> {
        let cluster = self.cluster.view();
        let record = cluster.members.get(self.member_id.0).and_then(|member| member.raft_attributes.as_ref());
        record.map_or_else(|| self.options.peer_urls.clone(), |attributes| attributes.peer_urls.clone())
    }

    /// Returns whether a committed entry is not applied yet.
    pub(crate) fn is_applying(&self) -> bool {
        self.raft.committed.load(Ordering::Acquire) > self.raft.applied_index.load(Ordering::Acquire)
    }

    /// Ends the member, so that a received snapshot can replace its store.
    pub(crate) fn replace_store(&self, received: StoreReplacement) {
        *self.disk.received_store.lock() = Some(received);
        self.life.end(EndReason::Replaced);
    }
}
