// SPDX-License-Identifier: Apache-2.0
//! Counts how calls end, also if the client has left.
//!
//! Holds     each call is counted once: with its code, or as Canceled if its body is dropped.

use super::status::CANCELED;
use crate::telemetry::metrics::Metrics;
use cairn_member::stages::StageTimes;
use cairn_proto::policy::Rpc;
use std::{sync::Arc, time::Instant};

/// Counts the end of one call.
pub(crate) struct CallRecorder {
    metrics: Arc<Metrics>,
    /// The method, as an index into `cairn_proto::methods::ALL`.
    method: usize,
    pub(super) since: Instant,
    counted: bool,
    #[cfg(feature = "traces")]
    span: Option<Box<crate::telemetry::traces::CallSpan>>,
}

impl CallRecorder {
    /// Counts the beginning of a call.
    pub(crate) fn begin(metrics: Arc<Metrics>, method: usize) -> CallRecorder {
        metrics.grpc.started(method);
        CallRecorder {
            metrics,
            method,
            since: Instant::now(),
            counted: false,
            #[cfg(feature = "traces")]
            span: None,
        }
    }

    #[cfg(feature = "traces")]
    pub(super) fn with_span(mut self, span: Option<Box<crate::telemetry::traces::CallSpan>>) -> CallRecorder {
        self.span = span;
        self
    }

    /// Records where a unary call spent its time.
    pub(super) fn record_stages(&mut self, record_stages: StageTimes, rpc: Rpc) {
        // Other calls, such as Lock, wait by design, and would hide these.
        if matches!(rpc, Rpc::Range | Rpc::Put | Rpc::DeleteRange | Rpc::Txn) {
            self.metrics.traffic.request_ended(record_stages);
        }
        #[cfg(feature = "traces")]
        if let Some(span) = &mut self.span {
            span.add_stages(record_stages);
        }
    }

    /// Counts the end of the call with this code.
    pub(crate) fn finish(mut self, code: u32) {
        self.count(code);
    }

    fn count(&mut self, code: u32) {
        self.counted = true;
        #[cfg(feature = "traces")]
        if let Some(span) = self.span.take() {
            span.end(code);
        }
        self.metrics.grpc.handled(self.method, code, self.since.elapsed());
    }
}

impl Drop for CallRecorder {
    fn drop(&mut self) {
        if !self.counted {
            self.count(CANCELED);
        }
    }
}
