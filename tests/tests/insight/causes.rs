// SPDX-License-Identifier: Apache-2.0
//! Drills for `doctor` and `status`: each makes one cause of trouble real, and both must name it.
//!
//! Owns      how each cause is made, and how it is ended.
//! Holds     a drill's members keep their data in memory where the machine allows it, so its disk raises nothing.
//! Never     changes a limit of the diagnosis.

use super::{HOSTILE, Operator, fill, put};
use cairn_proto::etcdserverpb::{self as pb, request_op::Request, watch_request::RequestUnion};
use cairn_tests::{
    request::txn,
    server::{Program, Server},
    tools,
    volume::Volume,
};
use rustix::process::Signal;
use serde_json::Value;
use std::{
    path::{Path, PathBuf},
    process::Command,
};
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio_stream::StreamExt as _;

const WARNING: i32 = 8;
const CRITICAL: i32 = 9;

struct Drill {
    servers: Vec<Server>,
    operator: Operator,
    _data: TempDir,
}

impl Drill {
    /// Starts the members `m0`, `m1` and so on, after `prepare` has seen each.
    async fn start(count: usize, prepare: impl Fn(usize, &mut Server)) -> Drill {
        let data = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a directory");
        let mut servers: Vec<_> =
            (0..count).map(|_| Server::idle(Program::cairn().arg("--bcrypt-cost=4"))).collect();
        for (at, server) in servers.iter_mut().enumerate() {
            let has_room =
                rustix::fs::statvfs(data.path()).is_ok_and(|space| space.f_bavail * space.f_frsize > 1 << 30);
            server.give(has_room.then(|| format!("--data-dir={}/{at}", data.path().display())));
            prepare(at, server);
        }
        Server::found_cluster(&mut servers).await;
        Drill { operator: Operator::of(&servers), servers, _data: data }
    }

    async fn of_three() -> Drill {
        Drill::start(3, |_, _| ()).await
    }

    /// Waits until `doctor` names this cause first. Checks that `status` does the same, on one screen.
    async fn expect(&self, id: &str, exit_code: i32, words: &str) -> Value {
        let report = self.operator.until(&["doctor"], |report| report["findings"][0]["id"] == id).await;
        let [doctor, status] = ["doctor", "status"].map(|command| {
            let (code, screen) = self.operator.screen(&[command]);
            assert_eq!(code, exit_code);
            assert!(
                screen.lines().next().is_some_and(|verdict| verdict.contains(words)),
                "no {words:?} in the verdict"
            );
            screen
        });
        assert!(doctor.contains("\n  - ") && doctor.contains("\n  Next: "), "measurements and a next step");
        assert!(status.lines().count() <= 24 && status.contains("\nTo do "));
        report["findings"][0].clone()
    }

    async fn expect_health(&self) -> Value {
        self.operator.until(&["status"], |report| report["severity"] == "healthy").await
    }

    async fn follower(&self) -> usize {
        let report = self.expect_health().await;
        let members = report["cluster"]["members"].as_array().expect("a list");
        members.iter().position(|member| member["role"] == "follower").expect("a follower")
    }

    /// Starts writers that do not pause. They end when the set is dropped.
    async fn write_without_pause(
        &self,
        writers: usize,
        key: &'static str,
        value_bytes: usize,
    ) -> JoinSet<()> {
        let client = self.servers[0].client().await;
        let write = |_| {
            let mut kv = client.kv.clone();
            async move { while kv.put(put(key, value_bytes)).await.is_ok() {} }
        };
        (0..writers).map(write).collect()
    }
}

/// Builds the library that slows a process's syncs, or moves its clock.
fn fault_library(dir: &Path, sync_delay_ms: u32, clock_offset_s: i32) -> PathBuf {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/insight/faults.c");
    let library = dir.join("faults.so");
    let defines = [format!("-DSYNC_DELAY_MS={sync_delay_ms}"), format!("-DCLOCK_OFFSET_S={clock_offset_s}")];
    let built =
        Command::new("cc").args(defines).args(["-shared", "-fPIC", source, "-o"]).arg(&library).status();
    assert!(built.expect("the build needs a C compiler too").success());
    library
}

async fn with_fault_on_m1(sync_delay_ms: u32, clock_offset_s: i32) -> Drill {
    let dir = tempfile::tempdir().expect("a directory");
    let library = fault_library(dir.path(), sync_delay_ms, clock_offset_s);
    Drill::start(3, |at, server| server.set_env("LD_PRELOAD", if at == 1 { library.to_str() } else { None }))
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_healthy_cluster_under_load_raises_nothing() {
    let drill = Drill::of_three().await;
    let mut client = drill.servers[1].client().await;
    let watch = pb::WatchCreateRequest { key: "/app/k".into(), ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(watch)) };
    let mut events = client.watch.watch(tokio_stream::iter([request])).await.expect("a stream").into_inner();
    let mut load = drill.write_without_pause(2, "/app/k", 100).await;
    load.spawn(async move { while events.next().await.is_some() {} });
    let has_history = |report: &Value| {
        assert_eq!(report["findings"], serde_json::json!([]));
        report["cluster"]["members"][0]["history"].as_array().is_some_and(|history| history.len() > 3)
    };
    let report = drill.operator.until(&["status"], has_history).await;
    assert_eq!(
        (&report["cluster"]["spare_voters"], &report["cluster"]["members"][1]["watchers"]),
        (&1.into(), &1.into())
    );
    let (code, screen) = drill.operator.screen(&["status"]);
    assert!(code == 0 && screen.starts_with("Healthy: all 3 members are up, and 1 voter may fail.\n"));
    assert!(
        screen.contains("% on /app/k")
            && screen.contains("became leader")
            && screen.ends_with("Nothing to do.\n")
    );
    assert_eq!(drill.operator.screen(&["doctor"]).0, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_disk_is_named() {
    let drill = with_fault_on_m1(80, 0).await;
    let _load = drill.write_without_pause(1, "k", 10).await;
    drill.expect("slow-disk", WARNING, "the disk of m1 is slow").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clock_that_is_an_hour_off_is_named_even_by_its_own_member() {
    let mut drill = with_fault_on_m1(0, 3600).await;
    for asked in [0, 1] {
        drill.operator = Operator::of([&drill.servers[asked]]);
        drill.expect("clock-off", WARNING, "the clock of m1 is 60 min ahead").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_is_named_until_it_has_room() {
    let Some(volume) = Volume::make(256) else { return };
    let on_volume = |at, server: &mut Server| {
        server.give((at == 2).then(|| format!("--data-dir={}/m2", volume.path().display())))
    };
    let drill = Drill::start(3, on_volume).await;
    drill.expect_health().await;
    volume.fill();
    let load = drill.write_without_pause(1, "k", 100_000).await;
    let finding = drill.expect("disk-full", CRITICAL, "the disk of m2 is full").await;
    assert!(
        finding["next_step"]
            .as_str()
            .is_some_and(|step| step.contains(volume.path().to_str().expect("text")))
    );
    drop(load);
    volume.free();
    drill.expect_health().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_full_of_history_is_named_and_the_advice_ends_it() {
    // Compressed, these values would take sixteen times as long to fill the quota.
    let flags = ["--quota-backend-bytes=16000000", "--compress-values=false"];
    let drill = Drill::start(1, |_, server| server.give(flags.map(String::from))).await;
    drill.write_without_pause(1, "k", 100_000).await.join_all().await;
    let finding = drill.expect("quota-history", CRITICAL, "the quota is full, mostly of history").await;
    let advice = finding["next_step"].as_str().and_then(|step| step.split('`').nth(1)).expect("a command");
    drill.operator.ok(&Vec::from_iter(advice.split(' ').skip(1)));
    drill.expect_health().await;
    let mut kv = drill.servers[0].client().await.kv;
    for number in 0.. {
        if kv.put(put(format!("live/{number}"), 100_000)).await.is_err() {
            break;
        }
    }
    drill.expect("quota-live", CRITICAL, "mostly of live keys").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_follower_is_told_from_one_that_is_down() {
    let mut drill = Drill::of_three().await;
    let follower = drill.follower().await;
    drill.servers[follower].signal(Signal::STOP);
    drill.expect("member-frozen", WARNING, &format!("m{follower} is frozen")).await;
    drill.servers[follower].kill();
    drill.expect("member-down", WARNING, &format!("m{follower} is down")).await;
    drill.servers[follower].restart().await;
    drill.expect_health().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_quorum_is_named_and_so_is_a_cluster_that_is_gone() {
    let mut drill = Drill::of_three().await;
    drill.servers[1..].iter_mut().for_each(Server::kill);
    let finding = drill.expect("no-quorum", CRITICAL, "the quorum is lost").await;
    assert!(finding["next_step"].as_str().is_some_and(|step| step.starts_with("Start m1 and m2")));
    drill.servers[0].kill();
    drill.expect("no-answer", CRITICAL, "no member answers").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_quorum_is_named_although_nobody_can_log_in() {
    let mut drill = Drill::of_three().await;
    let stranger = drill.operator.clone();
    let root = drill.operator.enable_auth();
    root.add_user("alice", "/a/");
    let (code, screen) = stranger.as_user("alice").screen(&["status"]);
    assert!(code == 0 && screen.contains("Only the role root") && !screen.contains("DISK"));
    assert_eq!([stranger.run(&["status"]).code, stranger.as_user("alice").run(&["top"]).code], [1, 1]);
    drill.servers[1..].iter_mut().for_each(Server::kill);
    drill.operator = root.with("--command-timeout=1s");
    drill.expect("no-quorum", CRITICAL, "the quorum is lost").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_authority_near_its_end_is_named() {
    let certs = tempfile::tempdir().expect("a directory");
    for words in [&["init", "--days=10"][..], &["issue", "peer", "peer", "--hosts=127.0.0.1"]] {
        let made =
            Command::new(tools::cairn()).arg("cert").args(words).arg("--dir").arg(certs.path()).output();
        assert!(made.expect("the daemon runs").status.success());
    }
    let files = [("cert", "peer.pem"), ("key", "peer.key"), ("trusted-ca", "ca.pem")];
    let flags = files.map(|(flag, file)| format!("--{flag}-file={}/{file}", certs.path().display()));
    let program = Program { args: flags.into(), ..Program::cairn().secure() };
    let server = Server::start(program).await;
    let drill = Drill { operator: Operator::of([&server]), servers: vec![server], _data: certs };
    drill.expect("authority-ends", WARNING, "an authority that test depends on ends in").await;
    assert_eq!(
        drill.operator.json(&["doctor"])["findings"][1],
        Value::Null,
        "no renewal helps its certificate"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flooding_client_is_named_with_its_prefix() {
    let drill = Drill::start(1, |_, _| ()).await;
    let client = drill.servers[0].client().await;
    fill(&client, (0..1000).map(|number| put(format!("/flood/k{number}"), 10))).await;
    // A sort costs the server far more than the client. So the writes pile up there, however busy the cores are.
    let sort = pb::RangeRequest {
        key: "/flood/k".into(),
        range_end: "/flood/l".into(),
        sort_order: pb::range_request::SortOrder::Descend.into(),
        sort_target: pb::range_request::SortTarget::Value.into(),
        limit: 1,
        ..Default::default()
    };
    let write = txn([Request::RequestPut(put("/flood/k", 100)), Request::RequestRange(sort)]);
    let write_without_pause = |_| {
        let mut kv = client.kv.clone();
        let write = write.clone();
        async move {
            loop {
                kv.txn(write.clone()).await.expect("a flood is served");
            }
        }
    };
    let _flood: JoinSet<()> = (0..500).map(write_without_pause).collect();
    let finding = drill.expect("flooding-client", WARNING, "a client at 127.0.0.1 floods").await;
    assert!(finding["measurements"].to_string().contains("the prefix /flood/k"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_that_is_not_read_is_named_until_it_has_caught_up() {
    let drill = Drill::start(1, |_, _| ()).await;
    let mut watcher = drill.servers[0].client().await;
    let writer = drill.servers[0].client().await;
    let watch = pb::WatchCreateRequest { key: HOSTILE.into(), ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(watch)) };
    let mut events = watcher.watch.watch(tokio_stream::iter([request])).await.expect("a stream").into_inner();
    events.next().await.expect("the watcher is made").expect("no error");
    for _ in 0..400 {
        fill(&writer, [put(HOSTILE, 100_000)].into_iter()).await;
    }
    drill.expect("lagging-watcher", WARNING, r"a watcher of <img src=x>\x1b[2J\x0a\u{202e} is").await;
    let _reader = JoinSet::from_iter([async move { while events.next().await.is_some() {} }]);
    drill.expect_health().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn status_shows_what_etcd_tells() {
    let Some(etcd) = tools::etcd() else { return };
    let servers: Vec<_> =
        Server::start_cluster(&Program::etcd(&etcd), 3).await.into_iter().map(|(_, server)| server).collect();
    let drill =
        Drill { operator: Operator::of(&servers), servers, _data: tempfile::tempdir().expect("a directory") };
    let follower = drill.follower().await;
    assert!(drill.operator.screen(&["status"]).1.contains("This is what etcd's API tells"));
    assert!(drill.operator.run(&["du"]).err.contains("this server is etcd"));
    drill.servers[follower].signal(Signal::STOP);
    drill.expect("member-frozen", WARNING, &format!("m{follower} is frozen")).await;
}

#[test]
fn the_test_of_a_disk_refuses_a_slow_one_and_one_in_memory_and_leaves_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let tools_dir = tempfile::tempdir().expect("a directory");
    let test = |path: &Path, library: &Path| {
        let mut command = Operator(Vec::new()).command(&["doctor", "--json", "--data-dir"]);
        let output = command.arg(path).env("LD_PRELOAD", library).output().expect("cairnctl runs");
        (output.status.code(), serde_json::from_slice::<Value>(&output.stdout).expect("JSON"))
    };
    let (code, report) = test(&dir.path().join("not/yet"), &fault_library(tools_dir.path(), 50, 0));
    assert!(code == Some(CRITICAL) && report["findings"].to_string().contains("slow-disk"), "{report}");
    assert!(report["disk"]["median_ms"].as_f64() >= Some(50.0));
    assert_eq!(std::fs::read_dir(dir.path()).expect("a directory").count(), 0);
    let (code, report) = test(Path::new("/dev/shm"), Path::new(""));
    assert_eq!((code, &report["findings"][0]["id"]), (Some(CRITICAL), &"volatile-disk".into()));
}
