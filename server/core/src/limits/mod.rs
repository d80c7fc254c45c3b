// SPDX-License-Identifier: Apache-2.0
//! The limits that an operator sets: a rate for a user, and a size for a prefix.
//!
//! Owns      the messages of `cairnpb.Limits`, the rules for a change, and its refusals.
//! Holds     1. a limit has at least one bound;
//!           2. a cluster has at most [`LIMITS_MAX`] limits, which also bounds the labels of the metrics.
//! Never     applies a change: `state::limiting` does.

pub mod cell;
pub mod entry;
pub mod rate;
pub mod records;
pub(crate) mod texts;

use crate::RpcError;
use bytes::Bytes;
use prost::{Enumeration, Message};

/// The most limits of a cluster, for users and prefixes together.
pub const LIMITS_MAX: usize = 1000;
/// The longest prefix or name of a user that can have a limit.
pub const NAME_BYTES_MAX: usize = 256;
/// The maximum number of keys that one entry of the Raft log counts for a new limit.
pub const KEYS_PER_COUNT: i64 = 16_384;

const INVALID_ARGUMENT: u32 = 3;
const NOT_FOUND: u32 = 5;
const RESOURCE_EXHAUSTED: u32 = 8;
const FAILED_PRECONDITION: u32 = 9;

pub const NO_SUCH_LIMIT: RpcError = RpcError {
    symbol: "LimitNotFound",
    code: NOT_FOUND,
    text: "cairn: no such limit: `cairnctl limit list` shows the limits",
};
pub const BAD_SUBJECT: RpcError = RpcError {
    symbol: "LimitBadSubject",
    code: INVALID_ARGUMENT,
    text: "cairn: a limit needs a user or a prefix of at most 256 bytes",
};
pub const NO_BOUND: RpcError = RpcError {
    symbol: "LimitNoBound",
    code: INVALID_ARGUMENT,
    text: "cairn: a limit needs a bound above 0: give one, or use `cairnctl limit remove`",
};
pub const TOO_MANY_LIMITS: RpcError = RpcError {
    symbol: "LimitTooMany",
    code: FAILED_PRECONDITION,
    text: "cairn: a cluster has at most 1000 limits: remove one first",
};
const _: () = assert!(LIMITS_MAX == 1000 && NAME_BYTES_MAX == 256, "the texts above name these bounds");

/// What a limit applies to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Enumeration)]
#[repr(i32)]
pub(crate) enum SubjectKind {
    Unknown = 0,
    Prefix = 1,
    User = 2,
}

/// The user or the prefix of a limit.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Subject {
    #[prost(enumeration = "SubjectKind", tag = "1")]
    pub kind: i32,
    #[prost(bytes = "bytes", tag = "2")]
    pub name: Bytes,
}

impl Subject {
    pub fn prefix(prefix: impl Into<Bytes>) -> Subject {
        Subject { kind: SubjectKind::Prefix.into(), name: prefix.into() }
    }

    pub fn user(name: impl Into<Bytes>) -> Subject {
        Subject { kind: SubjectKind::User.into(), name: name.into() }
    }

    pub fn is_prefix(&self) -> bool {
        self.kind() == SubjectKind::Prefix
    }

    fn is_valid(&self) -> bool {
        self.kind() != SubjectKind::Unknown && self.name.len() <= NAME_BYTES_MAX
    }
}

/// One limit. A bound of 0 is no bound.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Limit {
    #[prost(message, required, tag = "1")]
    pub subject: Subject,
    /// The keys under a prefix, or the requests of a user per second.
    #[prost(uint64, tag = "2")]
    pub count_max: u64,
    /// The bytes under a prefix, or the bytes of a user per second.
    #[prost(uint64, tag = "3")]
    pub bytes_max: u64,
    /// The limit counts what exceeds it, and lets it pass.
    #[prost(bool, tag = "4")]
    pub only_reports: bool,
}

impl Limit {
    pub fn check(&self) -> Result<(), RpcError> {
        if !self.subject.is_valid() {
            return Err(BAD_SUBJECT);
        }
        if self.count_max == 0 && self.bytes_max == 0 { Err(NO_BOUND) } else { Ok(()) }
    }
}

/// Sets or removes the limit of a subject. A field that is absent keeps its value.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ChangeRequest {
    #[prost(message, required, tag = "1")]
    pub subject: Subject,
    #[prost(uint64, optional, tag = "2")]
    pub count_max: Option<u64>,
    #[prost(uint64, optional, tag = "3")]
    pub bytes_max: Option<u64>,
    #[prost(bool, optional, tag = "4")]
    pub only_reports: Option<bool>,
    #[prost(bool, tag = "5")]
    pub remove: bool,
}

impl ChangeRequest {
    pub fn set(
        subject: Subject,
        count_max: Option<u64>,
        bytes_max: Option<u64>,
        only_reports: Option<bool>,
    ) -> ChangeRequest {
        ChangeRequest { subject, count_max, bytes_max, only_reports, remove: false }
    }

    pub fn removal(subject: Subject) -> ChangeRequest {
        ChangeRequest { subject, remove: true, ..ChangeRequest::default() }
    }

    /// Returns the subject's limit after this change, or `None` if the change removes it.
    ///
    /// # Errors
    /// If there is nothing to remove, or the result is no valid limit.
    pub fn applied_to(&self, before: Option<&Limit>) -> Result<Option<Limit>, RpcError> {
        if self.remove {
            return before.map(|_| None).ok_or(NO_SUCH_LIMIT);
        }
        let before = before.cloned().unwrap_or_default();
        let limit = Limit {
            // A copy, so that the limit does not keep the buffer of its request.
            subject: Subject { kind: self.subject.kind, name: Bytes::copy_from_slice(&self.subject.name) },
            count_max: self.count_max.unwrap_or(before.count_max),
            bytes_max: self.bytes_max.unwrap_or(before.bytes_max),
            only_reports: self.only_reports.unwrap_or(before.only_reports),
        };
        limit.check().map(|()| Some(limit))
    }
}

/// Asks for all limits.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ListRequest {}

/// A limit with its usage, and what it has done on one member since that member started.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LimitStatus {
    #[prost(message, required, tag = "1")]
    pub limit: Limit,
    /// The keys under a prefix, or the requests of a user in the last whole second.
    #[prost(uint64, tag = "2")]
    pub count: u64,
    /// The bytes under a prefix, or the bytes of a user in the last whole second.
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
    /// The first count of a prefix has not ended, so its limit does not apply yet.
    #[prost(bool, tag = "4")]
    pub is_counting: bool,
    #[prost(uint64, tag = "5")]
    pub refused: u64,
    /// Requests that passed only because the limit only reports.
    #[prost(uint64, tag = "6")]
    pub reported: u64,
    /// How often a request or a stream of a user had to wait.
    #[prost(uint64, tag = "7")]
    pub delayed: u64,
    /// The sum of these waits.
    #[prost(uint64, tag = "8")]
    pub waited_ns: u64,
    /// The requests and streams that wait now.
    #[prost(uint64, tag = "9")]
    pub waiting: u64,
}

/// The answer to both methods. After a change it has only the limit that was set.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LimitList {
    /// Prefixes come before users, and both are sorted by name.
    #[prost(message, repeated, tag = "1")]
    pub limits: Vec<LimitStatus>,
    /// Without authentication no request has a user, so no rate applies.
    #[prost(bool, tag = "2")]
    pub auth_enabled: bool,
}

impl LimitList {
    pub fn new(limits: Vec<LimitStatus>, auth_enabled: bool) -> LimitList {
        LimitList { limits, auth_enabled }
    }
}

/// Returns the refusal of a write that would grow a prefix beyond its limit.
pub(crate) fn prefix_full(prefix: &[u8], is_of_keys: bool) -> RpcError {
    let prefix = prefix.escape_ascii();
    let bound = if is_of_keys { "keys" } else { "bytes" };
    let text = format!(
        "cairn: the write would exceed the limit on {bound} under prefix \"{prefix}\": delete keys there, or raise \
         the limit with `cairnctl limit set`"
    );
    let general = "cairn: the write would exceed the limit of a prefix: see `cairnctl limit list`";
    RpcError {
        symbol: "LimitPrefixFull",
        code: RESOURCE_EXHAUSTED,
        text: texts::keep(text).unwrap_or(general),
    }
}
