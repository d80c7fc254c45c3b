// SPDX-License-Identifier: Apache-2.0
//! Lets a `tower` service respond on an HTTP/2 connection.
//!
//! Owns      the translation between header blocks and the types of the crate `http`.
//! Holds     1. `:authority` reaches the service as the header `host`, because a URI cannot hold what clients send
//!              there;
//!           2. `grpc-message` leaves with the bytes that grpc-go would send, also from the member's gRPC calls.
//! Never     serves the member's gRPC calls: they need neither a `Request` nor a `Response`.

use crate::net::transport::{body::ResponseBody, reply::ServiceResponse, upload::IncomingBody};
use cairn_http2::{HeaderBlock, RequestHead, hpack::literal};
use futures_util::future::BoxFuture;
use http::{
    HeaderMap, HeaderValue, Request, Response, StatusCode, Version,
    header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, DATE, HOST, TRANSFER_ENCODING, UPGRADE},
};
use http_body::Body as _;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, percent_encode};
use std::{convert::Infallible, time::SystemTime};
use tower::{Service, ServiceExt as _};

/// The bytes of ASCII that gRPC's protocol escapes in `grpc-message`.
const ESCAPED_IN_MESSAGE: &AsciiSet = &CONTROLS.add(b'%');

pub fn adapt<S>(service: S, head: &RequestHead, upload: IncomingBody) -> BoxFuture<'static, ServiceResponse>
where
    S: Service<Request<IncomingBody>, Response = Response<ResponseBody>, Error = Infallible, Future: Send>
        + Send
        + 'static,
{
    let request = request_of(head, upload);
    let omits_body = head.method() == b"HEAD";
    Box::pin(async move {
        let Ok(mut response) = match request {
            Ok(request) => service.oneshot(request).await,
            Err(error) => Ok(bad_request(&error)),
        };
        complete(&mut response);
        response.map(|body| if omits_body { ResponseBody::empty() } else { body }).into()
    })
}

fn request_of(head: &RequestHead, upload: IncomingBody) -> http::Result<Request<IncomingBody>> {
    let request = Request::builder().version(Version::HTTP_2).method(head.method()).uri(head.path());
    // grpc-go takes these two for absent if they are empty. tonic does not.
    let fields = head.fields().filter(|field| !matches!(field, (b"grpc-encoding" | b"grpc-timeout", [])));
    let mut request =
        fields.fold(request, |request, (name, value)| request.header(name, value)).body(upload)?;
    if head.is_grpc_call() {
        // The call may have named other content types before this one.
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    }
    if let Some(authority) = head.authority() {
        request.headers_mut().entry(HOST).or_insert(HeaderValue::from_bytes(authority)?);
    }
    Ok(request)
}

fn bad_request(error: &http::Error) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::plain(format!("{error}\n")));
    *response.status_mut() = StatusCode::BAD_REQUEST;
    response
}

/// Adds the headers that hyper adds on HTTP/1.
fn complete(response: &mut Response<ResponseBody>) {
    if let Some(len @ 1..) = response.body().size_hint().exact() {
        response.headers_mut().entry(CONTENT_LENGTH).or_insert(len.into());
    }
    let date = httpdate::fmt_http_date(SystemTime::now());
    response.headers_mut().entry(DATE).or_insert(date.try_into().expect("a date is plain text"));
}

pub(super) fn head_block(response: &Response<ResponseBody>) -> HeaderBlock {
    let mut block = Vec::new();
    literal(&mut block, b":status", response.status().as_str().as_bytes());
    with_fields(block, response.headers())
}

pub(super) fn trailer_block(trailers: &HeaderMap) -> HeaderBlock {
    with_fields(Vec::new(), trailers)
}

fn with_fields(mut block: Vec<u8>, fields: &HeaderMap) -> HeaderBlock {
    for (name, value) in
        fields.iter().filter(|(name, _)| ![CONNECTION, TRANSFER_ENCODING, UPGRADE].contains(name))
    {
        if name == tonic::Status::GRPC_MESSAGE {
            literal(&mut block, name.as_ref(), escape_less(value.as_bytes()).as_bytes());
        } else {
            literal(&mut block, name.as_ref(), value.as_bytes());
        }
    }
    HeaderBlock::Literal(block)
}

/// Undoes the needless escapes that tonic has put into `grpc-message`. Erlang's client compares the raw header.
fn escape_less(message: &[u8]) -> String {
    let text: Vec<u8> = percent_decode(message).collect();
    let mut escaped = percent_encode(&text, ESCAPED_IN_MESSAGE).to_string();
    // HTTP/2 allows no space at either end of a value.
    if escaped.ends_with(' ') {
        escaped.replace_range(escaped.len() - 1.., "%20");
    }
    if escaped.starts_with(' ') {
        escaped.replace_range(..1, "%20");
    }
    escaped
}
