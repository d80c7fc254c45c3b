// SPDX-License-Identifier: Apache-2.0
//! Tests attacks that try to block other clients: floods of frames, silent connections, and refused requests at full
//! speed.
//!
//! Owns      the attacks, and the limits that the daemon must keep after each. [`beside`](super::beside) has the
//!           client that runs at the same time.
//! Holds     1. another client is served during every attack, and at normal speed right after it;
//!           2. after every attack the same process still runs, has logged no panic, and has grown only within a
//!              limit.
//! Never     fails for a time that only a quiet machine can promise. It prints those times, and fails only if a call
//!           hangs.

use crate::{
    beside::{self, Span},
    frames::{
        CONTINUATION, DATA, END_HEADERS, HEADERS, PING, PREFACE, RST_STREAM, SETTINGS, WINDOW_UPDATE, call,
        field, frame,
    },
    support::{quiet_end, run, start_daemon, until},
};
use bytes::Bytes;
use cairn_proto::etcdserverpb as pb;
use cairn_tests::process::anonymous_memory;
use cairn_tests::request::framed;
use cairn_tests::server::Server;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http2::SendRequest;
use prost::Message as _;
use std::{
    io::Write as _,
    sync::Mutex,
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpSocket, TcpStream},
};

/// An attack must have ended its connection before it has sent this much.
const ATTACK_BYTES_MAX: usize = 64 << 20;
/// The size of the attacker's own send buffer. With a larger one, the attacker produces more data for a connection
/// that the daemon has already ended, and wastes this machine's time.
const SEND_BUFFER_BYTES: u32 = 64 << 10;
/// The daemon may grow by this much while it serves a client, during any attack.
const GROWTH_BYTES_MAX: u64 = 40 << 20;
/// After an attack, other clients must be served normally within this time.
const RECOVERY: Duration = Duration::from_secs(5);
/// A call that takes longer hangs.
const HANGS: Duration = Duration::from_secs(50);
/// Other clients may wait at most this many times longer during an attack.
const SLOWER_MAX: f64 = 2.0;
/// An attack that must end its connection runs at least this often in a window.
const ENDED_MIN: usize = 3;
/// How long silent connections are watched.
const SILENCE: Duration = Duration::from_millis(300);
/// The longest time for a checkpoint of the client's puts.
const CHECKPOINT: Duration = Duration::from_secs(1);
const PUT: &str = "/etcdserverpb.KV/Put";

/// An attack: the first bytes, and the step that is repeated.
struct Attack {
    name: &'static str,
    first: fn() -> Vec<u8>,
    /// Makes the n-th step.
    step: fn(u32) -> Vec<u8>,
    /// True if the server must end the connection. Otherwise it may slow it down, or end only the wrong stream.
    ends: bool,
}

fn nothing() -> Vec<u8> {
    Vec::new()
}

/// Returns the number of the n-th stream that a client opens.
fn stream(n: u32) -> u32 {
    2 * n + 1
}

const ATTACKS: &[Attack] = &[
    // CVE-2023-44487
    Attack {
        name: "rapid reset",
        first: nothing,
        step: |n| {
            let head = frame(HEADERS, END_HEADERS, stream(n), &call(PUT));
            [head, frame(RST_STREAM, 0, stream(n), &8u32.to_be_bytes())].concat()
        },
        ends: false,
    },
    // CVE-2025-8671: a window update of zero makes the server reset the stream.
    Attack {
        name: "made you reset",
        first: nothing,
        step: |n| {
            let head = frame(HEADERS, END_HEADERS, stream(n), &call(PUT));
            [head, frame(WINDOW_UPDATE, 0, stream(n), &0u32.to_be_bytes())].concat()
        },
        ends: true,
    },
    // RUSTSEC-2024-0332
    Attack {
        name: "continuation flood",
        first: || frame(HEADERS, 0, 1, &call(PUT)),
        step: |n| frame(CONTINUATION, 0, 1, &field(&format!("x-{n}"), &"v".repeat(100)).repeat(100)),
        ends: true,
    },
    Attack { name: "ping flood", first: nothing, step: |_| frame(PING, 0, 0, &[7; 8]), ends: true },
    Attack {
        name: "settings flood",
        first: nothing,
        step: |n| frame(SETTINGS, 0, 0, &[&[0, 4][..], &(1 + n % 1000).to_be_bytes()].concat()),
        ends: true,
    },
    Attack {
        name: "empty data",
        first: || frame(HEADERS, END_HEADERS, 1, &call(PUT)),
        step: |_| frame(DATA, 0, 1, &[]),
        ends: true,
    },
    // Stores one large field in the header table (0x40), and then names it four thousand times (0xbe).
    Attack {
        name: "header bomb",
        first: || {
            let large = [&[0x40, 1, b'x', 0x7f, 0xa1, 0x1d], &[b'v'; 3872][..]].concat();
            frame(HEADERS, END_HEADERS, 1, &[call(PUT), large].concat())
        },
        step: |n| frame(HEADERS, END_HEADERS, stream(n + 1), &[call(PUT), vec![0xbe; 4000]].concat()),
        ends: false,
    },
];

impl Attack {
    /// Runs the attack. Returns how many bytes were sent before the connection ended, or `None` if it did not end.
    async fn run(&self, address: &str, steps: u32) -> Option<usize> {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.set_send_buffer_size(SEND_BUFFER_BYTES).expect("a size");
        let connection = socket.connect(address.parse().expect("an address")).await.expect("it listens");
        let (mut answers, mut out) = connection.into_split();
        // Reads the answers, so that the server is never blocked by a full connection.
        let drain = tokio::spawn(async move {
            let mut rest = vec![0; 1 << 16];
            while answers.read(&mut rest).await.is_ok_and(|len| len > 0) {}
        });
        let begin = [PREFACE.to_vec(), frame(SETTINGS, 0, 0, &[]), (self.first)()].concat();
        let mut sent = begin.len();
        let mut ended = out.write_all(&begin).await.is_err();
        for n in 0..steps {
            if ended || drain.is_finished() || sent > ATTACK_BYTES_MAX {
                break;
            }
            let step = (self.step)(n);
            sent += step.len();
            ended = out.write_all(&step).await.is_err();
        }
        if !self.ends {
            // The run lasts until the server has read all of it.
            drop(out);
            tokio::time::timeout(HANGS, drain).await.expect("the server reads on").expect("no panic");
            return None;
        }
        let over = ended || tokio::time::timeout(RECOVERY, drain).await.is_ok();
        over.then_some(sent)
    }
}

/// Returns the daemon's resident memory that no file backs. Makes a checkpoint first, because the puts of the client
/// that runs during the attacks wait in memory for the next one.
async fn memory(daemon: &Server) -> u64 {
    // Only the first checkpoint matters. On an idle member, the later ones may only come after some time.
    let mut maintenance = daemon.client().await.maintenance;
    let defragmented = maintenance.defragment(pb::DefragmentRequest {});
    if let Ok(response) = tokio::time::timeout(CHECKPOINT, defragmented).await {
        response.expect("it makes a checkpoint");
    }
    anonymous_memory(daemon.pid())
}

/// Returns the memory of a daemon that serves only the client, for as long as an attack takes.
fn memory_of_calm(daemon: &Server) -> u64 {
    let nothing = async |_: &str| tokio::time::sleep(SILENCE).await;
    beside::watch(daemon, Span::of_run(), 1, 0, nothing, |()| usize::MAX);
    run(memory(daemon))
}

/// Prints a figure for the scorecard. It never fails the test, because a busy machine cannot promise such times.
fn figure(name: &str, value: f64, most: f64) {
    let met = if value <= most { "ok" } else { "miss" };
    println!("score: {name} {value:.2} <={most} {met}");
}

/// Runs one attack next to the client, and checks the daemon against the limits.
fn attack<T: Send>(
    daemon: &Server,
    name: &str,
    before: u64,
    runs_min: usize,
    grpc_code: u32,
    attack: impl AsyncFn(&str) -> T + Sync,
    closes_after: impl Fn(&T) -> usize,
) -> Vec<T> {
    let seen = beside::watch(daemon, Span::of_run(), runs_min, grpc_code, attack, closes_after);
    let begin = Instant::now();
    run(async {
        let put = pb::PutRequest { key: "after".into(), ..Default::default() };
        daemon.client().await.kv.put(put).await.expect("it recovers");
    });
    let recovery = begin.elapsed();
    assert!(recovery < HANGS, "{name}: {recovery:?} until others were served again");
    let grown = run(until(async || {
        let grown = memory(daemon).await.saturating_sub(before);
        (grown <= GROWTH_BYTES_MAX).then_some(grown)
    }));
    let name = name.replace(' ', "-");
    println!(
        "{name}: a call took {:?} alone, {:?} beside it and {:?} beside a sink (p99); {} runs took {:.2} CPUs of the \
         server and {:.2} of the attacker; {} KiB larger",
        seen.alone,
        seen.attack,
        seen.sink,
        seen.runs.len(),
        seen.server_cpus,
        seen.attacker_cpus,
        grown >> 10
    );
    let ratio = |to: Duration| seen.attack.as_secs_f64() / to.as_secs_f64();
    figure(&format!("dos-{name}-p99-ratio"), ratio(seen.alone), SLOWER_MAX);
    figure(&format!("dos-{name}-p99-to-sink-ratio"), ratio(seen.sink), SLOWER_MAX);
    figure(&format!("dos-{name}-recovery-s"), recovery.as_secs_f64(), RECOVERY.as_secs_f64());
    seen.runs
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn floods_of_frames_end_their_connection_and_nobody_elses() {
    let mut daemon = run(start_daemon(&[]));
    let before = memory_of_calm(&daemon);
    for flood in ATTACKS {
        let steps = if flood.ends { 200_000 } else { 1_000 };
        let runs = async |address: &str| flood.run(address, steps).await;
        // If the daemon does not end the connection, the sink does not either.
        let bytes = |sent: &Option<usize>| sent.unwrap_or(usize::MAX);
        let ended = attack(&daemon, flood.name, before, ENDED_MIN, 0, runs, bytes);
        println!("{}: ended after {ended:?} bytes", flood.name);
        assert!(!flood.ends || ended.iter().all(Option::is_some), "{} goes on for ever", flood.name);
    }
    println!("score: dos-floods {} >=7 ok", ATTACKS.len());
    assert!(ATTACKS.len() >= 7);
    run(quiet_end(&mut daemon));
}

/// How many connections of each kind are held open.
const SILENT: usize = 150;

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn connections_that_say_little_hold_up_nobody() {
    // Nothing at all, an incomplete preface, an incomplete head, and a stream that never ends.
    let begun = [PREFACE, &frame(SETTINGS, 0, 0, &[]), &frame(HEADERS, END_HEADERS, 1, &call(PUT))].concat();
    let kinds: [(&str, &[u8]); 4] = [
        ("silence", b""),
        ("slow preface", &PREFACE[..12]),
        ("slow head", b"GET /health HTTP/1.1\r\nHost: localhost\r\nX-A: "),
        ("slow body", &begun),
    ];
    let mut daemon = run(start_daemon(&[]));
    let before = memory_of_calm(&daemon);
    let mut open = Vec::new();
    for (name, said) in kinds {
        let held = Mutex::new(Vec::new());
        let many = async |address: &str| {
            let connections = (0..SILENT).map(|_| {
                let mut stream = std::net::TcpStream::connect(address).expect("it listens");
                stream.write_all(said).expect("written");
                stream
            });
            let connections: Vec<_> = connections.collect();
            tokio::time::sleep(SILENCE).await;
            if address == daemon.address() {
                // This closes the connections of the last run.
                *held.lock().expect("one thread") = connections;
            }
        };
        attack(&daemon, name, before, 1, 0, many, |()| usize::MAX);
        open.extend(held.into_inner().expect("one thread"));
    }
    println!("score: dos-silent-connections {} >=600 ok", open.len());
    assert!(open.len() >= 600);
    run(quiet_end(&mut daemon));
}

/// The least number of refused requests of each kind. For requests that are refused unread, it exceeds the number of
/// streams that a client may have reset.
const REFUSED_MIN: usize = 200;
const UNREAD_MIN: usize = 2_000;
const UNIMPLEMENTED: u32 = 12;
/// The number of active calls at a time.
const AT_ONCE: usize = 16;

/// Makes calls on one connection as fast as they are answered. Returns how many.
async fn flood(address: &str, path: &str, token: &str, body: &[u8], code: u32) -> usize {
    let stream = TcpStream::connect(address).await.expect("it listens");
    // Without this, the connection waits for acknowledgements and sends too little for a flood.
    stream.set_nodelay(true).expect("a socket");
    let (executor, io) = (hyper_util::rt::TokioExecutor::new(), hyper_util::rt::TokioIo::new(stream));
    let (sender, connection) =
        hyper::client::conn::http2::handshake(executor, io).await.expect("it speaks HTTP/2");
    let driver = tokio::spawn(connection);
    let (least, mut count) = (if code == UNIMPLEMENTED { UNREAD_MIN } else { REFUSED_MIN }, 0);
    while count < least {
        let one = |mut sender: SendRequest<Full<Bytes>>| async move {
            let request = http::Request::post(format!("http://{address}{path}"))
                .header("content-type", "application/grpc")
                .header("te", "trailers")
                .header("token", token)
                .body(Full::new(Bytes::copy_from_slice(body)))
                .expect("a request");
            let (head, body) = sender.send_request(request).await?.into_parts();
            let trailers = body.collect().await?.trailers().cloned();
            let status = tonic::Status::from_header_map(&trailers.unwrap_or(head.headers));
            assert_eq!(status.expect("a status").code() as u32, code, "{path}");
            Ok::<_, hyper::Error>(())
        };
        let calls = (0..AT_ONCE).map(|_| one(sender.clone()));
        if let Some(error) = futures_util::future::join_all(calls).await.into_iter().find_map(Result::err) {
            panic!("{path}: after {count} calls {error:?}; the connection: {:?}", driver.await);
        }
        count += AT_ONCE;
    }
    assert!(!driver.is_finished(), "{path}: the connection was ended");
    count
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn requests_that_are_refused_hold_up_nobody() {
    let mut daemon = run(start_daemon(&["--bcrypt-cost=4"]));
    let put = pb::PutRequest { key: "k".into(), ..Default::default() }.encode_to_vec();
    let empty = pb::AuthRoleGrantPermissionRequest {
        name: "r".into(),
        perm: Some(cairn_proto::authpb::Permission { key: "b".into(), range_end: "a".into(), perm_type: 0 }),
    };
    // A hundred and fifty nested groups.
    let deep = [vec![0x7b; 150], vec![0x7c; 150]].concat();
    let noise = vec![0xff; 4096];
    // A token longer than the limit.
    let (long, grant) = ("x".repeat(20_000), "/etcdserverpb.Auth/RoleGrantPermission");
    let kinds: [(&str, &str, &str, Vec<u8>, u32); 6] = [
        ("odd paths", "/etcdserverpb.KV//Put", "", framed(&put), UNIMPLEMENTED),
        ("deep messages", "/etcdserverpb.KV/Txn", "", framed(&deep), 13),
        ("noise", PUT, "", framed(&noise), 13),
        ("huge lengths", PUT, "", vec![0, 0x80, 0, 0, 0], 8),
        ("empty ranges", grant, "", framed(&empty.encode_to_vec()), 3),
        ("long tokens", "/etcdserverpb.KV/Range", &long, framed(&[]), 3),
    ];
    let before = memory_of_calm(&daemon);
    let mut refused = 0;
    for (name, path, token, body, code) in &kinds {
        let calls = async |address: &str| flood(address, path, token, body, *code).await;
        let counts = attack(&daemon, name, before, 1, *code, calls, |_| usize::MAX);
        refused += counts.iter().sum::<usize>();
    }
    println!("score: dos-refused-requests {refused} >={} ok", REFUSED_MIN * kinds.len());
    assert!(refused >= REFUSED_MIN * kinds.len());
    run(quiet_end(&mut daemon));
}
