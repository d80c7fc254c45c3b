// SPDX-License-Identifier: Apache-2.0
//! Planted mistakes, which test the tests.
//!
//! Owns      the engine's mistakes by name, the mistake that is planted on this thread, and the result line that a
//!           search for a mistake prints for `cargo xtask sabotage`.
//! Holds     1. without the feature `mutants`, `planted` is a constant and the mistakes do not exist;
//!           2. with it, a mistake is planted only if a test asks for it, and only on that test's thread.
//!              `CAIRN_PLANTED=NAME` plants one on every thread, as if it stood in the source.
//! Never     is part of a release.

#[cfg(feature = "mutants")]
use std::{
    fmt::Display,
    panic::{AssertUnwindSafe, catch_unwind},
    time::Instant,
};

/// Every mutant (a bug that tests can inject), and its effect.
#[cfg(feature = "mutants")]
pub const ALL: &[(&str, &str)] = &[
    ("wal-sync-skipped", "the group commit answers without its sync"),
    ("wal-segment-named-before-sync", "a segment gets its name before its header is durable"),
    ("wal-segment-name-not-synced", "the directory is not synced after a segment got its name"),
    ("wal-segment-released-early", "one segment more than allowed is let go"),
    ("wal-recycled-before-its-name-is-gone", "a released file is rewritten while its old name may come back"),
    ("wal-append-to-a-recovered-tail", "after a restart the log goes on in the segment that it found"),
    ("wal-goes-on-after-a-failed-sync", "a failed write or sync does not end the writing"),
    ("wal-recovered-tail-not-synced", "what is read at open is trusted without a sync"),
    ("wal-read-from-one-segment-late", "at open the oldest segment that is needed is passed over"),
    ("wal-voided-entries-revived", "after a restart, entries that others replaced are there again"),
    ("wal-install-not-noticed", "a store that came by a snapshot gets the log of the one before it"),
    (
        "wal-loss-taken-for-a-torn-tail",
        "damage to a batch that was durable is cut off as one that was never synced",
    ),
    ("slot-before-data", "a commit slot is written before the pages it points at are synced"),
    ("checkpoint-without-sync", "a checkpoint writes its slot and never syncs"),
    ("extent-reused-one-checkpoint-early", "a freed extent is written again one checkpoint too early"),
    ("readers-not-asked", "a freed extent is written again under a reader"),
    ("punch-early", "a hole is punched in pages that only later checkpoints give back"),
    ("hole-not-reserved", "a hole is written to without asking for room first"),
    ("relocated-not-released", "a node is copied out of the tail and its old pages stay in use"),
    ("truncate-early", "the file is cut where checkpoints that a crash could bring back have pages"),
    ("bitmap-in-place", "a region's bitmap is written over the version before it"),
    ("rejected-slot-kept", "a slot that recovery rejected stays on disk"),
    ("log-released-one-checkpoint-early", "the log is released up to the confirmed checkpoint itself"),
    ("log-released-to-the-unconfirmed", "the log is released up to a checkpoint whose slot is not synced"),
    (
        "log-released-beyond-the-fold",
        "the log is released up to what is applied, whether the tree file has it or not",
    ),
    ("name-not-synced", "the name of the tree file is not made durable"),
    ("created-in-place", "a new tree file is built under its own name"),
    (
        "meta-from-newest-commit",
        "a slot takes its applied index from the newest commit, not from the overlay",
    ),
    ("write-after-failed-sync", "a failed sync does not stop later writes"),
    ("dictionary-dropped-early", "a dictionary is dropped while one value still needs it"),
    ("tree-parent-checksum-ignored", "a node is read though its header page is not what its parent says"),
    ("tree-page-checksum-ignored", "a page of a node is read though it is not what its header page says"),
    ("tree-stale-node-taken", "a node of an older checkpoint is taken for the one that its parent means"),
];

/// Returns true if the mistake `name` is planted on this thread.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
pub(crate) const fn planted(_name: &'static str) -> bool {
    false
}

/// Returns true if the mistake `name` is planted on this thread.
#[cfg(feature = "mutants")]
pub(crate) fn planted(name: &'static str) -> bool {
    is_planted(ALL, name)
}

/// Returns true if the mutant `name` of the list `all` is planted on this thread. Other crates use it with their own
/// lists.
#[cfg(feature = "mutants")]
pub fn is_planted(all: &[(&str, &str)], name: &'static str) -> bool {
    debug_assert!(all.iter().any(|(known, _)| *known == name), "{name} is not in the list");
    PLANTED.get() == Some(name)
}

/// Runs `run` with the mutant `name` of any list planted on this thread.
#[cfg(feature = "mutants")]
pub fn with<R>(name: &'static str, run: impl FnOnce() -> R) -> R {
    PLANTED.set(Some(name));
    let _uproot = MutantGuard;
    run()
}

#[cfg(feature = "mutants")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<&'static str>> = std::cell::Cell::new(EVERYWHERE.as_deref());
}

#[cfg(feature = "mutants")]
static EVERYWHERE: std::sync::LazyLock<Option<String>> =
    std::sync::LazyLock::new(|| std::env::var("CAIRN_PLANTED").ok());

/// Returns true if tests should search for the mutant `name`. `CAIRN_MUTANT` limits the search to one mutant.
#[cfg(feature = "mutants")]
pub fn is_wanted(name: &str) -> bool {
    std::env::var("CAIRN_MUTANT").map_or(true, |wanted| wanted == name)
}

/// Runs `search`, which finds nothing in correct code, for the mutant `name`. Returns what it found or the text of its
/// panic, and `None` if it noticed nothing. `by` names the searching test.
#[cfg(feature = "mutants")]
pub fn search_for<E: Display>(
    name: &str,
    by: &str,
    search: impl FnOnce() -> Result<(), E>,
) -> Option<String> {
    let began = Instant::now();
    let found = match catch_unwind(AssertUnwindSafe(search)) {
        Ok(result) => result.err().map(|error| error.to_string()),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or(panic.downcast_ref::<&str>().copied());
            Some(text.unwrap_or("a panic without a text").to_owned())
        }
    };
    let first = |text: &String| text.lines().next().unwrap_or_default().to_owned();
    let caught_by = found.as_ref().map_or("NOT CAUGHT".to_owned(), first);
    println!("sabotage: {name}\t{by}\t{:.1}\t{caught_by}", began.elapsed().as_secs_f64());
    found
}

/// Plants the mutant `name` and then does the same as [`search_for`].
#[cfg(feature = "mutants")]
pub fn search_for_planted<E: Display>(
    name: &'static str,
    by: &str,
    search: impl FnOnce() -> Result<(), E>,
) -> Option<String> {
    with(name, || search_for(name, by, search))
}

/// Removes the planted mistake when it is dropped, even if the test panics.
#[cfg(feature = "mutants")]
struct MutantGuard;

#[cfg(feature = "mutants")]
impl Drop for MutantGuard {
    fn drop(&mut self) {
        PLANTED.set(None);
    }
}
