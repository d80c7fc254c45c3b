// SPDX-License-Identifier: Apache-2.0
//! Raft's statistics, for threads that cannot ask the replica.
//!
//! Owns      the term, the leader, the indexes, and the counts of proposals and reads.
//! Holds     `applied_index` rises only after the view with that index is published, so a reader that sees the index
//!           reads at least that view.

use crate::types::stages::RecentSyncs;
use cairn_core::{EntryId, replica::Health};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Instant,
};
use tokio::sync::watch;

/// Raft's statistics for other threads. The replica's and the state's stages write them.
#[derive(Default)]
pub(crate) struct RaftStatus {
    pub term: AtomicU64,
    pub leader: AtomicU64,
    /// When this member learned of the current leader, or of the last one.
    pub elected: Mutex<Option<Instant>>,
    /// The election that replaces the last leader should be over by this time of the member's clock.
    pub election_due_ms: AtomicU64,
    pub health: watch::Sender<Health>,
    /// On the leader, the election timeouts for which an entry has waited and none was committed.
    pub commit_stall: AtomicU64,
    /// A part of a large message has arrived since the last tick.
    pub has_received_part: AtomicBool,
    /// The state's stage waits until a checkpoint has made room in the overlay.
    pub awaits_checkpoint: AtomicBool,
    pub leads: AtomicBool,
    /// On the leader, the peers that were silent, unhealthy or badly connected at the last tick.
    pub poor_successors: Mutex<Vec<u64>>,
    /// This member is a learner.
    pub learns: AtomicBool,
    pub committed: AtomicU64,
    /// On the leader, the last entry that every member is known to have. `u64::MAX` on the others.
    pub slowest_follower: AtomicU64,
    pub applied_index: AtomicU64,
    pub applied_term: AtomicU64,
    /// The state has done all that follows from the entries up to here, so reads that wait for them are answered.
    pub readable_index: AtomicU64,
    /// This member leads alone and has applied the first entry of its term. Nothing newer exists than what it has
    /// applied, so a linearizable read needs no round.
    pub reads_alone: AtomicBool,
    pub syncs: Mutex<RecentSyncs>,
    pub leader_changes: AtomicU64,
    pub proposals: AtomicU64,
    pub failed_proposals: AtomicU64,
    pub failed_read_indexes: AtomicU64,
    pub slow_read_indexes: AtomicU64,
    pub learners_promoted: AtomicU64,
    /// Refused promotions by the text of the refusal. There are only a few texts.
    pub promotions_refused: Mutex<BTreeMap<&'static str, u64>>,
}

impl RaftStatus {
    pub(crate) fn health(&self) -> Health {
        *self.health.borrow()
    }

    /// Only the replica's stage calls this.
    pub(crate) fn set_committed(&self, index: u64) {
        let before = self.committed.load(Ordering::Relaxed);
        assert!(before <= index, "the commit index goes back: {before} to {index}");
        self.committed.store(index, Ordering::Release);
    }

    /// Once the threads run, only the state's stage calls this.
    pub(crate) fn set_applied(&self, last: EntryId) {
        let before = self.applied_index.load(Ordering::Relaxed);
        assert!(before <= last.index.0, "the applied index goes back: {before} to {}", last.index.0);
        self.applied_term.store(last.term.0, Ordering::Release);
        self.applied_index.store(last.index.0, Ordering::Release);
    }
}
