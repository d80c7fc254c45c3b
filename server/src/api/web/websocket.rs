// SPDX-License-Identifier: Apache-2.0
//! The streams of the JSON gateway over WebSocket. Each response is one message. A client's message may hold several
//! requests, or a part of one.
//!
//! Owns      the handshake, the places where a browser can put a token (S26), and the session.
//! Holds     1. a session runs in its connection's task, so it counts as that connection and ends with the listener;
//!           2. it makes no response while one is unsent, and ends like any HTTP/1 connection that is not read.

use super::{
    frames::{FrameReader, FrameWriter},
    gateway::{JsonResponses, error_line, failure},
    local_call::LocalClient,
    requests::{JsonParser, JsonRequests, PaidRequest, StreamError, request_bytes_max},
    text::CountedText,
    upload::RequestBody,
};
use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use cairn_host::net::transport::{
    body::ResponseBody, connection::ConnectionState, slow_reader::until_abandoned,
};
use cairn_json::routes::{self, GatewayRoute};
use cairn_proto::methods::MethodKind;
use futures_util::{Stream, TryStreamExt as _, stream};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use std::{pin::pin, time::Duration};
use tokio::{
    io::{ReadHalf, WriteHalf},
    sync::mpsc,
    time::timeout,
};
use tonic::Status;
use tungstenite::protocol::frame::coding::{Control, Data, OpCode};

/// RFC 6455 adds this to the client's key.
const KEY_SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// The time for the last messages, and for the client to close its end.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn is_upgrade<B>(request: &Request<B>) -> bool {
    request.method() == Method::GET
        && text_of(request.headers(), header::UPGRADE).eq_ignore_ascii_case("websocket")
}

pub(super) fn accept(
    mut caller: LocalClient,
    connection: &ConnectionState,
    request: Request<RequestBody>,
) -> Response<ResponseBody> {
    let Some(route) = routes::find(request.uri().path()) else {
        return failure(&Status::not_found("Not Found"));
    };
    if route.method.kind == MethodKind::Unary {
        return failure(&Status::invalid_argument(
            "only streams are served over WebSocket: use POST for this path",
        ));
    }
    let headers = request.headers();
    let key = text_of(headers, header::SEC_WEBSOCKET_KEY);
    if key.is_empty() || text_of(headers, header::SEC_WEBSOCKET_VERSION) != "13" {
        return failure(&Status::invalid_argument(
            "a WebSocket needs Sec-WebSocket-Key and Sec-WebSocket-Version: 13",
        ));
    }
    let proof = STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, format!("{key}{KEY_SUFFIX}").as_bytes()));
    let mut response = Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, "websocket")
        .header(header::SEC_WEBSOCKET_ACCEPT, proof);
    if text_of(headers, header::SEC_WEBSOCKET_PROTOCOL).starts_with("Bearer") {
        response = response.header(header::SEC_WEBSOCKET_PROTOCOL, "Bearer");
    }
    if let Some(token) = token_in(headers) {
        caller.set_default_token(token);
    }
    let upgrade = hyper::upgrade::on(request);
    connection.continue_with(Box::pin(async move {
        match upgrade.await {
            Ok(upgraded) => _ = until_abandoned(run(&caller, route, upgraded), caller.account()).await,
            Err(error) => tracing::debug!(%error, "the upgrade to a WebSocket failed"),
        }
    }));
    response.body(ResponseBody::empty()).expect("the headers are text")
}

fn text_of(headers: &HeaderMap, name: HeaderName) -> &str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// A browser cannot set `Authorization` here, so it uses a cookie or the list of protocols. A token that is empty or
/// is not text is still a token, because the certificate must not take its place.
fn token_in(headers: &HeaderMap) -> Option<HeaderValue> {
    let lines = headers.get_all(header::COOKIE);
    let mut cookies = lines.iter().flat_map(|line| line.as_bytes().split(|&byte| byte == b';'));
    let cookie = cookies.find_map(|cookie| cookie.trim_ascii().strip_prefix(b"token="));
    let protocols = headers.get(header::SEC_WEBSOCKET_PROTOCOL).map(HeaderValue::as_bytes);
    let token = cookie.or(protocols.map(|list| list.strip_prefix(b"Bearer,").unwrap_or(list)))?;
    Some(HeaderValue::from_bytes(token.trim_ascii()).expect("it is a part of a header"))
}

type Reader = FrameReader<ReadHalf<TokioIo<Upgraded>>>;
type Writer = FrameWriter<WriteHalf<TokioIo<Upgraded>>>;

/// Runs the call until it or the client ends.
async fn run(caller: &LocalClient, route: &'static GatewayRoute, upgraded: Upgraded) {
    let (input, output) = tokio::io::split(TokioIo::new(upgraded));
    let (ping_sender, pings) = mpsc::channel(1);
    let (request_sender, requests) = mpsc::channel(1);
    // A call with only one request takes a blank message for `{}`, as it takes an empty body.
    let blank: &[u8] = if route.method.kind == MethodKind::BidiStream { b"" } else { b"{}" };
    let mut reader = FrameReader::new(input, ping_sender, request_bytes_max(&caller.api), blank);
    let mut writer = FrameWriter::new(output);
    let received = JsonRequests::new(JsonParser::new(caller, route), &mut reader);
    let ended = tokio::select! {
        ended = receive(received, route.method.kind, request_sender) => ended,
        ended = send(&mut writer, lines(caller, route, requests), pings) => ended,
    };
    // The client may be gone.
    drop(timeout(CLOSE_TIMEOUT, close(reader, writer, ended)).await);
}

/// Passes requests to the call until the client closes.
async fn receive(
    mut requests: JsonRequests<&mut Reader>,
    kind: MethodKind,
    call: mpsc::Sender<PaidRequest>,
) -> Result<(), Status> {
    let mut is_first = true;
    while is_first || kind == MethodKind::BidiStream {
        // A request is read only once the queue has a place for it.
        let Ok(permit) = call.reserve().await else { break };
        match requests.next().await {
            Ok(Some(request)) => permit.send(request),
            Ok(None) => return Ok(()),
            // As in etcd, a later request that cannot be read ends the requests, and watchers continue.
            Err(StreamError::Unreadable(_)) if !is_first => break,
            Err(error) => return Err(error.into()),
        }
        is_first = false;
    }
    drop(call);
    requests.discard().await
}

/// Makes the call, and returns each response as a line.
fn lines(
    caller: &LocalClient,
    route: &'static GatewayRoute,
    mut requests: mpsc::Receiver<PaidRequest>,
) -> impl Stream<Item = Result<CountedText, Status>> {
    let call = async move {
        if route.method.kind == MethodKind::BidiStream {
            return caller
                .stream(route.rpc(), stream::poll_fn(move |context| requests.poll_recv(context)))
                .await;
        }
        caller
            .call(route.rpc(), requests.recv().await.ok_or_else(|| Status::cancelled("context canceled"))?)
            .await
    };
    let lines_of = move |reply| {
        stream::try_unfold(JsonResponses::new(route, reply), |mut responses| async {
            Ok::<_, Status>(responses.next_line().await?.map(|line| (line, responses)))
        })
    };
    stream::once(call).map_ok(lines_of).try_flatten()
}

async fn send(
    writer: &mut Writer,
    lines: impl Stream<Item = Result<CountedText, Status>>,
    mut pings: mpsc::Receiver<Vec<u8>>,
) -> Result<(), Status> {
    let mut lines = pin!(lines);
    loop {
        let (opcode, content) = tokio::select! {
            Some(ping) = pings.recv() => (OpCode::Control(Control::Pong), ping.into()),
            line = lines.try_next() => {
                let Some(line) = line?.map(CountedText::into_bytes) else { return Ok(()) };
                (OpCode::Data(Data::Text), line.slice_ref(line.trim_ascii_end()))
            }
        };
        writer.send(opcode, content).await?;
    }
}

async fn close(mut reader: Reader, mut writer: Writer, ended: Result<(), Status>) -> Result<u64, Status> {
    if let Err(status) = ended {
        writer.send(OpCode::Data(Data::Text), error_line(&status).trim_end().to_owned().into()).await?;
    }
    writer.send(OpCode::Control(Control::Close), Bytes::copy_from_slice(reader.close_code())).await?;
    writer.shutdown().await?;
    Ok(reader.drain().await?)
}
