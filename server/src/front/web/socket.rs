// SPDX-License-Identifier: Apache-2.0
//! The streams of the JSON gateway over WebSocket. Each answer is one message. A client's message may hold several
//! requests, or a part of one.
//!
//! Owns      the handshake, the places where a browser can put a token (S26), and the session.
//! Holds     1. a session runs in its connection's task, so it counts as that connection and ends with the listener;
//!           2. it reads no request while one waits, and makes no answer while one is unsent.
//! Never     parses a frame of WebSocket: `tungstenite` does, between two buffers.

use super::{
    gateway::{error_line, failure, frame, request_bytes_max},
    inner::{Caller, body_of, internal},
};
use crate::transport::upload::Upload;
use crate::transport::{body::Body, connection::Connection};
use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::{Buf as _, Bytes};
use cairn_json::{
    Printer, Values,
    routes::{self, Route},
};
use cairn_proto::methods::Kind;
use futures_util::{TryStreamExt as _, stream};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use std::{collections::VecDeque, io, pin::pin, time::Duration};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::mpsc,
    time::timeout,
};
use tonic::Status;
use tungstenite::{
    Message, WebSocket,
    protocol::{Role, WebSocketConfig},
};

/// RFC 6455 adds this to the client's key.
const KEY_SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
const READ_BYTES: usize = 4 << 10;
/// The time for the last messages, and for the client to close its end.
const FAREWELL: Duration = Duration::from_secs(2);

pub fn is_asked<B>(request: &Request<B>) -> bool {
    request.method() == Method::GET
        && text_of(request.headers(), header::UPGRADE).eq_ignore_ascii_case("websocket")
}

pub fn accept(mut caller: Caller, connection: &Connection, request: Request<Upload>) -> Response<Body> {
    let Some(route) = routes::find(request.uri().path()) else {
        return failure(&Status::not_found("Not Found"));
    };
    if route.method.kind == Kind::Unary {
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
        caller.metadata.entry(header::AUTHORIZATION).or_insert(token);
    }
    let upgrade = hyper::upgrade::on(request);
    connection.continue_with(Box::pin(async move {
        if let Ok(upgraded) = upgrade.await {
            let mut session = Session::new(upgraded, request_bytes_max(&caller.front.config));
            let ended = session.talk(&caller, route).await;
            // The client may be gone.
            drop(timeout(FAREWELL, session.close(ended)).await);
        }
    }));
    response.body(Body::empty()).expect("the headers are text")
}

fn text_of(headers: &HeaderMap, name: HeaderName) -> &str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// A browser cannot set `Authorization` here, so it uses a cookie or the list of protocols.
fn token_in(headers: &HeaderMap) -> Option<HeaderValue> {
    let cookie =
        text_of(headers, header::COOKIE).split(';').find_map(|cookie| cookie.trim().strip_prefix("token="));
    let protocols = text_of(headers, header::SEC_WEBSOCKET_PROTOCOL);
    let token = cookie.unwrap_or_else(|| protocols.strip_prefix("Bearer,").unwrap_or(protocols).trim());
    token.parse().ok().filter(|_| !token.is_empty())
}

struct Session {
    io: TokioIo<Upgraded>,
    socket: WebSocket<Buffers>,
}

impl Session {
    fn new(upgraded: Upgraded, bytes_max: usize) -> Session {
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BYTES)
            .max_message_size(Some(bytes_max))
            .max_frame_size(Some(bytes_max));
        Session {
            io: TokioIo::new(upgraded),
            socket: WebSocket::from_raw_socket(Buffers::default(), Role::Server, Some(config)),
        }
    }

    /// Runs the call until it or the client ends.
    async fn talk(&mut self, caller: &Caller, route: &'static Route) -> Result<(), Status> {
        let (sender, mut queue) = mpsc::channel(1);
        let mut requests = Requests::new(route, request_bytes_max(&caller.front.config), sender);
        let call =
            caller.call(route.method.path, body_of(stream::poll_fn(move |context| queue.poll_recv(context))));
        let answers = stream::once(call).map_ok(|reply| {
            stream::try_unfold(reply, |mut reply| async {
                Ok::<_, Status>(reply.bytes().await?.map(|bytes| (bytes, reply)))
            })
        });
        let mut answers = pin!(answers.try_flatten());
        let (mut printer, mut lines, mut waiting) = (Printer::stream(route.response), String::new(), None);
        loop {
            if waiting.is_none() {
                waiting = requests.take()?;
            }
            tokio::select! {
                message = self.receive(), if waiting.is_none() => match message? {
                    Message::Close(_) => return Ok(()),
                    data @ (Message::Text(_) | Message::Binary(_)) => requests.push(data.into_data()),
                    _ => {}
                },
                place = requests.reserve(), if waiting.is_some() => {
                    if let (Some(place), Some(request)) = (place, waiting.take()) {
                        place.send(Ok(request));
                    }
                }
                frames = answers.try_next() => {
                    let Some(frames) = frames? else { return Ok(()) };
                    lines += &printer.push(&frames).map_err(internal)?;
                    let unfinished = lines.split_off(lines.rfind('\n').map_or(0, |end| end + 1));
                    for line in std::mem::replace(&mut lines, unfinished).lines() {
                        self.socket.write(Message::text(line)).map_err(internal)?;
                    }
                }
            }
            self.socket.flush().map_err(internal)?;
            self.send().await?;
        }
    }

    /// Returns the next message. The future may be dropped without losing one.
    async fn receive(&mut self) -> Result<Message, Status> {
        loop {
            match self.socket.read() {
                Err(tungstenite::Error::Io(error)) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return read.map_err(|error| Status::invalid_argument(error.to_string())),
            }
            let mut bytes = [0; READ_BYTES];
            match self.io.read(&mut bytes).await? {
                0 => return Ok(Message::Close(None)),
                len => self.socket.get_mut().incoming.extend(&bytes[..len]),
            }
        }
    }

    async fn send(&mut self) -> io::Result<()> {
        self.io.write_all(&std::mem::take(&mut self.socket.get_mut().outgoing)).await?;
        self.io.flush().await
    }

    async fn close(&mut self, ended: Result<(), Status>) -> io::Result<u64> {
        // Both calls fail if the client has closed first. The answer to that is in the buffer all the same.
        if let Err(status) = ended {
            self.socket.write(Message::text(error_line(&status).trim_end())).ok();
        }
        self.socket.close(None).ok();
        self.send().await?;
        self.io.shutdown().await?;
        tokio::io::copy(&mut self.io, &mut tokio::io::sink()).await
    }
}

/// Finds the requests in the client's messages, and owns the queue to the call.
struct Requests {
    route: &'static Route,
    values: Values,
    /// The rest of the last message.
    unread: Bytes,
    is_first: bool,
    /// `None` after a request that could not be read.
    sender: Option<mpsc::Sender<Result<Bytes, Status>>>,
}

impl Requests {
    fn new(route: &'static Route, bytes_max: usize, sender: mpsc::Sender<Result<Bytes, Status>>) -> Requests {
        let values = Values::new(bytes_max);
        Requests { route, values, unread: Bytes::new(), is_first: true, sender: Some(sender) }
    }

    /// Adds a message, after [`Requests::take`] has used up the last one.
    fn push(&mut self, message: Bytes) {
        // A call with only one request takes an empty message for `{}`, as it takes an empty body.
        let is_blank = self.route.method.kind != Kind::BidiStream && message.trim_ascii().is_empty();
        self.unread = if is_blank { Bytes::from_static(b"{}") } else { message };
    }

    /// Returns the frame of the next request, or `None` if that needs another message.
    fn take(&mut self) -> Result<Option<Bytes>, Status> {
        if self.sender.is_none() {
            self.unread = Bytes::new();
        }
        let mut rest = &self.unread[..];
        let json =
            self.values.take(&mut rest).map_err(|error| Status::resource_exhausted(error.to_string()))?;
        self.unread.advance(self.unread.len() - rest.len());
        let Some(json) = json else {
            // Even an empty view would keep the memory of the message.
            self.unread = Bytes::new();
            return Ok(None);
        };
        match (frame(self.route, &json), std::mem::take(&mut self.is_first)) {
            // As in etcd, a later request that cannot be read ends the requests, and watchers continue.
            (Err(_), false) => {
                self.sender = None;
                Ok(None)
            }
            (request, _) => request.map(Some),
        }
    }

    /// Waits for a place in the queue. A call that takes only one request closes the queue after it.
    async fn reserve(&self) -> Option<mpsc::OwnedPermit<Result<Bytes, Status>>> {
        self.sender.clone()?.reserve_owned().await.ok()
    }
}

/// The bytes between the connection and `tungstenite`.
#[derive(Default)]
struct Buffers {
    incoming: VecDeque<u8>,
    outgoing: Vec<u8>,
}

impl io::Read for Buffers {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        if self.incoming.is_empty() { Err(io::ErrorKind::WouldBlock.into()) } else { self.incoming.read(to) }
    }
}

impl io::Write for Buffers {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.outgoing.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
