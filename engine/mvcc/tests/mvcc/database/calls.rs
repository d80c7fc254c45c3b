// SPDX-License-Identifier: Apache-2.0
//! What the calls promise beyond etcd's data model.

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::time::Duration;

use cairn_engine::embedded::{EmbeddedKind, RevisionStore, StoreFiles};
use cairn_engine::sim::{SimVfs, SplitMix};
use cairn_mvcc::{Condition, Database, DatabaseError, Entry, Keys, Transaction};

use super::{TestResult, all, number, open};

fn fill(db: &Database, keys: u64, value: impl Fn(u64) -> Vec<u8>) -> i64 {
    let mut transaction = Transaction::new();
    for key in 0..keys {
        transaction.put(key.to_be_bytes(), value(key));
    }
    db.commit(&transaction).expect("it commits")
}

#[test]
fn a_range_that_is_read_from_both_ends_has_each_key_once() {
    let db = open(&SimVfs::new());
    fill(&db, 300, |_| Vec::new());
    for seed in 0..300_u64 {
        let mut rng = SplitMix::new(seed);
        let mut entries = db.range(..seed.to_be_bytes());
        let mut expected = VecDeque::from_iter(0..seed);
        for _ in 0..seed + 2 {
            let is_forward = rng.below(10) < seed % 11;
            let found = if is_forward { entries.next() } else { entries.next_back() };
            let wanted = if is_forward { expected.pop_front() } else { expected.pop_back() };
            assert_eq!(found.map(|entry| number(entry.expect("it reads").key())), wanted, "seed {seed}");
        }
    }
}

#[test]
fn an_empty_range_deletes_nothing_even_where_etcd_would_take_its_end_for_no_end() -> TestResult {
    let db = open(&SimVfs::new());
    db.commit(Transaction::new().put("\0", "").put("a", "").put([255, 255], ""))?;
    for keys in [Keys::from(.."\0"), Keys::from("a"..""), Keys::from("b".."a"), Keys::one("")] {
        assert_eq!((db.range(keys.clone()).count(), db.delete_range(keys)?), (0, 0));
    }
    assert_eq!((db.delete_range(Keys::prefix([255]))?, db.delete_range(..)?), (1, 2));
    Ok(())
}

#[test]
fn snapshots_iterators_and_watchers_outlive_a_compaction_and_the_database() -> TestResult {
    let db = open(&SimVfs::new());
    let mut watcher = db.watch(Keys::one("k"));
    db.put("k", "first")?;
    let (snapshot, entries) = (db.snapshot(), db.range(..));
    for value in 0..200 {
        db.put("k", [value])?;
    }
    let history = db.history("k")?;
    db.delete("k")?;
    db.compact(db.put("other", "")?)?;
    assert!(matches!(db.snapshot_at(2), Err(DatabaseError::Compacted)));
    assert!(matches!(db.watch_from(.., 2), Err(DatabaseError::Compacted)));
    assert_eq!(all(db.history("k")?), []);
    assert_eq!(db.watch(..).next_timeout(Duration::ZERO)?, None);
    // The drop purges all that it may.
    drop(db);

    assert_eq!(snapshot.get("k")?, Some(b"first".to_vec()));
    assert_eq!((all(entries).len(), all(history).len(), all(&mut watcher).len()), (1, 201, 202));
    assert!(watcher.is_closed());
    Ok(())
}

#[test]
fn a_refused_transaction_changes_nothing_and_the_next_one_works() -> TestResult {
    let db = open(&SimVfs::new());
    let refusal = |transaction: &mut Transaction| format!("{:?}", db.commit(transaction.put("a", "")));
    assert_eq!(refusal(Transaction::new().put("", "v")), "Err(EmptyKey)");
    assert_eq!(refusal(Transaction::new().put([1; 65_537], "")), "Err(TooLarge)");
    assert_eq!(refusal(Transaction::new().when(Condition::value_is("a", ""))), "Err(ConditionFailed)");
    assert_eq!(db.put([1; 65_536], "")?, 2);
    Ok(())
}

#[test]
fn values_are_compressed_unasked_and_one_that_is_zstd_comes_back_unchanged() -> TestResult {
    let dir = tempfile::tempdir()?;
    let frame = b"\x28\xb5\x2f\xfd\x20\x02\x11\x00\x00hi";
    let db = Database::open(dir.path().join("store"))?;
    fill(&db, 4000, |key| format!(r#"{{"name": "pod-{key}", "phase": "Running"}}"#).repeat(25).into());
    let revision = db.put("frame", frame)?;
    assert_eq!(db.backup(dir.path().join("backup"))?, revision);
    assert!(fs::metadata(dir.path().join("backup"))?.len() < 1 << 20, "the values have 4 MB");

    let copy = Database::restore(dir.path().join("backup"), dir.path().join("copy"))?;
    assert_eq!(copy.get("frame")?, Some(frame.to_vec()));
    assert!(all(copy.range(..)) == all(db.range(..)));
    drop(copy);
    assert!(Database::restore(dir.path().join("backup"), dir.path().join("copy")).is_err());
    assert!(db.backup(dir.path().join("backup")).is_err());
    Ok(())
}

#[test]
fn a_program_that_never_runs_for_long_does_not_fill_its_disk() -> TestResult {
    let disk = SimVfs::new();
    for run in 0..60 {
        let db = open(&disk);
        if run < 40 {
            db.compact(fill(&db, 1000, |_| vec![run; 200]))?;
        }
    }
    assert!(disk.used_bytes() <= 5 << 20, "{} bytes for 0.2 MB, after writes of 8 MB", disk.used_bytes());
    Ok(())
}

#[test]
fn a_directory_with_other_or_incomplete_data_never_opens_empty() -> TestResult {
    let root = tempfile::tempdir()?;
    for (name, content) in [("etcd", "member/snap"), ("tool", "member.partial")] {
        fs::create_dir_all(root.path().join(name).join(content))?;
        assert!(Database::open(root.path().join(name)).is_err(), "{name}");
    }
    for lost in ["engine.db", "wal"] {
        let dir = root.path().join(lost);
        Database::open(&dir)?.put("k", "v")?;
        assert!(RevisionStore::open(&dir).is_err());
        fs::rename(dir.join(lost), dir.join("elsewhere"))?;
        assert!(Database::open(&dir).is_err(), "without {lost}");
        fs::rename(dir.join("elsewhere"), dir.join(lost))?;
        assert!(Database::open(&dir)?.get("k")?.is_some());
    }
    assert!(Database::restore(root.path().join("no backup"), root.path().join("restored")).is_err());
    assert!(Database::open(root.path().join("restored")).is_err());
    RevisionStore::open(root.path().join("list"))?;
    let refusal = Database::open(root.path().join("list")).expect_err("another kind");
    assert!(refusal.to_string().contains("is a RevisionStore"), "{refusal}");
    Ok(())
}

#[test]
fn a_backup_refuses_an_empty_path_and_the_name_that_the_tool_uses() -> TestResult {
    let dir = tempfile::tempdir()?;
    let db = Database::open(dir.path())?;
    for (path, cause) in
        [("".into(), "the path is empty"), (dir.path().join("member"), "would no longer open")]
    {
        let refusal = db.backup(&path).expect_err("it is refused");
        assert!(refusal.to_string().contains(cause), "{refusal}");
    }
    Ok(())
}

#[test]
fn a_bulk_write_survives_a_power_failure_and_one_that_meets_damage_leaves_the_rest_readable() -> TestResult {
    let first_disk = SimVfs::new();
    let running = open(&first_disk);
    fill(&running, 3000, |_| b"old".to_vec());
    let disk = first_disk.after_power_loss();
    drop(open(&disk));

    let vfs: std::sync::Arc<dyn cairn_engine::io::Vfs> = std::sync::Arc::new(disk.clone());
    let store = cairn_engine::inspect::Store::open(&vfs, "/store".as_ref(), cairn_mvcc::SCHEMA)?;
    let index = cairn_mvcc::SCHEMA.iter().find(|tree| tree.name == "idx").expect("a tree");
    // A checkpoint writes the root just after the last leaf.
    let root = store.view().root(index).ptr.expect("a root").page;
    disk.flip("/store/engine.db".as_ref(), root.byte_offset() - 4000, 1);

    let mut bulk = Transaction::new();
    (0..3000_u64).for_each(|key| _ = bulk.put(key.to_be_bytes(), "new"));
    assert!(matches!(open(&disk).commit(&bulk), Err(DatabaseError::Storage(_))));
    assert_eq!(open(&disk).get(0_u64.to_be_bytes())?, Some(b"old".to_vec()));
    Ok(())
}

#[test]
fn a_relative_path_is_resolved_at_the_open() -> TestResult {
    let dir = tempfile::tempdir()?;
    let to_root = "../".repeat(std::env::current_dir()?.components().count());
    let relative = format!("{to_root}{}", dir.path().display());
    let options = Database::default_options();
    let files = StoreFiles::open(relative.as_ref(), EmbeddedKind::Database, cairn_mvcc::SCHEMA, options)?;
    assert!(files.wal_dir.is_absolute());
    assert_eq!(files.wal_dir.canonicalize()?, dir.path().join("wal").canonicalize()?);
    Ok(())
}

#[test]
fn a_backup_after_a_failed_checkpoint_has_every_write() -> TestResult {
    let disk = SimVfs::new();
    let mut options = Database::default_options();
    options.vfs = std::sync::Arc::new(disk.clone());
    options.compress_values = false;
    let db = Database::open_with("/store", options)?;
    let revision = fill(&db, 100, |_| vec![7; 50_000]);
    disk.set_capacity(Some(0));
    assert!(db.backup("/first").is_err());
    disk.set_capacity(None);
    assert_eq!(db.backup("/second")?, revision);

    let dir = tempfile::tempdir()?;
    fs::write(dir.path().join("backup"), disk.contents("/second".as_ref())?)?;
    assert_eq!(Database::restore(dir.path().join("backup"), dir.path().join("copy"))?.range(..).count(), 100);
    Ok(())
}

#[test]
fn a_close_gives_back_the_space_that_was_prepared_for_further_writes() -> TestResult {
    let dir = tempfile::tempdir()?;
    let mut options = Database::default_options();
    options.compress_values = false;
    let db = Database::open_with(&dir, options)?;
    let revision = fill(&db, 100, |_| vec![7; 50_000]);
    drop(db);

    let size = |file: fs::DirEntry| file.metadata().expect("it exists").len();
    let wal_bytes: u64 = fs::read_dir(dir.path().join("wal"))?.flatten().map(size).sum();
    let tree_bytes = fs::metadata(dir.path().join("engine.db"))?.len();
    assert!(wal_bytes <= 4 << 20, "the WAL has {wal_bytes} bytes");
    assert!(tree_bytes <= 6_000_000, "the tree file has {tree_bytes} bytes");
    let db = Database::open(&dir)?;
    assert_eq!(db.range(..).count(), 100);
    assert_eq!(db.put("next", "")?, revision + 1);
    Ok(())
}

#[test]
fn a_process_has_addresses_for_thousands_of_databases() {
    const ADDRESS_BYTES: u64 = 128 << 40;
    assert!(4096 * Database::default_options().map_reserve < ADDRESS_BYTES);
}

/// Real files have a map, so repeated reads go through the directories of the leaves.
#[test]
fn seeded_transactions_with_repeated_keys_read_as_a_map_does_at_each_kept_revision() -> TestResult {
    const KEYS: u64 = 3000;
    for seed in 0..3 {
        println!("seed {seed}");
        let mut rng = SplitMix::new(seed);
        let dir = tempfile::tempdir()?;
        let mut db = Database::open(&dir)?;
        let mut model = BTreeMap::new();
        let mut kept = Vec::new();
        for round in 0..6 {
            for _ in 0..12 {
                let mut transaction = Transaction::new();
                for _ in 0..[1, 3, 700][rng.below(3) as usize] {
                    let key = rng.below(KEYS);
                    if rng.below(400) == 0 {
                        let keys = key.to_be_bytes()..(key + rng.below(KEYS / 2)).to_be_bytes();
                        model
                            .retain(|key: &Vec<u8>, _| !(&keys.start[..]..&keys.end[..]).contains(&&key[..]));
                        transaction.delete_range(keys);
                    } else if rng.below(8) == 0 {
                        model.remove(&key.to_be_bytes()[..]);
                        transaction.delete(key.to_be_bytes());
                    } else {
                        let bytes = if rng.below(2000) == 0 { 20_000 } else { rng.below(40) };
                        let value = Vec::from_iter((0..bytes).map(|_| rng.below(256) as u8));
                        transaction.put(key.to_be_bytes(), &value);
                        model.insert(key.to_be_bytes().to_vec(), value);
                    }
                }
                db.commit(&transaction)?;
            }
            kept.push((db.revision(), model.clone()));
            if round == 3 {
                kept.drain(..2);
                db.compact(kept[0].0)?;
            }
            if round % 2 == 1 {
                db.close()?;
                db = Database::open(&dir)?;
            }
            for (revision, model) in &kept {
                let snapshot = db.snapshot_at(*revision)?;
                let pair = |entry: Entry| (entry.key().to_vec(), entry.value().to_vec());
                assert!(all(snapshot.range(..)).into_iter().map(pair).eq(model.clone()));
                assert!(
                    all(snapshot.range(..).rev()).into_iter().map(pair).eq(model.clone().into_iter().rev())
                );
                let mut keys = Vec::new();
                snapshot.scan_keys(.., |key| {
                    keys.push(key.to_vec());
                    true
                })?;
                assert!(keys.iter().eq(model.keys()));
                for key in (0..100).map(|_| rng.below(KEYS).to_be_bytes().to_vec()) {
                    assert_eq!(snapshot.get(&key)?.as_ref(), model.get(&key));
                    assert_eq!(snapshot.contains(&key)?, model.contains_key(&key));
                    assert_eq!(snapshot.count(&key..)?, model.range(key.clone()..).count() as u64);
                }
            }
        }
    }
    Ok(())
}

#[test]
fn a_prefix_is_replaced_in_one_revision_and_a_watcher_sees_each_key_once() -> TestResult {
    let db = open(&SimVfs::new());
    db.commit(Transaction::new().put("p/gone", "old").put("p/kept", "old"))?;
    let mut watcher = db.watch(..);
    db.commit(
        Transaction::new().delete_range(Keys::prefix("p/")).put("p/kept", "first").put("p/kept", "new"),
    )?;
    let changes = format!("{:?}", watcher.next().expect("a revision")?);
    assert_eq!(changes, r#"["p/gone" deleted at revision 3, "p/kept" = "new" at revision 3]"#);
    assert_eq!((db.count(..)?, db.contains("p/gone")?), (1, false));
    Ok(())
}

#[test]
fn the_space_of_deleted_keys_is_back_after_a_compaction_and_a_close() -> TestResult {
    let disk = SimVfs::new();
    disk.stop_recording();
    let mut options = Database::default_options();
    options.vfs = std::sync::Arc::new(disk.clone());
    options.compress_values = false;
    let db = Database::open_with("/store", options)?;
    fill(&db, 60_000, |_| vec![7; 400]);
    db.delete_range(..)?;
    db.compact(db.revision())?;
    db.close()?;
    assert!(disk.used_bytes() <= 4 << 20, "{} bytes are left of 24 MB", disk.used_bytes());
    Ok(())
}
