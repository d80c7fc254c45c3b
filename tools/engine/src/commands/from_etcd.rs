// SPDX-License-Identifier: Apache-2.0
//! `engine restore` of a snapshot of etcd: a member of a new cluster with etcd's data.
//!
//! Owns      the check of the snapshot's checksum.
//! Holds     1. revisions, leases, users and roles are those of the snapshot, and so is the hash of all revisions;
//!           2. a snapshot that does not fit its checksum makes nothing.
//! Never     changes the snapshot.

use std::fs::File;
use std::io::{BufReader, Read as _};
use std::path::Path;

use cairn_core::Command;
use cairn_core::etcd::{LoadError, Loaded, Replayed, Source, log::Entry, replay};
use cairn_engine::wal::{Base, HardState, LogPart};
use cairn_engine::{Db, Options};
use cairn_mvcc::SCHEMA;
use serde::Serialize;
use sha2::{Digest as _, Sha256};

use super::restore::{Founding, NewCluster, REQUEST, found};
use crate::bytes::{grouped, size};
use crate::cli;
use crate::load;
use crate::outcome::{Failure, Outcome, Verdict};
use crate::output::{Facts, Output};
use crate::progress::{Progress, Unit};
use crate::target::{self, Target};

/// The checksum at the end of a snapshot. A database without one has whole sectors.
const CHECKSUM_BYTES: u64 = 32;
const SECTOR_BYTES: u64 = 512;
/// etcd's default cost of a password hash.
const BCRYPT_COST: u32 = 10;

#[derive(Serialize)]
struct Restored {
    snapshot: String,
    snapshot_bytes: u64,
    #[serde(flatten)]
    made: Made,
}

/// What a new member took from etcd's database and log.
#[derive(Serialize)]
pub(super) struct Made {
    changes: u64,
    leases: u64,
    users: u64,
    roles: u64,
    #[serde(skip)]
    pub(super) replayed: Replayed,
    new_cluster: NewCluster,
}

pub fn run(args: &cli::Restore, output: &mut Output) -> Outcome {
    let founding = Founding::of(args)?;
    let file = args.file.as_path();
    let bytes = std::fs::metadata(file).map_err(|e| Failure::io("measure", file, &e))?.len();
    check(file, bytes, args.skip_hash_check)?;
    let made = make(file, &[], args, &founding)?;
    let restored = Restored { snapshot: file.display().to_string(), snapshot_bytes: bytes, made };
    if output.json {
        return output.json(&restored).map(|()| Verdict::Sound);
    }
    let mut facts = Facts::default();
    facts.add("snapshot", format!("{}, {}, of etcd", restored.snapshot, size(bytes)));
    restored.made.print(facts, &args.dir, output)
}

pub(super) fn open(file: &Path) -> Outcome<Source<File>> {
    Source::open(File::open(file).map_err(|e| Failure::io("open", file, &e))?)
        .map_err(|error| refused(file, error))
}

/// Makes the data directory from etcd's database in `file`, and the entries of etcd's log after it.
pub(super) fn make(
    file: &Path,
    entries: &[Entry],
    args: &cli::Restore,
    founding: &Founding,
) -> Outcome<Made> {
    let source = open(file)?;
    let target = Target::begin(&args.dir)?.with_log_in(args.wal_dir.as_deref())?;
    let install = target::install()?;
    let db = Db::create(target.store(), SCHEMA, install, Options::default())?;
    let mut progress = Progress::new("restoring", Unit::Bytes, source.bytes());
    let loaded = source.load(&db, &mut |db, bytes| {
        progress.tick(bytes as u64);
        load::fold(db)
    });
    drop(progress);
    let Loaded { changes, leases, users, roles, .. } = loaded.map_err(|error| refused(file, error))?;
    let replayed = replay(&db, entries, &|password| bcrypt::hash(password, BCRYPT_COST).ok(), &load::fold)?;
    load::settle(&db)?;
    db.confirm()?;
    drop(db);
    // The members begin with at least one entry applied, so that a store and its log agree on where they begin.
    let base = Base { index: replayed.requests, term: 1, install };
    let hard_state = HardState { term: 1, vote: 0, commit: base.index + 1 };
    let mut part = LogPart { member_id: 0, base, hard_state, entries: Vec::new() };
    let first = args.bump_revision.map(|by| Command::Skip { by: by.get() }.encode(0));
    part.append(REQUEST, first.unwrap_or_default());
    let new_cluster = found(&target, part, founding, install)?;
    target.finish()?;
    Ok(Made { changes, leases, users, roles, replayed, new_cluster })
}

impl Made {
    pub(super) fn print(&self, mut facts: Facts, dir: &Path, output: &mut Output) -> Outcome {
        facts.add("  changes", grouped(self.changes));
        facts.add("  leases", grouped(self.leases));
        facts.add("  users", format!("{}, and {} roles", grouped(self.users), grouped(self.roles)));
        self.new_cluster.facts(&mut facts);
        facts.print(output)?;
        output.line("")?;
        output.line(&format!("restored to {}: start the member on it", dir.display()))?;
        Ok(Verdict::Sound)
    }
}

pub(super) fn refused(file: &Path, error: LoadError) -> Failure {
    match error {
        LoadError::Store(error) => Failure::Unable(format!("{}: {error}", file.display())),
        error => Failure::Damage(format!("{}: {error}", file.display())),
    }
}

/// Compares a snapshot with its checksum. A copy of a database has none, and is taken if the caller says so.
pub fn check(file: &Path, bytes: u64, skip: bool) -> Outcome<()> {
    if skip {
        return Ok(());
    }
    let shown = file.display();
    if bytes % SECTOR_BYTES != CHECKSUM_BYTES {
        return Err(Failure::Unable(format!(
            "{shown} has no checksum: a snapshot of etcdctl has one, a copied database has not; give --skip-hash-check \
             to take it as it is"
        )));
    }
    let opened = File::open(file).map_err(|e| Failure::io("open", file, &e))?;
    let mut progress = Progress::new("checking", Unit::Bytes, bytes);
    let (mut hash, mut reader) = (Sha256::new(), BufReader::new(opened).take(bytes - CHECKSUM_BYTES));
    let mut buffer = vec![0; 1 << 20];
    loop {
        let len = reader.read(&mut buffer).map_err(|e| Failure::io("read", file, &e))?;
        if len == 0 {
            break;
        }
        progress.tick(len as u64);
        hash.update(&buffer[..len]);
    }
    let mut expected = [0; CHECKSUM_BYTES as usize];
    reader.into_inner().read_exact(&mut expected).map_err(|e| Failure::io("read", file, &e))?;
    if hash.finalize()[..] != expected {
        return Err(Failure::Damage(format!(
            "{shown} does not fit its checksum: it is damaged or cut off, save it again"
        )));
    }
    Ok(())
}
