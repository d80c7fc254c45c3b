// SPDX-License-Identifier: Apache-2.0
//! `top` and `du` find what is heavy among many keys and clients.
//!
//! Owns      the store and the load for that. `CAIRN_FULL=1` gives them a million keys and 1,000 clients.
//! Never     judges a time.

use super::{HOSTILE, Operator, fill, kv_of_user, put};
use cairn_proto::etcdserverpb as pb;
use cairn_tests::{
    process::{ChildGuard, anonymous_memory, bounded_command},
    scale,
    server::{Program, Server},
    tools,
};
use serde_json::{Value, json};
use std::{
    io::{Read as _, Write as _},
    process::{Command, Stdio},
    time::Duration,
};
use tokio::task::JoinSet;

/// What the member may gain while it counts the load and sums up the keys.
const MORE_MEMORY_MAX: u64 = 64 << 20;

fn sums(node: &Value) -> [u64; 4] {
    ["keys", "live_bytes", "history_changes", "history_bytes"]
        .map(|field| node[field].as_u64().expect("a number"))
}

#[tokio::test(flavor = "multi_thread")]
async fn top_and_du_find_one_heavy_user_and_prefix_among_many() {
    let keys = scale::count(20_000, 1_000_000);
    let clients = scale::count(40, 1000);
    let server = Server::start(Program::cairn().arg("--bcrypt-cost=4")).await;
    let operator = Operator::of([&server]);
    let mut client = server.client().await;
    fill(&client, (0..keys).map(|number| put(format!("/t/{number:07}/k"), 20))).await;
    fill(&client, (0..keys / 200).map(|number| put(format!("/t/z/{number}"), 400))).await;
    operator.add_user("heavy", "/t/");
    for number in 0..clients {
        let name = format!("light-{number}");
        let password = "user-password".to_owned();
        client
            .auth
            .user_add(pb::AuthUserAddRequest { name: name.clone(), password, ..Default::default() })
            .await
            .expect("added");
        client
            .auth
            .user_grant_role(pb::AuthUserGrantRoleRequest { user: name, role: "heavy".into() })
            .await
            .expect("granted");
    }
    let root = operator.enable_auth();
    let mut load = JoinSet::new();
    for number in 0..=clients {
        // One client makes a tenth of all requests. The others each read another key every time.
        let is_heavy = number == clients;
        let name = if is_heavy { "heavy".to_owned() } else { format!("light-{number}") };
        let mut kv = kv_of_user(&mut server.client().await, &name).await;
        let mut pace =
            tokio::time::interval(Duration::from_micros(if is_heavy { 5000 } else { 500 * clients as u64 }));
        load.spawn(async move {
            for turn in 0.. {
                let key = if is_heavy {
                    format!("/t/z/{}", turn % 100)
                } else {
                    format!("/t/{:07}/k", (turn * clients + number) % keys)
                };
                pace.tick().await;
                kv.range(pb::RangeRequest { key: key.into(), ..Default::default() }).await.expect("read");
            }
        });
    }
    let before = anonymous_memory(server.pid());
    root.until(&["top"], |report| report["cluster"]["load"]["users"][0]["name"] == "heavy").await;
    root.until(&["top"], |report| report["cluster"]["load"]["prefixes"][1]["name"] == "/t/z/").await;
    let (_, screen) = root.screen(&["top"]);
    assert!(screen.lines().count() <= 24 && screen.contains("\nheavy ") && screen.contains("  /t/z/ "));
    assert_ne!(root.run(&["top", "--json", "--interval=1s"]).code, 0, "one screen has no interval");
    root.screen(&["du"]);
    let tree = root.json(&["du"]);
    let heavy = &tree["children"][0]["children"][0];
    assert_eq!(
        (&heavy["name"], &heavy["keys"], &tree["keys"]),
        (&json!("/t/z/"), &json!(keys / 200), &json!(keys + keys / 200))
    );
    assert_eq!(tree["is_approximate"], true);
    let more = anonymous_memory(server.pid()).saturating_sub(before);
    println!("score: more-memory-mib {}", more >> 20);
    assert!(
        more < MORE_MEMORY_MAX && load.try_join_next().is_none(),
        "{more} bytes more, or a client has failed"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn du_agrees_with_engine_stats_before_and_after_a_compaction() {
    let mut server = Server::start(Program::cairn()).await;
    let operator = Operator::of([&server]);
    let change =
        |round: usize| (0..6000).map(move |n| put(format!("/p{}/k{n}", n % 3), (n * 7 + round * 131) % 400));
    for is_compacted in [false, true] {
        let client = server.client().await;
        fill(&client, change(0).chain(change(1).step_by(2))).await;
        operator.ok(&["del", "/p1/k1", "--prefix"]);
        fill(&client, change(2).take(900)).await;
        if is_compacted {
            let revision = operator.json(&["status"])["cluster"]["members"][0]["revision"].to_string();
            operator.ok(&["compaction", &revision, "--physical"]);
            fill(&client, change(3).step_by(5)).await;
            operator.ok(&["del", "/p2/k2", "--prefix"]);
            operator.ok(&["defrag", "--command-timeout=60s"]);
        }
        let tree = operator.json(&["du", "--depth=1"]);
        server.stop().await;
        let stats = Command::new(tools::engine())
            .args(["stats", "--json", "--depth=1"])
            .arg(server.data_dir())
            .output();
        let stats: Value = serde_json::from_slice(&stats.expect("engine runs").stdout).expect("JSON");
        let of_engine = stats["prefixes"].as_array().expect("a list").iter().map(|prefix| {
            let [keys, live, changes, stored] = ["keys", "live_bytes", "changes", "stored_bytes"]
                .map(|field| prefix[field].as_u64().expect("a number"));
            (prefix["prefix"].clone(), [keys, live, changes - keys, stored - live])
        });
        let of_du = tree["children"]
            .as_array()
            .expect("a list")
            .iter()
            .map(|node| (node["name"].clone(), sums(node)));
        assert_eq!(Vec::from_iter(of_du), Vec::from_iter(of_engine), "compacted: {is_compacted}");
        assert!(sums(&tree).iter().all(|sum| *sum > 1000) && tree["is_approximate"] == false);
        server.restart().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn du_shows_a_user_only_what_the_user_may_read() {
    let server = Server::start(Program::cairn().arg("--bcrypt-cost=4")).await;
    let operator = Operator::of([&server]);
    let client = server.client().await;
    for value_bytes in [10, 20] {
        fill(
            &client,
            [format!("/a/{HOSTILE}"), "/b/k".to_owned()].map(|key| put(key, value_bytes)).into_iter(),
        )
        .await;
    }
    operator.add_user("alice", "/a/");
    let root = operator.enable_auth();
    let alice = operator.as_user("alice");
    let key_bytes = 3 + HOSTILE.len() as u64;
    assert_eq!(sums(&alice.json(&["du"])), [1, key_bytes + 20, 1, key_bytes + 10]);
    assert_eq!(
        (sums(&alice.json(&["du", "/b/"])), sums(&root.json(&["du", "/b/"]))),
        ([0; 4], [1, 24, 1, 14])
    );
    let (_, screen) = alice.screen(&["du"]);
    assert!(screen.contains(r"<img src=x>\x1b[2J\x0a\u{202e}") && !screen.contains("/b"));
    assert_eq!(operator.run(&["du"]).code, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn top_follows_its_keys_without_colour_and_restores_the_terminal() {
    let server = Server::start(Program::cairn()).await;
    let top = format!(
        "stty cols 80 rows 24; exec {} --endpoints={} top",
        tools::cairnctl().display(),
        server.url()
    );
    let mut command = bounded_command(60);
    command.args(["script", "--quiet", "--return", "--command", &top, "/dev/null"]).env("NO_COLOR", "1");
    let mut child = ChildGuard::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
    let mut keys = child.stdin.take().expect("a pipe");
    let mut terminal = child.stdout.take().expect("a pipe");
    let mut drawn = String::new();
    for (awaited, key) in [("PREFIX", "5"), ("TOOK", "q"), ("\x1b[?1049l", "")] {
        let mut part = [0; 4096];
        while !drawn.contains(awaited) {
            let len = terminal.read(&mut part).expect("read");
            assert!(len > 0, "it ended before {awaited:?}: {drawn:?}");
            drawn += &String::from_utf8_lossy(&part[..len]);
        }
        keys.write_all(key.as_bytes()).expect("written");
    }
    assert!(child.wait().expect("it ends").success() && !drawn.contains("38;5;"), "{drawn:?}");
}
