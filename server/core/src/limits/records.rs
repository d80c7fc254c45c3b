// SPDX-License-Identifier: Apache-2.0
//! The stored form of limits.
//!
//! Owns      their keys and values in the tree of single values, and the mark that keeps older builds out.
//! Holds     1. a store has the mark exactly while it has a limit;
//!           2. a store without limits has no record of them.
//! Never     writes to a store.

use super::{Limit, Subject};
use crate::RpcError;
use bytes::Bytes;
use prost::Message;

/// The key of the mark, in the tree of users. Older builds ignore unknown single values, and would apply writes that a
/// limit refuses. But they refuse a store with an unknown key in that tree, and print the key.
pub const MARK: &[u8] =
    b"this store has limits: use a newer Cairn, or first remove them with `cairnctl limit remove`";

const KEY_PREFIX: &[u8] = b"limit/";

/// A limit, and for a prefix its meter.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct LimitRecord {
    #[prost(message, required, tag = "1")]
    pub limit: Limit,
    #[prost(int64, tag = "2")]
    pub keys: i64,
    #[prost(int64, tag = "3")]
    pub bytes: i64,
    /// The key at which the first count continues.
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub uncounted: Option<Bytes>,
}

impl LimitRecord {
    /// Makes the record of a new limit. For a prefix, nothing is counted yet.
    pub(crate) fn new(limit: Limit) -> LimitRecord {
        let uncounted = limit.subject.is_prefix().then(|| limit.subject.name.clone());
        LimitRecord { limit, keys: 0, bytes: 0, uncounted }
    }

    /// Like [`LimitRecord::new`], for a limit from a file.
    pub(crate) fn checked(limit: Limit) -> Result<LimitRecord, RpcError> {
        limit.check().map(|()| LimitRecord::new(limit))
    }
}

pub fn key_of(subject: &Subject) -> Vec<u8> {
    let kind: &[u8] = if subject.is_prefix() { b"prefix/" } else { b"user/" };
    [KEY_PREFIX, kind, &subject.name].concat()
}

/// Returns the records among the pairs of the tree of single values, in the order of their keys.
pub(crate) fn among(pairs: &[(Bytes, Bytes)]) -> Result<Vec<LimitRecord>, prost::DecodeError> {
    let ours = pairs.iter().filter(|(key, _)| key.starts_with(KEY_PREFIX));
    ours.map(|(_, value)| LimitRecord::decode(&value[..])).collect()
}
