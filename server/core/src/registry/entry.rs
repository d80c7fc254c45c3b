// SPDX-License-Identifier: Apache-2.0
//! The entries of the Raft log that change the registry.
//!
//! Owns      their bytes: one field that only Cairn has, before a request that changes nothing.
//! Holds     an older build skips the field.

use super::{AuthorityRecord, KeyRecord, NextAuthority};
use crate::{Command, timeline::without_stamp};
use bytes::Bytes;
use prost::{Message, Oneof};
use std::collections::BTreeMap;

/// The key of the field 15,302 of `InternalRaftRequest`, which has a length.
const FIELD_KEY: [u8; 3] = [0xb2, 0xbc, 0x07];

#[derive(Clone, PartialEq, Oneof)]
pub enum RegistryChange {
    #[prost(message, tag = "1")]
    Settings(SettingsChange),
    #[prost(message, tag = "2")]
    RecordKeys(KeysChange),
    /// Has the id of the key.
    #[prost(string, tag = "3")]
    RevokeKey(String),
    #[prost(message, tag = "4")]
    AdoptAuthority(AuthorityRecord),
    #[prost(message, tag = "5")]
    BeginRotation(NextAuthority),
    #[prost(message, tag = "6")]
    Progress(MemberProgress),
    #[prost(message, tag = "7")]
    Reconnect(()),
    /// Has the id of the next CA.
    #[prost(string, tag = "8")]
    FinishRotation(String),
    /// Makes a cluster that has only users a mirror of the cluster with this id. It keeps its users.
    #[prost(fixed64, tag = "9")]
    BeginMirror(u64),
    /// Has the id of the next CA. Version 0.3.0 skips this change and the two below.
    #[prost(string, tag = "10")]
    BeginAbort(String),
    /// A member has replaced its certificates from the next CA, whose rotation is being aborted.
    #[prost(message, tag = "11")]
    Returned(MemberProgress),
    /// Has the id of the next CA.
    #[prost(string, tag = "12")]
    FinishAbort(String),
}

#[derive(Clone, PartialEq, Message)]
struct RegistryEntry {
    #[prost(oneof = "RegistryChange", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12")]
    change: Option<RegistryChange>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct SettingsChange {
    /// An empty value removes the setting.
    #[prost(btree_map = "string, string", tag = "1")]
    pub values: BTreeMap<String, String>,
    /// No operator has chosen the values, so they yield to those that are set.
    #[prost(bool, tag = "2")]
    pub is_automatic: bool,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct KeysChange {
    #[prost(btree_map = "string, message", tag = "1")]
    pub keys: BTreeMap<String, KeyRecord>,
    /// The Unix time of the proposer.
    #[prost(int64, tag = "2")]
    pub now_s: i64,
}

/// A member has the key of the next CA.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct MemberProgress {
    #[prost(fixed64, tag = "1")]
    pub member_id: u64,
    #[prost(string, tag = "2")]
    pub authority: String,
    /// It also has its certificates from that CA.
    #[prost(bool, tag = "3")]
    pub has_switched: bool,
}

impl RegistryChange {
    pub fn into_entry(self, request_id: u64) -> Bytes {
        let field = RegistryEntry { change: Some(self) }.encode_length_delimited_to_vec();
        let request = Command::LeaseCheckpoint(Default::default()).encode(request_id);
        [&FIELD_KEY[..], &field, &request].concat().into()
    }

    /// Returns `None` if the bytes of an entry are not of this kind.
    pub(crate) fn of_entry(entry: &[u8]) -> Option<RegistryChange> {
        let field = without_stamp(entry).strip_prefix(&FIELD_KEY)?;
        RegistryEntry::decode_length_delimited(field).ok()?.change
    }
}
