// SPDX-License-Identifier: Apache-2.0
//! The entries of the Raft log that change limits.
//!
//! Owns      their bytes: an `InternalRaftRequest` with one field that only Cairn has.
//! Holds     1. the first bytes show whether an entry is one of them;
//!           2. an older build that meets one all the same stops. It never skips it, because it would then apply
//!              writes that the others refuse.
//! Never     decides when one may be proposed.

use super::ChangeRequest;
use crate::auth::Identity;
use bytes::Bytes;
use cairn_proto::etcdserverpb::RequestHeader;
use prost::{Message, Oneof, encoding};

/// The field of `InternalRaftRequest`, and its key on the wire.
const FIELD: u32 = 15_200;
const FIELD_KEY: [u8; 3] = [0x82, 0xb6, 0x07];
const HEADER_FIELD: u32 = 100;

/// One such entry.
#[derive(Clone, PartialEq, Eq, Oneof)]
pub enum LimitEntry {
    #[prost(message, tag = "1")]
    Change(ChangeRequest),
    /// Continues the first count of a prefix.
    #[prost(message, tag = "2")]
    Count(()),
}

#[derive(Clone, PartialEq, Message)]
struct LimitEnvelope {
    #[prost(oneof = "LimitEntry", tags = "1, 2")]
    entry: Option<LimitEntry>,
}

#[derive(Clone, PartialEq, Message)]
struct LimitRequest {
    #[prost(message, required, tag = "100")]
    header: RequestHeader,
    #[prost(message, required, tag = "15200")]
    envelope: LimitEnvelope,
}

impl LimitEntry {
    /// Returns whether the bytes of an entry are of this kind.
    pub fn is_in(data: &[u8]) -> bool {
        data.starts_with(&FIELD_KEY)
    }

    pub fn encode_by(self, request_id: u64, by: Option<&Identity>) -> Bytes {
        let (username, auth_revision) = by.map(|by| (by.user.to_string(), by.revision)).unwrap_or_default();
        let mut out = Vec::new();
        encoding::message::encode(FIELD, &LimitEnvelope { entry: Some(self) }, &mut out);
        let header = RequestHeader { id: request_id, username, auth_revision };
        encoding::message::encode(HEADER_FIELD, &header, &mut out);
        out.into()
    }

    /// Returns the entry and its sender, or `None` if the bytes are no such entry.
    pub fn decode_by(data: &Bytes) -> Option<(LimitEntry, Option<Identity>)> {
        if !LimitEntry::is_in(data) {
            return None;
        }
        let LimitRequest { header, envelope } = LimitRequest::decode(data.clone()).ok()?;
        let by = (header.auth_revision != 0)
            .then(|| Identity { user: header.username.into(), revision: header.auth_revision });
        Some((envelope.entry?, by))
    }
}
