// SPDX-License-Identifier: Apache-2.0
//! Sorts the tests of a test binary into the three tiers.
//!
//! Owns      the meaning of `#[ignore = "…"]`, and the reading of libtest's lists.
//! Holds     every test that a binary lists has exactly one tier. An ignored test without a reason is an error.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use crate::runner::stdout_of;
use crate::{Outcome, TaskError};

/// The reason that leaves a test to the third tier. Any other reason leaves it to the second.
const FULL_ONLY: &str = "only `cargo xtask full` runs it";

/// The first command that runs a test.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Tier {
    CargoTest,
    XtaskTest,
    XtaskFull,
}

/// The tier of each test, by its full name.
pub(crate) type Tests = BTreeMap<String, Tier>;

/// Lists the tests of a binary. `is_default` is false for a target with `test = false`, which `cargo test` leaves out.
pub(crate) fn list(binary: &Path, is_default: bool) -> Outcome<Tests> {
    let all = output_of(binary, &["--list", "--format=terse"])?;
    let ignored = output_of(binary, &["--list", "--format=terse", "--ignored"])?;
    let mut selection = Vec::from_iter(names_in(&ignored));
    if selection.is_empty() {
        return sort(&all, "", is_default);
    }
    // The list lacks the reasons. libtest prints them when it is asked to run these tests, and ignores them.
    selection.extend(["--exact", "--color=never"]);
    sort(&all, &output_of(binary, &selection)?, is_default)
}

fn sort(list: &str, ignored_report: &str, is_default: bool) -> Outcome<Tests> {
    let usual = if is_default { Tier::CargoTest } else { Tier::XtaskTest };
    let mut tests = Tests::from_iter(names_in(list).map(|name| (name.to_owned(), usual)));
    for line in ignored_report.lines().filter_map(|line| line.strip_prefix("test ")) {
        let Some((name, rest)) = line.split_once(" ... ignored") else { continue };
        let Some(reason) = rest.strip_prefix(", ") else {
            return Err(TaskError::Malformed(format!(
                "{name} is ignored without a reason: write #[ignore = \"…\"]"
            )));
        };
        let tier = if reason == FULL_ONLY { Tier::XtaskFull } else { Tier::XtaskTest };
        tests.insert(name.to_owned(), tier);
    }
    Ok(tests)
}

fn names_in(list: &str) -> impl Iterator<Item = &str> {
    list.lines().filter_map(|line| line.strip_suffix(": test"))
}

fn output_of(binary: &Path, args: &[&str]) -> Outcome<String> {
    let mut command = Command::new(binary);
    command.args(args);
    stdout_of(command)
}

#[cfg(test)]
mod tests {
    use super::Tier::{CargoTest, XtaskFull, XtaskTest};
    use super::*;

    const LIST: &str = "a: test\nb: test\nc: test\n";

    #[test]
    fn the_reason_for_ignoring_a_test_and_its_target_decide_its_tier() {
        let report =
            format!("running 2 tests\ntest b ... ignored, needs root\ntest c ... ignored, {FULL_ONLY}\n");
        let tiers =
            |is_default| Vec::from_iter(sort(LIST, &report, is_default).expect("reasons").into_values());
        assert_eq!(tiers(true), [CargoTest, XtaskTest, XtaskFull]);
        assert_eq!(tiers(false), [XtaskTest, XtaskTest, XtaskFull]);
    }

    #[test]
    fn a_test_that_is_ignored_without_a_reason_is_an_error() {
        let error = sort(LIST, "test b ... ignored\n", true).expect_err("no reason");
        assert!(error.to_string().starts_with("b is ignored without a reason"), "{error}");
    }
}
