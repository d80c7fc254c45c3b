// SPDX-License-Identifier: Apache-2.0
//! A database that has filled its disk refuses puts, until keys are deleted and compacted.

use std::sync::Arc;
use std::thread;

use cairn_engine::embedded::{EmbeddedKind, StoreFiles, UpkeepThread};
use cairn_engine::io::{OpenHow, Vfs as _};
use cairn_engine::sim::{SimVfs, SplitMix};
use cairn_engine::{Error, PurgeRequest};
use cairn_mvcc::{Condition, Database, DatabaseError, SCHEMA, Transaction};

use super::all;

/// Fills and empties a disk twice. The second round must have room for a quarter of the first one's keys.
fn fill_and_empty(fill: impl Fn(&Database), empty: impl Fn(&Database)) {
    let disk = SimVfs::new();
    let [first, second] = [(); 2].map(|()| {
        let db = open_small(&disk);
        fill(&db);
        let keys = db.range(..).count();
        empty(&db);
        db.compact(db.revision()).expect("it compacts");
        keys
    });
    assert!(second > first / 4, "{first} keys, and then {second}");
}

fn put_until_full(db: &Database, seed: u64, key_bytes: usize, value_bytes: usize, puts_per_commit: usize) {
    let mut random = SplitMix::new(seed);
    let refusal = loop {
        let mut transaction = Transaction::new();
        for _ in 0..puts_per_commit {
            transaction.put(random.below(u64::MAX).to_be_bytes().repeat(key_bytes / 8), vec![7; value_bytes]);
        }
        if let Err(refusal) = db.commit(&transaction) {
            break refusal;
        }
    };
    assert!(matches!(refusal, DatabaseError::DiskFull), "{refusal:?}");
}

fn delete_all(db: &Database) {
    db.delete_range(..).expect("it deletes");
}

#[test]
fn large_values_can_fill_a_quarter_of_a_small_disk_again_and_again() {
    fill_and_empty(
        |db| put_until_full(db, 1, 8, 100_000, 1),
        |db| assert!(db.delete_range(..).expect("it deletes") > 100),
    );
}

#[test]
fn the_tombstones_of_long_keys_do_not_keep_the_disk_full() {
    fill_and_empty(|db| put_until_full(db, 1, 200, 0, 200), delete_all);
}

#[test]
fn the_log_of_single_deletions_does_not_take_the_reserve() {
    let delete_each = |db: &Database| {
        all(db.range(..)).iter().for_each(|entry| assert!(db.delete(entry.key()).expect("it deletes")))
    };
    fill_and_empty(|db| put_until_full(db, 1, 16, 2000, 50), delete_each);
}

#[test]
fn the_log_of_large_groups_of_deletions_does_not_take_the_reserve() {
    const THREADS: usize = 400;
    let delete_in_threads = |db: &Database| {
        let entries = all(db.range(..));
        thread::scope(|scope| {
            for part in entries.chunks(entries.len().div_ceil(THREADS)) {
                scope.spawn(move || {
                    part.iter().for_each(|entry| assert!(db.delete(entry.key()).expect("it deletes")))
                });
            }
        })
    };
    fill_and_empty(|db| put_until_full(db, 1, 16, 400, 100), delete_in_threads);
}

#[test]
fn a_list_of_deletions_that_would_take_the_reserve_is_refused() {
    let delete_after_refusal = |db: &Database| {
        let mut absent = Transaction::new();
        (0..10_000_u64).for_each(|key| _ = absent.delete(key.to_be_bytes().repeat(125)));
        assert!(matches!(db.commit(&absent), Err(DatabaseError::DiskFull)));
        let mut present = Transaction::new();
        all(db.range(..)).iter().for_each(|entry| _ = present.delete(entry.key()));
        db.commit(&present).expect("the reserve holds a list of all keys");
    };
    fill_and_empty(|db| put_until_full(db, 1, 200, 1000, 100), delete_after_refusal);
}

#[test]
fn a_large_write_that_fails_its_condition_leaves_its_space_to_the_next() {
    let db = open_with_capacity(&SimVfs::new(), 64 << 20);
    let put_if = |revision| {
        let mut transaction = Transaction::new();
        transaction.when(Condition::mod_revision_is("k", revision)).put("k", vec![7; 20 << 20]);
        db.commit(&transaction)
    };
    assert!(matches!(put_if(9), Err(DatabaseError::ConditionFailed)));
    assert_eq!(put_if(0).expect("it fits"), 2);
}

#[test]
fn concurrent_puts_do_not_count_on_the_same_space() {
    let fill = |db: &Database| {
        thread::scope(|scope| {
            for seed in 0..16 {
                scope.spawn(move || put_until_full(db, seed, 16, 2 << 20, 1));
            }
        })
    };
    fill_and_empty(fill, delete_all);
}

fn open_small(disk: &SimVfs) -> Database {
    open_with_capacity(disk, 40 << 20)
}

fn open_with_capacity(disk: &SimVfs, bytes: u64) -> Database {
    disk.set_capacity(Some(bytes));
    open_as_is(disk, "/store")
}

/// Plays another program that takes every byte as soon as it is free.
fn take_free_space(disk: &SimVfs) {
    disk.set_capacity(Some(0));
}

fn open_as_is(disk: &SimVfs, dir: &str) -> Database {
    let mut options = Database::default_options();
    options.vfs = Arc::new(disk.clone());
    options.compress_values = false;
    Database::open_with(dir, options).expect("it opens")
}

#[test]
fn a_disk_that_another_program_has_filled_costs_no_read_and_no_reopen() {
    let disk = SimVfs::new();
    let mut db = open_as_is(&disk, "/store");
    (0..100_u8).for_each(|key| _ = db.put([key], vec![key; 100_000]).expect("it fits"));
    take_free_space(&disk);
    for _open in 0..3 {
        assert!(matches!(db.put("refused", vec![7; 1 << 20]), Err(DatabaseError::DiskFull)));
        assert_eq!(all(db.range(..)).len(), 100);
        drop(db);
        db = open_as_is(&disk, "/store");
    }
    assert_eq!(db.get([99]).expect("it reads"), Some(vec![99; 100_000]));

    disk.set_capacity(None);
    assert_eq!(db.put("next", "value").expect("there is space again"), 102);
    drop(db);
    assert_eq!(all(open_as_is(&disk, "/store").range(..)).len(), 101);
}

#[test]
fn a_deletion_that_finds_no_space_in_the_log_is_refused_and_can_be_repeated() {
    let disk = SimVfs::new();
    drop(open_as_is(&disk, "/store"));
    let db = open_as_is(&disk, "/store");
    let mut puts = Transaction::new();
    (0..5000_u32).for_each(|key| _ = puts.put(key.to_be_bytes(), ""));
    db.commit(&puts).expect("it fits");
    take_free_space(&disk);
    let refused = (0..5000_u32).map(u32::to_be_bytes).find(|key| match db.delete(key) {
        Err(DatabaseError::DiskFull) => true,
        deleted => !deleted.expect("nothing else fails"),
    });
    let refused = refused.expect("the log fills");

    disk.set_capacity(None);
    assert!(db.delete(refused).expect("there is space again"));
}

#[test]
fn no_call_waits_for_a_compaction_that_a_full_disk_keeps_from_finishing() {
    let disk = SimVfs::new();
    let db = open_as_is(&disk, "/store");
    for step in [1, 2] {
        let mut puts = Transaction::new();
        (0..4000_u32).step_by(step).for_each(|key| _ = puts.put(key.to_be_bytes(), vec![7; 1000]));
        db.commit(&puts).expect("it fits");
    }
    drop(db);
    let db = open_as_is(&disk, "/store");
    take_free_space(&disk);
    db.compact(db.revision()).expect("the log has room for it");
    for _ in 0..20 {
        assert!(matches!(db.put("refused", "value"), Err(DatabaseError::DiskFull)));
    }
    drop(db);

    disk.set_capacity(None);
    assert_eq!(all(open_as_is(&disk, "/store").range(..)).len(), 4000);
}

#[test]
fn opens_that_cannot_make_a_checkpoint_pile_up_no_segments() {
    let disk = SimVfs::new();
    let mut db = open_as_is(&disk, "/store");
    db.put("pending", vec![7; 3 << 20]).expect("it fits");
    for _open in 0..40 {
        take_free_space(&disk);
        drop(db);
        disk.set_capacity(Some(disk.used_bytes() + (256 << 10)));
        db = open_as_is(&disk, "/store");
    }
    let files = disk.list("/store/wal".as_ref()).expect("it exists").len();
    assert!((16..20).contains(&files), "{files} files");

    disk.set_capacity(None);
    db.put("next", "value").expect("there is space again");
    drop(db);
    assert_eq!(all(open_as_is(&disk, "/store").range(..)).len(), 2);
}

#[test]
fn a_pile_of_segments_needs_no_file_descriptor_for_each() {
    let disk = SimVfs::new();
    disk.limit_open_files(32);
    let mut db = open_as_is(&disk, "/store");
    (0..60_u8).for_each(|key| _ = db.put([key], "value").expect("it fits"));
    db.put("pending", vec![7; 3 << 20]).expect("it fits");
    for key in 0..50_u8 {
        take_free_space(&disk);
        drop(db);
        disk.set_capacity(Some(disk.used_bytes() + (256 << 10)));
        db = open_as_is(&disk, "/store");
        db.delete([key]).expect("a deletion fits");
    }
    assert!(disk.list("/store/wal".as_ref()).expect("it exists").len() > 50);

    disk.set_capacity(None);
    drop(db);
    assert_eq!(all(open_as_is(&disk, "/store").range(..)).len(), 11);
    assert!(disk.list("/store/wal".as_ref()).expect("it exists").len() < 8);
}

#[test]
fn runs_that_only_read_leave_no_unused_space_in_a_pile_of_segments() {
    let disk = SimVfs::new();
    let db = open_as_is(&disk, "/store");
    (0..60_u8).for_each(|key| _ = db.put([key], "value").expect("it fits"));
    db.put("pending", vec![7; 8 << 20]).expect("it fits");
    take_free_space(&disk);
    drop(db);
    disk.set_capacity(Some(disk.used_bytes() + (2 << 20)));
    for key in 0..40_u8 {
        drop(open_as_is(&disk, "/store"));
        open_as_is(&disk, "/store").delete([key]).unwrap_or_else(|error| panic!("run {key}: {error}"));
    }
    assert!(disk.list("/store/wal".as_ref()).expect("it exists").len() > 40, "no checkpoint has fitted");
}

#[test]
fn databases_that_share_a_disk_only_refuse_puts() {
    let disk = SimVfs::new();
    disk.set_capacity(Some(100 << 20));
    let dirs = ["/a", "/b", "/c", "/d"];
    let databases = dirs.map(|dir| open_as_is(&disk, dir));
    thread::scope(|scope| {
        for db in &databases {
            scope.spawn(|| put_until_full(db, 1, 8, 100_000, 1));
        }
    });
    let revisions = databases.map(|db| db.revision());
    assert_eq!(dirs.map(|dir| open_as_is(&disk, dir).revision()), revisions);
}

#[test]
fn the_first_put_after_a_compaction_finds_its_space() {
    let db = open_small(&SimVfs::new());
    put_until_full(&db, 1, 8, 100_000, 1);
    delete_all(&db);
    db.compact(db.revision()).expect("it compacts");
    db.put("next", vec![7; 1 << 20]).expect("the space is free again");
}

#[test]
fn one_transaction_whose_index_would_fill_the_disk_is_refused() {
    let db = open_small(&SimVfs::new());
    let mut transaction = Transaction::new();
    (0..12_000_u64).for_each(|key| _ = transaction.put(key.to_be_bytes().repeat(125), ""));
    assert!(matches!(db.commit(&transaction), Err(DatabaseError::DiskFull)));
}

#[test]
fn a_purge_that_rewrites_most_leaves_does_not_fill_the_disk() {
    let disk = SimVfs::new();
    for seed in 0..2 {
        let db = open_small(&disk);
        put_until_full(&db, seed, 8, 3000, 100);
        let mut deletions = Transaction::new();
        all(db.range(..)).iter().step_by(5).for_each(|entry| _ = deletions.delete(entry.key()));
        db.commit(&deletions).expect("it deletes");
        db.compact(db.revision()).expect("it compacts");
        drop(db);
        assert!(disk.used_bytes() <= 38 << 20, "{} bytes are used", disk.used_bytes());
    }
}

#[test]
fn free_pages_between_small_values_do_not_count_as_space_for_large_ones() {
    let disk = SimVfs::new();
    let db = open_with_capacity(&disk, 90 << 20);
    (0..480_u32).for_each(|key| _ = db.put(key.to_be_bytes(), vec![7; 100 << 10]).expect("it fits"));
    (0..480_u32).step_by(2).for_each(|key| assert!(db.delete(key.to_be_bytes()).expect("it deletes")));
    db.compact(db.revision()).expect("it compacts");
    drop(db);

    let db = open_with_capacity(&disk, 90 << 20);
    put_until_full(&db, 1, 8, 1 << 20, 1);
    delete_all(&db);
}

#[test]
fn neither_a_new_segment_nor_the_rounding_to_pages_takes_the_reserve() {
    for (disk_mib, key_bytes, value_bytes, puts_per_commit) in [
        (22, 8, 16_500, 1),
        (36, 8, 16_500, 1),
        (138, 8, 16_500, 4000),
        (92, 1032, 10, 10_000),
        (40, 1032, 10, 100),
    ] {
        let db = open_with_capacity(&SimVfs::new(), disk_mib << 20);
        put_until_full(&db, 1, key_bytes, value_bytes, puts_per_commit);
        delete_all(&db);
        db.compact(db.revision()).expect("it compacts");
        db.put("next", vec![7; 1 << 20]).expect("the space is free again");
    }
}

#[test]
fn the_holes_of_a_restored_file_are_no_reserve() -> Result<(), Box<dyn std::error::Error>> {
    let disk = SimVfs::new();
    let db = open_with_capacity(&disk, 1 << 30);
    for key in 0..800_u32 {
        db.put(key.to_be_bytes(), vec![7; 100_000])?;
    }
    db.delete_range(..480_u32.to_be_bytes().as_slice())?;
    db.compact(db.revision())?;
    drop(db);
    open_with_capacity(&disk, 1 << 30).backup("/store/saved")?;
    let mut options = Database::default_options();
    options.vfs = Arc::new(disk.clone());
    options.compress_values = false;
    StoreFiles::restore(
        "/store/saved".as_ref(),
        "/copy".as_ref(),
        EmbeddedKind::Database,
        SCHEMA,
        options.clone(),
    )?;
    let capacity = disk.used_bytes() + (34 << 20);
    disk.set_capacity(Some(capacity));

    let db = Database::open_with("/copy", options)?;
    put_until_full(&db, 1, 40, 2000, 50);
    assert!(capacity - disk.used_bytes() >= 16 << 20, "{} bytes are free", capacity - disk.used_bytes());
    delete_all(&db);
    db.compact(db.revision())?;
    Ok(db.put("next", "").map(drop)?)
}

#[test]
fn the_bitmaps_of_a_restored_file_have_their_disk_space_before_they_are_written()
-> Result<(), Box<dyn std::error::Error>> {
    /// The offset and the length of the four bitmaps of the second region.
    const BITMAPS: (u64, u64) = (32_256 * 4096, 4 * 4096);
    let disk = SimVfs::new();
    let db = open_as_is(&disk, "/store");
    for key in 0..130_u8 {
        db.put([key], vec![key; 1 << 20])?;
    }
    db.backup("/store/saved")?;
    drop(db);
    let mut options = Database::default_options();
    options.vfs = Arc::new(disk.clone());
    StoreFiles::restore("/store/saved".as_ref(), "/copy".as_ref(), EmbeddedKind::Database, SCHEMA, options)?;
    open_as_is(&disk, "/copy").put("next", "")?;

    take_free_space(&disk);
    Ok(disk.open("/copy/engine.db".as_ref(), OpenHow::ReadWrite)?.allocate(BITMAPS.0, BITMAPS.1)?)
}

#[test]
fn a_compaction_after_a_refused_put_drops_the_last_tombstones() {
    let db = open_small(&SimVfs::new());
    db.put("k", "v").expect("it fits");
    delete_all(&db);
    assert!(matches!(db.put("k", vec![7; 20 << 20]), Err(DatabaseError::DiskFull)));
    db.compact(3).expect("it compacts");
    assert_eq!(db.oldest_revision(), 4);
}

#[test]
fn a_backup_ends_before_the_pages_that_it_holds_fill_the_disk() -> Result<(), Box<dyn std::error::Error>> {
    let disk = SimVfs::new();
    open_small(&disk).put("k", vec![7; 5 << 20])?;
    let mut options = Database::default_options();
    options.vfs = Arc::new(disk.clone());
    let files = Arc::new(StoreFiles::open("/store".as_ref(), EmbeddedKind::Database, SCHEMA, options)?);
    let upkeep = UpkeepThread::start(Arc::clone(&files), Arc::new(()))?;
    let backup = files.db.snapshot()?;
    let read_all = || {
        let mut stream = backup.stream();
        while stream.next()?.is_some() {}
        Ok::<(), Error>(())
    };
    let records = SCHEMA.iter().find(|tree| tree.name == "rev").expect("a tree");
    files.db.purge(records, PurgeRequest::Below([0xff; 16]), files.db.view().seq());
    upkeep.settle()?;
    // Without the backup, the pages would be free after these.
    for _ in 0..4 {
        files.db.repeat_checkpoint()?;
    }
    read_all()?;

    disk.set_capacity(Some(disk.used_bytes() + (1 << 20)));
    upkeep.checkpoint()?;
    assert!(matches!(read_all(), Err(Error::SnapshotEnded { .. })));
    Ok(())
}
