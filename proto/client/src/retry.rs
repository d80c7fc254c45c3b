// SPDX-License-Identifier: Apache-2.0
//! What may be done about a failed call, and how long to wait before it.
//!
//! Owns      which requests need a leader, and which errors prove that nothing was executed.
//! Holds     a method without a policy is a write.

use backon::{BackoffBuilder as _, ExponentialBackoff, ExponentialBuilder};
use bytes::Bytes;
use cairn_proto::{
    errors::{self, WireError},
    etcdserverpb as pb,
    methods::{ExecutionPath, MethodKind},
    policy::{Repeat, Rpc},
};
use prost::Message;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

/// The flag and the length in front of each gRPC message.
const MESSAGE_HEAD_BYTES: usize = 5;

/// What the path of a call says about it.
#[derive(Clone, Copy)]
pub(crate) struct MethodPolicy(Option<Rpc>);

impl MethodPolicy {
    pub(crate) fn for_path(path: &str) -> MethodPolicy {
        MethodPolicy(Rpc::from_path(path))
    }

    pub(crate) fn kind(self) -> MethodKind {
        self.0.map_or(MethodKind::BidiStream, |rpc| rpc.method().kind)
    }

    pub(crate) fn is_repeatable(self) -> bool {
        self.0.is_some_and(|rpc| rpc.policy().repeat == Repeat::Always)
    }

    /// Returns true for a call that would wait in vain at a member without a leader.
    pub(crate) fn needs_leader(self, body: &[Bytes]) -> bool {
        let Some(method) = self.0.map(Rpc::method) else { return false };
        // A watch and a keep-alive need one for as long as they last, and their callers open them again.
        if method.kind != MethodKind::Unary {
            return method.kind == MethodKind::BidiStream;
        }
        let [body] = body else { return false };
        match method.route {
            ExecutionPath::Local => false,
            ExecutionPath::ReadIndexOrLocal => {
                decode::<pb::RangeRequest>(body).is_some_and(|read| !read.serializable)
            }
            ExecutionPath::LocalOrReadIndex => {
                decode::<pb::MemberListRequest>(body).is_some_and(|list| list.linearizable)
            }
            _ => true,
        }
    }
}

pub(crate) fn decode<M: Message + Default>(body: &Bytes) -> Option<M> {
    M::decode(body.get(MESSAGE_HEAD_BYTES..)?).ok()
}

pub(crate) fn is_error(status: &Status, error: WireError) -> bool {
    status.message() == error.text
}

/// Returns true if the member has refused the call before it began, and another member may serve it.
pub(crate) fn is_rejection(status: &Status) -> bool {
    [errors::NO_LEADER, errors::NOT_SUPPORTED_FOR_LEARNER, errors::RETRY_NO_CONNECTION]
        .into_iter()
        .any(|error| is_error(status, error))
}

/// Returns true if only this member may be at fault. It may have executed the call: etcd applies some writes that it
/// refuses for lack of space.
pub(crate) fn may_succeed_elsewhere(status: &Status) -> bool {
    status.code() == Code::Unavailable || is_error(status, errors::NO_SPACE)
}

/// Returns true if the same request may succeed later. Members end their streams in many ways when they stop.
pub(crate) fn is_transient(status: &Status) -> bool {
    use Code::{Aborted, Cancelled, DeadlineExceeded, Internal, Unavailable, Unknown};
    matches!(status.code(), Unavailable | DeadlineExceeded | Aborted | Unknown | Internal | Cancelled)
        || is_error(status, errors::REQUEST_TOO_MANY_REQUESTS)
        || is_over_rate_limit(status)
}

/// Returns true if a watch cannot resume, because its revision is compacted or its cluster has gone back. The caller
/// must read the keys again.
pub(crate) fn is_history_lost(status: &Status) -> bool {
    status.code() == Code::OutOfRange
}

/// The text names the user and the rate, and the code also stands for a full disk.
pub(crate) fn is_over_rate_limit(status: &Status) -> bool {
    status.code() == Code::ResourceExhausted && status.message().contains("\" is over its limit of ")
}

/// Returns the status with which a server ends a watch stream of etcd's Go client, if it has refused a further watcher
/// for this reason. A stream cannot change its token. That client logs in again and resumes its watchers after such an
/// end, whereas other libraries would lose them.
pub fn outdated_stream_token(cancel_reason: &str) -> Option<Status> {
    let reasons = [errors::CANCEL_INVALID_AUTH_TOKEN.text, errors::CANCEL_AUTH_OLD_REVISION.text];
    let text = "cairn: the token of this watch stream is outdated: log in again, and resume the watches";
    reasons.contains(&cancel_reason).then(|| Status::unavailable(text))
}

pub(crate) fn to_status(error: WireError) -> Status {
    Status::new(Code::from(error.code as i32), error.text)
}

/// Jitter makes each pause up to twice as long.
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_millis(400);

/// The backoff for one series of consecutive failures. Pauses grow and have jitter, so clients that failed together do
/// not come back together.
#[derive(Debug)]
pub struct Backoff {
    pauses: ExponentialBackoff,
    timeout: Duration,
    first_failure: Option<Instant>,
}

impl Backoff {
    /// Allows attempts for `timeout` after the first failure.
    pub fn new(timeout: Duration) -> Backoff {
        let builder = ExponentialBuilder::new().with_min_delay(PAUSE_MIN).with_max_delay(PAUSE_MAX);
        Backoff { pauses: builder.with_jitter().without_max_times().build(), timeout, first_failure: None }
    }

    /// Pauses after a failure. Returns false at once if the time for attempts is over.
    pub async fn wait(&mut self) -> bool {
        let goes_on = self.first_failure.get_or_insert_with(Instant::now).elapsed() < self.timeout;
        if goes_on {
            sleep(self.next_pause()).await;
        }
        goes_on
    }

    pub(crate) fn next_pause(&mut self) -> Duration {
        self.pauses.next().unwrap_or(PAUSE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_is_repeated_but_no_write_and_no_unknown_method() {
        assert!(MethodPolicy::for_path("/etcdserverpb.KV/Range").is_repeatable());
        assert!(!MethodPolicy::for_path("/etcdserverpb.KV/Put").is_repeatable());
        assert!(!MethodPolicy::for_path("/v3lockpb.Lock/Lock").is_repeatable());
        assert!(!MethodPolicy::for_path("/unknown.KV/Range").is_repeatable());
    }
}
