// SPDX-License-Identifier: Apache-2.0
//! Makes reads linearizable, and keeps requests going while this member or its leader restarts.
//!
//! Owns      which requests wait for a new leader, and which are sent to another member.
//! Holds     1. a leader change fails no read;
//!           2. a member that needs a snapshot proposes no write of a client, because it could never answer it.
//! Never     refuses a write with [`RETRY_ELSEWHERE`] once it is proposed.

use crate::{
    service::reads::STORE_DAMAGED,
    settings::options::MemberOptions,
    state::{ClusterState, Lifecycle, ThreadQueues},
    types::stages::{self, RequestStage},
};
use cairn_core::{RETRY_ELSEWHERE, RpcError, replica::Input};
use cairn_proto::errors;
use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};
use tokio::sync::oneshot;

/// While a snapshot arrives, a request waits this long for the member to catch up without it. etcd's Go client makes
/// 100 attempts, so one that knows no other member keeps trying for about a minute.
const SNAPSHOT_HOLD: Duration = Duration::from_millis(500);

/// An unhealthy member holds a request for this part of the request timeout. The Go client's 100 attempts at its only
/// endpoint then last about as long as one request may wait anyway.
const UNHEALTHY_HOLD_PART: u32 = 140;

/// Lets a request wait until this member has applied all that the cluster has committed.
pub(crate) struct Linearizer {
    pub options: Arc<MemberOptions>,
    pub cluster: Arc<ClusterState>,
    pub life: Arc<Lifecycle>,
    pub queues: Arc<ThreadQueues>,
}

impl Linearizer {
    /// Waits until everything that was answered before this call is visible here (KV-24).
    ///
    /// # Errors
    /// If there is no leader to ask, or the leader changed meanwhile (KV-25).
    pub(crate) async fn linearize(&self) -> Result<(), RpcError> {
        // A leader that is alone has applied everything that was ever answered.
        if self.cluster.raft.reads_alone.load(Ordering::Acquire) {
            return Ok(());
        }
        stages::enter(RequestStage::Raft);
        let (waiter, receiver) = oneshot::channel();
        let Ok(turn) = self.queues.replica.push_as_guest(Input::Read(vec![waiter]).into()) else {
            return Err(RETRY_ELSEWHERE);
        };
        // Other tasks that are ready on this thread ask first: one round then serves all of them.
        tokio::task::yield_now().await;
        drop(turn);
        let outcome = match tokio::time::timeout(self.read_timeout(), receiver).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(errors::STOPPED),
            Err(_) => Err(errors::TIMEOUT),
        };
        stages::enter(RequestStage::Apply);
        if outcome.is_err() {
            self.cluster.raft.failed_read_indexes.fetch_add(1, Ordering::Relaxed);
        }
        outcome.map_err(|error| self.read_error(error))
    }

    /// As [`Linearizer::linearize`], but asks the next leader if the leader changes within the request timeout.
    pub(crate) async fn catch_up(&self) -> Result<(), RpcError> {
        let mut deadline = None;
        loop {
            let result = self.linearize().await;
            if result != Err(errors::LEADER_CHANGED) {
                return result;
            }
            let timeout = self.options.request_timeout();
            let now = Instant::now();
            let deadline = *deadline.get_or_insert(now + timeout);
            if now >= deadline {
                return result;
            }
        }
    }

    /// Waits a moment for this member to be healthy, and otherwise sends the client to another one.
    pub(crate) async fn wait_until_healthy(&self) -> Result<(), RpcError> {
        let mut health = self.cluster.raft.health.subscribe();
        let hold = self.options.request_timeout() / UNHEALTHY_HOLD_PART;
        let recovery = health.wait_for(|health| !health.redirects_clients());
        tokio::time::timeout(hold, recovery).await.map(drop).map_err(|_| RETRY_ELSEWHERE)
    }

    fn receives_snapshot(&self) -> bool {
        self.life.snapshots_arriving.load(Ordering::Relaxed) > 0
    }

    /// Returns how long a read may wait for the member to catch up.
    fn read_timeout(&self) -> Duration {
        let timeout = self.options.request_timeout();
        if self.receives_snapshot() { timeout.min(SNAPSHOT_HOLD) } else { timeout }
    }

    /// Returns the refusal for a read that failed to catch up. Nothing was executed, so another member may serve it.
    pub(crate) fn read_error(&self, error: RpcError) -> RpcError {
        match error {
            errors::STOPPED | STORE_DAMAGED => RETRY_ELSEWHERE,
            errors::TIMEOUT if self.receives_snapshot() => RETRY_ELSEWHERE,
            other => other,
        }
    }

    /// Refuses a client's write if the member has ended, or is about to restart from a snapshot.
    pub(crate) async fn check_can_respond(&self) -> Result<(), RpcError> {
        if self.life.is_ended() {
            return Err(RETRY_ELSEWHERE);
        }
        if self.receives_snapshot() { Box::pin(self.catch_up()).await } else { Ok(()) }
    }
}
