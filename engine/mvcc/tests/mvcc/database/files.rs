// SPDX-License-Identifier: Apache-2.0
//! A database beside files that are damaged, left over, or of another database.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::sync::Arc;

use cairn_engine::Error;
use cairn_engine::embedded::RevisionStore;
use cairn_engine::inspect::Store;
use cairn_engine::io::Vfs;
use cairn_engine::sim::SimVfs;
use cairn_mvcc::{Database, DatabaseError, SCHEMA};

use super::{open, try_open};

type TestResult = Result<(), Box<dyn std::error::Error>>;

#[test]
fn an_open_that_is_refused_leaves_the_newer_checkpoints_to_a_salvage() -> TestResult {
    let disk = SimVfs::new();
    for key in ["old", "new"] {
        open(&disk).put(key, "")?;
    }
    drop(open(&disk));
    let vfs: Arc<dyn Vfs> = Arc::new(disk.clone());
    let index = SCHEMA.iter().find(|tree| tree.name == "idx").expect("a tree");
    let root = Store::open(&vfs, "/store".as_ref(), SCHEMA)?.view().root(index).ptr.expect("a root").page;
    let file = Path::new("/store/engine.db");
    disk.flip(file, root.byte_offset() + 100, 1);
    let before = disk.contents(file)?;

    assert!(try_open(&disk).is_err());
    assert!(disk.contents(file)? == before, "the open has changed the tree file");
    Ok(())
}

#[test]
fn the_files_of_two_databases_do_not_open_together() -> TestResult {
    let root = tempfile::tempdir()?;
    let [own, other] = ["own", "other"].map(|name| root.path().join(name));
    Database::open(&own)?.put("k", "own")?;
    Database::open(&other)?.put("k", "other")?;
    fs::rename(own.join("engine.db"), own.join("kept"))?;
    fs::copy(other.join("engine.db"), own.join("engine.db"))?;
    let refusal = Database::open(&own).expect_err("the WAL is of another tree file");
    assert!(refusal.to_string().contains("belongs to another `engine.db`"), "{refusal}");

    fs::rename(own.join("kept"), own.join("engine.db"))?;
    assert_eq!(Database::open(&own)?.get("k")?, Some(b"own".to_vec()));
    Ok(())
}

#[test]
fn a_program_that_never_closes_its_database_collects_neither_segments_nor_history() -> TestResult {
    let mut disk = SimVfs::new();
    let mut options = Database::default_options();
    options.compress_values = false;
    for run in 0..60 {
        options.vfs = Arc::new(disk.clone());
        let db = Database::open_with("/store", options.clone())?;
        assert_eq!(db.put("k", vec![7; 500_000])?, run + 2);
        db.compact(db.revision())?;
        disk = disk.restarted();
    }
    assert!(disk.list("/store/wal".as_ref())?.len() <= 12);
    assert!(disk.contents("/store/engine.db".as_ref())?.len() < 15_000_000, "half of all that was written");
    Ok(())
}

#[test]
fn a_backup_is_private_and_removes_only_its_own_leftovers() -> TestResult {
    let dir = tempfile::tempdir()?;
    let path = |name| dir.path().join(name);
    fs::write(path("saved.tmp"), "another program's")?;
    symlink(path("saved.tmp"), path("saved.cairn-unfinished-0"))?;
    Database::open(path("data"))?.backup(path("saved"))?;

    assert_eq!(fs::read_to_string(path("saved.tmp"))?, "another program's");
    assert_eq!(fs::symlink_metadata(path("saved"))?.permissions().mode() & 0o777, 0o600);
    assert_eq!(fs::read_dir(&dir)?.count(), 3);

    fs::write(path("saved.cairn-unfinished-1"), "")?;
    assert!(Database::open(path("data"))?.backup(path("saved")).is_err());
    assert!(path("saved.cairn-unfinished-1").exists(), "a refused backup removes nothing");
    Ok(())
}

#[test]
fn an_interrupted_restore_can_be_repeated() -> TestResult {
    let dir = tempfile::tempdir()?;
    let path = |name| dir.path().join(name);
    let db = Database::open(path("data"))?;
    db.put("k", "v")?;
    db.backup(path("saved"))?;
    Database::restore(path("saved"), path("copy"))?;
    fs::remove_file(path("copy/engine.db"))?;
    assert!(Database::restore(path("saved"), path("copy")).is_err(), "this WAL may have later writes");

    fs::write(path("copy/RESTORING"), "")?;
    assert!(Database::restore(path("mistyped"), path("copy")).is_err());
    assert_ne!(fs::read_dir(path("copy/wal"))?.count(), 0, "a refused restore removes nothing");
    assert_eq!(Database::restore(path("saved"), path("copy"))?.get("k")?, Some(b"v".to_vec()));
    assert!(Database::open("").is_err());
    assert!(Database::restore(path("saved"), path("data/member")).is_err(), "`data` would no longer open");
    Ok(())
}

#[test]
fn a_database_that_was_moved_away_leaves_the_files_of_its_successor_alone() -> TestResult {
    let root = tempfile::tempdir()?;
    let dir = root.path().join("data");
    let old = Database::open(&dir)?;
    for key in 0..8 {
        old.put([key], vec![7; 1 << 20])?;
    }
    fs::rename(&dir, root.path().join("moved"))?;
    let new = Database::open(&dir)?;
    drop(old);
    new.put("k", "v")?;
    drop(new);

    assert_eq!(Database::open(&dir)?.range(..).count(), 1);
    assert_eq!(Database::open(root.path().join("moved"))?.range(..).count(), 8);
    Ok(())
}

#[test]
fn a_second_writer_is_refused_even_without_the_lock_file() -> TestResult {
    let dir = tempfile::tempdir()?;
    let _first = Database::open(&dir)?;
    fs::remove_file(dir.path().join("LOCK"))?;
    assert!(Database::open(&dir).is_err());
    Ok(())
}

#[test]
fn the_end_of_the_wal_is_marked_without_a_pause_of_the_writer() -> TestResult {
    let disk = SimVfs::new();
    open(&disk).put("first", "")?;
    let marker = Path::new("/store/wal/end");
    let db = open(&disk);
    let before = disk.contents(marker)?;
    db.put("second", "")?;
    assert_ne!(disk.contents(marker)?, before);
    Ok(())
}

#[test]
fn a_lack_of_file_descriptors_fails_only_the_writes_that_need_a_new_segment() -> TestResult {
    let value = [7; 256 << 10];
    let disk = SimVfs::new();
    let db = open(&disk);
    disk.limit_open_files(0);
    let refusal = (0..=u8::MAX).find_map(|key| Some((key, db.put([key], value).err()?)));
    let (refused_key, error) = refusal.expect("the segments are full at some point");
    assert!(matches!(error, DatabaseError::Storage(Error::TooManyOpenFiles { .. })), "{error}");

    disk.limit_open_files(usize::MAX);
    db.put("after", value)?;
    drop(db);
    let db = open(&disk);
    assert_eq!(db.get([refused_key])?, None);
    assert_eq!(db.range(..).count(), usize::from(refused_key) + 1);
    Ok(())
}

#[test]
fn a_revision_store_outlasts_a_lack_of_file_descriptors_too() -> TestResult {
    let values = [[7; 256 << 10]];
    let disk = SimVfs::new();
    let mut options = cairn_engine::Options::default();
    options.vfs = Arc::new(disk.clone());
    let mut store = RevisionStore::open_with("/store", options.clone())?;
    disk.limit_open_files(0);
    let refusal = (0..256).find_map(|written| Some((written, store.write(&values).err()?)));
    let (written, error) = refusal.expect("the segments are full at some point");
    assert!(matches!(error, Error::TooManyOpenFiles { .. }), "{error}");

    disk.limit_open_files(usize::MAX);
    assert_eq!(store.write(&values)?, written + 1);
    drop(store);
    assert_eq!(RevisionStore::open_with("/store", options)?.read().newest(), written + 1);
    Ok(())
}
