// SPDX-License-Identifier: Apache-2.0
//! Finds the handler for the path of a call.
//!
//! Owns      the handler of each method that takes the direct way: KV, Watch, Lease, Mirror and Limits.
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
    Mirror,
    ChangeLimit,
    ListLimits,
    /// Any method of a tonic service. Its generated server finds the handler.
    Service,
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
        ("cairnpb.Mirror", "Step") => Rpc::Mirror,
        ("cairnpb.Limits", "Change") => Rpc::ChangeLimit,
        ("cairnpb.Limits", "List") => Rpc::ListLimits,
        _ => Rpc::Service,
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
