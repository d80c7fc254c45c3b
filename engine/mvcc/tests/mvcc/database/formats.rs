// SPDX-License-Identifier: Apache-2.0
//! Format 3: when a database gets it, and what becomes of the index's copies.

use std::path::Path;
use std::sync::Arc;

use cairn_engine::inspect::Store;
use cairn_engine::io::{StdVfs, Vfs};
use cairn_engine::{Db, Error, Options};
use cairn_mvcc::{Database, IDX, InspectedStore, Revision, SCHEMA};

use super::TestResult;

fn inspect(dir: &Path, schema: cairn_engine::Schema) -> Result<Store, Error> {
    let vfs: Arc<dyn Vfs> = Arc::new(StdVfs);
    Store::open(&vfs, dir, schema)
}

#[test]
fn the_first_small_value_makes_a_format_that_an_older_build_refuses_as_newer() -> TestResult {
    let dir = tempfile::tempdir()?;
    let older_schema = &SCHEMA[..SCHEMA.len() - 1];
    Database::open(&dir)?.put("k", [7; 33])?;
    assert_eq!(inspect(dir.path(), older_schema)?.format(), 1);
    Database::open(&dir)?.put("k", [7; 32])?;
    assert_eq!(inspect(dir.path(), SCHEMA)?.format(), 3);
    assert!(matches!(inspect(dir.path(), older_schema), Err(Error::Format(_))));
    Ok(())
}

#[test]
fn the_index_keeps_no_value_that_was_overwritten_or_deleted() -> TestResult {
    let dir = tempfile::tempdir()?;
    let db = Database::open(&dir)?;
    for key in ["deleted", "grown", "kept", "replaced"] {
        db.put(key, "secret")?;
    }
    db.delete("deleted")?;
    db.put("grown", [7; 100])?;
    db.put("replaced", "other")?;
    db.close()?;
    let mut cells = inspect(dir.path(), SCHEMA)?.view().cursor(&IDX);
    while let Some((key, cell)) = cells.next()? {
        assert_eq!(cell.windows(6).any(|bytes| bytes == b"secret"), key == b"kept", "{}", key.escape_ascii());
    }
    Ok(())
}

#[test]
fn a_wrong_copy_fails_the_check_and_changes_the_hash_of_its_slice() -> TestResult {
    let dir = tempfile::tempdir()?;
    let revision = Database::open(&dir)?.put("k", "right")?;
    let (db, _) = Db::open(dir.path(), SCHEMA, Options::default())?;
    let reader = cairn_mvcc::Store::open(db.clone())?.reader();
    let hash = || reader.hash_slice(Revision::default()..Revision::new(revision + 1, 0), revision, u64::MAX);
    let findings = || {
        let mut found = Vec::new();
        InspectedStore::new(db.view())?.check(&mut || Ok(()), &mut |damage| found.push(damage.what))?;
        Ok::<_, Error>(found)
    };
    assert_eq!(findings()?, [""; 0]);
    let right_hash = hash()?.hash;

    let view = db.view();
    let mut cell = view.get(&IDX, b"k")?.expect("it exists").to_vec();
    cell[2..7].copy_from_slice(b"wrong");
    let mut txn = db.begin()?;
    txn.insert(&IDX, b"k", &cell)?;
    txn.commit(view.meta().clone(), view.stamp())?;
    assert_eq!(findings()?, ["copy of the value of key k"]);
    assert_ne!(hash()?.hash, right_hash);
    Ok(())
}

/// The file is the backup of a database after the puts of `a` = `old`, `a` = `new`, `empty` and `long`.
#[test]
fn format_3_opens_for_ever() -> TestResult {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/golden/database-3.backup");
    let dir = tempfile::tempdir()?;
    let db = Database::restore(golden, &dir)?;
    assert_eq!(db.get("a")?, Some(b"new".to_vec()));
    assert_eq!(db.snapshot_at(2)?.get("a")?, Some(b"old".to_vec()));
    assert_eq!(db.get("empty")?, Some(Vec::new()));
    assert_eq!(db.get("long")?, Some(vec![7; 33]));
    db.close()?;
    let store = inspect(dir.path(), SCHEMA)?;
    assert_eq!(store.format(), 3);
    assert!(store.view().get(&IDX, b"a")?.expect("it exists").starts_with(b"\x05\x03new"));
    Ok(())
}
