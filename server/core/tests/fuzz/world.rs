// SPDX-License-Identifier: Apache-2.0
//! A state over a small store on a simulated disk. It applies entries in their log form.
//!
//! Owns      the store of one input.
//! Holds     a failure of the engine never counts as a refusal of the input.
//! Never     goes through Raft.

use bytes::Bytes;
use cairn_core::{
    EntryId,
    lessor::Lessor,
    replica::{
        CommittedEntry,
        log::{EntryKind, LogEntry},
    },
    state::{BatchOutcome, ClusterView, FatalError, State},
};
use cairn_engine::{Db, InstallId, Options, sim::SimVfs};
use cairn_mvcc::{KeyRange, RangeOp, SCHEMA, SmallTree, Store};
use std::{
    path::Path,
    sync::{Arc, Mutex},
};

const MIN_TTL_S: i64 = 2;

pub(crate) struct World {
    db: Db,
    state: State,
    /// The number of applied requests that were not refused.
    pub done: usize,
}

/// Everything that entries determine.
#[derive(PartialEq, Debug)]
pub(crate) struct Whole {
    applied: EntryId,
    cluster: ClusterView,
    revision: i64,
    pairs: Vec<Bytes>,
    small: Vec<Vec<(Bytes, Bytes)>>,
}

impl World {
    pub(crate) fn new() -> World {
        let mut options = Options::default();
        options.vfs = Arc::new(SimVfs::new());
        options.map_reserve = 1 << 20;
        let db = Db::create(Path::new("/d"), SCHEMA, InstallId(1), options).expect("a new store");
        let state = open(&db, EntryId::default());
        World { db, state, done: 0 }
    }

    /// Applies entries in one batch. Returns false if no version can apply one of them.
    pub(crate) fn apply(&mut self, entries: &[(EntryKind, Bytes)]) -> bool {
        let first = self.state.last_applied().index.0 + 1;
        let entry = |(index, (kind, data)): (u64, &(EntryKind, Bytes))| CommittedEntry {
            entry: LogEntry { index, term: 1, kind: *kind, data: data.clone() },
            carried: None,
        };
        let entries = (first..).zip(entries).map(entry).collect();
        let mut outcome: BatchOutcome<()> = BatchOutcome::default();
        match self.state.apply(5_000, entries, &mut outcome, |_, good| self.done += usize::from(good)) {
            Ok(()) => true,
            Err(FatalError::Entry { .. } | FatalError::NewerCluster { .. }) => false,
            Err(other) => panic!("the engine failed: {other}"),
        }
    }

    pub(crate) fn whole(&self) -> Whole {
        let reader = self.state.reader();
        let all = reader.range(&RangeOp::new(KeyRange::all())).expect("it is read");
        let trees = [SmallTree::Lease, SmallTree::Alarm, SmallTree::Member, SmallTree::Auth, SmallTree::Meta];
        Whole {
            applied: self.state.last_applied(),
            cluster: self.state.cluster().clone(),
            revision: all.revision,
            pairs: all.kvs,
            small: trees.map(|tree| reader.small_scan(tree).expect("it is read")).into(),
        }
    }

    /// Returns the revision and the pairs.
    pub(crate) fn pairs(&self) -> (i64, Vec<Bytes>) {
        let all = self.state.reader().range(&RangeOp::new(KeyRange::all())).expect("it is read");
        (all.revision, all.kvs)
    }

    pub(crate) fn into_db(self) -> Db {
        self.db
    }

    /// Returns the same world as another run of the member finds it.
    pub(crate) fn reopened(self) -> World {
        let applied = self.state.last_applied();
        drop(self.state);
        let state = open(&self.db, applied);
        World { db: self.db, state, done: self.done }
    }
}

fn open(db: &Db, applied: EntryId) -> State {
    let store = Store::open(db.clone()).expect("it opens");
    let lessor = Arc::new(Mutex::new(Lessor::new(MIN_TTL_S, true)));
    State::open(store, lessor, applied).expect("what entries left can be read again")
}
