// SPDX-License-Identifier: Apache-2.0
//! The stores of the suite.
//!
//! Owns      Cairn's adapter, and the builds of the other workers.
//! Holds     a rival whose compiler or library is missing is left out with a note, unless `--only` names it.
//! Never     compiles SQLite or RocksDB: their workers link to the system's libraries.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_mvcc::{Database, Transaction};

use crate::replay::serve;
use crate::store::{BenchResult, Key, KeyStore, Tuning, Write};

pub(crate) const CAIRN: &str = "cairn";
pub(crate) const BBOLT: &str = "bbolt";
pub(crate) const SQLITE: &str = "sqlite";
pub(crate) const ROCKSDB: &str = "rocksdb";

/// A store that is built into this binary.
pub struct Entrant {
    name: &'static str,
    description: &'static str,
    serve: fn(&Path) -> BenchResult<()>,
}

impl Entrant {
    /// The description has the store's version and settings.
    pub const fn new<S: KeyStore>(name: &'static str, description: &'static str) -> Entrant {
        Entrant { name, description, serve: serve::<S> }
    }
}

/// A store that takes part, with the binary of its worker.
pub(crate) struct StoreBinary {
    pub name: &'static str,
    pub description: String,
    pub path: PathBuf,
}

static DATABASE: Entrant =
    Entrant::new::<Database>(CAIRN, "Database with its defaults, compacted only in churn");

impl KeyStore for Database {
    fn open(dir: &Path, _: Tuning) -> BenchResult<Database> {
        Ok(Database::open(dir)?)
    }

    fn commit(&self, writes: &[Write]) -> BenchResult<()> {
        let mut transaction = Transaction::new();
        for (key, value) in writes {
            match value {
                Some(value) => transaction.put(key, value),
                None => transaction.delete(key),
            };
        }
        Database::commit(self, &transaction)?;
        Ok(())
    }

    fn get(&self, keys: &[Key], mut see: impl FnMut(&[u8], &[u8])) -> BenchResult<()> {
        if let [key] = keys {
            self.get_with(key, |value| see(key, value))?;
            return Ok(());
        }
        let snapshot = self.snapshot();
        for key in keys {
            snapshot.get_with(key, |value| see(key, value))?;
        }
        Ok(())
    }

    fn scan(&self, from: &[u8], mut limit: usize, mut see: impl FnMut(&[u8], &[u8])) -> BenchResult<()> {
        self.snapshot().scan(from.., |key, value| {
            see(key, value);
            limit -= 1;
            limit > 0
        })?;
        Ok(())
    }

    fn discard_history(&self) -> BenchResult<()> {
        Ok(Database::compact(self, self.revision())?)
    }

    fn iterate(&self, from: &[u8], limit: usize, mut see: impl FnMut(&[u8], &[u8])) -> BenchResult<()> {
        for entry in self.range(from..).take(limit) {
            let entry = entry?;
            see(entry.key(), entry.value());
        }
        Ok(())
    }
}

/// Runs the worker of a built-in store.
pub(crate) fn work(rivals: &[Entrant], name: &str) -> BenchResult<()> {
    let entrant = rivals.iter().chain([&DATABASE]).find(|entrant| entrant.name == name);
    let entrant = entrant.ok_or_else(|| format!("no store {name:?}"))?;
    (entrant.serve)(&std::path::absolute(name)?)
}

/// Returns Cairn, and the rivals that are wanted and installed.
pub(crate) fn choose(rivals: &[Entrant], only: &[String], out: &Path) -> BenchResult<Vec<StoreBinary>> {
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
        Some(unknown) => Err(format!("no store {unknown:?}; `--help` names them").into()),
        None => Ok(stores),
    }
}

fn build(name: &'static str, out: &Path) -> BenchResult<StoreBinary> {
    let path = match name {
        BBOLT => build_bbolt(out)?,
        SQLITE => build_native(name, "sqlite3", out)?,
        _ => build_native(name, "rocksdb", out)?,
    };
    let description = output_of(Command::new(&path).arg("settings"))?;
    Ok(StoreBinary { name, description, path })
}

/// `CAIRN_RIVALS_BBOLT` names a worker that is built already.
fn build_bbolt(out: &Path) -> BenchResult<PathBuf> {
    if let Some(binary) = std::env::var_os("CAIRN_RIVALS_BBOLT") {
        return Ok(fs::canonicalize(binary)?);
    }
    let binary = out.join(BBOLT);
    let mut go = Command::new("go");
    go.args(["build", "-trimpath", "-o"]).arg(&binary).arg(".");
    go.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(BBOLT));
    output_of(&mut go).map_err(|error| format!("it needs Go: {error}"))?;
    Ok(binary)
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
