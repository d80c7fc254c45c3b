// SPDX-License-Identifier: Apache-2.0
//! The end of the output of `cargo xtask test`.
//!
//! Owns      its order: scorecard, skips, output of failed tests, a line for each part, names of failed tests, sum.
//! Holds     1. a log that is cut to its last lines still names the failed tests, with the start of their panics;
//!           2. the last line is `N passed, N failed, N skipped` over all parts.

use std::time::Duration;

use crate::runner::{CheckResult, TestCounts, TestFailure};

/// A part that has run: its name, its time and its result.
pub(crate) type PartResult = (&'static str, Duration, CheckResult);

/// Some CI systems show 25 lines. The list of failures gets those between its heading and the sum.
const FAILURE_LINES_MAX: usize = 23;
const LINE_CHARS_MAX: usize = 300;

/// Returns the text, and the counts of all parts together.
pub(crate) fn summarize(parts: Vec<PartResult>) -> (String, TestCounts) {
    let mut sum = CheckResult::default();
    let mut part_lines = Vec::new();
    for (name, took, mut result) in parts {
        part_lines.push(format!("{name:<8} {:>7.1} s  {}", took.as_secs_f64(), result.counts));
        if result.counts.failed > 0 && result.failures.is_empty() {
            result.failures.push(TestFailure::new(format!("the part {name}; its output is further up")));
        }
        sum += result;
    }
    let with_output = sum.failures.iter().filter(|each| !each.panic.is_empty() || !each.tail.is_empty());
    let sections = [
        ("scorecard", scorecard(&sum.scores).lines().map(str::to_owned).collect()),
        ("skipped", sum.skips),
        ("the output of failed tests", with_output.flat_map(whole_output).collect()),
        ("parts", part_lines),
        ("failed", failure_list(&sum.failures)),
    ];
    let sections = sections.iter().filter(|(_, lines)| !lines.is_empty());
    let text: String =
        sections.map(|(title, lines)| format!("==== {title}\n{}\n", lines.join("\n"))).collect();
    (text + &sum.counts.to_string(), sum.counts)
}

fn whole_output(failure: &TestFailure) -> impl Iterator<Item = String> {
    // The tail may be the log of another server, or of a later start.
    let gap = (failure.omitted_lines > 0).then(|| format!("[{} lines omitted]", failure.omitted_lines));
    let lines = failure.panic.iter().cloned().chain(gap).chain(failure.tail.iter().cloned());
    let output = lines.map(|line| format!("    {line}"));
    std::iter::once(failure.name.clone()).chain(output)
}

/// Names every failure. The lines that are left show the start of each panic, without its backtrace.
fn failure_list(failures: &[TestFailure]) -> Vec<String> {
    let lines_each = (FAILURE_LINES_MAX / failures.len().max(1)).max(1);
    let is_of_message = |line: &String| line.trim() != "stack backtrace:";
    // A panic often quotes the whole log of a server, whose first lines say nothing about the failure.
    let is_telling = |line: &String| !line.trim_start().starts_with(r#"{"level":"info""#);
    let message = |failure| whole_output(failure).take_while(is_of_message).filter(is_telling);
    let lines = failures.iter().flat_map(|failure| message(failure).take(lines_each));
    lines.map(|line| line.chars().take(LINE_CHARS_MAX).collect()).collect()
}

/// Formats figures in columns: name, value, target, and whether the target is met.
fn scorecard(scores: &[String]) -> String {
    let rows: Vec<[String; 4]> = scores.iter().map(|score| cells(score)).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or_default();
    let name = width(0);
    let value = width(1);
    let target = width(2);
    let line = |[a, b, c, d]: &[String; 4]| format!("{a:<name$}  {b:>value$}  {c:<target$}  {d}");
    rows.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// Splits a figure into name, value, target and verdict. Value and target may have units: `gap 12 ms <=20 ms ok`.
fn cells(score: &str) -> [String; 4] {
    let words: Vec<&str> = score.split(' ').collect();
    let bound = words.iter().position(|word| word.starts_with(['<', '>'])).unwrap_or(words.len());
    // `cairn-bench` prints a dagger in place of a value that is unreliable.
    let is_value = |word: &&str| *word == "†" || word.parse::<f64>().is_ok();
    let number = words[..bound].iter().rposition(is_value).unwrap_or(bound);
    let verdict = words.len().saturating_sub(1).max(bound);
    [&words[..number], &words[number..bound], &words[bound..verdict], &words[verdict..]]
        .map(|part| part.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_stand_in_columns_with_their_units() {
        let scores = ["seeds 30000 >=30000 ok", "gap after kill -9 1238 ms <=2000 ms miss", "nothing"];
        let wanted = [
            "seeds                30000  >=30000    ok",
            "gap after kill -9  1238 ms  <=2000 ms  miss",
            "nothing                                ",
        ];
        assert_eq!(scorecard(&scores.map(str::to_owned)), wanted.join("\n"));
    }

    #[test]
    fn a_lone_failure_gets_all_of_the_last_lines() {
        let mut tests = CheckResult::one(false);
        let panic = (0..40).map(|line| format!("line {line}")).collect();
        tests.failures.push(TestFailure { panic, ..TestFailure::new("test a".to_owned()) });
        let (text, _) = summarize(vec![("unit", Duration::ZERO, tests)]);
        let last: Vec<&str> = text.lines().rev().take(25).collect();
        assert_eq!([last[24], last[23], last[1]], ["==== failed", "test a", "    line 21"]);
    }

    #[test]
    fn the_list_of_failures_leaves_out_the_routine_lines_of_a_server() {
        let panic = ["it ended", r#"{"level":"info"}"#, r#"{"level":"fatal"}"#].map(str::to_owned).into();
        let lines = failure_list(&[TestFailure { panic, ..TestFailure::new("test a".to_owned()) }]);
        assert_eq!(lines, ["test a", "    it ended", r#"    {"level":"fatal"}"#]);
    }

    #[test]
    fn the_last_lines_name_each_failure_with_its_panic_whatever_was_skipped() {
        let mut tests = CheckResult::one(false);
        (0..40).for_each(|_| tests += CheckResult::skipped("no root"));
        for name in ["a", "b", "c", "d", "e"] {
            let panic = (0..40).map(|line| format!("panic of {name}, line {line}")).collect();
            tests.failures.push(TestFailure { panic, ..TestFailure::new(format!("test {name}")) });
        }
        let parts = vec![("unit", Duration::ZERO, tests), ("lint", Duration::ZERO, CheckResult::one(false))];
        let (text, _) = summarize(parts);
        let last: Vec<&str> = text.lines().rev().take(25).collect();
        assert_eq!(last[..2], ["0 passed, 2 failed, 40 skipped", "the part lint; its output is further up"]);
        for line in ["==== failed", "test a", "    panic of a, line 1", "test e"] {
            assert!(last.contains(&line), "{line}: {text}");
        }
    }
}
