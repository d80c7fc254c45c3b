// SPDX-License-Identifier: Apache-2.0
//! The opens that create nothing, and the one that writes nothing.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use cairn_engine::embedded::{EmbeddedKind, StoreFiles};
use cairn_mvcc::{Database, DatabaseError, Error, SCHEMA};

use super::{TestResult, all};

fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = [dir.to_owned(), dir.join("wal")].map(|dir| fs::read_dir(dir).expect("it exists"));
    let paths = files.into_iter().flatten().map(|file| file.expect("it is listed").path());
    paths.map(|path| (path.clone(), fs::read(path).unwrap_or_default())).collect()
}

#[test]
fn a_mistyped_path_is_an_error_and_stays_missing() -> TestResult {
    let root = tempfile::tempdir()?;
    for dir in [root.path().join("typo"), root.path().to_owned()] {
        assert!(matches!(Database::open_existing(&dir), Err(DatabaseError::NotFound(_))));
        assert!(matches!(Database::open_read_only(&dir), Err(DatabaseError::NotFound(_))));
    }
    assert_eq!(fs::read_dir(&root)?.count(), 0);
    drop(Database::open(&root)?);
    assert_eq!(Database::open_read_only(&root)?.revision(), 1);
    assert_eq!(Database::open_existing(&root)?.put("k", "v")?, 2);
    Ok(())
}

#[test]
fn a_creation_that_has_broken_off_is_no_database_but_a_lost_tree_file_is_an_error() -> TestResult {
    let dir = tempfile::tempdir()?;
    let tree_file = dir.path().join("engine.db");
    drop(StoreFiles::open(dir.path(), EmbeddedKind::Database, SCHEMA, Database::default_options())?);
    fs::remove_file(&tree_file)?;
    assert!(matches!(Database::open_existing(&dir), Err(DatabaseError::NotFound(_))));
    Database::open(&dir)?.put("k", "v")?;
    fs::remove_file(&tree_file)?;
    assert!(matches!(Database::open_existing(&dir), Err(DatabaseError::Storage(_))));
    Ok(())
}

#[test]
fn readers_share_a_directory_change_nothing_and_keep_a_writer_out() -> TestResult {
    let dir = tempfile::tempdir()?;
    let is_locked = |opened| matches!(opened, Err(DatabaseError::Storage(Error::Locked { .. })));
    let db = Database::open(&dir)?;
    db.put("color", "red")?;
    db.put("color", "blue")?;
    assert!(is_locked(Database::open_read_only(&dir)));
    db.close()?;
    fs::remove_file(dir.path().join("LOCK"))?;
    let before = contents(dir.path());

    let first = Database::open_read_only(&dir)?;
    let snapshot = Database::open_read_only(&dir)?.snapshot_at(2)?;
    assert_eq!(first.get("color")?, Some(b"blue".to_vec()));
    assert_eq!(all(first.watch_from(.., 1)?).len(), 2);
    assert!(matches!(first.put("color", "green"), Err(DatabaseError::ReadOnly)));
    assert!(matches!(first.compact(3), Err(DatabaseError::ReadOnly)));
    first.close()?;
    assert!(is_locked(Database::open(&dir)));
    assert_eq!(snapshot.get("color")?, Some(b"red".to_vec()));
    drop(snapshot);
    assert!(contents(dir.path()) == before);
    Database::open(&dir)?;
    Ok(())
}
