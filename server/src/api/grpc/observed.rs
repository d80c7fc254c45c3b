// SPDX-License-Identifier: Apache-2.0
//! Reports calls to the load statistics and to the audit log.
//!
//! Owns      the moments at which a unary call and a stream are counted.
//! Holds     a call whose client leaves is counted too.

use super::{GrpcCall, status::RpcStatus};
use crate::{
    audit::CallAudit,
    insight::{CallLoad, Insight},
    telemetry::origin::CallOrigin,
};
use bytes::Bytes;
use cairn_insight::audit::{AuditOperation, KEY_BYTES_MAX};
use cairn_proto::{errors, etcdserverpb::WatchCreateRequest, policy::Wait, serve::WatchResponse};
use std::{
    collections::VecDeque,
    sync::{Arc, OnceLock, atomic::AtomicBool},
    time::{Duration, Instant},
};

impl GrpcCall {
    pub(super) fn origin(&self) -> CallOrigin {
        CallOrigin { user: self.user.clone(), address: self.remote.address.clone(), rpc: self.route.rpc }
    }

    /// Adds to the audit lines of the call, if there is an audit log.
    pub(super) fn audit(&self, note: impl FnOnce(&CallAudit)) {
        if let Some(audit) = &self.audit {
            note(audit);
        }
    }

    pub(super) fn audit_key(&self, op: AuditOperation, key: &Bytes) {
        self.audit(|audit| audit.note_operation(op, key, &Bytes::new()));
    }

    /// Waits until the audit log admits the request.
    pub(super) async fn admit_to_audit(&self, request_bytes: usize) {
        if let Some(audit) = &self.audit {
            // The box keeps the future of a call small.
            Box::pin(audit.admit(request_bytes)).await;
            if self.user.as_deref() == Some("") && self.forwarder().is_active() {
                audit.note_user(Box::pin(self.forwarder().user()).await);
            }
        }
    }

    pub(super) fn finish_audit(&self, code: u32, response_bytes: usize) {
        let Some(audit) = &self.audit else { return };
        // A member that was behind has learned of the caller's login only during the call.
        if self.user.as_deref() == Some("") {
            audit.note_user(self.member.caller_name());
        }
        audit.finish(code, response_bytes);
    }

    fn count_load(&self, bytes: usize, time: Duration, key: &[u8]) {
        self.api
            .insight
            .load
            .record(CallLoad { requests: 1, bytes: bytes as u64, time }, key, || self.origin());
    }
}

/// A unary call whose request has arrived. If it is dropped, its client has left.
pub(super) struct PendingCall<'a> {
    call: Option<&'a GrpcCall>,
    arrived: Instant,
    request_bytes: usize,
}

impl<'a> PendingCall<'a> {
    pub(super) fn new(call: &'a GrpcCall, arrived: Instant, request_bytes: usize) -> PendingCall<'a> {
        PendingCall { call: Some(call), arrived, request_bytes }
    }

    /// Counts nothing, because a peer has executed the call.
    pub(super) fn discard(mut self) {
        self.call = None;
    }

    /// `result` has the size of the response.
    pub(super) fn finish(mut self, time: Duration, key: &[u8], result: Result<usize, &RpcStatus>) {
        let call = self.call.take().expect("a call ends once");
        let response_bytes = result.unwrap_or(0);
        call.count_load(self.request_bytes + response_bytes, time, key);
        if call.route.policy.wait == Wait::No {
            call.api.insight.latency.record(time, result.is_err());
        }
        call.finish_audit(result.map_or_else(|status| status.code, |_| 0), response_bytes);
    }
}

impl Drop for PendingCall<'_> {
    fn drop(&mut self) {
        if let Some(call) = self.call {
            call.count_load(self.request_bytes, self.arrived.elapsed(), b"");
        }
    }
}

/// Counts the messages of a stream.
pub(super) struct StreamLoad {
    insight: Arc<Insight>,
    origin: CallOrigin,
    /// The key of a range. A stream of watchers has many, so its messages count for no prefix.
    key: OnceLock<Bytes>,
    /// A peer serves the stream, so it needs no progress of this member.
    pub is_forwarded: Arc<AtomicBool>,
}

impl StreamLoad {
    pub(super) fn new(call: &GrpcCall) -> Arc<StreamLoad> {
        Arc::new(StreamLoad {
            insight: call.api.insight.clone(),
            origin: call.origin(),
            key: OnceLock::new(),
            is_forwarded: Arc::new(call.should_forward().into()),
        })
    }

    pub(crate) fn set_key(&self, key: &[u8]) {
        self.key.get_or_init(|| copied(key));
    }

    pub(super) fn count(&self, requests: u64, bytes: usize) {
        let load = CallLoad { requests, bytes: bytes as u64, time: Duration::ZERO };
        let key = self.key.get();
        self.insight.load.record(load, key.map_or(&[], |key| key), || self.origin.clone());
    }
}

/// Gives each watcher of a stream a line, once the member has made or refused it.
pub(super) struct WatchAudit {
    audit: Arc<CallAudit>,
    /// The ranges of the requests without an answer. The stream reads no more requests while many wait.
    pending: VecDeque<(Bytes, Bytes)>,
}

impl WatchAudit {
    pub(super) fn new(call: &GrpcCall) -> Option<WatchAudit> {
        Some(WatchAudit { audit: call.audit.clone()?, pending: VecDeque::new() })
    }

    /// Waits until the audit log can take the line of another watcher.
    pub(crate) async fn wait_for_capacity(&self) {
        self.audit.wait_for_capacity().await;
    }

    pub(super) fn on_request(&mut self, create: &WatchCreateRequest) {
        self.pending.push_back((copied(&create.key), copied(&create.range_end)));
    }

    pub(super) fn on_response(&mut self, response: &WatchResponse) {
        if !response.created {
            return;
        }
        let Some((key, range_end)) = self.pending.pop_front() else { return };
        let code = match response.cancel_reason.as_str() {
            _ if !response.canceled => 0,
            reason if reason == errors::CANCEL_PERMISSION_DENIED.text => errors::PERMISSION_DENIED.code,
            _ => tonic::Code::InvalidArgument as u32,
        };
        let revision = response.header.map_or(0, |header| header.revision);
        self.audit.record_watcher(&key, &range_end, Some(revision), code);
    }
}

/// A slice would keep the buffer of the whole request.
fn copied(key: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&key[..key.len().min(KEY_BYTES_MAX)])
}
