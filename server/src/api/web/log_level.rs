// SPDX-License-Identifier: Apache-2.0
//! `PUT /config/local/log`: changes the level of this member's log while it runs.
//!
//! Owns      the body of the request, with the names of levels that etcd had for it.
//! Holds     with authentication on, only root may call it, and the log says who did.
//! Never     stores the level: the next start takes `--log-level` again.

use super::{error, gateway::http_status, upload::RequestBody, wrong_method};
use crate::{
    api::{
        ApiState, RemoteClient,
        grpc::{self, auth},
    },
    log::LogLevel,
    net::transport::body::ResponseBody,
};
use cairn_proto::{errors, methods::Permission};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use std::sync::Arc;
use tonic::Status;

pub const PATH: &str = "/config/local/log";
const BODY_BYTES_MAX: usize = 1 << 10;
const USAGE: &str = r#"the body must be {"Level":"NAME"}, with debug, info, warn, error, panic or fatal"#;

pub async fn serve(
    api: &ApiState,
    remote: &RemoteClient,
    request: Request<RequestBody>,
) -> Response<ResponseBody> {
    let (head, body) = request.into_parts();
    let body = body.read(BODY_BYTES_MAX, |len| len).await;
    if head.method != Method::PUT {
        return wrong_method("PUT");
    }
    let allowed = check_root(api, remote, &head.headers).await.map_err(Status::from);
    let change = allowed.and_then(|user| {
        Ok((user, parse_level(&body?.bytes).ok_or_else(|| Status::invalid_argument(USAGE))?))
    });
    let (user, level) = match change {
        Ok(change) => change,
        Err(status) => return error(http_status(&status), status.message()),
    };
    // The line must appear even if the old or the new level hides warnings.
    api.log.set_level(level.min(LogLevel::Warn));
    tracing::warn!(
        to = level.name(),
        remote = &*remote.address,
        user = user.as_deref(),
        "changed the log level"
    );
    api.log.set_level(level);
    let mut response = Response::new(ResponseBody::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

/// Returns the name of the caller, if it has one.
async fn check_root(
    api: &ApiState,
    remote: &RemoteClient,
    headers: &HeaderMap,
) -> Result<Option<Arc<str>>, grpc::status::RpcStatus> {
    let member = api.member().ok_or(errors::STOPPED)?.called_by(auth::caller(headers, remote.user.as_ref()));
    member.check_method(Permission::Root).await?;
    Ok(member.caller_name())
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
