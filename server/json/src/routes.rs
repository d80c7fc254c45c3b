// SPDX-License-Identifier: Apache-2.0
//! The paths of the gateway, and its errors.
//!
//! Owns      the RPC behind each path (`tests/rules/gateway.tsv`), and the HTTP status of each gRPC code.
//! Holds     a route names a row of `cairn_proto::methods`, so JSON and gRPC need the same permissions.

use crate::MessageType;
use cairn_proto::{
    methods::{self, Method},
    policy::Rpc,
};
use std::sync::LazyLock;

pub struct GatewayRoute {
    /// The path after `/v3/`.
    pub path: &'static str,
    pub method: &'static Method,
    pub request: MessageType,
    pub response: MessageType,
}

impl GatewayRoute {
    /// Returns the RPC behind the route.
    ///
    /// # Panics
    /// If `method` is no method of etcd.
    pub fn rpc(&self) -> Rpc {
        Rpc::of_etcd(self.method.path).expect("each route names a method")
    }
}

const PATHS: &[(&str, &str)] = &[
    ("kv/range", "/etcdserverpb.KV/Range"),
    ("kv/put", "/etcdserverpb.KV/Put"),
    ("kv/deleterange", "/etcdserverpb.KV/DeleteRange"),
    ("kv/txn", "/etcdserverpb.KV/Txn"),
    ("kv/compaction", "/etcdserverpb.KV/Compact"),
    ("watch", "/etcdserverpb.Watch/Watch"),
    ("lease/grant", "/etcdserverpb.Lease/LeaseGrant"),
    ("lease/revoke", "/etcdserverpb.Lease/LeaseRevoke"),
    ("kv/lease/revoke", "/etcdserverpb.Lease/LeaseRevoke"),
    ("lease/keepalive", "/etcdserverpb.Lease/LeaseKeepAlive"),
    ("lease/timetolive", "/etcdserverpb.Lease/LeaseTimeToLive"),
    ("kv/lease/timetolive", "/etcdserverpb.Lease/LeaseTimeToLive"),
    ("lease/leases", "/etcdserverpb.Lease/LeaseLeases"),
    ("kv/lease/leases", "/etcdserverpb.Lease/LeaseLeases"),
    ("cluster/member/add", "/etcdserverpb.Cluster/MemberAdd"),
    ("cluster/member/remove", "/etcdserverpb.Cluster/MemberRemove"),
    ("cluster/member/update", "/etcdserverpb.Cluster/MemberUpdate"),
    ("cluster/member/list", "/etcdserverpb.Cluster/MemberList"),
    ("cluster/member/promote", "/etcdserverpb.Cluster/MemberPromote"),
    ("maintenance/alarm", "/etcdserverpb.Maintenance/Alarm"),
    ("maintenance/status", "/etcdserverpb.Maintenance/Status"),
    ("maintenance/defragment", "/etcdserverpb.Maintenance/Defragment"),
    ("maintenance/hash", "/etcdserverpb.Maintenance/Hash"),
    ("maintenance/hashkv", "/etcdserverpb.Maintenance/HashKV"),
    ("maintenance/snapshot", "/etcdserverpb.Maintenance/Snapshot"),
    ("maintenance/transfer-leadership", "/etcdserverpb.Maintenance/MoveLeader"),
    ("maintenance/downgrade", "/etcdserverpb.Maintenance/Downgrade"),
    ("auth/enable", "/etcdserverpb.Auth/AuthEnable"),
    ("auth/disable", "/etcdserverpb.Auth/AuthDisable"),
    ("auth/status", "/etcdserverpb.Auth/AuthStatus"),
    ("auth/authenticate", "/etcdserverpb.Auth/Authenticate"),
    ("auth/user/add", "/etcdserverpb.Auth/UserAdd"),
    ("auth/user/get", "/etcdserverpb.Auth/UserGet"),
    ("auth/user/list", "/etcdserverpb.Auth/UserList"),
    ("auth/user/delete", "/etcdserverpb.Auth/UserDelete"),
    ("auth/user/changepw", "/etcdserverpb.Auth/UserChangePassword"),
    ("auth/user/grant", "/etcdserverpb.Auth/UserGrantRole"),
    ("auth/user/revoke", "/etcdserverpb.Auth/UserRevokeRole"),
    ("auth/role/add", "/etcdserverpb.Auth/RoleAdd"),
    ("auth/role/get", "/etcdserverpb.Auth/RoleGet"),
    ("auth/role/list", "/etcdserverpb.Auth/RoleList"),
    ("auth/role/delete", "/etcdserverpb.Auth/RoleDelete"),
    ("auth/role/grant", "/etcdserverpb.Auth/RoleGrantPermission"),
    ("auth/role/revoke", "/etcdserverpb.Auth/RoleRevokePermission"),
    ("lock/lock", "/v3lockpb.Lock/Lock"),
    ("lock/unlock", "/v3lockpb.Lock/Unlock"),
    ("election/campaign", "/v3electionpb.Election/Campaign"),
    ("election/proclaim", "/v3electionpb.Election/Proclaim"),
    ("election/leader", "/v3electionpb.Election/Leader"),
    ("election/observe", "/v3electionpb.Election/Observe"),
    ("election/resign", "/v3electionpb.Election/Resign"),
];

pub static ALL: LazyLock<Vec<GatewayRoute>> = LazyLock::new(|| {
    let route = |&(path, method): &(&'static str, &str)| {
        let method = methods::find(method)?;
        let (package, _) = method.service().rsplit_once('.')?;
        let request = MessageType::find(package, method.request)?;
        let response = MessageType::find(package, method.response)?;
        Some(GatewayRoute { path, method, request, response })
    };
    PATHS.iter().map(|row| route(row).expect("each row names a method")).collect()
});

/// Returns the rest of a path that belongs to the gateway. `/v3alpha/` does not, as in etcd 3.7.
pub fn below_version(path: &str) -> Option<&str> {
    path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"))
}

pub fn find(path: &str) -> Option<&'static GatewayRoute> {
    let path = below_version(path)?;
    ALL.iter().find(|route| route.path == path)
}

/// Returns the HTTP status for a gRPC code.
pub fn http_status(code: u32) -> u16 {
    const BY_CODE: [u16; 17] =
        [200, 499, 500, 400, 504, 404, 409, 403, 429, 400, 409, 400, 501, 500, 503, 500, 401];
    BY_CODE.get(code as usize).copied().unwrap_or(500)
}

/// Returns the body of a failed call.
pub fn error(code: u32, message: &str) -> String {
    format!("{{\"code\":{code},\"message\":{}}}", serde_json::Value::from(message))
}

/// Returns the last line of a failed stream.
pub fn error_line(code: u32, message: &str) -> String {
    format!("{{\"error\":{}}}\n", error(code, message))
}
