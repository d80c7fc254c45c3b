// SPDX-License-Identifier: Apache-2.0
//! Measures the cost of reads and transactions in opened extents and examined keys, not in time.

use bytes::Bytes;
use cairn_mvcc::{
    Compare, CompareResult, CompareTarget, DeleteOp, HistoryBudget, KeyRange, KvRef, Op, PutOp, RangeEnd,
    RangeOp, TxnOp,
};

use crate::world::World;

const KEYS: usize = 6000;

fn key(n: usize) -> Bytes {
    format!("k{n:05}").into()
}

/// Makes a store with `KEYS` keys. All of them are in the tree file, in nodes with a few entries.
fn store() -> World {
    store_of(KEYS)
}

fn store_of(keys: usize) -> World {
    let mut world = World::new();
    for start in (0..keys).step_by(500) {
        let (done, _) = world.apply(|batch, leases| {
            for n in start..start + 500 {
                let value = Some(Bytes::from_static(b"value"));
                batch.put(&PutOp { key: key(n), value, lease: Some(0), prev_kv: false }, leases)?;
            }
            Ok(())
        });
        done.expect("applies");
    }
    world.checkpoint();
    world
}

/// Returns the number of extents that a range opens.
fn extents(world: &World, op: &RangeOp) -> u64 {
    let before = world.db().stats().extents_read;
    world.reader().range(op).expect("reads");
    world.db().stats().extents_read - before
}

// rule: KV-11, KV-13
#[test]
fn a_page_costs_its_pairs_and_a_count_costs_a_descent() {
    let world = store();
    let all = || RangeOp::new(KeyRange::all());
    let single = RangeOp::new(KeyRange { key: key(KEYS / 2), end: RangeEnd::Single });
    let one = extents(&world, &single);
    assert!(one < 40, "one key: {one} extents");

    let count = extents(&world, &RangeOp { count_only: true, ..all() });
    assert!(count < 40, "count of all: {count} extents");
    let from = KeyRange { key: key(KEYS / 3), end: RangeEnd::Until(key(KEYS * 2 / 3)) };
    let count = extents(&world, &RangeOp { count_only: true, ..RangeOp::new(from.clone()) });
    assert!(count < 60, "count of a part: {count} extents");

    let page = |limit| extents(&world, &RangeOp { limit, ..RangeOp::new(from.clone()) });
    let (ten, hundred) = (page(10), page(100));
    assert!(ten < 11 * one + 60, "a page of 10: {ten} extents");
    assert!(hundred < 101 * one + 60, "a page of 100: {hundred} extents");
    let keys_only = extents(&world, &RangeOp { limit: 100, keys_only: true, ..RangeOp::new(from) });
    assert!(keys_only < hundred / 4, "a page of 100 without values: {keys_only} extents");

    let at = world.store().revision().expect("reads") - 10;
    let count = extents(&world, &RangeOp { count_only: true, revision: at, ..all() });
    assert!(count < 80, "count of all ten revisions ago: {count} extents");
}

/// Returns the number of extents opened to find the pair before the third change of a key with this many versions.
fn extents_of_an_old_value(versions: usize) -> u64 {
    let mut world = World::new();
    for _ in 0..versions / 100 {
        let (done, _) = world.apply(|batch, leases| {
            for _ in 0..100 {
                let value = Some(Bytes::from_static(b"value"));
                batch.put(&PutOp { key: key(1), value, lease: Some(0), prev_kv: false }, leases)?;
            }
            Ok(())
        });
        done.expect("applies");
    }
    world.checkpoint();
    let reader = world.reader();
    let budget = HistoryBudget { entries: 1, revisions: 1, bytes: 1 };
    let third = reader.history(&[KeyRange::all()], 4, 4, budget).expect("readable");
    let before = world.db().stats().extents_read;
    let pair = reader.pair_before(4, &third.revisions[0].events[0]).expect("reads");
    assert!(pair.is_some());
    world.db().stats().extents_read - before
}

// rule: WATCH-29
#[test]
fn an_old_value_costs_the_same_however_many_versions_its_key_has() {
    let (few, many) = (extents_of_an_old_value(100), extents_of_an_old_value(10_000));
    println!("an old value: {few} extents with 100 versions, {many} with 10,000");
    assert!(many <= few + 2, "{few} extents with 100 versions, {many} with 10,000");
}

/// Returns the number of keys, changes and records that a transaction looks at when it is applied.
fn looked(world: &mut World, op: &TxnOp) -> u64 {
    let before = world.reader().counts().looked;
    let (done, _) = world.apply(|batch, leases| batch.txn(op, leases));
    done.expect("applies");
    world.reader().counts().looked - before
}

/// Makes one transaction with `count` nested transactions of one operation each. All compares hold.
fn nested(count: usize, each: impl Fn(usize) -> TxnOp) -> TxnOp {
    TxnOp { success: (0..count).map(|n| Op::Txn(each(n))).collect(), ..TxnOp::default() }
}

fn from(n: usize) -> KeyRange {
    KeyRange { key: key(n), end: RangeEnd::FromKey }
}

#[test]
fn a_compare_and_the_put_of_its_key_share_one_lookup() {
    let mut world = store_of(500);
    let put = |n| Op::Put(PutOp { key: key(n), value: Some("new".into()), lease: Some(0), prev_kv: false });
    let delete = Op::Delete(DeleteOp { keys: from(499), prev_kv: false });
    // The key 700 is new. After the deletion, the compare's cell is outdated.
    for (compared, ops, lookups, version) in [
        (1, vec![put(1)], 1, 2),
        (700, vec![put(700)], 1, 1),
        (2, vec![put(3)], 2, 1),
        (499, vec![delete, put(499)], 6, 1),
    ] {
        let keys = KeyRange { key: key(compared), end: RangeEnd::Single };
        let has_version = |version| Compare {
            keys: keys.clone(),
            target: CompareTarget::Version(version),
            result: CompareResult::Equal,
        };
        let update = TxnOp { compares: vec![has_version(-1)], failure: ops, ..TxnOp::default() };
        assert_eq!(looked(&mut world, &update), lookups, "key {compared}");
        let check = TxnOp { compares: vec![has_version(version)], ..TxnOp::default() };
        let (done, _) = world.apply(|batch, leases| batch.txn(&check, leases));
        assert!(done.expect("applies").succeeded, "key {compared} has version {version}");
    }
}

#[test]
fn a_transaction_walks_over_its_keys_as_often_however_many_compares_and_deletes_it_has() {
    for keys in [500, 5000] {
        let mut world = store_of(keys);
        let each = |n: usize| {
            let result = if n.is_multiple_of(2) { CompareResult::Greater } else { CompareResult::NotEqual };
            Compare { keys: from(n), target: CompareTarget::Version(-(n as i64)), result }
        };
        let compares =
            |count| nested(count, |n| TxnOp { compares: vec![each(2 * n + 1)], ..TxnOp::default() });
        let (few, many) = (looked(&mut world, &compares(10)), looked(&mut world, &compares(100)));
        println!("{keys} keys: 10 compares look {few} times, 100 {many} times");
        assert!(few <= keys as u64 + 10 && many <= keys as u64 + 100, "{few}, {many}");

        // The first deletion finds all keys, the others find none.
        let delete = |n| Op::Delete(DeleteOp { keys: from(n % 7), prev_kv: false });
        let deletes = nested(100, |n| TxnOp { success: vec![delete(n)], ..TxnOp::default() });
        let all = looked(&mut world, &deletes);
        println!("{keys} keys: 100 deletes look {all} times");
        assert!(all <= 2 * keys as u64 + 100, "{all}");
    }
}

#[test]
fn the_prefixes_that_hold_most_are_found_at_a_cost_that_does_not_follow_the_store() {
    let mut world = World::new();
    let mut found = Vec::new();
    for round in 0..2 {
        for n in 0..1200 {
            // Every fourth write is an event, with about four times the bytes of the others.
            let (key, bytes) = match n % 4 {
                0 => (format!("/registry/events/{n}"), 400),
                1 => (format!("/registry/pods/{}", n % 40), 100),
                _ => (format!("/registry/leases/{}", n % 40), 60),
            };
            let op =
                PutOp { key: key.into(), value: Some(vec![7; bytes].into()), lease: Some(0), prev_kv: false };
            world.apply(|batch, leases| batch.put(&op, leases)).0.expect("applies");
        }
        world.checkpoint();
        let before = world.db().stats().extents_read;
        let shares = world.reader().heaviest_prefixes(2).expect("reads");
        found.push((world.db().stats().extents_read - before, shares, round));
    }
    for (_, shares, round) in &found {
        let prefixes: Vec<&[u8]> = shares.iter().map(|share| &share.prefix[..]).collect();
        assert_eq!(prefixes, [&b"/registry/events/"[..], b"/registry/leases/"], "round {round}");
        assert!((55..70).contains(&shares[0].percent), "{shares:?}");
    }
    let (small, large) = (found[0].0, found[1].0);
    assert!(large < small + small / 2, "{large} extents of a store of twice the size, {small} before");
}

/// A store in which the key 0 has 20,000 changes.
struct HotKey {
    world: World,
    /// The revision of each change, and whether it is a put.
    changes: Vec<(i64, bool)>,
}

impl HotKey {
    /// `others` returns the number of puts of other keys before a change. `deletes` says whether it is a deletion.
    fn new(value_bytes: usize, others: impl Fn(usize) -> usize, deletes: impl Fn(usize) -> bool) -> HotKey {
        let mut world = World::new();
        let mut changes = Vec::new();
        let mut revision = 1;
        let put = |n| PutOp {
            key: key(n),
            value: Some(vec![7; value_bytes].into()),
            lease: Some(0),
            prev_kv: false,
        };
        let (done, _) = world.apply(|batch, leases| {
            for change in 0..20_000 {
                for other in 0..others(change) {
                    batch.put(&put(1 + (change + other) % 500), leases)?;
                }
                if deletes(change) {
                    batch.delete_range(&DeleteOp {
                        keys: KeyRange { key: key(0), end: RangeEnd::Single },
                        prev_kv: false,
                    })?;
                } else {
                    batch.put(&put(0), leases)?;
                }
                revision += others(change) as i64 + 1;
                changes.push((revision, !deletes(change)));
            }
            Ok(())
        });
        done.expect("applies");
        world.checkpoint();
        HotKey { world, changes }
    }

    /// Reads the key at and just before some changes. Returns the most entries that one read has looked at.
    fn most_looked_at(&self) -> u64 {
        let reader = self.world.reader();
        let mut most = 0;
        for revision in self.changes.iter().step_by(37).flat_map(|(revision, _)| [revision - 1, *revision]) {
            let seen = self.changes[..self.changes.partition_point(|(at, _)| *at <= revision)].last();
            let expected = seen.and_then(|(at, is_put)| is_put.then_some(*at));
            let before = reader.counts().looked;
            let found = reader.get_at(&key(0), revision).expect("reads");
            most = most.max(reader.counts().looked - before);
            let found = found.map(|message| KvRef::decode(&message).expect("a pair").modified);
            assert_eq!(found, expected, "at revision {revision}");
        }
        most
    }
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn an_old_version_among_twenty_thousand_is_found_by_a_search() {
    let never = |_| false;
    for (what, store, bound) in [
        ("alone", HotKey::new(5, |_| 0, never), 150),
        ("among others", HotKey::new(5, |_| 5, never), 600),
        ("with keys in the history", HotKey::new(300, |_| 2, never), 300),
        ("deleted again and again", HotKey::new(5, |_| 1, |change| change % 3 == 2), 300),
        ("after a quiet time", HotKey::new(5, |change| if change < 20 { 2000 } else { 0 }, never), 300),
    ] {
        let looked_at = store.most_looked_at();
        println!("{what}: {looked_at}");
        assert!(looked_at <= bound, "{what}: {looked_at} entries");
    }
}

#[test]
fn the_next_job_of_a_queue_costs_the_same_however_many_are_finished_since_the_checkpoint() {
    for sort_order in [cairn_mvcc::SortOrder::Ascend, cairn_mvcc::SortOrder::Descend] {
        let mut world = store();
        let job = |n: usize| key(if sort_order == cairn_mvcc::SortOrder::Ascend { n } else { KEYS - 1 - n });
        let finish = |world: &mut World, jobs: std::ops::Range<usize>| {
            let mut keys = Vec::from_iter(jobs.map(job));
            keys.sort();
            world.apply(|batch, _| batch.delete_keys(&keys)).0.expect("applies");
        };
        let next_job = |world: &World| {
            let reader = world.reader();
            let before = reader.counts().looked;
            let done = reader
                .range(&RangeOp { limit: 1, sort_order, ..RangeOp::new(KeyRange::all()) })
                .expect("reads");
            let key = Bytes::copy_from_slice(KvRef::decode(&done.kvs[0]).expect("a pair").key);
            (key, reader.counts().looked - before)
        };
        finish(&mut world, 0..3000);
        assert!(next_job(&world).1 >= 3000, "the first look visits them");
        for n in 3000..3300 {
            let (found, looked) = next_job(&world);
            assert_eq!(found, job(n));
            assert!(looked <= 8, "{looked} keys for job {n}");
            finish(&mut world, n..n + 1);
        }
    }
}
