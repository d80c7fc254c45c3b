// SPDX-License-Identifier: Apache-2.0
//! The routes that are no RPCs: their ports, their permissions and their audit lines.
//!
//! Never     tries a join: `tests/shipped/joining.py` does.

use super::audit;
use crate::{auth::Users, http, members::run, web};
use cairn_proto::{
    methods::Permission,
    policy::{Port, Route},
};
use cairn_tests::server::Listener;

const FLAGS: &[&str] = &["--enable-console", "--rest-prefix=/kv", "--listen-metrics-urls=http://127.0.0.1:0"];

/// Returns a request to the route, which asks for the key `k` if the route can.
fn request_to(route: Route) -> Option<(&'static str, &'static str, &'static str)> {
    match route {
        Route::Join => None,
        Route::Gateway => Some(("POST", "/v3/kv/range", r#"{"key":"aw=="}"#)),
        Route::Plain => Some(("GET", "/kv/k", "")),
        Route::Console => Some(("GET", "/console/key?key=k", "")),
        Route::LogLevel => Some(("PUT", route.path(), r#"{"Level":"info"}"#)),
        _ => Some(("GET", route.path(), "")),
    }
}

#[test]
fn each_route_is_served_at_its_ports_and_at_no_other() {
    run(async {
        let daemon = audit::start(FLAGS).await;
        daemon.client().await.kv.put(cairn_tests::request::put("k", "v")).await.expect("put");
        let ports = [
            (Port::Client, Listener::Client),
            (Port::Metrics, Listener::Metrics),
            (Port::Peer, Listener::Peer),
        ];
        for &route in Route::ALL {
            let Some((method, path, _)) = request_to(route) else { continue };
            for (port, listener) in ports {
                let status = http::request(daemon.addresses(listener)[0], method, path, "").await.status;
                assert_eq!(
                    status != 404,
                    route.policy().ports.contains(&port),
                    "{route:?} at {port:?}: {status}"
                );
            }
        }
    });
}

#[test]
fn each_route_refuses_and_records_whom_the_table_says() {
    run(async {
        let daemon = audit::start(&[FLAGS, &["--audit-log-level=none"]].concat()).await;
        daemon.client().await.kv.put(cairn_tests::request::put("k", "v")).await.expect("put");
        let tokens = Users::of(&daemon, &[("norole", &[])]).await.tokens;
        let routes = Route::ALL.iter().filter(|route| route.policy().ports.contains(&Port::Client));
        for &route in routes.clone() {
            let (method, path, body) = request_to(route).expect("a path");
            for user in ["", "norole", "root"] {
                let headers = Vec::from_iter(tokens.get(user).map(|token| ("authorization", token.as_str())));
                let status = web::send(&daemon, &format!("{method} {path}"), &headers, body).await.status;
                let is_allowed = user == "root" || route.policy().permission == Permission::None;
                assert_eq!((200..300).contains(&status), is_allowed, "{route:?} by {user:?}: {status}");
            }
        }
        let lines = audit::lines(&daemon, &tokens["root"]).await;
        for route in routes {
            let own = lines.iter().filter(|line| line["method"] == format!("Route/{route:?}"));
            let results: Vec<String> =
                own.map(|line| format!("{} {}", line["user"], line["result"])).collect();
            let expected = [r#""norole" "PermissionDenied""#, r#""root" "OK""#];
            assert_eq!(
                results,
                if route.policy().audit.is_some() { &expected[..] } else { &[] },
                "{route:?}"
            );
        }
    });
}
