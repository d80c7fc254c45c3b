// SPDX-License-Identifier: Apache-2.0
//! `PUT /config/local/log`: changes this member's log level at runtime.
//!
//! Owns      the body of the request, with the names of levels that etcd had for it.
//! Holds     with authentication on, only root may call it, and the caller is logged.
//! Never     stores the level: the next start takes `--log-level` again.

use super::{error, gateway::http_status, routes::RouteCaller, upload::RequestBody, wrong_method};
use crate::api::ApiState;
use cairn_host::{log::LogLevel, net::transport::body::ResponseBody};
use http::{Method, Request, Response, StatusCode};
use tonic::Status;

const BODY_BYTES_MAX: usize = 1 << 10;
const USAGE: &str = r#"the body must be {"Level":"NAME"}, with debug, info, warn, error, panic or fatal"#;

pub(super) async fn serve(
    api: &ApiState,
    caller: &RouteCaller<'_>,
    request: Request<RequestBody>,
) -> Response<ResponseBody> {
    let (head, body) = request.into_parts();
    let body = body.read(BODY_BYTES_MAX, |len| len).await;
    if head.method != Method::PUT {
        return wrong_method("PUT");
    }
    let parsed =
        body.and_then(|body| parse_level(&body.bytes).ok_or_else(|| Status::invalid_argument(USAGE)));
    let level = match parsed {
        Ok(level) => level,
        Err(status) => {
            caller.audit(None, status.code() as u32);
            return error(http_status(&status), status.message());
        }
    };
    caller.audit(Some(&format!("level {}", level.name())), 0);
    // The line must appear even if the old or the new level hides warnings.
    api.log.set_level(level.min(LogLevel::Warn));
    tracing::warn!(
        to = level.name(),
        remote = caller.address,
        user = caller.user.as_deref(),
        "changed the log level"
    );
    api.log.set_level(level);
    let mut response = Response::new(ResponseBody::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

fn parse_level(body: &[u8]) -> Option<LogLevel> {
    let body: serde_json::Value = serde_json::from_slice(body).ok()?;
    match body.get("Level").or_else(|| body.get("level"))?.as_str()?.to_ascii_lowercase().as_str() {
        "" => None,
        "trace" => Some(LogLevel::Debug),
        "notice" => Some(LogLevel::Info),
        "critical" => Some(LogLevel::Panic),
        name => name.parse().ok(),
    }
}
