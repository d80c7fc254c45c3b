// SPDX-License-Identifier: Apache-2.0
//! Checks the dependencies with `cargo-deny`: licences, sources, duplicate versions, and known vulnerabilities.
//!
//! Owns      the calls of that program. `deny.toml` has the rules.
//! Holds     advisories are only reported as fine if they were checked.
//! Never     fetches the database of advisories, unless `CAIRN_FETCH_ADVISORIES` is set.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::runner::{CheckResult, check};
use crate::timings::Timings;
use crate::{Outcome, setup};

/// Runs the part `supply` of `cargo xtask test`.
pub(crate) fn run(root: &Path, _: &Timings) -> Outcome<CheckResult> {
    if !setup::is_installed("cargo-deny") {
        return Ok(CheckResult::skipped("supply: cargo-deny is missing"));
    }
    let deny = |args: &[&str]| {
        let mut command = Command::new("cargo-deny");
        command.args(["--locked", "check"]).args(args).current_dir(root).env("PATH", setup::search_path());
        check(command)
    };
    // Some allowed licences occur only in `benches/rivals/peers`.
    let mut result = deny(&["--allow=license-not-encountered", "licenses", "sources", "bans"])?;
    result += if env::var_os("CAIRN_FETCH_ADVISORIES").is_some() {
        deny(&["advisories"])?
    } else if has_advisory_database() {
        deny(&["--disable-fetch", "advisories"])?
    } else {
        CheckResult::skipped("advisories: there is no database here; CAIRN_FETCH_ADVISORIES=1 fetches it")
    };
    Ok(result)
}

fn has_advisory_database() -> bool {
    let home = env::var_os("CARGO_HOME").map(PathBuf::from).or_else(|| Some(env::home_dir()?.join(".cargo")));
    let databases = home.and_then(|home| home.join("advisory-dbs").read_dir().ok());
    databases.into_iter().flatten().flatten().any(|entry| entry.path().join("crates").is_dir())
}
