// SPDX-License-Identifier: Apache-2.0
//! The tasks of this repository: `cargo xtask test | full | rules | sabotage | dist`.
//!
//! Owns      the command line.
//! Never     does the work of a task: the library does.

use std::process::ExitCode;

use xtask::dist::Source;
use xtask::{Outcome, TaskError, dist, full, parts, root, rules, sabotage};

const USAGE: &str = "\
cargo xtask test [PART]      every check, or one of: licence supply fmt unit daemon process fuzz loom lint sim rustdoc doc
cargo xtask test quick       licence, fmt, unit and lint: for between changes
cargo xtask full [ROW]       the large numbers of tests/full.tsv, resumable; results in target/full/SCORECARD.md
cargo xtask rules            each rule of tests/rules on keys, clusters, users and TLS with the tests that prove it
cargo xtask sabotage [NAME]  each planted mistake in the tests that must catch it; fails if one is not caught
cargo xtask dist             builds the programs; makes archive, Debian package, images and chart in target/packages
cargo xtask dist --tag TAG   the same for amd64 and arm64, if TAG is v and the version
cargo xtask dist --from DIR  makes them from the programs in DIR, such as target/release";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    let outcome = match words.as_slice() {
        ["test"] => parts::run(None),
        ["test", part] => parts::run(Some(part)),
        ["full"] => full::run(None),
        ["full", row] => full::run(Some(row)),
        ["dist"] => dist::run(Source::Host),
        ["dist", "--tag", tag] => dist::run(Source::Tag(tag)),
        ["dist", "--from", dir] => dist::run(Source::Built(dir.as_ref())),
        ["rules"] => print_rules(),
        ["sabotage"] => sabotage::run(None),
        ["sabotage", name] => sabotage::run(Some(name)),
        _ => Err(TaskError::Usage(USAGE.to_owned())),
    };
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(reason) => {
            eprintln!("{reason}");
            ExitCode::from(2)
        }
    }
}

fn print_rules() -> Outcome<bool> {
    let report = rules::RuleCoverage::read(&root())?;
    println!("{}", report.table());
    let problems = report.problems();
    for problem in &problems {
        println!("{problem}");
    }
    Ok(problems.is_empty())
}
