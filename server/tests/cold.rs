// SPDX-License-Identifier: Apache-2.0
//! Tests a store whose pages are not in memory: who waits for the disk, how often, and what stays in the cache.
//!
//! Owns      real files that were evicted from the page cache.
//! Holds     a test counts waits and the bytes that a thread asks of the disk, never time.
//! Never     evicts anything but its own files.

use bytes::Bytes;
use cairn_engine::{
    Db, Error, InstallId, Options, Scrub,
    io::{self, AlignedBuffer, Budget, DiskWaiter, OpenHow, StdVfs, Vfs},
};
use cairn_member::{Member, MemberOptions, Observer};
use cairn_mvcc::{
    HistoryBudget, KeyRange, OpError, Preload, PurgeBudget, PurgeProgress, PutOp, RangeEnd, RangeOp, Reader,
    SCHEMA, Store,
};
use cairn_proto::etcdserverpb as pb;
use cairn_tests::request::txn;
use futures_util::future::poll_immediate;
use rustix::fs::OFlags;
use std::{
    fs::{self, OpenOptions},
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
        mpsc,
    },
};
use tempfile::TempDir;

const KEYS: usize = 1000;
const VALUE_BYTES: usize = 4000;
const PAGE_BYTES: u64 = 4096;

/// The temporary directory of the machine may be in memory, where nothing can be evicted.
fn directory() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory")
}

fn key(n: usize) -> Bytes {
    format!("key/{n:04}").into()
}

fn single(n: usize) -> KeyRange {
    KeyRange { key: key(n), end: RangeEnd::Single }
}

/// Returns the numbers of all keys in an order that scatters neighbours over the file.
fn scattered() -> impl Iterator<Item = usize> {
    (0..KEYS).map(|n| n * 379 % KEYS)
}

/// Evicts a file that nobody writes. A write past the cache also evicts the pages that are mapped.
fn evict(path: &Path) {
    let flags = OFlags::DIRECT.bits().cast_signed();
    let file = OpenOptions::new().read(true).write(true).custom_flags(flags).open(path).expect("the store");
    let mut bytes = AlignedBuffer::zeroed(file.metadata().expect("a length").len() as usize);
    file.read_exact_at(&mut bytes, 0).expect("read");
    file.write_all_at(&bytes, 0).expect("write");
}

/// Returns a counter of this thread's input and output.
fn thread_count(name: &str) -> u64 {
    let text = fs::read_to_string("/proc/thread-self/io").expect("the kernel counts");
    let number = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
    number.expect("a counter").parse().expect("a number")
}

fn disk_bytes() -> u64 {
    thread_count("read_bytes")
}

/// Brings this program and its libraries into the cache. Otherwise a thread counts their pages among its reads.
fn load_program() {
    let maps = fs::read_to_string("/proc/self/maps").expect("the kernel lists mappings");
    for path in
        maps.lines().filter(|line| line.contains(" r-xp ")).filter_map(|line| line.get(line.find('/')?..))
    {
        std::io::copy(&mut fs::File::open(path).expect("a program"), &mut std::io::sink()).expect("read");
    }
}

#[derive(Default)]
struct WaitCounter(AtomicUsize);

impl DiskWaiter for WaitCounter {
    fn wait(&self, load: &mut dyn FnMut()) {
        self.0.fetch_add(1, Ordering::Relaxed);
        load();
    }
}

/// A store with all keys in its tree file, and nothing in the cache.
struct ColdStore {
    db: Db,
    store: Store,
    reader: Reader,
    path: PathBuf,
    /// Each eviction lets the engine's knowledge of the cache expire.
    now_ms: u64,
    _dir: TempDir,
}

impl ColdStore {
    fn new() -> ColdStore {
        let dir = directory();
        let db = Db::create(dir.path(), SCHEMA, InstallId(7), Options::default()).expect("a new store");
        let store = Store::open(db.clone()).expect("opens");
        let (reader, path) = (store.reader(), dir.path().join("engine.db"));
        let mut cold = ColdStore { db, store, reader, path, now_ms: 0, _dir: dir };
        cold.put(scattered(), VALUE_BYTES);
        cold.evict();
        load_program();
        cold
    }

    fn put(&mut self, keys: impl Iterator<Item = usize>, bytes: usize) {
        let mut batch = self.store.batch().expect("begins");
        for n in keys {
            let put = PutOp {
                key: key(n),
                value: Some(vec![n as u8; bytes].into()),
                lease: Some(0),
                prev_kv: false,
            };
            batch.put(&put, &|_| true).expect("applies");
        }
        let index = batch.revision() as u64;
        batch.commit(index, 1).expect("commits");
        self.db.checkpoint().expect("a checkpoint");
    }

    fn evict(&mut self) {
        evict(&self.path);
        self.now_ms += 2000;
    }

    fn is_resident(&self, n: usize) -> bool {
        match io::without_waiting(self.now_ms, || self.reader.range(&RangeOp::new(single(n)))) {
            Ok(done) => done.count == 1,
            Err(OpError::Engine(Error::NotResident)) => false,
            Err(error) => panic!("key {n}: {error}"),
        }
    }

    /// Runs a read that may wait. Returns how often it did, and how many bytes it asked of the disk.
    fn cost_of(&self, read: impl FnOnce(&Reader)) -> (usize, u64) {
        let (waits, before) = (Arc::new(WaitCounter::default()), disk_bytes());
        io::waiting(self.now_ms, Some(waits.clone()), || read(&self.reader));
        (waits.0.load(Ordering::Relaxed), disk_bytes() - before)
    }

    fn get(&self, n: usize) -> (usize, u64) {
        self.cost_of(|reader| assert_eq!(reader.range(&RangeOp::new(single(n))).expect("reads").count, 1))
    }

    /// Returns how many keys are in memory, after the index and the branches were loaded.
    fn resident_keys(&mut self) -> usize {
        self.now_ms += 2000;
        let keys_only = RangeOp { keys_only: true, ..RangeOp::new(KeyRange::all()) };
        self.reader.range(&keys_only).expect("reads");
        self.get(0);
        (0..KEYS).filter(|n| self.is_resident(*n)).count()
    }
}

#[test]
fn a_read_that_must_not_wait_asks_nothing_of_the_disk_even_for_a_page_that_it_has_read_before() {
    let mut cold = ColdStore::new();
    for _ in 0..2 {
        let before = disk_bytes();
        assert!(!cold.is_resident(5));
        assert_eq!(disk_bytes(), before);
        assert!(cold.reader.is_cold(cold.now_ms));
        assert!(cold.get(5).1 > 0);
        assert!(cold.is_resident(5));
        assert_eq!(cold.get(5), (0, 0));
        assert!(!cold.reader.is_cold(cold.now_ms + 10_000));
        cold.now_ms += 10_000;
        assert!(cold.is_resident(5));
        cold.evict();
    }
}

#[test]
fn a_get_reads_only_the_header_of_its_leaf_and_its_value_and_a_large_value_in_one_request() {
    let mut cold = ColdStore::new();
    cold.resident_keys();
    let (waits, bytes) = cold.get(500);
    let kernel_page = io::kernel_page_bytes();
    assert!(waits <= 3 && (1..=3 * kernel_page).contains(&bytes), "{waits} waits for {bytes} bytes");

    cold.put([7].into_iter(), 200_000);
    cold.evict();
    cold.resident_keys();
    let (waits, bytes) = cold.get(7);
    assert!(waits <= 10 && bytes <= 200_000 + 4 * kernel_page, "{waits} waits for {bytes} bytes");
}

#[test]
fn lists_histories_and_preloads_wait_once_for_many_values() {
    let budget = HistoryBudget { entries: usize::MAX, revisions: usize::MAX, bytes: usize::MAX };
    let list = |reader: &Reader| reader.range(&RangeOp::new(KeyRange::all())).expect("reads").kvs.len();
    let history = |reader: &Reader| {
        reader.history(&[KeyRange::all()], 1, i64::MAX, budget).expect("reads").revisions.len()
    };
    let preload = |reader: &Reader| {
        let mut preload = Preload::default();
        preload.add_keys(KeyRange::all(), true);
        assert!(reader.preload(&preload));
        KEYS
    };
    type CountingRead<'a> = &'a dyn Fn(&Reader) -> usize;
    let reads: [(&str, CountingRead<'_>); 3] =
        [("list", &list), ("history", &history), ("preload", &preload)];
    let mut cold = ColdStore::new();
    for (name, read) in reads {
        let (waits, bytes) = cold.cost_of(|reader| assert_eq!(read(reader), KEYS));
        println!("{name}: {waits} waits for {bytes} bytes");
        assert!((1..KEYS / 8).contains(&waits), "{name}: {waits} waits");
        assert!(bytes < (KEYS * VALUE_BYTES * 5 / 4) as u64, "{name}: {bytes} bytes");
        assert_eq!(cold.resident_keys(), KEYS, "{name}");
        cold.evict();
    }
}

#[test]
fn scrubs_hashes_copies_and_purges_leave_the_cache_as_it_was() {
    let mut cold = ColdStore::new();
    let hash = cold.reader.hash_kv_uncached(0).expect("a hash");
    cold.evict();
    let resident = cold.resident_keys();
    assert!((1..KEYS / 20).contains(&resident), "{resident} keys");

    let (mut scrub, calls) = (Scrub::default(), thread_count("syscr"));
    loop {
        let step = cold.db.scrub(&mut scrub, Budget::bytes(8 << 20));
        assert!(step.damage.is_empty() && step.reread == 0, "{step:?}");
        if step.pass_ended {
            break;
        }
    }
    let calls = thread_count("syscr") - calls;
    assert!(calls < KEYS as u64 / 16, "{calls} reads for about {} leaves", KEYS / 8);
    assert_eq!(io::uncached(|| cold.reader.hash_kv_uncached(0)).expect("a hash"), hash);
    let file = StdVfs.open(&cold.path, OpenHow::Read).expect("the store");
    file.read_uncached(&mut vec![0; file.size().expect("a length") as usize], 0).expect("read");
    assert_eq!(cold.resident_keys(), resident);

    // Each leaf loses a record.
    cold.put(scattered().step_by(4), 10);
    cold.evict();
    let mut batch = cold.store.batch().expect("begins");
    let revision = batch.revision();
    batch.compact(revision).expect("compacts");
    batch.commit(revision as u64 + 1, 1).expect("commits");
    let written = cold.db.stats().bytes_written;
    loop {
        let budget = PurgeBudget { entries: KEYS, break_holds: false };
        // The compaction of a small store also hashes it.
        match io::uncached(|| cold.store.purge_step(budget)).expect("purges") {
            PurgeProgress::Idle => break,
            PurgeProgress::AwaitsCheckpoint => _ = cold.db.checkpoint().expect("a checkpoint"),
            _ => {}
        }
    }
    assert!(cold.db.stats().bytes_written - written > (KEYS * VALUE_BYTES / 2) as u64);
    cold.resident_keys();
    let moved = scattered().enumerate().filter(|(at, n)| at % 4 != 0 && cold.is_resident(*n)).count();
    assert!(moved < KEYS / 10, "{moved} values that nobody reads are in memory");
}

#[test]
fn a_write_of_one_page_into_the_tree_file_counts_at_most_64_kib_as_dirty() {
    let mut cold = ColdStore::new();
    cold.put(scattered(), VALUE_BYTES);
    let file = StdVfs.open(&cold.path, OpenHow::ReadWrite).expect("the store");
    let mut page = [0; PAGE_BYTES as usize];
    // The second checkpoint wrote this part, and it is still in the cache.
    let offset = (KEYS * VALUE_BYTES * 3 / 2) as u64 / PAGE_BYTES * PAGE_BYTES;
    file.read_at(&mut page, offset).expect("read");
    let before = thread_count("write_bytes");
    file.write_all_at(&page, offset).expect("write");
    let counted = thread_count("write_bytes") - before;
    assert!(counted <= (64 << 10) + 2 * PAGE_BYTES, "{counted} bytes");
}

struct Quiet;

impl Observer for Quiet {}

async fn start(dir: &Path) -> Member {
    let mut config = MemberOptions::new(dir.to_path_buf(), 7);
    config.flags.scrub_bytes_s = 0;
    // Compressed, all values would lie on a few pages, and the first read would load them.
    config.options.compress_values = false;
    Member::start(config, Arc::new(Quiet)).await.expect("it starts")
}

fn put(n: usize) -> pb::PutRequest {
    pb::PutRequest { key: key(n), value: vec![n as u8; VALUE_BYTES].into(), ..Default::default() }
}

fn get(n: usize) -> pb::RangeRequest {
    pb::RangeRequest { key: key(n), serializable: true, ..Default::default() }
}

#[test]
fn reads_and_writes_in_memory_are_answered_while_others_wait_for_the_disk() {
    let (dir, mut runtime) = (directory(), tokio::runtime::Builder::new_current_thread());
    runtime.max_blocking_threads(1).enable_all().build().expect("a runtime").block_on(async {
        let member = start(dir.path()).await;
        for keys in Vec::from_iter(scattered()).chunks(100) {
            member
                .txn(txn(keys.iter().map(|n| pb::request_op::Request::RequestPut(put(*n)))))
                .await
                .expect("put");
        }
        member.defragment_store().await.expect("a checkpoint");
        member.stop().await;
        drop(member);
        evict(&dir.path().join("member/engine.db"));
        let member = start(dir.path()).await;
        member.range(get(1)).await.expect("it loads the key");
        member.put(put(1)).await.expect("it leads");
        let ranges = member.status().counts.ranges;

        // The only thread that may wait for the disk is busy, as if the disk did not answer.
        let (answer, answered) = mpsc::channel::<()>();
        let disk = tokio::task::spawn_blocking(move || answered.recv());
        let before = disk_bytes();
        let mut cold_get = pin!(member.range(get(500)));
        let mut cold_txn = pin!(member.txn(txn([pb::request_op::Request::RequestRange(get(600))])));
        let mut cold_put = pin!(member.put(pb::PutRequest { prev_kv: true, ..put(700) }));
        assert!(poll_immediate(&mut cold_get).await.is_none());
        assert!(poll_immediate(&mut cold_txn).await.is_none());
        assert!(poll_immediate(&mut cold_put).await.is_none());
        assert_eq!(member.range(get(1)).await.expect("it is in memory").count, 1);
        let first = member.put(put(1)).await.expect("it is in memory");

        drop(answer);
        disk.await.expect("no panic").expect_err("nothing was sent");
        assert!(cold_get.await.expect("read").kvs[0].ends_with(&put(500).value));
        assert_eq!(cold_txn.await.expect("read").responses.len(), 1);
        let second = cold_put.await.expect("put");
        assert!(second.prev_kv.ends_with(&put(700).value));
        assert_eq!(second.header.expect("a header").revision, first.header.expect("a header").revision + 1);
        assert_eq!(disk_bytes(), before, "the thread of the connections asked the disk");
        assert_eq!(member.status().counts.ranges, ranges + 4, "a repeated read counts once");
        member.stop().await;
    });
}
