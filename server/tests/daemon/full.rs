// SPDX-License-Identifier: Apache-2.0
//! A member on a small file system that is full.
//!
//! Owns      the writers that fill it, and what each of them knows of its keys.
//! Holds     1. a refused write has changed nothing; a write without an answer may have happened or not;
//!           2. the kill comes after a number of answers that is drawn from the printed seed, never after a time.
//! Never     sleeps: it asks again until the expected answer comes, within a time limit.

use crate::{
    http,
    members::{MemberUrls, Members, run},
    support::{idle_daemon, kill_running, until},
};
use cairn_engine::io::{Fallback, inspect_files};
use cairn_engine::sim::SplitMix;
use cairn_proto::{
    etcdserverpb::{self as pb, kv_client::KvClient},
    health::{HealthCheckRequest, health_check_response::ServingStatus},
};
use cairn_tests::scale::seed;
use cairn_tests::server::Server;
use cairn_tests::volume::{FileSystem, Volume};
use futures_util::future::join_all;
use rustix::process::Signal;
use std::{cell::Cell, collections::BTreeMap, io::Write as _, mem::take, os::unix::fs::MetadataExt as _};
use tonic::{Code, Status, transport::Channel};

const MIB: u32 = 64;
const VALUE_BYTES: usize = 100_000;
/// This many values take at least a third of the file system.
const MANY: usize = 224;
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

type Kv = KvClient<Channel>;

/// Starts a member with its data directory on the volume.
async fn start_on(volume: &Volume, flags: &[&str]) -> Server {
    let mut daemon = idle_daemon(flags);
    daemon.store_on(volume);
    daemon.restart().await;
    daemon
}

/// Returns true if the write was refused because there is no room.
fn is_refused(status: &Status) -> bool {
    status.code() == Code::ResourceExhausted && status.message() == NO_SPACE
}

/// Returns the key of a writer's slot.
fn key(writer: usize, slot: u64) -> String {
    format!("{writer}/{slot:04}")
}

/// Puts a value that does not compress. Returns false if there is no room.
async fn put(kv: &mut Kv, key: String, value: Vec<u8>) -> Result<bool, Status> {
    let request = pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() };
    match kv.put(request).await {
        Ok(_) => Ok(true),
        Err(status) if is_refused(&status) => Ok(false),
        Err(status) => Err(status),
    }
}

/// Deletes slots `from..to` of a writer. Returns the revision.
async fn delete(kv: &mut Kv, writer: usize, from: u64, to: u64) -> Result<i64, Status> {
    let (first, end) = (key(writer, from), key(writer, to));
    let request = pb::DeleteRangeRequest { key: first.into(), range_end: end.into(), ..Default::default() };
    Ok(kv.delete_range(request).await?.into_inner().header.expect("a header").revision)
}

async fn compact(kv: &mut Kv, revision: i64) -> Result<(), Status> {
    match kv.compact(pb::CompactionRequest { revision, physical: false }).await {
        // Another writer has compacted a later revision.
        Err(status) if status.code() != Code::OutOfRange => Err(status),
        _ => Ok(()),
    }
}

fn value(number: u64, bytes: usize) -> Vec<u8> {
    let mut value = vec![0; bytes];
    SplitMix::new(number).fill(&mut value);
    value
}

/// Returns whether a member says that it has no room: in `/readyz`, in `/health`, in the gRPC health service, and as a
/// metric.
async fn told(daemon: &Server, volume: &Volume) -> [bool; 4] {
    let address = daemon.address();
    let page = async |path| http::get(address, path).await.body;
    let named = format!("[-]disk_space failed: no space: {} has ", volume.path().display());
    let check = daemon.client().await.health.check(HealthCheckRequest::default()).await.expect("an answer");
    [
        page("/readyz").await.contains(&named),
        page("/health").await == "{\"health\":\"false\",\"reason\":\"ALARM NOSPACE\"}\n",
        check.into_inner().status == ServingStatus::NotServing as i32,
        page("/metrics").await.contains("\ncairn_store_disk_full 1\n"),
    ]
}

/// Writes until there is no room, and the member says so everywhere. Checkpoints make some room in between. Returns the
/// number of values that were written.
async fn fill(daemon: &Server, volume: &Volume, writer: usize) -> usize {
    let mut kv = daemon.client().await.kv;
    let mut written = 0;
    loop {
        let is_written = put(&mut kv, key(writer, written as u64), value(written as u64, VALUE_BYTES));
        if is_written.await.expect("taken or refused") {
            written += 1;
        } else if told(daemon, volume).await == [true; 4] {
            return written;
        }
    }
}

/// Writes this many values. Waits for room before each.
async fn write(kv: &Kv, writer: usize, values: usize) {
    for n in 0..values as u64 {
        until(|| async {
            let mut kv = kv.clone();
            let is_written = put(&mut kv, key(writer, n), value(n, VALUE_BYTES)).await;
            is_written.expect("taken or refused").then_some(())
        })
        .await;
    }
}

async fn defragment(daemon: &Server) -> Result<(), tonic::Status> {
    daemon.client().await.maintenance.defragment(pb::DefragmentRequest {}).await.map(drop)
}

#[test]
#[ignore = "needs root, to mount a file system"]
fn a_full_file_system_refuses_writes_until_something_is_deleted_or_it_grows() {
    let Some(volume) = Volume::make(MIB) else { return };
    run(async {
        let mut daemon = start_on(&volume, &[]).await;
        let mut kv = daemon.client().await.kv;
        assert_eq!(told(&daemon, &volume).await, [false; 4]);
        let written = fill(&daemon, &volume, 1).await;
        println!("{written} values of {VALUE_BYTES} bytes fill {MIB} MiB");
        assert!(written >= MANY, "{written} values");
        let full = "no space left on the disk: writes are refused";
        daemon
            .wait_for_line(full, |line| {
                line["msg"] == full && line["file-system"] == volume.path().to_str().expect("text")
            })
            .await;

        let get = pb::RangeRequest { key: key(1, 7).into(), ..Default::default() };
        let found = kv.range(get).await.expect("reads go on").into_inner().kvs;
        assert_eq!(found[0].value, value(7, VALUE_BYTES));
        let revision = delete(&mut kv, 1, 0, written as u64 / 4).await.expect("deletions go on");
        compact(&mut kv, revision).await.expect("compactions go on");
        write(&kv, 2, written / 8).await;

        fill(&daemon, &volume, 3).await;
        volume.resize(2 * MIB);
        write(&kv, 4, written / 4).await;
        until(|| async { (told(&daemon, &volume).await == [false; 4]).then_some(()) }).await;
    });
}

/// The size of a file system that small pairs fill soon.
const SMALL_MIB: u32 = 16;

/// Puts a transaction of small pairs with random keys. Returns false if there is no room.
async fn put_small(kv: &mut Kv, random: &mut SplitMix) -> bool {
    let put = |_| {
        let (key, value) = (format!("k{:016x}", random.next_u64()).into(), vec![7; 100].into());
        let put = pb::PutRequest { key, value, ..Default::default() };
        pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
    };
    match kv.txn(pb::TxnRequest { success: (0..100).map(put).collect(), ..Default::default() }).await {
        Ok(_) => true,
        Err(status) if is_refused(&status) => false,
        Err(status) => panic!("a member takes or refuses a request: {status}"),
    }
}

async fn count_small(kv: &mut Kv, serializable: bool) -> i64 {
    let (key, range_end) = ("k".into(), "l".into());
    let all = pb::RangeRequest { key, range_end, count_only: true, serializable, ..Default::default() };
    kv.range(all).await.expect("reads go on").into_inner().count
}

/// Deletes the small pairs below `end`, and compacts.
async fn delete_small(kv: &mut Kv, end: &'static str) {
    let request = pb::DeleteRangeRequest { key: "k".into(), range_end: end.into(), ..Default::default() };
    let deleted = kv.delete_range(request).await.expect("deletions go on").into_inner();
    compact(kv, deleted.header.expect("a header").revision).await.expect("compactions go on");
}

/// Kills the member, takes all the free space, and starts the member again.
async fn restart_without_room(daemon: &mut Server, volume: &Volume) {
    kill_running(daemon);
    volume.fill();
    daemon.restart().await;
}

#[test]
#[ignore = "needs root, to mount a file system"]
fn a_member_that_filled_its_disk_with_small_pairs_starts_and_gets_the_space_back() {
    let Some(volume) = Volume::make(SMALL_MIB) else { return };
    let mut random = SplitMix::new(seed());
    run(async {
        let mut daemon = start_on(&volume, &[]).await;
        let (mut kv, mut keys) = (daemon.client().await.kv, 0);
        // Checkpoints make some room after the first refusal.
        for _ in 0..3 {
            while put_small(&mut kv, &mut random).await {
                keys += 100;
            }
            defragment(&daemon).await.expect("it needs no room");
        }
        restart_without_room(&mut daemon, &volume).await;
        let mut kv = daemon.client().await.kv;
        assert_eq!(count_small(&mut kv, false).await, keys);
        delete_small(&mut kv, "kc").await;
        let before = http::get(daemon.address(), "/metrics").await.body;
        defragment(&daemon).await.expect("the deletion fits");
        let made = checkpoints(&http::get(daemon.address(), "/metrics").await.body) - checkpoints(&before);
        assert!(made < 200, "{made} checkpoints");
        restart_without_room(&mut daemon, &volume).await;
        let mut kv = daemon.client().await.kv;
        delete_small(&mut kv, "l").await;
        volume.free();
        write(&kv, 1, 40).await;
    });
}

fn checkpoints(metrics: &str) -> u64 {
    let name = "etcd_disk_backend_commit_duration_seconds_count ";
    let count = metrics.lines().find_map(|line| line.strip_prefix(name));
    count.expect("the metric").parse().expect("a number")
}

#[test]
#[ignore = "needs root, to mount a file system"]
fn a_disk_that_another_program_filled_takes_many_starts_and_then_gives_deleted_space_back() {
    let Some(volume) = Volume::make(MIB / 2) else { return };
    run(async {
        let mut daemon = start_on(&volume, &[]).await;
        write(&daemon.client().await.kv, 1, 120).await;
        for slot in 0..20 {
            restart_without_room(&mut daemon, &volume).await;
            delete(&mut daemon.client().await.kv, 1, slot, slot + 1).await.expect("deletions go on");
        }
        let mut kv = daemon.client().await.kv;
        let get = pb::RangeRequest { key: key(1, 119).into(), ..Default::default() };
        assert_eq!(
            kv.range(get).await.expect("reads go on").into_inner().kvs[0].value,
            value(119, VALUE_BYTES)
        );
        let revision = delete(&mut kv, 1, 0, 120).await.expect("deletions go on");
        compact(&mut kv, revision).await.expect("compactions go on");
        write(&kv, 2, 20).await;
    });
}

#[test]
#[ignore = "needs root, to mount a file system"]
fn large_values_that_were_admitted_for_scattered_free_pages_find_room_on_the_disk() {
    /// Such a value leaves a gap that is too short for a hole, unless a checkpoint needs it.
    const GAP_BYTES: usize = 50_000;
    let (Some(volume), Some(log_volume)) = (Volume::make(48), Volume::make(MIB)) else { return };
    run(async {
        let wal_dir = format!("--wal-dir={}/wal", log_volume.path().display());
        let mut daemon = start_on(&volume, &[&wal_dir]).await;
        let mut kv = daemon.client().await.kv;
        let mut slots = 0;
        while put(&mut kv, key(1, slots), value(slots, GAP_BYTES)).await.expect("taken or refused") {
            slots += 1;
        }
        let mut revision = 0;
        for slot in (0..slots).step_by(2) {
            revision = delete(&mut kv, 1, slot, slot + 1).await.expect("deletions go on");
        }
        compact(&mut kv, revision).await.expect("compactions go on");
        // These take two thirds of the room that the deletions have made.
        write(&kv, 2, slots as usize / 6).await;
        fill(&daemon, &volume, 3).await;
        // The gaps are holes now, which the next process must not count as room.
        daemon.stop().await;
        daemon.restart().await;
        fill(&daemon, &volume, 4).await;

        let mut kv = daemon.client().await.kv;
        for writer in 1..=4 {
            revision = delete(&mut kv, writer, 0, slots).await.expect("deletions go on");
        }
        compact(&mut kv, revision).await.expect("compactions go on");
        write(&kv, 5, 100).await;
    });
}

#[test]
#[ignore = "needs root, to mount a file system"]
fn a_full_btrfs_takes_new_values_in_the_gaps_of_deleted_ones() {
    let Some(volume) = Volume::format(FileSystem::Btrfs, 256) else { return };
    run(async {
        let daemon = start_on(&volume, &[]).await;
        let mut kv = daemon.client().await.kv;
        let slots = fill(&daemon, &volume, 1).await;
        volume.fill();
        let mut revision = 0;
        for slot in (0..slots as u64).step_by(2) {
            revision = delete(&mut kv, 1, slot, slot + 1).await.expect("deletions go on");
        }
        compact(&mut kv, revision).await.expect("compactions go on");
        until(|| async {
            let status =
                daemon.client().await.maintenance.status(pb::StatusRequest {}).await.expect("a status");
            let status = status.into_inner();
            (status.db_size_in_use * 10 < status.db_size * 6).then_some(())
        })
        .await;
        // A hole in these gaps would free nothing, and its pages could no longer be overwritten.
        defragment(&daemon).await.expect("it needs no room");
        write(&kv, 2, slots / 3).await;
    });
}

#[test]
#[ignore = "needs root, to mount a file system"]
fn a_start_on_a_full_disk_uses_the_free_end_of_the_store() {
    /// More than a member needs for writes on this file system.
    const TAIL_BYTES: u64 = 24 << 20;
    let Some(volume) = Volume::make(MIB) else { return };
    run(async {
        let mut daemon = start_on(&volume, &[]).await;
        // A store without earlier checkpoints would count its whole length.
        for _ in 0..4 {
            write(&daemon.client().await.kv, 1, 1).await;
            defragment(&daemon).await.expect("there is room");
        }
        daemon.stop().await;
        // A kill between a growth of the store and its checkpoint leaves such an end.
        let store = std::fs::File::options().append(true).open(daemon.data_dir().join("member/engine.db"));
        store.expect("the member has made it").write_all(&vec![0; TAIL_BYTES as usize]).expect("it fits");
        volume.fill();
        daemon.restart().await;
        write(&daemon.client().await.kv, 2, 20).await;
    });
}

/// Returns the disk space that the store and its reserve file hold.
fn store_room_bytes(volume: &Volume) -> u64 {
    let member = volume.path().join("data/member");
    let blocks = |name| std::fs::metadata(member.join(name)).expect("the member has made it").blocks();
    (blocks("engine.db") + blocks("reserve")) * 512
}

#[test]
#[ignore = "needs root, to mount a file system"]
fn a_start_on_a_full_disk_keeps_the_room_of_the_store_until_the_wal_is_applied() {
    /// What a start may move from the store's reserve to the WAL's.
    const START_BYTES: u64 = 256 << 10;
    let Some(volumes) = (0..2).map(|_| Volume::make(2 * MIB)).collect::<Option<Vec<_>>>() else { return };
    let all_urls = (0..2).map(|i| MemberUrls::new(format!("m{i}"))).collect();
    let mut members = run(Members::start_at(all_urls, |i, _| {
        vec![format!("--data-dir={}/data", volumes[i].path().display())]
    }));
    run(async {
        let leader = members.leader().await;
        let follower = 1 - leader;
        let volume = &volumes[leader];
        let mut kv = members.urls(leader).kv().await;
        write(&kv, 1, 120).await;
        // The leader's WAL gets an entry that it cannot apply before the follower is back.
        members.member(follower).signal(Signal::STOP);
        put(&mut kv, key(2, 0), value(0, 1)).await.expect_err("there is no quorum");
        members.kill(follower);
        members.kill(leader);
        volume.fill();
        let before = store_room_bytes(volume);

        let alone = members.spawn(leader, &[]);
        alone.wait_for("no connection to a peer").await;
        // A clean stop sizes the reserve once more.
        alone.stop().await;
        let after = store_room_bytes(volume);
        assert!(after + START_BYTES >= before, "the store had {before} bytes, and has kept {after}");

        volume.fill();
        members.start_all(&[]).await;
        let mut kv = members.urls(members.leader().await).kv().await;
        let revision = delete(&mut kv, 1, 0, 120).await.expect("deletions go on");
        compact(&mut kv, revision).await.expect("compactions go on");
        write(&kv, 2, 5).await;
    });
}

/// Another program fills the disk under a running member, and again before each of its starts.
fn check_full_disk(file_system: FileSystem) {
    const VALUES: u64 = 120;
    const STARTS: u64 = 12;
    let Some(volume) = Volume::format(file_system, file_system.mib_min().max(MIB)) else { return };
    run(async {
        let mut daemon = start_on(&volume, &[]).await;
        write(&daemon.client().await.kv, 1, VALUES as usize).await;
        volume.fill();
        fill(&daemon, &volume, 2).await;
        delete(&mut daemon.client().await.kv, 1, STARTS, STARTS + 1).await.expect("deletions go on");
        for slot in 0..STARTS {
            restart_without_room(&mut daemon, &volume).await;
            delete(&mut daemon.client().await.kv, 1, slot, slot + 1)
                .await
                .expect("deletions go on after a start");
        }
        let mut kv = daemon.client().await.kv;
        let get = pb::RangeRequest { key: key(1, VALUES - 1).into(), ..Default::default() };
        let found = kv.range(get).await.expect("reads go on").into_inner().kvs;
        assert_eq!(found[0].value, value(VALUES - 1, VALUE_BYTES));
        let revision = delete(&mut kv, 1, 0, VALUES).await.expect("deletions go on");
        compact(&mut kv, revision).await.expect("compactions go on");
        defragment(&daemon).await.expect("checkpoints go on");
        volume.free();
        write(&kv, 3, 20).await;
    });
}

#[test]
#[ignore = "needs root, to mount a file system"]
fn a_member_on_a_full_ext4_refuses_puts_and_goes_on() {
    check_full_disk(FileSystem::Ext4);
}

#[test]
#[ignore = "needs root, to mount a file system"]
fn a_member_on_a_full_xfs_refuses_puts_and_goes_on() {
    check_full_disk(FileSystem::Xfs);
}

#[test]
#[ignore = "needs root, to mount a file system"]
fn a_member_on_a_full_btrfs_refuses_puts_and_goes_on() {
    check_full_disk(FileSystem::Btrfs);
}

#[test]
#[ignore = "needs root, to mount a file system"]
fn on_btrfs_a_file_is_reported_as_copy_on_write_only_once_it_can_no_longer_get_the_attribute() {
    let Some(volume) = Volume::format(FileSystem::Btrfs, 128) else { return };
    let files = [volume.path().join("spare")];
    for (content, expected) in [("", &[][..]), ("data", &[Fallback::CopyOnWrite])] {
        std::fs::write(&files[0], content).expect("ours");
        let found = Vec::from_iter(inspect_files(&files).into_iter().map(|(fallback, _)| fallback));
        assert_eq!(found, expected);
    }
}

#[test]
#[ignore = "needs root, to mount a file system"]
fn a_cluster_whose_disks_are_all_full_starts_and_gets_the_space_back() {
    let Some(volumes) = (0..3).map(|_| Volume::make(SMALL_MIB)).collect::<Option<Vec<_>>>() else { return };
    let mut random = SplitMix::new(seed());
    let all_urls = (0..3).map(|i| MemberUrls::new(format!("m{i}"))).collect();
    let mut members = run(Members::start_at(all_urls, |i, _| {
        vec![format!("--data-dir={}/data", volumes[i].path().display())]
    }));
    run(async {
        let (mut kv, mut keys) = (members.urls(members.leader().await).kv().await, 0);
        while put_small(&mut kv, &mut random).await {
            keys += 100;
        }
        (0..3).for_each(|i| members.kill(i));
        volumes.iter().for_each(Volume::fill);
        members.start_all(&[]).await;
        let mut kv = members.urls(members.leader().await).kv().await;
        assert_eq!(count_small(&mut kv, false).await, keys);
        delete_small(&mut kv, "l").await;
        for i in 0..3 {
            assert_eq!(count_small(&mut members.urls(i).kv().await, false).await, 0);
        }
        volumes.iter().for_each(Volume::free);
        write(&kv, 1, 10).await;
        assert_eq!(members.hashes().await.len(), 1);
    });
}

const WRITERS: usize = 4;
const SLOTS: u64 = 120;
const BYTES_MAX: usize = 120_000;
/// A kill comes after fewer answers than this, counted from the first refusal.
const ANSWERS_MAX: u64 = 400;

/// The number from which the value of a slot is made. `None` if it has none.
type Content = Option<u64>;

fn content(number: u64) -> Vec<u8> {
    value(number, 1 + number as usize % BYTES_MAX)
}

/// What one writer knows of its slots.
struct Writer {
    id: usize,
    random: SplitMix,
    known: BTreeMap<u64, Content>,
    /// What a request without an answer may have written.
    under_way: BTreeMap<u64, Content>,
}

/// What the writers of one round share.
struct Round<'d> {
    daemon: &'d Server,
    /// The number of answers until the kill. They count from the first refusal on.
    left: Cell<u64>,
    puts: Cell<u32>,
    refusals: Cell<u32>,
    deletions: Cell<u32>,
}

impl Round<'_> {
    /// Counts an answer, and kills the member after the last one. The other writers still wait for theirs.
    fn answered(&self, of: &Cell<u32>) {
        of.set(of.get() + 1);
        if self.refusals.get() > 0 && self.left.get() > 0 {
            self.left.set(self.left.get() - 1);
            if self.left.get() == 0 {
                self.daemon.signal(Signal::KILL);
            }
        }
    }
}

impl Writer {
    /// Writes until the member is killed. A writer without room deletes some of its keys now and then.
    async fn write(&mut self, mut kv: Kv, round: &Round<'_>) {
        let mut has_room = true;
        while round.left.get() > 0 {
            let done = if !has_room && self.random.one_in(4) {
                has_room = true;
                self.delete_some(&mut kv, round).await
            } else {
                self.put_one(&mut kv, round).await.map(|is_written| has_room = is_written)
            };
            if let Err(status) = done {
                assert_eq!(round.left.get(), 0, "a running member takes or refuses a request: {status}");
                return;
            }
        }
    }

    async fn put_one(&mut self, kv: &mut Kv, round: &Round<'_>) -> Result<bool, Status> {
        let (slot, number) = (self.random.below(SLOTS), self.random.next_u64());
        self.under_way.insert(slot, Some(number));
        let is_written = put(kv, key(self.id, slot), content(number)).await?;
        let written = take(&mut self.under_way);
        if is_written {
            self.known.extend(written);
        }
        round.answered(if is_written { &round.puts } else { &round.refusals });
        Ok(is_written)
    }

    async fn delete_some(&mut self, kv: &mut Kv, round: &Round<'_>) -> Result<(), Status> {
        let from = self.random.below(SLOTS);
        let to = from + 1 + self.random.below(SLOTS / 2);
        self.under_way.extend((from..to).map(|slot| (slot, None)));
        let revision = delete(kv, self.id, from, to).await?;
        self.known.append(&mut self.under_way);
        round.answered(&round.deletions);
        compact(kv, revision).await
    }

    /// Reads all slots again. Each has what was acknowledged last, or what was under way.
    async fn check(&mut self, kv: &mut Kv) {
        let (first, end) = (key(self.id, 0), key(self.id, 2 * SLOTS));
        let all = pb::RangeRequest { key: first.into(), range_end: end.into(), ..Default::default() };
        let found = kv.range(all).await.expect("reads go on").into_inner().kvs;
        let mut found: BTreeMap<_, _> = found.into_iter().map(|pair| (pair.key, pair.value)).collect();
        for slot in 0..2 * SLOTS {
            let key = key(self.id, slot);
            let found = found.remove(key.as_bytes());
            let known = self.known.get(&slot).copied().flatten();
            let possible = [Some(known), self.under_way.get(&slot).copied()];
            let is = |number: &Content| number.map(content).as_deref() == found.as_deref();
            let now = possible.into_iter().flatten().find(is);
            self.known.insert(slot, now.unwrap_or_else(|| panic!("{key} lost what was acknowledged")));
        }
        self.under_way.clear();
    }
}

#[test]
#[ignore = "needs root, to mount a file system"]
fn nothing_acknowledged_is_lost_on_a_full_file_system_under_kill_9() {
    let Some(volume) = Volume::make(MIB) else { return };
    let rounds = if std::env::var_os("CAIRN_FULL").is_some_and(|v| v == "1") { 10 } else { 3 };
    let mut random = SplitMix::new(seed());
    let mut writers: Vec<Writer> = (1..=WRITERS)
        .map(|id| Writer {
            id,
            random: SplitMix::new(random.next_u64()),
            known: BTreeMap::new(),
            under_way: BTreeMap::new(),
        })
        .collect();
    let mut daemon = idle_daemon(&[]);
    daemon.store_on(&volume);
    for number in 1..=rounds {
        let left = Cell::new(1 + random.below(ANSWERS_MAX));
        run(async {
            daemon.restart().await;
            let mut kv = daemon.client().await.kv;
            for writer in &mut writers {
                writer.check(&mut kv).await;
            }
            let [puts, refusals, deletions] = Default::default();
            let round = Round { daemon: &daemon, left, puts, refusals, deletions };
            join_all(writers.iter_mut().map(|writer| writer.write(kv.clone(), &round))).await;
            let [puts, refusals, deletions] =
                [round.puts, round.refusals, round.deletions].map(Cell::into_inner);
            println!(
                "round {number}: {puts} puts, {refusals} refusals and {deletions} deletions, then the kill"
            );
        });
        daemon.kill();
    }
    run(async {
        daemon.restart().await;
        let mut kv = daemon.client().await.kv;
        let mut revision = 0;
        for writer in &mut writers {
            writer.check(&mut kv).await;
            revision = delete(&mut kv, writer.id, 0, 2 * SLOTS).await.expect("deletions go on");
        }
        compact(&mut kv, revision).await.expect("compactions go on");
        write(&kv, 0, MANY / 2).await;
    });
}
