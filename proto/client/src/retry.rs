// SPDX-License-Identifier: Apache-2.0
//! What may be done about a failed call.
//!
//! Owns      which methods change nothing, which need a leader, and which errors prove that nothing was executed.
//! Holds     a method that this file does not know is a write.
//! Never     sends or waits.

use bytes::Bytes;
use cairn_proto::{
    errors::{self, WireError},
    etcdserverpb as pb,
    methods::{self, ExecutionPath, Method, MethodKind},
};
use prost::Message;
use tonic::{Code, Status};

/// The flag and the length in front of each message of gRPC.
const MESSAGE_HEAD_BYTES: usize = 5;

/// Methods that a member may execute twice, without the package of their service.
const REPEATABLE: [&str; 29] = [
    "KV/Range",
    "KV/RangeStream",
    "Watch/Watch",
    "Lease/LeaseKeepAlive",
    "Lease/LeaseTimeToLive",
    "Lease/LeaseLeases",
    "Cluster/MemberList",
    "Maintenance/Status",
    "Maintenance/Hash",
    "Maintenance/HashKV",
    "Maintenance/Snapshot",
    "Auth/AuthStatus",
    "Auth/Authenticate",
    "Auth/UserGet",
    "Auth/UserList",
    "Auth/RoleGet",
    "Auth/RoleList",
    "Election/Leader",
    "Election/Observe",
    "Health/Check",
    "Health/List",
    "Insight/Facts",
    "Insight/Usage",
    "Insight/Revisions",
    "Insight/SearchAudit",
    "History/Times",
    "History/Changes",
    "History/Base",
    "Certificates/Sign",
];

/// What the path of a call says about it.
#[derive(Clone, Copy)]
pub struct MethodPolicy(Option<&'static Method>);

impl MethodPolicy {
    pub fn for_path(path: &str) -> MethodPolicy {
        MethodPolicy(methods::served().find(|method| method.path == path))
    }

    pub fn kind(self) -> MethodKind {
        self.0.map_or(MethodKind::BidiStream, |method| method.kind)
    }

    pub fn is_repeatable(self) -> bool {
        self.0
            .and_then(|method| method.path.rsplit('.').next())
            .is_some_and(|name| REPEATABLE.contains(&name))
    }

    /// Returns true for a call that would wait in vain at a member without a leader.
    pub fn needs_leader(self, body: &[Bytes]) -> bool {
        let Some(method) = self.0 else { return false };
        // A watch and a keep-alive need one for as long as they last, and their callers open them again.
        let (MethodKind::Unary, [body]) = (method.kind, body) else {
            return method.kind == MethodKind::BidiStream;
        };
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

fn decode<M: Message + Default>(body: &Bytes) -> Option<M> {
    M::decode(body.get(MESSAGE_HEAD_BYTES..)?).ok()
}

pub fn is_error(status: &Status, error: WireError) -> bool {
    status.message() == error.text
}

/// Returns true if the member has refused the call before it began, and another member may serve it.
pub fn is_rejection(status: &Status) -> bool {
    [errors::NO_LEADER, errors::NOT_SUPPORTED_FOR_LEARNER, errors::RETRY_NO_CONNECTION]
        .into_iter()
        .any(|error| is_error(status, error))
}

/// Returns true if the same request may succeed later. Members end their streams in many ways when they stop.
pub fn is_transient(status: &Status) -> bool {
    use Code::{Aborted, Cancelled, DeadlineExceeded, Internal, Unavailable, Unknown};
    matches!(status.code(), Unavailable | DeadlineExceeded | Aborted | Unknown | Internal | Cancelled)
        || is_error(status, errors::REQUEST_TOO_MANY_REQUESTS)
}

pub fn to_status(error: WireError) -> Status {
    Status::new(Code::from(error.code as i32), error.text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_repeatable_name_is_one_method() {
        let repeatable =
            methods::served().filter(|method| MethodPolicy::for_path(method.path).is_repeatable());
        assert_eq!(repeatable.count(), REPEATABLE.len());
        assert!(!MethodPolicy::for_path("/unknown.KV/Range").is_repeatable());
    }
}
