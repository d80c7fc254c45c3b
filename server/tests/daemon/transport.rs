// SPDX-License-Identifier: Apache-2.0
//! Tests that members and proxies forgive the habits of clients that etcd forgives.
//!
//! Owns      odd headers and paths, the bytes of `grpc-message`, and clients that close their sending side.
//! Never     tests the frames of a connection: `cairn-http2` does, with its own clock.

use crate::{
    frames::{DATA, END_HEADERS, END_STREAM, HEADERS, RawClient, call, field, frame},
    gateway::KEY,
    http::{get, request},
    proxies,
    support::{WAIT_MAX, run, start_daemon, until},
    web::{metric_becomes, send},
};
use cairn_http2::{hpack::HpackDecoder, limits::HEAD_BYTES_MAX};
use cairn_proto::{errors, etcdserverpb as pb, v3lockpb::LockRequest};
use cairn_tests::server::{Listener, Server};
use std::collections::BTreeMap;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

const PUT: &str = "/etcdserverpb.KV/Put";
const REST: &str = "--rest-prefix=/kv";
const METRICS: &str = "--listen-metrics-urls=http://127.0.0.1:0";

async fn proxy_of(member: &Server) -> Server {
    proxies::start("grpc-proxy", &[&format!("--endpoints={}", member.address())]).await
}

/// Makes a call with this header block and these messages. Returns the raw fields that end its answer.
async fn trailers(server: &Server, block: &[u8], messages: &[&[u8]]) -> BTreeMap<String, String> {
    let framed = |message: &&[u8]| [&[0, 0, 0, 0, message.len() as u8], *message].concat();
    let body: Vec<u8> = messages.iter().flat_map(framed).collect();
    let frames = [frame(HEADERS, END_HEADERS, 1, block), frame(DATA, END_STREAM, 1, &body)].concat();
    let stream = TcpStream::connect(server.address()).await.expect("it listens");
    let (mut client, mut decoder) = (RawClient::open(stream, &frames).await, HpackDecoder::default());
    loop {
        let (flags, block) = client.next_of(HEADERS).await.expect("an answer");
        let fields = decoder.decode(&block).expect("a header block");
        if flags & END_STREAM != 0 {
            let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
            return fields.iter().map(|(name, value)| (text(name), text(value))).collect();
        }
    }
}

#[test]
fn grpc_message_escapes_only_what_grpc_go_escapes() {
    let member = run(start_daemon(&[]));
    run(async {
        for (server, stream) in [
            (&member, "/etcdserverpb.Lease/LeaseKeepAlive"),
            (&proxy_of(&member).await, "/etcdserverpb.Watch/Watch"),
        ] {
            assert_eq!(trailers(server, &call(PUT), &[b""]).await["grpc-message"], errors::EMPTY_KEY.text);
            // The second message fails after the answer has begun.
            let late = &trailers(server, &call(stream), &[b"", b"\xff"]).await["grpc-message"];
            assert!(late.contains(' ') && !late.contains('%'), "{late}");
        }
        for (path, message) in
            [("/<50%20 \"ü\"?>/x", "unknown service <50%2520 \"%C3%BC\"?>"), ("//x", "unknown service%20")]
        {
            assert_eq!(trailers(&member, &call(path), &[b""]).await["grpc-message"], message);
        }
    });
}

#[test]
fn a_call_with_headers_that_grpc_go_forgives_is_served() {
    let member = run(start_daemon(&[]));
    let odd = [
        ("content-type", "text/plain"),
        ("content-type", "application/grpc+unknown"),
        ("content-length", "0"),
        ("grpc-encoding", ""),
        ("grpc-timeout", ""),
        ("te", "trailers, deflate"),
        ("transfer-encoding", "chunked"),
    ];
    // The call has no `:scheme`.
    let fields = [(":method", "POST"), (":path", PUT), (":authority", "x")].into_iter().chain(odd);
    let block: Vec<u8> = fields.flat_map(|(name, value)| field(name, value)).collect();
    run(async {
        for server in [&member, &proxy_of(&member).await] {
            assert_eq!(trailers(server, &block, &[b"\x0a\x01k"]).await["grpc-status"], "0");
        }
    });
}

async fn post(address: &str, path: &str, body: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.expect("it listens");
    let request = format!("POST {path} HTTP/1.1\r\nhost: x\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    stream.write_all(request.as_bytes()).await.expect("sent");
    stream
}

/// Closes the sending side, and reads until the server closes the other.
async fn half_close(mut stream: TcpStream) -> String {
    stream.shutdown().await.expect("half closed");
    let mut response = String::new();
    let read = tokio::time::timeout(WAIT_MAX / 2, stream.read_to_string(&mut response)).await;
    read.expect("the server closes").expect("text");
    response
}

#[test]
fn a_client_that_stops_sending_gets_its_answer_on_every_port() {
    let member = run(start_daemon(&[METRICS]));
    let (proxy, client) = (run(proxy_of(&member)), member.address());
    run(async {
        for (address, path) in [
            (client, "/health"),
            (client, "/version"),
            (member.addresses(Listener::Metrics)[0], "/metrics"),
            (member.addresses(Listener::Metrics)[0], "/readyz"),
            (member.addresses(Listener::Peer)[0], "/members"),
            (proxy.address(), "/health"),
        ] {
            for (version, count) in [("1.0", 1), ("1.1", 1), ("1.1", 50)] {
                let mut stream = TcpStream::connect(address).await.expect("it listens");
                let requests = format!("GET {path} HTTP/{version}\r\nhost: x\r\n\r\n").repeat(count);
                stream.write_all(requests.as_bytes()).await.expect("sent");
                let answers = half_close(stream).await;
                assert_eq!(answers.matches(" 200 OK\r\n").count(), count, "{path} {version}: {answers}");
            }
        }
        for (path, body) in
            [("/v3/kv/put", KEY), ("/v3/lease/keepalive", "{}"), ("/v3/maintenance/snapshot", "")]
        {
            let response = half_close(post(client, path, body).await).await;
            assert!(
                response.starts_with("HTTP/1.1 200") && !response.contains("\"error\""),
                "{path}: {response}"
            );
        }
    });
}

#[test]
fn a_call_without_a_time_limit_ends_when_its_client_stops_sending() {
    let daemon = run(start_daemon(&[REST]));
    let address = daemon.address();
    run(async {
        let grant =
            async |id| daemon.client().await.lease.lease_grant(pb::LeaseGrantRequest { ttl: 600, id }).await;
        grant(1).await.and(grant(2).await).expect("granted");
        daemon.client().await.lock.lock(LockRequest { name: "k".into(), lease: 1 }).await.expect("locked");
        let keys_become = async |count: i64| {
            let range = pb::RangeRequest { key: "k/".into(), range_end: "k0".into(), ..Default::default() };
            let found =
                async || daemon.client().await.kv.range(range.clone()).await.expect("read").into_inner();
            until(|| async { (found().await.count == count).then_some(()) }).await;
        };
        for path in ["/v3/lock/lock", "/v3/election/campaign"] {
            let waiter = post(address, path, r#"{"name":"aw==","lease":2}"#).await;
            keys_become(2).await;
            assert!(half_close(waiter).await.starts_with("HTTP/1.1 499"), "{path}");
            keys_become(1).await;
        }
        let observer = post(address, "/v3/election/observe", r#"{"name":"bm9ib2R5"}"#).await;
        assert!(half_close(observer).await.contains("context canceled"));

        let mut events = TcpStream::connect(address).await.expect("it listens");
        events.write_all(b"GET /kv/k?watch HTTP/1.1\r\nhost: x\r\n\r\n").await.expect("sent");
        let watch = post(address, "/v3/watch", r#"{"create_request":{"key":"aw=="}}"#).await;
        metric_becomes(&daemon, "etcd_debugging_mvcc_watcher_total", 2).await;
        for stream in [events, watch] {
            assert!(half_close(stream).await.contains("context canceled"));
        }
        metric_becomes(&daemon, "etcd_debugging_mvcc_watcher_total", 0).await;
    });
}

#[test]
fn paths_are_cleaned_and_decoded_as_by_gos_router() {
    let daemon = run(start_daemon(&[METRICS]));
    let (client, metrics, peer) =
        (daemon.address(), daemon.addresses(Listener::Metrics)[0], daemon.addresses(Listener::Peer)[0]);
    run(async {
        for (address, path, location) in [
            (client, "//health?exclude=a//b", "/health?exclude=a//b"),
            (client, "//v3/kv/range", "/v3/kv/range"),
            (client, "/v3//kv/./range", "/v3/kv/range"),
            (client, "/v3/../../version", "/version"),
            (client, "/health//", "/health/"),
            (client, "/a/..", "/"),
            (client, "//\\other.example", "/%5Cother.example"),
            (metrics, "//metrics", "/metrics"),
            (peer, "//members", "/members"),
        ] {
            let response = get(address, path).await;
            assert_eq!((response.status, response.headers["location"].as_str()), (307, location), "{path}");
        }
        for (address, path, status) in [
            (client, "/%68ealth?serializable=true", 200),
            (metrics, "/%6Detrics", 200),
            (peer, "/%6dembers", 200),
            (client, "/%2568ealth", 404),
            (client, "/health%3F", 404),
            (client, "/.well-known", 404),
        ] {
            assert_eq!(get(address, path).await.status, status, "{path}");
        }
        for request in ["POST /v3/kv/%72ange", "POST /%763/kv%2Frange"] {
            assert_eq!(send(&daemon, request, &[], KEY).await.status, 200, "{request}");
            let foreign = send(&daemon, request, &[("origin", "http://other.example")], KEY).await;
            assert_eq!(foreign.status, 403, "{request}");
        }
    });
}

#[test]
fn the_key_of_a_plain_value_is_neither_cleaned_nor_decoded_twice() {
    let daemon = run(start_daemon(&[REST]));
    run(async {
        for (request, status) in
            [("PUT /kv//a/../%2541", 204), ("PUT //kv/a//b", 404), ("PUT /%6Bv/a", 404), ("PUT /kv/%41", 204)]
        {
            assert_eq!(send(&daemon, request, &[], "v").await.status, status, "{request}");
        }
        let all = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
        let pairs = daemon.client().await.kv.range(all).await.expect("read").into_inner().kvs;
        assert_eq!(pairs.into_iter().map(|pair| pair.key).collect::<Vec<_>>(), ["/a/../%41", "A"]);
    });
}

#[test]
fn the_head_of_an_http_1_request_has_the_bound_of_http_2() {
    let member = run(start_daemon(&[]));
    run(async {
        for server in [&member, &proxy_of(&member).await] {
            let header = |bytes: usize| format!("x: {}\r\n", "v".repeat(bytes));
            let within = request(server.address(), "GET", "/health", &header(HEAD_BYTES_MAX - 200)).await;
            assert_eq!(within.status, 200);
            // The server has read every byte when it refuses this head, so no reset overtakes its answer.
            let mut stream = TcpStream::connect(server.address()).await.expect("it listens");
            let head = format!("GET /health HTTP/1.1\r\n{}", header(HEAD_BYTES_MAX));
            stream.write_all(&head.as_bytes()[..HEAD_BYTES_MAX]).await.expect("sent");
            let mut status = [0; 12];
            stream.read_exact(&mut status).await.expect("an answer");
            assert_eq!(&status, b"HTTP/1.1 431");
        }
    });
}
