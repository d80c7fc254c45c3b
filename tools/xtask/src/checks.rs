// SPDX-License-Identifier: Apache-2.0
//! The parts of `cargo xtask test` that are commands of their own, such as rustfmt and clippy.
//!
//! Holds     `lint` compiles nothing that the tests have compiled: Cargo repeats the warnings of those builds.
//! Never     decides when a check runs: `parts` does.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::runner::{self, CheckResult, TestCounts, cargo};
use crate::timings::Timings;
use crate::{Outcome, TaskError, is_ci, programs, setup, sources, target_dir};

/// The Cargo features that exist only for tests. The last one is tokio's.
const TEST_FEATURES: [&str; 6] = ["sim", "mutants", "next", "failpoints", "test-support", "test-util"];

/// Checks that each source file names its licence.
pub(crate) fn licence(root: &Path, _: &Timings) -> Outcome<CheckResult> {
    let files = sources::tracked(root)?;
    let without = sources::without_licence(root, &files)?;
    for file in &without {
        println!("{file}: no SPDX-License-Identifier in its first lines");
    }
    Ok(CheckResult::one(without.is_empty()))
}

pub(crate) fn fmt(root: &Path, _: &Timings) -> Outcome<CheckResult> {
    runner::check(cargo(root, &["fmt", "--all", "--check"]))
}

/// Checks that no binary is built with planted mistakes, a simulated disk or another test feature. A build of the
/// whole workspace has the features of every smaller selection.
pub(crate) fn features(root: &Path, _: &Timings) -> Outcome<CheckResult> {
    let of_tests = test_features(root, "--edges=normal,dev")?;
    for control in ["cairn-engine/sim", "cairn-engine/mutants", "cairn-mvcc/mutants", "cairn-core/mutants"] {
        if !of_tests.iter().any(|feature| feature == control) {
            return Err(TaskError::Malformed(format!("`cargo tree` does not show {control} for the tests")));
        }
    }
    let of_builds = test_features(root, "--edges=normal")?;
    for feature in &of_builds {
        println!("`cargo build` turns on {feature}: ask for it under [dev-dependencies] only");
    }
    Ok(CheckResult::one(of_builds.is_empty()))
}

/// Returns the test features that are on along these edges of Cargo's graph, each as `CRATE/FEATURE`.
fn test_features(root: &Path, edges: &str) -> Outcome<Vec<String>> {
    let tree = ["tree", "--locked", "--workspace", "--prefix=none", "--format={f} {p}", edges];
    let mut found = Vec::new();
    for line in runner::stdout_of(cargo(root, &tree))?.lines() {
        let mut words = line.split(' ');
        let features = words.next().unwrap_or_default().split(',');
        let package = words.next().unwrap_or_default();
        found.extend(
            features.filter(|name| TEST_FEATURES.contains(name)).map(|name| format!("{package}/{name}")),
        );
    }
    found.sort();
    found.dedup();
    Ok(found)
}

/// Checks the types of the Python programs under `tools`, and lints them.
pub(crate) fn python(root: &Path, _: &Timings) -> Outcome<CheckResult> {
    let linters = match setup::fixture_path("python-linters") {
        Ok(linters) => linters,
        Err(reason) if is_ci() => return Ok(CheckResult::failed(reason.to_string())),
        Err(reason) => return Ok(CheckResult::skipped(&format!("python: {reason}"))),
    };
    let mut result = CheckResult::default();
    let mypy = ["mypy", "--strict", "--ignore-missing-imports", "--cache-dir=target/mypy"];
    for words in [&mypy[..], &["ruff", "check", "--no-cache"]] {
        let mut command = Command::new(linters.join(words[0]));
        command.args(&words[1..]).arg("tools").current_dir(root);
        result += runner::check(command)?;
    }
    Ok(result)
}

/// Fails at a warning of clippy in any code, or at a dead link in rustdoc.
pub(crate) fn lint(root: &Path, timings: &Timings) -> Outcome<CheckResult> {
    // With examples among the targets, the dependencies have the same features as for the tests.
    let product = ["build", "--lib", "--bins", "--examples"];
    let mut result = check_warnings(root, &product, "lint: the product", timings)?;
    // `--all-targets` would leave out the targets that have `test = false`.
    let tests = ["test", "--no-run", "--lib", "--test=*", "--bench=*"];
    result += check_warnings(root, &tests, "lint: the tests", timings)?;
    Ok(result)
}

/// Packages the library crates, and runs the README's example on them.
pub(crate) fn package(root: &Path, _: &Timings) -> Outcome<CheckResult> {
    let mut script = Command::new("nice");
    script
        .args(["-n19", "tools/package.sh"])
        .env("CARGO_TARGET_DIR", target_dir().join("packaging"))
        .current_dir(root);
    runner::check(script)
}

/// Runs a build, and fails if it has a warning or an error. Cargo also reports those of the crates that are up to date.
fn check_warnings(root: &Path, args: &[&str], step: &str, timings: &Timings) -> Outcome<CheckResult> {
    let mut command = programs::cargo_with_lints(root, args);
    command.args(["--quiet", "--message-format=json"]);
    // Running tests may be starting the binaries, so this build must not link them again.
    programs::set_output(&mut command, "lint");
    let (status, messages) = programs::run_cargo(step, command, timings)?;
    let diagnostics = diagnostics(&messages);
    diagnostics.iter().for_each(|text| print!("{text}"));
    Ok(CheckResult::one(status.success() && diagnostics.is_empty()))
}

/// Returns the texts of the compiler's warnings and errors, each once.
fn diagnostics(messages: &[Value]) -> BTreeSet<&str> {
    let of_compiler = messages.iter().filter(|message| message["reason"] == "compiler-message");
    of_compiler.filter_map(|message| message["message"]["rendered"].as_str()).collect()
}

/// Tests the lock-free parts of the engine, and the daemon's two schedulers, in many orders of events. This needs a
/// build of its own, because its configuration differs. Optimising that build would take longer than its tests.
pub(crate) fn loom(root: &Path, timings: &Timings) -> Outcome<CheckResult> {
    let mut command = cargo(root, &["test", "--quiet", "--lib"]);
    command.args(["--package=cairn-engine", "--package=cairn-scheduler"]);
    for (package, level) in [("cairn-engine", 0), ("zstd-sys", 0), ("loom", 2)] {
        command.arg(format!("--config=profile.dev.package.{package}.opt-level={level}"));
    }
    command.args(["--target-dir=target/loom", "loom_tests"]).env("RUSTFLAGS", "--cfg loom");
    let (mut result, timing) = runner::tests_in_background(root, command)?;
    timings.record("loom", timing);
    if result.counts == TestCounts::default() {
        println!("no test is called loom_tests");
        result.counts.failed = 1;
    }
    Ok(result)
}
