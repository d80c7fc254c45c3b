// SPDX-License-Identifier: Apache-2.0
//! The data directories of stopped etcd members as the source of a restore.
//!
//! Owns      the places of etcd's files, the choice of a member and of its database (DD-7), and the statement of what
//!           may be missing.
//! Holds     1. etcd does not run on the directories, and cannot start there meanwhile;
//!           2. every entry of the WAL counts. etcd does not sync its commit index, and a follower learns it late, so
//!              the cluster may have answered any of them;
//!           3. the newest Raft log is the one that Raft would elect: the highest last term, then the highest index;
//!           4. it says that nothing is missing only if every quorum contains a member that it has read.
//! Never     writes to etcd's directories.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fs::{File, TryLockError};
use std::io::BufReader;
use std::path::{Path, PathBuf};

use cairn_etcd::Release;
use cairn_etcd::log::{LogError, LogReader, LogTail};
use cairn_restore::{Accepted, Loss, Plan};
use cairn_takeover::{TakeoverError, check_database_is_current, list_segments, members_at};
use serde::Serialize;

use super::report::{RestoreReport, to_json};
use super::snapshot::{EtcdLog, make, open, plan_of_database, refused};
use super::{DamagedDir, Source};
use crate::cli;
use crate::commands::founding::ClusterPlan;
use crate::outcome::{Failure, Outcome};
use crate::output::FactList;
use cairn_cli::progress::{Progress, ProgressUnit};
use cairn_common::text::grouped;

const ADVICE: &str = "use the directory of another member, or a snapshot";

/// A member of etcd, as its files show it.
#[derive(Serialize)]
struct EtcdMember {
    dir: String,
    database: String,
    etcd_member_id: String,
    etcd_members: usize,
    /// The term of the last entry.
    term: u64,
    database_index: u64,
    last_index: u64,
    torn: bool,
    #[serde(skip)]
    database_path: PathBuf,
    #[serde(skip)]
    tail: LogTail,
    #[serde(skip)]
    voter_sets: Vec<BTreeSet<u64>>,
}

/// The given directories, and whether they are enough.
#[derive(Serialize)]
pub(super) struct DirComparison {
    /// The newest comes first.
    directories: Vec<EtcdMember>,
    damaged: Vec<DamagedDir>,
    /// The ids of the voters whose directories were not read.
    missing_voters: BTreeSet<String>,
    /// Whether the missing voters are a quorum.
    may_have_lost_writes: bool,
    /// It has the users of the newest database. Only the conversion applies the WAL.
    #[serde(skip)]
    of_database: Plan,
    #[serde(skip)]
    release: Option<Release>,
    #[serde(skip)]
    _locks: Vec<File>,
}

#[derive(Serialize)]
struct ConversionReport<'a> {
    #[serde(flatten)]
    newest: &'a EtcdMember,
    replayed: u64,
    denied_indexes: Vec<u64>,
    accepted_by_release: u64,
    #[serde(flatten)]
    comparison: &'a DirComparison,
}

pub(super) fn inspect(member_dirs: &[cli::MemberArgs], release: Option<Release>) -> Outcome<DirComparison> {
    let locks = member_dirs.iter().map(|member_dir| lock(&member_dir.dir)).collect::<Outcome<Vec<File>>>()?;
    Ok(DirComparison { release, _locks: locks, ..DirComparison::from_dirs(member_dirs)? })
}

impl Source for DirComparison {
    fn plan(&self) -> Plan {
        let voters = Vec::from_iter(self.missing_voters.iter().cloned());
        let loss = self.may_have_lost_writes.then_some(Loss::MissingVoters { voters, revision: None });
        Plan { facts: self.facts().0, losses: Vec::from_iter(loss), ..self.of_database.clone() }
    }

    fn fields(&self) -> serde_json::Value {
        to_json(self)
    }

    fn may_be_behind(&self) -> bool {
        self.may_have_lost_writes
    }

    fn execute(self: Box<Self>, _accepted: &Accepted, args: &cli::RestoreArgs) -> Outcome<RestoreReport> {
        let newest = &self.directories[0];
        let position = format!("{:x}-{}-{}", newest.tail.owner.cluster_id, newest.term, newest.last_index);
        let log = EtcdLog { entries: &newest.tail.entries, release: self.release, position };
        let database = open(&newest.database_path)?;
        let made = make(&newest.database_path, &database, Some(&log), args, ClusterPlan::from_args(args)?)?;
        let report = ConversionReport {
            newest,
            replayed: made.replayed.requests,
            denied_indexes: made.replayed.denied.clone(),
            accepted_by_release: made.accepted_by_release,
            comparison: &self,
        };
        Ok(made.into_report(report.facts(), &report))
    }
}

impl DirComparison {
    fn from_dirs(member_dirs: &[cli::MemberArgs]) -> Outcome<DirComparison> {
        let mut members = Vec::new();
        let mut damaged = Vec::new();
        for member_dir in member_dirs {
            match EtcdMember::read(member_dir) {
                Ok(member) => members.push(member),
                Err(Failure::Damage(damage)) => {
                    damaged.push(DamagedDir { dir: member_dir.dir.display().to_string(), damage });
                }
                Err(other) => return Err(other),
            }
        }
        // A database has only committed entries, and can be ahead of its own log. A member without them is behind.
        let applied = members.iter().map(|member| member.database_index).max().unwrap_or_default();
        // The id decides between equal logs, so that the order of the arguments does not matter.
        members.sort_by_key(|m| {
            (Reverse((m.last_index >= applied, m.term, m.last_index)), m.tail.owner.member_id)
        });
        let damages = || Vec::from_iter(damaged.iter().map(|dir| dir.damage.as_str())).join("\n");
        let Some(newest) = members.first() else {
            return Err(Failure::Damage(format!("{}; {ADVICE}", damages())));
        };
        if let Some(other) =
            members.iter().find(|other| other.tail.owner.cluster_id != newest.tail.owner.cluster_id)
        {
            return Err(Failure::Unable(format!(
                "{} is of cluster {:x} and {} of cluster {:x}: name the members of one cluster",
                newest.dir, newest.tail.owner.cluster_id, other.dir, other.tail.owner.cluster_id
            )));
        }
        let read: BTreeSet<u64> = members.iter().map(|member| member.tail.owner.member_id).collect();
        let is_quorum_missing =
            |voters: &BTreeSet<u64>| voters.is_empty() || voters.difference(&read).count() > voters.len() / 2;
        let may_have_lost_writes = newest.voter_sets.iter().any(is_quorum_missing);
        if may_have_lost_writes && !damaged.is_empty() {
            return Err(Failure::Damage(format!(
                "{}\nthe sound directories may lack answered writes: add those of other \
                 members, or leave out the damaged ones, and run the same command again",
                damages()
            )));
        }
        let missing = newest.voter_sets.iter().flat_map(|voters| voters.difference(&read));
        let missing_voters = missing.map(|id| format!("{id:x}")).collect();
        let of_database = plan_of_database(&newest.database_path, &open(&newest.database_path)?)?;
        Ok(DirComparison {
            of_database,
            directories: members,
            damaged,
            missing_voters,
            may_have_lost_writes,
            release: None,
            _locks: Vec::new(),
        })
    }

    fn facts(&self) -> FactList {
        let newest = &self.directories[0];
        let mut facts = FactList::default();
        for EtcdMember { dir, etcd_member_id, term, last_index, .. } in &self.directories {
            let is_newest = (*term, *last_index) == (newest.term, newest.last_index);
            let place = format!("{dir}: etcd member {etcd_member_id}, at term {term} and index {last_index}");
            facts.add(if is_newest { "newest" } else { "behind" }, place);
        }
        for DamagedDir { dir, damage } in &self.damaged {
            facts.add("damaged", format!("{dir}: {damage}"));
        }
        for (n, id) in self.missing_voters.iter().enumerate() {
            facts.add(if n == 0 { "voters not read" } else { "" }, id);
        }
        if self.may_have_lost_writes {
            facts.add("may be missing", format!("writes after index {}", newest.last_index));
        } else {
            facts.add("may be missing", "nothing: these directories have every answered write");
        }
        facts
    }
}

impl EtcdMember {
    fn read(member_dir: &cli::MemberArgs) -> Outcome<EtcdMember> {
        let snap = member_dir.dir.join("member/snap");
        let log = member_dir.wal_dir.clone().unwrap_or_else(|| member_dir.dir.join("member/wal"));
        let mut database = snap.join("db");
        let (mut database_index, mut reader) = read_after(&database, &log)?;
        // etcd may have stopped after it received a database from its leader, and before it renamed that file.
        let received = snap.join(format!("{:016x}.snap.db", reader.snapshot_index()));
        if reader.snapshot_index() > database_index && received.is_file() {
            database = received;
            (database_index, reader) = read_after(&database, &log)?;
        }
        let damaged = |error: &dyn std::error::Error| Failure::Damage(format!("{}: {error}", log.display()));
        let last = reader.last_entry();
        let tail = reader.finish().map_err(|error| damaged(&error))?;
        let found = members_at(&snap, &segments(&log)?, &open(&database)?, &tail).map_err(unreadable)?;
        Ok(EtcdMember {
            dir: member_dir.dir.display().to_string(),
            database: database.display().to_string(),
            etcd_member_id: format!("{:x}", tail.owner.member_id),
            etcd_members: found.members.iter().count(),
            term: last.term.0,
            database_index,
            last_index: last.index.0,
            torn: tail.torn,
            database_path: database,
            voter_sets: found.voter_sets.into_iter().map(|voters| voters.ids.into_iter().collect()).collect(),
            tail,
        })
    }
}

/// Takes the lock that a running etcd holds (BF-18).
fn lock(dir: &Path) -> Outcome<File> {
    let database = &dir.join("member/snap/db");
    let dir = dir.display();
    if matches!(database.try_exists(), Ok(false)) {
        return Err(Failure::Unable(format!(
            "{dir} has no member/snap/db: name the --data-dir of an etcd member"
        )));
    }
    check_database_is_current(database)
        .map_err(|outdated| Failure::Unable(format!("{} {outdated}", database.display())))?;
    let file = File::open(database).map_err(|e| Failure::io("open", database, &e))?;
    match file.try_lock_shared() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => {
            Err(Failure::Unable(format!("etcd runs on {dir}: stop it first, or use cairnctl migrate live")))
        }
        Err(TryLockError::Error(error)) => Err(Failure::io("lock", database, &error)),
    }
}

/// Reads the WAL. Returns the index of the database, and the reader with the entries after it.
fn read_after(database: &Path, log: &Path) -> Outcome<(u64, LogReader)> {
    let index = open(database)?.consistent_index().map_err(|error| refused(database, error))?;
    let mut reader = LogReader::after(index);
    let segments = segments(log)?;
    let mut progress = Progress::new("reading etcd's log", ProgressUnit::Bytes, 0);
    for (n, path) in segments.iter().enumerate() {
        let file = File::open(path).map_err(|e| Failure::io("open", path, &e))?;
        let read = reader.segment(BufReader::new(&file), n + 1 == segments.len());
        read.map_err(|error| match error {
            LogError::Io(error) => Failure::io("read", path, &error),
            error => Failure::Damage(format!("{}: {error}", path.display())),
        })?;
        progress.tick(file.metadata().map_err(|e| Failure::io("measure", path, &e))?.len());
    }
    Ok((index, reader))
}

/// Lists the segments of a WAL in order.
fn segments(log: &Path) -> Outcome<Vec<PathBuf>> {
    let segments = list_segments(&[log.to_path_buf()]).map_err(unreadable)?;
    if segments.is_empty() {
        let log = log.display();
        return Err(Failure::Unable(format!(
            "there is no log in {log}: say where it is with --from-wal-dir"
        )));
    }
    Ok(segments)
}

/// Leaves out the advice of a takeover, which does not apply to a copy of the files.
fn unreadable(error: TakeoverError) -> Failure {
    match error {
        TakeoverError::Io { path, source } => Failure::io("read", &path, &source),
        TakeoverError::Damaged { path, damage } => Failure::Damage(format!("{}: {damage}", path.display())),
        other => Failure::Damage(other.to_string()),
    }
}

impl ConversionReport<'_> {
    fn facts(&self) -> FactList {
        let newest = self.newest;
        let mut facts = self.comparison.facts();
        facts.add("log", format!("{} requests after the database", grouped(self.replayed)));
        if newest.torn {
            facts.add("  end", "a crash tore the last record before it was synced");
        }
        if let Some(first) = self.denied_indexes.first() {
            let count = self.denied_indexes.len();
            facts.add(
                "  denied",
                format!("{count} lacked a permission in etcd too, the first at index {first}"),
            );
        }
        if self.accepted_by_release > 0 {
            let count = self.accepted_by_release;
            facts.add("  kept", format!("{count} that this etcd accepted, and that Cairn would refuse"));
        }
        facts.add("database", format!("{}, at index {}", newest.database, newest.database_index));
        facts
    }
}
