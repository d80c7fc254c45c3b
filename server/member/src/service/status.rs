// SPDX-License-Identifier: Apache-2.0
//! The status and the health of a member.
//!
//! Each value of a status is true at some moment, but not all values at the same moment. None waits for the disk.
//! `db_size` is a high-water mark that only a defragmentation lowers (QU-6).

use crate::{
    handle::Member,
    scheduling::admission::AdmissionMetrics,
    storage::disk::logwrite::HungWrite,
    types::{DiskShortage, observer::MemberStatus},
};
use cairn_core::{MemberId, RpcError, replica::Health, state::members::is_learner};
use cairn_proto::etcdserverpb as pb;
use std::{sync::atomic::Ordering, time::Duration};
use tokio::sync::watch;

/// The smallest size that a member reports. Clients take a size of 0 to mean that the member does not know it.
const STORE_BYTES_MIN: u64 = 4096;

/// In election timeouts. By then, the writes of most clients have timed out.
const COMMIT_STALL_MAX: u64 = 5;

impl Member {
    pub fn status(&self) -> MemberStatus {
        let shared = &self.shared;
        let raft = &shared.raft;
        let cluster = shared.cluster.view();
        let hub = shared.hub().stats();
        let leases = shared.leases.lessor().len();
        let member_id = shared.member_id;
        let record = cluster.members.get(member_id.0);
        let (peer_callers_refused, peer_messages_refused) = shared.peers.refused();
        let db_size = shared.disk.db.size().max(STORE_BYTES_MIN);
        // This is what the quota counts. The two numbers change one after the other, so the second is capped.
        let db_size_in_use = shared.disk.db.held_bytes().clamp(STORE_BYTES_MIN, db_size);
        let promotions = raft.promotions_refused.lock().clone();
        MemberStatus {
            cluster_id: shared.cluster_id,
            member_id,
            leader: raft.leader.load(Ordering::Relaxed),
            is_leader: raft.leads.load(Ordering::Relaxed),
            is_learner: record.is_some_and(is_learner),
            revision: shared.reads.reader.revision().unwrap_or_default(),
            compact_revision: shared.reads.reader.compact_revision().unwrap_or_default(),
            raft_term: raft.term.load(Ordering::Relaxed),
            applied_term: raft.applied_term.load(Ordering::Relaxed),
            committed_index: raft.committed.load(Ordering::Relaxed),
            applied_index: raft.applied_index.load(Ordering::Relaxed),
            db_size: db_size as i64,
            db_size_in_use: db_size_in_use as i64,
            quota_bytes: shared.cluster.settings.quota(),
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
            long_reads: shared.reads.scans.under_way(),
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
            promotions_refused: promotions.iter().map(|(text, count)| (*text, *count)).collect(),
            keys: shared.reads.reader.keys().unwrap_or_default(),
            counts: shared.reads.reader.counts(),
            wal_written_bytes: shared.disk.wal.stats().written_bytes,
            store: shared.disk.db.stats(),
            shortage: shared.disk.space.shortage().borrow().clone(),
            refused_for_space: shared.disk.space.refused(),
        }
    }

    /// Returns whether the cluster is on its way to a lower version.
    pub fn is_downgraded(&self) -> bool {
        self.shared.cluster.view().downgrade.is_some()
    }

    pub fn admission_metrics(&self) -> AdmissionMetrics {
        self.shared.proposer.admission.metrics()
    }

    /// Returns the round trip to the farthest peer that is connected. A measurement that a frozen peer has stretched
    /// counts as an election timeout.
    pub fn round_trip(&self) -> Duration {
        let election = Duration::from_millis(self.shared.options.election_ms);
        self.shared.peers.longest_round_trip().min(election)
    }

    /// Returns whether a snapshot is coming in, or is being checked.
    pub fn receives_snapshot(&self) -> bool {
        self.shared.life.snapshots_arriving.load(Ordering::Relaxed) > 0
    }

    /// Returns whether the member has ended, and serves nothing until the process starts again.
    pub fn has_ended(&self) -> bool {
        self.shared.life.is_ended()
    }

    /// Returns whether a call that requires a leader must be refused, which ends a watcher for good (LIMIT-11). The
    /// election after a leadership transfer does not count. A member that has ended sends its callers elsewhere
    /// instead.
    pub fn lacks_leader(&self) -> bool {
        let shared = &self.shared;
        shared.raft.leader.load(Ordering::Acquire) == 0
            && shared.now_ms() >= shared.raft.election_due_ms.load(Ordering::Acquire)
            && !self.has_ended()
    }

    /// Returns a receiver of the WAL's hanging write, which has waited longer than an election timeout. It gets the
    /// current value and each change. Meanwhile a member that is alone still answers reads, but is not ready.
    pub fn hung_write(&self) -> watch::Receiver<Option<HungWrite>> {
        self.shared.disk.log_write.hung()
    }

    /// Returns a receiver of a lasting shortage of room on the disk. It gets the current value and each change.
    /// During a shortage the member refuses writes that take room.
    pub fn shortage(&self) -> watch::Receiver<Option<DiskShortage>> {
        self.shared.disk.space.shortage()
    }

    /// Returns whether this member is a learner without `--learner-serves-clients`.
    pub fn refuses_as_learner(&self) -> bool {
        self.is_learner() && !self.shared.options.flags.serves_as_learner
    }

    /// Returns whether this member is a learner, which serves almost no requests (LR-2).
    pub fn is_learner(&self) -> bool {
        self.shared.raft.learns.load(Ordering::Acquire)
    }

    pub fn has_leader(&self) -> bool {
        self.shared.raft.leader.load(Ordering::Relaxed) != 0
    }

    /// Pretends that there is no leader. A member that is alone never loses its own.
    #[cfg(feature = "test-support")]
    pub fn forget_leader(&self) {
        self.shared.raft.leader.store(0, Ordering::Relaxed);
    }

    /// Returns 0 while the member knows no leader.
    pub fn leader_id(&self) -> u64 {
        self.shared.raft.leader.load(Ordering::Relaxed)
    }

    /// Returns the term and the index of the last entry in the member's Raft log.
    pub fn last_entry(&self) -> (u64, u64) {
        let wal = &self.shared.disk.wal;
        let index = wal.last_index();
        (wal.term(index).unwrap_or_default(), index)
    }

    /// Returns the revision, the bytes that the quota counts, and the watchers that lag.
    pub fn gauges(&self) -> (i64, u64, usize) {
        let shared = &self.shared;
        let lagging = shared.hub().stats().slow;
        (shared.reads.reader.revision().unwrap_or_default(), shared.disk.db.held_bytes(), lagging)
    }

    pub fn health(&self) -> Health {
        self.shared.raft.health()
    }

    /// Returns a receiver of the current health and of each change.
    pub fn subscribe_health(&self) -> watch::Receiver<Health> {
        self.shared.raft.health.subscribe()
    }

    /// Returns whether this member leads, and has been unable to commit for several seconds.
    pub fn has_stopped_committing(&self) -> bool {
        let shared = &self.shared;
        shared.raft.commit_stall.load(Ordering::Relaxed) >= COMMIT_STALL_MAX && shared.cluster.has_peers()
    }

    /// Returns whether this member has a quorum only by callbacks. Those need a leader to begin, so a rollout that went on
    /// could end the quorum for good.
    pub fn depends_on_callbacks(&self) -> bool {
        let peers = &self.shared.peers;
        let (voters, _) = self.shared.cluster.view().members.voters_and_learners();
        let is_linked =
            |id: &&u64| peers.connected_since(**id).is_some() && peers.inbound.is_connected(MemberId(**id));
        let linked = voters.iter().filter(is_linked).filter_map(|id| peers.get(*id));
        let (by_callbacks, dialled): (Vec<_>, Vec<_>) = linked.partition(|peer| peer.uses_callbacks());
        !by_callbacks.is_empty() && dialled.len() < voters.len() / 2
    }

    /// Comes before a request that needs consensus, if its client retries at other members.
    ///
    /// # Errors
    /// [`cairn_core::RETRY_ELSEWHERE`] if the member is unhealthy, and does not recover in a moment.
    pub async fn redirect_if_unhealthy(&self) -> Result<(), RpcError> {
        // A full disk has an error of its own, which names the cause.
        if self.shared.disk.space.is_short() {
            return Ok(());
        }
        self.shared.linearizer.wait_until_healthy().await
    }
}
