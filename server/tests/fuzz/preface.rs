// SPDX-License-Identifier: Apache-2.0
//! Fuzzes a whole connection from its first bytes: HTTP/2 frames, HTTP/1.1, or neither.
//!
//! Owns      a connection in memory, served as a listener does.
//! Holds     a connection always ends after the client has sent its last byte.
//! Never     reaches a method: the answer to each request is the length of its path.

use cairn_engine::fuzz::Target;
use cairn_host::{
    memory::{Account, MemoryBudget},
    net::transport::{
        body::ResponseBody, connection::ConnectionState, http1, http2, protocol, upload::IncomingBody,
    },
};
use cairn_http2::{PREFACE, PingPolicy, RequestHead, Settings};
use futures_util::FutureExt as _;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use std::{
    future::pending,
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

pub(crate) const CONNECTION: Target =
    Target { name: "http2-preface", run, fix: |_| {}, samples, anchors: starts };

const HEAD_BYTES: usize = 9;
/// Longer than any time limit of a connection. The test's clock jumps ahead whenever all tasks wait.
const END: Duration = Duration::from_secs(300);

async fn serve(mut stream: DuplexStream, answered: Arc<AtomicUsize>) -> io::Result<()> {
    let answer = move |request: Request<IncomingBody>| {
        let (answered, len) = (answered.clone(), request.uri().path().len());
        async move {
            // The client may cut off the body.
            request.into_body().collect().await.ok();
            answered.fetch_add(1, Relaxed);
            Response::new(ResponseBody::plain(len.to_string()))
        }
        .boxed()
    };
    let (first, never) = (protocol::first_bytes(&mut stream).await?, Box::pin(pending()));
    if first != PREFACE {
        return http1::serve(stream, first, Arc::default(), Box::new(answer), never).await;
    }
    let settings =
        Settings { streams_max: 100, pings: PingPolicy::Apart(Duration::from_secs(5)), keep_alive: None };
    let server = http2::Http2Acceptor { settings, debts: Some(Arc::default()) };
    let account = Account::unlimited(&MemoryBudget::new(1 << 30));
    let service = tower::service_fn(move |request| answer(request).map(Ok));
    let handler = |head: &RequestHead, upload| http2::adapt(service.clone(), head, upload);
    server.serve(stream, &first, &account, &ConnectionState::default(), handler, never).await
}

fn run(input: &[u8]) -> bool {
    let answered = Arc::new(AtomicUsize::new(0));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime").block_on(async {
        let (client, server) = tokio::io::duplex(1 << 16);
        let connection = serve(server, answered.clone());
        let (mut answers, mut out) = tokio::io::split(client);
        let talk = async {
            let read = async {
                let mut rest = [0; 4096];
                while answers.read(&mut rest).await.is_ok_and(|len| len > 0) {}
            };
            let write = async {
                // The server may have ended the connection already.
                out.write_all(input).await.ok();
                // The clock only moves when all tasks wait. By then, everything that can be answered is answered.
                tokio::time::sleep(Duration::from_secs(1)).await;
                out.shutdown().await.ok();
            };
            tokio::join!(read, write);
        };
        // The connection may end in any way, but it must end.
        let both = tokio::time::timeout(END, async { tokio::join!(connection, talk) }).await;
        assert!(both.is_ok(), "a connection that never ends");
    });
    answered.load(Relaxed) > 0
}

/// Returns where frames begin.
fn starts(input: &[u8]) -> Vec<usize> {
    let mut found = vec![0];
    let mut at = PREFACE.len();
    while at + HEAD_BYTES <= input.len() && found.len() < 20 {
        found.push(at);
        at += HEAD_BYTES + u32::from_be_bytes([0, input[at], input[at + 1], input[at + 2]]) as usize;
    }
    found
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let len = (payload.len() as u32).to_be_bytes();
    let head = [&len[1..], &[kind, flags], &stream.to_be_bytes()[..]].concat();
    [&head[..], payload].concat()
}

fn samples() -> Vec<Vec<u8>> {
    let field = |name: &str, value: &str| {
        [&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat()
    };
    // 0x83 and 0x86 stand for `:method: POST` and `:scheme: http`, and 4 for the name `:path`.
    let path = [&[4, 20][..], b"/etcdserverpb.KV/Put"].concat();
    let fields =
        [field(":authority", "a"), field("content-type", "application/grpc"), field("te", "trailers")];
    let call = [&[0x83, 0x86][..], &path, &fields.concat()].concat();
    let (data, headers, priority, reset, settings, ping, window) = (0, 1, 2, 3, 4, 6, 8);
    let begin = [PREFACE, &frame(settings, 0, 0, &[])].concat();
    let put = frame(data, 1, 1, &[0, 0, 0, 0, 3, 0x0a, 1, b'k']);
    let simple = [begin.clone(), frame(headers, 4, 1, &call), put.clone()].concat();
    let busy = [
        begin,
        frame(settings, 0, 0, &[0, 4, 0, 1, 0, 0, 0, 1, 0, 0, 16, 0]),
        frame(settings, 1, 0, &[]),
        frame(window, 0, 0, &1000u32.to_be_bytes()),
        frame(ping, 0, 0, &[1; 8]),
        frame(headers, 0, 1, &call[..20]),
        frame(9, 4, 1, &call[20..]),
        put,
        frame(headers, 4, 3, &call),
        frame(priority, 0, 3, &[0, 0, 0, 1, 7]),
        frame(data, 8, 3, &[2, 0, 0, 0, 0]),
        frame(reset, 0, 3, &8u32.to_be_bytes()),
        frame(headers, 5, 5, &call),
    ]
    .concat();
    let plain =
        b"POST /health HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n\
        GET /version HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n";
    vec![simple, busy, plain.to_vec()]
}
