// SPDX-License-Identifier: Apache-2.0
//! Tests plain values under `--rest-prefix`.

use crate::{
    auth::{FLAGS, Users},
    support::{run, start_daemon},
    web::{Reply, send},
};
use cairn_proto::authpb::permission::Type;
use cairn_tests::server::Server;
use expect_test::{Expect, expect};

const REST: &str = "--rest-prefix=/kv";

/// Sends each line `REQUEST | BODY | HEADER`, and shows status, `ETag` and body after `->`.
async fn check(daemon: &Server, expected: Expect) {
    let mut shown = String::new();
    for (line, _) in expected.data().lines().filter_map(|line| line.trim_start().split_once("->")) {
        let mut parts = line.split('|').map(str::trim);
        let (request, body) = (parts.next().expect("a request"), parts.next().unwrap_or_default());
        let headers: Vec<_> = parts.filter_map(|header| header.split_once(": ")).collect();
        let mut reply = send(daemon, request, &headers, body).await;
        let text = reply.through("\0").await;
        let tag = reply.headers.get("etag").and_then(|tag| tag.to_str().ok());
        let words: Vec<_> = tag.into_iter().chain(text.lines()).collect();
        shown += format!("{line}-> {} {}", reply.status, words.join(" ")).trim_end();
        shown.push('\n');
    }
    expected.assert_eq(&shown);
}

#[test]
fn a_path_is_a_key_and_its_etag_is_its_revision() {
    run(async {
        assert_eq!(send(&start_daemon(&[]).await, "PUT /kv/a", &[], "").await.status, 404, "off by default");
        let daemon = start_daemon(&[REST]).await;
        let script = expect![[r#"
            GET /kv/a/b                          -> 404 no such key
            PUT /kv/a/b | one | if-none-match: * -> 204 "2"
            PUT /kv/a/b | two | if-none-match: * -> 412 the key's revision does not meet the condition: GET shows it as ETag
            PUT /kv/a/b | two | if-match: "2"    -> 204 "3"
            DELETE /kv/a/b | | if-match: "2"     -> 412 the key's revision does not meet the condition: GET shows it as ETag
            GET /kv/a%2Fb                        -> 200 "3" two
            GET /kv/a/b?rev=2                    -> 200 "2" one
            GET /kv/a/b | | if-none-match: "3"   -> 304 "3"
            GET /kv/a/b?rev=9                    -> 400 etcdserver: mvcc: required revision is a future revision
            PUT /kv/a/%FF | x                    -> 204 "4"
            PUT /kv/b                            -> 204 "5"
            GET /kv/a/?prefix                    -> 200 {"key":"a/b","revision":3,"value":"two"} {"key_base64":"YS//","revision":4,"value":"x"}
            DELETE /kv/a/b?rev=2                 -> 400 DELETE does not take ?rev=2: GET takes prefix, rev=N and watch; DELETE takes prefix
            DELETE /kv/?prefix                   -> 400 the path names no key: GET with ?prefix lists all keys
            DELETE /kv/a/?prefix                 -> 204
            DELETE /kv/a/b                       -> 404 no such key
            GET /kv/a/?prefix                    -> 200
            GET /kv/?prefix                      -> 200 {"key":"b","revision":5,"value":""}
            POST /kv/b                           -> 405 Method Not Allowed
        "#]];
        check(&daemon, script).await;
        let bytes: Vec<u8> = (0..=u8::MAX).cycle().take(1 << 20).collect();
        send(&daemon, "PUT /kv/raw", &[], &bytes).await;
        assert!(send(&daemon, "GET /kv/raw", &[], "").await.bytes().await.expect("whole") == bytes);
        assert_eq!(send(&daemon, "PUT /kv/raw", &[], bytes.repeat(2)).await.status, 413);
    });
}

/// Returns the next event, without the comments of a quiet stream.
async fn event(watch: &mut Reply) -> String {
    loop {
        match watch.through("\n\n").await.trim_end() {
            ":" => {}
            event => return event.replace('\n', " "),
        }
    }
}

#[test]
fn a_watch_resumes_after_the_last_whole_revision() {
    run(async {
        let daemon = start_daemon(&[REST]).await;
        send(&daemon, "PUT /kv/a1", &[], "").await;
        let live = send(&daemon, "GET /kv/a?prefix&watch", &[], "").await;
        send(&daemon, "PUT /kv/a2", &[], "two\nlines").await;
        send(&daemon, "DELETE /kv/a?prefix", &[], "").await;
        let resumed = send(&daemon, "GET /kv/a?prefix&watch&rev=1", &[("last-event-id", "2")], "").await;
        for mut watch in [live, resumed] {
            assert_eq!(watch.headers["content-type"], "text/event-stream");
            for expected in [
                "id: 2",
                r#"event: put data: {"key":"a2","revision":3,"value":"two\nlines"} id: 3"#,
                r#"event: delete data: {"key":"a1","revision":4}"#,
                r#"event: delete data: {"key":"a2","revision":4} id: 4"#,
            ] {
                assert_eq!(event(&mut watch).await, expected);
            }
        }
        send(&daemon, "POST /v3/kv/compaction", &[], r#"{"revision":4}"#).await;
        for request in ["GET /kv/a1?rev=2", "GET /kv/a1?watch&rev=3"] {
            assert_eq!(send(&daemon, request, &[], "").await.status, 410, "{request}");
        }
        assert_eq!(send(&daemon, "GET /kv/a1?watch&rev=4", &[], "").await.status, 200);
    });
}

#[test]
fn plain_values_need_the_same_rights_as_calls() {
    run(async {
        let daemon = start_daemon(&[REST, FLAGS[0]]).await;
        let users = Users::of(&daemon, &[("reader", &[(Type::Read, "a", "")])]).await;
        for (request, expected) in [
            ("PUT /kv/a", [401, 403, 204]),
            ("GET /kv/a", [401, 200, 200]),
            ("GET /kv/a?prefix", [401, 403, 200]),
            ("GET /kv/b?watch", [401, 403, 200]),
            ("DELETE /kv/a", [401, 403, 204]),
        ] {
            let mut statuses = vec![send(&daemon, request, &[], "").await.status];
            for user in ["reader", "root"] {
                statuses
                    .push(send(&daemon, request, &[("authorization", &users.tokens[user])], "").await.status);
            }
            assert_eq!(statuses, expected, "{request}");
        }
    });
}
