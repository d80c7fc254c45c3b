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
    raft::{linearizer::Linearizer, proposer::Proposer},
    scheduling::fair_semaphore::FairSemaphore,
    service::{
        authorizer::Authorizer, backups::BackupTracker, leader_clock::LeaderClock,
        lease_forwarder::LeaseForwarder, lease_memory::LeaseMemoryGuard, passwords::PasswordHasher,
        reads::StoreReader, slices::SliceHasher,
    },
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
use cairn_core::{
    ClusterId, MemberId, history::History, limits::cell::LimitsCell, timeline::Timeline, watch::Hub,
};
use std::{
    sync::{Arc, Mutex, MutexGuard, atomic::Ordering},
    thread::JoinHandle,
};

/// The context of a member's services, threads and tasks.
pub(crate) struct SharedState {
    pub options: Arc<MemberOptions>,
    pub observer: Arc<dyn Observer>,
    pub member_id: MemberId,
    pub cluster_id: ClusterId,
    pub clock: MemberClock,
    pub hub: HubLock,
    pub raft: Arc<RaftStatus>,
    pub peers: Arc<Peers>,
    pub queues: Arc<ThreadQueues>,
    pub reads: Arc<StoreReader>,
    pub linearizer: Arc<Linearizer>,
    pub proposer: Arc<Proposer>,
    pub compaction_clients: CompactionClients,
    pub journal: EventJournal,
    pub leases: LeaseTable,
    pub lease_forwarder: LeaseForwarder,
    pub lease_memory: LeaseMemoryGuard,
    /// Bounds the lists of a lease's keys. The memory budget covers a list only once its size is known.
    pub key_lists: FairSemaphore,
    pub timeline: Arc<Mutex<Timeline>>,
    pub history: Arc<Mutex<History>>,
    pub backups: Arc<BackupTracker>,
    pub leader_clock: Arc<LeaderClock>,
    pub slices: SliceHasher,
    pub passwords: PasswordHasher,
    pub auth: Arc<Authorizer>,
    pub limits: Arc<LimitsCell>,
    pub cluster: Arc<ClusterState>,
    pub life: Arc<Lifecycle>,
    pub threads: parking_lot::Mutex<Vec<JoinHandle<()>>>,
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
