// SPDX-License-Identifier: Apache-2.0
//! Clients for the HTTP paths that take bodies and stream answers.
//!
//! Owns      one connection for each request, by HTTP/1.1 or WebSocket.
//! Holds     an answer is read only as far as the test asks.
//! Never     judges an answer.

use crate::support::WAIT_MAX;
use bytes::Bytes;
use cairn_tests::server::Server;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use serde_json::Value;
use std::io::{Read as _, Write as _};
use tokio::io::{AsyncRead, AsyncWrite};
use tungstenite::{WebSocket, protocol::Role};

pub(crate) type Headers<'a> = &'a [(&'a str, &'a str)];

pub(crate) const UPGRADE: Headers<'static> = &[
    ("connection", "Upgrade"),
    ("upgrade", "websocket"),
    ("sec-websocket-version", "13"),
    ("sec-websocket-key", "MDEyMzQ1Njc4OWFiY2RlZg=="),
];

pub(crate) struct Reply {
    pub status: u16,
    pub headers: http::HeaderMap,
    body: Incoming,
    unread: Vec<u8>,
}

/// Sends a request such as `"PUT /kv/a"`.
pub(crate) async fn send(
    daemon: &Server,
    request: &str,
    headers: Headers<'_>,
    body: impl AsRef<[u8]>,
) -> Reply {
    let stream = tokio::net::TcpStream::connect(daemon.address()).await.expect("it listens");
    send_over(stream, request, headers, body.as_ref()).await.expect("an answer")
}

pub(crate) async fn send_over(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: &str,
    headers: Headers<'_>,
    body: &[u8],
) -> hyper::Result<Reply> {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(hyper_util::rt::TokioIo::new(stream)).await?;
    tokio::spawn(connection.with_upgrades());
    let (method, path) = request.split_once(' ').expect("a method and a path");
    let request =
        headers.iter().fold(http::Request::builder(), |request, (name, value)| request.header(*name, *value));
    let mut request =
        request.method(method).uri(path).body(Full::new(Bytes::copy_from_slice(body))).expect("a request");
    request.headers_mut().entry("host").or_insert(http::HeaderValue::from_static("localhost"));
    let (head, body) = sender.send_request(request).await?.into_parts();
    Ok(Reply { status: head.status.as_u16(), headers: head.headers, body, unread: Vec::new() })
}

impl Reply {
    /// Reads through the next `end`, or to the end of the body.
    pub(crate) async fn through(&mut self, end: &str) -> String {
        let len = loop {
            if let Some(at) = self.unread.windows(end.len()).position(|part| part == end.as_bytes()) {
                break at + end.len();
            }
            let Some(frame) = self.body.frame().await else { break self.unread.len() };
            self.unread.extend(frame.expect("a whole body").into_data().unwrap_or_default());
        };
        String::from_utf8(self.unread.drain(..len).collect()).expect("text")
    }

    /// Returns the next chunk, or what has arrived of it.
    pub(crate) async fn chunk(&mut self) -> Bytes {
        self.body.frame().await.expect("no end").expect("a whole body").into_data().expect("data")
    }

    /// Returns the next line as JSON.
    pub(crate) async fn json(&mut self) -> Value {
        let line = self.through("\n").await;
        serde_json::from_str(&line).unwrap_or_else(|error| panic!("{error}: {line:?}"))
    }

    pub(crate) async fn bytes(self) -> hyper::Result<Bytes> {
        Ok(self.body.collect().await?.to_bytes())
    }
}

/// Opens a WebSocket, and sends one message. Also returns the head of the handshake's answer.
pub(crate) fn socket(
    daemon: &Server,
    path: &str,
    headers: Headers<'_>,
    message: &str,
) -> (WebSocket<std::net::TcpStream>, String) {
    let mut stream = std::net::TcpStream::connect(daemon.address()).expect("it listens");
    stream.set_read_timeout(Some(WAIT_MAX)).expect("set");
    let lines: Vec<_> =
        UPGRADE.iter().chain(headers).map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    write!(stream, "GET {path} HTTP/1.1\r\nhost: localhost\r\n{}\r\n", lines.concat()).expect("sent");
    let (mut head, mut byte) = (String::new(), [0]);
    while !head.ends_with("\r\n\r\n") {
        stream.read_exact(&mut byte).expect("a head");
        head.push(byte[0].into());
    }
    assert!(head.starts_with("HTTP/1.1 101"), "{head}");
    let mut socket = WebSocket::from_raw_socket(stream, Role::Client, None);
    socket.send(message.into()).expect("sent");
    (socket, head)
}

pub(crate) fn heard(socket: &mut WebSocket<std::net::TcpStream>) -> Value {
    serde_json::from_slice(&socket.read().expect("a message").into_data()).expect("JSON")
}

/// Returns the sum of the samples that begin with this text.
pub(crate) async fn metric(daemon: &Server, start: &str) -> f64 {
    let path = if start.starts_with("etcd_grpc_proxy") { "GET /proxy/metrics" } else { "GET /metrics" };
    let page = send(daemon, path, &[], "").await.bytes().await.expect("a page");
    let lines = std::str::from_utf8(&page).expect("text").lines().filter(|line| line.starts_with(start));
    let values = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
    values.reduce(|a, b| a + b).unwrap_or_else(|| panic!("no sample {start}"))
}

/// Waits until that sum has this value.
pub(crate) async fn metric_becomes(daemon: &Server, start: &str, value: u32) {
    crate::support::until(|| async { (metric(daemon, start).await == f64::from(value)).then_some(()) }).await;
}
