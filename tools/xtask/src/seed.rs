// SPDX-License-Identifier: Apache-2.0
//! The seed of one run of the tests.
//!
//! Owns      its value, and the environment variables through which tests get it.
//! Holds     the same commit gets the same seed, so a failure in CI can be repeated.
//! Never     reads the clock.

use std::process::Command;

use crate::runner::{self, RUN_SEED};
use crate::{Outcome, TaskError, root};

#[derive(Clone, Copy)]
pub(crate) struct RunSeed(u64);

impl RunSeed {
    /// Prints and returns the seed that the user has set, or else the first 32 bits of the commit.
    pub(crate) fn choose() -> Outcome<RunSeed> {
        let seed = match std::env::var(RUN_SEED) {
            Ok(given) => given.parse().map_err(|e| TaskError::failed(RUN_SEED, e))?,
            Err(_) => seed_of_commit()?,
        };
        println!("==== {RUN_SEED}={seed}");
        Ok(RunSeed(seed))
    }

    pub(crate) fn apply(self, mut command: Command) -> Command {
        command.envs([RUN_SEED, "PROPTEST_RNG_SEED"].map(|variable| (variable, self.0.to_string())));
        command
    }
}

fn seed_of_commit() -> Outcome<u64> {
    let commit = runner::git(&root(), &["rev-parse", "HEAD"])?;
    let seed = commit.get(..8).and_then(|digits| u64::from_str_radix(digits, 16).ok());
    seed.ok_or_else(|| TaskError::Malformed(format!("git names the commit {commit:?}")))
}
