// SPDX-License-Identifier: Apache-2.0
//! `cargo xtask full`: runs the tests of `tests/full.tsv` with the large numbers, one row after another.
//!
//! Owns      `target/full/ROW` with the result of each row, and the table of all of them, `target/full/SCORECARD.md`.
//! Holds     1. a row that passed at this commit is not run again unless it is named;
//!           2. a row whose filter matches no test fails.
//! Never     counts a row as done if it ran with uncommitted changes.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use crate::dist::{self, Arch};
use crate::programs::{self, Suite, Variables};
use crate::runner::{self, CheckResult, TestCounts, at, cargo};
use crate::seed::RunSeed;
use crate::setup::{self, Consent};
use crate::timings::Timings;
use crate::{Outcome, TaskError, root};

/// One line of `tests/full.tsv`.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Row {
    name: String,
    package: String,
    /// The name of a test target, or `lib`.
    target: String,
    /// The filters for libtest, with spaces between them. One that ends in `::` names a module.
    filter: String,
    /// Packages and fixtures of `cargo xtask setup`, and the builds `daemon`, `arm` and `rivals`.
    needs: Vec<String>,
    what: String,
}

/// The result of a row's last run.
#[derive(Clone, PartialEq, Eq, Debug)]
struct RowResult {
    commit: String,
    date: String,
    seconds: u64,
    counts: TestCounts,
    scores: Vec<String>,
}

/// Runs one row, or all rows that are not done. Returns true if every row that ran has passed.
pub fn run(only: Option<&str>, consent: Consent) -> Outcome<bool> {
    let root = root();
    let rows = rows(&root)?;
    if let Some(name) = only
        && !rows.iter().any(|row| row.name == name)
    {
        let names: Vec<&str> = rows.iter().map(|row| row.name.as_str()).collect();
        return Err(TaskError::Usage(format!(
            "no row {name:?} in tests/full.tsv; there are: {}",
            names.join(" ")
        )));
    }
    let (commit, clean) = commit(&root)?;
    let mut due = Vec::new();
    for row in &rows {
        let done = load(&root, row)?.is_some_and(|s| clean && s.commit == commit && passed(s.counts));
        if only.map_or(!done, |name| name == row.name) {
            due.push(row);
        }
    }
    // One question at the start, because nobody waits for hours to answer another. A row fails if it lacks a tool.
    setup::run(&Vec::from_iter(due.iter().flat_map(|row| row.setup())), consent)?;
    let seed = RunSeed::choose()?;
    let mut all_passed = true;
    for row in due {
        println!("==== {}: {}", row.name, row.what);
        let state = run_row(&root, row, &commit, seed)?;
        println!("==== {}: {} in {} s", row.name, state.counts, state.seconds);
        all_passed &= passed(state.counts);
        save(&root, row, &state)?;
        write_scorecard(&root, &rows)?;
    }
    Ok(all_passed)
}

/// Returns the name of the first row that selects a test.
pub(crate) fn row_of(root: &Path, suite: &Suite, test: &str) -> Outcome<Option<String>> {
    let selects = |row: &Row| row.filter.split(' ').any(|filter| test.contains(filter));
    let is_of_suite = |row: &Row| row.package == suite.package && row.target == suite.target;
    Ok(rows(root)?.into_iter().filter(is_of_suite).find(selects).map(|row| row.name))
}

impl Row {
    /// Returns the names of what `setup` must provide.
    fn setup(&self) -> Vec<&str> {
        let mut names = Vec::new();
        for need in &self.needs {
            match need.as_str() {
                "daemon" => names.extend(["process", setup::FULL]),
                "arm" => names.extend(["arm-tools", "arm-target"]),
                "rivals" => names.push("bbolt-rival"),
                name => names.push(name),
            }
        }
        names
    }

    /// Builds the binaries that the row's tests start.
    fn build(&self, root: &Path) -> Outcome<Variables> {
        let timings = Timings::default();
        let mut variables = Variables::new();
        for need in &self.needs {
            match need.as_str() {
                "daemon" => {
                    variables.push(programs::release_daemon(root, &timings)?);
                    variables.extend(programs::release_tools(root, &timings)?);
                }
                "arm" => variables.push(programs::unless_set("CAIRN_ARM_DIR", build_for_arm)?),
                "rivals" => {
                    variables.push(programs::rivals(root, &timings)?);
                    variables.push(("CAIRN_RIVALS_BBOLT", setup::fixture_path("bbolt-rival")?));
                }
                _ => {}
            }
        }
        Ok(variables)
    }
}

fn build_for_arm() -> Outcome<PathBuf> {
    let [daemon, ..] = dist::build_for(Arch::Arm64)?;
    Ok(daemon.parent().expect("a binary is in a directory").to_owned())
}

fn passed(counts: TestCounts) -> bool {
    counts.failed == 0 && counts.skipped == 0 && counts.passed > 0
}

fn run_row(root: &Path, row: &Row, commit: &str, seed: RunSeed) -> Outcome<RowResult> {
    let begin = Instant::now();
    let mut ran = match row.build(root) {
        Ok(binaries) => runner::tests(root, seed.apply(command_of(root, row, binaries)))?,
        Err(error) => {
            println!("{error}");
            CheckResult::one(false)
        }
    };
    if ran.counts == TestCounts::default() {
        println!("no test of {} matches {:?}", row.package, row.filter);
        ran.counts.failed = 1;
    }
    Ok(RowResult {
        commit: commit.to_owned(),
        date: jiff::Timestamp::now().strftime("%F").to_string(),
        seconds: begin.elapsed().as_secs(),
        counts: ran.counts,
        scores: ran.scores,
    })
}

fn command_of(root: &Path, row: &Row, binaries: Variables) -> Command {
    let mut command = cargo(root, &["test", "--release", "--package", &row.package, "--no-fail-fast"]);
    command.arg(if row.target == "lib" { "--lib".to_owned() } else { format!("--test={}", row.target) });
    // Cargo builds the binaries of the package with the features of its tests. They must not replace those of a release.
    programs::set_output(&mut command, "full-build");
    command.args(["--", "--show-output", "--include-ignored"]).args(row.filter.split(' '));
    command.envs(binaries).env("CAIRN_FULL", "1").env("PATH", setup::search_path());
    command
}

fn rows(root: &Path) -> Outcome<Vec<Row>> {
    let path = root.join("tests/full.tsv");
    let text = fs::read_to_string(&path).map_err(|e| at(&path, &e))?;
    text.lines()
        .skip(1)
        .map(|line| {
            let cells: Vec<&str> = line.split('\t').collect();
            let [name, package, target, filter, needs, what] = cells.as_slice() else {
                return Err(TaskError::Malformed(format!("{}: six cells, not {line:?}", path.display())));
            };
            Ok(Row {
                name: (*name).to_owned(),
                package: (*package).to_owned(),
                target: (*target).to_owned(),
                filter: (*filter).to_owned(),
                needs: needs.split(' ').filter(|need| *need != "-").map(str::to_owned).collect(),
                what: (*what).to_owned(),
            })
        })
        .collect()
}

/// Returns the commit, and whether the work tree equals it. The commit has a `+` at its end if it does not.
fn commit(root: &Path) -> Outcome<(String, bool)> {
    let head = runner::git(root, &["rev-parse", "--short=10", "HEAD"])?;
    let clean = runner::git(root, &["status", "--porcelain"])?.is_empty();
    Ok(if clean { (head, true) } else { (format!("{head}+"), false) })
}

const SCORECARD: &str = "target/full/SCORECARD.md";

fn state_path(root: &Path, row: &Row) -> PathBuf {
    root.join("target/full").join(&row.name)
}

fn load(root: &Path, row: &Row) -> Outcome<Option<RowResult>> {
    let path = state_path(root, row);
    match fs::read_to_string(&path) {
        Ok(text) => Ok(RowResult::parse(&text)),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(at(&path, &e)),
    }
}

fn save(root: &Path, row: &Row, state: &RowResult) -> Outcome<()> {
    let path = state_path(root, row);
    let dir = path.parent().expect("a state file is in a directory");
    fs::create_dir_all(dir).and_then(|()| fs::write(&path, state.text())).map_err(|e| at(&path, &e))
}

impl RowResult {
    fn text(&self) -> String {
        let TestCounts { passed, failed, skipped } = self.counts;
        let mut text =
            format!("{}\t{}\t{}\t{passed}\t{failed}\t{skipped}\n", self.commit, self.date, self.seconds);
        for score in &self.scores {
            text.push_str(score);
            text.push('\n');
        }
        text
    }

    /// Parses a result. Returns `None` for a file of another layout, so that the row runs again.
    fn parse(text: &str) -> Option<RowResult> {
        let mut lines = text.lines();
        let head: Vec<&str> = lines.next()?.split('\t').collect();
        let [commit, date, seconds, passed, failed, skipped] = head.as_slice() else { return None };
        let counts = TestCounts {
            passed: passed.parse().ok()?,
            failed: failed.parse().ok()?,
            skipped: skipped.parse().ok()?,
        };
        Some(RowResult {
            commit: (*commit).to_owned(),
            date: (*date).to_owned(),
            seconds: seconds.parse().ok()?,
            counts,
            scores: lines.map(str::to_owned).collect(),
        })
    }
}

/// Writes the table of every row's last run.
fn write_scorecard(root: &Path, rows: &[Row]) -> Outcome<()> {
    let states = rows.iter().map(|row| load(root, row)).collect::<Outcome<Vec<_>>>()?;
    let path = root.join(SCORECARD);
    fs::write(&path, scorecard(rows, &states)).map_err(|e| at(&path, &e))
}

fn scorecard(rows: &[Row], states: &[Option<RowResult>]) -> String {
    let mut out = String::from(
        "# Scorecard\n\nWritten by `cargo xtask full`. A figure is the test's own: name, value, target, ok or miss.\n\n\
         | row | what | result | figures | commit | date | seconds |\n|---|---|---|---|---|---|---|\n",
    );
    for (row, state) in rows.iter().zip(states) {
        let name = &row.name;
        let what = &row.what;
        match state {
            None => writeln!(out, "| {name} | {what} | not run | | | | |"),
            Some(s) => {
                let result = if passed(s.counts) { "ok".to_owned() } else { s.counts.to_string() };
                let figures = s.scores.join("<br>");
                writeln!(
                    out,
                    "| {name} | {what} | {result} | {figures} | {} | {} | {} |",
                    s.commit, s.date, s.seconds
                )
            }
        }
        .expect("a string takes all that is written");
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_is_read_back_as_it_was_written_and_rubbish_is_not_a_state() {
        let state = RowResult {
            commit: "0123456789".into(),
            date: "2026-11-24".into(),
            seconds: 90,
            counts: TestCounts { passed: 2, failed: 0, skipped: 0 },
            scores: vec!["requests 100000 100000 ok".into()],
        };
        assert_eq!(RowResult::parse(&state.text()), Some(state));
        for rubbish in ["", "a\tb\n", "c\td\tx\t1\t2\t3\n"] {
            assert_eq!(RowResult::parse(rubbish), None, "{rubbish:?}");
        }
    }

    #[test]
    fn the_scorecard_has_a_line_for_each_row_run_or_not() {
        let row = |name: &str| Row {
            name: name.into(),
            package: "p".into(),
            target: "t".into(),
            filter: "f".into(),
            needs: Vec::new(),
            what: "w".into(),
        };
        let failed = RowResult {
            commit: "c".into(),
            date: "d".into(),
            seconds: 1,
            counts: TestCounts { passed: 1, failed: 1, skipped: 0 },
            scores: vec!["x 1 2 miss".into()],
        };
        let text = scorecard(&[row("a"), row("b")], &[Some(failed), None]);
        assert!(
            text.contains("| a | w | 1 passed, 1 failed, 0 skipped | x 1 2 miss | c | d | 1 |\n"),
            "{text}"
        );
        assert!(text.ends_with("| b | w | not run | | | | |\n"), "{text}");
    }

    #[test]
    fn the_rows_of_the_table_are_whole_and_each_stands_once() {
        let rows = rows(&root()).expect("tests/full.tsv is read");
        let mut names: Vec<&str> = rows.iter().map(|row| row.name.as_str()).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), rows.len());
        assert!(!rows.is_empty());
    }

    #[test]
    fn setup_knows_what_each_row_needs() {
        let mut known = setup::names();
        known.extend(["process", setup::FULL]);
        for row in rows(&root()).expect("tests/full.tsv is read") {
            assert!(row.setup().iter().all(|name| known.contains(name)), "{}: {:?}", row.name, row.needs);
        }
    }

    #[test]
    #[ignore = "needs git"]
    fn every_row_names_a_test_that_exists() {
        let tests = crate::rules::test_names(&root()).expect("the sources are read");
        let files = crate::sources::tracked(&root()).expect("the files are listed");
        let exists = |filter: &str| match filter.strip_suffix("::") {
            Some(module) => {
                let path = module.replace("::", "/");
                let endings = [format!("/{path}.rs"), format!("/{path}/mod.rs")];
                files.iter().any(|file| endings.iter().any(|ending| file.ends_with(ending)))
            }
            None => tests.iter().any(|test| test.contains(filter)),
        };
        for row in rows(&root()).expect("tests/full.tsv is read") {
            assert!(row.filter.split(' ').all(exists), "no test is called {}", row.filter);
        }
    }
}
