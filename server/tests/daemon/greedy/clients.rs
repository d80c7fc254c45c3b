// SPDX-License-Identifier: Apache-2.0
//! Clients that keep every rule of their protocol, but do not finish their requests or do not read.
//!
//! Owns      the bytes of a call in each protocol, and the tasks that keep the connections open.
//! Holds     the sockets have small buffers, so that the system does not take what the server should refuse.
//! Never     judges a server.

use super::requests::request_for;
use crate::web::UPGRADE;
use bytes::Bytes;
use cairn_json::routes;
use cairn_proto::methods::{Method, MethodKind};
use futures_util::future::try_join_all;
use std::{future::pending, sync::LazyLock};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpSocket, TcpStream},
    task::JoinSet,
};

/// The announced size of an unfinished request. Its last byte never comes.
pub(crate) const REQUEST_BYTES: usize = 1_000_000;
const SOCKET_BYTES: u32 = 32 << 10;
/// What a client of HTTP/2 takes of each response.
const WINDOW_BYTES: u32 = 256;

/// A string in JSON that does not end. As a message of gRPC its content does not matter.
static UNFINISHED: LazyLock<Bytes> =
    LazyLock::new(|| format!("{{\"key\":\"{}", "A".repeat(REQUEST_BYTES - 9)).into());

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Protocol {
    Grpc,
    JsonOverHttp2,
    JsonOverHttp1,
    WebSocket,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Greed {
    Unfinished,
    Unread,
}

#[derive(Clone)]
pub(crate) struct Call {
    path: String,
    /// The length of the request, and all of it that is sent.
    len: usize,
    parts: Vec<Bytes>,
    greed: Greed,
}

impl Protocol {
    /// Returns `None` if the protocol does not have the method.
    pub(crate) fn call(self, method: &Method, greed: Greed) -> Option<Call> {
        let path = match self {
            Protocol::Grpc => method.path.to_owned(),
            Protocol::WebSocket if method.kind == MethodKind::Unary => return None,
            _ => format!("/v3/{}", routes::ALL.iter().find(|route| route.method.path == method.path)?.path),
        };
        let content = match greed {
            Greed::Unfinished => UNFINISHED.clone(),
            Greed::Unread if self == Protocol::Grpc => request_for(method).wire.into(),
            Greed::Unread => serde_json::to_vec(&request_for(method).json).expect("JSON").into(),
        };
        let len = content.len() + usize::from(greed == Greed::Unfinished);
        let head = match self {
            Protocol::Grpc => [&[0][..], &(len as u32).to_be_bytes()].concat(),
            // A last frame of text, with a long length and a mask that changes nothing.
            Protocol::WebSocket => [&[0x81, 0xff][..], &(len as u64).to_be_bytes(), &[0; 4]].concat(),
            _ => Vec::new(),
        };
        Some(Call { path, len: head.len() + len, parts: vec![head.into(), content], greed })
    }

    pub(crate) fn has_streams(self) -> bool {
        matches!(self, Protocol::Grpc | Protocol::JsonOverHttp2)
    }

    /// Makes the calls, and keeps them open until the result is dropped. With streams they share `connections`.
    pub(crate) async fn flood(self, address: &str, calls: &[Call], connections: usize) -> JoinSet<()> {
        let (mut tasks, connections) =
            (JoinSet::new(), if self.has_streams() { connections } else { calls.len() });
        for first in 0..connections {
            let socket = connect(address, [127, 0, 0, 1], Some(SOCKET_BYTES)).await;
            let calls: Vec<Call> = calls.iter().skip(first).step_by(connections).cloned().collect();
            // The server may end any of these connections.
            tasks.spawn(async move {
                match self {
                    Protocol::Grpc => drop(over_http2(socket, "application/grpc", calls).await),
                    Protocol::JsonOverHttp2 => drop(over_http2(socket, "application/json", calls).await),
                    _ => drop(over_http1(socket, self == Protocol::WebSocket, &calls[0]).await),
                }
            });
        }
        tasks
    }
}

/// Connects from an address of the loopback.
pub(crate) async fn connect(address: &str, from: [u8; 4], buffer_bytes: Option<u32>) -> TcpStream {
    let socket = TcpSocket::new_v4().expect("a socket");
    if let Some(bytes) = buffer_bytes {
        socket.set_recv_buffer_size(bytes).and(socket.set_send_buffer_size(bytes)).expect("set");
    }
    socket.set_nodelay(true).and(socket.bind((from, 0).into())).expect("bound");
    socket.connect(address.parse().expect("an address")).await.expect("it listens")
}

async fn over_http2(socket: TcpStream, content_type: &str, calls: Vec<Call>) -> Result<(), h2::Error> {
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(1 << 20);
    let (sender, connection) = builder.handshake::<_, Bytes>(socket).await?;
    let open = calls.into_iter().enumerate().map(|(number, call)| {
        let sender = sender.clone();
        async move {
            let mut head = http::Request::post(format!("http://localhost{}", call.path));
            if number % 2 == 0 {
                head = head.header("content-length", call.len);
            }
            let head = head.header("content-type", content_type).body(()).expect("a head");
            let (response, mut stream) = sender.ready().await?.send_request(head, false)?;
            for (at, part) in call.parts.iter().enumerate().filter(|(at, part)| *at == 1 || !part.is_empty())
            {
                stream.send_data(part.clone(), at == 1 && call.greed == Greed::Unread)?;
            }
            Ok::<_, h2::Error>((response, stream))
        }
    });
    let (_open, ended) = tokio::join!(try_join_all(open), connection);
    ended
}

async fn over_http1(mut socket: TcpStream, is_websocket: bool, call: &Call) -> std::io::Result<()> {
    let Call { path, len, parts, .. } = call;
    if is_websocket {
        let lines: Vec<_> = UPGRADE.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        let head = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n{}\r\n", lines.concat());
        socket.write_all(head.as_bytes()).await?;
        let mut response = Vec::new();
        while !response.ends_with(b"\r\n\r\n") {
            response.push(socket.read_u8().await?);
        }
    } else {
        let head = format!("POST {path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {len}\r\n\r\n");
        socket.write_all(head.as_bytes()).await?;
    }
    for part in parts {
        socket.write_all(part).await?;
    }
    pending().await
}
