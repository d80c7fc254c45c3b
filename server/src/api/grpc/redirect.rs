// SPDX-License-Identifier: Apache-2.0
//! Sends the clients of an unhealthy member to another one.
//!
//! Holds     1. a call is redirected before any part of it is executed, so a retry cannot apply a write twice;
//!           2. serializable reads, the status and the diagnosis are always served;
//!           3. no client gets a redirect at once if it would retry without a pause.
//! Never     redirects a client that would report an error instead of retrying.

use super::{CallMetadata, GrpcCall, status::RpcStatus};
use bytes::Bytes;
use cairn_core::validate::{TXN_TOTAL_FACTOR, TxnPath, txn_path};
use cairn_member::{Forwarder, Member};
use cairn_proto::{
    errors::{self, WireError},
    etcdserverpb::{RangeRequest, TxnRequest},
    policy::Rpc,
    txn::has_too_many_parts,
};
use prost::Message as _;
use std::time::Duration;
use tokio::time::sleep;

/// The Go client's `KeepAliveOnce` has no pause between its attempts.
const REDIRECT_PAUSE: Duration = Duration::from_millis(50);

/// Returns whether a call is the stream on which a client renews its leases for as long as it lives, as that of the Go
/// client's `KeepAlive` is. Such a client opens the stream again after any error. Other renewals wait as on etcd.
fn is_keep_alive_loop(rpc: Rpc, requires_leader: bool, has_deadline: bool) -> bool {
    rpc == Rpc::LeaseKeepAlive && requires_leader && !has_deadline
}

/// Returns the error for a call that requires a leader, at a member without one.
///
/// After `no leader`, the Go client's loop would give up the leases that require one, although another member can renew
/// them. Its `KeepAliveOnce` can look like the loop, and retries for ever unless the error is one of etcd's.
pub(super) fn leaderless_error(rpc: Rpc, has_deadline: bool) -> WireError {
    if is_keep_alive_loop(rpc, true, has_deadline) {
        errors::TIMEOUT_DUE_TO_CONNECTION_LOST
    } else {
        errors::NO_LEADER
    }
}

/// Comes before a redirect that no other wait has delayed.
pub(super) async fn pause_before_redirect() {
    sleep(REDIRECT_PAUSE).await;
}

/// Returns whether this member cannot serve a new stream of a Go client with a token. A client with a password has just
/// logged in, which this member would have redirected, so it has another endpoint. One with a fixed token looks the
/// same, and may have none.
#[inline]
pub(super) fn is_misplaced(member: &Member, rpc: Rpc, metadata: &CallMetadata<'_>) -> bool {
    let is_loop = is_keep_alive_loop(
        rpc,
        metadata.requires_leader(),
        metadata.timeout().is_ok_and(|timeout| timeout.is_some()),
    );
    if !(is_loop || rpc == Rpc::Watch) || metadata.token.is_none() {
        return false;
    }
    let health = member.health();
    // A member that is left behind still renews leases, unless it lacks the login.
    let lacks_entries = health.is_left_behind() && (rpc == Rpc::Watch || !member.is_caller_known());
    (health.is_partitioned() || lacks_entries) && metadata.is_go_client() && !Forwarder(member).is_active()
}

impl GrpcCall {
    pub(super) fn is_keep_alive_loop(&self) -> bool {
        is_keep_alive_loop(self.route.rpc, self.requires_leader, self.deadline.is_some())
    }

    pub(super) async fn redirect(&self, message: &Bytes) -> Result<(), RpcStatus> {
        if self.needs_consensus(message) {
            self.member.redirect_if_unhealthy().await?;
        }
        Ok(())
    }

    /// A malformed request needs none: it gets its usual error.
    fn needs_consensus(&self, message: &Bytes) -> bool {
        match self.route.rpc {
            Rpc::Range => RangeRequest::decode(message.clone()).is_ok_and(|range| !range.serializable),
            Rpc::Txn => {
                let parts_max = self.api.options().max_txn_ops.saturating_mul(TXN_TOTAL_FACTOR);
                let is_ordered = |txn| matches!(txn_path(&txn), TxnPath::Propose | TxnPath::Linearizable);
                !has_too_many_parts(message, parts_max)
                    && TxnRequest::decode(message.clone()).is_ok_and(is_ordered)
            }
            Rpc::Put | Rpc::DeleteRange | Rpc::Compact | Rpc::Authenticate => true,
            Rpc::LeaseGrant | Rpc::LeaseRevoke | Rpc::LeaseTimeToLive => true,
            _ => false,
        }
    }
}
