// SPDX-License-Identifier: Apache-2.0
//! The log line for a slow call (LG-7).
//!
//! Owns      the parts of a request that are logged: keys, truncated if they are long, and sizes.
//! Holds     1. no value, password or token is ever logged;
//!           2. for a refused caller, only its name, its address and the method are logged.
//! Never     costs a call more than copies of a few pointers.

use super::{GrpcCall, status::RpcStatus};
use bytes::Bytes;
use cairn_common::syntax::format_duration;
use cairn_host::log;
use cairn_member::stages::{RequestStage, StageTimes};
use cairn_proto::{errors, etcdserverpb as pb, policy::Wait};
use std::time::{Instant, SystemTime};
use tracing::{Level, event};

/// The parts of a request that can be logged.
#[derive(Clone, Debug, Default)]
pub(super) struct RequestSummary {
    pub key: Bytes,
    pub range_end: Bytes,
    pub request_bytes: usize,
    pub value_bytes: Option<usize>,
    /// The number of compares, and of operations in the longer branch.
    pub ops: Option<(usize, usize)>,
}

/// Requests that can describe themselves for the log.
pub(crate) trait Summarize: prost::Message {
    fn summary(&self) -> RequestSummary {
        RequestSummary::default()
    }
}

impl Summarize for pb::RangeRequest {
    fn summary(&self) -> RequestSummary {
        RequestSummary { key: self.key.clone(), range_end: self.range_end.clone(), ..Default::default() }
    }
}

impl Summarize for pb::PutRequest {
    fn summary(&self) -> RequestSummary {
        RequestSummary { key: self.key.clone(), value_bytes: Some(self.value.len()), ..Default::default() }
    }
}

impl Summarize for pb::DeleteRangeRequest {
    fn summary(&self) -> RequestSummary {
        RequestSummary { key: self.key.clone(), range_end: self.range_end.clone(), ..Default::default() }
    }
}

impl Summarize for pb::TxnRequest {
    fn summary(&self) -> RequestSummary {
        let ops = (self.compare.len(), self.success.len().max(self.failure.len()));
        let first_op = || match self.success.iter().chain(&self.failure).next()?.request.as_ref()? {
            pb::request_op::Request::RequestRange(range) => Some(range.summary()),
            pb::request_op::Request::RequestPut(put) => Some(put.summary()),
            pb::request_op::Request::RequestDeleteRange(delete) => Some(delete.summary()),
            pb::request_op::Request::RequestTxn(txn) => Some(txn.summary()),
        };
        RequestSummary { ops: Some(ops), ..first_op().unwrap_or_default() }
    }
}

impl Summarize for cairn_core::limits::ChangeRequest {}
impl Summarize for cairn_core::limits::ListRequest {}
impl Summarize for cairn_core::mirror::StepRequest {}
impl Summarize for pb::CompactionRequest {}
impl Summarize for pb::LeaseGrantRequest {}
impl Summarize for pb::LeaseRevokeRequest {}
impl Summarize for pb::LeaseTimeToLiveRequest {}
impl Summarize for pb::LeaseLeasesRequest {}

impl RequestSummary {
    /// Returns the text for the log.
    fn content(&self) -> String {
        let mut parts = Vec::new();
        if !self.key.is_empty() {
            parts.push(format!("key:{}", log::key(&self.key)));
        }
        if !self.range_end.is_empty() {
            parts.push(format!("range_end:{}", log::key(&self.range_end)));
        }
        parts.extend(self.value_bytes.map(|bytes| format!("value_size:{bytes}")));
        parts.extend(self.ops.map(|(compares, ops)| format!("compares:{compares} ops:{ops}")));
        parts.join(" ")
    }
}

/// Logs the call if it was slow, or if the log level is debug. `spent` is the time since its message was complete.
/// `outcome` has the size of the response.
pub(super) fn record(
    call: &GrpcCall,
    spent: StageTimes,
    summary: &RequestSummary,
    outcome: Result<usize, &RpcStatus>,
) {
    let took = spent.total();
    let slow_after = call.api.options().warn_unary;
    let is_denied = || {
        outcome.is_err_and(|status| {
            status.code == errors::PERMISSION_DENIED.code || !call.member.is_caller_known()
        })
    };
    let stage_time = |(stage, time): (RequestStage, _)| format!("{}:{}", stage.name(), format_duration(time));
    // The level of an event must be a constant. Its fields are only made if the log takes that level.
    macro_rules! log_at {
        ($level:expr) => {
            event!(
                $level,
                "start time" = log::timestamp(SystemTime::now() - took),
                "time spent" = format_duration(took),
                stage = spent.longest().name(),
                stages = spent.iter().map(stage_time).collect::<Vec<_>>().join(" "),
                remote = &*call.remote.address,
                user = call.user.as_deref().filter(|user| !user.is_empty()).map(log::sent).as_deref(),
                "response type" = call.route.method.path,
                "request size" = summary.request_bytes,
                "response size" = outcome.unwrap_or(0),
                "request content" = if is_denied() { String::new() } else { summary.content() },
                "request stats"
            )
        };
    }
    let is_slow = !slow_after.is_zero() && took > slow_after;
    if !is_slow || !call.api.insight.slow_requests.admits_report(Instant::now()) {
        return log_at!(Level::DEBUG);
    }
    log_at!(Level::WARN);
    if call.route.policy.wait == Wait::No {
        call.api.insight.slow_requests.record(
            &call.origin(),
            if is_denied() { &[] } else { &summary.key },
            spent,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: LG-7
    #[test]
    fn the_line_of_a_slow_call_is_as_short_for_a_key_of_two_megabytes_as_for_one_of_a_kilobyte() {
        let content = |len: usize| {
            let key = Bytes::from(vec![7; len]);
            RequestSummary { range_end: key.clone(), key, value_bytes: Some(len), ..Default::default() }
                .content()
        };
        assert_eq!(content(2), r#"key:"\u{7}\u{7}" range_end:"\u{7}\u{7}" value_size:2"#);
        let [small, large] = [1 << 10, 2 << 20].map(|len| content(len).len());
        assert!(small < 3000 && large < small + 20, "{small} and {large} bytes");
    }
}
