// SPDX-License-Identifier: Apache-2.0
//! Checks that seeds find planted mistakes: in hosts, in the core, and in the store under it.
//!
//! Owns      the kind of seeds for each mistake. Some mistakes concern disk images that random crashes rarely
//!           produce. The crash explorer of the engine finds those.
//! Holds     each mistake is found within [`SEEDS_MAX`] seeds, counted from one.
//! Never     looks for all mistakes, except with `CAIRN_MUTANTS=all` or `CAIRN_FULL=1`. Normal runs look only for
//!           mistakes that are found quickly.

use cairn_engine::mutants::{self, search_for, search_for_planted};
use cairn_sim::{bare, node::HostMutant, run, swarm::InitialSize, world::World};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The most seeds until a mistake must be found.
const SEEDS_MAX: u64 = 5_000;
/// The most seeds for a quickly found mistake in a normal run. A search ends at its first find, so the margin is free.
/// It is wide, because each change of the core's messages moves the first seed that finds a mistake.
const SEEDS_QUICK: u64 = 500;
/// The same for replicas alone, where a seed takes a few milliseconds.
const SEEDS_QUICK_RAFT: u64 = 1_000;

/// The most seeds for a mistake in the host in a normal run.
const SEEDS_HOST: u64 = 300;

/// The kind of seeds for a mistake.
#[derive(Clone, Copy, PartialEq, Eq)]
enum In {
    /// A single member.
    Member,
    /// Clusters.
    Cluster,
    /// Clusters that lose all members except one.
    Forced,
    /// Replicas alone.
    Raft,
    /// Replicas whose leader is cut off, and whose clock stands still.
    Paused,
}

impl In {
    fn name(self) -> &'static str {
        match self {
            In::Member => "sim",
            In::Cluster => "cluster",
            In::Forced => "forced",
            In::Raft => "raft",
            In::Paused => "paused",
        }
    }
}

/// Each mistake, the kind of seeds that find it, and whether a few seeds are enough.
const MISTAKES: &[(&str, In, bool)] = &[
    ("messages-before-their-term-is-durable", In::Raft, false),
    ("messages-sent-with-the-write-before-theirs", In::Raft, false),
    ("campaign-during-a-write-of-the-log", In::Raft, true),
    ("acknowledged-before-the-sync", In::Raft, true),
    ("vote-forgotten", In::Raft, true),
    ("commit-behind-applied-at-open", In::Cluster, true),
    ("kept-request-found-by-index-alone", In::Cluster, false),
    ("proposed-again-to-the-next-leader", In::Raft, true),
    ("read-answered-by-a-new-leader", In::Raft, true),
    ("read-context-reused", In::Raft, true),
    ("read-context-of-another-boot", In::Raft, true),
    ("read-shortcut-ignores-the-term", In::Paused, true),
    ("read-shortcut-counts-a-learner", In::Paused, true),
    ("read-shortcut-without-a-majority", In::Paused, true),
    ("promotion-not-told-to-raft", In::Raft, true),
    ("learner-counted", In::Raft, true),
    ("removed-id-forgotten", In::Cluster, true),
    ("force-leaves-changes-pending", In::Forced, true),
    ("old-snapshot-installed", In::Cluster, true),
    ("announced-what-is-not-durable", In::Raft, false),
    ("deposed-leader-ends-leases", In::Cluster, true),
    ("lease-not-extended-by-a-new-leader", In::Cluster, true),
    ("end-of-any-lease-of-that-id", In::Cluster, true),
    ("ended-lease-kept-alive", In::Cluster, true),
    ("repair-drops-the-log", In::Cluster, true),
    ("repair-keeps-an-old-term", In::Cluster, false),
    ("repair-takes-an-old-store", In::Cluster, false),
    ("revoke-leaves-a-key", In::Member, true),
    ("alarm-not-stored", In::Member, true),
    ("change-of-users-not-stored", In::Cluster, true),
    ("watch-compaction-passed-over", In::Member, true),
    ("watch-progress-while-lagging", In::Member, true),
    ("watch-begins-one-revision-late", In::Cluster, true),
    ("watch-future-start-ignored", In::Member, true),
    ("watch-lagging-dropped", In::Member, true),
    ("watch-revision-in-two-responses", In::Member, true),
    ("revision-from-the-newest-record", In::Member, false),
    ("tombstone-at-the-compact-revision-purged", In::Member, false),
    ("txn-range-not-checked", In::Member, true),
    ("wal-sync-skipped", In::Member, false),
    ("wal-segment-named-before-sync", In::Member, false),
    ("wal-segment-name-not-synced", In::Member, false),
    ("wal-segment-released-early", In::Member, false),
    ("wal-recovered-tail-not-synced", In::Member, false),
    ("wal-voided-entries-revived", In::Cluster, false),
    ("wal-install-not-noticed", In::Cluster, false),
    ("wal-loss-taken-for-a-torn-tail", In::Cluster, true),
    ("checkpoint-without-sync", In::Member, false),
    ("log-released-to-the-unconfirmed", In::Member, false),
    ("log-released-beyond-the-fold", In::Member, true),
    ("name-not-synced", In::Member, false),
];

/// The mistakes that must stop at an assertion of the core, before they break a rule, and the text of that assertion.
const ASSERTIONS: &[(&str, &str)] = &[
    ("vote-forgotten", "the log has the member's vote"),
    ("promotion-not-told-to-raft", "a new voter counts for Raft"),
    ("learner-counted", "a learner does not count for Raft"),
    ("removed-id-forgotten", "the store knows every id that a member had"),
    ("lease-not-extended-by-a-new-leader", "a new leader shortens no lease"),
    ("repair-keeps-an-old-term", "a member starts in no term before that of its last entry"),
    ("revoke-leaves-a-key", "no key outlives its lease"),
    ("alarm-not-stored", "a raised alarm survives a restart"),
    ("watch-compaction-passed-over", "a lagging watcher skips no revision"),
    ("watch-future-start-ignored", "a watcher gets no event from before its start"),
];

fn all() -> bool {
    let set = |name: &str, to: &str| std::env::var(name).is_ok_and(|v| v == to);
    set("CAIRN_MUTANTS", "all") || set("CAIRN_FULL", "1")
}

fn seeds(quick: u64) -> u64 {
    if all() { SEEDS_MAX } else { quick }
}

/// Runs seeds until one breaks a rule or panics.
fn search(seeds: u64, mut one: impl FnMut(u64) -> Result<(), String>) -> Result<(), String> {
    (1..=seeds).try_for_each(|seed| {
        let ran = catch_unwind(AssertUnwindSafe(|| one(seed)));
        ran.unwrap_or_else(|panic| Err(format!("seed {seed}: panic: {}", cairn_sim::text_of(&*panic))))
    })
}

fn whole(world: World) -> Result<(), String> {
    run(world).map(drop).map_err(|violation| violation.to_string())
}

fn run_seeds(place: In) -> Result<(), String> {
    let quick = if place == In::Raft { SEEDS_QUICK_RAFT } else { SEEDS_QUICK };
    search(seeds(quick), |seed| match place {
        In::Member => whole(World::new(seed, InitialSize::Of(1), false)),
        In::Cluster => whole(World::new(seed, InitialSize::Drawn, false)),
        In::Forced => whole(World::new(seed, InitialSize::LostButOne, false)),
        In::Raft => bare::run(seed).map(drop).map_err(|error| error.to_string()),
        In::Paused => bare::paused::run(seed).map(drop).map_err(|error| error.to_string()),
    })
}

/// Returns whether seeds find a mistake, and do so by its assertion if it has one.
fn is_found(name: &'static str, place: In) -> bool {
    let Some(found) = search_for_planted(name, place.name(), || run_seeds(place)) else { return false };
    let Some((_, assertion)) = ASSERTIONS.iter().find(|(known, _)| *known == name) else { return true };
    let has_stopped_there = found.contains(assertion);
    let result = if has_stopped_there { "stops at" } else { "DOES NOT STOP AT" };
    println!("assertion: {name} {result} \"{assertion}\"");
    // Some of the assertions exist only in debug builds.
    has_stopped_there || !cairn_engine::HAS_DEBUG_ASSERTIONS
}

/// Looks for the requested mistakes, and returns the names of those that were not found.
fn missed<'a>(mistakes: impl Iterator<Item = &'a (&'static str, In, bool)>) -> Vec<&'static str> {
    // A panic also counts as finding the mistake, so its message is not printed.
    std::panic::set_hook(Box::new(|_| ()));
    let wanted = mistakes.filter(|(name, _, quick)| mutants::is_wanted(name) && (*quick || all()));
    let missed = wanted.filter(|(name, place, _)| !is_found(name, *place));
    missed.map(|(name, ..)| *name).collect()
}

#[test]
fn mistakes_in_the_core_and_the_store_are_found() {
    let missed = missed(MISTAKES.iter());
    assert!(missed.is_empty(), "not found: {missed:?}");
    let looked = MISTAKES.iter().filter(|(.., quick)| *quick || all()).count();
    println!("score: mistakes-found {looked} >={looked} ok");
}

#[test]
fn every_mistake_of_the_core_has_seeds_that_look_for_it() {
    let listed = cairn_core::mutants::ALL.iter().chain(cairn_mvcc::mutants::ALL);
    for (name, _) in listed {
        assert!(MISTAKES.iter().any(|(known, ..)| known == name), "nobody looks for {name}");
    }
    for (name, _) in ASSERTIONS {
        assert!(MISTAKES.iter().any(|(known, ..)| known == name), "{name} is no mistake");
    }
    let quick = MISTAKES.iter().filter(|(.., quick)| *quick).count();
    assert!(quick >= 8, "{quick} are looked for in every run");
}

#[test]
fn mistakes_of_a_host_are_found() {
    let clusters = HostMutant::OF_CLUSTERS.iter().map(|one| (one, InitialSize::Drawn, "cluster"));
    let members = HostMutant::ALL.iter().map(|one| (one, InitialSize::Of(1), "sim"));
    let gap =
        (&("cluster-vote-despite-a-gap", HostMutant::VotesDespiteAGap), InitialSize::AllDamaged, "cluster");
    let mut missed = Vec::new();
    for ((name, mistake), founders, by) in clusters.chain(members).chain([gap]) {
        let look = || search(seeds(SEEDS_HOST), |seed| whole(World::sabotaged(seed, founders, *mistake)));
        if mutants::is_wanted(name) && search_for(name, by, look).is_none() {
            missed.push(name);
        }
    }
    assert!(missed.is_empty(), "not found: {missed:?}");
}
