// SPDX-License-Identifier: Apache-2.0
//! Tests the start and end of the process: its log lines and its exit statuses.

use crate::{
    http,
    support::{WAIT_MAX, idle_daemon, kill_running, run, run_to_end, spawn_daemon, start_daemon, until},
};
use cairn_engine::{
    inspect,
    io::{StdVfs, Vfs},
};
use cairn_mvcc::{InspectedStore, SCHEMA};
use cairn_proto::{etcdserverpb as pb, mvccpb::KeyValue};
use cairn_tests::request::put;
use cairn_tests::server::Listener;
use futures_util::stream;
use prost::Message as _;
use rustix::process::{Resource, Rlimit, Signal, getrlimit, prlimit};
use std::{
    fs,
    os::unix::process::ExitStatusExt as _,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};
use tonic::Code;

/// Returns level, message and cause of the last line.
fn last(err: &str) -> [String; 3] {
    let last = err.lines().last().expect("a line");
    let line: serde_json::Value = serde_json::from_str(last).expect("JSON");
    ["level", "msg", "error"].map(|key| line[key].as_str().unwrap_or_default().to_owned())
}

// rule: SD-3
// rule: SD-5
// rule: LIMIT-10
#[test]
fn a_signal_ends_streams_answers_requests_and_loses_nothing() {
    run(async {
        let mut daemon = start_daemon(&[]).await;
        daemon.client().await.kv.put(put("k", "v")).await.expect("put");
        let requests = stream::pending::<pb::WatchRequest>();
        let mut watch = daemon.client().await.watch.watch(requests).await.expect("open").into_inner();
        let mut lock = daemon.client().await.lock;
        let held = cairn_proto::v3lockpb::LockRequest { name: "l".into(), lease: 0 };
        lock.lock(held.clone()).await.expect("free");
        let waiting = tokio::spawn(async move { lock.lock(held).await });
        let begin = Instant::now();
        daemon.signal(Signal::TERM);
        let error = watch.message().await.expect_err("ended");
        assert_eq!((error.code(), error.message()), (Code::Unavailable, "etcdserver: server stopped"));
        drop(watch);
        assert_eq!(waiting.await.expect("no panic").expect_err("given up").code(), Code::Unavailable);
        let status = daemon.ended().await;
        assert_eq!(status.signal(), Some(Signal::TERM.as_raw()), "{status:?}");
        assert!(begin.elapsed() < cairn::daemon::STOP_LIMIT, "{:?}", begin.elapsed());
        for line in ["received signal; shutting down", "closing etcd server", "closed etcd server"] {
            assert!(daemon.has_logged(line), "{line}");
        }
        daemon.restart().await;
        let get = pb::RangeRequest { key: "k".into(), ..Default::default() };
        assert_eq!(daemon.client().await.kv.range(get).await.expect("read").into_inner().kvs[0].value, "v");
    });
}

/// Returns the newest checkpoint of a member, without the log that follows it.
fn newest_checkpoint(data_dir: &Path) -> InspectedStore {
    let vfs: Arc<dyn Vfs> = Arc::new(StdVfs);
    let looked = inspect::with_store(&vfs, &data_dir.join("member"), SCHEMA, |store| {
        InspectedStore::new(store.view())
    });
    looked.expect("a checkpoint")
}

#[test]
fn after_a_clean_stop_the_newest_checkpoint_holds_all_that_was_answered() {
    run(async {
        const KEYS: i64 = 200;
        let mut daemon = start_daemon(&[]).await;
        let mut kv = daemon.client().await.kv;
        let (mut answered, mut signalled) = (0, false);
        // The member answers requests until it has stopped.
        let last = loop {
            let (key, value) = (format!("{}", answered % KEYS).into(), format!("{answered}").into());
            let Ok(done) = kv.put(pb::PutRequest { key, value, ..Default::default() }).await else {
                assert!(signalled, "it takes writes until it is to stop");
                break answered - 1;
            };
            let revision = done.into_inner().header.expect("a header").revision;
            answered += 1;
            // At this moment some answers are in the log alone.
            if !signalled && answered > KEYS && newest_checkpoint(&daemon.data_dir()).revision() < revision {
                daemon.signal(Signal::TERM);
                signalled = true;
            }
        };
        drop(kv);
        assert_eq!(daemon.ended().await.signal(), Some(Signal::TERM.as_raw()));
        let stored = newest_checkpoint(&daemon.data_dir());
        for number in last - KEYS + 1..=last {
            let key = format!("{}", number % KEYS);
            let message = stored.get(key.as_bytes(), 0).expect("readable").expect("it was answered");
            let value = KeyValue::decode(message).expect("a pair").value;
            let value: i64 = std::str::from_utf8(&value).expect("text").parse().expect("a number");
            // The request that had no answer may have written a later one.
            assert!(value >= number, "{key} has {value}, and {number} was answered");
        }
    });
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_member_whose_data_directory_is_removed_stops_within_half_a_minute_and_says_so() {
    for writes in [true, false] {
        let mut daemon = run(start_daemon(&[]));
        let begin = run(async {
            let mut kv = daemon.client().await.kv;
            kv.put(put("k", "v")).await.expect("put");
            let begin = Instant::now();
            // The member may make a file there at the same moment.
            while daemon.data_dir().exists() {
                fs::remove_dir_all(daemon.data_dir()).ok();
            }
            // Under writes, the log soon needs a new file there.
            let large = put("k", vec![7; 1 << 20]);
            while writes && kv.put(large.clone()).await.is_ok() {}
            begin
        });
        assert_eq!(run(daemon.ended()).code(), Some(4), "{:#?}", daemon.lines());
        assert!(begin.elapsed() < Duration::from_secs(30), "{:?}", begin.elapsed());
        let last = daemon.lines().last().expect("a line")["msg"].as_str().expect("text");
        let removed = format!("the member stopped: {}/member/", daemon.data_dir().display());
        let says = last.starts_with(&removed) && last.contains(" was removed while the member ran: ");
        assert!(says, "{last}");
    }
}

// rule: SD-3
#[test]
fn a_second_signal_ends_it_at_once() {
    run(async {
        let mut daemon = start_daemon(&[]).await;
        // A client that keeps its stream open delays the end after the first signal.
        let mut held = tokio::net::TcpStream::connect(daemon.address()).await.expect("it listens");
        tokio::io::AsyncWriteExt::write_all(&mut held, b"GET /health HTTP/1.1\r\n").await.expect("sent");
        http::get(daemon.address(), "/health").await;
        daemon.signal(Signal::INT);
        daemon.wait_for("closing etcd server").await;
        daemon.signal(Signal::INT);
        let status = daemon.ended().await;
        assert_eq!(status.signal(), Some(Signal::INT.as_raw()), "{status:?}");
        drop(held);
    });
}

// rule: SD-1
// rule: LG-6
#[test]
fn it_says_what_it_is_and_when_it_is_ready() {
    run(async {
        let daemon = start_daemon(&["--snapshot-count=7", "--log-level=debug"]).await;
        let position_of =
            |message: &str| daemon.lines().iter().position(|line| line["msg"] == message).expect(message);
        assert!(position_of("flag has no effect") < position_of("starting an etcd server"));
        assert!(position_of("starting an etcd server") < position_of("ready to serve client requests"));
        let configuration = &daemon.lines()[position_of("starting an etcd server")];
        assert_eq!(configuration["etcd-version"], "3.7.1");
        assert_eq!(configuration["quota-backend-bytes"], 2_147_483_648u64);
        assert_eq!(daemon.lines()[position_of("flag has no effect")]["level"], "warn");
        // rule: AU-30
        assert_eq!(
            daemon.lines()[position_of("simple token is not cryptographically signed")]["level"],
            "warn"
        );
    });
}

// rule: BO-14, SD-8
#[test]
fn mistakes_end_with_their_status_and_one_line() {
    let dir = tempfile::tempdir().expect("a directory");
    let (code, out, _) = run_to_end(&["--version"], dir.path());
    assert_eq!(code, Some(0));
    assert!(out.lines().any(|line| line == "etcd Version: 3.7.1"));
    let (code, out, _) = run_to_end(&["-h"], dir.path());
    assert_eq!(code, Some(0));
    assert!(out.contains("--listen-client-urls") && out.contains("Exit codes"));
    let (code, out, err) = run_to_end(&["--frob"], dir.path());
    assert_eq!((code, out.as_str()), (Some(2), ""));
    assert!(err.starts_with("flag provided but not defined: -frob\nUsage: cairn [flags]"), "{err}");
    // Wrong flags, and flags that are right but lead to an error at start.
    let (flags, start) = (["warn", "failed to verify flags"], ["fatal", "discovery failed"]);
    for (arguments, [level, message], cause) in [
        (&["--cert-file=x"][..], flags, "--cert-file and --key-file must both be present, or both absent"),
        (&["--election-timeout=60000"], flags, "--election-timeout[60000ms] is too long"),
        (&["--initial-cluster=a=http://a:1"], flags, "couldn't find local name \"default\""),
        (&["--log-outputs=/no/such/dir/log"], flags, "/no/such/dir/log"),
        (
            &["--initial-cluster-state=existing"],
            start,
            "could not retrieve cluster information from the given URLs",
        ),
        (&["--force-new-cluster"], start, "--force-new-cluster needs the data of a member"),
    ] {
        let (code, _, err) = run_to_end(arguments, dir.path());
        let told = last(&err);
        assert_eq!((code, [&told[0][..], &told[1][..]]), (Some(1), [level, message]), "{arguments:?}");
        assert!(told[2].contains(cause), "{told:?}");
    }
    assert_eq!(std::fs::read_dir(dir.path()).expect("readable").count(), 0, "nothing was made");
}

// rule: DD-4
#[test]
fn a_directory_in_use_is_refused_at_once() {
    run(async {
        let daemon = start_daemon(&[]).await;
        let begin = Instant::now();
        let data = format!("--data-dir={}", daemon.data_dir().display());
        let flags = [
            data.as_str(),
            "--listen-client-urls=http://127.0.0.1:0",
            "--advertise-client-urls=http://127.0.0.1:1",
            "--listen-peer-urls=http://127.0.0.1:0",
        ];
        let (code, _, err) = run_to_end(&flags, daemon.dir());
        assert_eq!(code, Some(3), "{err}");
        let [level, message, cause] = last(&err);
        assert_eq!((&level[..], &message[..]), ("fatal", "discovery failed"));
        assert!(cause.contains("in use by another process"), "{err}");
        assert!(begin.elapsed() < WAIT_MAX / 2);
        daemon.client().await.kv.put(put("k", "v")).await.expect("the first one is unharmed");
    });
}

// rule: DD-3
#[test]
fn a_directory_of_etcd_is_refused_untouched() {
    let mut daemon = idle_daemon(&["--take-over-etcd=false"]);
    let data = daemon.data_dir().join("member/snap");
    std::fs::create_dir_all(&data).expect("made");
    std::fs::write(data.join("db"), b"of etcd").expect("written");
    let wal = daemon.data_dir().join("member/wal");
    std::fs::create_dir_all(&wal).expect("made");
    std::fs::write(wal.join("0000000000000000-0000000000000000.wal"), b"of etcd").expect("written");
    daemon.begin();
    assert_eq!(run(daemon.ended()).code(), Some(5), "{:#?}", daemon.lines());
    assert!(daemon.has_logged("made by etcd"));
    assert_eq!(std::fs::read(data.join("db")).expect("still there"), b"of etcd");
}

#[test]
fn a_directory_that_cannot_be_made_is_told() {
    let mut daemon = idle_daemon(&[]);
    std::fs::write(daemon.data_dir(), b"a file").expect("written");
    daemon.begin();
    assert_eq!(run(daemon.ended()).code(), Some(4), "{:#?}", daemon.lines());
    assert!(daemon.has_logged("cannot access data directory"));
}

#[test]
fn a_damaged_file_is_reported_by_name() {
    run(async {
        let mut daemon = start_daemon(&[]).await;
        daemon.client().await.kv.put(put("k", "v")).await.expect("put");
        daemon.client().await.maintenance.defragment(pb::DefragmentRequest {}).await.expect("a checkpoint");
        daemon.stop().await;
        let mut files = Vec::new();
        let mut left = vec![daemon.data_dir().join("member")];
        while let Some(path) = left.pop() {
            for entry in std::fs::read_dir(path).expect("readable") {
                let path = entry.expect("an entry").path();
                if path.is_dir() { left.push(path) } else { files.push(path) }
            }
        }
        for file in &files {
            let len = std::fs::metadata(file).expect("there").len() as usize;
            std::fs::write(file, vec![0x5a; len]).expect("written");
        }
        daemon.begin();
        let code = daemon.ended().await.code();
        assert!(code == Some(6) || code == Some(5), "{code:?} {:#?}", daemon.lines());
        let last = daemon.lines().last().expect("a line")["error"].as_str().expect("text").to_owned();
        assert!(files.iter().any(|file| last.contains(&*file.to_string_lossy())), "{last}");
    });
}

#[test]
fn a_store_cut_from_outside_ends_the_process_with_one_line_that_names_it() {
    run(async {
        let mut daemon = start_daemon(&[]).await;
        let mut kv = daemon.client().await.kv;
        kv.put(put("k", "v")).await.expect("put");
        daemon.client().await.maintenance.defragment(pb::DefragmentRequest {}).await.expect("a checkpoint");
        let get = || pb::RangeRequest { key: "k".into(), ..Default::default() };
        // The first read checks its pages. Later reads trust them.
        for _ in 0..2 {
            assert_eq!(kv.range(get()).await.expect("read").into_inner().kvs.len(), 1);
        }
        let path = daemon.data_dir().join("member/engine.db");
        let file = std::fs::OpenOptions::new().write(true).open(&path).expect("ours");
        file.set_len(16 << 12).expect("cut");
        kv.range(get()).await.expect_err("its pages are gone");
        // `ended` would refuse the last line, which is not JSON.
        let status = until(|| std::future::ready(daemon.exit_status())).await;
        let log = daemon.log();
        assert_eq!(status.code(), Some(74), "{log}");
        let plain_lines: Vec<&str> = log.lines().filter(|line| !line.starts_with('{')).collect();
        let [line] = plain_lines[..] else { panic!("one line, not {log}") };
        assert!(line.starts_with("cairn: cannot read page "), "{line}");
        assert!(line.contains(&*path.to_string_lossy()) && line.contains("cut from outside"), "{line}");
    });
}

// rule: SD-11
#[test]
fn a_port_in_use_is_told_with_its_address_before_anything_is_made() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = taken.local_addr().expect("bound");
    let mut daemon = spawn_daemon(&[&format!("--listen-client-urls=http://{address}")]);
    assert_eq!(run(daemon.ended()).code(), Some(8));
    assert!(daemon.has_logged(&format!("listen tcp {address}: bind: address already in use")));
    assert!(!daemon.data_dir().exists());
}

// rule: SD-9
#[test]
fn too_few_descriptors_are_told() {
    let dir = tempfile::tempdir().expect("a directory");
    let script = format!("ulimit -n 150; exec {} --data-dir=data", crate::support::PROGRAM);
    let output = std::process::Command::new("timeout")
        .args(["--signal=KILL", "60", "sh", "-c", &script])
        .current_dir(dir.path())
        .output()
        .expect("sh runs");
    assert_eq!(output.status.code(), Some(9));
    let [_, text, _] = last(&String::from_utf8_lossy(&output.stderr));
    assert!(text.contains("file descriptor limit of etcd process is too low; please set higher"), "{text}");
    assert!(!dir.path().join("data").exists());
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn writes_wait_while_the_member_has_no_file_descriptor_and_then_continue() {
    // The values fill more than the first segment and its spares.
    const PUTS: i64 = 12;
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let mut daemon = runtime.block_on(start_daemon(&[]));
    let mut kv = runtime.block_on(daemon.client()).kv;
    runtime.block_on(kv.put(put("before", "v"))).expect("written");

    let maximum = getrlimit(Resource::Nofile).maximum;
    let no_descriptor = Rlimit { current: Some(0), maximum };
    let usual = prlimit(Some(daemon.pid()), Resource::Nofile, no_descriptor).expect("it is our child");
    let writing = runtime.spawn(async move {
        for number in 0..PUTS {
            kv.put(put(format!("k{number}"), vec![7; 1 << 20])).await.expect("written");
        }
    });
    runtime.block_on(daemon.wait_for("writes wait for a free file descriptor"));
    prlimit(Some(daemon.pid()), Resource::Nofile, usual).expect("it is our child");
    runtime.block_on(writing).expect("no put has failed");

    kill_running(&mut daemon);
    runtime.block_on(daemon.restart());
    let count =
        pb::RangeRequest { key: "k".into(), range_end: "l".into(), count_only: true, ..Default::default() };
    let found = runtime.block_on(async { daemon.client().await.kv.range(count).await });
    assert_eq!(found.expect("a count").into_inner().count, PUTS);
}

// rule: E2-13
#[test]
fn unix_sockets_serve_clients_and_go_with_the_process() {
    run(async {
        let mut daemon = start_daemon(&["--listen-client-urls=unix://localhost:12379"]).await;
        let path = daemon.dir().join("localhost:12379");
        assert_eq!(daemon.addresses(Listener::Client), ["localhost:12379"]);
        let endpoint = tonic::transport::Endpoint::from_static("http://unused");
        let connect = path.clone();
        let connector = tower::service_fn(move |_| {
            let path = connect.clone();
            async move {
                let stream = tokio::net::UnixStream::connect(path).await?;
                Ok::<_, std::io::Error>(hyper_util::rt::TokioIo::new(stream))
            }
        });
        let channel = endpoint.connect_with_connector(connector).await.expect("it listens");
        pb::kv_client::KvClient::new(channel).put(put("k", "v")).await.expect("put");
        daemon.stop().await;
        assert!(!path.exists());
    });
}

#[test]
fn readiness_is_told_to_the_supervisor() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("notify");
    let socket = std::os::unix::net::UnixDatagram::bind(&path).expect("bound");
    socket.set_read_timeout(Some(WAIT_MAX)).expect("set");
    let mut daemon = idle_daemon(&[]);
    daemon.set_env("NOTIFY_SOCKET", path.to_str());
    run(daemon.restart());
    let mut bytes = [0; 16];
    let len = socket.recv(&mut bytes).expect("told");
    assert_eq!(&bytes[..len], b"READY=1");
    drop(daemon);
}
