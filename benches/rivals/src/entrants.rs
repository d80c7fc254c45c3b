// SPDX-License-Identifier: Apache-2.0
//! The stores that take part: the engine, the built-in rivals, and bbolt if Go is installed.
//!
//! Owns      the list, in the order of the report, and the program of bbolt.
//! Holds     names are unique, because goals and figures refer to them.
//! Never     runs a store in this process, unless the process is its worker.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cairn::CairnStore;
use crate::serve::serve;
use crate::store::{BenchResult, Store};

pub(crate) const CAIRN: &str = "cairn";
pub(crate) const LMDB: &str = "lmdb";
pub(crate) const BBOLT: &str = "bbolt";

/// A store that takes part.
#[derive(Clone)]
pub struct Entrant {
    pub name: &'static str,
    /// Its exact version and settings.
    pub what: &'static str,
    pub(crate) serve: fn(PathBuf, usize) -> BenchResult<()>,
    /// The program of its worker. `None` if this program is.
    pub(crate) program: Option<PathBuf>,
}

impl Entrant {
    /// Makes an entrant for a store of type `S`, which is built into this program.
    pub const fn new<S: Store>(name: &'static str, what: &'static str) -> Entrant {
        Entrant { name, what, serve: serve::<S>, program: None }
    }
}

/// Returns the engine and `rivals`.
pub(crate) fn all(rivals: &[Entrant]) -> Vec<Entrant> {
    let cairn = Entrant::new::<CairnStore>(
        CAIRN,
        "this engine: RevisionStore with its defaults: log, apply and checkpoints",
    );
    std::iter::once(cairn).chain(rivals.iter().cloned()).collect()
}

/// Returns bbolt. Go builds its worker, unless `CAIRN_RIVALS_BBOLT` names one.
pub(crate) fn bbolt(target: &Path) -> BenchResult<Entrant> {
    let program = match std::env::var_os("CAIRN_RIVALS_BBOLT") {
        Some(program) => program.into(),
        None => build_bbolt(target)?,
    };
    Ok(Entrant {
        name: BBOLT,
        what: "bbolt 1.5.0 as etcd sets it (NoFreelistSync, free list as a map), fill 0.9, in Go",
        serve: |_, _| Err("bbolt has a program of its own".into()),
        program: Some(program),
    })
}

fn build_bbolt(target: &Path) -> BenchResult<PathBuf> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("bbolt");
    let program = target.join("bbolt");
    let mut go = Command::new("go");
    go.args(["build", "-trimpath", "-o"]).arg(&program).arg(".").current_dir(source);
    match go.output() {
        Ok(output) if output.status.success() => Ok(program),
        Ok(output) => {
            Err(format!("go build failed: {}", String::from_utf8_lossy(&output.stderr).trim()).into())
        }
        Err(error) => Err(format!("go does not start: {error}").into()),
    }
}

/// Runs a worker: answers requests from standard input until its end.
pub(crate) fn work(entrants: &[Entrant], mut args: impl Iterator<Item = String>) -> BenchResult<()> {
    let usage = "a worker needs the name of a store, a directory, and the size of values";
    let name = args.next().ok_or(usage)?;
    let dir = args.next().ok_or(usage)?;
    let bytes = args.next().ok_or(usage)?;
    let entrant = entrants.iter().find(|e| e.name == name).ok_or_else(|| format!("no store {name:?}"))?;
    (entrant.serve)(PathBuf::from(dir), bytes.parse()?)
}
