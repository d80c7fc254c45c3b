// SPDX-License-Identifier: Apache-2.0
//! The table of all RPCs: request, response, how the response is made, and which callers may use it.
//!
//! Owns      the list that routing, permission checks and metrics use. A path that is missing here does not exist,
//!           and permission checks refuse it.
//! Holds     exactly one row for each method of the compiled services (`tests/rules/methods.rs`), equal to the tables
//!           of `tests/rules/wire.md`.
//! Never     calls anything.

use MethodKind::{BidiStream, ServerStream, Unary};

#[doc(hidden)]
pub use crate::compat::aliases::methods::*;

/// One RPC. Names of messages have no package if they belong to the package of the service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Method {
    /// `/package.Service/Method`, which is the `:path` of a call.
    pub path: &'static str,
    pub kind: MethodKind,
    pub request: &'static str,
    pub response: &'static str,
    /// The first release of etcd that has the method. Empty if the rules do not name one.
    pub since: &'static str,
    pub route: ExecutionPath,
    pub permission: Permission,
}

impl Method {
    /// Returns `package.Service`.
    pub fn service(&self) -> &'static str {
        self.split().0
    }

    /// Returns the last part of the path.
    pub fn name(&self) -> &'static str {
        self.split().1
    }

    fn split(&self) -> (&'static str, &'static str) {
        self.path.trim_start_matches('/').split_once('/').expect("every row's path has two parts")
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MethodKind {
    Unary,
    ServerStream,
    BidiStream,
}

/// How a response is made.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExecutionPath {
    /// From this member's applied state.
    Local,
    /// Like [`ExecutionPath::Local`], but after a quorum check if the request asks for one.
    LocalOrReadIndex,
    /// From the applied state, after a quorum check.
    ReadIndex,
    /// Like [`ExecutionPath::ReadIndex`], but without the check if the request is serializable.
    ReadIndexOrLocal,
    ReadIndexThenRaft,
    /// By a replicated proposal.
    Raft,
    /// By a proposal if the request may write, otherwise like [`ExecutionPath::ReadIndexOrLocal`].
    RaftOrReadIndex,
    /// By a replicated change of the membership.
    ConfChange,
    /// By the leader. Other members forward the request to it.
    Leader,
    LeaderThenConfChange,
    /// By the leader. Other members refuse the request.
    LeaderOnly,
    /// By other calls: grants, transactions, reads and watches.
    Composed,
}

/// The permission that a caller needs when authentication is on. The role root has all of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Permission {
    /// None, not even a token.
    None,
    /// A valid token, or the name of a client certificate.
    AnyUser,
    Root,
    RootOrSelf,
    RootOrHolder,
    AnyUserGetElseRoot,
    /// READ on the whole interval.
    ReadInterval,
    /// WRITE on the key. With `prev_kv` also READ. With a lease also WRITE on all keys of the lease.
    PutKey,
    /// WRITE on the interval. With `prev_kv` also READ.
    DeleteInterval,
    /// The permissions of every operation in both lists, at every depth, and READ for the comparisons.
    EachOp,
    /// READ on the interval of each watcher. The server refuses a watcher inside the stream.
    ReadEachWatcher,
    /// WRITE on all keys of the lease.
    WriteAttached,
    /// A valid token. If the request asks for the keys of the lease, also READ on them.
    AnyUserReadAttached,
    /// READ on the keys of every lease.
    ReadAllAttached,
    /// The permissions of the calls that it makes.
    AsInnerCalls,
}

const fn row(
    path: &'static str,
    kind: MethodKind,
    request: &'static str,
    response: &'static str,
    since: &'static str,
    route: ExecutionPath,
    permission: Permission,
) -> Method {
    Method { path, kind, request, response, since, route, permission }
}

/// All RPCs, in the order of the rules.
#[rustfmt::skip]
pub const ALL: &[Method] = &[
    row("/etcdserverpb.KV/Range", Unary, "RangeRequest", "RangeResponse", "3.0", ExecutionPath::ReadIndexOrLocal, Permission::ReadInterval),
    row("/etcdserverpb.KV/RangeStream", ServerStream, "RangeRequest", "RangeStreamResponse", "3.7", ExecutionPath::ReadIndexOrLocal, Permission::ReadInterval),
    row("/etcdserverpb.KV/Put", Unary, "PutRequest", "PutResponse", "3.0", ExecutionPath::Raft, Permission::PutKey),
    row("/etcdserverpb.KV/DeleteRange", Unary, "DeleteRangeRequest", "DeleteRangeResponse", "3.0", ExecutionPath::Raft, Permission::DeleteInterval),
    row("/etcdserverpb.KV/Txn", Unary, "TxnRequest", "TxnResponse", "3.0", ExecutionPath::RaftOrReadIndex, Permission::EachOp),
    row("/etcdserverpb.KV/Compact", Unary, "CompactionRequest", "CompactionResponse", "3.0", ExecutionPath::Raft, Permission::Root),
    row("/etcdserverpb.Watch/Watch", BidiStream, "WatchRequest", "WatchResponse", "3.0", ExecutionPath::Local, Permission::ReadEachWatcher),
    row("/etcdserverpb.Lease/LeaseGrant", Unary, "LeaseGrantRequest", "LeaseGrantResponse", "3.0", ExecutionPath::Raft, Permission::AnyUser),
    row("/etcdserverpb.Lease/LeaseRevoke", Unary, "LeaseRevokeRequest", "LeaseRevokeResponse", "3.0", ExecutionPath::Raft, Permission::WriteAttached),
    row("/etcdserverpb.Lease/LeaseKeepAlive", BidiStream, "LeaseKeepAliveRequest", "LeaseKeepAliveResponse", "3.0", ExecutionPath::Leader, Permission::WriteAttached),
    row("/etcdserverpb.Lease/LeaseTimeToLive", Unary, "LeaseTimeToLiveRequest", "LeaseTimeToLiveResponse", "3.1", ExecutionPath::Leader, Permission::AnyUserReadAttached),
    row("/etcdserverpb.Lease/LeaseLeases", Unary, "LeaseLeasesRequest", "LeaseLeasesResponse", "3.3", ExecutionPath::Local, Permission::ReadAllAttached),
    row("/etcdserverpb.Cluster/MemberAdd", Unary, "MemberAddRequest", "MemberAddResponse", "3.0", ExecutionPath::ConfChange, Permission::Root),
    row("/etcdserverpb.Cluster/MemberRemove", Unary, "MemberRemoveRequest", "MemberRemoveResponse", "3.0", ExecutionPath::ConfChange, Permission::Root),
    row("/etcdserverpb.Cluster/MemberUpdate", Unary, "MemberUpdateRequest", "MemberUpdateResponse", "3.0", ExecutionPath::ConfChange, Permission::Root),
    row("/etcdserverpb.Cluster/MemberList", Unary, "MemberListRequest", "MemberListResponse", "3.0", ExecutionPath::LocalOrReadIndex, Permission::AnyUser),
    row("/etcdserverpb.Cluster/MemberPromote", Unary, "MemberPromoteRequest", "MemberPromoteResponse", "3.4", ExecutionPath::LeaderThenConfChange, Permission::Root),
    row("/etcdserverpb.Maintenance/Alarm", Unary, "AlarmRequest", "AlarmResponse", "3.0", ExecutionPath::Raft, Permission::AnyUserGetElseRoot),
    row("/etcdserverpb.Maintenance/Status", Unary, "StatusRequest", "StatusResponse", "3.0", ExecutionPath::Local, Permission::AnyUser),
    row("/etcdserverpb.Maintenance/Defragment", Unary, "DefragmentRequest", "DefragmentResponse", "3.0", ExecutionPath::Local, Permission::Root),
    row("/etcdserverpb.Maintenance/Hash", Unary, "HashRequest", "HashResponse", "3.0", ExecutionPath::Local, Permission::Root),
    row("/etcdserverpb.Maintenance/HashKV", Unary, "HashKVRequest", "HashKVResponse", "3.3", ExecutionPath::Local, Permission::Root),
    row("/etcdserverpb.Maintenance/Snapshot", ServerStream, "SnapshotRequest", "SnapshotResponse", "3.3", ExecutionPath::Local, Permission::Root),
    row("/etcdserverpb.Maintenance/MoveLeader", Unary, "MoveLeaderRequest", "MoveLeaderResponse", "3.3", ExecutionPath::LeaderOnly, Permission::Root),
    row("/etcdserverpb.Maintenance/Downgrade", Unary, "DowngradeRequest", "DowngradeResponse", "3.5", ExecutionPath::ReadIndexThenRaft, Permission::Root),
    row("/etcdserverpb.Auth/AuthEnable", Unary, "AuthEnableRequest", "AuthEnableResponse", "3.0", ExecutionPath::Raft, Permission::Root),
    row("/etcdserverpb.Auth/AuthDisable", Unary, "AuthDisableRequest", "AuthDisableResponse", "3.0", ExecutionPath::Raft, Permission::Root),
    row("/etcdserverpb.Auth/AuthStatus", Unary, "AuthStatusRequest", "AuthStatusResponse", "3.5", ExecutionPath::Raft, Permission::None),
    row("/etcdserverpb.Auth/Authenticate", Unary, "AuthenticateRequest", "AuthenticateResponse", "3.0", ExecutionPath::ReadIndexThenRaft, Permission::None),
    row("/etcdserverpb.Auth/UserAdd", Unary, "AuthUserAddRequest", "AuthUserAddResponse", "3.0", ExecutionPath::Raft, Permission::Root),
    row("/etcdserverpb.Auth/UserGet", Unary, "AuthUserGetRequest", "AuthUserGetResponse", "3.0", ExecutionPath::Raft, Permission::RootOrSelf),
    row("/etcdserverpb.Auth/UserList", Unary, "AuthUserListRequest", "AuthUserListResponse", "3.0", ExecutionPath::Raft, Permission::Root),
    row("/etcdserverpb.Auth/UserDelete", Unary, "AuthUserDeleteRequest", "AuthUserDeleteResponse", "3.0", ExecutionPath::Raft, Permission::Root),
    row("/etcdserverpb.Auth/UserChangePassword", Unary, "AuthUserChangePasswordRequest", "AuthUserChangePasswordResponse", "3.0", ExecutionPath::Raft, Permission::Root),
    row("/etcdserverpb.Auth/UserGrantRole", Unary, "AuthUserGrantRoleRequest", "AuthUserGrantRoleResponse", "3.0", ExecutionPath::Raft, Permission::Root),
    row("/etcdserverpb.Auth/UserRevokeRole", Unary, "AuthUserRevokeRoleRequest", "AuthUserRevokeRoleResponse", "3.0", ExecutionPath::Raft, Permission::Root),
    row("/etcdserverpb.Auth/RoleAdd", Unary, "AuthRoleAddRequest", "AuthRoleAddResponse", "3.0", ExecutionPath::Raft, Permission::Root),
    row("/etcdserverpb.Auth/RoleGet", Unary, "AuthRoleGetRequest", "AuthRoleGetResponse", "3.0", ExecutionPath::Raft, Permission::RootOrHolder),
    row("/etcdserverpb.Auth/RoleList", Unary, "AuthRoleListRequest", "AuthRoleListResponse", "3.0", ExecutionPath::Raft, Permission::Root),
    row("/etcdserverpb.Auth/RoleDelete", Unary, "AuthRoleDeleteRequest", "AuthRoleDeleteResponse", "3.0", ExecutionPath::Raft, Permission::Root),
    row("/etcdserverpb.Auth/RoleGrantPermission", Unary, "AuthRoleGrantPermissionRequest", "AuthRoleGrantPermissionResponse", "3.0", ExecutionPath::Raft, Permission::Root),
    row("/etcdserverpb.Auth/RoleRevokePermission", Unary, "AuthRoleRevokePermissionRequest", "AuthRoleRevokePermissionResponse", "3.0", ExecutionPath::Raft, Permission::Root),
    row("/v3lockpb.Lock/Lock", Unary, "LockRequest", "LockResponse", "", ExecutionPath::Composed, Permission::AsInnerCalls),
    row("/v3lockpb.Lock/Unlock", Unary, "UnlockRequest", "UnlockResponse", "", ExecutionPath::Raft, Permission::AsInnerCalls),
    row("/v3electionpb.Election/Campaign", Unary, "CampaignRequest", "CampaignResponse", "", ExecutionPath::Composed, Permission::AsInnerCalls),
    row("/v3electionpb.Election/Proclaim", Unary, "ProclaimRequest", "ProclaimResponse", "", ExecutionPath::Raft, Permission::AsInnerCalls),
    row("/v3electionpb.Election/Leader", Unary, "LeaderRequest", "LeaderResponse", "", ExecutionPath::ReadIndex, Permission::AsInnerCalls),
    row("/v3electionpb.Election/Observe", ServerStream, "LeaderRequest", "LeaderResponse", "", ExecutionPath::Composed, Permission::AsInnerCalls),
    row("/v3electionpb.Election/Resign", Unary, "ResignRequest", "ResignResponse", "", ExecutionPath::Raft, Permission::AsInnerCalls),
    row("/grpc.health.v1.Health/Check", Unary, "HealthCheckRequest", "HealthCheckResponse", "", ExecutionPath::Local, Permission::None),
    row("/grpc.health.v1.Health/List", Unary, "HealthListRequest", "HealthListResponse", "", ExecutionPath::Local, Permission::None),
    row("/grpc.health.v1.Health/Watch", ServerStream, "HealthCheckRequest", "HealthCheckResponse", "", ExecutionPath::Local, Permission::None),
];

/// The RPC by which `cairnctl migrate live` feeds a cluster. etcd does not have it. `cairn_core::mirror` defines its
/// messages.
pub const MIRROR: Method =
    row("/cairnpb.Mirror/Step", Unary, "StepRequest", "Standing", "", ExecutionPath::Raft, Permission::Root);

/// The RPC that sets or removes a limit. etcd does not have it. `cairn_core::limits` defines its messages.
pub const CHANGE_LIMIT: Method = row(
    "/cairnpb.Limits/Change",
    Unary,
    "ChangeRequest",
    "LimitList",
    "",
    ExecutionPath::Raft,
    Permission::Root,
);

/// The RPC that lists the limits with their usage. etcd does not have it.
pub const LIST_LIMITS: Method = row(
    "/cairnpb.Limits/List",
    Unary,
    "ListRequest",
    "LimitList",
    "",
    ExecutionPath::ReadIndex,
    Permission::Root,
);

/// The RPCs behind `cairnctl status`, `top`, `du` and `audit`. etcd does not have them. `cairn-insight` defines their
/// messages.
#[rustfmt::skip]
const INSIGHT: [Method; 4] = [
    row("/cairnpb.Insight/Facts", Unary, "FactsRequest", "ClusterFacts", "", ExecutionPath::Local, Permission::Root),
    row("/cairnpb.Insight/Usage", ServerStream, "UsageRequest", "UsageResponse", "", ExecutionPath::Local, Permission::AnyUser),
    row("/cairnpb.Insight/Revisions", Unary, "RevisionsRequest", "RevisionsResponse", "", ExecutionPath::Local, Permission::ReadInterval),
    row("/cairnpb.Insight/SearchAudit", Unary, "AuditQuery", "AuditResults", "", ExecutionPath::Local, Permission::Root),
];

/// The RPCs of `cairnpb.History`, whose messages are in `cairn-insight` too.
#[rustfmt::skip]
const HISTORY: [Method; 3] = [
    row("/cairnpb.History/Times", Unary, "TimesRequest", "TimesResponse", "", ExecutionPath::ReadIndex, Permission::AnyUser),
    row("/cairnpb.History/Changes", Unary, "ChangesRequest", "ChangesResponse", "", ExecutionPath::ReadIndex, Permission::Root),
    row("/cairnpb.History/Base", ServerStream, "BaseRequest", "BaseResponse", "", ExecutionPath::ReadIndex, Permission::Root),
];

#[rustfmt::skip]
const SIGN: Method =
    row("/cairnpb.Certificates/Sign", Unary, "SignRequest", "SignResponse", "", ExecutionPath::Local, Permission::Root);

/// Returns the RPCs that a member serves to clients: [`ALL`], and then Cairn's own.
pub fn served() -> impl Iterator<Item = &'static Method> {
    ALL.iter().chain([&MIRROR, &CHANGE_LIMIT, &LIST_LIMITS]).chain(&INSIGHT).chain(&HISTORY).chain([&SIGN])
}

/// Returns the method for the path of a call. `None` if it does not exist.
pub fn find(path: &str) -> Option<&'static Method> {
    ALL.iter().find(|m| m.path == path)
}
