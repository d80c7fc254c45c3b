// SPDX-License-Identifier: Apache-2.0
//! `PUT /config/local/log`: changes the level of this member's log while it runs.
//!
//! Owns      the body of the request, with the names of levels that etcd had for it.
//! Holds     with authentication on, only root may call it, and the log says who did.
//! Never     stores the level: the next start takes `--log-level` again.

use super::{error, gateway::http_status, upload, wrong_method};
use crate::transport::upload::Upload;
use crate::{
    front::{
        Front, Remote,
        grpc::{self, auth},
    },
    log::Level,
    transport::body::Body,
};
use cairn_proto::{errors, methods::Permission};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use tonic::Status;

pub const PATH: &str = "/config/local/log";
const BODY_BYTES_MAX: usize = 1 << 10;
const USAGE: &str = r#"the body must be {"Level":"NAME"}, with debug, info, warn, error, panic or fatal"#;

pub async fn serve(front: &Front, remote: &Remote, request: Request<Upload>) -> Response<Body> {
    let (head, body) = request.into_parts();
    let body = upload::read(body, BODY_BYTES_MAX).await;
    if head.method != Method::PUT {
        return wrong_method("PUT");
    }
    let allowed = check_root(front, remote, &head.headers).await.map_err(Status::from);
    let level = match allowed
        .and(body)
        .and_then(|body| level_in(&body).ok_or_else(|| Status::invalid_argument(USAGE)))
    {
        Ok(level) => level,
        Err(status) => return error(http_status(&status), status.message()),
    };
    // The line must appear even if the old or the new level hides warnings.
    front.log.set_level(level.min(Level::Warn));
    front
        .log
        .warn("changed the log level", &[("to", level.name().into()), ("remote", (*remote.address).into())]);
    front.log.set_level(level);
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

async fn check_root(front: &Front, remote: &Remote, headers: &HeaderMap) -> Result<(), grpc::status::Status> {
    let member =
        front.member().ok_or(errors::STOPPED)?.called_by(auth::caller(headers, remote.user.as_ref()));
    Ok(member.check_method(Permission::Root).await?)
}

fn level_in(body: &[u8]) -> Option<Level> {
    let body: serde_json::Value = serde_json::from_slice(body).ok()?;
    match body.get("Level").or_else(|| body.get("level"))?.as_str()?.to_ascii_lowercase().as_str() {
        "" => None,
        "trace" => Some(Level::Debug),
        "notice" => Some(Level::Info),
        "critical" => Some(Level::Panic),
        name => Level::named(name),
    }
}
