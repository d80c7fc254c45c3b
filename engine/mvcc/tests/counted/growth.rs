// SPDX-License-Identifier: Apache-2.0
//! Counts the cost of each job of a store at 1, 10 and 100 times its size.

use std::path::Path;
use std::sync::Arc;

use cairn_engine::io::{StdVfs, Vfs};
use cairn_engine::sim::SimVfs;
use cairn_engine::wal::WalOptions;
use cairn_mvcc::{DeleteOp, KeyRange, PutOp, RangeOp};

use crate::alloc::{allocations, take_largest};
use crate::member::{Member, key, options, scatter};

const SIZES: [u64; 3] = [300, 3000, 30_000];
const PART_BYTES: usize = 64 << 10;

/// A job over all keys, and the most that it may cost for each key at any size: steps, opened nodes, allocations.
type Job = (&'static str, fn(&mut Member, u64), [f64; 3]);

/// Each job finds the store as the one before left it.
const JOBS: &[Job] = &[
    ("put", put, [1.0, 0.0, 15.0]),
    ("list from memory", |member, keys| list(member, all(), keys), [3.1, 0.0, 0.15]),
    ("checkpoint", |member, _| member.checkpoint(), [0.0, 0.0, 0.7]),
    ("list", |member, keys| list(member, all(), keys), [3.1, 1.1, 0.15]),
    (
        "list of keys",
        |member, keys| list(member, RangeOp { keys_only: true, ..all() }, keys),
        [2.1, 0.03, 0.1],
    ),
    ("list with a filter", |member, _| list(member, RangeOp { max_mod: 2, ..all() }, 1), [1.1, 0.03, 0.05]),
    ("hash", |member, _| assert!(member.store.reader().hash_kv(0).is_ok()), [1.1, 0.03, 0.05]),
    ("end of leases", end_leases, [2.0, 5.1, 15.0]),
    ("put again", put, [1.0, 0.0, 15.0]),
    ("delete", delete, [2.1, 0.03, 10.0]),
    ("compaction", |member, _| member.compact(), [0.0, 0.15, 4.0]),
];

fn all() -> RangeOp {
    RangeOp::new(KeyRange::all())
}

/// Puts keys in random order, each with a lease of its own.
fn put(member: &mut Member, keys: u64) {
    let put = |n| PutOp {
        key: key(scatter(n)),
        value: Some(vec![7; 200].into()),
        lease: Some(n as i64),
        prev_kv: false,
    };
    (1..=keys).map(put).collect::<Vec<_>>().chunks(100).for_each(|puts| member.apply(puts));
}

fn list(member: &Member, op: RangeOp, pairs: u64) {
    let reader = member.store.reader();
    take_largest();
    let mut parts = reader.range_in_parts(&op, PART_BYTES).expect("reads");
    let mut listed = parts.take_first().len();
    while parts.left() > 0 {
        listed += reader.next_pairs(&mut parts, PART_BYTES).expect("reads").len();
    }
    assert_eq!(listed as u64, pairs);
    assert!(take_largest() <= 2 * PART_BYTES, "a list of any size needs the memory of a part");
}

/// Ends the last lease first, so that the tombstones of all ended leases lie right after the next one.
fn end_leases(member: &mut Member, leases: u64) {
    let mut batch = member.store.batch().expect("begins");
    for lease in (1..=leases as i64).rev() {
        let keys = batch.keys_of_lease(lease).expect("reads");
        assert_eq!(batch.delete_keys(&keys).expect("applies").deleted, 1);
    }
    batch.commit(0, 1).expect("commits");
}

fn delete(member: &mut Member, keys: u64) {
    let mut batch = member.store.batch().expect("begins");
    let done = batch.delete_range(&DeleteOp { keys: KeyRange::all(), prev_kv: false }).expect("applies");
    assert_eq!(done.deleted as u64, keys);
    batch.commit(0, 1).expect("commits");
}

#[test]
fn each_job_has_one_bound_for_a_key_at_1_10_and_100_times_the_size() {
    let counts = |member: &Member| {
        [member.store.reader().counts().looked, member.db.stats().extents_read, allocations()]
    };
    let (vfs, mut wrong): (Arc<dyn Vfs>, _) = (Arc::new(StdVfs), Vec::new());
    for keys in SIZES {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut member = Member::new(&vfs, dir.path());
        for (name, job, most) in JOBS {
            let before = counts(&member);
            job(&mut member, keys);
            let after = counts(&member);
            let each = [0, 1, 2].map(|at| (after[at] - before[at]) as f64 / keys as f64);
            println!("{name:20} {keys:6} keys: {each:6.2?} steps, nodes and allocations for each");
            if each.iter().zip(most).any(|(found, most)| found > most) {
                wrong.push(format!("{name} at {keys} keys: {each:.2?}, not {most:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// Returns how many checkpoints remove a tenth of the records, while a writer changes that many keys before each.
fn checkpoints_of_a_purge(keys: u64, tight: bool) -> u64 {
    let vfs: Arc<dyn Vfs> = Arc::new(SimVfs::new());
    let mut options = options(&vfs);
    options.purge_bytes = 16 << 10;
    let mut member = Member::with(Path::new("/member"), options, WalOptions::new(vfs, 1, 7));
    member.db.set_tight(tight);
    member.put(0..keys);
    member.put((0..keys).step_by(10));
    member.checkpoint();
    let mut checkpoints = 0;
    member.compact_beside(|member| {
        member.put((0..keys).step_by(10));
        checkpoints += 1;
    });
    checkpoints
}

#[test]
fn a_purge_beside_writers_needs_no_more_checkpoints_in_a_larger_store() {
    let checkpoints = SIZES.map(|keys| checkpoints_of_a_purge(keys, false));
    assert!(checkpoints.iter().all(|count| *count <= 8), "{checkpoints:?}");
}

#[test]
fn a_purge_on_a_nearly_full_disk_keeps_to_its_budget() {
    let checkpoints = checkpoints_of_a_purge(3000, true);
    assert!(checkpoints > 16, "{checkpoints}");
}
