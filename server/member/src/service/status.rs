// SPDX-License-Identifier: Apache-2.0
//! Collects the status of a member from all of its parts.
//!
//! Owns      the sizes as clients see them. `db_size` is a high-water mark that only a defragmentation lowers (QU-6).
//! Holds     each value is true at some moment, but not all values at the same moment.
//! Never     waits for the disk.

use crate::{state::shared::SharedState, types::observer::MemberStatus};
use cairn_core::state::members::is_learner;
use cairn_proto::etcdserverpb as pb;
use std::sync::atomic::Ordering;

/// The smallest size that a member reports. Clients take a size of 0 to mean that the member does not know it.
const STORE_BYTES_MIN: u64 = 4096;

pub(crate) fn member_status(shared: &SharedState) -> MemberStatus {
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
