// SPDX-License-Identifier: Apache-2.0
//! `cairnctl migrate from-data-dir`: makes a data directory from that of a stopped etcd member.
//!
//! Owns      the places of etcd's files, and the choice of its database (DD-7).
//! Holds     1. etcd does not run on the directory, and cannot start there meanwhile;
//!           2. every entry of the log counts. etcd does not sync its commit index, so it may have answered any of
//!              them.
//! Never     writes to etcd's directory.

use std::fs::{File, TryLockError};
use std::io::BufReader;
use std::path::{Path, PathBuf};

use cairn_core::etcd::log::{LogReader, sequence_of};
use serde::Serialize;

use super::from_etcd::{Made, make, open, refused};
use super::restore::Founding;
use crate::bytes::grouped;
use crate::cli;
use crate::outcome::{Failure, Outcome, Verdict};
use crate::output::{Facts, Output};

const ADVICE: &str = "use the directory of another member, or a snapshot";

#[derive(Serialize)]
struct Report {
    database: String,
    etcd_member_id: String,
    etcd_members: usize,
    term: u64,
    database_index: u64,
    last_index: u64,
    replayed: u64,
    denied_indexes: Vec<u64>,
    torn: bool,
    #[serde(flatten)]
    made: Made,
}

pub fn run(args: &cli::Restore, log: Option<&Path>, output: &mut Output) -> Outcome {
    let founding = Founding::of(args)?;
    let snap = args.file.join("member/snap");
    let log = log.map_or_else(|| args.file.join("member/wal"), Path::to_path_buf);
    let mut database = snap.join("db");
    let _lock = lock(&args.file, &database)?;
    let (mut database_index, mut reader) = read_after(&database, &log)?;
    // etcd may have stopped after it received a database from its leader, and before it renamed that file.
    let received = snap.join(format!("{:016x}.snap.db", reader.snapshot_index()));
    if reader.snapshot_index() > database_index && received.is_file() {
        database = received;
        (database_index, reader) = read_after(&database, &log)?;
    }
    let tail =
        reader.finish().map_err(|error| Failure::Damage(format!("{}: {error}; {ADVICE}", log.display())))?;
    let members = open(&database)?.members().map_err(|error| refused(&database, error))?;
    let made = make(&database, &tail.entries, args, &founding)?;
    let report = Report {
        database: database.display().to_string(),
        etcd_member_id: format!("{:x}", tail.owner.member_id),
        etcd_members: members.len(),
        term: tail.hard_state.term,
        database_index,
        last_index: database_index + tail.entries.len() as u64,
        replayed: made.replayed.requests,
        denied_indexes: made.replayed.denied.clone(),
        torn: tail.torn,
        made,
    };
    if output.json {
        return output.json(&report).map(|()| Verdict::Sound);
    }
    report.made.print(report.facts(), &args.dir, output)
}

/// Takes the lock that a running etcd holds (BF-18).
fn lock(dir: &Path, database: &Path) -> Outcome<File> {
    let dir = dir.display();
    if matches!(database.try_exists(), Ok(false)) {
        return Err(Failure::Unable(format!(
            "{dir} has no member/snap/db: name the --data-dir of an etcd member"
        )));
    }
    let file = File::open(database).map_err(|e| Failure::io("open", database, &e))?;
    match file.try_lock_shared() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => {
            Err(Failure::Unable(format!("etcd runs on {dir}: stop it first, or use cairnctl migrate live")))
        }
        Err(TryLockError::Error(error)) => Err(Failure::io("lock", database, &error)),
    }
}

/// Reads the log. Returns the index of the database, and the reader with the entries after it.
fn read_after(database: &Path, log: &Path) -> Outcome<(u64, LogReader)> {
    let index = open(database)?.consistent_index().map_err(|error| refused(database, error))?;
    let (mut reader, segments) = (LogReader::after(index), segments(log)?);
    for (n, (_, path)) in segments.iter().enumerate() {
        let file = File::open(path).map_err(|e| Failure::io("open", path, &e))?;
        let read = reader.segment(BufReader::new(file), n + 1 == segments.len());
        read.map_err(|error| Failure::Damage(format!("{}: {error}; {ADVICE}", path.display())))?;
    }
    Ok((index, reader))
}

/// Lists the segments of a log in order, with their sequence numbers.
fn segments(log: &Path) -> Outcome<Vec<(u64, PathBuf)>> {
    let (mut segments, shown) = (Vec::new(), log.display());
    if log.exists() {
        for entry in std::fs::read_dir(log).map_err(|e| Failure::io("list", log, &e))? {
            let entry = entry.map_err(|e| Failure::io("list", log, &e))?;
            segments.extend(entry.file_name().to_str().and_then(sequence_of).map(|n| (n, entry.path())));
        }
    }
    segments.sort();
    if segments.is_empty() {
        return Err(Failure::Unable(format!(
            "there is no log in {shown}: say where it is with --from-wal-dir"
        )));
    }
    match segments.windows(2).find(|pair| pair[1].0 - pair[0].0 != 1) {
        Some(pair) => {
            Err(Failure::Damage(format!("the segment after {} is missing; {ADVICE}", pair[0].1.display())))
        }
        None => Ok(segments),
    }
}

impl Report {
    fn facts(&self) -> Facts {
        let mut facts = Facts::default();
        facts.add(
            "etcd member",
            format!("{}, at term {} and index {}", self.etcd_member_id, self.term, self.last_index),
        );
        if self.etcd_members > 1 {
            let advice = "make all new members from the directory with the highest term and index";
            facts.add("  one of", format!("{}: {advice}", self.etcd_members));
        }
        facts.add("log", format!("{} requests after the database", grouped(self.replayed)));
        if self.torn {
            facts.add("  end", "a crash tore the last record before it was synced");
        }
        if let Some(first) = self.denied_indexes.first() {
            let count = self.denied_indexes.len();
            facts.add(
                "  denied",
                format!("{count} lacked a permission and changed nothing, the first at index {first}"),
            );
        }
        facts.add("database", format!("{}, at index {}", self.database, self.database_index));
        facts
    }
}
