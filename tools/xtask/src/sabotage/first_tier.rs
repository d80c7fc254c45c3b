// SPDX-License-Identifier: Apache-2.0
//! `cargo xtask sabotage --first-tier`: counts the planted mistakes with which plain `cargo test` would fail.
//!
//! Owns      the tests that are tried for each list of mistakes.
//! Holds     a mistake counts as caught only if a test of the first tier passes without it and fails with it.
//! Never     tries every test, so the count is a lower bound.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use super::{LISTS, names_of};
use crate::programs::{self, Suite};
use crate::tiers::Tier;
use crate::timings::Timings;
use crate::{Outcome, TaskError, root};

const CAUGHT_PERCENT_MIN: usize = 80;
/// A mistake that makes a test hang for this long is caught too.
const TEST_TIME_MAX: Duration = Duration::from_mins(10);

/// Plants each mistake in turn. Returns true if enough of them are caught.
pub fn run() -> Outcome<bool> {
    let root = root();
    let suites = programs::first_tier(&root, &Timings::default())?;
    let mut sound_tests = BTreeSet::new();
    let mut planted = 0;
    let mut caught = 0;
    for &(list, least) in LISTS {
        for mistake in names_of(&root, list, least)? {
            planted += 1;
            let Some((suite, test)) = find_failure(&root, &suites, list, &mistake)? else {
                println!("{mistake}: not caught");
                continue;
            };
            let is_new = sound_tests.insert(test);
            if is_new && !passes(&root, suite, test, "")? {
                return Err(TaskError::failed(test, "it fails without a mistake too"));
            }
            println!("{mistake}: {test}");
            caught += 1;
        }
    }
    println!("`cargo test` catches at least {caught} of {planted} planted mistakes");
    Ok(caught * 100 >= planted * CAUGHT_PERCENT_MIN)
}

fn find_failure<'s>(
    root: &Path,
    suites: &'s [Suite],
    list: &str,
    mistake: &str,
) -> Outcome<Option<(&'s Suite, &'s str)>> {
    for (target, prefix) in candidates(list, mistake) {
        for suite in suites.iter().filter(|suite| suite.target == *target) {
            for (test, tier) in &suite.tests {
                let is_candidate = *tier == Tier::CargoTest && test.starts_with(prefix);
                if is_candidate && !passes(root, suite, test, mistake)? {
                    return Ok(Some((suite, test)));
                }
            }
        }
    }
    Ok(None)
}

/// Returns targets and prefixes of test names. The order only saves time.
fn candidates(list: &str, mistake: &str) -> &'static [(&'static str, &'static str)] {
    match list {
        "engine/src/mutants.rs" if mistake.starts_with("wal-") => &[("storage", "wal::")],
        "engine/src/mutants.rs" if mistake.starts_with("tree-") => &[("storage", "tree::damage")],
        "engine/src/mutants.rs" => &[("storage", "store::")],
        "engine/mvcc/src/mutants.rs" => &[("mvcc", ""), ("simulator", "seeds::")],
        "server/core/src/mutants.rs" => &[("simulator", "")],
        // Only their model finds the mistakes of backups, and it is in the second tier.
        _ => &[],
    }
}

fn passes(root: &Path, suite: &Suite, test: &str, mistake: &str) -> Outcome<bool> {
    let mut command = suite.command(root, &[test], TEST_TIME_MAX);
    command.env("CAIRN_PLANTED", mistake).env("RUST_BACKTRACE", "0");
    let status = command.stdout(Stdio::null()).stderr(Stdio::null()).status();
    let status = status.map_err(|e| TaskError::failed(test, e))?;
    // These are the exit codes of `timeout` if it could not start the test.
    if let Some(125..=127) = status.code() {
        return Err(TaskError::failed(test, format!("it could not be started ({status})")));
    }
    Ok(status.success())
}
