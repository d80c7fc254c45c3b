// SPDX-License-Identifier: Apache-2.0
//! Hashes of slices: equal stores agree on each, and a difference shows in exactly one.

use cairn_engine::sim::SplitMix;
use cairn_mvcc::{OpError, Revision, SCHEMA, SliceHash};

use crate::script::run;
use crate::world::World;

/// A slice of this cost has four records below the horizon.
const COST: u64 = 16 << 10;

fn end_of(world: &World) -> Revision {
    Revision::new(world.reader().revision().expect("reads") + 1, 0)
}

/// Cuts the store of `leader` into slices. Returns for each its start, and the hashes of both stores.
fn slices(leader: &World, other: &World, horizon: i64) -> Vec<(Revision, SliceHash, SliceHash)> {
    let (mut from, end, mut slices) = (Revision::default(), end_of(leader), Vec::new());
    while from < end {
        let own = leader.reader().hash_slice(from..end, horizon, COST).expect("hashes");
        let others = other.reader().hash_slice(from..own.end, horizon, u64::MAX).expect("hashes");
        assert!(own.end > from && own.end == others.end, "{from}: {own:?} and {others:?}");
        slices.push((from, own, others));
        from = own.end;
    }
    slices
}

/// Returns the first revision of each slice in which the stores differ.
fn differences(leader: &World, other: &World, horizon: i64) -> Vec<i64> {
    let different = slices(leader, other, horizon).into_iter().filter(|(_, a, b)| a.hash != b.hash);
    different.map(|(from, ..)| from.main).collect()
}

#[test]
fn stores_that_compact_purge_and_restart_at_other_moments_agree_on_every_slice() {
    for seed in 0..8 {
        let (mut random, mut worlds, mut horizon) = (SplitMix::new(seed), [World::new(), World::new()], -1);
        for step in 0..200 {
            let (a, b) = (random.below(12), random.below(12));
            let request = match random.below(8) {
                0 => format!("del k{a}"),
                1 => format!("del k{a}..k{b}"),
                2 => format!("txn : put k{a} {step} ; put t{b} {step}"),
                _ => format!("put k{a} {step}"),
            };
            for world in &mut worlds {
                run(world, &request);
            }
            let world = &mut worlds[random.index(2)];
            match random.below(12) {
                0 => {
                    horizon = horizon.max(end_of(world).main - 1 - random.below(3) as i64);
                    run(world, &format!("compact {horizon}"));
                }
                1 | 2 => _ = world.purge_step(5, false),
                3 => _ = world.purge(),
                4 => world.checkpoint(),
                5 => world.reopen(),
                _ => {}
            }
            if step % 5 == 0 {
                let leader = random.index(2);
                let different = differences(&worlds[leader], &worlds[1 - leader], horizon);
                assert_eq!(different, [], "seed {seed}, step {step}");
            }
        }
    }
}

/// Returns a store with the keys `k2` to `k41` at the revisions 2 to 41. `k9` gets the arguments `odd`.
fn filled(odd: &str) -> World {
    let mut world = World::new();
    let put = |n| format!("put k{n} {}\n", if n == 9 { odd } else { "v" });
    run(&mut world, &format!("lease 7\n{}", (2..42).map(put).collect::<String>()));
    world.checkpoint();
    world
}

#[test]
fn another_value_or_lease_shows_in_its_slice_alone() {
    let sound = filled("v");
    for odd in ["w", "v lease=7"] {
        assert_eq!(differences(&sound, &filled(odd), 41), [6], "{odd} below the horizon");
        assert_eq!(differences(&sound, &filled(odd), -1), [0], "{odd} above it");
    }
}

#[test]
fn history_counts_until_the_horizon_passes_it() {
    let mut worlds = [filled("v"), filled("w")];
    for world in &mut worlds {
        run(world, "put k9 same");
    }
    assert_eq!(differences(&worlds[0], &worlds[1], 41), [6]);
    assert_eq!(differences(&worlds[0], &worlds[1], 42), []);
}

#[test]
fn an_index_that_has_lost_a_key_shows_in_the_slice_of_its_record() {
    let (sound, odd) = (filled("v"), filled("v"));
    let (index, view) = (SCHEMA.iter().find(|tree| tree.name == "idx").expect("a tree"), odd.db().view());
    let mut txn = odd.db().begin().expect("begins");
    txn.delete(index, b"k9", -1);
    txn.commit(view.meta().clone(), view.stamp()).expect("commits");
    assert_eq!(differences(&sound, &odd, 41), [6]);
}

#[test]
fn a_slice_costs_the_same_in_a_store_of_any_size_and_inside_one_revision() {
    for keys in [12, 120] {
        let mut world = World::new();
        let puts: Vec<String> = (0..keys).map(|n| format!("put k{n} v")).collect();
        run(&mut world, &format!("txn : {}\ncheckpoint", puts.join(" ; ")));
        let (reader, all) = (world.reader(), Revision::default()..end_of(&world));
        let before = reader.counts().looked;
        let first = reader.hash_slice(all, 2, COST).expect("hashes");
        let looked = reader.counts().looked - before;
        assert_eq!((first.end, first.cost, looked), (Revision::new(2, 4), COST, 8), "{keys} keys");
        assert_eq!(u32::from(first.percent), 400 / keys);
        assert_eq!(slices(&world, &world, 2).len() as u32, keys / 4);
    }
}

#[test]
fn a_store_that_lacks_a_part_of_the_question_has_no_hash() {
    let mut world = filled("v");
    run(&mut world, "compact 20");
    let hash = |end, horizon| world.reader().hash_slice(Revision::default()..end, horizon, COST);
    assert!(hash(Revision::new(42, 0), 20).is_ok() && hash(Revision::new(42, 0), 41).is_ok());
    assert!(matches!(hash(Revision::new(42, 0), 19), Err(OpError::Compacted)));
    assert!(matches!(hash(Revision::new(42, 0), 42), Err(OpError::FutureRevision)));
    assert!(matches!(hash(Revision::new(42, 1), 20), Err(OpError::FutureRevision)));
}
