// SPDX-License-Identifier: Apache-2.0
//! The JSON gateway over plain requests (`tests/rules/gateway.md`).
//!
//! Owns      the status, the headers and the framing of its responses.
//! Holds     1. the status goes out after the first message, so an early failure has its own status;
//!           2. a large response is translated while the client reads it. If it fails in the middle of a message, the
//!              response breaks off, so the client never takes a part for the whole;
//!           3. each message of a stream is a chunk of its own, because etcd3gw parses each chunk as one value.

use super::{
    JSON,
    local_call::{LocalClient, LocalResponse, internal},
    requests::JsonParser,
    text::{CountedText, body_after},
    text_response,
    upload::RequestBody,
};
use cairn_host::net::transport::{body::ResponseBody, response_memory::FREE_BYTES};
use cairn_json::{
    JsonPrinter,
    routes::{self, GatewayRoute},
};
use cairn_proto::methods::MethodKind;
use futures_util::{StreamExt as _, stream};
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body::Body as _;
use tonic::{Code, Status};

pub(super) async fn serve(caller: &LocalClient, request: Request<RequestBody>) -> Response<ResponseBody> {
    let (head, body) = request.into_parts();
    let status = match routes::find(head.uri.path()) {
        Some(route) if head.method == Method::POST => return call(caller, route, body).await,
        Some(_) => Status::unimplemented("Method Not Allowed"),
        None => Status::not_found("Not Found"),
    };
    body.discard().await;
    failure(&status)
}

async fn call(
    caller: &LocalClient,
    route: &'static GatewayRoute,
    body: RequestBody,
) -> Response<ResponseBody> {
    let reply = match begin(caller, route, body).await {
        Ok(reply) => reply,
        Err(status) => return failure(&status),
    };
    let body = async { JsonResponses::new(route, reply?).into_body().await };
    match body.await {
        Ok(body) if body.is_end_stream() => Response::new(body),
        Ok(body) => {
            let mut response = Response::new(body);
            response.headers_mut().insert(header::CONTENT_TYPE, JSON);
            response
                .headers_mut()
                .insert("grpc-metadata-content-type", HeaderValue::from_static("application/grpc"));
            response
        }
        Err(status) if route.method.kind == MethodKind::Unary => failure(&status),
        Err(status) => failure(&status).map(|_| ResponseBody::plain(error_line(&status))),
    }
}

/// Makes the call, after its first request has arrived. The outer error is about that request.
async fn begin(
    caller: &LocalClient,
    route: &'static GatewayRoute,
    body: RequestBody,
) -> Result<Result<LocalResponse, Status>, Status> {
    let parser = JsonParser::new(caller, route);
    if route.method.kind != MethodKind::BidiStream {
        let request = parser.read_one(body).await;
        return Ok(caller.call(route.rpc(), caller.check_timeout().and(request)?).await);
    }
    let opened = async {
        let mut requests = parser.read_many(body).await?;
        Ok((requests.next().await?, requests))
    };
    let opened: Result<_, Status> = opened.await;
    let (first, requests) = caller.check_timeout().and(opened)?;
    // As in etcd, a later request that cannot be read ends the requests, and watchers continue.
    let rest =
        stream::unfold(requests, |mut requests| async { Some((requests.next().await.ok()??, requests)) });
    Ok(caller.stream(route.rpc(), stream::iter(first).chain(rest)).await)
}

pub(super) fn failure(status: &Status) -> Response<ResponseBody> {
    let mut response =
        text_response(http_status(status), JSON, routes::error(status.code() as u32, status.message()));
    if let (Code::Unauthenticated, Ok(text)) = (status.code(), status.message().parse()) {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, text);
    }
    response
}

pub(super) fn http_status(status: &Status) -> StatusCode {
    StatusCode::from_u16(routes::http_status(status.code() as u32)).expect("the table has valid statuses")
}

pub(super) fn error_line(status: &Status) -> String {
    routes::error_line(status.code() as u32, status.message())
}

/// A response on its way from frames to JSON.
pub(crate) struct JsonResponses {
    reply: LocalResponse,
    printer: JsonPrinter,
    is_stream: bool,
    /// The rest of the lines that were printed together.
    printed: CountedText,
}

impl JsonResponses {
    pub(super) fn new(route: &GatewayRoute, reply: LocalResponse) -> JsonResponses {
        let is_stream = route.method.kind != MethodKind::Unary;
        let printer =
            if is_stream { JsonPrinter::stream(route.response) } else { JsonPrinter::unary(route.response) };
        JsonResponses { reply, printer, is_stream, printed: CountedText::default() }
    }

    /// Returns the next text. In a stream it does not go beyond the end of a line.
    async fn next(&mut self) -> Result<Option<CountedText>, Status> {
        while self.printed.as_bytes().is_empty() {
            let Some(frames) = self.reply.bytes().await? else { return Ok(None) };
            self.printed = self.reply.text(self.printer.push(&frames).map_err(internal)?);
        }
        let printed = self.printed.as_bytes();
        let line_end = if self.is_stream { printed.iter().position(|&byte| byte == b'\n') } else { None };
        let len = line_end.map_or(printed.len(), |at| at + 1);
        Ok(Some(self.printed.split_to(len)))
    }

    /// Returns the next message of a stream. A stream's frames always end with a whole message.
    pub(super) async fn next_line(&mut self) -> Result<Option<CountedText>, Status> {
        match self.next().await? {
            Some(text) if !text.as_bytes().ends_with(b"\n") => Err(internal("an answer was cut off")),
            line => Ok(line),
        }
    }

    async fn into_body(mut self) -> Result<ResponseBody, Status> {
        let Some(first) = self.next().await? else { return Ok(ResponseBody::empty()) };
        if !self.is_stream && self.printer.is_between_messages() && first.as_bytes().len() <= FREE_BYTES {
            self.next().await?;
            return Ok(ResponseBody::plain(first.into_bytes()));
        }
        let when_unread = self.reply.when_unread();
        let rest = stream::unfold(Some(self), |responses| async {
            let mut responses = responses?;
            match responses.next().await.transpose()? {
                Ok(text) => Some((Ok(text), Some(responses))),
                Err(status) if responses.is_stream && responses.printer.is_between_messages() => {
                    Some((Ok(responses.reply.text(error_line(&status))), None))
                }
                Err(status) => Some((Err(status), None)),
            }
        });
        Ok(body_after(first, rest.fuse(), when_unread))
    }
}
