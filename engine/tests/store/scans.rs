// SPDX-License-Identifier: Apache-2.0
//! Scans, and reads through remembered branches, against plain maps.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};
use std::os::unix::fs::FileExt as _;

use bytes::Bytes;
use cairn_engine::io::{Budget, Progress};
use cairn_engine::sim::SplitMix;
use cairn_engine::{CommitMeta, Db, Error, InstallId, Options, TreeDef, TreeKind, WriteTxn};

const LOG: TreeDef = TreeDef { id: 1, name: "log", kind: TreeKind::Append, leaf_pages: 1, weight: |_, _| 1 };
const MAP: TreeDef = TreeDef { id: 2, name: "map", kind: TreeKind::Ordered, leaf_pages: 1, weight: |_, _| 1 };

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

/// Makes a mapped store with small nodes, so that its trees are deep.
fn store(dir: &tempfile::TempDir) -> Db {
    let mut options = Options::default();
    options.node_bytes_max = 300;
    Db::create(dir.path(), const { &[LOG, MAP] }, InstallId(7), options).expect("a new store")
}

/// Returns one of 500 keys. A few are too long for a node.
fn some_key(rng: &mut SplitMix) -> Vec<u8> {
    let n = rng.below(500);
    format!("key/{n}").repeat(if n.is_multiple_of(50) { 300 } else { 1 }).into_bytes()
}

fn change(txn: &mut WriteTxn<'_>, model: &mut Model, rng: &mut SplitMix) {
    let key = some_key(rng);
    let was = i64::from(model.remove(&key).is_some());
    if rng.one_in(3) {
        return txn.delete(&MAP, &key, -was);
    }
    let bytes = if rng.one_in(60) { 40_000 } else { rng.index(9) };
    let value = vec![rng.below(256) as u8; bytes];
    txn.put(&MAP, &key, value.clone().into(), 1 - was);
    model.insert(key, value);
}

fn check_scan(txn: &WriteTxn<'_>, model: &Model, rng: &mut SplitMix) {
    let keys = [some_key(rng), some_key(rng)];
    let mut bound = |at: usize| {
        [Bound::Unbounded, Bound::Included(&keys[at][..]), Bound::Excluded(&keys[at][..])][rng.index(3)]
    };
    let (bounds, most, mut seen) = ((bound(0), bound(1)), 1 + rng.index(500), Vec::new());
    let see = |key: &[u8], value: &[u8]| {
        seen.push((key.to_vec(), value.to_vec()));
        Ok(seen.len() < most)
    };
    txn.scan(&MAP, bounds, see).expect("scans");
    let wanted = model.iter().filter(|(key, _)| RangeBounds::<[u8]>::contains(&bounds, &key[..])).take(most);
    assert!(wanted.eq(seen.iter().map(|(key, value)| (key, value))), "{most} of {bounds:?}");
}

#[test]
fn a_scan_shows_the_newest_entries_of_all_layers_within_any_bounds() {
    for seed in 0..4 {
        println!("seed {seed}");
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (db, mut model, mut rng) = (store(&dir), Model::new(), SplitMix::new(seed));
        for round in 1..=16 {
            let mut txn = db.begin().expect("healthy");
            for _ in 0..rng.below(300) {
                change(&mut txn, &mut model, &mut rng);
            }
            (0..30).for_each(|_| check_scan(&txn, &model, &mut rng));
            txn.commit(CommitMeta::default(), round).expect("commits");
            match round % 4 {
                1 => assert!(db.freeze().expect("freezes")),
                3 => while db.checkpoint_step(Budget::UNBOUNDED).expect("folds") == Progress::More {},
                _ => {}
            }
        }
    }
}

#[test]
fn a_read_of_an_append_tree_opens_only_its_leaf_as_far_as_branches_are_remembered() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let db = store(&dir);
    // Both halves of the keys count, so that separators have several lengths. Every third key is missing.
    let key = |n: u64| (u128::from(n / 4) << 64 | u128::from(n % 4)).to_be_bytes();
    let value = |n: u64| (!n.is_multiple_of(3)).then(|| Bytes::from(format!("{n:60}")));
    for (numbers, all_remembered) in [(0..500, true), (500..12_000, false)] {
        let (mut txn, end) = (db.begin().expect("healthy"), numbers.end);
        numbers.filter_map(|n| Some((n, value(n)?))).for_each(|(n, value)| txn.append(&LOG, key(n), value));
        txn.commit(CommitMeta::default(), end).expect("commits");
        let extents_of_all_reads = || {
            let (view, before) = (db.view(), db.stats().extents_read);
            for n in 0..end {
                assert_eq!(
                    view.get(&LOG, &key(n)).expect("reads").as_deref(),
                    value(n).as_deref(),
                    "key {n}"
                );
            }
            db.stats().extents_read - before
        };
        extents_of_all_reads();
        db.checkpoint().expect("makes a checkpoint");
        assert!(extents_of_all_reads() > end, "a new checkpoint's branches are opened and checked");
        assert_eq!(extents_of_all_reads() <= end, all_remembered, "{end} keys");
    }
}

#[test]
fn a_value_that_a_directory_finds_is_verified_at_its_first_read() {
    const WIDE: TreeDef = TreeDef { leaf_pages: 8, ..LOG };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let db =
        Db::create(dir.path(), const { &[WIDE] }, InstallId(7), Options::default()).expect("a new store");
    let key = |n: u64| u128::from(n).to_be_bytes();
    let value = |n: u64| format!("value {n:06} {:400}", "");
    let mut txn = db.begin().expect("healthy");
    (0..300).for_each(|n| txn.append(&WIDE, key(n), value(n).into()));
    txn.commit(CommitMeta::default(), 1).expect("commits");
    db.checkpoint().expect("makes a checkpoint");
    let view = db.view();
    let opens_leaf = |_: &u32| {
        let before = db.stats().extents_read;
        assert_eq!(view.get(&WIDE, &key(0)).expect("reads").as_deref(), Some(value(0).as_bytes()));
        db.stats().extents_read > before
    };
    assert!((0..100).take_while(opens_leaf).count() < 100, "the leaf gets a directory");

    // This value is in the same leaf, on a page that no read has touched.
    let path = dir.path().join("engine.db");
    let bytes = std::fs::read(&path).expect("it exists");
    let at = bytes.windows(12).position(|bytes| bytes == b"value 000050").expect("it is stored");
    let file = std::fs::File::options().write(true).open(path).expect("it opens");
    file.write_all_at(b"V", at as u64).expect("it is written");
    assert!(matches!(view.get(&WIDE, &key(50)), Err(Error::Corrupt(_))));
}
