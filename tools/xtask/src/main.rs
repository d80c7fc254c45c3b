// SPDX-License-Identifier: Apache-2.0
//! The tasks of this repository: `cargo xtask test | setup | full | rules | sabotage | dist`.

use std::process::ExitCode;

use xtask::dist::Source;
use xtask::setup::{self, Consent};
use xtask::{Outcome, TaskError, dist, full, parts, root, rules, sabotage};

const USAGE: &str = "\
Usage: cargo xtask TASK

  test                   `cargo test` and every other check, as CI runs them
  test PART              one of: licence supply features fmt cargo unit daemon
                         process sim lint fuzz loom package api python
  test PART NAME         the tests of that part whose names contain NAME
  test quick             licence, fmt, cargo and lint
  full [ROW]             the long runs of tests/full.tsv; it resumes, and writes
                         target/full/SCORECARD.md
  setup [NAME...]        install what `test` needs, or one part or fixture
  rules                  each rule of tests/rules, with the tests that prove it
  sabotage [NAME]        which test catches each planted mistake
  sabotage --first-tier  which of them `cargo test` alone catches
  dist                   archive, Debian package, images and chart, in
                         target/packages
  dist --tag TAG         the same for amd64 and arm64; TAG is v and the version
  dist --from DIR        the same from the binaries in DIR

test, full and setup ask before they install anything. --yes agrees in advance.
Exit codes: 0 passed, 1 a check failed, 2 the task could not run.";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let mut words: Vec<&str> = args.iter().map(String::as_str).collect();
    if words.iter().any(|word| matches!(*word, "--help" | "-h")) {
        println!("{USAGE}");
        return ExitCode::SUCCESS;
    }
    let consent = if words.contains(&"--yes") { Consent::Given } else { Consent::Ask };
    words.retain(|word| *word != "--yes");
    let outcome = match words.as_slice() {
        ["test"] => parts::run(None, None, consent),
        ["test", part] => parts::run(Some(part), None, consent),
        ["test", part, filter] => parts::run(Some(part), Some(filter), consent),
        ["full"] => full::run(None, consent),
        ["full", row] => full::run(Some(row), consent),
        ["setup"] => setup::run(&parts::names(), consent),
        ["setup", names @ ..] => set_up(names, consent),
        ["dist"] => dist::run(Source::Host).map(|()| true),
        ["dist", "--tag", tag] => dist::run(Source::Tag(tag)).map(|()| true),
        ["dist", "--from", dir] => dist::run(Source::Built(dir.as_ref())).map(|()| true),
        ["rules"] => print_rules(),
        ["sabotage"] => sabotage::run(None),
        ["sabotage", "--first-tier"] => sabotage::first_tier::run(),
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

fn set_up(names: &[&str], consent: Consent) -> Outcome<bool> {
    let mut known = setup::names();
    known.extend(parts::names());
    if let Some(unknown) = names.iter().find(|name| !known.contains(*name)) {
        let known = Vec::from_iter(known).join(" ");
        return Err(TaskError::Usage(format!("no part, package or fixture {unknown:?}; there are: {known}")));
    }
    setup::run(names, consent)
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
