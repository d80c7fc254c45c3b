// SPDX-License-Identifier: Apache-2.0
//! Sends the clients of an unhealthy member to another one.
//!
//! Owns      which calls are redirected.
//! Holds     1. a call is redirected before any part of it is executed, so a retry cannot apply a write twice;
//!           2. serializable reads, the status and the diagnosis are always served.
//! Never     redirects a client that would report an error instead of retrying.

use super::{CallMetadata, GrpcCall, status::RpcStatus};
use crate::member::Member;
use bytes::Bytes;
use cairn_core::validate::{TXN_TOTAL_FACTOR, TxnPath, txn_path};
use cairn_member::internal::{Forwarder, member_health, redirect_if_unhealthy};
use cairn_proto::{
    etcdserverpb::{RangeRequest, TxnRequest},
    policy::Rpc,
    txn::has_too_many_parts,
};
use prost::Message as _;

/// Returns whether this member cannot serve a new stream of a Go client with a token. A client with a password has just
/// logged in, which this member would have redirected, so it has another endpoint. One with a fixed token looks the
/// same, and may have none.
#[inline]
pub(super) fn is_misplaced(member: &Member, rpc: Rpc, metadata: &CallMetadata<'_>) -> bool {
    if !matches!(rpc, Rpc::LeaseKeepAlive | Rpc::Watch) || metadata.token.is_none() {
        return false;
    }
    let health = member_health(member);
    // A member that is left behind still renews leases, unless it lacks the login.
    let lacks_entries = health.is_left_behind() && (rpc == Rpc::Watch || !member.is_caller_known());
    (health.is_partitioned() || lacks_entries) && metadata.is_go_client() && !Forwarder(member).is_active()
}

impl GrpcCall {
    pub(super) async fn redirect(&self, message: &Bytes) -> Result<(), RpcStatus> {
        if self.needs_consensus(message) {
            redirect_if_unhealthy(&self.member).await?;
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
