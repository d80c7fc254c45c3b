// SPDX-License-Identifier: Apache-2.0
//! Sends one HTTP/1.1 request over a connection of its own.

use bytes::Bytes;
use http::{HeaderValue, Request, Response, header::HOST};
use http_body_util::Full;
use hyper::{body::Incoming, client::conn::http1};
use hyper_util::rt::TokioIo;
use std::io;
use tokio::io::{AsyncRead, AsyncWrite};

/// Sends `request` to the server at `authority`, to which `stream` leads. The connection closes once the response's
/// body has been read or dropped. The caller limits the time, and the size of the body.
///
/// # Errors
/// If `authority` is no value for a header, or the connection fails before the head of the response has arrived.
pub async fn send_once(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    authority: &str,
    mut request: Request<Full<Bytes>>,
) -> io::Result<Response<Incoming>> {
    let host = HeaderValue::try_from(authority).map_err(io::Error::other)?;
    request.headers_mut().insert(HOST, host);
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    // The request gets the connection's error as its own.
    tokio::spawn(connection);
    sender.send_request(request).await.map_err(io::Error::other)
}
