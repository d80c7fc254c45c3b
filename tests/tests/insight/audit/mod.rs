// SPDX-License-Identifier: Apache-2.0
//! The audit log, and the question who has deleted a key.
//!
//! Owns      the requests that it must record, and files that are slow or full.
//! Never     judges a time.

mod files;
mod gaps;
mod load;

use super::{HOSTILE, Operator, POLL, WAIT_MAX, assert_harmless, fill, kv_of_user, put};
use cairn_proto::etcdserverpb::{self as pb, request_op::Request, watch_request::RequestUnion};
use cairn_tests::{
    server::{Program, Server},
    tools,
    volume::Volume,
};
use rustix::{
    fs::{CWD, Mode, mkfifoat},
    process::Signal,
};
use serde_json::{Value, json};
use std::{
    fs::{self, File},
    io::{BufRead as _, BufReader},
    path::{Path, PathBuf},
    process::Command,
    time::Instant,
};
use tokio_stream::StreamExt as _;

fn audited(flags: &[&str]) -> Program {
    let flags = [&["--audit-log=audit.log", "--bcrypt-cost=4"], flags].concat();
    flags.into_iter().fold(Program::cairn(), Program::arg)
}

fn log_path(server: &Server) -> PathBuf {
    server.data_dir().with_file_name("audit.log")
}

fn log_of(server: &Server) -> String {
    fs::read_to_string(log_path(server)).expect("the log is there")
}

/// Returns the log and its rotated files, in the order of their names.
fn files_of(server: &Server) -> Vec<PathBuf> {
    let entries = fs::read_dir(log_path(server).parent().expect("a directory")).expect("listed");
    let logs = entries.flatten().filter(|entry| entry.file_name().to_string_lossy().starts_with("audit"));
    let mut files = Vec::from_iter(logs.map(|entry| entry.path()));
    files.sort();
    files
}

/// Returns an operator who searches these files.
fn with_files(files: &[PathBuf]) -> Operator {
    let names = Vec::from_iter(files.iter().map(|file| file.display().to_string()));
    Operator(vec![format!("--files={}", names.join(","))])
}

/// Returns the lines that are no marks.
fn parsed(lines: &str) -> Vec<Value> {
    assert_harmless(lines);
    let all = lines.lines().map(|line| serde_json::from_str::<Value>(line).expect("each line is JSON"));
    all.filter(|line| line["op"] != "mark").collect()
}

/// Makes the key `k` and deletes it.
fn delete_key(operator: &Operator) {
    operator.ok(&["put", "k", "v"]);
    operator.ok(&["del", "k"]);
}

/// Returns the exit status of a search for the deletions of `k`, and how many it has found.
fn count_deletions(operator: &Operator) -> (i32, usize) {
    let output = operator.run(&["audit", "k", "--deleted", "--json"]);
    print!("{}", output.err);
    (output.code, output.out.lines().count())
}

/// Asserts that a search denies the deletion of a key, and names the time for which it does.
#[track_caller]
fn assert_denies(operator: &Operator, key: &str) {
    let text = operator.ok(&["audit", key, "--deleted"]).replace('\n', " ");
    assert!(text.starts_with("The audit log has no deletion for that ") && text.contains(" UTC."), "{text}");
}

/// Asserts that a search for a key without a deletion ends in doubt for this cause. Returns all its doubts.
#[track_caller]
fn assert_doubts(operator: &Operator, key: &str, cause: &str) -> String {
    let output = operator.run(&["audit", key, "--deleted"]);
    assert!(output.code == 8 && output.err.contains(cause), "{}: {}{}", output.code, output.out, output.err);
    assert!(output.out.starts_with("Nothing was found"), "{}", output.out);
    output.err
}

async fn until(what: &str, mut is_done: impl FnMut() -> bool) {
    let began = Instant::now();
    while !is_done() {
        assert!(began.elapsed() < WAIT_MAX, "waited in vain for {what}");
        tokio::time::sleep(POLL).await;
    }
}

/// Returns false after counting the test as skipped.
fn has_program(name: &str) -> bool {
    let is_there = Command::new(name).arg("--version").output().is_ok();
    if !is_there {
        tools::skip(&format!("it needs `{name}`"));
    }
    is_there
}

/// Returns some fields of each line as one text.
fn fields(lines: &str, names: &[&str]) -> Vec<String> {
    let text = |field: &Value| field.as_str().map_or_else(|| field.to_string(), str::to_owned);
    let of_line =
        |line: Value| Vec::from_iter(names.iter().filter_map(|name| line.get(name)).map(text)).join(" ");
    parsed(lines).into_iter().map(of_line).collect()
}

fn delete(key: &'static str) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(Request::RequestDeleteRange(pb::DeleteRangeRequest {
            key: key.into(),
            ..Default::default()
        })),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_command_tells_who_has_deleted_a_key_through_any_member() {
    let mut servers: Vec<_> =
        Server::start_cluster(&audited(&[]), 3).await.into_iter().map(|(_, server)| server).collect();
    let operator = Operator::of(&servers[..1]);
    let mut client = servers[2].client().await;
    fill(
        &client,
        ["/a/direct", "/a/dir/x", "/a/dir/y", "/a/txn", "/a/kept"].map(|key| put(key, 1)).into_iter(),
    )
    .await;
    let lease = client
        .lease
        .lease_grant(pb::LeaseGrantRequest { ttl: 1, id: 0x77 })
        .await
        .expect("granted")
        .into_inner()
        .id;
    client.kv.put(pb::PutRequest { lease, ..put("/a/leased", 1) }).await.expect("put");
    operator.add_user(HOSTILE, "/a/");
    operator.add_user("bob", "/a/d");
    let root = operator.enable_auth();
    let bob = Operator::of(&servers[1..2]).as_user("bob");
    bob.ok(&["del", "/a/direct"]);
    bob.ok(&["del", "/a/dir/", "--prefix"]);
    assert_eq!(bob.run(&["del", "/a/kept"]).code, 1);
    let inner = pb::TxnRequest {
        success: vec![delete("/a/txn")],
        failure: vec![delete("/a/kept")],
        ..Default::default()
    };
    let outer = pb::TxnRequest {
        success: vec![pb::RequestOp { request: Some(Request::RequestTxn(inner)) }],
        ..Default::default()
    };
    let revision = kv_of_user(&mut client, HOSTILE)
        .await
        .txn(outer)
        .await
        .expect("done")
        .into_inner()
        .header
        .expect("a header")
        .revision;

    let who = |key| {
        fields(
            &root.ok(&["audit", key, "--deleted", "--json"]),
            &["source", "user", "method", "key", "count"],
        )
    };
    assert_eq!(who("/a/direct"), ["m1 bob KV/DeleteRange /a/direct 1"]);
    assert_eq!(who("/a/dir/y"), ["m1 bob KV/DeleteRange /a/dir/ 2"]);
    assert_eq!(who("/a/txn"), [format!("m2 {HOSTILE} KV/Txn /a/txn 1")]);
    assert_eq!(
        (who("/a/kept").len(), &root.json(&["audit", "/a/txn", "--deleted"])["revision"]),
        (0, &json!(revision))
    );
    assert_eq!(
        fields(&root.ok(&["audit", "/a/kept", "--json"]), &["op", "result"]),
        ["put OK", "delete PermissionDenied"]
    );
    let began = Instant::now();
    while who("/a/leased").is_empty() && began.elapsed() < WAIT_MAX {
        tokio::time::sleep(POLL).await;
    }
    assert_eq!(
        fields(&root.ok(&["audit", "/a/leased", "--deleted", "--json"]), &["method", "target"]),
        ["Lease/Expiry lease 77"]
    );
    assert!(
        root.screen(&["audit", "/a/", "--prefix", "--deleted"])
            .1
            .contains("UTC  user bob deleted 2 keys below /a/dir/")
    );
    assert_eq!(bob.run(&["audit", "/a/direct"]).code, 1);

    servers[1].stop().await;
    let without_m1 = root.run(&["audit", "/a/direct", "--deleted"]);
    assert!(without_m1.code == 8 && without_m1.err.contains("m1: "), "{}", without_m1.err);
    let file = with_files(&[log_path(&servers[1])]);
    assert_eq!(file.json(&["audit", "/a/direct", "--deleted"])["user"], "bob");
    assert_doubts(&file, "/a/txn", "m2: the log of this member was not searched");
}

#[test]
fn files_are_searched_in_any_order_and_one_that_is_no_log_is_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = |name: &str, text: &[u8]| {
        fs::write(dir.path().join(name), text).expect("written");
        dir.path().join(name).display().to_string()
    };
    let [new, old] = [("new", 2027), ("old", 2026)].map(|(user, year)| {
        let line = json!({"time": format!("{year}-01-01T00:00:00Z"), "user": user, "op": "delete", "key": "k", "count": 1});
        file(user, line.to_string().as_bytes())
    });
    let empty = file("empty", b"");
    let packed = file("packed", b"\x1f\x8b\x08");
    let search =
        |files: String| Operator(Vec::new()).run(&["audit", "k", "--limit=1", "--json", "--files", &files]);
    assert_eq!(fields(&search(format!("{new},{empty},{old}")).out, &["user"]), ["new"]);
    assert_doubts(&with_files(&[old.into()]), "other", "an older version has written them");
    let refused = search(format!("{new},{packed}"));
    assert!(refused.code == 1 && refused.err.contains("packed: it has no line"), "{}", refused.err);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_levels_follow_the_prefixes_and_no_level_has_a_secret() {
    let flags = ["--audit-log-prefix-levels=/quiet/=none,/loud/=all", "--warning-unary-request-duration=1ns"];
    let mut server = Server::start(audited(&flags)).await;
    let operator = Operator::of([&server]);
    let mut client = server.client().await;
    for key in ["/quiet/k", "/loud/k", "/k"] {
        operator.ok(&["put", key, "secret-value"]);
        operator.ok(&["get", key]);
        let watch =
            RequestUnion::CreateRequest(pb::WatchCreateRequest { key: key.into(), ..Default::default() });
        let requests = tokio_stream::iter([pb::WatchRequest { request_union: Some(watch) }]);
        client.watch.watch(requests).await.expect("a stream").into_inner().next().await;
    }
    let list = pb::RangeRequest { key: "/".into(), range_end: "0".into(), ..Default::default() };
    client.kv.range_stream(list).await.expect("listed");
    let root = operator.enable_auth();
    assert_ne!(operator.with("--user=root:wrong-password").run(&["get", "/k"]).code, 0);
    assert_ne!(operator.with("--auth-jwt-token=secret-token.1").run(&["del", "/k"]).code, 0);
    root.ok(&["del", "/", "--prefix"]);
    server.stop().await;
    let mut lines = fields(&log_of(&server), &["method", "op", "key", "target", "count", "result"]);
    lines.retain(|line| !line.contains("Role") && line != "Auth/AuthEnable call FailedPrecondition");
    let expected = [
        "KV/Put put /loud/k OK",
        "KV/Range get /loud/k OK",
        "Watch/Watch watch /loud/k OK",
        "KV/Put put /k OK",
        "KV/RangeStream get / OK",
        "Auth/UserAdd call user root OK",
        "Auth/AuthEnable call OK",
        "Auth/Authenticate call user root InvalidArgument",
        "Auth/Authenticate call user root OK",
        "KV/DeleteRange delete / 3 OK",
    ];
    assert_eq!(lines, expected);
    assert!(
        !["secret-", "-password"].iter().any(|secret| (log_of(&server) + &server.log()).contains(secret))
    );
    let names_user = |line: &str| line.contains("request stats") && line.contains(r#""user":"root""#);
    until("a slow request with its user", || server.log().lines().any(names_user)).await;
}

/// Writes this many lines of over 1 KB. The member's queue holds fewer than 4,000.
async fn write_lines(server: &Server, lines: usize) {
    fill(&server.client().await, (0..lines).map(|number| put(format!("{number:01000}"), 1))).await;
}

/// Returns how many puts the lines have, and how many they say were dropped. Reads until both are `total`.
fn account_for(lines: impl Iterator<Item = String>, total: u64) -> (u64, u64) {
    let mut puts = 0;
    let mut dropped = 0;
    for line in lines.flat_map(|line| parsed(&line)) {
        puts += u64::from(line["op"] == "put");
        dropped += line["count"].as_u64().unwrap_or_default();
        if puts + dropped == total {
            break;
        }
    }
    (puts, dropped)
}

/// Starts a member whose audit log is a pipe that nobody reads yet.
async fn behind_a_pipe(dir: &Path, flags: &[&str]) -> (Server, File) {
    let path = dir.join("pipe");
    mkfifoat(CWD, &path, Mode::RUSR | Mode::WUSR).expect("a pipe");
    let program = audited(flags).arg(format!("--audit-log={}", path.display()));
    let opened = tokio::task::spawn_blocking(|| File::open(path).expect("opened"));
    (Server::start(program).await, opened.await.expect("no panic"))
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_go_on_without_a_file_that_hangs_and_the_lost_lines_are_counted() {
    let dir = tempfile::tempdir().expect("a directory");
    let (server, pipe) = behind_a_pipe(dir.path(), &[]).await;
    write_lines(&server, 12_000).await;
    Operator::of([&server])
        .until(&["doctor"], |report| report["findings"].to_string().contains("audit-drops"))
        .await;
    let (puts, dropped) = account_for(BufReader::new(pipe).lines().map_while(Result::ok), 12_000);
    assert!(puts + dropped == 12_000 && dropped > 3000, "{puts} and {dropped}");
}

#[tokio::test(flavor = "multi_thread")]
async fn with_blocking_a_file_that_hangs_holds_requests_up_and_loses_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let (server, pipe) = behind_a_pipe(dir.path(), &["--audit-log-blocking"]).await;
    let operator = Operator::of([&server]);
    let read = async {
        while operator.with("--command-timeout=500ms").run(&["get", "k"]).code == 0 {}
        let keys = &operator.json(&["status"])["cluster"]["members"][0]["store"]["keys"];
        assert!(keys.as_u64() < Some(12_000), "status still answers, and the writes wait");
        tokio::task::block_in_place(|| {
            account_for(BufReader::new(pipe).lines().map_while(Result::ok), 12_000)
        })
    };
    let client = server.client().await;
    let writes = tokio::spawn(async move {
        fill(&client, (0..12_000).map(|number| put(format!("{number:01000}"), 1))).await
    });
    assert_eq!(read.await, (12_000, 0));
    writes.await.expect("all were written");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_tears_no_line() {
    let Some(volume) = Volume::make(8) else { return };
    let path = volume.path().join("audit.log");
    let mut server = Server::start(audited(&[&format!("--audit-log={}", path.display())])).await;
    write_lines(&server, 1).await;
    Operator::of([&server]).ok(&["audit", "k"]);
    volume.fill();
    write_lines(&server, 99).await;
    let began = Instant::now();
    for awaited in ["cannot write or rotate the audit log", "the audit log is written again"] {
        while !server.log().contains(awaited) {
            assert!(began.elapsed() < WAIT_MAX, "{}", server.log());
            tokio::time::sleep(POLL).await;
        }
        fs::remove_file(volume.path().join("filler")).ok();
    }
    server.stop().await;
    assert_eq!(parsed(&fs::read_to_string(path).expect("read")).len(), 101, "100 puts and a search");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_reads_the_backups_and_a_log_outlives_a_kill_and_a_rename() {
    let mut server = Server::start(audited(&["--audit-log-max-bytes=1000000"])).await;
    let operator = Operator::of([&server]);
    let path = log_path(&server);
    delete_key(&operator);
    write_lines(&server, 128).await;
    assert_eq!((count_deletions(&operator), log_of(&server).contains("DeleteRange")), ((0, 1), false));
    server.kill();
    fs::write(&path, r#"{"time":"2026-"#).expect("a torn line");
    server.restart().await;
    delete_key(&operator);
    assert_eq!(count_deletions(&operator), (8, 2));
    fs::rename(&path, path.with_extension("old")).expect("renamed");
    server.signal(Signal::HUP);
    until("a new file", || path.exists()).await;
    delete_key(&operator);
    assert_eq!(count_deletions(&operator), (8, 2));
    assert_eq!(fields(&log_of(&server), &["key"]).concat(), "kk", "a put and a deletion");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_is_behind_names_the_user_whose_login_it_has_not_applied_yet() {
    let servers: Vec<_> =
        Server::start_cluster(&audited(&[]), 3).await.into_iter().map(|(_, server)| server).collect();
    let operator = Operator::of(&servers);
    operator.add_user("alice", "/a/");
    let root = operator.enable_auth();
    let mut clients = Vec::new();
    let members = &root.json(&["status"])["cluster"]["members"];
    let [leader, follower] =
        ["leader", "follower"].map(|role| (0..3).find(|at| members[at]["role"] == role).expect("a member"));
    for at in [leader, follower] {
        clients.push(servers[at].client().await);
    }
    for round in 0..5 {
        servers[follower].signal(Signal::STOP);
        let login = pb::AuthenticateRequest { name: "alice".into(), password: "user-password".into() };
        let token = clients[0].auth.authenticate(login).await.expect("logged in").into_inner().token;
        let mut request = tonic::Request::new(put(format!("/a/{round}"), 1));
        request.metadata_mut().insert("token", token.parse().expect("ASCII"));
        let wake = async { servers[follower].signal(Signal::CONT) };
        tokio::join!(clients[1].kv.put(request), wake).0.expect("put");
    }
    assert_eq!(fields(&root.ok(&["audit", "/a/", "--prefix", "--json"]), &["user"]), ["alice"; 5]);
}
