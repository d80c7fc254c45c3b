// SPDX-License-Identifier: Apache-2.0
//! Calls that an unhealthy member passes to a peer, and their execution there.
//!
//! Owns      which calls are forwarded, and which error their clients get if that fails.
//! Holds     1. a write goes to one place only, unless the peer says that it has executed nothing;
//!           2. no connection gets a response from an older revision than a peer has already shown it;
//!           3. the peer checks permissions and rate limits, and writes the audit lines, as for a client of its own.
//! Never     forwards a call about this member, such as its status or a health check.

use super::{
    CallMetadata, GrpcCall,
    forwarded_revision::{MEMBER_IS_BEHIND, peek_revision},
    message::frame_header,
    status::RpcStatus,
};
use crate::api::{ApiState, RemoteClient};
use bytes::Bytes;
use cairn_core::RETRY_ELSEWHERE;
use cairn_host::net::transport::{body::ResponseBody, upload::IncomingBody};
use cairn_member::{
    ForwardError, ForwardedCall, Forwarder, PendingWrite, peer::server::accept_forwarded_call,
};
use cairn_proto::{errors, etcdserverpb::RangeRequest, outcome::WriteOutcome, policy::Rpc};
use http::{Request, Response};
use prost::Message as _;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};
use tonic::{Status, body::Body};

/// `etcdctl endpoint health` reads this key. An operator must not take a peer's health for this member's.
const HEALTH_KEY: &str = "health";
/// After a peer has crashed, the member needs a moment to choose another one.
const FORWARD_RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The error for a call that has waited in vain for its turn. This member could not answer it either.
const FORWARDING_IS_FULL: errors::WireError = errors::REQUEST_TOO_MANY_REQUESTS;

/// Returns whether a peer may serve this method for another member.
pub(super) fn is_forwardable(rpc: Rpc) -> bool {
    is_repeatable(rpc)
        || matches!(rpc, Rpc::Put | Rpc::DeleteRange | Rpc::Txn | Rpc::Compact | Rpc::Watch)
        || matches!(rpc, Rpc::LeaseGrant | Rpc::LeaseRevoke)
        || matches!(rpc, Rpc::Lock | Rpc::Unlock | Rpc::Campaign | Rpc::Proclaim | Rpc::Resign)
}

pub(super) fn is_repeatable(rpc: Rpc) -> bool {
    matches!(rpc, Rpc::Range | Rpc::RangeStream | Rpc::Authenticate | Rpc::Leader)
        || matches!(rpc, Rpc::LeaseKeepAlive | Rpc::LeaseTimeToLive | Rpc::LeaseLeases)
}

impl GrpcCall {
    pub(super) fn forwarder(&self) -> Forwarder<'_> {
        Forwarder(&self.member)
    }

    #[inline]
    pub(super) fn should_forward(&self) -> bool {
        self.forwarder().is_active() && !self.is_from_peer && is_forwardable(self.route.rpc)
    }

    /// Returns the result of the call at a peer, or `None` if this member must serve it after all.
    pub(super) async fn forward(&self, message: &Bytes) -> Option<Result<ResponseBody, RpcStatus>> {
        let rpc = self.route.rpc;
        let is_health_check = rpc == Rpc::Range
            && RangeRequest::decode(message.clone())
                .is_ok_and(|range| range.key == HEALTH_KEY && range.range_end.is_empty());
        let is_served_in_steps = matches!(rpc, Rpc::Lock | Rpc::Campaign);
        if is_health_check || is_served_in_steps || !self.should_forward() {
            return None;
        }
        let time_left = self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        let call = ForwardedCall {
            timeout_ms: time_left.and_then(|left| left.as_millis().try_into().ok()),
            is_audited: self.audit.is_some(),
            ..self.forwarded_call(rpc, message.clone())
        };
        let result = self.send_to_peer(rpc, &call).await?;
        match &result {
            // The peer may never have seen the write.
            Err(status) if status.message == errors::TIMEOUT_DUE_TO_CONNECTION_LOST.text => {
                self.finish_audit(status.code, 0)
            }
            _ => self.audit(|audit| audit.discard()),
        }
        let share = || self.account.charge_response(self.forwarder().window_bytes());
        Some(result.map(|body| ResponseBody::from(body).impatient().sharing(Some(share()))))
    }

    pub(super) fn forwarded_call(&self, rpc: Rpc, message: Bytes) -> ForwardedCall {
        let caller = self.forwarder().caller(&self.remote.address);
        ForwardedCall {
            caller,
            path: rpc.method().path.to_owned(),
            message,
            timeout_ms: None,
            is_audited: false,
        }
    }

    /// Returns `None` if it is safe to execute the call here instead.
    pub(super) async fn send_to_peer(
        &self,
        rpc: Rpc,
        call: &ForwardedCall,
    ) -> Option<Result<Body, RpcStatus>> {
        let write = (!is_repeatable(rpc)).then(PendingWrite::begin);
        let result = match self.call_peer(rpc, call).await {
            Ok(result) => {
                self.api.metrics.forwarded_calls.add(1);
                result
            }
            Err(ForwardError::ConnectionLost) if write.is_some() => {
                Err(Status::unavailable(errors::TIMEOUT_DUE_TO_CONNECTION_LOST.text))
            }
            Err(ForwardError::Busy) => Err(RpcStatus::from(FORWARDING_IS_FULL).into()),
            Err(ForwardError::ConnectionLost | ForwardError::NotExecuted) => {
                if let Some(write) = write {
                    write.finish(WriteOutcome::NotApplied);
                }
                return None;
            }
        };
        let Some(write) = write else { return Some(result.map_err(|status| RpcStatus::from_tonic(&status))) };
        write.finish(result.as_ref().map_or_else(WriteOutcome::from_status, |_| WriteOutcome::Applied));
        Some(result.map_err(|status| RpcStatus::from_tonic(&WriteOutcome::relay(status))))
    }

    /// Returns the peer's response or status.
    async fn call_peer(&self, rpc: Rpc, call: &ForwardedCall) -> Result<Result<Body, Status>, ForwardError> {
        let seen = self.remote.forwarded_revision.get();
        let response = self.forwarder().call(call, is_repeatable(rpc)).await?;
        match Status::from_header_map(response.headers()) {
            Some(status) if status.message() == RETRY_ELSEWHERE.text => {
                return Err(ForwardError::NotExecuted);
            }
            Some(status) => return Ok(Err(status)),
            None => {}
        }
        // These responses show no keys. That of `RangeStream` has its header at its end.
        if is_repeatable(rpc) && rpc != Rpc::Range {
            return Ok(Ok(response.into_body()));
        }
        let (revision, body) =
            peek_revision(response.into_body()).await.ok_or(ForwardError::ConnectionLost)?;
        // Only a serializable read can be older, if another peer has served the earlier calls.
        if revision < seen && matches!(rpc, Rpc::Range | Rpc::Txn) {
            return Ok(Err(RpcStatus::from(MEMBER_IS_BEHIND).into()));
        }
        self.remote.forwarded_revision.raise(revision);
        Ok(Ok(body))
    }

    /// Forwards a retryable call that waits on this member, once that has a peer which serves it. The caller drops this
    /// future when the call ends here.
    pub(super) async fn forward_later(&self, message: &Bytes) -> Result<ResponseBody, RpcStatus> {
        loop {
            self.forwarder().wait_until_active().await;
            if let Some(result) = Box::pin(self.forward(message)).await {
                return result;
            }
            Box::pin(sleep(FORWARD_RETRY_PAUSE)).await;
        }
    }
}

/// Returns a request body with this one message.
pub(super) fn body_of(message: &[u8]) -> IncomingBody {
    let header = frame_header(message.len() as u64).expect("it has arrived in a frame");
    Bytes::from([&header, message].concat()).into()
}

/// Serves a call that a peer forwards.
pub(in crate::api) async fn serve_for_peer(
    api: Arc<ApiState>,
    is_certified: bool,
    request: Request<IncomingBody>,
) -> Response<ResponseBody> {
    let Some(member) = api.member() else { return RpcStatus::from(RETRY_ELSEWHERE).response() };
    match accept_forwarded_call(member, is_certified, request).await {
        Ok(call) => super::respond(begin_for_peer(api, &call), body_of(&call.message)).await,
        Err(refusal) => refusal,
    }
}

fn begin_for_peer(api: Arc<ApiState>, call: &ForwardedCall) -> Result<GrpcCall, RpcStatus> {
    let ForwardedCall { caller, path, timeout_ms, is_audited, .. } = call;
    let route = super::routes::find(path).filter(|route| is_forwardable(route.rpc)).ok_or(RETRY_ELSEWHERE)?;
    if *api.stopping.borrow() || (*is_audited && api.insight.audit().is_none()) {
        return Err(RETRY_ELSEWHERE.into());
    }
    let user = caller.user.as_deref().map(Into::into);
    let is_secure = user.is_some();
    let remote = RemoteClient::new(caller.address.as_str().into(), user, is_secure);
    let account = api.open_account(&remote);
    let metadata =
        CallMetadata::from_iter(caller.token.as_ref().map(|token| (&b"token"[..], token.as_bytes())));
    Ok(GrpcCall {
        is_from_peer: true,
        deadline: timeout_ms.map(|ms| Instant::now() + Duration::from_millis(ms.into())),
        ..GrpcCall::begin(api, remote, account, route, &metadata)?
    })
}
