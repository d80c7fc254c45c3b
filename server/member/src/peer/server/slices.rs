// SPDX-License-Identifier: Apache-2.0
//! Serves a peer's request for the hash of a slice. Only a caller that names itself as a member gets a response.

use super::callers::CallerKind;
use crate::{
    peer::{
        client::slices::{OUT_OF_STEP, read_progress, read_slice, revision_json, status_json},
        transport::http::{REQUEST_BYTES_MAX, json_reply, reply},
    },
    service::slices::SliceHasher,
    types::{PEER_SLICE_COST, SliceError},
};
use cairn_host::net::transport::{body::ResponseBody, upload::IncomingBody};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use serde_json::{Value, json};

/// Answers with the hash of a slice. Without a slice, answers with the member's status.
pub(super) async fn serve(
    hasher: &SliceHasher,
    caller_kind: CallerKind,
    request: Request<IncomingBody>,
) -> Response<ResponseBody> {
    if caller_kind != CallerKind::Member {
        return reply(StatusCode::FORBIDDEN, "the caller does not name itself\n");
    }
    let Ok(body) = Limited::new(request.into_body(), REQUEST_BYTES_MAX).collect().await else {
        return reply(StatusCode::BAD_REQUEST, "error reading body\n");
    };
    let body: Value = serde_json::from_slice(&body.to_bytes()).unwrap_or_default();
    let progress = read_progress(&body["progress"]);
    let slice = read_slice(&body["slice"]);
    if let Some(progress) = progress {
        hasher.adopt(progress);
    }
    let Some(slice) = slice else {
        if progress.is_none() || !body["slice"].is_null() {
            return reply(StatusCode::BAD_REQUEST, "error unmarshalling request\n");
        }
        return json_reply(status_json(&hasher.status()).to_string());
    };
    if progress.is_some() {
        hasher.note_compared();
    }
    match hasher.hash(slice, PEER_SLICE_COST).await {
        Ok(done) => json_reply(
            json!({ "hash": done.hash, "end": revision_json(done.end), "cost": done.cost }).to_string(),
        ),
        Err(error @ SliceError::OutOfStep) => reply(OUT_OF_STEP, format!("{error}\n")),
        Err(error @ SliceError::Unreadable) => reply(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
    }
}
