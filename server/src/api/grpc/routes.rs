// SPDX-License-Identifier: Apache-2.0
//! Finds the RPC for the path of a call.
//!
//! Holds     every RPC of `cairn_proto::policy` has a route, and no other path has one.

use cairn_proto::{
    methods::{self, Method},
    policy::{Rpc, RpcPolicy},
};
use std::{collections::HashMap, sync::LazyLock};

/// An RPC with its rows of both tables.
pub(super) struct GrpcRoute {
    pub rpc: Rpc,
    pub method: &'static Method,
    pub policy: &'static RpcPolicy,
}

static ROUTES: LazyLock<HashMap<&'static str, GrpcRoute, foldhash::fast::RandomState>> =
    LazyLock::new(|| {
        let route = |&rpc: &Rpc| GrpcRoute { rpc, method: rpc.method(), policy: rpc.policy() };
        Rpc::ALL.iter().map(route).map(|route| (route.method.path, route)).collect()
    });

/// Finds the route of a path.
pub(super) fn find(path: &str) -> Option<&'static GrpcRoute> {
    ROUTES.get(path)
}

/// Returns true if any method belongs to the service.
pub(crate) fn service_exists(service: &str) -> bool {
    methods::served().any(|method| method.service() == service)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_has_a_route() {
        for method in methods::served() {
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
