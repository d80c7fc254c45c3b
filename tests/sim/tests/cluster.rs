// SPDX-License-Identifier: Apache-2.0
//! Runs seeds with clusters.
//!
//! Owns      the number of seeds: few in normal runs, many with `CAIRN_FULL=1`.
//! Holds     a run fails if too few faults or too few events happened in it.
//! Never     chooses random seeds: they count from one, so every run can be repeated.

use cairn_engine::marks;
use cairn_sim::{
    node::HostMutant,
    run, run_seeds, shrunk,
    stats::Stats,
    swarm::InitialSize,
    world::{Violation, World},
};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, OnceLock},
    thread,
};

const SEEDS: u64 = 4_000;
const SEEDS_FULL: u64 = 20_000;
/// The number of threads. Each runs an equal part of the seeds.
const THREADS: u64 = 2;
/// The simulated time in all [`SEEDS`] together, at least.
const DAYS_MIN: f64 = 3.0;
/// The longest allowed delay of a lease's end, while nothing delays the leader: two elections. A new leader adds one
/// election timeout to each lease.
const LEASE_LATE_MS_MAX: u64 = 2_000;
const DAY_MS: f64 = 86_400_000.0;

fn seeds() -> u64 {
    if std::env::var("CAIRN_FULL").is_ok_and(|v| v == "1") { SEEDS_FULL } else { SEEDS }
}

/// Returns the counts of one seed. Several tests need the same seeds, and each seed runs once for all of them.
fn stats_of(seed: u64) -> Arc<Stats> {
    type SeedRun = Arc<OnceLock<Arc<Stats>>>;
    static RUNS: Mutex<BTreeMap<u64, SeedRun>> = Mutex::new(BTreeMap::new());
    let seed_run = Arc::clone(RUNS.lock().expect("no seed runs under the lock").entry(seed).or_default());
    let run = || run_seeds(seed, 1, InitialSize::Drawn).unwrap_or_else(|violation| failed(&violation));
    Arc::clone(seed_run.get_or_init(|| Arc::new(run())))
}

fn sum_of(seeds: impl Iterator<Item = u64>) -> Stats {
    let mut all = Stats::default();
    seeds.for_each(|seed| all.add(&stats_of(seed)));
    all
}

fn run_all(seeds: u64) -> Stats {
    let each = seeds / THREADS;
    let parts: Vec<_> =
        (0..THREADS).map(|part| thread::spawn(move || sum_of(1 + part * each..=(part + 1) * each))).collect();
    let mut all = Stats::default();
    for part in parts {
        all.add(&part.join().expect("a seed has failed; its number is above"));
    }
    println!("seeds 1 to {seeds}: {all:?}");
    all
}

/// Reports a broken rule, with as few steps as possible.
fn failed(violation: &Violation) -> ! {
    let small = shrunk(violation).map(|small| format!("\nin fewer steps:\n{small}"));
    panic!("{violation}{}", small.unwrap_or_default());
}

/// The share of the next test that `cargo test` has time for.
#[test]
fn a_hundred_clusters_break_no_rule() {
    let stats = run_all(100);
    assert!(stats.crashes > 0 && stats.partitions > 0 && stats.installs > 0, "{stats:?}");
}

// rule: BO-7, CL-2, CL-4, LR-1
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn clusters_with_crashes_partitions_and_failing_disks_break_no_rule() {
    let seeds = seeds();
    let stats = run_all(seeds);
    // The minimum for a hundred seeds.
    let floors = [
        ("entries", stats.entries, 15_000),
        ("acknowledged", stats.acked, 12_000),
        ("answered by followers", stats.answered_by_followers, 6_000),
        ("unknown", stats.unknown, 500),
        ("reads", stats.reads, 4_000),
        ("events", stats.events, 5_000),
        ("watchers resumed", stats.resumed, 1_000),
        ("elections", stats.elections, 300),
        ("partitions", stats.partitions, 500),
        ("crashes", stats.crashes, 800),
        ("failed disks", stats.failures, 100),
        ("snapshots", stats.snapshots, 50),
        ("snapshots installed", stats.installs, 30),
        ("snapshots that came when their receiver was further on", stats.snapshots_late, 10),
        ("conflicting entries replaced", stats.truncations, 20),
        ("compactions", stats.compactions, 300),
        ("leases that ran out", stats.expired, 120),
        ("leases whose ends were timed", stats.leases_timed, 60),
        ("members that joined", stats.joined, 40),
        ("leases whose ids were given to others while they ended", stats.leases_anew, 10),
        ("learners promoted", stats.promoted, 10),
        ("linearizable reads at learners", stats.learner_reads, 30),
        ("members removed", stats.removed, 30),
        ("machines lost", stats.lost, 14),
        ("pauses", stats.pauses, 300),
        ("installs cut by a failed call", stats.installs_cut, 4),
        ("entries held against other logs", stats.matched, 15_000),
        ("hashes", stats.hashes, 1_000),
        ("runs that were the same again", stats.repeated, 1),
    ];
    for (what, count, a_hundred) in floors {
        assert!(count * 100 >= a_hundred * seeds, "only {count} {what} in {seeds} seeds");
    }
    println!("score: cluster-seeds {seeds} >={seeds} ok");
    let (days, days_min) = (stats.simulated_ms as f64 / DAY_MS, DAYS_MIN * seeds as f64 / SEEDS as f64);
    assert!(days >= days_min, "only {days} days");
    println!("score: cluster-simulated-days {days:.1} >={days_min:.1} ok");
    println!("score: cluster-runs-that-were-the-same-again {} >={} ok", stats.repeated, seeds / 100);
    // The end of each timed lease was compared with its TTL.
    println!("score: leases-that-ended-and-not-early {} >={} ok", stats.expired, seeds * 120 / 100);
    let Stats { leases_timed, lease_late_ms, .. } = stats;
    println!("{leases_timed} leases were timed: the latest ended {lease_late_ms} ms after its time");
    assert!(lease_late_ms <= LEASE_LATE_MS_MAX, "a lease ended {lease_late_ms} ms late");
    println!("score: lease-late-ms {lease_late_ms} <={LEASE_LATE_MS_MAX} ok");
    restart_removed_members();
    every_branch_was_taken();
}

/// Runs in which removed members start again on a store that has their removal.
fn restart_removed_members() {
    const SEEDS: u64 = 150;
    for seed in 1..=SEEDS {
        let world = World::new(seed, InitialSize::Drawn, false).with_crashes_at_removal();
        run(world).unwrap_or_else(|violation| panic!("with crashes at removals: {violation}"));
    }
}

/// Checks that the runs took every branch of recovery.
fn every_branch_was_taken() {
    let (all, taken) = (marks::ALL.iter().chain(cairn_core::marks::ALL), marks::taken());
    println!("branches of recovery: {taken:?}");
    let missed: Vec<_> =
        all.clone().map(|(name, _)| *name).filter(|name| !taken.contains_key(name)).collect();
    assert!(missed.is_empty(), "no run took {missed:?}");
    println!("score: branches-of-recovery-taken {} >={} ok", taken.len(), all.count());
}

#[test]
fn two_runs_of_one_seed_of_a_cluster_are_the_same() {
    for seed in [1, 7, 23] {
        let once = || {
            run(World::new(seed, InitialSize::Drawn, false)).unwrap_or_else(|violation| panic!("{violation}"))
        };
        assert_eq!(once(), once(), "seed {seed}");
    }
}

#[test]
fn a_run_that_fails_is_made_short_and_fails_again() {
    let broken = |seed| World::sabotaged(seed, InitialSize::Drawn, HostMutant::ReadBeforeLead);
    let violation = (1..100).find_map(|seed| run(broken(seed)).err()).expect("the mistake is found at once");
    let all: Vec<u64> = (0..=violation.step).collect();
    let fails = |steps: &[u64]| run(broken(violation.seed).with_steps(steps.to_vec())).err();
    let (steps, small) = cairn_sim::shrink::shrink(all, fails).expect("it fails with the same steps");
    assert!(steps.len() < 200, "{} steps", steps.len());
    let again = fails(&steps).expect("it fails again");
    assert_eq!((again.to_string(), again.taken), (small.to_string(), Some(steps)));
}

/// Runs in which clients act as users, and change users.
const SEEDS_OF_USERS: u64 = 200;
/// Runs in which stores of a minority get damaged.
const SEEDS_OF_ROT: u64 = 200;
/// The least number of damaged stores that those runs must find. All of them must become whole again.
const REPAIRS: u64 = 200;
/// Runs in which logs of a minority get damaged.
const SEEDS_OF_LOG_ROT: u64 = 420;
/// The least number of members that do not start with their damaged logs. All of them must be replaced.
const REPLACEMENTS: u64 = 200;

// rule: AU-4, AU-20, AU-21
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn users_rights_and_the_auth_revision_are_the_same_on_all_members() {
    let seeds = (1..).filter(|seed| World::new(*seed, InitialSize::Drawn, false).has_users());
    let all = sum_of(seeds.take(SEEDS_OF_USERS as usize));
    println!("{SEEDS_OF_USERS} seeds with users: {all:?}");
    // The minimum for all these seeds.
    let floors = [
        ("changes of users", all.users_changed, 500),
        ("requests without rights", all.without_rights, 200),
        ("members compared while authentication is on", all.users_held, 500),
        ("crashes", all.crashes, 800),
        ("snapshots installed", all.installs, 30),
        ("leases that ran out", all.expired, 60),
    ];
    for (what, count, a_hundred) in floors {
        assert!(count * 100 >= a_hundred * SEEDS_OF_USERS, "only {count} {what} in {SEEDS_OF_USERS} seeds");
    }
}

// R30 of cases.tsv.
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_minority_whose_stores_rot_is_whole_again_without_an_operator() {
    let seeds = (1..).filter(|seed| World::new(*seed, InitialSize::Drawn, false).has_rot());
    let all = sum_of(seeds.take(SEEDS_OF_ROT as usize));
    println!("{SEEDS_OF_ROT} seeds with rot: {all:?}");
    let Stats { rotted, rot_unmet, rot_found, repaired, .. } = all;
    println!("{rotted} stores rotted: {rot_found} were found, {rot_unmet} where nothing is");
    assert!(repaired >= rot_found, "{rot_found} stores were damaged, {repaired} were replaced");
    println!("score: minority damage repaired {repaired} >={REPAIRS} ok");
    assert!(repaired >= REPAIRS, "only {repaired} of {rotted}");
}

// R30 of cases.tsv.
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_minority_whose_logs_rot_forgets_nothing_or_is_replaced() {
    let seeds = (1..).filter(|seed| World::new(*seed, InitialSize::Drawn, false).has_log_rot());
    let all = sum_of(seeds.take(SEEDS_OF_LOG_ROT as usize));
    println!("{SEEDS_OF_LOG_ROT} seeds with logs that rot: {all:?}");
    let floors = [
        ("sealed segments", all.logs_rotted_sealed, 50),
        ("newest segments", all.logs_rotted_newest, 50),
        ("newest batches", all.logs_rotted_last, 50),
        ("logs that were whole where they are needed", all.logs_unharmed, 50),
    ];
    for (what, count, floor) in floors {
        assert!(count >= floor, "only {count} {what} in {SEEDS_OF_LOG_ROT} seeds");
    }
    let Stats { logs_lost, logs_replaced, .. } = all;
    assert_eq!(logs_lost, logs_replaced);
    println!("score: members-replaced-for-a-damaged-log {logs_replaced} >={REPLACEMENTS} ok");
    assert!(logs_replaced >= REPLACEMENTS, "only {logs_replaced}");
}
