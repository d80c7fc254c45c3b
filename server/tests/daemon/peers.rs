// SPDX-License-Identifier: Apache-2.0
//! Tests who may use the port for peers, and what happens to other callers.
//!
//! Holds     only members are heard, and no message can stop a member.
//! Never     sleeps, except to see that something does not happen.

use crate::{
    http::get,
    members::{MemberUrls, Members, run},
    membership::{SINCE_0_4, add, http_request, http_request_with, remove},
    support::{WAIT_MAX, until},
};
use bytes::Bytes;
use cairn_core::replica::message::{MessageKind, PeerEntry, PeerMessage};
use cairn_member::peer::transport::wire::{
    FrameReader, Hello, MESSAGES_MAX, MessageBatch, RAFT_STREAM, SNAPSHOT, body, frame, raw_frame,
};
use cairn_proto::etcdserverpb as pb;
use cairn_tests::request::put;
use http_body_util::{BodyExt as _, Full};
use hyper::{body::Incoming, client::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::{convert::Infallible, sync::Arc, time::Duration};
use tokio::{
    io::{
        AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, copy, copy_bidirectional,
        sink,
    },
    net::{TcpListener, TcpStream},
    sync::{Notify, mpsc},
    time::timeout,
};

/// A call at the port for peers.
struct Call {
    status: u16,
    response: Incoming,
    frames: mpsc::Sender<Bytes>,
    /// The connection, which ends when this is dropped.
    _line: Box<dyn std::any::Any>,
}

impl Call {
    async fn open(url: &str, path: &str, frames: Vec<Bytes>) -> Call {
        Call::open_with(url, path, frames, SINCE_0_4).await
    }

    async fn open_with(url: &str, path: &str, frames: Vec<Bytes>, feature: &str) -> Call {
        let address = url.strip_prefix("http://").expect("a URL");
        let stream = TcpStream::connect(address).await.expect("it listens");
        let opened = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
        let (mut line, connection) = opened.expect("it speaks HTTP/2");
        tokio::spawn(connection);
        let (sender, sent) = mpsc::channel(8);
        for frame in frames {
            sender.send(frame).await.expect("there is room");
        }
        let request = http::Request::post(format!("{url}{path}"))
            .header(feature, "true")
            .body(body::<Infallible>(sent).boxed_unsync());
        let response = line.send_request(request.expect("a request")).await.expect("answered");
        let status = response.status().as_u16();
        Call { status, response: response.into_body(), frames: sender, _line: Box::new(line) }
    }

    /// Returns the whole answer.
    async fn end(self) -> String {
        let collected = timeout(WAIT_MAX, self.response.collect()).await.expect("it ends");
        let bytes = collected.map(|response| response.to_bytes()).unwrap_or_default();
        drop(self.frames);
        String::from_utf8_lossy(&bytes).into_owned()
    }
}

async fn status(urls: &MemberUrls) -> pb::StatusResponse {
    urls.maintenance().await.status(pb::StatusRequest {}).await.expect("a status").into_inner()
}

/// Returns a counter of a member.
async fn counted(urls: &MemberUrls, name: &str) -> u64 {
    let address = urls.client.strip_prefix("http://").expect("a URL");
    let page = get(address, "/metrics").await.body;
    let line = page.lines().find_map(|line| line.strip_prefix(name)).expect("the family is there");
    line.trim().parse().expect("a number")
}

/// Returns a greeting from `from` to this member.
async fn hello(urls: &MemberUrls, from: u64) -> Hello {
    let header = status(urls).await.header.expect("a header");
    let peer_urls = vec!["http://127.0.0.1:1".to_owned()];
    let (protocol_min, protocol_max) = (1, 1);
    let (cluster_id, to) = (header.cluster_id, header.member_id);
    Hello { cluster_id, from, to, protocol_min, protocol_max, peer_urls, ..Default::default() }
}

const STRANGER: u64 = 77;
/// With this flag, a stall of the machine does not make an upgrade time out.
const PATIENT: &str = "--election-timeout=4000";

// rule: CL-5
#[test]
fn who_is_no_member_is_refused_before_a_message_is_read() {
    run(async {
        let mut members = Members::start(3, &[]).await;
        let target = (members.leader().await + 1) % 3;
        let urls = members.urls(target);
        let other = members.id((target + 1) % 3).await;
        let before = status(&urls).await;
        let stranger = hello(&urls, STRANGER).await;
        // If any member read this message, it would stop or take a new term.
        let beat = PeerMessage {
            kind: MessageKind::Heartbeat as i32,
            to: stranger.to,
            from: STRANGER,
            term: 1 << 40,
            commit: 1 << 40,
            ..Default::default()
        };
        let beat = frame(&MessageBatch { messages: vec![beat] });
        let member = Hello { from: other, ..stranger.clone() };
        let wide = Hello { peer_urls: vec!["x".repeat(70 << 10)], ..member.clone() };
        let unknown = "error sender not found: neither ";
        let mut refused = 0;
        for (path, hello, code, text) in [
            (RAFT_STREAM, stranger.clone(), 404, unknown),
            (SNAPSHOT, stranger.clone(), 404, unknown),
            (RAFT_STREAM, Hello { from: 0, ..stranger.clone() }, 404, unknown),
            (RAFT_STREAM, Hello { cluster_id: 7, ..member.clone() }, 412, "cluster ID mismatch: this is "),
            (SNAPSHOT, Hello { cluster_id: 7, ..member.clone() }, 412, "cluster ID mismatch: this is "),
            (
                RAFT_STREAM,
                Hello { to: other, ..member.clone() },
                403,
                "cannot process message to mismatch member: ",
            ),
            (
                RAFT_STREAM,
                Hello { from: stranger.to, ..member.clone() },
                403,
                "cannot process message to mismatch ",
            ),
            (RAFT_STREAM, wide, 400, "a frame of "),
        ] {
            let call = Call::open(&urls.peer, path, vec![frame(&hello), beat.clone()]).await;
            let status = call.status;
            let told = call.end().await;
            assert!(status == code && told.starts_with(text), "{status} {told}");
            refused += 1;
        }
        assert_eq!(counted(&urls, "cairn_peer_callers_refused_total").await, refused);
        members.member(target).wait_for("refused a caller at the port for peers").await;

        // Other paths are only for members too. They limit what they read.
        let much = "x".repeat(70 << 10);
        for (method, path, status) in [("POST", "/leases", 413), ("GET", "/members/hashkv", 400)] {
            assert_eq!(http_request(&urls.peer, method, path, &much).await.0, 403);
            let [cluster, from, to] = [member.cluster_id, other, member.to].map(|id| format!("{id:x}"));
            let names = [("x-etcd-cluster-id", &cluster[..]), ("x-server-from", &from), ("x-raft-to", &to)];
            let told = http_request_with(&urls.peer, method, path, much.as_bytes(), &names).await;
            assert_eq!(told.0, status, "{path}");
        }

        urls.kv().await.put(put("k", "v")).await.expect("it goes on");
        let after = status(&urls).await;
        assert_eq!((after.raft_term, after.leader), (before.raft_term, before.leader), "nothing was read");

        // If no member can vouch for a caller, the refusal says so. A single member knows all members itself.
        for i in [(target + 1) % 3, (target + 2) % 3] {
            members.kill(i);
        }
        // For a while, the member remembers that no one knew the first caller.
        let second = Hello { from: STRANGER + 1, ..stranger };
        let call = Call::open(&urls.peer, RAFT_STREAM, vec![frame(&second), beat.clone()]).await;
        assert_eq!(call.status, 404);
        let told = call.end().await;
        assert!(told.contains("no member that could vouch for it answers"), "{told}");
        let alone = Members::start(1, &[]).await;
        let sole = alone.urls(0);
        let call =
            Call::open(&sole.peer, RAFT_STREAM, vec![frame(&hello(&sole, STRANGER).await), beat]).await;
        assert_eq!(call.status, 404);
        assert!(call.end().await.starts_with(unknown));
    });
}

#[test]
fn what_no_member_sends_ends_its_connection_and_nothing_else() {
    run(async {
        // A stall of the machine must not begin another term, because a message of an earlier one is only ignored.
        let mut members = Members::start(3, &["--election-timeout=4000"]).await;
        let gone = members.id(2).await;
        members.kill(2);
        let leader = members.leader().await;
        let target = 1 - leader;
        let urls = members.urls(target);
        let hello = hello(&urls, gone).await;
        let term = status(&urls).await.raft_term;
        let of = |kind: i32| PeerMessage { kind, to: hello.to, from: gone, term, ..Default::default() };
        let (beat, append) = (of(MessageKind::Heartbeat as i32), of(MessageKind::Append as i32));
        let entry = |index, term| PeerEntry { index, term, ..Default::default() };
        let message = |message: PeerMessage| frame(&MessageBatch { messages: vec![message] });
        let nonsense = [
            ("a campaign of one's own", message(of(0))),
            ("a beat of one's own", message(of(1))),
            ("a transfer", message(of(13))),
            ("a kind that is not known", message(of(99))),
            ("another's", message(PeerMessage { from: members.id(leader).await, ..beat.clone() })),
            ("for another", message(PeerMessage { to: gone, ..beat.clone() })),
            ("no term", message(PeerMessage { term: 0, ..beat.clone() })),
            ("a term of no election", message(PeerMessage { term: u64::MAX, ..beat.clone() })),
            ("more than a log can have", message(PeerMessage { commit: u64::MAX, ..beat.clone() })),
            ("more than there is, of no leader", message(PeerMessage { commit: 1 << 40, ..beat })),
            (
                "a gap",
                message(PeerMessage {
                    index: 3,
                    log_term: 1,
                    entries: vec![entry(5, term)],
                    ..append.clone()
                }),
            ),
            (
                "a term of the future",
                message(PeerMessage { index: 3, log_term: 1, entries: vec![entry(4, term + 1)], ..append }),
            ),
            ("no batch", raw_frame(&[0xff; 9])),
            ("too many", frame(&MessageBatch { messages: vec![PeerMessage::default(); MESSAGES_MAX + 1] })),
            ("too large", Bytes::from_static(&[0, 0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0])),
            ("packed", Bytes::from_static(&[1, 0, 0, 0, 0, 0, 0, 0, 0])),
            ("a wrong checksum", Bytes::from_static(&[0, 0, 0, 0, 1, 0, 0, 0, 0, 7])),
        ];
        for (at, (what, bytes)) in nonsense.iter().enumerate() {
            let call = Call::open(&urls.peer, RAFT_STREAM, vec![frame(&hello)]).await;
            assert_eq!(call.status, 200, "{what}: it is one of them");
            call.frames.send(bytes.clone()).await.expect("there is room");
            // This end keeps the body open, so only the other end can end the call.
            let frames = call.frames.clone();
            call.end().await;
            drop(frames);
            let refused = until(|| async {
                Some(counted(&urls, "cairn_peer_messages_refused_total").await).filter(|n| *n > at as u64)
            });
            assert_eq!(refused.await, at as u64 + 1, "{what}");
        }
        let daemon = members.member(target);
        daemon.wait_for("refused a message of a peer").await;
        daemon.read_all();
        let told = daemon.lines().iter().filter(|line| line["msg"] == "refused a message of a peer").count();
        assert!(told < nonsense.len(), "{told} lines");
        urls.kv().await.put(put("k", "v")).await.expect("it goes on");
        assert_eq!(status(&urls).await.raft_term, term);
        assert_eq!(members.hashes().await.len(), 1);
    });
}

const UPGRADE_ADVICE: &str = "upgrade through 0.4.0";

fn gives_upgrade_advice(line: &serde_json::Value) -> bool {
    line["error"].as_str().is_some_and(|error| error.contains(UPGRADE_ADVICE))
}

#[test]
fn a_caller_before_0_4_is_told_to_upgrade_and_is_not_heard() {
    run(async {
        let mut members = Members::start(1, &[]).await;
        let urls = members.urls(0);
        let old = add(&urls, &MemberUrls::new("old"), true).await.member.expect("the new one").id;
        let hello = hello(&urls, old).await;
        let term = status(&urls).await.raft_term;
        let beat = PeerMessage {
            kind: MessageKind::Heartbeat as i32,
            from: old,
            to: hello.to,
            term: term + 1,
            ..Default::default()
        };
        let frames = vec![frame(&hello), frame(&MessageBatch { messages: vec![beat] })];
        for path in [RAFT_STREAM, SNAPSHOT, "/cairn.peer.v1.Peers/Resend"] {
            // This is the newest header of 0.3.0.
            let call = Call::open_with(&urls.peer, path, frames.clone(), "x-cairn-knows-compression").await;
            assert_eq!(call.status, 412, "{path}");
            assert!(call.end().await.contains(UPGRADE_ADVICE), "{path}");
        }
        members.member(0).wait_for_line("the refusal", gives_upgrade_advice).await;
        assert_eq!(status(&urls).await.raft_term, term);
        assert_eq!(Call::open(&urls.peer, RAFT_STREAM, vec![frame(&hello)]).await.status, 200);
    });
}

#[test]
fn a_peer_that_answers_like_0_3_gets_no_message() {
    run(async {
        let mut members = Members::start(1, &[]).await;
        let old = MemberUrls::new("old");
        let listener = TcpListener::bind(old.peer.replace("http://", "")).await.expect("the port is ours");
        let added = add(&members.urls(0), &old, true).await;
        let cluster_id = added.header.expect("a header").cluster_id;
        // The first three fields of a hello have the tags of a welcome's cluster, member and protocol.
        let welcome = frame(&Hello {
            cluster_id,
            from: added.member.expect("the new one").id,
            to: 1,
            ..Hello::default()
        });

        let (calls, mut called) = mpsc::unbounded_channel();
        let respond = service_fn(move |request: http::Request<Incoming>| {
            let (frames, response) = mpsc::channel(1);
            frames.try_send(welcome.clone()).expect("there is room");
            calls.send((request.into_body(), frames)).expect("the test listens");
            std::future::ready(Ok::<_, Infallible>(http::Response::new(body::<Infallible>(response))))
        });
        let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                tokio::spawn(server.serve_connection(TokioIo::new(socket), respond.clone()));
            }
        });
        // The member dials twice at first: once for heartbeats, and once for entries.
        for _ in 0..2 {
            let (request, _response) = called.recv().await.expect("a handshake");
            let mut frames = FrameReader::new(request, 1 << 20);
            frames.expect::<Hello>().await.expect("a hello");
            let next = timeout(WAIT_MAX, frames.next()).await.expect("the member hangs up");
            assert!(!matches!(next, Ok(Some(_))), "{next:?}");
        }
        members.member(0).wait_for_line("the refusal", gives_upgrade_advice).await;
    });
}

/// Asks for an upgrade in the name of a member. Returns the status, and the connection after the head of the response.
async fn request_upgrade(url: &str, hello: &Hello) -> (u16, BufReader<TcpStream>) {
    let mut stream =
        TcpStream::connect(url.strip_prefix("http://").expect("a URL")).await.expect("it listens");
    let body = frame(hello);
    let fields =
        format!("host: m\r\nconnection: upgrade\r\nupgrade: cairn-frames\r\ncontent-length: {}", body.len());
    let head = format!("POST {RAFT_STREAM} HTTP/1.1\r\n{SINCE_0_4}: true\r\n{fields}\r\n\r\n");
    stream.write_all(&[head.as_bytes(), &body].concat()).await.expect("it reads");
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(stream.read_line(&mut head).await.expect("a response"), 0, "{head}");
    }
    (head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status"), stream)
}

// rule: CL-5
#[test]
fn members_upgrade_their_connections_for_entries_and_nobody_else_can() {
    run(async {
        let mut members = Members::start(3, &[PATIENT]).await;
        let gone = members.id(2).await;
        members.member(0).wait_for_line("an upgrade", |line| line["upgraded"] == true).await;
        members.kill(2);
        let urls = members.urls(0);
        let member = hello(&urls, gone).await;
        for (hello, status) in [
            (Hello { from: STRANGER, ..member.clone() }, 404),
            (Hello { cluster_id: 7, ..member.clone() }, 412),
            (Hello { to: STRANGER, ..member.clone() }, 403),
        ] {
            assert_eq!(request_upgrade(&urls.peer, &hello).await.0, status, "{hello:?}");
        }

        let (status, mut stream) = request_upgrade(&urls.peer, &member).await;
        assert_eq!(status, 101);
        let of_another = PeerMessage { from: STRANGER, to: member.to, ..Default::default() };
        stream
            .write_all(&[raw_frame(&[]), frame(&MessageBatch { messages: vec![of_another] })].concat())
            .await
            .expect("it reads");
        drop(timeout(WAIT_MAX, stream.read_to_end(&mut Vec::new())).await.expect("the member hangs up"));
        assert_eq!(counted(&urls, "cairn_peer_messages_refused_total").await, 1);
    });
}

/// Passes HTTP/2 on to `target`. Of all other connections, it passes at most the request and its response.
async fn pass_only_http2(listener: TcpListener, target: String, passes_request: bool) {
    while let Ok((mut near, _)) = listener.accept().await {
        let target = target.clone();
        tokio::spawn(async move {
            let mut first = Vec::with_capacity(64 << 10);
            near.read_buf(&mut first).await?;
            let mut far = TcpStream::connect(target).await?;
            if first.starts_with(b"PRI") {
                far.write_all(&first).await?;
                return copy_bidirectional(&mut near, &mut far).await;
            }
            if passes_request {
                far.write_all(&first).await?;
            }
            let (mut reader, mut writer) = near.split();
            let mut dropped = sink();
            tokio::try_join!(copy(&mut reader, &mut dropped), copy(&mut far, &mut writer))
        });
    }
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn entries_use_http2_behind_a_proxy_that_drops_the_upgrade_or_what_follows_it() {
    run(async {
        for passes_request in [false, true] {
            let all_urls: Vec<_> = (0..3).map(|i| MemberUrls::new(format!("m{i}"))).collect();
            let hidden = MemberUrls::new("hidden").peer;
            let listener =
                TcpListener::bind(all_urls[2].peer.replace("http://", "")).await.expect("the port is ours");
            tokio::spawn(pass_only_http2(listener, hidden.replace("http://", ""), passes_request));
            let listens = |i, _: &MemberUrls| {
                (i == 2).then(|| format!("--listen-peer-urls={hidden}")).into_iter().collect()
            };
            let mut members = Members::start_at(all_urls, listens).await;
            for i in [0, 1] {
                members.member(i).wait_for_line("HTTP/2", |line| line["upgraded"] == false).await;
            }
            members.urls(2).kv().await.put(put("k", "v")).await.expect("it gets the entry");
            assert_eq!(members.hashes().await.len(), 1);
        }
    });
}

/// Passes all connections on to `target`. Ends those with HTTP/2 when `cut` is notified.
async fn cut_http2(listener: TcpListener, target: String, cut: Arc<Notify>) {
    while let Ok((mut near, _)) = listener.accept().await {
        let (target, cut) = (target.clone(), cut.clone());
        tokio::spawn(async move {
            let is_cut = cut.notified();
            let mut start = [0; 3];
            near.read_exact(&mut start).await?;
            let mut far = TcpStream::connect(target).await?;
            far.write_all(&start).await?;
            tokio::select! {
                copied = copy_bidirectional(&mut near, &mut far) => copied.map(drop),
                () = is_cut, if start == *b"PRI" => Ok(()),
            }
        });
    }
}

#[test]
fn the_connection_for_requests_is_replaced_without_the_one_for_entries() {
    run(async {
        let all_urls: Vec<_> = (0..2).map(|i| MemberUrls::new(format!("m{i}"))).collect();
        let hidden = MemberUrls::new("hidden").peer;
        let listener =
            TcpListener::bind(all_urls[1].peer.replace("http://", "")).await.expect("the port is ours");
        let cut = Arc::new(Notify::new());
        tokio::spawn(cut_http2(listener, hidden.replace("http://", ""), cut.clone()));
        let listens = |i, _: &MemberUrls| {
            let url = (i == 1).then(|| format!("--listen-peer-urls={hidden}"));
            url.into_iter().chain([PATIENT.to_owned()]).collect()
        };
        let mut members = Members::start_at(all_urls, listens).await;
        let is_upgrade = |line: &serde_json::Value| line["upgraded"] == true;
        members.member(0).wait_for_line("an upgrade", is_upgrade).await;

        cut.notify_waiters();
        members.member(0).wait_for("replaced the connection for requests to a peer").await;
        assert_eq!(members.member(0).lines().iter().filter(|line| is_upgrade(line)).count(), 1);
    });
}

/// Answers every caller at this address that it was removed.
async fn deny_all(address: &str) -> tokio::task::JoinHandle<()> {
    let listener = TcpListener::bind(address).await.expect("nobody is there any more");
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let response = service_fn(|_: http::Request<Incoming>| async {
                let body = Full::new(Bytes::from("cannot process message from removed member\n"));
                http::Response::builder().status(403).body(body)
            });
            let serving = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(serving.serve_connection(TokioIo::new(stream), response));
        }
    })
}

// rule: CL-5
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn no_member_ends_because_who_took_the_address_of_another_says_that_it_was_removed() {
    run(async {
        let mut members = Members::start(3, &[]).await;
        let gone = (members.leader().await + 1) % 3;
        let address = members.urls(gone).peer.replace("http://", "");
        members.kill(gone);
        let denying = deny_all(&address).await;
        for i in members.live() {
            let message = "a peer says that this member was removed, and no other has said so yet";
            members.member(i).wait_for(message).await;
        }
        for i in members.live() {
            members.urls(i).kv().await.put(put("k", "v")).await.expect("they go on");
        }
        denying.abort();
        denying.await.expect_err("it was ended");
        members.restart(gone).await;
        assert_eq!(members.hashes().await.len(), 1);
    });
}

// rule: CL-5
#[test]
fn one_member_has_few_connections_to_another() {
    run(async {
        let mut members = Members::start(3, &[]).await;
        let gone = members.id(2).await;
        members.kill(2);
        let urls = members.urls(0);
        let hello = frame(&hello(&urls, gone).await);
        let mut calls = Vec::new();
        for _ in 0..8 {
            calls.push(Call::open(&urls.peer, RAFT_STREAM, vec![hello.clone()]).await);
        }
        let newest = calls.split_off(2);
        for call in calls {
            assert_eq!(call.status, 200);
            call.end().await;
        }
        for call in newest {
            let ended = timeout(Duration::from_millis(50), call.end()).await;
            assert!(ended.is_err(), "the newest stay");
        }
    });
}

// rule: BO-7, RT-5
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_member_that_was_away_follows_a_leader_that_it_never_heard_of() {
    run(async {
        // The cluster replaces one of four members while another is down. The strict check would refuse that as
        // unhealthy.
        let mut members = Members::start(3, &["--strict-reconfig-check=false"]).await;
        let away = (members.leader().await + 1) % 3;
        let (stays, goes) = ((away + 1) % 3, (away + 2) % 3);
        let new = members.join(MemberUrls::new("new"), &["--strict-reconfig-check=false".to_owned()]);
        members.kill(away);
        let through = members.urls(stays);
        let id = add(&through, &members.urls(new), false).await.member.expect("the new one").id;
        members.restart(new).await;
        let gone = members.id(goes).await;
        remove(&through, gone).await;
        assert_eq!(members.member(goes).ended().await.code(), Some(0));
        let leader = members.leader().await;
        if leader != new {
            let to = pb::MoveLeaderRequest { target_id: id };
            members.urls(leader).maintenance().await.move_leader(to).await.expect("it moves");
        }
        assert_eq!(members.leader().await, new);

        members.restart(away).await;
        assert_eq!(members.leader().await, new, "it is followed");
        members.urls(new).kv().await.put(put("k", "v")).await.expect("written");
        assert_eq!(members.hashes().await.len(), 1, "it has what the others have");
        // The new member counts: without it the cluster has no quorum.
        members.kill(stays);
        until(|| async { members.urls(new).kv().await.put(put("l", "v")).await.ok() }).await;
        assert_eq!(members.hashes().await.len(), 1);
    });
}
