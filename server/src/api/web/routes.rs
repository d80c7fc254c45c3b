// SPDX-License-Identifier: Apache-2.0
//! Finds the route of a path, and applies its policy.
//!
//! Owns      the paths of each route, and the flags that switch it off.
//! Holds     a listener serves only the routes whose policies name its port.

use super::{console, health, plain};
use crate::{
    api::{
        ApiState, ListenerRole, RemoteClient,
        grpc::{auth, status::RpcStatus},
    },
    audit::RouteRequest,
};
use cairn_host::net::transport::path::cleaned;
use cairn_proto::{
    errors,
    methods::Permission,
    policy::{Port, Route},
};
use http::HeaderMap;
use std::sync::Arc;

/// Returns the route that a listener serves at a path.
pub(super) fn find(api: &ApiState, role: ListenerRole, path: &str) -> Option<Route> {
    let port = match role {
        ListenerRole::Client | ListenerRole::ClientHttp => Port::Client,
        ListenerRole::Metrics => Port::Metrics,
        ListenerRole::Peer => Port::Peer,
        ListenerRole::ClientGrpc => return None,
    };
    let mut served = Route::ALL.iter().copied().filter(|route| route.policy().ports.contains(&port));
    served.find(|route| has_path(api, *route, path))
}

fn has_path(api: &ApiState, route: Route, path: &str) -> bool {
    match route {
        Route::Liveness | Route::Readiness => path.starts_with(route.path()) && health::is_check(path),
        Route::Console => api.options().flags.console && console::is_ours(path),
        Route::Gateway => {
            let is_below = cairn_json::routes::below_version(path).is_some();
            api.options().flags.gateway && is_below && cleaned(path).is_none()
        }
        Route::Plain => plain::key_in(api, path).is_some(),
        Route::Join => false,
        _ => path == route.path(),
    }
}

/// The caller of a route.
pub(super) struct RouteCaller<'a> {
    api: &'a ApiState,
    route: Route,
    pub address: &'a str,
    /// `None` without authentication, and for a route that leaves the check to its calls.
    pub user: Option<Arc<str>>,
}

impl<'a> RouteCaller<'a> {
    /// Checks the permission of the route's policy. A refusal gets its audit line here.
    pub(crate) async fn authorize(
        api: &'a ApiState,
        route: Route,
        remote: &'a RemoteClient,
        headers: &HeaderMap,
    ) -> Result<RouteCaller<'a>, RpcStatus> {
        let mut caller = RouteCaller { api, route, address: &remote.address, user: None };
        let permission = route.policy().permission;
        if matches!(permission, Permission::None | Permission::AsInnerCalls) {
            return Ok(caller);
        }
        let member = api.member().ok_or(errors::STOPPED)?;
        let member = member.called_by(auth::caller(headers, remote.user.as_ref()));
        let checked = member.check_method(permission).await;
        caller.user = member.caller_name();
        if let Err(error) = checked {
            caller.audit(None, error.code);
            return Err(error.into());
        }
        Ok(caller)
    }

    /// Writes the audit line of the request, with gRPC's code for its result.
    pub(super) fn audit(&self, target: Option<&str>, code: u32) {
        let Some(log) = self.api.insight.audit() else { return };
        let user = self.user.as_deref();
        log.record_route(&RouteRequest { route: self.route, user, address: self.address, target, code });
    }
}
