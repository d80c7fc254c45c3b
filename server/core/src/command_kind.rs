// SPDX-License-Identifier: Apache-2.0
//! What all commands share, also those of authentication: a kind, and the way in which their bytes are written.
//!
//! Owns      the kinds with their names in metrics, and the place of the header in an `InternalRaftRequest`.

use bytes::Bytes;
use cairn_proto::etcdserverpb as pb;
use prost::{Message, encoding};

/// The number of the header in an `InternalRaftRequest`.
const HEADER_FIELD: u32 = 100;

/// The kind of a command, with the name that etcd's metrics give it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CommandKind {
    Put,
    DeleteRange,
    Txn,
    Compaction,
    LeaseGrant,
    LeaseRevoke,
    LeaseCheckpoint,
    Alarm,
    ClusterVersionSet,
    ClusterMemberAttrSet,
    DowngradeInfoSet,
    AuthEnable,
    AuthDisable,
    Authenticate,
    AuthUserAdd,
    AuthUserDelete,
    AuthUserChangePassword,
    AuthUserGrantRole,
    AuthUserRevokeRole,
    AuthRoleAdd,
    AuthRoleDelete,
    AuthRoleGrantPermission,
    AuthRoleRevokePermission,
    Unknown,
}

impl CommandKind {
    /// All kinds, in the order of their numbers.
    pub const ALL: [CommandKind; 24] = [
        CommandKind::Put,
        CommandKind::DeleteRange,
        CommandKind::Txn,
        CommandKind::Compaction,
        CommandKind::LeaseGrant,
        CommandKind::LeaseRevoke,
        CommandKind::LeaseCheckpoint,
        CommandKind::Alarm,
        CommandKind::ClusterVersionSet,
        CommandKind::ClusterMemberAttrSet,
        CommandKind::DowngradeInfoSet,
        CommandKind::AuthEnable,
        CommandKind::AuthDisable,
        CommandKind::Authenticate,
        CommandKind::AuthUserAdd,
        CommandKind::AuthUserDelete,
        CommandKind::AuthUserChangePassword,
        CommandKind::AuthUserGrantRole,
        CommandKind::AuthUserRevokeRole,
        CommandKind::AuthRoleAdd,
        CommandKind::AuthRoleDelete,
        CommandKind::AuthRoleGrantPermission,
        CommandKind::AuthRoleRevokePermission,
        CommandKind::Unknown,
    ];

    pub fn name(self) -> &'static str {
        match self {
            CommandKind::Put => "Put",
            CommandKind::DeleteRange => "DeleteRange",
            CommandKind::Txn => "Txn",
            CommandKind::Compaction => "Compaction",
            CommandKind::LeaseGrant => "LeaseGrant",
            CommandKind::LeaseRevoke => "LeaseRevoke",
            CommandKind::LeaseCheckpoint => "LeaseCheckpoint",
            CommandKind::Alarm => "Alarm",
            CommandKind::ClusterVersionSet => "ClusterVersionSet",
            CommandKind::ClusterMemberAttrSet => "ClusterMemberAttrSet",
            CommandKind::DowngradeInfoSet => "DowngradeInfoSet",
            CommandKind::AuthEnable => "AuthEnable",
            CommandKind::AuthDisable => "AuthDisable",
            CommandKind::Authenticate => "Authenticate",
            CommandKind::AuthUserAdd => "AuthUserAdd",
            CommandKind::AuthUserDelete => "AuthUserDelete",
            CommandKind::AuthUserChangePassword => "AuthUserChangePassword",
            CommandKind::AuthUserGrantRole => "AuthUserGrantRole",
            CommandKind::AuthUserRevokeRole => "AuthUserRevokeRole",
            CommandKind::AuthRoleAdd => "AuthRoleAdd",
            CommandKind::AuthRoleDelete => "AuthRoleDelete",
            CommandKind::AuthRoleGrantPermission => "AuthRoleGrantPermission",
            CommandKind::AuthRoleRevokePermission => "AuthRoleRevokePermission",
            CommandKind::Unknown => "Unknown",
        }
    }
}

/// Writes the field `tag` and the header, in the order of their numbers.
pub(crate) fn write<M: Message>(tag: u32, message: &M, header: &pb::RequestHeader) -> Bytes {
    let len = |tag, len: usize| encoding::key_len(tag) + encoding::encoded_len_varint(len as u64) + len;
    let message_len = message.encoded_len();
    let header_len = header.encoded_len();
    let mut out = Vec::with_capacity(len(tag, message_len) + len(HEADER_FIELD, header_len));
    let mut part = |tag: u32, len: usize, write: &dyn Fn(&mut Vec<u8>)| {
        encoding::encode_key(tag, encoding::WireType::LengthDelimited, &mut out);
        encoding::encode_varint(len as u64, &mut out);
        write(&mut out);
    };
    let write_message = |out: &mut Vec<u8>| message.encode_raw(out);
    let write_header = |out: &mut Vec<u8>| header.encode_raw(out);
    if tag < HEADER_FIELD {
        part(tag, message_len, &write_message);
        part(HEADER_FIELD, header_len, &write_header);
    } else {
        part(HEADER_FIELD, header_len, &write_header);
        part(tag, message_len, &write_message);
    }
    out.into()
}
