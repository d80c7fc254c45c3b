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
use cairn_core::{
    internal::Health,
    validate::{TXN_TOTAL_FACTOR, TxnPath, txn_path},
};
use cairn_member::internal::{Forwarder, member_health, redirect_if_unhealthy};
use cairn_proto::{
    etcdserverpb::{RangeRequest, TxnRequest},
    policy::Rpc,
    txn::has_too_many_parts,
};
use prost::Message as _;

/// Returns whether this member cannot serve a new keep-alive stream of a Go client with a password. That client has just
/// logged in, which this member would have redirected, so it has another endpoint.
pub(super) fn is_misplaced(member: &Member, metadata: &CallMetadata<'_>) -> bool {
    let health = member_health(member);
    let cannot_check_login = health == Health::Partitioned || health.is_left_behind();
    cannot_check_login
        && !Forwarder(member).is_active()
        && metadata.is_go_client()
        && metadata.token.is_some()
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
