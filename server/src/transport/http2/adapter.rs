// SPDX-License-Identifier: Apache-2.0
//! Lets a `tower` service answer on an HTTP/2 connection.
//!
//! Owns      the translation between header blocks and the types of the crate `http`.
//! Holds     `:authority` reaches the service as the header `host`, because a URI cannot hold what clients send there.
//! Never     serves the member's gRPC calls: they need neither a `Request` nor a `Response`.

use crate::transport::{body::Body, reply::Reply, upload::Upload};
use cairn_http2::{Block, Head, hpack::literal};
use futures_util::future::BoxFuture;
use http::{
    HeaderMap, HeaderValue, Request, Response, StatusCode, Version,
    header::{CONNECTION, CONTENT_LENGTH, DATE, HOST, TRANSFER_ENCODING, UPGRADE},
};
use http_body::Body as _;
use std::{convert::Infallible, time::SystemTime};
use tower::{Service, ServiceExt as _};

pub fn adapt<S>(service: S, head: &Head, upload: Upload) -> BoxFuture<'static, Reply>
where
    S: Service<Request<Upload>, Response = Response<Body>, Error = Infallible, Future: Send> + Send + 'static,
{
    let (request, omits_body) = (request_of(head, upload), head.method() == b"HEAD");
    Box::pin(async move {
        let Ok(mut response) = match request {
            Ok(request) => service.oneshot(request).await,
            Err(error) => Ok(bad_request(&error)),
        };
        complete(&mut response);
        response.map(|body| if omits_body { Body::empty() } else { body }).into()
    })
}

fn request_of(head: &Head, upload: Upload) -> http::Result<Request<Upload>> {
    let request = Request::builder().version(Version::HTTP_2).method(head.method()).uri(head.path());
    let mut request =
        head.fields().fold(request, |request, (name, value)| request.header(name, value)).body(upload)?;
    if let Some(authority) = head.authority() {
        request.headers_mut().entry(HOST).or_insert(HeaderValue::from_bytes(authority)?);
    }
    Ok(request)
}

fn bad_request(error: &http::Error) -> Response<Body> {
    let mut response = Response::new(Body::plain(format!("{error}\n")));
    *response.status_mut() = StatusCode::BAD_REQUEST;
    response
}

/// Adds the headers that hyper adds on HTTP/1.
fn complete(response: &mut Response<Body>) {
    if let Some(len @ 1..) = response.body().size_hint().exact() {
        response.headers_mut().entry(CONTENT_LENGTH).or_insert(len.into());
    }
    let date = httpdate::fmt_http_date(SystemTime::now());
    response.headers_mut().entry(DATE).or_insert(date.try_into().expect("a date is plain text"));
}

pub(super) fn head_block(response: &Response<Body>) -> Block {
    let mut block = Vec::new();
    literal(&mut block, b":status", response.status().as_str().as_bytes());
    with_fields(block, response.headers())
}

pub(super) fn trailer_block(trailers: &HeaderMap) -> Block {
    with_fields(Vec::new(), trailers)
}

fn with_fields(mut block: Vec<u8>, fields: &HeaderMap) -> Block {
    for (name, value) in
        fields.iter().filter(|(name, _)| ![CONNECTION, TRANSFER_ENCODING, UPGRADE].contains(name))
    {
        literal(&mut block, name.as_ref(), value.as_bytes());
    }
    Block::Literal(block)
}
