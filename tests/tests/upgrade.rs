// SPDX-License-Identifier: Apache-2.0
//! Rolling upgrades from the last release and to the next version, and the way back.
//!
//! Owns      the replacement of each member's program in turn, while clients write.
//! Holds     1. every write that was ever acknowledged exists at the end, at its revision;
//!           2. features of the later version are only used while all members have it;
//!           3. a member never starts on data that it may not understand.
//! Never     waits for a fixed time: it waits for events.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use cairn_proto::etcdserverpb::downgrade_request::DowngradeAction;
use cairn_proto::etcdserverpb::{
    DowngradeRequest, HashKvRequest, PutRequest, RangeRequest, StatusRequest, StatusResponse,
};
use cairn_tests::client::Client;
use cairn_tests::cluster::move_leader;
use cairn_tests::server::{Program, Server};
use cairn_tests::tools;
use tokio::task::JoinHandle;

const MEMBERS: usize = 3;
const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(20);
/// The message of a member that applies a request of the next version.
const LATER: &str = "applied a request of the next version";

/// The acknowledged keys, each with its revision.
type Written = Vec<(String, i64)>;

/// Writes one key after the other, each through the next member, until `stop` is set.
async fn write(writer: usize, urls: Vec<String>, stop: Arc<AtomicBool>, count: Arc<AtomicU64>) -> Written {
    let mut clients: Vec<Client> = urls.iter().map(|url| Client::lazy(url)).collect();
    let mut written = Vec::new();
    for n in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let key = format!("w{writer}/{n:06}");
        let put = PutRequest { key: key.clone().into(), value: "v".into(), ..PutRequest::default() };
        // Without an answer the write may have happened or not.
        match clients[n % MEMBERS].kv.put(put).await {
            Ok(response) => {
                written.push((key, response.into_inner().header.expect("a header").revision));
                count.fetch_add(1, Ordering::Relaxed);
            }
            Err(_) => tokio::time::sleep(POLL).await,
        }
    }
    written
}

async fn status(server: &Server) -> StatusResponse {
    let mut client = server.client().await;
    client.maintenance.status(StatusRequest {}).await.expect("a status").into_inner()
}

/// Returns the version of the cluster, as the member sees it.
async fn cluster_of(server: &Server) -> String {
    // `Status` returns the storage version, which is the same as the cluster's.
    status(server).await.storage_version
}

async fn all_are_of(servers: &[Server], version: &str) {
    for server in servers {
        let begin = Instant::now();
        while cluster_of(server).await != version {
            assert!(begin.elapsed() < WAIT_MAX, "it never was of {version}\n{}", server.log());
            tokio::time::sleep(POLL).await;
        }
    }
}

/// Waits for `writes` more acknowledged writes.
async fn more(count: &AtomicU64, writes: u64) {
    let begin = Instant::now();
    let goal = count.load(Ordering::Relaxed) + writes;
    while count.load(Ordering::Relaxed) < goal {
        assert!(begin.elapsed() < WAIT_MAX, "writes stand still");
        tokio::time::sleep(POLL).await;
    }
}

async fn replace(server: &mut Server, program: &Path) {
    server.stop().await;
    server.become_another(program);
    server.restart().await;
}

/// Returns true if the log has `text` after its first `log_bytes` bytes.
fn has_logged_since(server: &Server, log_bytes: usize, text: &str) -> bool {
    server.log()[log_bytes..].contains(text)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_upgrade_and_a_downgrade_lose_nothing_and_use_what_is_new_only_where_all_have_it() {
    let old = tools::cairn();
    let new = tools::cairn_next();
    let mut servers: Vec<Server> = (0..MEMBERS).map(|_| Server::idle(Program::cairn())).collect();
    Server::found_cluster(&mut servers).await;
    all_are_of(&servers, "3.7.0").await;
    let urls: Vec<String> = servers.iter().map(Server::url).collect();
    let stop = Arc::new(AtomicBool::new(false));
    let count = Arc::new(AtomicU64::new(0));
    let writers: Vec<_> =
        (0..2).map(|writer| tokio::spawn(write(writer, urls.clone(), stop.clone(), count.clone()))).collect();
    more(&count, 50).await;

    // Upgrade: the cluster keeps the old version until the last member runs the new one.
    for i in 0..MEMBERS {
        for server in &servers {
            assert_eq!(cluster_of(server).await, "3.7.0");
            assert!(
                !has_logged_since(server, 0, LATER),
                "a member that does not know it is there\n{}",
                server.log()
            );
        }
        replace(&mut servers[i], &new).await;
        assert_eq!(status(&servers[i]).await.version, "3.8.0");
        more(&count, 50).await;
    }
    all_are_of(&servers, "3.8.0").await;
    for server in &servers {
        let begin = Instant::now();
        while !has_logged_since(server, 0, LATER) {
            assert!(begin.elapsed() < WAIT_MAX, "it is never used\n{}", server.log());
            tokio::time::sleep(POLL).await;
        }
        let log = server.log();
        let raised = log.find(r#""to":"3.8""#);
        let used = log.find(LATER);
        assert!(raised.expect("it says so") < used.expect("it says so"), "it is used too early\n{log}");
        // Members of the two versions used the older protocol with each other, and now use the newer one.
        assert!(log.contains(r#""protocol":1"#) && log.contains(r#""protocol":2"#), "{log}");
    }

    // A member of the old version refuses to start on data that it may not understand.
    servers[0].stop().await;
    let log_bytes = servers[0].log().len();
    servers[0].become_another(&old);
    servers[0].begin();
    assert!(!servers[0].ended().await.success());
    let reason = "invalid downgrade; server version is lower than determined cluster version";
    assert!(has_logged_since(&servers[0], log_bytes, reason), "{}", servers[0].log());
    servers[0].become_another(&new);
    servers[0].restart().await;

    // Downgrade: first the cluster, then each member.
    let enable = DowngradeRequest { action: DowngradeAction::Enable as i32, version: "3.7".into() };
    let response =
        servers[1].client().await.maintenance.downgrade(enable).await.expect("it begins").into_inner();
    assert_eq!(response.version, "3.8");
    all_are_of(&servers, "3.7.0").await;
    let log_bytes: Vec<usize> = servers.iter().map(|server| server.log().len()).collect();
    for server in &mut servers {
        replace(server, &old).await;
        assert_eq!(status(server).await.version, "3.7.1");
        more(&count, 50).await;
    }
    for server in &servers {
        let begin = Instant::now();
        while status(server).await.downgrade_info.expect("always there").enabled {
            assert!(begin.elapsed() < WAIT_MAX, "the downgrade never ends\n{}", server.log());
            tokio::time::sleep(POLL).await;
        }
        assert_eq!(cluster_of(server).await, "3.7.0");
    }
    for (server, log_bytes) in servers.iter().zip(log_bytes) {
        assert!(!has_logged_since(server, log_bytes, LATER), "{}", server.log());
    }
    let ended = servers.iter().any(|server| server.log().contains("the cluster has been downgraded"));
    assert!(ended, "the leader says so");

    stop.store(true, Ordering::Relaxed);
    assert_nothing_lost(&servers, writers).await;
}

async fn assert_nothing_lost(servers: &[Server], writers: Vec<JoinHandle<Written>>) {
    let mut written = Written::new();
    for writer in writers {
        written.append(&mut writer.await.expect("it does not panic"));
    }
    let mut hashes = BTreeSet::new();
    for server in servers {
        let mut client = server.client().await;
        let all = RangeRequest { key: "w".into(), range_end: "x".into(), ..RangeRequest::default() };
        let kvs = client.kv.range(all).await.expect("read").into_inner().kvs;
        let found: BTreeSet<(String, i64)> =
            kvs.iter().map(|kv| (String::from_utf8_lossy(&kv.key).into_owned(), kv.mod_revision)).collect();
        let lost: Vec<&(String, i64)> = written.iter().filter(|write| !found.contains(*write)).collect();
        assert!(lost.is_empty(), "{} of {} are lost: {lost:?}", lost.len(), written.len());
        let hash =
            client.maintenance.hash_kv(HashKvRequest { revision: 0 }).await.expect("a hash").into_inner();
        hashes.insert((hash.hash, hash.hash_revision));
    }
    assert_eq!(hashes.len(), 1, "{hashes:?}");
    println!("{} writes were acknowledged", written.len());
}

/// Runs `cairnctl` until its output or its errors have this text.
async fn wait_for_log(server: &Server, line: &str, text: &str) {
    let begin = Instant::now();
    loop {
        let mut command = std::process::Command::new(tools::cairnctl());
        let output = command.arg(format!("--endpoints={}", server.url())).args(line.split(' ')).output();
        let output = output.expect("the program runs");
        let log_bytes = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if log_bytes.contains(text) {
            return;
        }
        assert!(begin.elapsed() < WAIT_MAX, "{line}: {log_bytes}\n{}", server.log());
        tokio::time::sleep(POLL).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "only `cargo xtask full` runs it"]
async fn the_last_release_upgrades_and_rolls_back_with_a_limit_and_either_build_as_leader() {
    let Some(released) = tools::fixture("last-release") else { return };
    let mut servers =
        [(); MEMBERS].map(|()| Server::idle(Program { path: released.clone(), ..Program::cairn() }));
    Server::found_cluster(&mut servers).await;
    wait_for_log(&servers[0], "limit set prefix /a/ --keys 1", "0 of 1 keys").await;
    wait_for_log(&servers[0], "put /a/kept v", "OK").await;
    let urls: Vec<String> = servers.iter().map(Server::url).collect();
    let stop = Arc::new(AtomicBool::new(false));
    let count = Arc::new(AtomicU64::new(0));
    let writers =
        (0..2).map(|writer| tokio::spawn(write(writer, urls.clone(), stop.clone(), count.clone()))).collect();

    let mut keys_max = 1_000_000;
    for build in [tools::cairn(), released] {
        for replaced in 0..MEMBERS {
            replace(&mut servers[replaced], &build).await;
            // The first member is replaced first and the last one last, so they differ whenever the cluster is mixed.
            for leader in [0, MEMBERS - 1] {
                move_leader(&servers, leader).await;
                keys_max += 1;
                wait_for_log(&servers[leader], &format!("limit set prefix w --keys {keys_max}"), " keys")
                    .await;
                more(&count, 50).await;
                // A member answers a write only once it has applied it, so each one gets the leader's entries.
                for server in &servers {
                    wait_for_log(server, "put /a/refused v", "would exceed").await;
                }
            }
        }
    }
    stop.store(true, Ordering::Relaxed);
    assert_nothing_lost(&servers, writers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "only `cargo xtask full` runs it"]
async fn a_member_that_skips_the_last_release_is_refused_and_can_go_back() {
    let Some(old) = tools::fixture("release-0.3") else { return };
    let mut servers = [(); MEMBERS].map(|()| Server::idle(Program { path: old.clone(), ..Program::cairn() }));
    Server::found_cluster(&mut servers).await;
    let urls: Vec<String> = servers.iter().map(Server::url).collect();
    let stop = Arc::new(AtomicBool::new(false));
    let count = Arc::new(AtomicU64::new(0));
    let writers = vec![tokio::spawn(write(0, urls, stop.clone(), count.clone()))];
    more(&count, 50).await;

    servers[0].stop().await;
    servers[0].become_another(&tools::cairn());
    servers[0].begin();
    let begin = Instant::now();
    while !servers.iter().all(|server| has_logged_since(server, 0, "upgrade through 0.4.0")) {
        assert!(begin.elapsed() < WAIT_MAX, "a member never says why\n{}", servers[0].log());
        tokio::time::sleep(POLL).await;
    }
    for server in &servers[1..] {
        wait_for_log(server, "put quorum kept", "OK").await;
    }

    replace(&mut servers[0], &old).await;
    more(&count, 50).await;
    stop.store(true, Ordering::Relaxed);
    assert_nothing_lost(&servers, writers).await;
}
