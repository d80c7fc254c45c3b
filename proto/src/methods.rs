// SPDX-License-Identifier: Apache-2.0
//! The wire of all RPCs: path, request, response, and how the response is made.
//!
//! Owns      the list that routing and metrics use. A path that is missing here does not exist.
//! Holds     exactly one row for each method of the compiled services (`tests/rules/methods.rs`), equal to the tables
//!           of `tests/rules/wire.md`.
//! Never     decides how a call is guarded: `policy` does.

use crate::policy::Rpc;
use MethodKind::{BidiStream, ServerStream, Unary};

pub use crate::permission::Permission;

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

#[rustfmt::skip]
const fn describe(rpc: Rpc) -> Method {
    let (path, kind, request, response, since, route) = match rpc {
        Rpc::Range => ("/etcdserverpb.KV/Range", Unary, "RangeRequest", "RangeResponse", "3.0", ExecutionPath::ReadIndexOrLocal),
        Rpc::RangeStream => ("/etcdserverpb.KV/RangeStream", ServerStream, "RangeRequest", "RangeStreamResponse", "3.7", ExecutionPath::ReadIndexOrLocal),
        Rpc::Put => ("/etcdserverpb.KV/Put", Unary, "PutRequest", "PutResponse", "3.0", ExecutionPath::Raft),
        Rpc::DeleteRange => ("/etcdserverpb.KV/DeleteRange", Unary, "DeleteRangeRequest", "DeleteRangeResponse", "3.0", ExecutionPath::Raft),
        Rpc::Txn => ("/etcdserverpb.KV/Txn", Unary, "TxnRequest", "TxnResponse", "3.0", ExecutionPath::RaftOrReadIndex),
        Rpc::Compact => ("/etcdserverpb.KV/Compact", Unary, "CompactionRequest", "CompactionResponse", "3.0", ExecutionPath::Raft),
        Rpc::Watch => ("/etcdserverpb.Watch/Watch", BidiStream, "WatchRequest", "WatchResponse", "3.0", ExecutionPath::Local),
        Rpc::LeaseGrant => ("/etcdserverpb.Lease/LeaseGrant", Unary, "LeaseGrantRequest", "LeaseGrantResponse", "3.0", ExecutionPath::Raft),
        Rpc::LeaseRevoke => ("/etcdserverpb.Lease/LeaseRevoke", Unary, "LeaseRevokeRequest", "LeaseRevokeResponse", "3.0", ExecutionPath::Raft),
        Rpc::LeaseKeepAlive => ("/etcdserverpb.Lease/LeaseKeepAlive", BidiStream, "LeaseKeepAliveRequest", "LeaseKeepAliveResponse", "3.0", ExecutionPath::Leader),
        Rpc::LeaseTimeToLive => ("/etcdserverpb.Lease/LeaseTimeToLive", Unary, "LeaseTimeToLiveRequest", "LeaseTimeToLiveResponse", "3.1", ExecutionPath::Leader),
        Rpc::LeaseLeases => ("/etcdserverpb.Lease/LeaseLeases", Unary, "LeaseLeasesRequest", "LeaseLeasesResponse", "3.3", ExecutionPath::Local),
        Rpc::MemberAdd => ("/etcdserverpb.Cluster/MemberAdd", Unary, "MemberAddRequest", "MemberAddResponse", "3.0", ExecutionPath::ConfChange),
        Rpc::MemberRemove => ("/etcdserverpb.Cluster/MemberRemove", Unary, "MemberRemoveRequest", "MemberRemoveResponse", "3.0", ExecutionPath::ConfChange),
        Rpc::MemberUpdate => ("/etcdserverpb.Cluster/MemberUpdate", Unary, "MemberUpdateRequest", "MemberUpdateResponse", "3.0", ExecutionPath::ConfChange),
        Rpc::MemberList => ("/etcdserverpb.Cluster/MemberList", Unary, "MemberListRequest", "MemberListResponse", "3.0", ExecutionPath::LocalOrReadIndex),
        Rpc::MemberPromote => ("/etcdserverpb.Cluster/MemberPromote", Unary, "MemberPromoteRequest", "MemberPromoteResponse", "3.4", ExecutionPath::LeaderThenConfChange),
        Rpc::Alarm => ("/etcdserverpb.Maintenance/Alarm", Unary, "AlarmRequest", "AlarmResponse", "3.0", ExecutionPath::Raft),
        Rpc::Status => ("/etcdserverpb.Maintenance/Status", Unary, "StatusRequest", "StatusResponse", "3.0", ExecutionPath::Local),
        Rpc::Defragment => ("/etcdserverpb.Maintenance/Defragment", Unary, "DefragmentRequest", "DefragmentResponse", "3.0", ExecutionPath::Local),
        Rpc::Hash => ("/etcdserverpb.Maintenance/Hash", Unary, "HashRequest", "HashResponse", "3.0", ExecutionPath::Local),
        Rpc::HashKv => ("/etcdserverpb.Maintenance/HashKV", Unary, "HashKVRequest", "HashKVResponse", "3.3", ExecutionPath::Local),
        Rpc::Snapshot => ("/etcdserverpb.Maintenance/Snapshot", ServerStream, "SnapshotRequest", "SnapshotResponse", "3.3", ExecutionPath::Local),
        Rpc::MoveLeader => ("/etcdserverpb.Maintenance/MoveLeader", Unary, "MoveLeaderRequest", "MoveLeaderResponse", "3.3", ExecutionPath::LeaderOnly),
        Rpc::Downgrade => ("/etcdserverpb.Maintenance/Downgrade", Unary, "DowngradeRequest", "DowngradeResponse", "3.5", ExecutionPath::ReadIndexThenRaft),
        Rpc::AuthEnable => ("/etcdserverpb.Auth/AuthEnable", Unary, "AuthEnableRequest", "AuthEnableResponse", "3.0", ExecutionPath::Raft),
        Rpc::AuthDisable => ("/etcdserverpb.Auth/AuthDisable", Unary, "AuthDisableRequest", "AuthDisableResponse", "3.0", ExecutionPath::Raft),
        Rpc::AuthStatus => ("/etcdserverpb.Auth/AuthStatus", Unary, "AuthStatusRequest", "AuthStatusResponse", "3.5", ExecutionPath::Raft),
        Rpc::Authenticate => ("/etcdserverpb.Auth/Authenticate", Unary, "AuthenticateRequest", "AuthenticateResponse", "3.0", ExecutionPath::ReadIndexThenRaft),
        Rpc::UserAdd => ("/etcdserverpb.Auth/UserAdd", Unary, "AuthUserAddRequest", "AuthUserAddResponse", "3.0", ExecutionPath::Raft),
        Rpc::UserGet => ("/etcdserverpb.Auth/UserGet", Unary, "AuthUserGetRequest", "AuthUserGetResponse", "3.0", ExecutionPath::Raft),
        Rpc::UserList => ("/etcdserverpb.Auth/UserList", Unary, "AuthUserListRequest", "AuthUserListResponse", "3.0", ExecutionPath::Raft),
        Rpc::UserDelete => ("/etcdserverpb.Auth/UserDelete", Unary, "AuthUserDeleteRequest", "AuthUserDeleteResponse", "3.0", ExecutionPath::Raft),
        Rpc::UserChangePassword => ("/etcdserverpb.Auth/UserChangePassword", Unary, "AuthUserChangePasswordRequest", "AuthUserChangePasswordResponse", "3.0", ExecutionPath::Raft),
        Rpc::UserGrantRole => ("/etcdserverpb.Auth/UserGrantRole", Unary, "AuthUserGrantRoleRequest", "AuthUserGrantRoleResponse", "3.0", ExecutionPath::Raft),
        Rpc::UserRevokeRole => ("/etcdserverpb.Auth/UserRevokeRole", Unary, "AuthUserRevokeRoleRequest", "AuthUserRevokeRoleResponse", "3.0", ExecutionPath::Raft),
        Rpc::RoleAdd => ("/etcdserverpb.Auth/RoleAdd", Unary, "AuthRoleAddRequest", "AuthRoleAddResponse", "3.0", ExecutionPath::Raft),
        Rpc::RoleGet => ("/etcdserverpb.Auth/RoleGet", Unary, "AuthRoleGetRequest", "AuthRoleGetResponse", "3.0", ExecutionPath::Raft),
        Rpc::RoleList => ("/etcdserverpb.Auth/RoleList", Unary, "AuthRoleListRequest", "AuthRoleListResponse", "3.0", ExecutionPath::Raft),
        Rpc::RoleDelete => ("/etcdserverpb.Auth/RoleDelete", Unary, "AuthRoleDeleteRequest", "AuthRoleDeleteResponse", "3.0", ExecutionPath::Raft),
        Rpc::RoleGrantPermission => ("/etcdserverpb.Auth/RoleGrantPermission", Unary, "AuthRoleGrantPermissionRequest", "AuthRoleGrantPermissionResponse", "3.0", ExecutionPath::Raft),
        Rpc::RoleRevokePermission => ("/etcdserverpb.Auth/RoleRevokePermission", Unary, "AuthRoleRevokePermissionRequest", "AuthRoleRevokePermissionResponse", "3.0", ExecutionPath::Raft),
        Rpc::Lock => ("/v3lockpb.Lock/Lock", Unary, "LockRequest", "LockResponse", "", ExecutionPath::Composed),
        Rpc::Unlock => ("/v3lockpb.Lock/Unlock", Unary, "UnlockRequest", "UnlockResponse", "", ExecutionPath::Raft),
        Rpc::Campaign => ("/v3electionpb.Election/Campaign", Unary, "CampaignRequest", "CampaignResponse", "", ExecutionPath::Composed),
        Rpc::Proclaim => ("/v3electionpb.Election/Proclaim", Unary, "ProclaimRequest", "ProclaimResponse", "", ExecutionPath::Raft),
        Rpc::Leader => ("/v3electionpb.Election/Leader", Unary, "LeaderRequest", "LeaderResponse", "", ExecutionPath::ReadIndex),
        Rpc::Observe => ("/v3electionpb.Election/Observe", ServerStream, "LeaderRequest", "LeaderResponse", "", ExecutionPath::Composed),
        Rpc::Resign => ("/v3electionpb.Election/Resign", Unary, "ResignRequest", "ResignResponse", "", ExecutionPath::Raft),
        Rpc::HealthCheck => ("/grpc.health.v1.Health/Check", Unary, "HealthCheckRequest", "HealthCheckResponse", "", ExecutionPath::Local),
        Rpc::HealthList => ("/grpc.health.v1.Health/List", Unary, "HealthListRequest", "HealthListResponse", "", ExecutionPath::Local),
        Rpc::HealthWatch => ("/grpc.health.v1.Health/Watch", ServerStream, "HealthCheckRequest", "HealthCheckResponse", "", ExecutionPath::Local),
        // `cairn_core::mirror` defines these messages.
        Rpc::MirrorStep => ("/cairnpb.Mirror/Step", Unary, "StepRequest", "Standing", "", ExecutionPath::Raft),
        // `cairn_core::limits` defines these.
        Rpc::ChangeLimit => ("/cairnpb.Limits/Change", Unary, "ChangeRequest", "LimitList", "", ExecutionPath::Raft),
        Rpc::ListLimits => ("/cairnpb.Limits/List", Unary, "ListRequest", "LimitList", "", ExecutionPath::ReadIndex),
        // `cairn-insight` defines the rest.
        Rpc::Facts => ("/cairnpb.Insight/Facts", Unary, "FactsRequest", "ClusterFacts", "", ExecutionPath::Local),
        Rpc::Usage => ("/cairnpb.Insight/Usage", ServerStream, "UsageRequest", "UsageResponse", "", ExecutionPath::Local),
        Rpc::Revisions => ("/cairnpb.Insight/Revisions", Unary, "RevisionsRequest", "RevisionsResponse", "", ExecutionPath::Local),
        Rpc::SearchAudit => ("/cairnpb.Insight/SearchAudit", Unary, "AuditQuery", "AuditResults", "", ExecutionPath::Local),
        Rpc::Times => ("/cairnpb.History/Times", Unary, "TimesRequest", "TimesResponse", "", ExecutionPath::ReadIndex),
        Rpc::Changes => ("/cairnpb.History/Changes", Unary, "ChangesRequest", "ChangesResponse", "", ExecutionPath::ReadIndex),
        Rpc::Base => ("/cairnpb.History/Base", ServerStream, "BaseRequest", "BaseResponse", "", ExecutionPath::ReadIndex),
        Rpc::Sign => ("/cairnpb.Certificates/Sign", Unary, "SignRequest", "SignResponse", "", ExecutionPath::Raft),
        Rpc::ListCertificates => ("/cairnpb.Certificates/ListCertificates", Unary, "CertificateListRequest", "CertificateList", "", ExecutionPath::ReadIndex),
        Rpc::Revoke => ("/cairnpb.Certificates/Revoke", Unary, "RevokeRequest", "CertificateList", "", ExecutionPath::Raft),
        Rpc::Rotate => ("/cairnpb.Certificates/Rotate", Unary, "RotateRequest", "AuthorityFacts", "", ExecutionPath::Raft),
        Rpc::ChangeSettings => ("/cairnpb.Settings/ChangeSettings", Unary, "SettingsRequest", "SettingsResponse", "", ExecutionPath::Raft),
        Rpc::Erase => ("/cairnpb.History/Erase", Unary, "EraseRequest", "EraseResponse", "", ExecutionPath::ReadIndex),
    };
    Method { path, kind, request, response, since, route, permission: rpc.policy().permission }
}

/// In the order of [`Rpc::ALL`].
const SERVED: &[Method; Rpc::ALL.len()] = &{
    let mut methods = [describe(Rpc::Range); Rpc::ALL.len()];
    let mut index = 0;
    while index < methods.len() {
        methods[index] = describe(Rpc::ALL[index]);
        index += 1;
    }
    methods
};

/// etcd's RPCs, in the order of the rules.
pub const ALL: &[Method] = SERVED.split_at(Rpc::MirrorStep.index()).0;

/// The RPC by which `cairnctl migrate live` feeds a cluster. etcd does not have it.
pub const MIRROR: Method = describe(Rpc::MirrorStep);

/// The RPC that sets or removes a limit. etcd does not have it.
pub const CHANGE_LIMIT: Method = describe(Rpc::ChangeLimit);

/// The RPC that lists the limits with their usage. etcd does not have it.
pub const LIST_LIMITS: Method = describe(Rpc::ListLimits);

impl Rpc {
    /// Returns the RPC with this path, if a member serves one.
    pub fn from_path(path: &str) -> Option<Rpc> {
        Rpc::ALL.iter().copied().find(|rpc| rpc.method().path == path)
    }

    /// Does the same for the RPCs that etcd has too.
    pub fn of_etcd(path: &str) -> Option<Rpc> {
        Rpc::from_path(path).filter(|rpc| rpc.index() < ALL.len())
    }

    /// Returns its place in [`Rpc::ALL`] and in [`served`].
    pub const fn index(self) -> usize {
        self as usize
    }

    pub const fn method(self) -> &'static Method {
        &SERVED[self.index()]
    }
}

/// Returns the RPCs that a member serves to clients: [`ALL`], and then Cairn's own.
pub fn served() -> impl Iterator<Item = &'static Method> {
    SERVED.iter()
}

/// Returns the method of etcd with this path. `None` if it does not exist.
pub fn find(path: &str) -> Option<&'static Method> {
    ALL.iter().find(|m| m.path == path)
}
