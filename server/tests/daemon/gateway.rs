// SPDX-License-Identifier: Apache-2.0
//! Tests the guards and bounds of the JSON gateway. `tests/http/compare.py` compares its answers with etcd's.

use crate::{
    auth::{FLAGS, Users},
    support::{quiet_end, run, start_daemon},
    web::{UPGRADE, heard, metric_becomes, send, socket},
};
use cairn_proto::{errors, etcdserverpb as pb};
use cairn_tests::process::anonymous_memory;
use cairn_tests::server::{Listener, Server};
use std::{process::Command, time::Duration};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

pub(crate) const KEY: &str = r#"{"key":"aw=="}"#;
const WATCH: &str = r#"{"create_request":{"key":"aw=="}}"#;
const REST: &str = "--rest-prefix=/kv";
const SITE: &str = "http://site.example:8080";

/// Returns the statuses of a put by JSON, a WebSocket, a plain put, and a change of the log's level.
async fn statuses(daemon: &Server, header: (&str, &str)) -> [u16; 4] {
    statuses_with(daemon, &[header]).await
}

async fn statuses_with(daemon: &Server, headers: &[(&str, &str)]) -> [u16; 4] {
    [
        send(daemon, "POST /v3/kv/put", headers, KEY).await.status,
        send(daemon, "GET /v3/watch", &[UPGRADE, headers].concat(), "").await.status,
        send(daemon, "PUT /kv/k", headers, "v").await.status,
        send(daemon, "PUT /config/local/log", headers, r#"{"Level":"INFO"}"#).await.status,
    ]
}

const SERVED: [u16; 4] = [200, 101, 204, 204];

#[test]
fn a_page_of_another_origin_is_refused_unless_cors_names_it() {
    run(async {
        let daemon = start_daemon(&[REST]).await;
        for origin in [SITE, "null", "http://localhost:1", "http://localhost.example"] {
            assert_eq!(statuses(&daemon, ("origin", origin)).await, [403; 4], "{origin}");
        }
        assert_eq!(send(&daemon, "GET /kv/k", &[], "").await.status, 404, "nothing was written");
        assert_eq!(statuses(&daemon, ("content-type", "text/plain")).await, SERVED);
        assert_eq!(statuses(&daemon, ("origin", "http://localhost")).await, SERVED);
        for (cors, others) in [(SITE, [403; 4]), ("*", SERVED)] {
            let daemon = start_daemon(&[REST, &format!("--cors={cors}")]).await;
            assert_eq!(statuses(&daemon, ("origin", SITE)).await, SERVED);
            assert_eq!(statuses(&daemon, ("origin", "http://other.example")).await, others);
        }
    });
}

#[test]
fn a_preflight_is_granted_only_to_an_origin_that_cors_names() {
    run(async {
        for (flags, is_granted) in
            [(&[][..], false), (&["--cors=http://other.example:80"], false), (&["--cors=*"], true)]
        {
            let daemon = start_daemon(flags).await;
            let reply = send(&daemon, "OPTIONS /etcdserverpb.KV/Put", &[("origin", SITE)], "").await;
            assert_eq!(reply.headers.contains_key("access-control-allow-origin"), is_granted, "{flags:?}");
        }
    });
}

// rule: HT-6
#[test]
fn a_host_that_is_not_on_the_list_reaches_no_call() {
    run(async {
        let daemon = start_daemon(&[REST, "--host-whitelist=localhost"]).await;
        assert_eq!(statuses(&daemon, ("host", "rebound.example:2379")).await, [421; 4]);
        assert_eq!(send(&daemon, "GET /kv/k", &[], "").await.status, 404, "nothing was written");
        assert_eq!(statuses(&daemon, ("host", "localhost:2379")).await, SERVED);
    });
}

// rule: HT-6
#[test]
fn a_page_is_served_only_at_a_host_that_the_member_knows() {
    let from_page_at = async |daemon: &Server, host: &str| {
        statuses_with(daemon, &[("host", host), ("origin", &format!("http://{host}"))]).await
    };
    run(async {
        let daemon = start_daemon(&[REST, "--advertise-client-urls=http://m1.example:2379"]).await;
        assert_eq!(from_page_at(&daemon, "site.example:8080").await, [421; 4]);
        assert_eq!(send(&daemon, "GET /kv/k", &[], "").await.status, 404, "nothing was written");
        for host in ["localhost:1", "127.0.0.1:1", "[::1]:1", "M1.example:2379"] {
            assert_eq!(from_page_at(&daemon, host).await, SERVED, "{host}");
        }
        let host = ("host", "site.example:8080");
        assert_eq!(statuses(&daemon, host).await, SERVED, "a program may use any name");
        let language = ("accept-language", "*");
        assert_eq!(send(&daemon, "GET /kv/k", &[host, language], "").await.status, 421);
        let of_node_js = [host, language, ("sec-fetch-mode", "cors")];
        assert_eq!(send(&daemon, "GET /kv/k", &of_node_js, "").await.status, 200);
        for flag in ["--host-whitelist=site.example", "--cors=*", &format!("--cors={SITE}")] {
            let daemon = start_daemon(&[REST, flag]).await;
            assert_eq!(from_page_at(&daemon, "site.example:8080").await, SERVED, "{flag}");
        }
    });
}

#[test]
fn the_peer_port_serves_no_browser() {
    run(async {
        let daemon = start_daemon(&["--cors=*"]).await;
        for (headers, status) in
            [("", 200), ("origin: http://localhost\r\n", 403), ("accept-language: en\r\n", 403)]
        {
            let response =
                crate::http::request(daemon.addresses(Listener::Peer)[0], "GET", "/members", headers).await;
            assert_eq!(response.status, status, "{headers}");
        }
    });
}

#[test]
fn a_token_counts_over_cors_and_websocket_with_and_without_bearer() {
    run(async {
        let daemon = start_daemon(&[FLAGS[0], &format!("--cors={SITE}")]).await;
        let users = Users::of(&daemon, &[]).await;
        let asked = send(&daemon, "OPTIONS /v3/kv/put", &[("origin", SITE)], "").await;
        assert_eq!(asked.headers["access-control-allow-headers"], "accept, content-type, authorization");
        let refused = Some(errors::CANCEL_INVALID_AUTH_TOKEN.text);
        for (token, status, reason) in [(users.tokens["root"].as_str(), 200, None), ("wrong.1", 401, refused)]
        {
            for before in ["", "Bearer "] {
                let headers = [("origin", SITE), ("authorization", &format!("{before}{token}"))];
                let reply = send(&daemon, "POST /v3/kv/put", &headers, KEY).await;
                assert_eq!(reply.status, status);
                assert_eq!(reply.headers["access-control-allow-origin"], SITE);
            }
            let protocol = "sec-websocket-protocol";
            for (name, before) in
                [(protocol, "Bearer, "), (protocol, ""), ("cookie", "a=b; token="), ("authorization", "")]
            {
                let (mut socket, head) =
                    socket(&daemon, "/v3/watch", &[(name, &format!("{before}{token}"))], WATCH);
                let first = &heard(&mut socket)["result"];
                assert_eq!(
                    (&first["created"], first["cancel_reason"].as_str()),
                    (&true.into(), reason),
                    "{name}"
                );
                assert_eq!(head.contains("sec-websocket-protocol: Bearer\r"), before == "Bearer, ");
            }
        }
    });
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_stream_ends_with_its_client_and_tells_its_client_of_a_stop() {
    run(async {
        let mut daemon = start_daemon(&[]).await;
        let open = async || {
            (send(&daemon, "POST /v3/watch", &[], WATCH).await, socket(&daemon, "/v3/watch", &[], WATCH).0)
        };
        let (leaving, (mut plain, mut web)) = (open().await, open().await);
        metric_becomes(&daemon, "etcd_debugging_mvcc_watcher_total", 4).await;
        drop(leaving);
        metric_becomes(&daemon, "etcd_debugging_mvcc_watcher_total", 2).await;
        assert_eq!(heard(&mut socket(&daemon, "/v3/watch", &[], "{]}").0)["error"]["code"], 3);
        assert_eq!(plain.json().await, heard(&mut web));
        quiet_end(&mut daemon).await;
        for last in [plain.json().await, heard(&mut web)] {
            assert_eq!(last["error"]["message"], errors::STOPPED.text);
        }
        assert!(web.read().expect("a last frame").is_close());
    });
}

#[test]
fn a_websocket_message_may_hold_several_requests_or_a_part_of_one() {
    let daemon = run(start_daemon(&[]));
    let (mut web, _) = socket(&daemon, "/v3/lease/keepalive", &[], "{\"ID\":1}\n{\"ID\":2} {\"ID\"");
    for part in ["", ":3", "}{\"ID\":4}"] {
        web.send(part.into()).expect("sent");
    }
    for id in ["1", "2", "3", "4"] {
        assert_eq!(heard(&mut web)["result"]["ID"], id);
    }
}

#[test]
fn a_later_websocket_request_that_is_unreadable_leaves_the_watchers_alone() {
    run(async {
        let daemon = start_daemon(&[]).await;
        let (mut web, _) = socket(&daemon, "/v3/watch", &[], &format!("{WATCH} nonsense {WATCH}"));
        assert_eq!(heard(&mut web)["result"]["created"], true);
        web.send(tungstenite::Message::Ping("there?".into())).expect("sent");
        assert!(web.read().expect("an answer").is_pong());
        assert_eq!(send(&daemon, "POST /v3/kv/put", &[], KEY).await.status, 200);
        assert_eq!(heard(&mut web)["result"]["events"][0]["kv"]["key"], "aw==");
    });
}

#[test]
fn a_request_in_many_websocket_messages_has_the_bound_of_one() {
    let daemon = run(start_daemon(&["--max-request-bytes=1024"]));
    let (mut web, _) = socket(&daemon, "/v3/watch", &[], "{");
    for _ in 0..2 {
        web.send(" ".repeat(600 << 10).into()).expect("sent");
    }
    assert_eq!(heard(&mut web)["error"]["code"], 8);
}

#[test]
fn a_request_in_a_chunked_body_is_answered_before_the_next_one_comes() {
    run(async {
        let daemon = start_daemon(&[]).await;
        let (from, mut to) =
            tokio::net::TcpStream::connect(daemon.address()).await.expect("it listens").into_split();
        let mut lines = BufReader::new(from).lines();
        to.write_all(b"POST /v3/lease/keepalive HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n")
            .await
            .expect("sent");
        for id in 1..4 {
            to.write_all(format!("3\r\n{{\"I\r\n5\r\nD\":{id}}}\r\n").as_bytes()).await.expect("sent");
            let mut line = String::new();
            while !line.starts_with('{') {
                line = lines.next_line().await.expect("text").expect("the stream goes on");
            }
            assert!(line.contains(&format!("\"ID\":\"{id}\"")), "{line}");
        }
    });
}

#[test]
fn a_stream_beyond_the_share_of_its_address_waits_and_holds_up_no_other_call() {
    run(async {
        let daemon = start_daemon(&["--max-concurrent-streams=2"]).await;
        let watch = || send(&daemon, "POST /v3/watch", &[], WATCH);
        let (first, second) = (watch().await, watch().await);
        assert_eq!((first.status, second.status), (200, 200), "an address gets as many as the flag says");
        let mut third = Box::pin(watch());
        assert!(tokio::time::timeout(Duration::from_millis(200), &mut third).await.is_err());
        assert_eq!(send(&daemon, "POST /v3/kv/range", &[], KEY).await.status, 200);
        drop(first);
        assert_eq!(third.await.status, 200);
    });
}

#[test]
fn a_websocket_carries_large_messages_in_any_frames_and_refuses_a_wrong_order() {
    use tungstenite::protocol::frame::{
        Frame,
        coding::{Data, OpCode},
    };
    run(async {
        let daemon = start_daemon(&[]).await;
        let (mut web, _) = socket(&daemon, "/v3/watch", &[], "");
        let (key, value) = ("a2tr".repeat(30_000), "dnZ2".repeat(100_000));
        let create = format!(r#"{{"é":1,"create_request":{{"key":"{key}"}}}}"#).into_bytes();
        let mut part = |bytes: &[u8], kind, is_last| {
            let frame = Frame::message(bytes.to_vec(), OpCode::Data(kind), is_last);
            web.send(tungstenite::Message::Frame(frame)).expect("sent");
        };
        // The first frame ends inside a character.
        part(&create[..3], Data::Text, false);
        part(&create[3..], Data::Continue, true);
        assert_eq!(heard(&mut web)["result"]["created"], true);
        let put = format!(r#"{{"key":"{key}","value":"{value}"}}"#);
        assert_eq!(send(&daemon, "POST /v3/kv/put", &[], put).await.status, 200);
        assert_eq!(heard(&mut web)["result"]["events"][0]["kv"]["value"], value);
        let stray = Frame::message(Vec::new(), OpCode::Data(Data::Continue), true);
        web.send(tungstenite::Message::Frame(stray)).expect("sent");
        assert_eq!(heard(&mut web)["error"]["code"], 3);
    });
}

#[test]
fn the_bound_on_depth_holds_in_fields_that_are_ignored() {
    run(async {
        let daemon = start_daemon(&[]).await;
        for (lists, status) in [(126, 200), (127, 400)] {
            let body = format!(r#"{{"key":"aw==","[\"[":{}{}}}"#, "[".repeat(lists), "]".repeat(lists));
            assert_eq!(send(&daemon, "POST /v3/kv/range", &[], body).await.status, status, "{lists}");
        }
    });
}

#[test]
#[ignore = "needs curl"]
fn curl_sees_the_refusal_of_a_large_body() {
    let daemon = run(start_daemon(&[]));
    for (bytes, path, code) in [(20 << 20, "kv/put", 8), (20 << 20, "watch", 8), (1 << 20, "nothing", 5)] {
        std::fs::write(daemon.dir().join("body"), vec![b' '; bytes]).expect("written");
        for protocol in ["--http1.1", "--http2-prior-knowledge"] {
            let mut curl = Command::new("curl");
            curl.args(["-sS", "-m", "60", "--noproxy", "*", protocol, "--data-binary", "@body"]);
            let said = curl
                .arg(format!("{}/v3/{path}", daemon.url()))
                .current_dir(daemon.dir())
                .output()
                .expect("curl");
            assert!(
                said.status.success() && said.stdout.starts_with(format!("{{\"code\":{code},").as_bytes()),
                "{protocol} {path}: {said:?}"
            );
        }
    }
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_large_answer_is_translated_while_its_client_reads() {
    const PAIRS: usize = 200;
    const VALUE_BYTES: usize = 120_000;
    const CLIENTS: usize = 20;
    run(async {
        let daemon = start_daemon(&[]).await;
        let mut kv = daemon.client().await.kv;
        for key in 0..PAIRS {
            let put = pb::PutRequest {
                key: key.to_string().into(),
                value: vec![0; VALUE_BYTES].into(),
                ..Default::default()
            };
            kv.put(put).await.expect("put");
        }
        let (before, mut unread) = (anonymous_memory(daemon.pid()), Vec::new());
        for _ in 0..CLIENTS {
            unread
                .push(send(&daemon, "POST /v3/kv/range", &[], r#"{"key":"AA==","range_end":"AA=="}"#).await);
        }
        let whole = unread.remove(0).bytes().await.expect("a whole body");
        let grown = anonymous_memory(daemon.pid()).saturating_sub(before) as usize;
        println!("{CLIENTS} answers of {} MiB took {} MiB", whole.len() >> 20, grown >> 20);
        assert!(grown < CLIENTS * whole.len() / 4);
        let whole: serde_json::Value = serde_json::from_slice(&whole).expect("JSON");
        let value = "A".repeat(VALUE_BYTES / 3 * 4);
        assert_eq!(
            whole["kvs"].as_array().expect("pairs").iter().filter(|pair| pair["value"] == value).count(),
            PAIRS
        );
    });
}

#[test]
fn messages_that_are_ready_together_come_in_chunks_of_their_own() {
    run(async {
        let daemon = start_daemon(&[]).await;
        let creates = r#"{"create_request":{"key":"YQ=="}}"#.repeat(20);
        let mut watch = crate::web::send(&daemon, "POST /v3/watch", &[], creates).await;
        let mut lines = 0;
        while lines < 20 {
            let chunk = watch.chunk().await;
            assert!(!chunk[..chunk.len() - 1].contains(&b'\n'), "{chunk:?}");
            lines += usize::from(chunk.ends_with(b"\n"));
        }
    });
}
