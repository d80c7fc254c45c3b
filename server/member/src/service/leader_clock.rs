// SPDX-License-Identifier: Apache-2.0
//! The present time by the leader's clock, on any member.
//!
//! The times of revisions are the leader's. "Ten minutes ago" and the names of a backup must use the same clock. A
//! follower reads it by an entry that changes nothing, because the leader stamps the Raft log.
//!
//! Owns      the offset of the leader's clock from this member's, and when it is measured again.
//! Holds     1. a leader proposes nothing, and a follower at most one entry per second;
//!           2. clocks that agree within [`TOLERANCE_MS`] have the offset 0.

use super::backups::unix_ms;
use crate::{raft::proposer::Proposer, state::ClusterState};
use cairn_core::{Command, RpcError, admission::ClientId, history::History, mirror};
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicI64, Ordering},
    },
    time::{Duration, Instant},
};

/// The leader reads its clock once in a heartbeat, so a stamp may be this late.
const TOLERANCE_MS: i64 = 1000;
const STAMP_PERIOD: Duration = Duration::from_secs(1);
/// A person's question takes an offset of this age, and a backup one of the next.
pub(super) const FRESH: Duration = Duration::from_secs(1);
pub(super) const RECENT: Duration = Duration::from_secs(60);

pub(crate) struct LeaderClock {
    cluster: Arc<ClusterState>,
    proposer: Arc<Proposer>,
    history: Arc<Mutex<History>>,
    offset_ms: AtomicI64,
    /// Callers wait for each other here, and then share one measurement.
    last: tokio::sync::Mutex<Option<Measurement>>,
}

struct Measurement {
    leader: u64,
    began: Instant,
    /// This member's clock at `began`.
    began_ms: i64,
    has_succeeded: bool,
}

impl Measurement {
    /// Returns false also if this member's own clock has made a step since.
    fn is_valid(&self, leader: u64, age_max: Duration) -> bool {
        let age = self.began.elapsed();
        let step_ms = unix_ms() - self.began_ms - age.as_millis() as i64;
        self.leader == leader && age < age_max && step_ms.abs() < TOLERANCE_MS
    }
}

impl LeaderClock {
    pub(crate) fn new(
        cluster: Arc<ClusterState>,
        proposer: Arc<Proposer>,
        history: Arc<Mutex<History>>,
    ) -> LeaderClock {
        LeaderClock { cluster, proposer, history, offset_ms: AtomicI64::new(0), last: Default::default() }
    }

    /// Returns the leader's time less this member's, as it was last measured.
    pub(crate) fn offset_ms(&self) -> i64 {
        self.offset_ms.load(Ordering::Relaxed)
    }

    pub(crate) fn now_ms(&self) -> i64 {
        unix_ms() + self.offset_ms()
    }

    /// Measures the offset, unless that was tried within `age_max`. Returns whether the newest try has succeeded.
    pub(crate) async fn refresh(&self, age_max: Duration) -> bool {
        let mut last = self.last.lock().await;
        let leader = self.cluster.raft.leader.load(Ordering::Relaxed);
        if leader == self.cluster.member_id.0 {
            *last = None;
            self.offset_ms.store(0, Ordering::Relaxed);
            return true;
        }
        if let Some(known) = last.as_ref().filter(|known| known.is_valid(leader, age_max)) {
            return known.has_succeeded;
        }
        // The try counts even if the caller leaves, so a member that cannot write holds up only one call.
        let began_ms = unix_ms();
        let measurement =
            last.insert(Measurement { leader, began: Instant::now(), began_ms, has_succeeded: false });
        measurement.has_succeeded = self.measure().await.is_ok();
        measurement.has_succeeded
    }

    async fn measure(&self) -> Result<(), RpcError> {
        let mut offset_ms = self.read_offset().await?;
        if offset_ms.is_none() {
            // The leader stamps each second once, and may have done so just before this member started.
            tokio::time::sleep(STAMP_PERIOD).await;
            offset_ms = self.read_offset().await?;
        }
        // A leader without times stamps nothing, and then no time is compared with its clock.
        self.offset_ms.store(offset_ms.unwrap_or(0), Ordering::Relaxed);
        Ok(())
    }

    /// Returns `None` if this process has seen no stamp of the leader.
    async fn read_offset(&self) -> Result<Option<i64>, RpcError> {
        let began_ms = unix_ms();
        let id = self.proposer.ids.draw();
        let entry = Command::LeaseCheckpoint(Default::default()).encode(id);
        match self.proposer.propose_bytes(ClientId::default(), id, entry).await {
            // A mirror refuses the request, but has applied its stamp.
            Err(error) if error != mirror::READ_ONLY => return Err(error),
            _ => {}
        }
        let second = History::lock(&self.history).leader_second();
        Ok(second.map(|second| offset_of(second, began_ms, unix_ms())))
    }
}

/// Returns the offset of a clock that said `second` at some moment between two times of this member.
fn offset_of(second: i64, began_ms: i64, ended_ms: i64) -> i64 {
    let lowest_ms = second.saturating_mul(1000).saturating_sub(ended_ms);
    let highest_ms = lowest_ms.saturating_add(1000 + ended_ms - began_ms);
    let may_agree = lowest_ms <= TOLERANCE_MS && highest_ms >= -TOLERANCE_MS;
    if may_agree { 0 } else { lowest_ms.midpoint(highest_ms) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_that_may_agree_have_no_offset() {
        assert_eq!(offset_of(100, 100_400, 100_600), 0);
        assert_eq!(offset_of(99, 100_400, 100_600), 0);
        assert_eq!(offset_of(120, 100_400, 100_600), 20_000);
        assert_eq!(offset_of(80, 100_400, 100_600), -20_000);
    }
}
