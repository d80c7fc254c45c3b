// SPDX-License-Identifier: Apache-2.0
//! Plays months of backups in simulated time: the real writer and the real reader, between models of clusters and of
//! a target.
//!
//! Owns      the seeds, and how often each kind of event and of answer must occur.
//! Holds     1. every restore and `undo` equals the record of the history that was asked for, or is refused;
//!           2. a seed always plays the same;
//!           3. each planted mistake is found.
//! Never     opens a file or a socket.

mod clock;
mod clones;
mod cluster;
mod growth;
mod history;
mod oracle;
mod reads;
mod target;
mod world;

use cairn_backup::mutants;
use cairn_engine::mutants::{is_wanted, search_for_planted};
use std::{collections::BTreeMap, ops::Range};
use world::World;

const SEEDS: u64 = 150;
const SEEDS_FULL: u64 = 10_000;
/// The most seeds until a mistake must be found. A search ends at its first find.
const SEEDS_PER_MISTAKE_MAX: u64 = 2_000;
const THREADS: u64 = 2;

/// A model that only refuses would prove nothing. So a run must have each of these.
const MUST_OCCUR: &[&str] = &[
    "restore of the newest point: equal",
    "restore by revision: equal",
    "restore by revision: refused",
    "restore by time: equal",
    "restore by time: refused",
    "restore with a doubt",
    "undo by revision: equal",
    "undo by time: equal",
    "undo ago: equal",
    "undo ago: refused",
    "healthy backup restored",
    "point within the window restored",
    "event: gap",
    "event: fault",
    "event: joined",
    "event: new line",
    "event: objects lost",
    "event: removed",
];

/// How often each thing has happened.
type Counts = BTreeMap<String, u64>;

fn play(seeds: Range<u64>) -> Result<Counts, String> {
    let mut counts = Counts::new();
    for seed in seeds {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        let played = tokio::task::LocalSet::new().block_on(&runtime.expect("a runtime"), World::play(seed));
        add(&mut counts, played.map_err(|error| format!("CAIRN_SEED={seed}: {error}"))?);
    }
    Ok(counts)
}

fn add(counts: &mut Counts, more: Counts) {
    for (what, count) in more {
        *counts.entry(what).or_default() += count;
    }
}

#[test]
fn months_of_backups_restore_the_history_that_was_asked_for_or_refuse() {
    if let Ok(seed) = std::env::var("CAIRN_SEED") {
        let seed = seed.parse().expect("CAIRN_SEED is a number");
        play(seed..seed + 1).unwrap_or_else(|error| panic!("{error}"));
        return;
    }
    let is_full = std::env::var_os("CAIRN_FULL").is_some_and(|value| value == "1");
    let per_thread = if is_full { SEEDS_FULL } else { SEEDS } / THREADS;
    println!("seeds: 0 to {}", per_thread * THREADS - 1);
    let seeds_of = |thread: u64| thread * per_thread..(thread + 1) * per_thread;
    let threads = Vec::from_iter((0..THREADS).map(seeds_of).map(|seeds| std::thread::spawn(|| play(seeds))));
    let mut counts = Counts::new();
    for thread in threads {
        add(&mut counts, thread.join().expect("no panic").unwrap_or_else(|error| panic!("{error}")));
    }
    println!("{counts:#?}");
    for what in MUST_OCCUR {
        assert!(counts.contains_key(*what), "no seed had {what:?}");
    }
}

#[test]
fn a_seed_always_plays_the_same() {
    assert_eq!(play(0..3), play(0..3));
}

#[test]
fn the_model_finds_each_planted_mistake() {
    let mut missed = Vec::new();
    for (name, _) in mutants::ALL.iter().filter(|(name, _)| is_wanted(name)) {
        let search = || {
            clones::change_recipients();
            play(0..SEEDS_PER_MISTAKE_MAX).map(drop)
        };
        if search_for_planted(name, "backups", search).is_none() {
            missed.push(name);
        }
    }
    assert!(missed.is_empty(), "not found: {missed:?}");
}
