// SPDX-License-Identifier: Apache-2.0
//! The stores of the suite.
//!
//! Owns      the trait of a built-in store, Cairn's adapter, and the builds of the other workers.
//! Holds     a rival whose compiler or library is missing is left out with a note, unless `--only` names it.
//! Never     compiles SQLite or RocksDB: their workers link to the system's libraries.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_mvcc::{Database, Transaction};

use super::replay::serve;
use crate::entrants::{self, BBOLT, CAIRN};
use crate::store::{BenchResult, Key};

pub(super) const SQLITE: &str = "sqlite";
const ROCKSDB: &str = "rocksdb";

/// What a rival's settings depend on.
#[derive(Clone, Copy)]
pub struct Tuning {
    pub cache_bytes: usize,
    /// The data is larger than the memory.
    pub is_large: bool,
}

/// An ordered key-value store that threads share.
pub trait KeyStore: Sized + Sync {
    /// Opens the store in `dir`, or creates it. A process calls this once.
    fn open(dir: &Path, tuning: Tuning) -> BenchResult<Self>;

    /// Writes all pairs atomically. They are synced when it returns.
    fn commit(&self, pairs: &[(Key, Vec<u8>)]) -> BenchResult<()>;

    /// Reads the newest value of a key.
    fn get<R>(&self, key: &[u8], see: impl FnOnce(&[u8]) -> R) -> BenchResult<Option<R>>;

    /// Reads at most `limit` pairs in key order.
    fn scan(&self, from: &[u8], limit: usize, see: impl FnMut(&[u8], &[u8])) -> BenchResult<()>;

    /// Writes what is only in the WAL to the data files, if dropping the store does not.
    fn flush(&self) -> BenchResult<()> {
        Ok(())
    }

    /// Moves the data of an LSM tree to its last level, which has its best compression.
    fn compact(&self) -> BenchResult<()> {
        Ok(())
    }
}

/// A store that is built into this binary.
pub struct KeyEntrant {
    name: &'static str,
    description: &'static str,
    serve: fn(&Path) -> BenchResult<()>,
}

impl KeyEntrant {
    /// The description has the store's version and settings.
    pub const fn new<S: KeyStore>(name: &'static str, description: &'static str) -> KeyEntrant {
        KeyEntrant { name, description, serve: serve::<S> }
    }
}

/// A store that takes part, with the binary of its worker.
pub(super) struct StoreBinary {
    pub name: &'static str,
    pub description: String,
    pub path: PathBuf,
}

static DATABASE: KeyEntrant =
    KeyEntrant::new::<Database>(CAIRN, "Database with its defaults, never compacted");

impl KeyStore for Database {
    fn open(dir: &Path, _: Tuning) -> BenchResult<Database> {
        Ok(Database::open(dir)?)
    }

    fn commit(&self, pairs: &[(Key, Vec<u8>)]) -> BenchResult<()> {
        let mut transaction = Transaction::new();
        for (key, value) in pairs {
            transaction.put(key, value);
        }
        Database::commit(self, &transaction)?;
        Ok(())
    }

    fn get<R>(&self, key: &[u8], see: impl FnOnce(&[u8]) -> R) -> BenchResult<Option<R>> {
        Ok(self.get_with(key, see)?)
    }

    fn scan(&self, from: &[u8], limit: usize, mut see: impl FnMut(&[u8], &[u8])) -> BenchResult<()> {
        for entry in self.range(from..).take(limit) {
            let entry = entry?;
            see(entry.key(), entry.value());
        }
        Ok(())
    }
}

/// Runs the worker of a built-in store.
pub(crate) fn work(rivals: &[KeyEntrant], name: &str) -> BenchResult<()> {
    let entrant = rivals.iter().chain([&DATABASE]).find(|entrant| entrant.name == name);
    let entrant = entrant.ok_or_else(|| format!("no store {name:?}"))?;
    (entrant.serve)(&std::path::absolute(name)?)
}

/// Returns Cairn, and the rivals that are wanted and installed.
pub(super) fn choose(rivals: &[KeyEntrant], only: &[String], out: &Path) -> BenchResult<Vec<StoreBinary>> {
    let is_wanted = |name: &str| only.is_empty() || only.iter().any(|only| only == name);
    let mut stores = Vec::new();
    for entrant in [&DATABASE].into_iter().chain(rivals.iter().filter(|rival| is_wanted(rival.name))) {
        let description = entrant.description.to_owned();
        stores.push(StoreBinary { name: entrant.name, description, path: std::env::current_exe()? });
    }
    for name in [BBOLT, SQLITE, ROCKSDB].into_iter().filter(|name| is_wanted(name)) {
        match build(name, out) {
            Ok(store) => stores.push(store),
            Err(error) if only.is_empty() => println!("{name} is left out: {error}"),
            Err(error) => return Err(error),
        }
    }
    match only.iter().find(|only| stores.iter().all(|store| store.name != **only)) {
        Some(unknown) => Err(format!("no store {unknown:?}; `keys --help` names them").into()),
        None => Ok(stores),
    }
}

fn build(name: &'static str, out: &Path) -> BenchResult<StoreBinary> {
    let path = match name {
        BBOLT => entrants::bbolt(out)?.program.expect("bbolt has a binary of its own").canonicalize()?,
        SQLITE => build_native(name, "sqlite3", out)?,
        _ => build_native(name, "rocksdb", out)?,
    };
    let description = output_of(Command::new(&path).arg("keys-settings"))?;
    Ok(StoreBinary { name, description, path })
}

fn build_native(name: &str, library: &str, out: &Path) -> BenchResult<PathBuf> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("native/{name}.cc"));
    let binary = out.join(name);
    let modified = |path: &Path| fs::metadata(path).and_then(|metadata| metadata.modified()).ok();
    if modified(&binary) <= modified(&source).max(modified(&source.with_file_name("worker.h"))) {
        let mut compiler = Command::new("c++");
        compiler.args(["-std=c++20", "-O2", "-pthread", "-o"]).arg(&binary).arg(source).args(["-l", library]);
        output_of(&mut compiler).map_err(|error| format!("it needs g++ and lib{library}-dev: {error}"))?;
    }
    Ok(binary)
}

fn output_of(command: &mut Command) -> BenchResult<String> {
    let output = command.output()?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).trim().into());
    }
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}
