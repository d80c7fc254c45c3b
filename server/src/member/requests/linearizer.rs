// SPDX-License-Identifier: Apache-2.0
//! Keeps requests going while this member or its leader restarts.
//!
//! Owns      which requests wait for a new leader, and which are sent to another member.
//! Holds     1. a change of the leader fails no read;
//!           2. a member that needs a snapshot proposes no write of a client, because it could never answer it.
//! Never     refuses a write with [`RETRY_ELSEWHERE`] once it is proposed.

use crate::member::{Member, RpcError};
use cairn_core::RETRY_ELSEWHERE;
use cairn_proto::errors;
use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

/// While a snapshot arrives, a request waits this long for the member to catch up without it. etcd's Go client makes
/// 100 attempts, so one that knows no other member keeps trying for about a minute.
const SNAPSHOT_HOLD: Duration = Duration::from_millis(500);

impl Member {
    /// As [`Member::linearize`], but asks the next leader if the leader changes within the request timeout.
    pub(in crate::member) async fn catch_up(&self) -> Result<(), RpcError> {
        let mut deadline = None;
        loop {
            let result = self.linearize().await;
            if result != Err(errors::LEADER_CHANGED) {
                return result;
            }
            let timeout = Duration::from_millis(self.shared.config.request_timeout_ms());
            if Instant::now() >= *deadline.get_or_insert_with(|| Instant::now() + timeout) {
                return result;
            }
        }
    }

    pub(in crate::member) fn receives_snapshot(&self) -> bool {
        self.shared.life.snapshots_arriving.load(Ordering::Relaxed) > 0
    }

    /// Returns how long a read may wait for the member to catch up.
    pub(in crate::member) fn read_timeout(&self) -> Duration {
        let timeout = Duration::from_millis(self.shared.config.request_timeout_ms());
        if self.receives_snapshot() { timeout.min(SNAPSHOT_HOLD) } else { timeout }
    }

    /// Returns the refusal for a read that failed to catch up. Nothing was executed, so another member may serve it.
    pub(in crate::member) fn read_error(&self, error: RpcError) -> RpcError {
        match error {
            errors::STOPPED => RETRY_ELSEWHERE,
            errors::TIMEOUT if self.receives_snapshot() => RETRY_ELSEWHERE,
            other => other,
        }
    }

    /// Refuses a client's write if the member has ended, or is about to restart from a snapshot.
    pub(in crate::member) async fn check_can_respond(&self) -> Result<(), RpcError> {
        if self.has_ended() {
            return Err(RETRY_ELSEWHERE);
        }
        if self.receives_snapshot() { Box::pin(self.catch_up()).await } else { Ok(()) }
    }

    /// Returns whether the member has ended, and serves nothing until the process starts again.
    pub(crate) fn has_ended(&self) -> bool {
        self.shared.is_ended()
    }

    /// Returns whether a call that requires a leader must be refused, which ends a watcher for good (LIMIT-11). The
    /// election after a hand-over does not count. A member that has ended sends its callers elsewhere instead.
    pub(crate) fn lacks_leader(&self) -> bool {
        let shared = &self.shared;
        shared.raft.leader.load(Ordering::Acquire) == 0
            && shared.now_ms() >= shared.raft.election_due_ms.load(Ordering::Acquire)
            && !self.has_ended()
    }
}
