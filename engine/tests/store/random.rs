// SPDX-License-Identifier: Apache-2.0
//! Random histories: runs every operation of a store in any order, and compares the store with the model after each.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use cairn_engine::io::{Budget, Progress, StdVfs, Vfs};
use cairn_engine::sim::{SimVfs, SplitMix};
use cairn_engine::{CommitSeq, Db, Options, PageSourceKind, PurgeRequest, ShrinkStep, ShrinkUrgency, View};

use crate::store::model::{Commit, INSTALL, LOG, MAP, Model, SCHEMA, WIDE, key, read, runs, seeds, tiny};

/// A reader that stays, and the content that it saw at first.
struct Kept {
    view: View,
    generation: u64,
    log: BTreeMap<Vec<u8>, Vec<u8>>,
}

/// Where the files of a run are.
enum Disk {
    Sim(SimVfs),
    Real(tempfile::TempDir, PageSourceKind),
}

impl Disk {
    fn vfs(&self) -> Arc<dyn Vfs> {
        match self {
            Disk::Sim(disk) => Arc::new(disk.clone()),
            Disk::Real(..) => Arc::new(StdVfs),
        }
    }

    fn dir(&self) -> PathBuf {
        match self {
            Disk::Sim(_) => PathBuf::from("/member"),
            Disk::Real(dir, _) => dir.path().join("member"),
        }
    }

    fn options(&self) -> Options {
        let mut options = tiny(self.vfs());
        if let Disk::Real(_, source) = self {
            options.page_source = *source;
        }
        options
    }
}

struct Run {
    seed: u64,
    rng: SplitMix,
    disk: Disk,
    db: Option<Db>,
    model: Model,
    /// The model at each freeze: a kept reader sees ordered trees as they were when its overlay was frozen.
    frozen: BTreeMap<u64, Model>,
    generation: u64,
    kept: Vec<Kept>,
    now_ms: u64,
    done: BTreeMap<&'static str, u64>,
}

impl Run {
    fn new(seed: u64) -> Run {
        let real = |source| Disk::Real(tempfile::tempdir().expect("a temporary directory"), source);
        let disk = match seed % 4 {
            0 => real(PageSourceKind::Map),
            2 => real(PageSourceKind::Pread),
            _ => Disk::Sim(SimVfs::new()),
        };
        let db = Db::create(&disk.dir(), SCHEMA, INSTALL, disk.options()).expect("a new store");
        Run {
            seed,
            rng: SplitMix::new(seed),
            disk,
            db: Some(db),
            model: Model::default(),
            frozen: BTreeMap::new(),
            generation: 0,
            kept: Vec::new(),
            now_ms: 0,
            done: BTreeMap::new(),
        }
    }

    fn db(&self) -> &Db {
        self.db.as_ref().expect("open between steps")
    }

    fn step(&mut self) -> &'static str {
        self.now_ms += 1000;
        let what = match self.rng.below(100) {
            0..45 => self.commit(),
            45..48 => self.roll_back(),
            48..56 => self.freeze(),
            56..72 => self.checkpoint_step(),
            72..78 => self.whole_checkpoint(),
            78..81 => self.purge(),
            81..85 => self.keep_reader(),
            85..89 => self.drop_reader(),
            89..91 => self.confirm(),
            91..92 => self.cut(),
            92..94 => self.shrink(),
            94..95 => self.tidy(),
            95..96 => self.punch(),
            96..98 => self.reopen(),
            98..99 => self.kill(),
            _ => self.power_loss(),
        };
        *self.done.entry(what).or_default() += 1;
        what
    }

    fn commit(&mut self) -> &'static str {
        let commit = Commit::new(self.seed, self.model.applied + 1, true);
        commit.run(self.db(), true).expect("commits");
        self.model.apply(&commit);
        "commit"
    }

    fn roll_back(&mut self) -> &'static str {
        Commit::new(self.seed, self.model.applied + 1, true).run(self.db(), false).expect("rolls back");
        "roll back"
    }

    fn freeze(&mut self) -> &'static str {
        if self.db().freeze().expect("freezes") {
            self.frozen.insert(self.generation, self.model.clone());
            self.generation += 1;
        }
        "freeze"
    }

    fn checkpoint_step(&mut self) -> &'static str {
        let budget = Budget::bytes(1 + self.rng.below(40_000));
        if self.db().checkpoint_step(budget).expect("goes on") == Progress::Done {
            self.purges_done();
        }
        "checkpoint step"
    }

    fn whole_checkpoint(&mut self) -> &'static str {
        self.freeze();
        while self.db().checkpoint_step(Budget::UNBOUNDED).expect("goes on") == Progress::More {}
        self.purges_done();
        "checkpoint"
    }

    fn shrink_checkpoint(&mut self) -> &'static str {
        if !self.db().begin_shrink_checkpoint().expect("begins") {
            return self.whole_checkpoint();
        }
        while self.db().checkpoint_step(Budget::UNBOUNDED).expect("goes on") == Progress::More {}
        self.purges_done();
        "checkpoint"
    }

    fn purges_done(&mut self) {
        if self.db().purges_waiting() == 0 {
            let seq = self.db().stats().checkpoint_seq;
            self.model.purged(seq);
        }
    }

    fn purge(&mut self) -> &'static str {
        if self.model.applied > 3 {
            if self.rng.one_in(2) {
                let upto = key(self.rng.below(self.model.applied), self.rng.below(4));
                self.request(PurgeRequest::Below(upto));
            } else {
                let mut keys = Vec::new();
                for index in 0..self.rng.below(self.model.applied) {
                    keys.extend((0..30).filter(|_| self.rng.one_in(2)).map(|sub| key(index, sub)));
                }
                self.request(PurgeRequest::Keys(keys));
            }
        }
        "purge"
    }

    fn request(&mut self, request: PurgeRequest) {
        let hit = |key: &Vec<u8>| match &request {
            PurgeRequest::Below(bound) => key[..] < bound[..],
            PurgeRequest::Keys(keys) => keys.iter().any(|k| k[..] == key[..]),
        };
        self.model.maybe_gone.extend(self.model.log.keys().filter(|key| hit(key)).cloned());
        let after = self.db().view().seq();
        self.db().purge(&LOG, request, after);
    }

    fn keep_reader(&mut self) -> &'static str {
        let view = self.db().view();
        let log = read(&view, &LOG).expect("reads");
        self.kept.push(Kept { view, generation: self.generation, log });
        "keep reader"
    }

    fn drop_reader(&mut self) -> &'static str {
        if !self.kept.is_empty() {
            let at = self.rng.index(self.kept.len());
            self.kept.swap_remove(at);
        }
        "drop reader"
    }

    fn confirm(&mut self) -> &'static str {
        self.db().confirm().expect("syncs");
        "confirm"
    }

    fn shrink(&mut self) -> &'static str {
        let aim = if self.rng.one_in(3) { ShrinkUrgency::Goal } else { ShrinkUrgency::Background };
        for _ in 0..self.rng.below(12) {
            self.now_ms += 1;
            match self.db().shrink(self.now_ms, aim).expect("goes on") {
                ShrinkStep::Checkpoint if self.now_ms.is_multiple_of(3) => self.shrink_checkpoint(),
                ShrinkStep::Checkpoint => self.whole_checkpoint(),
                ShrinkStep::Done | ShrinkStep::Readers | ShrinkStep::Stuck => break,
            };
        }
        "shrink"
    }

    fn cut(&mut self) -> &'static str {
        self.db().cut().expect("cuts");
        "cut"
    }

    fn punch(&mut self) -> &'static str {
        let budget = Budget::bytes(self.rng.below(100_000));
        // The first pass sees which extents are worth a hole, and the second one punches them.
        for _ in 0..2 {
            self.now_ms += 1;
            if self.db().punch(self.now_ms, budget).expect("punches") == Progress::More {
                break;
            }
        }
        "punch"
    }

    fn tidy(&mut self) -> &'static str {
        // The first checkpoint may fold an overlay that was frozen before the newest commit.
        self.whole_checkpoint();
        self.whole_checkpoint();
        while self.db().tidy_due() {
            self.whole_checkpoint();
        }
        assert_eq!(self.db().purges_waiting(), 0, "tidying does all purges");
        "tidy"
    }

    fn reopen(&mut self) -> &'static str {
        self.kept.clear();
        self.db = None;
        self.open();
        "reopen"
    }

    /// Ends the process while the machine keeps running: all writes survive, synced or not.
    fn kill(&mut self) -> &'static str {
        self.kept.clear();
        self.db = None;
        if let Disk::Sim(disk) = &self.disk {
            self.disk = Disk::Sim(disk.restarted());
        }
        self.open();
        "kill"
    }

    /// Cuts the power: only synced writes survive.
    fn power_loss(&mut self) -> &'static str {
        self.kept.clear();
        self.db = None;
        if let Disk::Sim(disk) = &self.disk {
            let after = disk.after_power_loss();
            after.stop_recording();
            self.disk = Disk::Sim(after);
        }
        self.open();
        "power loss"
    }

    /// Opens the store and replays the commits that its checkpoint lacks.
    fn open(&mut self) {
        let mut options = self.disk.options();
        options.lazy_space_map = self.rng.one_in(2);
        let (db, recovered) = Db::open(&self.disk.dir(), SCHEMA, options).expect("opens");
        assert!(!recovered.fell_back && !recovered.space_map_rebuilt, "{recovered:?}");
        self.model.reopened_at(recovered.slot_seq);
        let from = recovered.meta.applied_index;
        assert!(db.log_floor() <= from, "the log reaches back to the checkpoint");
        for index in from + 1..=self.model.applied {
            Commit::new(self.seed, index, true).run(&db, true).expect("replays");
        }
        self.db = Some(db);
        self.frozen.clear();
        self.generation += 1;
        // Purges are lost with the process, so their owner asks again.
        let keys = self.model.maybe_gone.iter().map(|key| key[..].try_into().expect("16 bytes")).collect();
        self.db().purge(&LOG, PurgeRequest::Keys(keys), CommitSeq(0));
    }

    fn check(&mut self) {
        self.db().verify().expect("the file is whole");
        self.model.check(&self.db().view(), &mut self.rng).expect("the store is the model");
        for kept in &self.kept {
            assert_eq!(read(&kept.view, &LOG).expect("reads"), kept.log, "a kept reader's log");
            let then = self.frozen.get(&kept.generation).unwrap_or(&self.model);
            assert_eq!(read(&kept.view, &MAP).expect("reads"), then.map, "a kept reader's map");
            assert_eq!(read(&kept.view, &WIDE).expect("reads"), then.wide, "a kept reader's wide map");
        }
        let stats = self.db().stats();
        let parts = stats.used_bytes + stats.free_bytes + stats.pending_bytes;
        assert!(parts <= stats.file_bytes && stats.hole_bytes <= stats.free_bytes, "{stats:?}");
    }
}

/// Runs one history and checks after every step. Returns how often each operation was done.
pub(super) fn history(seed: u64, steps: u64) -> BTreeMap<&'static str, u64> {
    let mut run = Run::new(seed);
    for step in 0..steps {
        let what = run.step();
        let checked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| run.check()));
        assert!(checked.is_ok(), "seed {seed}, step {step} ({what}): repeat with CAIRN_SEED={seed}");
    }
    run.done
}

#[test]
fn random_histories_equal_the_model_after_every_step() {
    let mut done: BTreeMap<&'static str, u64> = BTreeMap::new();
    for seed in seeds(24, 400) {
        for (what, n) in history(seed, runs(150, 600)) {
            *done.entry(what).or_default() += n;
        }
    }
    println!("{done:?}");
    let rarest = done.values().min().copied().unwrap_or_default();
    if std::env::var_os("CAIRN_SEED").is_none() {
        assert!(done.len() == 16 && rarest >= 20, "every operation was done: {done:?}");
    }
}

#[test]
fn stores_of_the_same_history_are_the_same_bytes_whatever_they_are_read_through() {
    let real = |source| Disk::Real(tempfile::tempdir().expect("a temporary directory"), source);
    let disks = [Disk::Sim(SimVfs::new()), real(PageSourceKind::Map), real(PageSourceKind::Pread)];
    let contents = disks.map(|disk| {
        let db = Db::create(&disk.dir(), SCHEMA, INSTALL, disk.options()).expect("a new store");
        for index in 1..=40 {
            Commit::new(7, index, true).run(&db, true).expect("commits");
            if index % 9 == 0 {
                db.checkpoint().expect("makes a checkpoint");
            }
        }
        let path = disk.dir().join("engine.db");
        match &disk {
            Disk::Sim(disk) => disk.contents(&path).expect("is there"),
            Disk::Real(..) => std::fs::read(&path).expect("is there"),
        }
    });
    assert!(contents[0] == contents[1] && contents[0] == contents[2]);
}
