// SPDX-License-Identifier: Apache-2.0
//! Every kind of read agrees with a model, on real files: only those have a map from which reads borrow.

use std::collections::BTreeMap;

use cairn_engine::sim::SplitMix;
use cairn_mvcc::{Database, Entry, Keys, Snapshot, Transaction};

use super::{TestResult, all};

const KEYS: u64 = 1500;

/// For each key its value and the revision that wrote it.
type Model = BTreeMap<Vec<u8>, (Vec<u8>, i64)>;

/// Some keys are too long for a short copy, and a few too long for a leaf.
fn key(n: u64) -> Vec<u8> {
    let padding = [0, 40, 1500][usize::from(n.is_multiple_of(400)) + usize::from(n.is_multiple_of(20))];
    format!("key/{n:05}{}", "-".repeat(padding)).into()
}

/// Most lengths lie around the limit of the index's copies.
fn value(rng: &mut SplitMix) -> Vec<u8> {
    let len = if rng.one_in(300) { 20_000 } else { [0, 8, 32, 33, 400][rng.below(5) as usize] };
    vec![rng.below(256) as u8; len]
}

fn some_range(rng: &mut SplitMix) -> std::ops::Range<Vec<u8>> {
    // Walks often begin at the same keys, as those of a queue do.
    let start = if rng.one_in(2) { rng.below(3) * 500 } else { rng.below(KEYS) };
    let end = if rng.one_in(2) { KEYS } else { start + rng.below(KEYS / 2) };
    key(start)..key(end)
}

fn write(db: &Database, model: &mut Model, rng: &mut SplitMix) -> TestResult {
    let mut transaction = Transaction::new();
    if rng.one_in(2) {
        let range = some_range(rng);
        model.retain(|key, _| !range.contains(key));
        transaction.delete_range(range);
    }
    for _ in 0..[0, 1, 3, 900][rng.below(4) as usize] {
        let key = key(rng.below(KEYS));
        let value = value(rng);
        transaction.put(&key, &value);
        model.insert(key, (value, db.revision() + 1));
    }
    db.commit(&transaction)?;
    Ok(())
}

fn check(snapshot: &Snapshot, model: &Model, rng: &mut SplitMix) -> TestResult {
    let range = some_range(rng);
    let limit = [1, 5, usize::MAX][rng.below(3) as usize];
    let expected =
        || model.range(range.clone()).map(|(key, (value, revision))| (key.clone(), value.clone(), *revision));
    let fields = |entry: Entry| (entry.key().to_vec(), entry.value().to_vec(), entry.mod_revision());
    assert!(
        all(snapshot.range(range.clone()).take(limit)).into_iter().map(fields).eq(expected().take(limit))
    );
    let backward = all(snapshot.range(range.clone()).rev().take(limit));
    assert!(backward.into_iter().map(fields).eq(expected().rev().take(limit)));

    let mut scanned = Vec::new();
    snapshot.scan(range.clone(), |key, value| {
        scanned.push((key.to_vec(), value.to_vec()));
        scanned.len() < limit
    })?;
    assert!(scanned.into_iter().eq(expected().take(limit).map(|(key, value, _)| (key, value))));
    assert_eq!(snapshot.count(range.clone())?, expected().count() as u64);
    assert_eq!(
        all(snapshot.range(..).rev().take(1)).pop().map(|last| fields(last).0).as_ref(),
        model.keys().last()
    );
    for key in [0; 20].map(|_| key(rng.below(KEYS))) {
        let found = snapshot.get_entry(&key)?.map(|entry| (entry.value().to_vec(), entry.mod_revision()));
        assert_eq!(found.as_ref(), model.get(&key));
    }
    Ok(())
}

#[test]
fn reads_at_any_revision_agree_with_a_model_across_deletions_checkpoints_and_compactions() -> TestResult {
    for seed in 0..4 {
        println!("seed {seed}");
        let rng = &mut SplitMix::new(seed);
        let dir = tempfile::tempdir()?;
        let mut options = Database::default_options();
        if seed % 2 == 0 {
            options.node_bytes_max = 1024;
            options.overlay_bytes = 256 << 10;
            options.overlay_bytes_max = 0;
        }
        let mut model = Model::new();
        for _ in 0..3 {
            let db = Database::open_with(&dir, options.clone())?;
            let mut older = vec![(db.snapshot(), model.clone())];
            for _ in 0..40 {
                write(&db, &mut model, rng)?;
                for _ in 0..3 {
                    check(&db.snapshot(), &model, rng)?;
                }
                let (snapshot, then) = &older[rng.below(older.len() as u64) as usize];
                check(snapshot, then, rng)?;
                if rng.one_in(4) {
                    older.push((db.snapshot(), model.clone()));
                }
                if rng.one_in(12) {
                    db.compact(db.revision())?;
                    older.drain(..older.len() / 2);
                }
            }
        }
    }
    Ok(())
}

#[test]
fn a_key_that_is_put_among_finished_jobs_is_never_jumped_over() -> TestResult {
    let dir = tempfile::tempdir()?;
    let db = Database::open(&dir)?;
    let mut jobs = Transaction::new();
    for n in 0..KEYS {
        jobs.put(key(n), "");
    }
    db.commit(&jobs)?;
    db.delete_range(..key(KEYS - 1))?;
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for n in (0..KEYS - 1).step_by(7) {
                db.put(key(n), "urgent").expect("it writes");
                let first = db.prefix("key/").next().expect("it has two").expect("it reads");
                assert_eq!(first.key(), key(n));
                db.delete(key(n)).expect("it deletes");
            }
        });
        while !writer.is_finished() {
            let snapshot = db.snapshot();
            let keys = Keys::prefix("key/");
            assert_eq!(snapshot.range(keys.clone()).count() as u64, snapshot.count(keys).expect("it reads"));
        }
    });
    Ok(())
}
