// SPDX-License-Identifier: Apache-2.0
//! The single requests of a long-running call: a wait for a lock, or a stream of renewals.
//!
//! Such a call stays with its client's member, and only its steps are forwarded. A peer could not tell a lost connection
//! from a client that has left, and would delete the key of a lock that the client has got meanwhile.
//!
//! Owns      where each step runs.
//! Holds     only a step that is safe to execute twice runs in two places.
//! Never     applies the call's deadline: a waiter removes its key after that.

use super::{GrpcCall, forwarding::is_repeatable, message::HEAD_BYTES, status::RpcStatus};
use cairn_core::{RpcError, admission::ClientId};
use cairn_proto::{
    errors, etcdserverpb as pb,
    policy::Rpc,
    serve::{RangeResponse, TxnResponse},
};
use http_body_util::BodyExt as _;
use prost::Message;
use tonic::{Code, Status, body::Body};

impl GrpcCall {
    pub(super) async fn range_step(&self, request: pb::RangeRequest) -> Result<RangeResponse, RpcStatus> {
        self.step(Rpc::Range, request, |request| self.member.range(request)).await
    }

    pub(super) async fn txn_step(&self, request: pb::TxnRequest) -> Result<TxnResponse, RpcStatus> {
        self.step(Rpc::Txn, request, |request| self.member.txn(request)).await
    }

    /// Cleans up after a caller, with its permissions. Nobody would retry this, so it goes into the member's own queue,
    /// and does not wait until an unhealthy member has caught up.
    pub(super) async fn cleanup_step(&self, request: pb::TxnRequest) -> Result<TxnResponse, RpcStatus> {
        let member = self.member.clone().for_client(ClientId::default());
        self.step(Rpc::Txn, request, |request| member.txn(request)).await
    }

    /// Executes a request at the peer while this member forwards, and otherwise with `here`.
    pub(super) async fn step<Q, R, F>(
        &self,
        rpc: Rpc,
        request: Q,
        here: impl FnOnce(Q) -> F,
    ) -> Result<R, RpcStatus>
    where
        Q: Message + Clone,
        R: Message + Default,
        F: Future<Output = Result<R, RpcError>>,
    {
        if self.should_forward()
            && let Some(result) = Box::pin(self.step_at_peer(rpc, &request)).await
        {
            return result;
        }
        let copy = (is_repeatable(rpc) && !self.is_from_peer).then(|| request.clone());
        let later = async {
            let request = copy.as_ref()?;
            self.forwarder().wait_until_active().await;
            Box::pin(self.step_at_peer(rpc, request)).await
        };
        tokio::select! {
            biased;
            result = here(request) => Ok(result?),
            Some(result) = later => result,
        }
    }

    async fn step_at_peer<R: Message + Default>(
        &self,
        rpc: Rpc,
        request: &impl Message,
    ) -> Option<Result<R, RpcStatus>> {
        let call = self.forwarded_call(rpc, request.encode_to_vec().into());
        let result = match self.send_to_peer(rpc, &call).await? {
            Ok(body) => decode(body).await.unwrap_or(Err(errors::TIMEOUT_DUE_TO_CONNECTION_LOST.into())),
            Err(status) => Err(status),
        };
        match result {
            Err(status) if status.code == Code::Unavailable as u32 && is_repeatable(rpc) => None,
            result => Some(result),
        }
    }
}

/// Returns `None` if the response is incomplete.
async fn decode<R: Message + Default>(body: Body) -> Option<Result<R, RpcStatus>> {
    let response = body.collect().await.ok()?;
    let status = Status::from_header_map(response.trailers()?)?;
    if status.code() != Code::Ok {
        return Some(Err(RpcStatus::from_tonic(&status)));
    }
    R::decode(response.to_bytes().get(HEAD_BYTES..)?).ok().map(Ok)
}
