// SPDX-License-Identifier: Apache-2.0
//! `--leader-priority`: a leader hands the lead to a voter with a higher number.
//!
//! Owns      the choice of that voter, and the pause between two attempts.
//! Holds     the voter has been connected for a while, is healthy, has the Raft log, and has room on its disk.
//! Never     takes part in an election, so any voter can still win one.

use crate::{handle::Member, state::shared::SharedState, storage::full_disk::voters_with_space};
use cairn_core::MemberId;
use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};
use tokio::time::sleep;
use tracing::warn;

/// A member that keeps crashing does not get the lead.
const CONNECTED_MIN: Duration = Duration::from_secs(5);
/// The shortest and the longest pause after a transfer. The leader doubles the pause with each transfer.
/// It returns to the shortest one after ten minutes without a transfer.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(300);

impl Member {
    /// Hands the lead to voters with a higher priority, until the caller drops this future.
    pub async fn follow_priorities(self) {
        let mut pause = PAUSE_MIN;
        let mut last_attempt = Instant::now();
        loop {
            let committed = self.shared.cluster.raft.committed.load(Ordering::Acquire);
            // A voter that keeps up acknowledges these entries within this time, however far away it is.
            sleep(self.shared.options.peer_timeouts().election()).await;
            let Some(to) = self.better_leader(committed).await else { continue };
            if let Err(error) = self.move_leader(to.0).await {
                warn!("transferee-member-id" = %to, error = error.text, "a voter with a higher priority did not take the lead");
            }
            pause =
                if last_attempt.elapsed() > 2 * PAUSE_MAX { PAUSE_MIN } else { (2 * pause).min(PAUSE_MAX) };
            last_attempt = Instant::now();
            sleep(pause).await;
        }
    }

    /// Returns the best of the voters that have the Raft log up to `committed`, if this member leads and it outranks it.
    async fn better_leader(&self, committed: u64) -> Option<MemberId> {
        let SharedState { cluster, options, .. } = &*self.shared;
        if !cluster.leads() {
            return None;
        }
        let priority = |id: &u64| cluster.peers.leader_priority(*id);
        let is_steady = |id: &u64| {
            cluster.peers.connected_since(*id).is_some_and(|since| since.elapsed() >= CONNECTED_MIN)
        };
        let mut voters = cluster.view().members.voters_and_learners().0;
        voters.retain(|id| priority(id) > options.flags.leader_priority && is_steady(id));
        voters.retain(|id| !cluster.raft.poor_successors.lock().contains(id));
        if voters.is_empty() {
            return None;
        }
        let progress = self.progress().await.ok()?;
        voters.retain(|id| progress.iter().any(|(peer, matched)| peer == id && *matched >= committed));
        voters_with_space(cluster, options, &voters).await.into_iter().max_by_key(priority).map(MemberId)
    }
}
