// SPDX-License-Identifier: Apache-2.0
//! What each call gets from a member that stops, installs a snapshot or repairs itself.
//!
//! etcd's Go client retries any unary call after [`RETRY_ELSEWHERE`]. After `server stopped` it retries only some
//! reads, and resumes a watch.
//!
//! Owns      the choice between the two, which follows from the table of policies.
//! Holds     only a call that was not executed, or that does no harm if it is executed twice, gets
//!           [`RETRY_ELSEWHERE`].
//! Never     decides whether a write was applied: its [`WriteOutcome`] says that.

use super::{GrpcCall, status::RpcStatus};
use cairn_core::RETRY_ELSEWHERE;
use cairn_host::net::transport::{
    body::ResponseBody, connection::ConnectionState, http2::MisplacedStream, reply::RefuseStream,
};
use cairn_proto::{
    errors::{self, WireError},
    methods::MethodKind,
    outcome::WriteOutcome,
    policy::{Repeat, Stop},
};
use http::Response;

impl RpcStatus {
    /// Returns whether the end of the member caused this status.
    pub(super) fn is_caused_by_stop(&self) -> bool {
        self.message == errors::STOPPED.text || self.message == RETRY_ELSEWHERE.text
    }
}

impl GrpcCall {
    /// Lets a stream end as at a stop when this connection retires.
    pub(in crate::api) fn over(mut self, connection: &ConnectionState) -> GrpcCall {
        if self.route.method.kind != MethodKind::Unary {
            self.retirement = connection.retirement();
        }
        self
    }

    /// Returns whether the call must go to another member without beginning here.
    pub(super) fn is_too_late(&self) -> bool {
        match self.route.policy.stop {
            Stop::Answers => false,
            Stop::Finishes => self.member.has_ended(),
            // The stop would end the call at once.
            _ => self.is_stopping(),
        }
    }

    pub(super) fn is_stopping(&self) -> bool {
        *self.api.stopping.borrow() || self.member.has_ended()
    }

    /// Returns the status of a unary call that failed because of `cause`, and whose writes have this outcome.
    pub(super) fn failure_status(&self, written: WriteOutcome, cause: RpcStatus) -> RpcStatus {
        match self.route.policy.repeat {
            Repeat::Never => RpcStatus::from_tonic(&written.status(cause.into())),
            _ if cause.is_caused_by_stop() => RETRY_ELSEWHERE.into(),
            _ => cause,
        }
    }

    /// Returns the error with which the stop ends an open stream. `None` for a stream that ends by itself, and may
    /// finish like a unary call.
    pub(super) fn stream_error_at_stop(&self) -> Option<WireError> {
        match self.route.policy.stop {
            Stop::Finishes => None,
            // `KeepAliveOnce` gives up after an error whose text it knows.
            Stop::Redirects => Some(RETRY_ELSEWHERE),
            _ => Some(errors::STOPPED),
        }
    }
}

/// Returns the response to a call that failed before its first message. etcd's Go client does not retry a server stream
/// such as RangeStream, whatever its status. gRPC itself retries it once if HTTP/2 refuses the stream.
pub(super) fn failure_response(call: Option<&GrpcCall>, status: RpcStatus) -> Response<ResponseBody> {
    let is_refused = status.is_caused_by_stop()
        && call.is_some_and(|call| call.route.method.kind == MethodKind::ServerStream);
    let mut response = status.response();
    if is_refused {
        response.extensions_mut().insert(RefuseStream);
    }
    if call.is_some_and(|call| call.misplaced.is_some()) {
        response.extensions_mut().insert(MisplacedStream);
    }
    response
}
