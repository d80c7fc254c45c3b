// SPDX-License-Identifier: Apache-2.0
//! A file that is larger than it should be becomes smaller while readers and a writer run. It never loses a page that
//! any of them can reach.

use std::path::Path;
use std::sync::Arc;

use cairn_engine::io::{Budget, Progress, Vfs};
use cairn_engine::sim::{SimVfs, SplitMix};
use cairn_engine::{Db, PurgeRequest, ShrinkStep, ShrinkUrgency};

use crate::store::model::{Commit, LOG, Model, SCHEMA, key, read, tiny};

const SEED: u64 = 21;

/// The size of the file is rounded up to this many bytes.
const CUT_BYTES: u64 = 1 << 16;

struct Store {
    db: Db,
    model: Model,
    now_ms: u64,
}

impl Store {
    /// Makes a store whose older half of the log was purged, so that the live half is the upper part of the file.
    fn half_empty(vfs: Arc<dyn Vfs>, dir: &Path) -> Store {
        let mut options = tiny(vfs);
        options.relocate_bytes = 1 << 14;
        options.purge_bytes = 1 << 22;
        let db = Db::create(dir, SCHEMA, crate::store::model::INSTALL, options).expect("a new store");
        let mut store = Store { db, model: Model::default(), now_ms: 0 };
        for n in 0..200 {
            store.write();
            if n % 4 == 0 {
                store.db.checkpoint().expect("makes a checkpoint");
            }
        }
        let half = key(100, 0);
        store.model.log.retain(|key, _| key[..] >= half[..]);
        store.db.purge(&LOG, PurgeRequest::Below(half), store.db.view().seq());
        for _ in 0..2 {
            store.write();
            store.db.checkpoint().expect("makes a checkpoint");
        }
        assert_eq!(store.db.purges_waiting(), 0);
        store
    }

    fn write(&mut self) {
        let commit = Commit::new(SEED, self.model.applied + 1, true);
        commit.run(&self.db, true).expect("commits");
        self.model.apply(&commit);
    }

    fn is_at_goal(&self) -> bool {
        let stats = self.db.stats();
        // The pages outside the trees: superblocks, slots and bitmaps.
        let least = stats.used_bytes + 16 * 4096;
        stats.file_bytes <= least.max(stats.used_bytes * 5 / 4).next_multiple_of(CUT_BYTES)
    }

    /// Makes checkpoints as long as they help. Returns how many, and the final answer of `shrink`.
    fn shrink(&mut self, aim: ShrinkUrgency, mut beside: impl FnMut(&mut Store)) -> (u64, ShrinkStep) {
        for made in 0..200 {
            self.now_ms += 1;
            match self.db.shrink(self.now_ms, aim).expect("goes on") {
                ShrinkStep::Checkpoint => {
                    assert!(self.db.checkpoint().expect("makes a checkpoint"), "it was asked for");
                }
                end => return (made, end),
            }
            beside(self);
            self.db.verify().expect("whole");
        }
        panic!("no end to it: {:?}", self.db.stats());
    }

    fn check(&self) {
        self.db.verify().expect("whole");
        self.model.check(&self.db.view(), &mut SplitMix::new(4)).expect("the store is the model");
    }
}

fn half_empty() -> Store {
    Store::half_empty(Arc::new(SimVfs::new()), Path::new("/member"))
}

#[test]
fn a_half_empty_file_shrinks_to_its_goal_beside_a_writer() {
    let mut store = half_empty();
    let before = store.db.stats();
    assert!(before.file_bytes > before.used_bytes * 3 / 2, "{before:?}");
    let mut writes = 0;
    let (checkpoints, end) = store.shrink(ShrinkUrgency::Goal, |store| {
        if writes < 10 {
            store.write();
            writes += 1;
        }
    });
    let after = store.db.stats();
    println!(
        "{} KiB with {} in use, then {} with {}, by {checkpoints} checkpoints",
        before.file_bytes >> 10,
        before.used_bytes >> 10,
        after.file_bytes >> 10,
        after.used_bytes >> 10
    );
    assert!(
        end == ShrinkStep::Done && store.is_at_goal() && checkpoints > 4 && writes > 2,
        "{end:?} {after:?}"
    );
    store.check();
}

#[test]
fn a_file_shrinks_to_its_goal_while_new_writes_stay_in_memory() {
    let mut store = half_empty();
    let mut checkpoints = 0;
    while store.db.shrink(0, ShrinkUrgency::Goal).expect("goes on") == ShrinkStep::Checkpoint {
        store.write();
        let overlay_bytes = store.db.overlay_bytes();
        assert!(store.db.begin_shrink_checkpoint().expect("begins"));
        while store.db.checkpoint_step(Budget::bytes(1)).expect("goes on") == Progress::More {}
        assert_eq!(store.db.overlay_bytes(), overlay_bytes);
        store.check();
        checkpoints += 1;
        assert!(checkpoints <= 40, "no end to it: {:?}", store.db.stats());
    }
    assert!(checkpoints > 0 && store.is_at_goal(), "{:?}", store.db.stats());

    assert!(store.db.freeze().expect("freezes"));
    assert!(!store.db.begin_shrink_checkpoint().expect("looks"), "a frozen overlay comes first");
    store.db.checkpoint().expect("makes a checkpoint");
    store.check();
}

#[test]
fn a_store_of_any_size_reaches_its_goal_in_a_few_checkpoints() {
    let mut store = half_empty();
    for round in 0..60 {
        store.write();
        store.db.checkpoint().expect("makes a checkpoint");
        let (checkpoints, end) = store.shrink(ShrinkUrgency::Goal, |_| {});
        assert!(end == ShrinkStep::Done && checkpoints <= 40, "round {round}: {end:?} after {checkpoints}");
        assert!(store.is_at_goal(), "round {round}: {:?}", store.db.stats());
    }
}

#[test]
fn a_reader_in_the_tail_ends_the_attempt_and_is_served_on() {
    let mut store = half_empty();
    let view = store.db.view();
    let log = read(&view, &LOG).expect("reads");
    let (_, end) = store.shrink(ShrinkUrgency::Goal, |_| {});
    assert!(end == ShrinkStep::Readers && !store.is_at_goal(), "{end:?}");
    assert!(store.db.stats().pinned_bytes > 0);
    assert!(!store.db.tidy_due(), "no checkpoint would help");
    assert_eq!(read(&view, &LOG).expect("reads"), log);
    drop(view);
    // The next checkpoint frees the space that the reader held.
    store.write();
    store.db.checkpoint().expect("makes a checkpoint");
    let (_, end) = store.shrink(ShrinkUrgency::Goal, |_| {});
    assert!(end == ShrinkStep::Done && store.is_at_goal(), "{end:?} {:?}", store.db.stats());
    store.check();
}

#[test]
fn the_background_waits_and_gives_up_a_part_at_a_time() {
    let mut store = half_empty();
    let before = store.db.stats().file_bytes;
    assert_eq!(
        store.db.shrink(1, ShrinkUrgency::Background).expect("looks"),
        ShrinkStep::Done,
        "seen for the first time"
    );
    assert_eq!(
        store.db.shrink(2, ShrinkUrgency::Background).expect("looks"),
        ShrinkStep::Done,
        "not for long enough"
    );
    store.now_ms = 2;
    let mut rounds = 0;
    while !store.is_at_goal() {
        let size = store.db.stats().file_bytes;
        let (_, end) = store.shrink(ShrinkUrgency::Background, |_| {});
        assert_eq!(end, ShrinkStep::Done);
        rounds += u64::from(store.db.stats().file_bytes < size);
        assert!(store.now_ms < 1000, "{:?}", store.db.stats());
    }
    assert!(rounds >= 2, "{rounds} rounds from {before}");
    store.check();
}

#[test]
fn a_store_that_is_written_keeps_the_room_that_it_needs() {
    let mut store = half_empty();
    let mut sizes = Vec::new();
    for _ in 0..60 {
        store.write();
        store.now_ms += 1;
        store.db.shrink(store.now_ms, ShrinkUrgency::Background).expect("looks");
        store.db.checkpoint().expect("makes a checkpoint");
        sizes.push(store.db.stats().file_bytes);
    }
    let turns = sizes.windows(3).filter(|w| w[0] > w[1] && w[1] < w[2]).count();
    assert!(turns <= 2, "cut and grown by turns: {sizes:?}");
    store.check();
}

#[test]
fn real_files_lose_blocks_and_length() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut store = Store::half_empty(Arc::new(cairn_engine::io::StdVfs), &dir.path().join("member"));
    let path = dir.path().join("member/engine.db");
    let size = || std::fs::metadata(&path).expect("is there").len();
    let before = size();
    let (_, end) = store.shrink(ShrinkUrgency::Goal, |_| {});
    assert_eq!(end, ShrinkStep::Done);
    assert!(size() == store.db.stats().file_bytes && size() < before * 3 / 4, "{before} to {}", size());
    store.check();
}
