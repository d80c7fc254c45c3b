// SPDX-License-Identifier: Apache-2.0
//! What a request without keys is about, in the words of an audit line.
//!
//! Owns      the field `target` of each such RPC.
//! Holds     each request is read as its own type, so that no password is taken for a name.
//! Never     decides whether a call gets a line.

use bytes::Bytes;
use cairn_core::limits::ChangeRequest;
use cairn_insight::{
    AuditQuery, RevokeRequest, RotateRequest, SettingsRequest, SignRequest, audit::KEY_BYTES_MAX,
};
use cairn_proto::{etcdserverpb as pb, policy::Rpc};
use prost::Message as _;

/// Returns `None` for a request that is about nothing, or cannot be decoded.
pub(super) fn target_of(rpc: Rpc, message: Bytes) -> Option<String> {
    macro_rules! describe {
        ($type:ty, |$request:ident| $($text:tt)*) => {
            <$type>::decode(message).ok().map(|$request| format!($($text)*))
        };
    }
    let permission = |granted: cairn_proto::authpb::Permission| {
        format!("{} {} {}", granted.perm_type().as_str_name(), text(&granted.key), text(&granted.range_end))
    };
    match rpc {
        Rpc::Authenticate => describe!(pb::AuthenticateRequest, |r| "user {}", r.name),
        Rpc::UserAdd => describe!(pb::AuthUserAddRequest, |r| "user {}", r.name),
        Rpc::UserDelete => describe!(pb::AuthUserDeleteRequest, |r| "user {}", r.name),
        Rpc::UserChangePassword => describe!(pb::AuthUserChangePasswordRequest, |r| "user {}", r.name),
        Rpc::UserGrantRole => describe!(pb::AuthUserGrantRoleRequest, |r| "user {}, role {}", r.user, r.role),
        Rpc::UserRevokeRole => {
            describe!(pb::AuthUserRevokeRoleRequest, |r| "user {}, role {}", r.name, r.role)
        }
        Rpc::RoleAdd => describe!(pb::AuthRoleAddRequest, |r| "role {}", r.name),
        Rpc::RoleDelete => describe!(pb::AuthRoleDeleteRequest, |r| "role {}", r.role),
        Rpc::RoleGrantPermission => {
            describe!(
                pb::AuthRoleGrantPermissionRequest,
                |r| "role {}, {}",
                r.name,
                permission(r.perm.unwrap_or_default()).trim()
            )
        }
        Rpc::RoleRevokePermission => {
            describe!(pb::AuthRoleRevokePermissionRequest, |r| "role {}, {}", r.role, text(&r.key))
        }
        Rpc::MemberAdd => describe!(pb::MemberAddRequest, |r| "member {}", r.peer_urls.join(",")),
        Rpc::MemberRemove => describe!(pb::MemberRemoveRequest, |r| "member {:x}", r.id),
        Rpc::MemberUpdate => describe!(pb::MemberUpdateRequest, |r| "member {:x}", r.id),
        Rpc::MemberPromote => describe!(pb::MemberPromoteRequest, |r| "member {:x}", r.id),
        Rpc::MoveLeader => describe!(pb::MoveLeaderRequest, |r| "member {:x}", r.target_id),
        Rpc::Alarm => {
            describe!(pb::AlarmRequest, |r| "{} {}", r.action().as_str_name(), r.alarm().as_str_name())
        }
        Rpc::Lock => describe!(cairn_proto::v3lockpb::LockRequest, |r| "lock {}", text(&r.name)),
        Rpc::Campaign => {
            describe!(cairn_proto::v3electionpb::CampaignRequest, |r| "election {}", text(&r.name))
        }
        Rpc::UserGet => describe!(pb::AuthUserGetRequest, |r| "user {}", r.name),
        Rpc::RoleGet => describe!(pb::AuthRoleGetRequest, |r| "role {}", r.role),
        Rpc::Downgrade => describe!(pb::DowngradeRequest, |r| "{} {}", r.action().as_str_name(), r.version),
        Rpc::ChangeLimit => describe!(ChangeRequest, |r| "{}", describe_limit(&r)),
        Rpc::SearchAudit => describe!(AuditQuery, |r| "key {}", text(&r.key)),
        Rpc::Sign => describe!(SignRequest, |r| "user {}, {} s", r.user, r.ttl_s),
        Rpc::Revoke => describe!(RevokeRequest, |r| "key {}", text(r.id.as_bytes())),
        Rpc::Rotate => describe!(RotateRequest, |r| "{}", r.step().as_str_name()),
        Rpc::ChangeSettings => describe!(SettingsRequest, |r| "{}", describe_settings(&r)),
        _ => None,
    }
}

/// Such as `set prefix /team-a/, keys 5`.
fn describe_limit(change: &ChangeRequest) -> String {
    let action = if change.remove { "remove" } else { "set" };
    let kind = if change.subject.is_prefix() { "prefix" } else { "user" };
    let counted = if change.subject.is_prefix() { "keys" } else { "requests" };
    let mut parts = vec![format!("{action} {kind} {}", text(&change.subject.name))];
    parts.extend(change.count_max.map(|count| format!("{counted} {count}")));
    parts.extend(change.bytes_max.map(|bytes| format!("bytes {bytes}")));
    parts.extend(change.only_reports.map(|only_reports| format!("only reports {only_reports}")));
    parts.join(", ")
}

fn describe_settings(request: &SettingsRequest) -> String {
    let pairs = Vec::from_iter(request.values.iter().map(|(name, value)| format!("{name}={value}")));
    text(pairs.join(", ").as_bytes())
}

fn text(bytes: &[u8]) -> String {
    cairn_common::syntax::escape_bytes(&bytes[..bytes.len().min(KEY_BYTES_MAX)])
}
