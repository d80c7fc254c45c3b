// SPDX-License-Identifier: Apache-2.0
//! Finds the handler for the path of a call.
//!
//! Owns      the handler of each method.
//! Holds     every method of `cairn_proto::methods` has a route, and no other path has one.
//! Never     decodes a request.

use cairn_proto::methods::{self, Method};
use std::{collections::HashMap, sync::LazyLock};

/// The handler of a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rpc {
    Range,
    RangeStream,
    Put,
    DeleteRange,
    Txn,
    Compact,
    Watch,
    LeaseGrant,
    LeaseRevoke,
    LeaseKeepAlive,
    LeaseTimeToLive,
    LeaseLeases,
    MemberAdd,
    MemberRemove,
    MemberUpdate,
    MemberPromote,
    MemberList,
    Alarm,
    Status,
    Defragment,
    Snapshot,
    MoveLeader,
    Downgrade,
    Hash,
    HashKv,
    Mirror,
    ChangeLimit,
    ListLimits,
    Auth(AuthRpc),
    Lock,
    Unlock,
    Campaign,
    Proclaim,
    Leader,
    Observe,
    Resign,
    HealthCheck,
    HealthList,
    HealthWatch,
}

/// The handler of a call to the Auth service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AuthRpc {
    Enable,
    Disable,
    Status,
    Authenticate,
    UserAdd,
    UserGet,
    UserList,
    UserDelete,
    UserChangePassword,
    UserGrantRole,
    UserRevokeRole,
    RoleAdd,
    RoleGet,
    RoleList,
    RoleDelete,
    RoleGrantPermission,
    RoleRevokePermission,
}

impl AuthRpc {
    fn of(name: &str) -> Option<AuthRpc> {
        Some(match name {
            "AuthEnable" => AuthRpc::Enable,
            "AuthDisable" => AuthRpc::Disable,
            "AuthStatus" => AuthRpc::Status,
            "Authenticate" => AuthRpc::Authenticate,
            "UserAdd" => AuthRpc::UserAdd,
            "UserGet" => AuthRpc::UserGet,
            "UserList" => AuthRpc::UserList,
            "UserDelete" => AuthRpc::UserDelete,
            "UserChangePassword" => AuthRpc::UserChangePassword,
            "UserGrantRole" => AuthRpc::UserGrantRole,
            "UserRevokeRole" => AuthRpc::UserRevokeRole,
            "RoleAdd" => AuthRpc::RoleAdd,
            "RoleGet" => AuthRpc::RoleGet,
            "RoleList" => AuthRpc::RoleList,
            "RoleDelete" => AuthRpc::RoleDelete,
            "RoleGrantPermission" => AuthRpc::RoleGrantPermission,
            "RoleRevokePermission" => AuthRpc::RoleRevokePermission,
            _ => return None,
        })
    }
}

/// A method and its handler.
pub struct GrpcRoute {
    /// The method, as an index into `methods::served`.
    pub index: usize,
    pub method: &'static Method,
    pub rpc: Rpc,
}

static ROUTES: LazyLock<HashMap<&'static str, GrpcRoute>> = LazyLock::new(|| {
    let route = |(index, method): (usize, &'static Method)| {
        (method.path, GrpcRoute { index, method, rpc: rpc(method) })
    };
    methods::served().enumerate().map(route).collect()
});

/// Finds the route of a path.
pub fn find(path: &str) -> Option<&'static GrpcRoute> {
    ROUTES.get(path)
}

/// Returns true if any method belongs to the service.
pub fn service_exists(service: &str) -> bool {
    methods::served().any(|method| method.service() == service)
}

fn rpc(method: &Method) -> Rpc {
    match (method.service(), method.name()) {
        ("etcdserverpb.KV", "Range") => Rpc::Range,
        ("etcdserverpb.KV", "RangeStream") => Rpc::RangeStream,
        ("etcdserverpb.KV", "Put") => Rpc::Put,
        ("etcdserverpb.KV", "DeleteRange") => Rpc::DeleteRange,
        ("etcdserverpb.KV", "Txn") => Rpc::Txn,
        ("etcdserverpb.KV", "Compact") => Rpc::Compact,
        ("etcdserverpb.Watch", "Watch") => Rpc::Watch,
        ("etcdserverpb.Lease", "LeaseGrant") => Rpc::LeaseGrant,
        ("etcdserverpb.Lease", "LeaseRevoke") => Rpc::LeaseRevoke,
        ("etcdserverpb.Lease", "LeaseKeepAlive") => Rpc::LeaseKeepAlive,
        ("etcdserverpb.Lease", "LeaseTimeToLive") => Rpc::LeaseTimeToLive,
        ("etcdserverpb.Lease", "LeaseLeases") => Rpc::LeaseLeases,
        ("etcdserverpb.Cluster", "MemberList") => Rpc::MemberList,
        ("etcdserverpb.Cluster", "MemberAdd") => Rpc::MemberAdd,
        ("etcdserverpb.Cluster", "MemberRemove") => Rpc::MemberRemove,
        ("etcdserverpb.Cluster", "MemberUpdate") => Rpc::MemberUpdate,
        ("etcdserverpb.Cluster", "MemberPromote") => Rpc::MemberPromote,
        ("etcdserverpb.Maintenance", "Alarm") => Rpc::Alarm,
        ("etcdserverpb.Maintenance", "Status") => Rpc::Status,
        ("etcdserverpb.Maintenance", "Defragment") => Rpc::Defragment,
        ("etcdserverpb.Maintenance", "Hash") => Rpc::Hash,
        ("etcdserverpb.Maintenance", "HashKV") => Rpc::HashKv,
        ("etcdserverpb.Maintenance", "Snapshot") => Rpc::Snapshot,
        ("etcdserverpb.Maintenance", "MoveLeader") => Rpc::MoveLeader,
        ("etcdserverpb.Maintenance", "Downgrade") => Rpc::Downgrade,
        ("etcdserverpb.Auth", name) => Rpc::Auth(AuthRpc::of(name).expect("every method has a handler")),
        ("cairnpb.Mirror", "Step") => Rpc::Mirror,
        ("cairnpb.Limits", "Change") => Rpc::ChangeLimit,
        ("cairnpb.Limits", "List") => Rpc::ListLimits,
        ("v3lockpb.Lock", "Lock") => Rpc::Lock,
        ("v3lockpb.Lock", "Unlock") => Rpc::Unlock,
        ("v3electionpb.Election", "Campaign") => Rpc::Campaign,
        ("v3electionpb.Election", "Proclaim") => Rpc::Proclaim,
        ("v3electionpb.Election", "Leader") => Rpc::Leader,
        ("v3electionpb.Election", "Observe") => Rpc::Observe,
        ("v3electionpb.Election", "Resign") => Rpc::Resign,
        ("grpc.health.v1.Health", "Check") => Rpc::HealthCheck,
        ("grpc.health.v1.Health", "List") => Rpc::HealthList,
        ("grpc.health.v1.Health", "Watch") => Rpc::HealthWatch,
        (service, name) => unreachable!("{service}/{name} is in the table of methods and has no route"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_has_a_route() {
        for method in methods::ALL {
            let route = find(method.path).expect("a route");
            assert_eq!(route.method, method);
        }
        for path in [
            "/etcdserverpb.KV/range",
            "//etcdserverpb.KV/Range",
            "/etcdserverpb.KV%2fRange",
            "/etcdserverpb.KV/",
        ] {
            assert!(find(path).is_none(), "{path}");
        }
    }
}
