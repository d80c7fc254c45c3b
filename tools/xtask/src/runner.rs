// SPDX-License-Identifier: Apache-2.0
//! Runs commands, shows their output and counts the tests in it.
//!
//! Owns      the reading of libtest's result lines, of the output of failed tests, of the log of skipped tests, and
//!           of score lines.
//! Holds     a command that fails without naming a failed test still counts as one failure.

use std::collections::VecDeque;
use std::fs;
use std::io::{BufRead, BufReader};
use std::ops::AddAssign;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use crate::timings::{self, StepTime};
use crate::{Outcome, TaskError};

/// A test that cannot run appends `NAME: REASON` to this file. libtest takes such a test for passed, so its report
/// is corrected here.
pub const SKIP_LOG: &str = "CAIRN_SKIP_LOG";

/// The seed of the tests that would otherwise take one from the clock. Unlike `CAIRN_SEED`, it shortens no test.
pub const RUN_SEED: &str = "CAIRN_RUN_SEED";

/// A line `score: NAME VALUE TARGET ok|miss|unreliable` in a test's output is a figure of the scorecard.
pub const SCORE: &str = "score: ";

/// A line with this prefix in a test's output reports a search for a planted mistake.
pub const SABOTAGE: &str = "sabotage: ";

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct TestCounts {
    pub passed: u64,
    pub failed: u64,
    pub skipped: u64,
}

impl TestCounts {
    /// The counts of a check without tests.
    pub fn one(passed: bool) -> TestCounts {
        TestCounts { passed: u64::from(passed), failed: u64::from(!passed), skipped: 0 }
    }

    /// Parses the counts of a line `test result: ok. 15 passed; 0 failed; 0 ignored; …`.
    pub fn parse_result_line(line: &str) -> Option<TestCounts> {
        let (_, counts) = line.strip_prefix("test result: ")?.split_once(". ")?;
        let count = |what: &str| {
            counts
                .split("; ")
                .find_map(|part| part.strip_suffix(what))
                .and_then(|n| n.trim().parse::<u64>().ok())
        };
        Some(TestCounts { passed: count("passed")?, failed: count("failed")?, skipped: count("ignored")? })
    }
}

impl AddAssign for TestCounts {
    fn add_assign(&mut self, other: TestCounts) {
        self.passed += other.passed;
        self.failed += other.failed;
        self.skipped += other.skipped;
    }
}

impl std::fmt::Display for TestCounts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} passed, {} failed, {} skipped", self.passed, self.failed, self.skipped)
    }
}

/// The result of one command.
#[derive(Default, Debug)]
pub struct CheckResult {
    pub counts: TestCounts,
    /// The text after [`SCORE`] in each such line of its output.
    pub scores: Vec<String>,
    /// The text after [`SABOTAGE`] in each such line.
    pub sabotage: Vec<String>,
    /// The reasons of skipped tests.
    pub skips: Vec<String>,
    /// The tests that failed.
    pub failures: Vec<TestFailure>,
}

impl CheckResult {
    /// The result of a check without tests.
    pub fn one(passed: bool) -> CheckResult {
        CheckResult { counts: TestCounts::one(passed), ..CheckResult::default() }
    }

    /// The result of a check that has failed for this reason.
    pub fn failed(reason: String) -> CheckResult {
        CheckResult { failures: vec![TestFailure::new(reason)], ..CheckResult::one(false) }
    }

    /// The result of a check that cannot run on this machine.
    pub fn skipped(reason: &str) -> CheckResult {
        let counts = TestCounts { skipped: 1, ..TestCounts::default() };
        CheckResult { counts, skips: vec![reason.to_owned()], ..CheckResult::default() }
    }
}

impl AddAssign for CheckResult {
    fn add_assign(&mut self, other: CheckResult) {
        self.counts += other.counts;
        self.scores.extend(other.scores);
        self.sabotage.extend(other.sabotage);
        self.skips.extend(other.skips);
        self.failures.extend(other.failures);
    }
}

/// A test that failed.
#[derive(PartialEq, Eq, Debug)]
pub struct TestFailure {
    pub name: String,
    /// Its first panic and the lines after that.
    pub panic: Vec<String>,
    /// The end of its output, unless `panic` has it.
    pub tail: VecDeque<String>,
    /// The lines between the two that were not kept.
    pub omitted_lines: usize,
}

/// Number of output lines kept of a failed test from its panic on. Logs of servers follow the panic.
const PANIC_LINES: usize = 40;
/// Number of lines kept at the end of its output.
const TAIL_LINES: usize = 20;

impl TestFailure {
    pub fn new(name: String) -> TestFailure {
        TestFailure { name, panic: Vec::new(), tail: VecDeque::new(), omitted_lines: 0 }
    }

    fn push_line(&mut self, line: &str) {
        let panics = line.starts_with("thread '") && line.contains(" panicked at ");
        if (panics || !self.panic.is_empty()) && self.panic.len() < PANIC_LINES {
            self.panic.push(line.to_owned());
            return;
        }
        if self.tail.len() == TAIL_LINES {
            self.tail.pop_front();
            self.omitted_lines += 1;
        }
        self.tail.push_back(line.to_owned());
    }
}

/// Reads the lines of libtest. It names a failed test first, and prints the test's output after all tests have run.
#[derive(Default)]
struct FailureParser {
    failures: Vec<TestFailure>,
    /// The test whose output is being read.
    current: Option<usize>,
}

impl FailureParser {
    fn push_line(&mut self, line: &str) {
        let failed = line.strip_prefix("test ").and_then(|l| l.strip_suffix(" ... FAILED"));
        // With `--quiet`, libtest prints the second form.
        if let Some(name) = failed.or_else(|| line.strip_suffix(" --- FAILED")) {
            self.failures.push(TestFailure::new(name.to_owned()));
        } else if let Some(name) = line.strip_prefix("---- ").and_then(|l| l.strip_suffix(" stdout ----")) {
            self.current = self.failures.iter().rposition(|f| f.name == name);
        } else if line == "failures:" || line == "successes:" {
            self.current = None;
        } else if let Some(failure) = self.current.map(|at| &mut self.failures[at]) {
            failure.push_line(line);
        }
    }
}

/// Makes a `cargo` command with these arguments, run at the top of the repository.
pub fn cargo(root: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.args(args).current_dir(root);
    // `cargo run` has described this package in the environment. Build scripts that watch these variables would run
    // again, and Cargo would then repeat the work of the same command in a shell.
    for name in std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
            command.env_remove(name);
        }
    }
    command
}

/// Runs git at the top of the repository, and returns what it prints.
pub(crate) fn git(root: &Path, args: &[&str]) -> Outcome<String> {
    let mut command = Command::new("git");
    command.args(args).current_dir(root);
    stdout_of(command)
}

/// Returns what a command prints, without the last line break. Fails if the command does.
pub(crate) fn stdout_of(mut command: Command) -> Outcome<String> {
    let program = command.get_program().display().to_string();
    let output = command.output().map_err(|e| TaskError::failed(&program, e))?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(TaskError::failed(program, format!("{} ({})", errors.trim(), output.status)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim_end().to_owned())
}

/// Runs a command that is one check. It passes if the command succeeds.
pub fn check(command: Command) -> Outcome<CheckResult> {
    timed_check(command).map(|(result, _)| result)
}

/// Does the same, and returns its time too.
pub(crate) fn timed_check(mut command: Command) -> Outcome<(CheckResult, StepTime)> {
    let begin = Instant::now();
    let ended = command.spawn().and_then(|child| timings::wait(child, begin));
    let (status, timing) = ended.map_err(|e| TaskError::failed(format!("{command:?}"), e))?;
    Ok((CheckResult::one(status.success()), timing))
}

/// Runs a `cargo test` command, shows its output, and counts its tests.
pub fn tests(root: &Path, command: Command) -> Outcome<CheckResult> {
    timed_tests(root, command).map(|(result, _)| result)
}

/// Does the same, and returns its time too.
pub(crate) fn timed_tests(root: &Path, command: Command) -> Outcome<(CheckResult, StepTime)> {
    run_and_count(root, command, |line| println!("{line}"))
}

/// Does the same, but shows the output in one piece at the end, because another command prints meanwhile.
pub(crate) fn tests_in_background(root: &Path, command: Command) -> Outcome<(CheckResult, StepTime)> {
    let mut output = String::new();
    let result = run_and_count(root, command, |line| output.extend([line, "\n"]));
    print!("{output}");
    result
}

/// Does the same, and passes each line to `show`.
fn run_and_count(
    root: &Path,
    mut command: Command,
    mut show: impl FnMut(&str),
) -> Outcome<(CheckResult, StepTime)> {
    let begin = Instant::now();
    let skip_log = SkipLog::begin(root)?;
    command.env(SKIP_LOG, &skip_log.path).stdout(Stdio::piped());
    let mut child = command.spawn().map_err(|e| TaskError::failed(format!("{command:?}"), e))?;
    let output = child.stdout.take().expect("stdout is piped");
    let mut result = CheckResult::default();
    let mut parser = FailureParser::default();
    let mut skipped = 0;
    for line in BufReader::new(output).lines() {
        let line = line.map_err(|e| TaskError::failed(format!("output of {command:?}"), e))?;
        let skip = skip_log.correct(&line)?;
        skipped += u64::from(skip.is_some());
        show(skip.as_ref().unwrap_or(&line));
        parser.push_line(&line);
        if let Some(counts) = TestCounts::parse_result_line(&line) {
            result.counts += counts;
        } else if let Some(score) = line.strip_prefix(SCORE) {
            result.scores.push(score.to_owned());
        } else if let Some((_, search)) = line.split_once(SABOTAGE) {
            result.sabotage.push(search.to_owned());
        }
    }
    let (status, timing) =
        timings::wait(child, begin).map_err(|e| TaskError::failed(format!("{command:?}"), e))?;
    if !status.success() && result.counts.failed == 0 {
        result.counts.failed = 1;
    }
    result.failures = parser.failures;
    result.skips = skip_log.end()?;
    // A test that skips in a thread with another name cannot be told from the others, but must not go uncounted.
    let skipped = skipped.max(u64::from(!result.skips.is_empty()));
    result.counts.passed = result.counts.passed.saturating_sub(skipped);
    result.counts.skipped += skipped;
    Ok((result, timing))
}

struct SkipLog {
    path: PathBuf,
}

impl SkipLog {
    fn begin(root: &Path) -> Outcome<SkipLog> {
        // Commands may run at the same time, so each has its own file.
        static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);
        let name =
            format!("skipped-{}-{}.log", std::process::id(), NEXT_NUMBER.fetch_add(1, Ordering::Relaxed));
        let path = root.join("target").join(name);
        fs::create_dir_all(root.join("target"))
            .and_then(|()| fs::write(&path, ""))
            .map_err(|e| at(&path, &e))?;
        Ok(SkipLog { path })
    }

    /// If `line` reports a test as passed that has skipped, returns the line that reports it as ignored.
    fn correct(&self, line: &str) -> Outcome<Option<String>> {
        let Some(name) = line.strip_prefix("test ").and_then(|rest| rest.strip_suffix(" ... ok")) else {
            return Ok(None);
        };
        let skips = fs::read_to_string(&self.path).map_err(|e| at(&self.path, &e))?;
        let reason = skips.lines().find_map(|skip| skip.strip_prefix(name)?.strip_prefix(": "));
        Ok(reason.map(|reason| format!("test {name} ... ignored, {reason}")))
    }

    fn end(self) -> Outcome<Vec<String>> {
        let text = fs::read_to_string(&self.path).map_err(|e| at(&self.path, &e))?;
        fs::remove_file(&self.path).map_err(|e| at(&self.path, &e))?;
        Ok(text.lines().map(str::to_owned).collect())
    }
}

/// Adds the file to an I/O error.
pub fn at(path: &Path, error: &std::io::Error) -> TaskError {
    TaskError::failed(path.display(), error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_line_is_counted_and_other_lines_are_not() {
        let line = "test result: FAILED. 14 passed; 1 failed; 2 ignored; 0 measured; 3 filtered out; finished in 0.0s";
        assert_eq!(
            TestCounts::parse_result_line(line),
            Some(TestCounts { passed: 14, failed: 1, skipped: 2 })
        );
        for other in ["test result: ", "test a::b ... ok", "", "passed; failed; ignored"] {
            assert_eq!(TestCounts::parse_result_line(other), None, "{other}");
        }
    }

    #[test]
    fn a_command_that_fails_before_any_test_is_one_failure() {
        let dir = std::env::temp_dir().join(format!("xtask-{}", std::process::id()));
        let mut command = Command::new("sh");
        command.args([
            "-c",
            "echo 'test result: ok. 2 passed; 0 failed; 0 ignored'; echo 'score: x 1 2 miss'; exit 1",
        ]);
        let (result, _) = run_and_count(&dir, command, |_| ()).expect("sh runs");
        fs::remove_dir_all(&dir).expect("the test made it");
        assert_eq!(result.counts, TestCounts { passed: 2, failed: 1, skipped: 0 });
        assert_eq!(result.scores, ["x 1 2 miss"]);
    }

    #[test]
    fn a_test_that_says_it_was_skipped_does_not_count_as_passed() {
        let dir = std::env::temp_dir().join(format!("xtask-skip-{}", std::process::id()));
        let mut command = Command::new("sh");
        let script =
            format!("echo no etcd >> \"${SKIP_LOG}\"; echo 'test result: ok. 2 passed; 0 failed; 0 ignored'");
        command.args(["-c", &script]);
        let (result, _) = run_and_count(&dir, command, |_| ()).expect("sh runs");
        fs::remove_dir_all(&dir).expect("the test made it");
        assert_eq!(result.counts, TestCounts { passed: 1, failed: 0, skipped: 1 });
        assert_eq!(result.skips, ["no etcd"]);
    }

    #[test]
    fn a_test_that_skips_twice_is_shown_and_counted_as_one_ignored_test() {
        let dir = std::env::temp_dir().join(format!("xtask-ignored-{}", std::process::id()));
        let script = format!(
            "printf 'a: no etcd\\na: no root\\n' >> \"${SKIP_LOG}\"
             echo 'test a ... ok'; echo 'test ab ... ok'; echo 'test result: ok. 2 passed; 0 failed; 0 ignored'"
        );
        let mut command = Command::new("sh");
        command.args(["-c", &script]);
        let mut shown = Vec::new();
        let (result, _) = run_and_count(&dir, command, |line| shown.push(line.to_owned())).expect("sh runs");
        fs::remove_dir_all(&dir).expect("the test made it");
        assert_eq!(shown[..2], ["test a ... ignored, no etcd", "test ab ... ok"]);
        assert_eq!(result.counts, TestCounts { passed: 1, failed: 0, skipped: 1 });
    }

    #[test]
    fn a_test_that_failed_is_kept_with_its_panic_and_the_end_of_what_it_said() {
        let script = "test a::good ... ok\ntest a::bad ... FAILED\n\nsuccesses:\n\n---- a::good stdout ----\nfine\n\n\
                      successes:\n    a::good\n\nfailures:\n\n---- a::bad stdout ----\n\
                      before\nthread 'a::bad' (7) panicked at a.rs:1:2:\nleft: 1\nfailures:\n    a::bad\n";
        let mut parser = FailureParser::default();
        script.lines().for_each(|line| parser.push_line(line));
        let lines = |lines: &[&str]| lines.iter().map(|&line| line.to_owned()).collect::<Vec<_>>();
        let panic = lines(&["thread 'a::bad' (7) panicked at a.rs:1:2:", "left: 1"]);
        let bad = TestFailure {
            name: "a::bad".to_owned(),
            panic,
            tail: lines(&["before"]).into(),
            omitted_lines: 0,
        };
        assert_eq!(parser.failures, [bad]);

        let mut parser = FailureParser::default();
        parser.push_line("b --- FAILED");
        parser.push_line("---- b stdout ----");
        parser.push_line("thread 'b' (7) panicked at b.rs:1:2:");
        (1..PANIC_LINES + TAIL_LINES + 5).for_each(|n| parser.push_line(&n.to_string()));
        let failure = &parser.failures[0];
        assert_eq!(
            (failure.panic.len(), failure.tail.len()),
            (PANIC_LINES, TAIL_LINES),
            "the log is cut between"
        );
        assert_eq!(failure.tail[0], (PANIC_LINES + 5).to_string());
        assert_eq!(failure.omitted_lines, 5);
    }
}
