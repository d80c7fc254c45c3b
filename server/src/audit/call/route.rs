// SPDX-License-Identifier: Apache-2.0
//! The audit line of a request that is no RPC.
//!
//! Owns      the name of a route in the field `method`.
//! Holds     a denied caller that is not known gets a line only at the level `all`, as for an RPC.
//! Never     sees a token.

use crate::{
    audit::{AuditLog, timestamp},
    telemetry::metrics::CODES,
};
use cairn_insight::audit::AuditLine;
use cairn_member::AuditLevel;
use cairn_proto::{
    errors,
    policy::{Audit, Route},
};
use std::net::IpAddr;

/// What a request to a route was, and how it ended.
pub(crate) struct RouteRequest<'a> {
    pub route: Route,
    /// `None` without authentication, and empty for a caller that is not known.
    pub user: Option<&'a str>,
    pub address: &'a str,
    pub target: Option<&'a str>,
    /// gRPC's code.
    pub code: u32,
}

impl AuditLog {
    /// Writes the line of a machine that showed a join token.
    pub(crate) fn record_join(&self, address: Option<IpAddr>, is_granted: bool) {
        let address = address.map(|address| address.to_string()).unwrap_or_default();
        let code = if is_granted { 0 } else { errors::PERMISSION_DENIED.code };
        let target = Some("the key of the authority");
        self.record_route(&RouteRequest { route: Route::Join, user: None, address: &address, target, code });
    }

    /// Writes the line of a request, if the policy of its route asks for one.
    pub(crate) fn record_route(&self, request: &RouteRequest<'_>) {
        let Some(rule) = request.route.policy().audit else { return };
        let is_unauthenticated_failure = request.code != 0 && request.user == Some("");
        let is_always_logged = rule == Audit::Always && !is_unauthenticated_failure;
        if !is_always_logged && self.levels().default < AuditLevel::All {
            return;
        }
        self.push(&AuditLine {
            time: timestamp().into(),
            user: request.user.unwrap_or_default().into(),
            address: request.address.into(),
            method: format!("Route/{:?}", request.route).into(),
            target: request.target.map(Into::into),
            result: CODES.get(request.code as usize).copied().unwrap_or("Unknown").into(),
            ..Default::default()
        });
    }
}
