// SPDX-License-Identifier: Apache-2.0
//! Tests the snapshot for a new member over a link that is slow, stands still or breaks.

use crate::{
    cluster::get,
    http,
    members::{MemberUrls, Members, run},
    support::until,
};
use cairn_engine::sim::SplitMix;
use cairn_proto::etcdserverpb as pb;
use cairn_tests::process::free_port;
use cairn_tests::request::put;
use std::{
    fs, io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::{Notify, watch},
};

const MIB: u64 = 1 << 20;
const SEED: u64 = 30;
const LEADER: usize = 0;
const LEARNER: usize = 1;

/// The way from the leader to the new member.
struct Link {
    carried_bytes: AtomicU64,
    /// The link stands still once it has carried this much.
    bytes_max: watch::Sender<u64>,
    /// The pause after each part, until the link is opened.
    pause: Option<Duration>,
    cut: Notify,
}

impl Link {
    async fn serve(self: Arc<Link>, listener: TcpListener, port: u16) {
        while let Ok((from, _)) = listener.accept().await {
            let link = self.clone();
            tokio::spawn(async move { link.carry(from, port).await });
        }
    }

    async fn carry(&self, mut from: TcpStream, port: u16) -> io::Result<()> {
        let mut to = TcpStream::connect(("127.0.0.1", port)).await?;
        from.set_nodelay(true).and(to.set_nodelay(true))?;
        let ((mut from_read, mut from_write), (mut to_read, mut to_write)) = (from.split(), to.split());
        let forward = async {
            let (mut part, mut bytes_max) = (vec![0; 16 << 10], self.bytes_max.subscribe());
            while let len @ 1.. = from_read.read(&mut part).await? {
                bytes_max
                    .wait_for(|max| self.carried_bytes() < *max)
                    .await
                    .map(drop)
                    .map_err(io::Error::other)?;
                to_write.write_all(&part[..len]).await?;
                self.carried_bytes.fetch_add(len as u64, Relaxed);
                let is_open = *bytes_max.borrow() == u64::MAX;
                if let Some(pause) = self.pause.filter(|_| !is_open) {
                    tokio::time::sleep(pause).await;
                }
            }
            Ok(())
        };
        tokio::select! {
            biased;
            () = self.cut.notified() => Ok(()),
            ended = forward => ended,
            ended = tokio::io::copy(&mut to_read, &mut from_write) => ended.map(drop),
        }
    }

    fn carried_bytes(&self) -> u64 {
        self.carried_bytes.load(Relaxed)
    }

    fn open(&self) {
        self.bytes_max.send_replace(u64::MAX);
    }
}

/// Writes values that compress about four to one, and lets the log drop them if it may.
async fn write(members: &Members, prefix: &str, mebibytes: u64) {
    println!("seed {SEED}");
    let (urls, mut random) = (members.urls(LEADER), SplitMix::new(SEED));
    let (mut kv, mut maintenance) = (urls.kv().await, urls.maintenance().await);
    for n in 0..mebibytes {
        let mut value = vec![0; MIB as usize];
        value.chunks_exact_mut(256).for_each(|part| random.fill(&mut part[..64]));
        kv.put(put(format!("{prefix}{n}"), value)).await.expect("put");
    }
    // More entries than the log keeps for a follower.
    for _ in 0..20 {
        kv.put(put(prefix, "v")).await.expect("put");
    }
    maintenance.defragment(pb::DefragmentRequest {}).await.expect("folded");
}

/// Starts a leader with a store of this size, and a learner behind a link. Returns once the link stands still.
async fn begin_transfer(mebibytes: u64, bytes_max: u64, pause: Option<Duration>) -> (Members, Arc<Link>) {
    // These tests are about the compression on the way, so the store must leave something to compress.
    let mut members = Members::start(1, &["--snapshot-catchup-entries=10", "--compress-values=false"]).await;
    write(&members, "old", mebibytes).await;
    let (urls, port) = (MemberUrls::new("learner"), free_port());
    let bytes_max = watch::Sender::new(bytes_max);
    let link = Arc::new(Link { carried_bytes: AtomicU64::new(0), bytes_max, pause, cut: Notify::new() });
    let listener = TcpListener::bind(urls.peer.trim_start_matches("http://")).await.expect("a free port");
    tokio::spawn(link.clone().serve(listener, port));
    let wanted = pb::MemberAddRequest { peer_urls: vec![urls.peer.clone()], is_learner: true };
    members.urls(LEADER).cluster().await.member_add(wanted).await.expect("added");
    let listeners = [("peer", port), ("metrics", 0)];
    members
        .join(urls, &listeners.map(|(role, port)| format!("--listen-{role}-urls=http://127.0.0.1:{port}")));
    members.member(LEARNER).begin();
    until(|| async { (link.carried_bytes() >= *link.bytes_max.borrow()).then_some(()) }).await;
    (members, link)
}

/// Waits until the learner has the leader's data. Returns how many snapshots the leader has begun.
async fn await_learner(members: &mut Members) -> usize {
    members.member(LEADER).wait_for("a member has caught up after a snapshot").await;
    let pairs_of = async |i| {
        let all = pb::RangeRequest { range_end: "z".into(), ..get("a", true) };
        let mut kv = members.urls(i).kv().await;
        kv.range(all).await.ok().map(|response| response.into_inner().kvs)
    };
    let expected = pairs_of(LEADER).await.expect("read");
    until(|| async { pairs_of(LEARNER).await.filter(|pairs| *pairs == expected) }).await;
    let leader = members.member(LEADER);
    leader.read_all();
    leader.lines().iter().filter(|line| line["msg"] == "sending database snapshot").count()
}

fn bytes_of(path: &Path) -> u64 {
    fs::metadata(path).map_or(0, |found| found.len())
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_slow_link_carries_a_compressed_snapshot_which_resumes_after_a_break() {
    run(async {
        let (mut members, link) = begin_transfer(36, 19 * MIB, Some(Duration::from_millis(1))).await;
        let incoming = members.member(LEARNER).data_dir().join("member/incoming.tmp");
        until(|| async { (bytes_of(&incoming) > 24 * MIB).then_some(()) }).await;
        let before = link.carried_bytes();
        link.cut.notify_waiters();
        link.open();
        assert_eq!(await_learner(&mut members).await, 1);
        let rest = link.carried_bytes() - before;
        assert!(rest < 16 * MIB, "{rest} bytes came after the break");
    });
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn the_log_waits_for_the_receiver_of_a_snapshot_until_it_has_caught_up() {
    run(async {
        let (mut members, link) = begin_transfer(12, 2 * MIB, None).await;
        let log = members.member(LEADER).data_dir().join("member/wal");
        let segments = || {
            let files = fs::read_dir(&log).expect("a directory").flatten().map(|file| file.path());
            files.filter(|file| file.extension().is_some_and(|end| end == "wal")).collect::<Vec<_>>()
        };
        let held = segments().into_iter().max().expect("the log has a segment");
        write(&members, "new", 24).await;
        assert!(held.exists());
        link.open();
        assert_eq!(await_learner(&mut members).await, 1);
        write(&members, "newer", 0).await;
        assert!(!held.exists(), "{:?}", segments());
    });
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_receiver_that_is_killed_halfway_gets_the_store_after_its_restart() {
    run(async {
        let (mut members, link) = begin_transfer(12, 6 * MIB, None).await;
        members.kill(LEARNER);
        link.cut.notify_waiters();
        link.open();
        members.member(LEARNER).begin();
        await_learner(&mut members).await;
    });
}

#[test]
fn a_new_member_is_alive_and_not_ready_while_it_receives_the_store() {
    run(async {
        let (mut members, _link) = begin_transfer(6, 2 * MIB, None).await;
        let learner = members.member(LEARNER);
        learner.wait_for("receiving database snapshot").await;
        let serving =
            learner.lines().iter().find(|line| line["msg"] == "serving metrics").expect("a listener");
        let address = serving["address"].as_str().expect("an address");
        assert_eq!(http::get(address, "/livez").await.status, 200);
        assert_eq!(http::get(address, "/readyz").await.status, 503);
    });
}
