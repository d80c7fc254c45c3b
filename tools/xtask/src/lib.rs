// SPDX-License-Identifier: Apache-2.0
//! The tasks of `cargo xtask`, as a library, so that tests can run them too.
//!
//! Owns      the order of the checks and the sum of their results, and the scan for cited rules.
//! Never     depends on a crate of Cairn: a fresh checkout builds this first, so it should be small.

mod checks;
pub mod dist;
mod error;
pub mod full;
pub mod parts;
mod programs;
pub mod rules;
pub mod runner;
pub mod sabotage;
mod seed;
pub mod setup;
pub mod sources;
mod summary;
mod supply;
mod tiers;
mod timings;

use std::path::{Path, PathBuf};

pub use error::TaskError;

/// The result of a task, or the reason why it could not run.
pub type Outcome<T> = Result<T, TaskError>;

/// Returns the top directory of the repository.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the crate is at tools/xtask").to_owned()
}

/// Returns true under `CI=true`, where nobody can be asked and a missing tool is a failure.
pub fn is_ci() -> bool {
    std::env::var_os("CI").is_some_and(|value| value == "true")
}

/// Returns the directory in which Cargo builds.
fn target_dir() -> PathBuf {
    root().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}
