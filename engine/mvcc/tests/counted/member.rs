// SPDX-License-Identifier: Apache-2.0
//! A store with its log, like in a member: a group of puts is one batch of the log and one of the store.
//!
//! Owns      the order of those calls, and the times of checkpoints.
//! Holds     all keys have the same size, and so do all values.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use cairn_engine::io::{Budget, Progress, Vfs};
use cairn_engine::wal::{Entry, LogBase, Record, Wal, WalOptions};
use cairn_engine::{Db, InstallId, LogSize, Options};
use cairn_mvcc::{KeyRange, PurgeBudget, PurgeProgress, PutOp, RangeEnd, RangeOp, SCHEMA, Store};

pub(crate) const KEY_BYTES: usize = 32;
pub(crate) const VALUE_BYTES: usize = 512;
/// The number of puts that share a sync.
pub(crate) const GROUP: u64 = 100;
/// The bytes of a put's log entry besides the key and value.
const ENVELOPE_BYTES: usize = 24;

const INSTALL: InstallId = InstallId(5);

pub(crate) struct Member {
    pub db: Db,
    pub store: Store,
    wal: Wal,
    applied: u64,
    now_ms: u64,
    log_size: LogSize,
}

pub(crate) fn key(n: u64) -> Bytes {
    let mut key = format!("/registry/{n:0width$x}", width = KEY_BYTES - 10).into_bytes();
    key.truncate(KEY_BYTES);
    key.into()
}

/// Returns the `n`th of a fixed series of numbers that look random.
pub(crate) fn scatter(n: u64) -> u64 {
    cairn_engine::random::mix(n)
}

pub(crate) fn options(vfs: &Arc<dyn Vfs>) -> Options {
    let mut options = Options::default();
    // valgrind provides only this many addresses.
    options.map_reserve = 1 << 32;
    options.vfs = Arc::clone(vfs);
    options.overlay_bytes = 4 << 20;
    options
}

impl Member {
    pub(crate) fn new(vfs: &Arc<dyn Vfs>, dir: &Path) -> Member {
        let mut log = WalOptions::new(Arc::clone(vfs), 1, 7);
        (log.first_segment_bytes, log.segment_bytes) = (1 << 20, 1 << 20);
        Member::with(dir, options(vfs), log)
    }

    pub(crate) fn with(dir: &Path, options: Options, log: WalOptions) -> Member {
        let base = LogBase { index: 0, term: 0, install: INSTALL };
        let wal = Wal::create(&dir.join("wal"), log, base).expect("a new log");
        let db = Db::create(dir, SCHEMA, INSTALL, options).expect("a new store");
        let store = Store::open(db.clone()).expect("opens");
        Member { db, store, wal, applied: 0, now_ms: 0, log_size: LogSize::default() }
    }

    /// Puts these keys as one group: first makes them durable in the log, then applies them.
    pub(crate) fn put(&mut self, keys: impl Iterator<Item = u64>) {
        let puts: Vec<PutOp> = keys
            .map(|n| {
                let value = Bytes::from(vec![n as u8; VALUE_BYTES]);
                PutOp { key: key(n), value: Some(value), lease: Some(0), prev_kv: false }
            })
            .collect();
        let mut records = Vec::new();
        for put in &puts {
            self.applied += 1;
            let bytes = put.key.len() + put.value.as_ref().map_or(0, Bytes::len) + ENVELOPE_BYTES;
            let data = Bytes::from(vec![1; bytes]);
            records.push(Record::Entry(Entry { index: self.applied, term: 1, kind: 0, data }));
        }
        self.wal.append(records).expect("appends");
        self.wal.sync().expect("syncs");
        self.db.log_durable(self.applied);
        self.apply(&puts);
    }

    /// Applies puts that are already in the log.
    pub(crate) fn apply(&mut self, puts: &[PutOp]) {
        let mut batch = self.store.batch().expect("begins");
        for put in puts {
            batch.put(put, &|_| true).expect("applies");
        }
        batch.commit(self.applied, 1).expect("commits");
    }

    /// Makes a checkpoint if one is due, and then removes old files of the log.
    pub(crate) fn upkeep(&mut self) {
        if self.db.checkpoint_due(self.now_ms).is_some() {
            self.checkpoint();
        }
    }

    /// Lets `ms` pass, and then looks after the files as the daemon's checkpointer does.
    pub(crate) fn tend(&mut self, ms: u64) {
        self.now_ms += ms;
        while self.wal.prepare_spare(Budget::UNBOUNDED).expect("prepares") == Progress::More {}
        let for_log = self.log_size.adjust(&self.db, &self.wal, self.now_ms).expect("looks");
        if for_log || self.db.tidy_due() || self.db.checkpoint_due(self.now_ms).is_some() {
            self.db.checkpoint().expect("makes a checkpoint");
            self.db.confirm().expect("syncs");
            self.wal.release(self.db.log_floor()).expect("lets segments go");
        }
    }

    pub(crate) fn checkpoint(&self) {
        self.db.checkpoint().expect("makes a checkpoint");
        self.wal.release(self.db.log_floor()).expect("lets segments go");
        while self.wal.prepare_spare(Budget::UNBOUNDED).expect("prepares") == Progress::More {}
    }

    /// Compacts at the current revision, and purges everything that this makes unreadable.
    pub(crate) fn compact(&mut self) {
        self.compact_beside(|_| {});
    }

    /// As [`Member::compact`], and calls `write` before each checkpoint.
    pub(crate) fn compact_beside(&mut self, mut write: impl FnMut(&mut Member)) {
        let mut batch = self.store.batch().expect("begins");
        batch.compact(batch.revision()).expect("is new");
        batch.commit(self.applied, 1).expect("commits");
        let budget = PurgeBudget { entries: 1000, break_holds: false };
        loop {
            match self.store.purge_step(budget).expect("purges") {
                PurgeProgress::More | PurgeProgress::Done(_) => {}
                PurgeProgress::Held(revision) => panic!("nobody reads at {revision}"),
                PurgeProgress::Idle if self.db.purges_waiting() == 0 => return,
                PurgeProgress::Idle | PurgeProgress::AwaitsCheckpoint => {
                    write(self);
                    self.checkpoint();
                }
            }
        }
    }
}

/// Returns a range op for one key.
pub(crate) fn get(n: u64) -> RangeOp {
    RangeOp::new(KeyRange { key: key(n), end: RangeEnd::Single })
}
