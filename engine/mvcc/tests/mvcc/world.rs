// SPDX-License-Identifier: Apache-2.0
//! A store on a simulated disk, with its surroundings: granted leases, a log index, checkpoints.
//!
//! Owns      the disk, the store, and options that make many nodes from few entries.
//! Holds     each request is a batch of its own, and its number is its index in the log. After a power loss, logged
//!           requests are applied again, as with a real log.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use cairn_engine::io::Vfs;
use cairn_engine::sim::SimVfs;
use cairn_engine::{Db, InstallId, Options, inspect};
use cairn_mvcc::{
    Batch, InspectedStore, OpDone, OpError, PurgeBudget, PurgeProgress, Reader, RevisionEvents, SCHEMA, Store,
};

const DIR: &str = "/member";

/// A request that can be applied again.
pub(crate) type Request = Arc<dyn Fn(&mut Batch<'_>, &dyn Fn(i64) -> bool) -> Result<OpDone, OpError>>;

pub(crate) struct World {
    disk: SimVfs,
    /// The logged requests, with the leases at their time. The position is the log index minus one.
    log: Vec<(Request, BTreeSet<i64>)>,
    db: Option<Db>,
    store: Option<Store>,
    pub leases: BTreeSet<i64>,
    applied: u64,
}

/// Returns options with which a few hundred keys split and merge nodes.
pub(crate) fn tiny(disk: &SimVfs) -> Options {
    let mut options = Options::default();
    options.vfs = Arc::new(disk.clone());
    options.map_reserve = 1 << 20;
    options.node_bytes_max = 900;
    // A purge of more than a few nodes needs several checkpoints.
    options.purge_bytes = 1 << 13;
    options
}

impl World {
    pub(crate) fn new() -> World {
        let disk = SimVfs::new();
        let db = Db::create(Path::new(DIR), SCHEMA, InstallId(7), tiny(&disk)).expect("a new store");
        let store = Store::open(db.clone()).expect("opens");
        World { disk, log: Vec::new(), db: Some(db), store: Some(store), leases: BTreeSet::new(), applied: 0 }
    }

    pub(crate) fn store(&self) -> &Store {
        self.store.as_ref().expect("open between steps")
    }

    pub(crate) fn db(&self) -> &Db {
        self.db.as_ref().expect("open between steps")
    }

    /// Returns the state in the newest checkpoint, as a process sees it that only reads the disk.
    pub(crate) fn stored(&self) -> InspectedStore {
        self.stored_with_cache(1 << 20)
    }

    pub(crate) fn stored_with_cache(&self, bytes_max: usize) -> InspectedStore {
        let vfs: Arc<dyn Vfs> = Arc::new(self.disk.clone());
        let looked = inspect::Store::open(&vfs, Path::new(DIR), SCHEMA).expect("opens beside the writer");
        looked.cache_lookups(bytes_max);
        InspectedStore::new(looked.view()).expect("reads")
    }

    pub(crate) fn reader(&self) -> Reader {
        self.store().reader()
    }

    /// Applies one batch. It is committed even if a request in it is refused.
    pub(crate) fn apply<T>(
        &mut self,
        requests: impl FnOnce(&mut Batch<'_>, &dyn Fn(i64) -> bool) -> Result<T, OpError>,
    ) -> (Result<T, OpError>, Vec<Arc<RevisionEvents>>) {
        let leases = &self.leases;
        let mut batch = self.store.as_mut().expect("open between steps").batch().expect("begins");
        let done = requests(&mut batch, &|lease| leases.contains(&lease));
        self.applied += 1;
        let events = batch.commit(self.applied, 1).expect("commits");
        (done, events)
    }

    /// Applies a request and logs it, so that it survives [`lose_power`](World::lose_power).
    pub(crate) fn log(&mut self, request: &Request) -> (Result<OpDone, OpError>, Vec<Arc<RevisionEvents>>) {
        self.log.push((Arc::clone(request), self.leases.clone()));
        self.apply(|batch, leases| request(batch, leases))
    }

    /// Loses everything that the disk had not synced, opens the rest, and applies the log after it. All earlier
    /// requests must have come through [`log`](World::log). Returns how many were applied again.
    pub(crate) fn lose_power(&mut self) -> usize {
        assert_eq!(self.log.len() as u64, self.applied, "every request was logged");
        self.store = None;
        self.db = None;
        self.disk = self.disk.after_power_loss();
        let (db, recovered) = Db::open(Path::new(DIR), SCHEMA, tiny(&self.disk)).expect("opens");
        self.store = Some(Store::open(db.clone()).expect("opens"));
        self.db = Some(db);
        self.applied = recovered.meta.applied_index;
        let again = self.log.split_off(self.applied as usize);
        let now = std::mem::take(&mut self.leases);
        for (request, leases) in &again {
            self.leases.clone_from(leases);
            // The answers and events were already compared the first time.
            let (_answer, _events) = self.log(request);
        }
        self.leases = now;
        again.len()
    }

    pub(crate) fn checkpoint(&self) {
        self.db().checkpoint().expect("makes a checkpoint");
    }

    /// Runs one step of the purge.
    pub(crate) fn purge_step(&mut self, entries: usize, break_holds: bool) -> PurgeProgress {
        let store = self.store.as_mut().expect("open between steps");
        store.purge_step(PurgeBudget { entries, break_holds }).expect("purges")
    }

    /// Purges everything possible, with the necessary checkpoints.
    pub(crate) fn purge(&mut self) -> PurgeProgress {
        let mut last = PurgeProgress::Idle;
        loop {
            match self.purge_step(100, false) {
                PurgeProgress::More => {}
                held @ PurgeProgress::Held(_) => return held,
                done @ PurgeProgress::Done(_) => last = done,
                PurgeProgress::AwaitsCheckpoint => self.checkpoint(),
                PurgeProgress::Idle if self.db().purges_waiting() > 0 => self.checkpoint(),
                PurgeProgress::Idle => return last,
            }
        }
    }

    /// Ends the process cleanly, with everything in the tree file, and starts another.
    pub(crate) fn reopen(&mut self) {
        self.checkpoint();
        self.db().confirm().expect("syncs");
        self.store = None;
        self.db = None;
        let (db, _) = Db::open(Path::new(DIR), SCHEMA, tiny(&self.disk)).expect("opens");
        self.store = Some(Store::open(db.clone()).expect("opens"));
        self.db = Some(db);
    }
}
