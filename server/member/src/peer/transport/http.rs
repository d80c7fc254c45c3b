// SPDX-License-Identifier: Apache-2.0
//! Plain HTTP between peers.
//!
//! Owns      one request on a connection of its own, and the form of an answer.
//! Holds     an answer is bounded in size and time.
//! Never     tries again.

use super::dialer::{ConnectError, DialRoute, PeerDialer, PeerSocket};
use super::headers::TO;
use bytes::Bytes;
use cairn_host::net::{one_shot::send_once, transport::body::ResponseBody};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use std::{io, time::Duration};

/// The largest answer that is read. A lease can have many keys.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
const JSON: HeaderValue = HeaderValue::from_static("application/json");
pub(crate) const REQUEST_BYTES_MAX: usize = 64 << 10;

/// An answer.
#[derive(Debug)]
pub struct PeerResponse {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl PeerResponse {
    /// Reads the whole answer.
    ///
    /// # Errors
    /// If the answer is too large, or ends before it is complete.
    pub(super) async fn read(response: Response<Incoming>) -> Result<PeerResponse, ConnectError> {
        let (head, body) = response.into_parts();
        let body =
            Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(io::Error::other)?.to_bytes();
        Ok(PeerResponse { status: head.status, headers: head.headers, body })
    }
}

/// Makes an answer of plain text.
pub fn reply(status: StatusCode, body: impl Into<Bytes>) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::plain(body));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Sends a request to the peer at `url`, and returns the answer.
///
/// # Errors
/// If the peer cannot be reached, or does not answer within `timeout`.
pub async fn request_peer(
    dialer: &PeerDialer,
    url: &str,
    method: Method,
    path: &str,
    headers: &[(&'static str, String)],
    body: Bytes,
    timeout: Duration,
) -> Result<PeerResponse, ConnectError> {
    let mut request = Request::builder().method(method).uri(path);
    for (name, value) in headers {
        request = request.header(*name, value);
    }
    let request = request.body(Full::new(body)).map_err(io::Error::other)?;
    tokio::time::timeout(timeout, send(dialer, url, request)).await.unwrap_or(Err(ConnectError::TimedOut))
}

async fn send(
    dialer: &PeerDialer,
    url: &str,
    request: Request<Full<Bytes>>,
) -> Result<PeerResponse, ConnectError> {
    // An old address may belong to another member by now, which refuses only a request that names its receiver.
    let route = if request.headers().contains_key(TO) { DialRoute::LastGood } else { DialRoute::Lookup };
    let socket = dialer.open(url, route.or_callback(dialer, url), "http/1.1").await?;
    let PeerSocket { stream, authority, tls_failure } = socket;
    let exchange = async { PeerResponse::read(send_once(stream, &authority, request).await?).await };
    exchange.await.map_err(|error| tls_failure.explain(error))
}

pub(crate) fn json_reply(body: impl Into<Bytes>) -> Response<ResponseBody> {
    let mut response = reply(StatusCode::OK, body);
    response.headers_mut().insert(header::CONTENT_TYPE, JSON);
    response
}
