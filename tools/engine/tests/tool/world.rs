// SPDX-License-Identifier: Apache-2.0
//! Makes a member's files as a member does, and runs the binary on them.
//!
//! Owns      a temporary directory with a store in `store/member` and its WAL.
//! Holds     1. the same calls make the same store, because ids and salts are fixed;
//!           2. each entry of the WAL is the request that the store has applied.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{self, Output};
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::Command;
use cairn_core::replica::conf::{ChangeKind, ConfChange};
use cairn_engine::inspect;
use cairn_engine::io::{StdVfs, Vfs};
use cairn_engine::wal::{Entry, HardState, LogBase, Record, Wal, WalOptions};
use cairn_engine::{Db, InstallId, Options, TreeDef};
use cairn_mvcc::{DeleteOp, KeyRange, PurgeBudget, PurgeProgress, PutOp, RangeEnd, SCHEMA, SmallTree, Store};
use cairn_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest};
use cairn_proto::membershippb::{Member, RaftAttributes};
use prost::Message;
use serde_json::Value;
use tempfile::TempDir;

pub(crate) const INSTALL: InstallId = InstallId(0x1257);
pub(crate) const MEMBER_ID: u64 = 0x8e9e_05c5_2164_694d;

/// What a command that needs a stopped member says about a running one.
pub(crate) const REFUSED_BESIDE_A_MEMBER: &str = "engine: a member runs on store/member: stop it first\n\
    engine: nothing was made: remove the cause, and run the same command again\n";

/// Kinds of WAL entries.
const REQUEST: u8 = 0;
const MEMBERS: u8 = 2;

/// A batch of the WAL has at most this many entries.
const SYNC_EVERY: u64 = 25;

pub(crate) struct World {
    pub temp: TempDir,
    pub db: Db,
    store: Store,
    pub wal: Wal,
    applied: u64,
}

pub(crate) fn vfs() -> Arc<dyn Vfs> {
    Arc::new(StdVfs)
}

impl World {
    pub(crate) fn new() -> World {
        World::with(Options::default(), tempfile::tempdir().expect("a temporary directory"))
    }

    /// Makes the files in memory if the machine has /dev/shm. A sync costs nothing there, so the writer is fast.
    pub(crate) fn in_memory(options: Options) -> World {
        let memory = Path::new("/dev/shm");
        let temp = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() };
        World::with(options, temp.expect("a temporary directory"))
    }

    fn with(options: Options, temp: TempDir) -> World {
        let member = temp.path().join("store/member");
        let mut wal_options = WalOptions::new(vfs(), MEMBER_ID, 7);
        wal_options.first_segment_bytes = 64 << 10;
        wal_options.segment_bytes = 128 << 10;
        let base = LogBase { index: 0, term: 0, install: INSTALL };
        let wal = Wal::create(&member.join("wal"), wal_options, base).expect("a new log");
        let db = Db::create(&member, SCHEMA, INSTALL, options).expect("a new store");
        let store = Store::open(db.clone()).expect("opens");
        World { temp, db, store, wal, applied: 0 }
    }

    /// Puts one key, as one WAL entry.
    pub(crate) fn put(&mut self, key: &str, value: &[u8], lease: i64) {
        let request = PutRequest {
            key: key.to_owned().into(),
            value: value.to_vec().into(),
            lease,
            ..Default::default()
        };
        let index = self.log(&Command::Put(request));
        let mut batch = self.store.batch().expect("begins");
        let (key, value) = (Bytes::copy_from_slice(key.as_bytes()), Bytes::copy_from_slice(value));
        let op = PutOp { key, value: Some(value), lease: Some(lease), prev_kv: false };
        batch.put(&op, &|_| true).expect("puts");
        batch.commit(index, 1).expect("commits");
    }

    pub(crate) fn delete(&mut self, key: &str) {
        let index = self.log(&Command::DeleteRange(DeleteRangeRequest {
            key: key.to_owned().into(),
            ..Default::default()
        }));
        let mut batch = self.store.batch().expect("begins");
        let keys = KeyRange { key: Bytes::copy_from_slice(key.as_bytes()), end: RangeEnd::Single };
        let deleted = batch.delete_range(&DeleteOp { keys, prev_kv: false }).expect("deletes").deleted;
        assert_eq!(deleted, 1, "{key}");
        batch.commit(index, 1).expect("commits");
    }

    /// Adds a voter to the cluster.
    pub(crate) fn member(&mut self, id: u64) {
        let raft_attributes =
            RaftAttributes { peer_urls: vec![format!("http://old:{id}")], is_learner: false };
        let member = Member { id, raft_attributes: Some(raft_attributes), member_attributes: None };
        let record = member.encode_to_vec();
        let change = ConfChange {
            request_id: 0,
            kind: ChangeKind::AddVoter,
            member_id: id,
            cluster_id: 0,
            member: Some(member),
            learners_max: 0,
        };
        let index = self.log_entry(MEMBERS, change.encode());
        let mut batch = self.store.batch().expect("begins");
        batch.small_put(SmallTree::Member, &id.to_be_bytes(), record.into()).expect("puts");
        batch.commit(index, 1).expect("commits");
    }

    pub(crate) fn compact(&mut self, revision: i64) {
        let index = self.log(&Command::Compact(CompactionRequest { revision, physical: false }));
        let mut batch = self.store.batch().expect("begins");
        batch.compact(revision).expect("compacts");
        batch.commit(index, 1).expect("commits");
    }

    /// Purges everything that the compaction made unreadable; the next checkpoint frees its pages.
    pub(crate) fn purge(&mut self) {
        let budget = PurgeBudget { entries: 1000, break_holds: false };
        while let PurgeProgress::More | PurgeProgress::Done(_) =
            self.store.purge_step(budget).expect("purges")
        {}
    }

    fn log(&mut self, command: &Command) -> u64 {
        self.log_entry(REQUEST, command.encode(0))
    }

    fn log_entry(&mut self, kind: u8, data: Bytes) -> u64 {
        self.applied += 1;
        let entry = Entry { index: self.applied, term: 1, kind, data };
        let state = HardState { term: 1, vote: MEMBER_ID, commit: self.applied };
        self.wal.append(vec![Record::Entry(entry), Record::HardState(state)]).expect("appends");
        if self.applied.is_multiple_of(SYNC_EVERY) {
            self.wal.sync().expect("syncs");
        }
        self.applied
    }

    pub(crate) fn checkpoint(&self) {
        let durable = self.wal.sync().expect("syncs").last_index;
        self.db.log_durable(durable);
        self.db.checkpoint().expect("makes a checkpoint");
    }

    /// Makes a small store with a bit of everything. Two entries of its WAL are not in its newest checkpoint.
    pub(crate) fn sample() -> World {
        let mut world = World::new();
        for n in 0..1000 {
            let key = format!("registry/{}/item-{n:03}", ["pods", "leases", "nodes"][n % 3]);
            world.put(&key, format!("value of {n}, {}", "x".repeat(n % 97)).as_bytes(), 0);
            if n % 250 == 249 {
                world.checkpoint();
            }
        }
        for n in 0..40 {
            world.put("counter", n.to_string().as_bytes(), 0);
        }
        world.put("large", &vec![b'z'; 40_000], 0);
        world.put("leased", b"for a while", 0x2a);
        world.put("bin\u{1}ary\\", b"\xff\x00\xfe", 0);
        world.put("gr\u{fc}n", "gr\u{fc}n".as_bytes(), 0);
        world.delete("registry/pods/item-000");
        world.checkpoint();
        world.compact(200);
        world.checkpoint();
        world.db.confirm().expect("syncs");
        world.put("late", b"in the log alone", 0);
        world.delete("late");
        world.wal.sync().expect("syncs");
        world.wal.seal().expect("seals");
        world
    }

    /// Ends the writer, and keeps the files.
    pub(crate) fn stop(self) -> TempDir {
        let World { temp, wal, .. } = self;
        wal.sync().expect("syncs");
        temp
    }
}

/// The result of a run of the binary.
pub(crate) struct Ran {
    /// The arguments.
    pub asked: String,
    pub code: i32,
    pub out: String,
    pub err: String,
}

/// Runs `engine` in `dir`.
pub(crate) fn engine(dir: &Path, args: &[&str]) -> Ran {
    let output: Output = process::Command::new(env!("CARGO_BIN_EXE_engine"))
        .args(args)
        .current_dir(dir)
        .output()
        .expect("it runs");
    Ran {
        asked: args.join(" "),
        code: output.status.code().expect("it ends by itself"),
        out: String::from_utf8(output.stdout).expect("the output is text"),
        err: String::from_utf8(output.stderr).expect("the errors are text"),
    }
}

impl Ran {
    /// Checks the exit code, and returns the output.
    pub(crate) fn with(self, code: i32) -> String {
        assert_eq!(self.code, code, "engine {}\nstdout:\n{}\nstderr:\n{}", self.asked, self.out, self.err);
        self.out
    }
}

/// Parses the lines that `--json` printed. Checks that `JSON.md` describes every field.
pub(crate) fn json(out: &str) -> Vec<Value> {
    let values: Vec<Value> = out.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    values.iter().for_each(described);
    values
}

fn described(value: &Value) {
    const FIELDS: &str = include_str!("../../JSON.md");
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                let name = name.strip_suffix("_base64").unwrap_or(name);
                assert!(FIELDS.contains(&format!("`{name}`")), "JSON.md does not describe {name}");
                described(value);
            }
        }
        Value::Array(values) => values.iter().for_each(described),
        _ => {}
    }
}

/// Masks the digits in some lines of the output, because they depend on where pages lie.
pub(crate) fn masked(out: &str, heads: &[&str]) -> String {
    let mask = |line: &str| {
        let mut masked = String::new();
        let mut digits = false;
        for c in line.chars() {
            let digit = c.is_ascii_digit() || (digits && matches!(c, ',' | '.'));
            if !digit {
                masked.push(c);
            } else if !digits {
                masked.push('#');
            }
            digits = digit;
        }
        masked
    };
    let line = |line: &str| match heads.iter().any(|head| line.starts_with(head)) {
        true => mask(line),
        false => line.to_owned(),
    };
    out.lines().map(line).collect::<Vec<_>>().join("\n") + "\n"
}

/// For each file: its length, its time of change in seconds and nanoseconds, and the checksum of its content.
pub(crate) type State = BTreeMap<PathBuf, (u64, i64, i64, u32)>;

/// Returns the state of all files below `dir`.
pub(crate) fn state_of(dir: &Path) -> State {
    let mut state = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        let metadata = fs::symlink_metadata(&path).expect("is there");
        if metadata.is_dir() {
            state.extend(state_of(&path));
        }
        let crc = if metadata.is_file() { crc32fast::hash(&fs::read(&path).expect("reads")) } else { 0 };
        state.insert(path, (metadata.len(), metadata.ctime(), metadata.ctime_nsec(), crc));
    }
    state
}

/// Returns the first page of each leaf of a tree, in order of key.
pub(crate) fn leaves(dir: &Path, tree: &TreeDef) -> Vec<u64> {
    let store = inspect::Store::open(&vfs(), &dir.join("store/member"), SCHEMA).expect("opens");
    let mut pages = Vec::new();
    let mut findings = inspect::Findings::default();
    store
        .check_tree(tree, &mut findings, &mut |extent| {
            if extent.level == 0 && extent.entries > 0 {
                pages.push(extent.page.get());
            }
            Ok(())
        })
        .expect("walks");
    pages
}

/// Flips one bit of a file.
pub(crate) fn flip(path: &Path, at: u64) {
    let mut bytes = fs::read(path).expect("reads");
    bytes[at as usize] ^= 0x20;
    fs::write(path, bytes).expect("writes");
}
