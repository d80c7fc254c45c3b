// SPDX-License-Identifier: Apache-2.0
//! The JSON gateway over plain requests (`tests/rules/gateway.md`).
//!
//! Owns      the status, the headers and the framing of its answers.
//! Holds     1. the status goes out after the first message, so an early failure has its own status;
//!           2. a large answer is translated while the client reads it. If it fails in the middle of a message, the
//!              response breaks off, so the client never takes a part for the whole;
//!           3. each message of a stream is a chunk of its own, because etcd3gw parses each chunk as one value.
//! Never     knows a field of a message: `cairn-json` does.

use super::{
    JSON, answer,
    inner::{Caller, Reply, body_after, body_of, internal, made_from},
    upload,
};
use crate::transport::upload::Upload;
use crate::{
    config::{Config, MESSAGE_OVERHEAD_BYTES},
    transport::{body::Body, room::FREE_BYTES},
};
use bytes::{Buf as _, Bytes};
use cairn_json::{
    Printer, Values,
    routes::{self, Route},
};
use cairn_proto::methods::Kind;
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use tonic::{Code, Status};

/// Returns the largest request in JSON. Base64 and names make it larger than its message.
pub fn request_bytes_max(config: &Config) -> usize {
    config.max_request_bytes.saturating_add(MESSAGE_OVERHEAD_BYTES).saturating_mul(2)
}

pub async fn serve(caller: &Caller, request: Request<Upload>) -> Response<Body> {
    let (head, body) = request.into_parts();
    let refusal = match routes::find(head.uri.path()) {
        Some(route) if head.method == Method::POST => return call(caller, route, body).await,
        Some(_) => Status::unimplemented("Method Not Allowed"),
        None => Status::not_found("Not Found"),
    };
    upload::pass_over(body).await;
    failure(&refusal)
}

async fn call(caller: &Caller, route: &'static Route, body: Upload) -> Response<Body> {
    let frames = frames(route, body, request_bytes_max(&caller.front.config)).await;
    let frames = match caller.check_timeout().and(frames) {
        Ok(frames) => frames,
        Err(status) => return failure(&status),
    };
    let answered =
        async { Printing::new(route, caller.call(route.method.path, frames).await?).into_body().await };
    match answered.await {
        Ok(body) if body.is_end_stream() => Response::new(body),
        Ok(body) => {
            let mut response = Response::new(body);
            response.headers_mut().insert(header::CONTENT_TYPE, JSON);
            response
                .headers_mut()
                .insert("grpc-metadata-content-type", HeaderValue::from_static("application/grpc"));
            response
        }
        Err(status) if route.method.kind == Kind::Unary => failure(&status),
        Err(status) => failure(&status).map(|_| Body::plain(error_line(&status))),
    }
}

pub fn failure(status: &Status) -> Response<Body> {
    let mut response =
        answer(http_status(status), JSON, routes::error(status.code() as u32, status.message()));
    if let (Code::Unauthenticated, Ok(text)) = (status.code(), status.message().parse()) {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, text);
    }
    response
}

pub fn http_status(status: &Status) -> StatusCode {
    StatusCode::from_u16(routes::http_status(status.code() as u32)).expect("the table has valid statuses")
}

pub fn error_line(status: &Status) -> String {
    routes::error_line(status.code() as u32, status.message())
}

pub fn frame(route: &Route, json: &[u8]) -> Result<Bytes, Status> {
    cairn_json::parse(route.request, json)
        .map(Bytes::from)
        .map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Turns the body into the frames of the call, after its first request has arrived.
async fn frames(route: &'static Route, body: Upload, bytes_max: usize) -> Result<Body, Status> {
    if route.method.kind != Kind::BidiStream {
        return Ok(Body::plain(frame(route, &upload::read(body, bytes_max).await?)?));
    }
    // A client that names the length has all its requests ready. Any other may wait for answers between them.
    let (arrived, later) = match body.size_hint().exact() {
        Some(_) => (upload::read(body, bytes_max).await?, stream::empty().boxed()),
        None => (Bytes::new(), body.into_data_stream().fuse().boxed()),
    };
    let mut requests = Requests { route, values: Values::new(bytes_max), arrived, later };
    let Some(first) = requests.next().await? else { return Ok(Body::empty()) };
    // As in etcd, a later request that cannot be read ends the requests, and watchers continue.
    let rest =
        stream::unfold(requests, |mut requests| async { Some((Ok(requests.next().await.ok()??), requests)) });
    Ok(body_of(stream::iter([Ok(first)]).chain(rest.fuse())))
}

/// The requests in the body of a stream.
struct Requests {
    route: &'static Route,
    values: Values,
    arrived: Bytes,
    later: BoxStream<'static, Result<Bytes, Status>>,
}

impl Requests {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        // A body may hold a million tiny requests. Other connections of this thread get their turns between them.
        tokio::task::coop::consume_budget().await;
        loop {
            let mut rest = &self.arrived[..];
            let value =
                self.values.take(&mut rest).map_err(|error| Status::resource_exhausted(error.to_string()))?;
            self.arrived.advance(self.arrived.len() - rest.len());
            if let Some(json) = value {
                return frame(self.route, &json).map(Some);
            }
            match self.later.next().await {
                Some(bytes) => self.arrived = bytes.map_err(|error| Status::cancelled(error.to_string()))?,
                None => return self.values.rest().map(|json| frame(self.route, &json)).transpose(),
            }
        }
    }
}

/// An answer on its way from frames to JSON.
struct Printing {
    reply: Reply,
    printer: Printer,
    is_stream: bool,
    /// The rest of the lines that were printed together.
    printed: Bytes,
}

impl Printing {
    fn new(route: &Route, reply: Reply) -> Printing {
        let is_stream = route.method.kind != Kind::Unary;
        let printer =
            if is_stream { Printer::stream(route.response) } else { Printer::unary(route.response) };
        Printing { reply, printer, is_stream, printed: Bytes::new() }
    }

    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        while self.printed.is_empty() {
            let Some(frames) = self.reply.bytes().await? else { return Ok(None) };
            let text = self.printer.push(&frames).map_err(internal)?;
            if !text.is_empty() {
                self.printed = made_from(frames, text);
            }
        }
        let line_end = self.is_stream.then(|| self.printed.iter().position(|&byte| byte == b'\n')).flatten();
        Ok(Some(self.printed.split_to(line_end.map_or(self.printed.len(), |at| at + 1))))
    }

    async fn into_body(mut self) -> Result<Body, Status> {
        let Some(first) = self.next().await? else { return Ok(Body::empty()) };
        if !self.is_stream && self.printer.is_between_messages() && first.len() <= FREE_BYTES {
            // The copy frees the frames, for which the end of the call may wait.
            let whole = Vec::from(first);
            self.next().await?;
            return Ok(Body::plain(whole));
        }
        let when_unread = self.reply.when_unread();
        let rest = stream::unfold(Some(self), |printing| async {
            let mut printing = printing?;
            match printing.next().await.transpose()? {
                Ok(text) => Some((Ok(text), Some(printing))),
                Err(status) if printing.is_stream && printing.printer.is_between_messages() => {
                    Some((Ok(error_line(&status).into()), None))
                }
                Err(status) => Some((Err(status), None)),
            }
        });
        Ok(body_after(first, rest.fuse(), when_unread))
    }
}
