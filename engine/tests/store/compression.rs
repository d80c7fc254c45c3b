// SPDX-License-Identifier: Apache-2.0
//! Compressed values: readers see plain bytes whatever happens to the dictionaries, the disk or the power.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use cairn_engine::inspect::{Findings, Store};
use cairn_engine::io::{Budget, Vfs};
use cairn_engine::page::PAGE_BYTES;
use cairn_engine::sim::{Explorer, SearchLimits, SimVfs, SplitMix};
use cairn_engine::snapshot::{RestoreTo, clone_store};
use cairn_engine::{
    CommitMeta, DICTIONARIES, Db, Error, InstallId, Options, PurgeRequest, Schema, Scrub, ShrinkStep,
    ShrinkUrgency, TreeDef, TreeKind, View,
};

use crate::store::model::{INSTALL, key, runs, seeds, tiny};

mod recoding;

const DIR: &str = "/member";
const FILE: &str = "/member/engine.db";

const LOG: TreeDef = TreeDef { id: 1, name: "log", kind: TreeKind::Append, leaf_pages: 2, weight: |_, _| 1 };
const SCHEMA: Schema = &[LOG, DICTIONARIES];
/// The schema of a build from before format 2.
const OLD_SCHEMA: Schema = &[LOG];

/// The kinds of values. Those of one family share their words, and different families share none.
#[derive(Clone, Copy, Debug)]
enum Kind {
    Family(u64),
    /// A value of family 0 whose compressed form is still too long for a leaf.
    Large,
    Random,
    /// The same byte again and again.
    Constant,
}

fn value(kind: Kind, index: u64) -> Vec<u8> {
    let mut rng = SplitMix::new(index);
    let (family, words) = match kind {
        Kind::Family(family) => (family, 20 + rng.below(40)),
        Kind::Large => (0, 12_000),
        Kind::Constant => return vec![b'v'; 5000],
        Kind::Random => {
            let mut value = vec![0; 1000];
            rng.fill(&mut value[1..]);
            return value;
        }
    };
    let word = |_| format!("{:016x}: ", SplitMix::new(family << 32 | rng.below(40)).next_u64());
    (0..words).map(word).collect::<String>().into_bytes()
}

fn options(disk: &SimVfs) -> Options {
    let mut options = tiny(Arc::new(disk.clone()));
    options.node_bytes_max = 4000;
    options.purge_bytes = 1 << 20;
    options.compress_values = true;
    options.dictionary_sample_bytes = 16 << 10;
    options
}

/// A store, and the plain values that it must have.
struct World {
    disk: SimVfs,
    db: Db,
    values: BTreeMap<u64, Vec<u8>>,
    last: u64,
}

impl World {
    fn new() -> World {
        let disk = SimVfs::new();
        disk.stop_recording();
        World::create(&disk).expect("a new store")
    }

    fn create(disk: &SimVfs) -> Result<World, Error> {
        let db = Db::create(Path::new(DIR), SCHEMA, INSTALL, options(disk))?;
        Ok(World { disk: disk.clone(), db, values: BTreeMap::new(), last: 0 })
    }

    fn try_write(&mut self, kind: Kind, count: u64) -> Result<(), Error> {
        self.try_write_kinds(&[kind], count)
    }

    /// Writes `count` values of each kind in turn, all in one checkpoint.
    fn try_write_kinds(&mut self, kinds: &[Kind], count: u64) -> Result<(), Error> {
        let mut txn = self.db.begin()?;
        for kind in kinds.iter().flat_map(|kind| std::iter::repeat_n(*kind, count as usize)) {
            self.last += 1;
            let value = value(kind, self.last);
            txn.append(&LOG, key(self.last, 0), Bytes::copy_from_slice(&value));
            self.values.insert(self.last, value);
        }
        txn.commit(CommitMeta { applied_index: self.last, applied_term: 1, owner: Bytes::new() }, self.last)?;
        self.db.checkpoint().map(drop)
    }

    /// Writes values in one checkpoint.
    fn write(&mut self, kind: Kind, count: u64) {
        self.try_write(kind, count).expect("makes a checkpoint");
    }

    fn try_purge(&mut self, is_purged: impl Fn(u64) -> bool) -> Result<(), Error> {
        let keys =
            self.values.keys().filter(|index| is_purged(**index)).map(|index| key(*index, 0)).collect();
        self.values.retain(|index, _| !is_purged(*index));
        self.db.purge(&LOG, PurgeRequest::Keys(keys), self.db.view().seq());
        while self.db.purges_waiting() > 0 {
            self.db.checkpoint()?;
        }
        Ok(())
    }

    fn purge(&mut self, is_purged: impl Fn(u64) -> bool) {
        self.try_purge(is_purged).expect("makes a checkpoint");
    }

    /// Stops the store, lets `meanwhile` work on its disk, and opens it again.
    fn reopen(self, meanwhile: impl FnOnce(&SimVfs)) -> World {
        let World { disk, db, values, last } = self;
        db.confirm().expect("syncs");
        drop(db);
        meanwhile(&disk);
        let (db, _) = Db::open(Path::new(DIR), SCHEMA, options(&disk)).expect("opens");
        World { disk, db, values, last }
    }

    fn inspected(&self, schema: Schema) -> Result<Store, Error> {
        let vfs: Arc<dyn Vfs> = Arc::new(self.disk.clone());
        Store::open(&vfs, Path::new(DIR), schema)
    }

    fn format(&self) -> u32 {
        self.inspected(SCHEMA).expect("a checkpoint").format()
    }

    /// Returns the pages of each copy of each dictionary.
    fn copies(&self) -> Vec<std::ops::Range<u64>> {
        let mut blobs = Vec::new();
        let mut findings = Findings::default();
        let store = self.inspected(SCHEMA).expect("a checkpoint");
        let walked = store.check_tree(&DICTIONARIES, &mut findings, &mut |extent| {
            if extent.npages > 1 {
                blobs.push(extent.page.get()..extent.page.get() + u64::from(extent.npages));
            }
            Ok(())
        });
        walked.expect("walks");
        assert_eq!(findings.count, 0, "{findings:?}");
        blobs
    }

    fn check(&self) {
        check_view(&self.db.view(), &self.values);
        check_view(&self.inspected(SCHEMA).expect("a checkpoint").view(), &self.values);
        self.db.verify().expect("every page belongs to one node");
    }

    /// Runs a whole pass of the scrub. Returns the number of its reports.
    fn scrub(&self) -> usize {
        let mut scrub = Scrub::default();
        let mut reports = 0;
        loop {
            let step = self.db.scrub(&mut scrub, Budget::bytes(20_000));
            reports += step.damage.len();
            if step.pass_ended {
                return reports;
            }
        }
    }
}

/// Compares every way to read a view with `values`, and its count of plain bytes too.
fn check_view(view: &View, values: &BTreeMap<u64, Vec<u8>>) {
    let mut cursor = view.cursor(&LOG);
    for (index, value) in values {
        let (found_key, found) = cursor.next().expect("walks").expect("one more");
        assert!(found_key == key(*index, 0) && found[..] == value[..], "the cursor at {index}");
        let found = view.get(&LOG, &key(*index, 0)).expect("reads").expect("is there");
        assert!(found[..] == value[..], "a get of {index}");
    }
    assert!(cursor.next().expect("walks").is_none());

    let keys: Vec<_> = values.keys().map(|index| key(*index, 0)).collect();
    for pass in ["decoded", "decoded and cached", "from the cache"] {
        let mut found = Vec::new();
        let read = view.get_each(&LOG, &keys, |_, value| {
            found.push(value.expect("is there").to_vec());
            Ok(())
        });
        read.expect("reads");
        assert!(found.iter().eq(values.values()), "values that are read together: {pass}");
    }

    let plain_bytes: usize = values.values().map(|value| 16 + value.len()).sum();
    assert_eq!(view.root(&LOG).bytes + view.saved_bytes().expect("reads"), plain_bytes as u64);
}

fn flip(disk: &SimVfs, page: u64) {
    disk.flip(Path::new(FILE), page * PAGE_BYTES as u64 + 200, 1);
}

#[test]
fn similar_values_shrink_to_a_quarter_and_read_as_they_were_written() {
    let mut world = World::new();
    world.write(Kind::Family(0), 500);
    world.check();
    let stored = world.db.view().root(&LOG).bytes;
    assert!(stored * 3 < world.db.stats().saved_bytes, "{stored} bytes are left");

    world.write(Kind::Large, 2);
    world.write(Kind::Random, 5);
    world.reopen(|_| ()).check();
}

#[test]
fn a_store_is_format_1_until_its_first_dictionary_and_an_older_build_refuses_it_from_then_on() {
    let mut world = World::new();
    world.write(Kind::Family(0), 5);
    assert_eq!(world.format(), 1, "too few values for a dictionary");
    world.db.set_compression(false);
    world.write(Kind::Family(0), 200);
    assert_eq!(world.format(), 1, "compression is off");
    check_view(&world.inspected(OLD_SCHEMA).expect("an older build reads it").view(), &world.values);

    world.db.set_compression(true);
    world.write(Kind::Family(0), 30);
    assert_eq!(world.format(), 2);
    let refusal = world.inspected(OLD_SCHEMA).err();
    assert!(matches!(refusal, Some(Error::Format(_))), "{refusal:?}");
    world.check();
}

#[test]
fn random_values_get_no_dictionary_and_beside_one_they_are_soon_no_longer_tried() {
    let mut world = World::new();
    world.write(Kind::Random, 500);
    assert_eq!((world.format(), world.db.stats().values_tried), (1, 0));

    world.write(Kind::Family(0), 300);
    assert_eq!(world.db.stats().values_tried, 300);
    world.write(Kind::Random, 3200);
    let tried = world.db.stats().values_tried - 300;
    assert!(tried < 100, "{tried} of 3,200 were tried");

    let saved = world.db.stats().saved_bytes;
    world.write(Kind::Family(0), 365);
    assert!(world.db.stats().saved_bytes > saved * 19 / 10, "values that shrink are tried again");
    world.check();
}

#[test]
fn the_plain_size_stays_within_sixteen_times_the_stored_one() {
    let mut world = World::new();
    for _ in 0..3 {
        world.write(Kind::Constant, 500);
    }
    world.check();
    let stored = world.db.view().root(&LOG).bytes;
    let saved = world.db.stats().saved_bytes;
    assert!(
        (stored * 13..=stored * 15 + 5000).contains(&saved),
        "{stored} bytes are stored, and {saved} saved"
    );
}

#[test]
fn new_kinds_of_values_get_a_new_dictionary_and_the_same_kind_does_not() {
    let mut world = World::new();
    for _ in 0..4 {
        world.write(Kind::Family(0), 200);
    }
    assert_eq!(world.db.stats().dictionaries, 1);
    world.write(Kind::Family(1), 2000);
    assert_eq!(world.db.stats().dictionaries, 2);
    world.check();
}

#[test]
pub(super) fn a_dictionary_stays_for_its_last_value_and_goes_with_it() {
    let mut world = World::new();
    world.write(Kind::Family(0), 200);
    world.write(Kind::Family(1), 200);
    let before = world.db.view();
    let values_before = world.values.clone();
    world.purge(|index| index < 200);
    world.check();
    assert_eq!(world.db.stats().dictionaries, 2);

    world.purge(|index| index == 200);
    world.check();
    assert_eq!(world.db.stats().dictionaries, 1);
    check_view(&before, &values_before);
}

#[test]
fn without_compression_a_store_returns_to_format_1_when_its_last_compressed_value_is_purged() {
    let mut world = World::new();
    world.write(Kind::Family(0), 200);
    world.db.set_compression(false);
    world.write(Kind::Family(0), 20);
    world.purge(|index| index <= 200);
    assert_eq!(world.format(), 1);
    check_view(&world.inspected(OLD_SCHEMA).expect("an older build reads it").view(), &world.values);
    world.check();
}

#[test]
fn damage_to_any_page_of_one_copy_costs_no_value_and_the_next_checkpoint_repairs_it() {
    let mut world = World::new();
    world.write(Kind::Family(0), 200);
    let pages = world.copies()[0].clone().count() as u64;
    for (copy, page) in (0..2).flat_map(|copy| (0..pages).map(move |page| (copy, page))) {
        let damaged = world.copies()[copy].start + page;
        world = world.reopen(|disk| flip(disk, damaged));
        check_view(&world.db.view(), &world.values);
        // A reader finds damage to the first copy, and only the scrub reads the second.
        assert_eq!(world.db.tidy_due(), copy == 0, "copy {copy}, page {page}");
        assert_eq!(world.scrub(), 0, "the store can repair this itself");
        assert!(world.db.tidy_due());
        world.db.checkpoint().expect("makes a checkpoint");
        assert_eq!(world.db.stats().dictionary_repairs, 1);
        assert_eq!(world.copies().len(), 2);
        world.check();
        while world.db.checkpoint().expect("frees the old copies") {}
    }
}

#[test]
fn damage_to_both_copies_is_reported_unless_the_dictionary_is_still_in_memory() {
    let mut world = World::new();
    world.write(Kind::Family(0), 200);
    world.copies().iter().for_each(|copy| flip(&world.disk, copy.start));
    assert_eq!(world.scrub(), 0);
    world.db.checkpoint().expect("writes both again");
    world = world.reopen(|_| ());
    world.check();

    let copies = world.copies();
    world = world.reopen(|disk| copies.iter().for_each(|copy| flip(disk, copy.start)));
    let read = world.db.view().get(&LOG, &key(1, 0));
    assert!(matches!(read, Err(Error::Corrupt(_))), "{read:?}");
    assert_eq!(world.scrub(), 2);
}

#[test]
fn damage_to_an_old_value_stops_no_training() {
    let mut world = World::new();
    world.db.set_compression(false);
    world.write(Kind::Family(0), 20);
    let first_leaf = 16;
    world = world.reopen(|disk| flip(disk, first_leaf));
    assert!(matches!(world.db.view().get(&LOG, &key(1, 0)), Err(Error::Corrupt(_))));
    world.write(Kind::Family(0), 40);
    assert_eq!(world.format(), 2);
}

#[test]
fn a_snapshot_brings_its_dictionaries_and_says_so_in_its_first_bytes() {
    let mut world = World::new();
    let required_flags =
        |db: &Db| db.snapshot().expect("pins").stream().next().expect("reads").expect("a header")[16];
    assert_eq!(required_flags(&world.db), 0);
    world.write(Kind::Family(0), 200);
    assert_eq!(required_flags(&world.db), 1);

    let options = options(&world.disk);
    let to = RestoreTo { dir: "/copy".into(), schema: SCHEMA, options, install: InstallId(2), log: None };
    clone_store(&world.db.snapshot().expect("pins"), &to, &mut |_| ()).expect("copies");
    let (copy, _) = Db::open(&to.dir, SCHEMA, to.options).expect("opens");
    check_view(&copy.view(), &world.values);
}

#[test]
fn a_copy_of_all_trees_entry_by_entry_takes_no_foreign_dictionary_along() {
    let mut world = World::new();
    world.write(Kind::Family(0), 200);
    let mut copy = World::new();
    let mut txn = copy.db.begin().expect("healthy");
    let mut cursor = world.db.view().cursor(&DICTIONARIES);
    while let Some((key, value)) = cursor.next().expect("walks") {
        txn.put(&DICTIONARIES, key, value.clone().into_bytes(), 1);
    }
    txn.commit(CommitMeta::default(), 0).expect("commits");
    copy.write(Kind::Family(1), 200);
    copy.reopen(|_| ()).check();
}

#[test]
fn random_histories_keep_every_value_and_the_count_of_plain_bytes() {
    for seed in seeds(6, 300) {
        println!("seed {seed}");
        let mut rng = SplitMix::new(seed);
        let mut world = World::new();
        for _ in 0..40 {
            match rng.below(12) {
                0 => world.write(Kind::Random, rng.below(50)),
                1 => world.write(Kind::Large, 1),
                2 => world.db.set_compression(rng.one_in(2)),
                3 => world = world.reopen(|_| ()),
                4 => shrink(&world.db),
                5 => {
                    let below = rng.below(world.last + 2);
                    world.purge(|index| index < below);
                }
                6 => {
                    let kept_one_in = 2 + rng.below(100);
                    world.purge(|index| index % kept_one_in != 0);
                }
                _ => world.write(Kind::Family(rng.below(4)), rng.below(150)),
            }
            world.check();
        }
    }
}

fn shrink(db: &Db) {
    while db.shrink(0, ShrinkUrgency::Goal).expect("plans") == ShrinkStep::Checkpoint {
        db.checkpoint().expect("moves pages");
    }
}

/// Trains a dictionary, renews it, and drops the first one. Stops at its first error.
fn life(disk: &SimVfs) -> Result<(), Error> {
    let mut world = World::create(disk)?;
    world.try_write(Kind::Family(0), 40)?;
    world.try_write(Kind::Family(1), 120)?;
    world.try_purge(|index| index <= 40)?;
    world.try_write(Kind::Family(1), 5)?;
    assert_eq!(world.db.stats().dictionaries, 1);
    world.db.confirm()
}

/// Checks that a disk has one of the checkpoints of [`life`], whole.
fn check_life(disk: &SimVfs, _: u64, _: u64) -> Result<(), Error> {
    if !disk.exists(Path::new(FILE)).expect("looks") {
        return Ok(());
    }
    let (db, recovered) = Db::open(Path::new(DIR), SCHEMA, options(disk))?;
    disk.stop_recording();
    let view = db.view();
    let first = if view.get(&LOG, &key(1, 0))?.is_some() { 1 } else { 41 };
    let values =
        (first..=recovered.stamp).map(|index| (index, value(Kind::Family(u64::from(index > 40)), index)));
    check_view(&view, &values.collect());
    db.verify().map(drop)
}

#[test]
fn no_power_loss_parts_a_value_from_its_dictionary() {
    let limits = SearchLimits { images_per_point: runs(100, 1000) as usize, ..SearchLimits::default() };
    let mut explorer = Explorer::new(0xd1c7, limits);
    let explored = explorer.check_crashes(|disk| life(disk).expect("nothing fails"), check_life);
    explored.unwrap_or_else(|failure| panic!("{failure}"));
    println!("{}", explorer.report());
    assert!(explorer.report().distinct >= 100, "{}", explorer.report());
}

#[test]
fn a_checkpoint_that_finds_the_disk_full_leaves_the_dictionaries_as_they_were() {
    let mut world = World::new();
    world.write(Kind::Family(0), 200);
    world.disk.set_capacity(Some(world.disk.used_bytes()));
    let refused = world.try_write(Kind::Family(1), 3000);
    assert!(matches!(refused, Err(Error::NoSpace { .. })), "{refused:?}");
    assert_eq!(world.db.stats().dictionaries, 1);

    world.disk.set_capacity(None);
    world.db.checkpoint().expect("makes a checkpoint");
    world.check();
}

/// The file has the pages of a store that this history made. Training may change with zstd, and reading never.
#[test]
fn a_store_of_format_2_opens_for_ever() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/store-2.bin.zst");
    let mut world = World::new();
    world.write(Kind::Family(0), 40);
    world.write(Kind::Family(1), 120);
    world.write(Kind::Random, 1);
    if std::env::var_os("CAIRN_WRITE_GOLDEN").is_some() {
        let bytes = world.disk.contents(Path::new(FILE)).expect("is there");
        std::fs::write(&golden, zstd::encode_all(&bytes[..], 19).expect("compresses")).expect("writes");
    }
    let bytes = zstd::decode_all(&std::fs::read(golden).expect("reads")[..]).expect("a frame");
    let world = world.reopen(|disk| disk.plant(Path::new(FILE), &bytes));
    assert_eq!(world.db.stats().dictionaries, 2);
    world.check();
}
