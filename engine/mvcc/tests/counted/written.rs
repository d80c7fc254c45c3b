// SPDX-License-Identifier: Apache-2.0
//! Counts the bytes that random writes and scattered purges write to the tree file, at 1, 10 and 100 times the size.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cairn_engine::Options;
use cairn_engine::io::{Budget, Progress, Vfs};
use cairn_engine::sim::SimVfs;
use cairn_engine::wal::WalOptions;
use cairn_mvcc::{DeleteOp, KeyRange, PurgeBudget, PurgeProgress, PutOp, SweepProgress};

use crate::member::{Member, key, options, scatter};

const SIZES: [u64; 3] = [1000, 10_000, 100_000];
const VALUE: Bytes = Bytes::from_static(&[7; 64]);
/// The bytes of a record with that value in its leaf.
const RECORD_BYTES: u64 = 128;
const INDEX_LEAF_BYTES: u64 = 8 << 10;
const RECORD_LEAF_BYTES: u64 = 32 << 10;
const BUDGET: PurgeBudget = PurgeBudget { entries: 1000, break_holds: false };

fn filled(keys: u64, change: impl FnOnce(&mut Options)) -> Member {
    let disk = SimVfs::new();
    disk.stop_recording();
    let vfs: Arc<dyn Vfs> = Arc::new(disk);
    let mut options = options(&vfs);
    change(&mut options);
    let mut member = Member::with(Path::new("/member"), options, WalOptions::new(vfs, 1, 7));
    put(&mut member, 0..keys);
    member.checkpoint();
    member
}

fn put(member: &mut Member, keys: impl Iterator<Item = u64>) {
    let put = |n| PutOp { key: key(n), value: Some(VALUE), lease: Some(0), prev_kv: false };
    member.apply(&keys.map(put).collect::<Vec<_>>());
}

/// Returns the bytes for a put of a random key, once the overlay has found its size. The largest index has 3 MiB.
fn bytes_of_a_random_put(keys: u64, overlay_bytes_max: u64) -> u64 {
    let mut member = filled(keys, |options| {
        (options.overlay_bytes_min, options.overlay_bytes) = (64 << 10, 128 << 10);
        options.overlay_bytes_max = overlay_bytes_max;
    });
    let mut puts = 0;
    let mut run = |checkpoints: u64| {
        let (before, first) = (member.db.stats(), puts);
        while member.db.stats().checkpoints < before.checkpoints + checkpoints {
            put(&mut member, (puts..puts + 20).map(|n| scatter(n) % keys));
            puts += 20;
            member.upkeep();
        }
        (member.db.stats().bytes_written - before.bytes_written) / (puts - first)
    };
    run(7);
    run(3)
}

#[test]
fn a_random_put_has_one_bound_for_its_bytes_while_the_overlay_may_grow_with_the_index() {
    let bytes = SIZES.map(|keys| bytes_of_a_random_put(keys, 8 << 20));
    println!("bytes for a random put: {bytes:?}");
    assert!(bytes.iter().all(|bytes| *bytes <= 1000), "{bytes:?}");
}

#[test]
fn a_random_put_writes_at_most_a_leaf_once_the_index_has_outgrown_the_largest_overlay() {
    let bytes = bytes_of_a_random_put(SIZES[2], 0);
    println!("bytes for a random put with a fixed overlay: {bytes}");
    assert!((INDEX_LEAF_BYTES / 2..=INDEX_LEAF_BYTES).contains(&bytes), "{bytes}");
}

fn compact(member: &mut Member) {
    let mut batch = member.store.batch().expect("begins");
    batch.compact(batch.revision()).expect("is new");
    batch.commit(0, 1).expect("commits");
}

/// Returns the bytes for a purged record, after `writes` puts of random keys. As on a busy member, checkpoints come
/// while the purge still searches, and each does only a part of it.
fn bytes_of_a_purged_record(keys: u64, writes: u64) -> u64 {
    let mut member = filled(keys, |options| options.purge_bytes = 1 << 20);
    put(&mut member, (0..writes).map(|n| scatter(n) % keys));
    compact(&mut member);
    member.checkpoint();
    let before = member.db.stats().bytes_written;
    for step in 0.. {
        if member.store.purge_step(BUDGET).expect("purges") == PurgeProgress::Idle
            && member.db.purges_waiting() == 0
        {
            break;
        }
        if step % 5 == 0 {
            member.checkpoint();
        }
    }
    assert_eq!(member.db.verify().expect("whole").trees[0].entries, keys, "one record of each key is left");
    (member.db.stats().bytes_written - before) / writes
}

#[test]
fn a_scattered_purge_of_half_the_records_writes_the_other_half_once() {
    let bytes = SIZES.map(|keys| bytes_of_a_purged_record(keys, keys));
    println!("bytes for a purged record, half of all: {bytes:?}");
    assert!(bytes.iter().all(|bytes| *bytes <= 2 * RECORD_BYTES), "{bytes:?}");
}

#[test]
fn a_purge_of_few_records_writes_at_most_a_leaf_for_each() {
    let bytes = SIZES.map(|keys| bytes_of_a_purged_record(keys, 100));
    println!("bytes for a purged record, one of 100: {bytes:?}");
    assert!(bytes.iter().all(|bytes| *bytes <= RECORD_LEAF_BYTES * 9 / 8), "{bytes:?}");
}

#[test]
fn with_a_worker_the_thread_that_applies_opens_no_node_for_the_search() {
    const KEYS: u64 = 10_000;
    let mut member = filled(KEYS, |_| {});
    let wakes = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&wakes);
    let worker = member.store.reader().purge_worker(move || _ = counter.fetch_add(1, Ordering::Relaxed));
    let worker = worker.expect("the first one");
    assert!(member.store.reader().purge_worker(|| {}).is_none());
    let mut batch = member.store.batch().expect("begins");
    batch.delete_range(&DeleteOp { keys: KeyRange::all(), prev_kv: false }).expect("applies");
    batch.commit(0, 1).expect("commits");
    put(&mut member, 0..1);
    compact(&mut member);
    member.checkpoint();
    while member.store.purge_step(BUDGET).expect("purges") == PurgeProgress::More {}
    loop {
        let opened = member.db.stats().extents_read;
        assert_eq!(member.store.purge_step(BUDGET).expect("purges"), PurgeProgress::AwaitsCheckpoint);
        assert_eq!(member.db.stats().extents_read, opened);
        if worker.step(1000).expect("searches") == SweepProgress::Done {
            break;
        }
    }
    assert!(matches!(member.store.purge_step(BUDGET), Ok(PurgeProgress::Done(_))));
    assert_eq!((wakes.load(Ordering::Relaxed), worker.step(1).ok()), (1, Some(SweepProgress::Idle)));
    member.checkpoint();
    let trees = member.db.verify().expect("whole").trees;
    assert_eq!((trees[0].entries, trees[2].entries), (1, 1), "one record and one cell of the index are left");
}

#[test]
fn a_checkpoint_for_purges_alone_leaves_the_overlay_and_ends_when_its_owner_says_so() {
    const KEYS: u64 = 50_000;
    let mut member = filled(KEYS, |_| {});
    put(&mut member, 0..KEYS);
    compact(&mut member);
    while !matches!(member.store.purge_step(BUDGET).expect("purges"), PurgeProgress::Done(_)) {}
    assert!(!member.db.begin_purge_checkpoint().expect("looks"), "the compaction is not in the file yet");
    member.db.freeze().expect("freezes");
    let mut checkpoints = 0;
    while member.db.purges_waiting() > 0 {
        while member.db.checkpoint_step(Budget::bytes(1)).expect("goes on") == Progress::More {
            member.db.postpone_purges();
        }
        put(&mut member, 0..1);
        checkpoints += u64::from(member.db.begin_purge_checkpoint().expect("begins"));
    }
    assert!(checkpoints >= 1, "6 MiB of records are more than one step");
    assert_eq!(member.db.stats().overlay_entries, 2 * (checkpoints + 1) + 1, "no put was folded");
    assert_eq!(member.db.verify().expect("whole").trees[0].entries, KEYS);
}
