// SPDX-License-Identifier: Apache-2.0
//! Runs a member on a disk that is full, or that does not answer.
//!
//! Owns      real files behind two switches.
//! Holds     in every case, acknowledged data is still there afterwards.
//! Never     sleeps: it waits for the expected event, within a time limit.

use crate::log_lines;
use cairn::{
    api::{ApiState, ListenerRole, web},
    config::{
        DaemonOptions,
        raw::{Invocation, RawConfig},
    },
    daemon,
    telemetry::metrics::Metrics,
};
use cairn_engine::io::{DiskSpace, FileLock, MapView, OpenHow, StdVfs, VFile, Vfs};
use cairn_host::log::Log;
use cairn_member::{EndReason, FailureKind, Member, MemberOptions, Observer};
use cairn_proto::etcdserverpb as pb;
use cairn_tests::request::get;
use http::{Request, StatusCode};
use http_body_util::BodyExt as _;
use std::{
    future::Future,
    io::{self, ErrorKind, IoSlice},
    path::{Path, PathBuf},
    sync::{Arc, Condvar, Mutex},
    time::Duration,
};
use tokio::sync::mpsc;

/// Which writes fail because the disk is full.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Full {
    Nowhere,
    /// Writes that would make a file longer. Reserved space can still be written.
    Growth,
    /// All writes to files with this in their path, as on a disk where each write takes new space.
    Writes(&'static str),
}

/// The system's files. The test decides whether they have room, and whether a sync of the log ends.
#[derive(Clone, Debug)]
struct Disk {
    full: Arc<Mutex<Full>>,
    hangs: Arc<(Mutex<bool>, Condvar)>,
}

#[derive(Debug)]
struct DiskFile {
    disk: Disk,
    path: PathBuf,
    file: Arc<dyn VFile>,
}

impl Disk {
    fn new() -> Disk {
        Disk { full: Arc::new(Mutex::new(Full::Nowhere)), hangs: Arc::default() }
    }

    fn set(&self, full: Full) {
        *self.full.lock().expect("no panic") = full;
    }

    fn hang(&self, hangs: bool) {
        *self.hangs.0.lock().expect("no panic") = hangs;
        self.hangs.1.notify_all();
    }
}

impl Vfs for Disk {
    fn open(&self, path: &Path, how: OpenHow) -> io::Result<Arc<dyn VFile>> {
        let file = StdVfs.open(path, how)?;
        Ok(Arc::new(DiskFile { disk: self.clone(), path: path.to_path_buf(), file }))
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        StdVfs.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        StdVfs.remove(path)
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        StdVfs.sync_dir(path)
    }
    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        StdVfs.list(path)
    }
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        StdVfs.create_dir(path)
    }
    fn exists(&self, path: &Path) -> io::Result<bool> {
        StdVfs.exists(path)
    }
    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        StdVfs.lock(path)
    }
    fn room(&self, path: &Path) -> io::Result<Option<DiskSpace>> {
        let full = *self.full.lock().expect("no panic") == Full::Growth;
        let room = StdVfs.room(path)?;
        Ok(room.map(|room| if full { DiskSpace { free_bytes: 0, ..room } } else { room }))
    }
}

impl DiskFile {
    /// Returns an error if the disk is full for a write or a reservation up to `end`.
    fn room(&self, end: u64, writes: bool) -> io::Result<()> {
        let refused = match *self.disk.full.lock().expect("no panic") {
            Full::Nowhere => false,
            Full::Growth => end > self.file.size()?,
            Full::Writes(name) => writes && self.path.to_string_lossy().contains(name),
        };
        if refused { Err(ErrorKind::StorageFull.into()) } else { Ok(()) }
    }
}

impl VFile for DiskFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_at(bytes, offset)
    }
    fn write_at(&self, bytes: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.room(offset + bytes.iter().map(|slice| slice.len() as u64).sum::<u64>(), true)?;
        self.file.write_at(bytes, offset)
    }
    fn sync_data(&self) -> io::Result<()> {
        if self.path.to_string_lossy().contains("/wal/") {
            let (hangs, changed) = &*self.disk.hangs;
            let held = hangs.lock().expect("no panic");
            drop(changed.wait_while(held, |hangs| *hangs).expect("no panic"));
        }
        self.file.sync_data()
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.room(len, false)?;
        self.file.set_len(len)
    }
    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }
    fn allocate(&self, offset: u64, bytes: u64) -> io::Result<()> {
        self.room(offset + bytes, false)?;
        self.file.allocate(offset, bytes)
    }
    fn punch(&self, offset: u64, bytes: u64) -> io::Result<()> {
        self.file.punch(offset, bytes)
    }
    fn drop_cache(&self) -> io::Result<()> {
        self.file.drop_cache()
    }
    fn map(&self, reserve: u64) -> io::Result<Option<MapView>> {
        self.file.map(reserve)
    }
}

struct Quiet;

impl Observer for Quiet {}

struct RunningMember {
    member: Member,
    lines: mpsc::UnboundedReceiver<String>,
}

impl RunningMember {
    async fn start(dir: &Path, disk: &Disk) -> RunningMember {
        let mut config = MemberOptions::new(dir.to_path_buf(), 7);
        config.options.vfs = Arc::new(disk.clone());
        (config.heartbeat_ms, config.election_ms) = (10, 100);
        let lines = log_lines::listen();
        RunningMember { member: Member::start(config, Arc::new(Quiet)).await.expect("it starts"), lines }
    }

    async fn wait_for(&mut self, message: &str) {
        while !self.lines.recv().await.expect("the member runs").contains(&format!("message={message}")) {}
    }

    /// Waits until the member ends by this failure, and checks that it starts again with all acknowledged data.
    async fn ends_and_starts_again(self, dir: &Path, disk: &Disk, kind: FailureKind) {
        let EndReason::Failed(failure) = self.member.ended().await else { panic!("it was not stopped") };
        assert_eq!(failure.kind, kind, "{}", failure.text);
        assert!(failure.text.contains("free some"), "{}", failure.text);
        self.member.stop().await;
        drop(self);
        disk.set(Full::Nowhere);
        let restarted = RunningMember::start(dir, disk).await;
        assert_eq!(restarted.member.range(get("k")).await.expect("read").kvs.len(), 1);
        restarted.member.stop().await;
    }
}

fn put(key: &'static str, bytes: usize) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), value: vec![7; bytes].into(), ..Default::default() }
}

fn run<T>(test: impl Future<Output = T>) -> T {
    let _turn = log_lines::take_turn();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let bounded = async { tokio::time::timeout(Duration::from_secs(60), test).await };
    runtime.expect("a runtime").block_on(bounded).expect("the test ends in time")
}

#[test]
fn a_log_without_room_to_grow_refuses_writes_answers_reads_and_goes_on_when_there_is_room() {
    let dir = tempfile::tempdir().expect("a directory");
    let disk = Disk::new();
    run(async {
        let mut running = RunningMember::start(dir.path(), &disk).await;
        let member = running.member.clone();
        member.put(put("k", 1)).await.expect("put");
        disk.set(Full::Growth);
        // The first puts still fit into reserved space.
        let refused = loop {
            if let Err(refused) = member.put(put("big", 1 << 20)).await {
                break refused;
            }
        };
        assert_eq!(refused.text, "etcdserver: mvcc: database space exceeded");
        running.wait_for("no space left on the disk: writes are refused").await;
        member.put(put("k", 2)).await.expect_err("no room");
        assert!(member.status().refused_for_space >= 2);
        assert_eq!(member.range(get("k")).await.expect("read").kvs.len(), 1);
        let key = "big".into();
        member.delete_range(pb::DeleteRangeRequest { key, ..Default::default() }).await.expect("it is small");
        disk.set(Full::Nowhere);
        member.shortage().wait_for(Option::is_none).await.expect("it runs");
        member.put(put("k", 3)).await.expect("there is room");
        running.wait_for("there is room on the disk again: writes go on").await;
        member.stop().await;
    });
}

#[test]
fn a_checkpoint_that_fails_is_a_line_and_so_is_the_next_that_succeeds() {
    let dir = tempfile::tempdir().expect("a directory");
    let disk = Disk::new();
    run(async {
        let mut running = RunningMember::start(dir.path(), &disk).await;
        for _ in 0..4 {
            running.member.put(put("k", 1 << 20)).await.expect("the log has room");
        }
        disk.set(Full::Growth);
        let refused = running.member.defragment_store().await.expect_err("the store has none").to_string();
        assert!(
            refused.starts_with("cannot defragment: no space: ") && refused.contains("free some"),
            "{refused}"
        );
        running.wait_for("checkpoint failed").await;
        disk.set(Full::Nowhere);
        running.member.defragment_store().await.expect("there is room");
        running.wait_for("checkpoints succeed again").await;
        running.member.stop().await;
    });
}

#[test]
fn a_write_of_the_log_that_finds_no_room_ends_the_member_as_full() {
    let dir = tempfile::tempdir().expect("a directory");
    let disk = Disk::new();
    run(async {
        let running = RunningMember::start(dir.path(), &disk).await;
        running.member.put(put("k", 1)).await.expect("put");
        disk.set(Full::Writes("/wal/"));
        running.member.put(put("k", 2)).await.expect_err("it ends");
        running.ends_and_starts_again(dir.path(), &disk, FailureKind::DiskFull).await;
    });
}

#[test]
fn a_write_of_the_tree_file_that_finds_no_room_ends_the_member_as_full() {
    let dir = tempfile::tempdir().expect("a directory");
    let disk = Disk::new();
    run(async {
        let running = RunningMember::start(dir.path(), &disk).await;
        running.member.put(put("k", 1)).await.expect("put");
        disk.set(Full::Writes("engine.db"));
        running.member.defragment_store().await.expect_err("no checkpoint");
        running.ends_and_starts_again(dir.path(), &disk, FailureKind::DiskFull).await;
    });
}

/// Returns the daemon's answer to `/readyz`.
async fn ready(front: &ApiState) -> (StatusCode, String) {
    let request = Request::get("/readyz").header("host", "x").body(()).expect("a request");
    let (head, body) = web::serve(front, ListenerRole::ClientHttp, request).await.into_parts();
    let bytes = body.collect().await.expect("whole").to_bytes();
    (head.status, String::from_utf8(bytes.to_vec()).expect("text"))
}

// rule: HT-3
#[test]
fn a_hung_disk_fails_readiness_with_the_name_of_the_file_until_it_answers_again() {
    let dir = tempfile::tempdir().expect("a directory");
    let disk = Disk::new();
    run(async {
        let mut running = RunningMember::start(dir.path(), &disk).await;
        let member = running.member.clone();
        let Ok(Invocation::Serve(given)) = RawConfig::read(&[], std::iter::empty()) else {
            panic!("no flags")
        };
        let (config, _) = DaemonOptions::new(&given).expect("the defaults are served");
        let front = Arc::new(ApiState::new(config, Log::fallback(), Arc::new(Metrics::new(false))));
        front.open(member.clone());
        let mut healthy = front.healthy();
        tokio::spawn(daemon::watch_log(front.clone(), member.hung_write()));
        assert_eq!(ready(&front).await, (StatusCode::OK, "ok\n".to_owned()));

        disk.hang(true);
        let put_task = tokio::spawn({
            let member = member.clone();
            async move { member.put(put("k", 1)).await }
        });
        healthy.wait_for(|healthy| !healthy).await.expect("the front is there");
        running.wait_for("a write of the log hangs").await;
        let (status, text) = ready(&front).await;
        assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
        let line = text.lines().find(|line| line.starts_with("[-]linearizable_read failed: a write to "));
        assert!(line.is_some_and(|line| line.contains("/wal/") && line.contains(".wal has been")), "{text}");
        assert!(!put_task.is_finished(), "it is not durable");
        assert_eq!(member.range(get("k")).await.expect("reads go on").kvs.len(), 0);

        disk.hang(false);
        healthy.wait_for(|healthy| *healthy).await.expect("the front is there");
        running.wait_for("a write of the log ended late").await;
        assert_eq!(ready(&front).await, (StatusCode::OK, "ok\n".to_owned()));
        put_task.await.expect("no panic").expect("put");
        member.stop().await;
    });
}
