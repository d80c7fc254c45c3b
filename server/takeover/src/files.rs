// SPDX-License-Identifier: Apache-2.0
//! The files of a stopped member of etcd.
//!
//! Owns      the lock on them, the choice of the database (DD-7), and the members that they name.
//! Holds     1. etcd cannot run on a database that is open here;
//!           2. opening reads the end of the WAL, and only searches the rest. The cluster may be waiting.
//! Never     writes to them.

use crate::{
    DataDirs, Result, TakeoverError,
    agreement::{LogSummary, VoterSet},
    file_ops::{list_files, lock_file},
    layout::Layout,
    proof::{DatabasePosition, HashScope},
    revision_bound::revisions_max,
};
use bytes::Bytes;
use cairn_core::{mirror::MirrorChange, state::members::Members};
use cairn_etcd::{
    DatabaseHashes, EtcdDatabase, EtcdTables, Release, Roster, hash_database, hash_revisions,
    log::{EtcdEntry, LogError, LogReader, LogTail, sequence_of},
    v2::{self, V2Snapshot},
};
use parking_lot::Mutex;
use prost::Message;
use std::{
    fs::{self, File},
    io::{self, BufReader, ErrorKind},
    path::{Path, PathBuf},
};

/// A page has about this many bytes of changes, and as many of entries.
const PAGE_BYTES: usize = 4 << 20;

pub struct EtcdFiles {
    pub database: EtcdDatabase<File>,
    pub summary: LogSummary,
    pub has_v2_keys: bool,
    /// The entries after the database.
    entries: Vec<EtcdEntry>,
    position: DatabasePosition,
    committed_bound: DatabasePosition,
    tables: EtcdTables,
    /// Most members ask for the same scope. The lock also lets only one scan run at a time.
    last_whole_hash: Mutex<Option<(HashScope, DatabaseHashes)>>,
    _lock: Option<File>,
}

/// A part of what a copy lacks of the newest WAL.
#[derive(Clone, PartialEq, Message)]
pub struct SourcePage {
    /// Those of the source's database.
    #[prost(int64, tag = "1")]
    pub revision: i64,
    #[prost(int64, tag = "2")]
    pub compact_revision: i64,
    #[prost(message, repeated, tag = "3")]
    pub changes: Vec<MirrorChange>,
    /// The database without its history. The first page after all changes has it.
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub rest: Option<Bytes>,
    #[prost(message, repeated, tag = "5")]
    pub entries: Vec<EtcdEntry>,
    #[prost(bool, tag = "6")]
    pub is_last: bool,
}

impl EtcdFiles {
    /// Opens etcd's directory `member`. Its WAL is in `log_dirs`, of which some may not exist.
    ///
    /// # Errors
    /// If etcd runs there, or the files are corrupt.
    pub fn open(member: &Path, log_dirs: &[PathBuf]) -> Result<EtcdFiles> {
        let snap = member.join("snap");
        let lock = lock_file(&snap.join("db"))?;
        EtcdFiles::read(&snap, &snap.join("db"), log_dirs, Some(lock))
    }

    fn read(snap: &Path, database: &Path, log_dirs: &[PathBuf], lock: Option<File>) -> Result<EtcdFiles> {
        let segments = list_segments(log_dirs)?;
        if segments.is_empty() {
            let cause = io::Error::new(
                ErrorKind::NotFound,
                "it has no WAL of etcd: mount any missing volume, or give etcd's own --wal-dir. If etcd never \
                 joined, empty the data directory",
            );
            return Err(TakeoverError::io(&log_dirs[0])(cause));
        }
        let (mut database, mut reader) = read_after(database, &segments)?;
        // etcd may have stopped after it received a database from its leader, and before it renamed that file.
        let received = snap.join(format!("{:016x}.snap.db", reader.snapshot_index()));
        if reader.snapshot_index() > database.consistent_index()? && received.is_file() {
            (database, reader) = read_after(&received, &segments)?;
        }
        let last = reader.last_entry();
        let tail = reader.finish().map_err(|error| TakeoverError::damaged(&log_dirs[0], error))?;
        let committed = database.consistent_index()?.max(tail.hard_state.commit);
        let found = members_at(snap, &segments, &database, &tail)?;
        let summary = LogSummary {
            member_id: tail.owner.member_id,
            cluster_id: tail.owner.cluster_id,
            last_index: last.index.0,
            last_term: last.term.0,
            committed,
            current_term: tail.hard_state.term.max(last.term.0),
            voter_sets: found.voter_sets,
            members: found.members.iter().cloned().collect(),
            removed_ids: found.members.removed().collect(),
        };
        let first_of_last_term = tail.entries.iter().find(|entry| entry.term == last.term.0);
        let position = DatabasePosition {
            revision: database.revision()?,
            compact_revision: database.compact_revision(),
            index: database.consistent_index()?,
            commit: tail.hard_state.commit,
            term: tail.hard_state.term,
            last_term: last.term.0,
            last_term_index: first_of_last_term.map_or(last.index.0, |entry| entry.index),
        };
        let auth = database.users()?;
        let committed_entries =
            &tail.entries[..tail.entries.partition_point(|entry| entry.index <= committed)];
        let revisions = revisions_max(committed_entries, if auth.enabled { auth.revision } else { 0 });
        let index = committed_entries.last().map_or(position.index, |entry| entry.index);
        Ok(EtcdFiles {
            committed_bound: DatabasePosition { revision: position.revision + revisions, index, ..position },
            position,
            tables: EtcdTables::read(&database)?,
            last_whole_hash: Mutex::default(),
            database,
            summary,
            has_v2_keys: found.has_v2_keys,
            entries: tail.entries,
            _lock: lock,
        })
    }

    /// Returns what follows for a copy that has `revision`, and `entry_count` of the entries after the database.
    ///
    /// # Errors
    /// If the database is corrupt.
    pub fn page(&self, revision: i64, entry_count: usize) -> Result<SourcePage> {
        let mut page = SourcePage {
            revision: self.database.revision()?,
            compact_revision: self.database.compact_revision(),
            ..SourcePage::default()
        };
        if !(page.compact_revision..=page.revision).contains(&revision) {
            return Ok(page);
        }
        page.changes = self.database.changes_after(revision, PAGE_BYTES)?;
        if page.changes.last().is_some_and(|last| last.kv.mod_revision < page.revision) {
            return Ok(page);
        }
        if entry_count == 0 {
            let rest = self.database.without_history();
            page.rest =
                Some(rest.map_err(|error| TakeoverError::damaged(Path::new("snap/db"), error))?.into());
        }
        let mut bytes = 0;
        for entry in self.entries.iter().skip(entry_count) {
            if bytes >= PAGE_BYTES {
                return Ok(page);
            }
            bytes += entry.encoded_len();
            page.entries.push(entry.clone());
        }
        page.is_last = true;
        Ok(page)
    }
}

impl DataDirs {
    /// Reads the WAL of a running etcd. A snapshot stands in for its database, which keeps changing.
    ///
    /// # Errors
    /// If the files are corrupt. A write of etcd during the reading can look like that.
    pub fn open_with_snapshot(&self, snapshot: &Path) -> Result<EtcdFiles> {
        let member = self.original_member();
        EtcdFiles::read(&member.join("snap"), snapshot, &Layout::of(self).etcd_log_dirs(&member), None)
    }
}

impl EtcdFiles {
    pub fn position(&self) -> DatabasePosition {
        self.position
    }

    /// Returns the last committed index, with the highest revision that a replay can have there.
    pub fn committed_bound(&self) -> DatabasePosition {
        self.committed_bound
    }

    /// Returns the highest revision that a replay of the whole WAL can have.
    pub fn revision_max(&self) -> i64 {
        self.position.revision + revisions_max(&self.entries, 0)
    }

    pub fn tables(&self) -> EtcdTables {
        self.tables
    }

    /// Returns whether only a trial shows that the WAL can be replayed.
    pub fn needs_trial_replay(&self, release: Option<Release>) -> bool {
        self.tables.needs_trial_replay(&self.entries, release)
    }

    /// Returns `None` unless the database covers the scope.
    ///
    /// # Errors
    /// If the database is corrupt.
    pub fn hash(&self, scope: HashScope) -> Result<Option<DatabaseHashes>> {
        if !self.position.covers(scope) {
            return Ok(None);
        }
        if !scope.is_whole {
            let hash = hash_revisions(&self.database, scope.floor, scope.revision)?;
            return Ok(Some(DatabaseHashes { of_etcd: hash, of_store: hash }));
        }
        let mut last = self.last_whole_hash.lock();
        if last.is_none_or(|(last_scope, _)| last_scope != scope) {
            *last = Some((scope, hash_database(&self.database, scope.revision, scope.floor)?));
        }
        Ok(last.map(|(_, hashes)| hashes))
    }
}

/// Lists the segments of a WAL in order.
///
/// # Errors
/// If one is missing between two others.
pub fn list_segments(log_dirs: &[PathBuf]) -> Result<Vec<PathBuf>> {
    let mut segments = Vec::new();
    for dir in log_dirs {
        let numbered = |path: PathBuf| Some((sequence_of(path.file_name()?.to_str()?)?, path));
        segments.extend(list_files(dir)?.into_iter().filter_map(numbered));
    }
    segments.sort();
    match segments.windows(2).find(|pair| pair[1].0 - pair[0].0 != 1) {
        Some(pair) => Err(TakeoverError::damaged(&pair[0].1, "the segment after it is missing")),
        None => Ok(segments.into_iter().map(|(_, path)| path).collect()),
    }
}

/// Returns the last segments that together have the entry `index` and all later ones. The name of a segment has the
/// index that followed when it was begun.
fn segments_from(segments: &[PathBuf], index: u64) -> &[PathBuf] {
    let first_index =
        |path: &PathBuf| u64::from_str_radix(path.file_stem()?.to_str()?.split_once('-')?.1, 16).ok();
    let start = segments.iter().rposition(|path| first_index(path).is_some_and(|first| first <= index));
    &segments[start.unwrap_or(0)..]
}

/// Opens a database, and reads the entries of the WAL after it.
fn read_after(path: &Path, segments: &[PathBuf]) -> Result<(EtcdDatabase<File>, LogReader)> {
    let file = File::open(path).map_err(TakeoverError::io(path))?;
    let database = EtcdDatabase::open(file).map_err(|error| TakeoverError::damaged(path, error))?;
    let index = database.consistent_index()?;
    let mut reader = LogReader::after(index);
    for path in segments_from(segments, index) {
        let file = File::open(path).map_err(TakeoverError::io(path))?;
        let is_last = segments.last() == Some(path);
        reader.segment(BufReader::new(file), is_last).map_err(|error| match error {
            LogError::Io(error) => TakeoverError::io(path)(error),
            error => TakeoverError::damaged(path, error),
        })?;
    }
    Ok((database, reader))
}

/// The members of a cluster, as the files of one of them show them.
#[derive(Default)]
pub struct FoundMembers {
    /// After the last entry.
    pub members: Members,
    /// The voters at the commit index, and after each later change.
    pub voter_sets: Vec<VoterSet>,
    pub has_v2_keys: bool,
}

/// Finds the members where the etcd that wrote the files looks for them.
///
/// # Errors
/// If the files are corrupt.
pub fn members_at(
    snap: &Path,
    segments: &[PathBuf],
    database: &EtcdDatabase<File>,
    tail: &LogTail,
) -> Result<FoundMembers> {
    let applied = database.consistent_index()?;
    let committed = applied.max(tail.hard_state.commit);
    let replayed = replay_members(snap, segments, database, tail)?;
    let (mut roster, index, has_v2_keys) = match Roster::from_database(database)? {
        Some(listed) => (listed.checked_against(&replayed.roster), applied, false),
        None => (replayed.roster, replayed.index, replayed.has_v2_keys),
    };
    let mut found = FoundMembers { has_v2_keys, ..FoundMembers::default() };
    let voter_sets = |roster: &Roster| roster.possible_voters().into_iter().map(|ids| VoterSet { ids });
    for entry in tail.entries.iter().filter(|entry| entry.index > index) {
        if entry.kind != 0 && entry.index > committed {
            found.voter_sets.extend(voter_sets(&roster));
        }
        found.has_v2_keys |= v2::writes_v2_key(entry);
        roster.apply(entry).map_err(|error| TakeoverError::damaged(snap, error))?;
    }
    found.voter_sets.extend(voter_sets(&roster));
    found.members = roster.members;
    Ok(found)
}

struct ReplayedMembers {
    roster: Roster,
    /// The last entry that the roster contains.
    index: u64,
    has_v2_keys: bool,
}

/// Reads the members from the newest snapshot, and from the WAL up to the database's index.
fn replay_members(
    snap: &Path,
    segments: &[PathBuf],
    database: &EtcdDatabase<File>,
    tail: &LogTail,
) -> Result<ReplayedMembers> {
    let applied = database.consistent_index()?;
    let snapshot = newest_snapshot(snap, applied.max(tail.hard_state.commit))?;
    let mut entries = Vec::new();
    for path in segments_from(segments, snapshot.index) {
        let searched = File::open(path).and_then(|file| v2::search_segment(file, &mut entries));
        searched.map_err(TakeoverError::io(path))?;
    }
    entries.retain(|entry| snapshot.index < entry.index && entry.index <= applied);
    let index = applied.max(snapshot.index);
    let has_v2_keys = snapshot.has_keys || entries.iter().any(v2::writes_v2_key);
    let mut roster = Roster::from_snapshot(database, snapshot, entries.iter().chain(&tail.entries))?;
    for entry in &entries {
        roster.apply(entry).map_err(|error| TakeoverError::damaged(snap, error))?;
    }
    Ok(ReplayedMembers { roster, index, has_v2_keys })
}

/// Returns the newest whole `.snap` file that is committed. A young cluster has none, and its WAL has all changes.
fn newest_snapshot(snap: &Path, committed: u64) -> Result<V2Snapshot> {
    let mut files = list_files(snap)?;
    files.retain(|path| path.extension().is_some_and(|extension| extension == "snap"));
    for path in files.iter().rev() {
        let bytes = fs::read(path).map_err(TakeoverError::io(path))?;
        if let Some(snapshot) = V2Snapshot::parse(bytes.into()).filter(|snapshot| snapshot.index <= committed)
        {
            return Ok(snapshot);
        }
    }
    Ok(V2Snapshot::default())
}
