// SPDX-License-Identifier: Apache-2.0
//! Counts the cost of a read: opened nodes, pages with a computed checksum, and allocations.

use std::sync::Arc;

use cairn_engine::io::{StdVfs, Vfs};
use cairn_engine::{Db, Stats};
use cairn_mvcc::{DeleteOp, KeyRange, RangeEnd, RangeOp, Reader, SCHEMA, SortOrder, Store};

use crate::alloc::allocations;
use crate::member::{GROUP, Member, get, key, options, scatter};

const KEYS: u64 = 20_000;
const READS: u64 = 500;

/// Opens a store with `KEYS` pairs in the tree file. None of its pages was read since the open.
fn opened(dir: &tempfile::TempDir) -> (Db, Reader) {
    let vfs: Arc<dyn Vfs> = Arc::new(StdVfs);
    let mut member = Member::new(&vfs, dir.path());
    for first in (0..KEYS).step_by(GROUP as usize) {
        member.put(first..first + GROUP);
        member.upkeep();
    }
    member.checkpoint();
    drop(member);
    let (db, _) = Db::open(dir.path(), SCHEMA, options(&vfs)).expect("opens");
    let store = Store::open(db.clone()).expect("opens");
    let reader = store.reader();
    (db, reader)
}

/// The average cost of a read.
struct Cost {
    extents: f64,
    pages: f64,
    allocations: f64,
}

fn cost(db: &Db, reads: u64, mut read: impl FnMut(u64)) -> Cost {
    let figures = |stats: Stats| (stats.extents_read, stats.pages_verified);
    let (before, allocated) = (figures(db.stats()), allocations());
    (0..reads).for_each(&mut read);
    let allocated = allocations() - allocated;
    let after = figures(db.stats());
    let each = |n: u64| n as f64 / reads as f64;
    Cost { extents: each(after.0 - before.0), pages: each(after.1 - before.1), allocations: each(allocated) }
}

fn show(what: &str, cost: &Cost) {
    println!(
        "{what}: {:.2} extents opened, {:.2} pages summed, {:.2} allocations",
        cost.extents, cost.pages, cost.allocations
    );
}

#[test]
fn a_get_opens_a_path_and_a_leaf_sums_few_pages_once_and_allocates_little() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (db, reader) = opened(&dir);
    let read = |n: u64| {
        let done = reader.range(&get(scatter(n) % KEYS)).expect("reads");
        assert_eq!(done.kvs.len(), 1);
    };
    let cold = cost(&db, READS, read);
    show("get, first touch", &cold);
    let warm = cost(&db, READS, read);
    show("get, again", &warm);
    assert!(cold.extents <= 3.1 && warm.extents <= 3.0, "a path in the index, and the leaf of the record");
    assert!(cold.pages <= 2.5, "{} pages summed for one get", cold.pages);
    // A few of the reads make the directory of their leaf.
    assert!(warm.pages <= 0.05, "nothing else is summed twice");
    assert!(warm.allocations <= 6.05, "{} allocations for one get", warm.allocations);
}

#[test]
fn a_page_and_a_count_cost_what_they_give_and_a_descent() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (db, reader) = opened(&dir);
    let page = |n: u64| {
        let from = scatter(n) % (KEYS / 2);
        let keys = KeyRange { key: key(from), end: RangeEnd::Until(key(KEYS)) };
        let done = reader.range(&RangeOp { limit: 100, ..RangeOp::new(keys) }).expect("reads");
        assert_eq!((done.kvs.len(), done.count as u64), (100, KEYS - from));
    };
    cost(&db, READS, page);
    let pages = cost(&db, READS, page);
    show("page of 100", &pages);
    assert!(pages.pages <= 0.05 && pages.extents <= 110.0, "{} extents", pages.extents);
    assert!(pages.allocations <= 25.0, "{} allocations", pages.allocations);
    let count = |n: u64| {
        let from = scatter(n) % KEYS;
        let keys = KeyRange { key: key(from), end: RangeEnd::Until(key(KEYS)) };
        let done = reader.range(&RangeOp { count_only: true, ..RangeOp::new(keys) }).expect("reads");
        assert_eq!(done.count as u64, KEYS - from);
    };
    let counts = cost(&db, READS, count);
    show("count", &counts);
    assert!(counts.extents <= 4.0, "{} extents", counts.extents);
    assert!(counts.allocations <= 10.5, "{} allocations", counts.allocations);
}

#[test]
fn a_list_in_large_parts_walks_its_keys_once_as_far_as_its_notes_reach() {
    const PART_BYTES: usize = 1 << 20;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (_db, reader) = opened(&dir);
    for (limit, sort_order, walked_again_max) in
        [(10_000, SortOrder::None, 2), (10_000, SortOrder::Descend, 2), (0, SortOrder::None, 2000)]
    {
        let op = RangeOp { limit, sort_order, ..RangeOp::new(KeyRange::all()) };
        let (whole, before) = (reader.range(&op).expect("reads").kvs, reader.counts().looked);
        let mut parts = reader.range_in_parts(&op, PART_BYTES).expect("reads");
        let mut listed = parts.take_first();
        while parts.left() > 0 {
            listed.extend(reader.next_pairs(&mut parts, PART_BYTES).expect("reads"));
        }
        assert!(listed == whole, "{op:?}");
        // Each pair has a key and a record.
        let walked_again = reader.counts().looked - before - 2 * whole.len() as u64;
        assert!(walked_again <= walked_again_max, "{walked_again} keys: {op:?}");
    }
}

#[test]
fn a_repeated_list_opens_no_leaf_of_the_records() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (db, reader) = opened(&dir);
    let list =
        |_| assert_eq!(reader.range(&RangeOp::new(KeyRange::all())).expect("reads").kvs.len() as u64, KEYS);
    cost(&db, 2, list);
    let again = cost(&db, 1, list);
    show("list, again", &again);
    assert!(again.extents <= KEYS as f64 / 50.0, "only the leaves of the index: {}", again.extents);
}

#[test]
fn the_first_live_key_from_either_end_costs_no_walk_over_the_deleted_ones() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (db, reader) = opened(&dir);
    let before = reader.revision().expect("reads");
    let mut store = Store::open(db.clone()).expect("opens");
    let mut batch = store.batch().expect("begins");
    for (from, to) in [(0, KEYS / 2), (KEYS / 2 + 1, KEYS)] {
        let keys = KeyRange { key: key(from), end: RangeEnd::Until(key(to)) };
        batch.delete_range(&DeleteOp { keys, prev_kv: false }).expect("applies");
    }
    batch.commit(KEYS + 1, 1).expect("commits");
    db.checkpoint().expect("makes a checkpoint");
    let reader = store.reader();
    for sort_order in [SortOrder::None, SortOrder::Descend] {
        let op = RangeOp { limit: 1, sort_order, ..RangeOp::new(KeyRange::all()) };
        let first = cost(&db, 1, |_| assert_eq!(reader.range(&op).expect("reads").count, 1));
        show("first live key", &first);
        assert!(first.extents <= 8.0, "{} extents", first.extents);
        let earlier = RangeOp { revision: before, limit: 0, ..op };
        assert_eq!(reader.range(&earlier).expect("reads").kvs.len() as u64, KEYS);
    }
}
