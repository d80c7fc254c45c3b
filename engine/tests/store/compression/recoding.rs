// SPDX-License-Identifier: Apache-2.0
//! The size of a store follows from its values and not from their history, and an erased value leaves no trace.

use cairn_engine::io::Progress;
use cairn_engine::{DICTIONARIES_MAX, ErasureStep, PageErasure, RecodingGoal};

use super::*;

impl World {
    fn stored_bytes(&self) -> u64 {
        self.db.view().root(&LOG).bytes
    }

    fn has_word_of(&self, kind: Kind) -> bool {
        let file = self.disk.after_power_loss().contents(Path::new(FILE)).expect("reads");
        let words = value(kind, 1);
        words.chunks(18).take(6).any(|word| file.windows(word.len()).any(|bytes| bytes == word))
    }

    fn assert_exact(&self) {
        self.db.verify().expect("the file is sound");
        let view = self.db.view();
        for (index, value) in &self.values {
            assert!(
                view.get(&LOG, &key(*index, 0)).expect("reads").as_deref() == Some(value),
                "value {index}"
            );
        }
        let plain: usize = self.values.values().map(|value| 16 + value.len()).sum();
        assert_eq!(self.stored_bytes() + view.saved_bytes().expect("reads"), plain as u64);
    }
}

#[test]
fn a_new_kind_of_value_gets_its_dictionary_at_once_with_or_without_a_restart() {
    let [steady, restarted] = [false, true].map(|restarts| {
        let mut world = World::new();
        (0..10).for_each(|_| world.write(Kind::Family(1), 100));
        if restarts {
            world = world.reopen(|_| ());
        }
        let before = world.stored_bytes();
        (0..10).for_each(|_| world.write(Kind::Family(2), 100));
        assert!(world.stored_bytes() < before * 23 / 10, "{before} became {}", world.stored_bytes());
        world.stored_bytes()
    });
    assert!(steady.abs_diff(restarted) * 100 < steady * 15, "{steady} and {restarted}");
}

#[test]
fn values_that_are_too_few_for_a_training_are_compressed_without_one() {
    let mut world = World::new();
    world.write(Kind::Large, 2);
    assert!(world.stored_bytes() < 200_000, "{} of 432,000 bytes", world.stored_bytes());
    world.reopen(|_| ()).assert_exact();
}

#[test]
fn a_recoding_compresses_plain_values_and_is_not_repeated() {
    let mut world = World::new();
    world.db.set_compression(false);
    world.write(Kind::Family(1), 1_000);
    let plain = world.stored_bytes();
    assert!(!world.db.begin_recoding(RecodingGoal::FreshDictionary).expect("reads"), "compression is off");
    world.db.set_compression(true);
    assert!(world.db.begin_recoding(RecodingGoal::Smaller).expect("reads"));
    assert_eq!(world.db.recode(Budget::UNBOUNDED).expect("recodes"), Progress::Done);
    assert!(world.stored_bytes() < plain / 3);
    assert!(!world.db.begin_recoding(RecodingGoal::Smaller).expect("reads"));
    world.assert_exact();
}

#[test]
fn fresh_dictionaries_do_not_make_a_store_with_many_kinds_of_values_grow() {
    let mut world = World::new();
    (1..=12).for_each(|family| world.write(Kind::Family(family), 200));
    let before = world.stored_bytes();
    assert!(world.db.begin_recoding(RecodingGoal::FreshDictionary).expect("reads"));
    while world.db.recode(Budget::bytes(100_000)).expect("recodes") == Progress::More {}
    assert!(world.stored_bytes() * 100 < before * 110, "{before} became {}", world.stored_bytes());
    world.reopen(|_| ()).assert_exact();
}

#[test]
fn a_few_compressed_values_among_random_ones_stay_compressed() {
    let mut world = World::new();
    world.write(Kind::Family(1), 100);
    world.write(Kind::Random, 900);
    let saved = |world: &World| world.db.view().saved_bytes().expect("reads");
    let before = saved(&world);
    assert!(world.db.begin_recoding(RecodingGoal::FreshDictionary).expect("reads"));
    assert_eq!(world.db.recode(Budget::UNBOUNDED).expect("recodes"), Progress::Done);
    assert!(saved(&world) * 100 > before * 85, "{before} saved bytes became {}", saved(&world));
}

#[test]
fn a_recoding_keeps_every_value_between_writes_purges_and_restarts() {
    for seed in 0..12 {
        println!("seed {seed}");
        let mut rng = SplitMix::new(seed);
        let mut world = World::new();
        for _ in 0..40 {
            match rng.below(12) {
                0..3 => world.write(Kind::Family(rng.below(4)), 60),
                3 => world.write([Kind::Random, Kind::Large, Kind::Constant][rng.index(3)], 2),
                4 => {
                    let from = rng.below(world.last + 1);
                    world.purge(|index| (from..from + 90).contains(&index));
                }
                5 => world = world.reopen(|_| ()),
                6 | 7 => drop(world.db.begin_recoding(RecodingGoal::FreshDictionary).expect("reads")),
                _ => drop(world.db.recode(Budget::bytes(1 + rng.below(90_000))).expect("recodes")),
            }
            world.assert_exact();
        }
    }
}

#[test]
fn an_erasure_waits_for_readers_and_then_leaves_no_word_of_a_purged_value() {
    let secret = Kind::Family(7);
    let mut world = World::new();
    world.write(secret, 100);
    world.write(Kind::Random, 50);
    let reader = world.db.view();
    world.purge(|index| index <= 100);
    assert!(world.db.begin_recoding(RecodingGoal::FreshDictionary).expect("reads"));
    while world.db.recode(Budget::bytes(10_000)).expect("recodes") == Progress::More {}
    let mut erasure = PageErasure::default();
    let mut steps = std::iter::repeat_with(|| world.db.erase_pages(&mut erasure).expect("erases")).take(100);
    assert_eq!(steps.find(|step| *step != ErasureStep::More), Some(ErasureStep::Readers));
    assert!(world.has_word_of(secret));
    drop(reader);
    assert!(steps.any(|step| step == ErasureStep::Done));
    assert!(!world.has_word_of(secret));
    world.assert_exact();
}

#[test]
fn a_damaged_list_of_dictionaries_costs_no_value() {
    let mut world = World::new();
    world.write(Kind::Family(1), 100);
    let list = world.db.view().root(&DICTIONARIES).ptr.expect("a dictionary").page.byte_offset();
    for byte in [20, 100] {
        world.disk.flip(Path::new(FILE), list + byte, 1);
        let store = world.inspected(SCHEMA).expect("opens");
        assert!(store.view().get(&LOG, &key(1, 0)).expect("reads").as_deref() == Some(&world.values[&1]));
        world = world.reopen(|_| ());
        world.assert_exact();
    }
}

#[test]
fn many_kinds_of_values_take_the_same_space_in_one_checkpoint_as_in_many() {
    let kinds = Vec::from_iter([Kind::Random].into_iter().chain((1..=12).map(Kind::Family)));
    let mut stepwise = World::new();
    kinds.iter().for_each(|kind| stepwise.write(*kind, 200));
    let mut at_once = World::new();
    at_once.try_write_kinds(&kinds, 200).expect("makes a checkpoint");
    let sizes =
        [&stepwise, &at_once].map(|world| world.stored_bytes() + world.db.view().root(&DICTIONARIES).bytes);
    assert!(sizes[1] * 100 < sizes[0] * 115, "{sizes:?}");
    at_once.purge(|index| index % 400 < 250);
    at_once.reopen(|_| ()).assert_exact();
}

#[test]
fn one_kind_of_value_gets_one_dictionary_and_forty_kinds_leave_places_for_later_ones() {
    let mut world = World::new();
    world.write(Kind::Family(0), 2_000);
    assert_eq!(world.db.stats().dictionaries, 1);
    world.try_write_kinds(&Vec::from_iter((1..=40).map(Kind::Family)), 500).expect("makes a checkpoint");
    let dictionaries = world.db.stats().dictionaries;
    assert!((10..DICTIONARIES_MAX as u64).contains(&dictionaries), "{dictionaries} dictionaries");
    world.reopen(|_| ()).assert_exact();
}

#[test]
fn a_checkpoint_that_writers_wait_for_trains_at_most_one_dictionary_however_many_kinds_it_has() {
    let kinds = Vec::from_iter((1..=40).map(Kind::Family));
    let dictionaries = [false, true].map(|writers_wait| {
        let mut world = World::new();
        world.db.set_writers_waiting(writers_wait);
        world.try_write_kinds(&kinds, 500).expect("makes a checkpoint");
        world.assert_exact();
        world.db.stats().dictionaries
    });
    assert!(dictionaries[0] >= 10 && dictionaries[1] <= 1, "{dictionaries:?}");
}

#[test]
fn a_recoding_gives_dictionaries_to_the_kinds_that_were_written_while_writers_waited() {
    let kinds = Vec::from_iter((1..=6).map(Kind::Family));
    let [at_leisure, hurried] = [false, true].map(|writers_wait| {
        let mut world = World::new();
        world.db.set_writers_waiting(writers_wait);
        world.try_write_kinds(&kinds, 2_000).expect("makes a checkpoint");
        world
    });
    let percent = || hurried.stored_bytes() * 100 / at_leisure.stored_bytes();
    assert!(percent() > 200, "the control takes {} %", percent());
    assert!(hurried.db.begin_recoding(RecodingGoal::Smaller).expect("reads"));
    while hurried.db.recode(Budget::bytes(200_000)).expect("recodes") == Progress::More {}
    hurried.assert_exact();
    // A slice that spans two kinds serves neither of them as well as its own dictionary would.
    assert!(percent() < 130, "it takes {} %", percent());
    assert!(!hurried.db.begin_recoding(RecodingGoal::Smaller).expect("reads"), "nothing is left to gain");
}

#[test]
fn the_dictionary_of_a_checkpoint_knows_its_last_kind_of_value_too() {
    let mut world = World::new();
    let kinds = [1, 1, 1, 1, 2].map(Kind::Family);
    world.try_write_kinds(&kinds, 40).expect("makes a checkpoint");
    let saved = world.db.stats().saved_bytes;
    assert!(saved > 3 * world.stored_bytes(), "{saved} bytes are saved, {} are left", world.stored_bytes());
}
