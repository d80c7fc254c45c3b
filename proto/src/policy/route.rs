// SPDX-License-Identifier: Apache-2.0
//! The policy of each route that is no RPC.
//!
//! Owns      [`Route`], whose variants are the rows of the table.
//! Holds     a route reaches keys only through RPCs, whose own policies then apply. By itself it counts against no rate
//!           limit, uses the permissions that its member has applied, and is served by learners too.
//! Never     lists the paths that only members may call.

use super::{Audit, Memory};
use crate::permission::Permission;

/// A kind of listener.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Port {
    Client,
    Metrics,
    Peer,
}

/// How the requests of one route are guarded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct RoutePolicy {
    pub ports: &'static [Port],
    pub permission: Permission,
    /// `None` if the route has no audit line of its own.
    pub audit: Option<Audit>,
    pub memory: Memory,
}

macro_rules! policies {
    ($($(#[$doc:meta])* $route:ident: $path:literal [$($port:ident)*] $permission:ident $memory:ident $audit:expr;)*) => {
        /// A path of plain HTTP, or the protocol of `cairn join`.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[non_exhaustive]
        pub enum Route {
            $($(#[$doc])* $route,)*
        }

        impl Route {
            /// Of two routes that have a path, the earlier one serves it.
            pub const ALL: &[Route] = &[$(Route::$route,)*];

            /// Returns its path, or the beginning of its paths. Empty if it has no fixed one.
            pub const fn path(self) -> &'static str {
                match self {
                    $(Route::$route => $path,)*
                }
            }

            pub const fn policy(self) -> RoutePolicy {
                match self {
                    $(Route::$route => RoutePolicy {
                        ports: &[$(Port::$port,)*],
                        permission: Permission::$permission,
                        audit: $audit,
                        memory: Memory::$memory,
                    },)*
                }
            }
        }
    };
}

policies! {
    // Route          Path                 Ports            Permission   Memory   Audit
    Health:           "/health"            [Client Metrics] None         Charged  None;
    Liveness:         "/livez"             [Client Metrics] None         Charged  None;
    Readiness:        "/readyz"            [Client Metrics] None         Charged  None;
    Metrics:          "/metrics"           [Client Metrics] None         Reserved None;
    Version:          "/version"           [Client Peer]    None         Reserved None;
    Variables:        "/debug/vars"        [Client]         None         Reserved None;
    Members:          "/members"           [Peer]           None         Reserved None;
    DowngradeEnabled: "/downgrade/enabled" [Peer]           None         Reserved None;
    LogLevel:         "/config/local/log"  [Client]         Root         Charged  Some(Audit::Always);
    Console:          "/console"           [Client]         AsInnerCalls Reserved None;
    /// The API as JSON.
    Gateway:          "/v3/"               [Client]         AsInnerCalls Reserved None;
    /// Plain values under `--rest-prefix`.
    Plain:            ""                   [Client]         AsInnerCalls Reserved None;
    /// A protocol of TLS. The caller shows a token of `cairn token`, and is no user.
    Join:             ""                   [Peer]           None         Charged  Some(Audit::Always);
}
