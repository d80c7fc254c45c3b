// SPDX-License-Identifier: Apache-2.0
//! `cargo xtask test`: runs every check of the repository, and prints one line that sums them up.
//!
//! Owns      the list of parts, and when each runs. Tests of servers mostly wait, so the parts that only compute
//!           run at the same time with a low priority, and so does the build of the release daemon. The process
//!           tests that wait most run beside the others.
//! Holds     all parts run, even after one has failed, unless a tool is missing or the code does not compile.
//! Never     runs the large numbers: `full` does.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use parking_lot::Mutex;

use crate::programs::{self, Profile, Program, Programs, Variables};
use crate::runner::{self, CheckResult, TestCounts, TestFailure, cargo};
use crate::summary::{PartResult, summarize};
use crate::timings::{StepTime, Timings};
use crate::{Outcome, TaskError, prefetch, root, setup, sources, supply};

struct Part {
    name: &'static str,
    lane: Lane,
    /// How long it takes on two cores. Only the estimate of the time left uses this.
    minutes: u64,
    work: PartWork,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Lane {
    /// Before anything is compiled.
    First,
    Foreground,
    /// Two of these run at a time. Those that keep only one core busy start first.
    Background,
}

enum PartWork {
    Check(fn(&Path) -> Outcome<CheckResult>),
    /// A check that compiles the code.
    Cargo(fn(&Path, Profile) -> Outcome<(CheckResult, StepTime)>),
    /// The test programs that [`part_of`] gives to this part.
    Tests,
}

#[rustfmt::skip]
const PARTS: &[Part] = &[
    Part { name: "licence", lane: Lane::First,      minutes: 0, work: PartWork::Check(licence) },
    Part { name: "supply",  lane: Lane::First,      minutes: 0, work: PartWork::Check(supply::run) },
    Part { name: "fmt",     lane: Lane::First,      minutes: 0, work: PartWork::Check(fmt) },
    Part { name: "python",  lane: Lane::First,      minutes: 0, work: PartWork::Check(python) },
    Part { name: "unit",    lane: Lane::Foreground, minutes: 5, work: PartWork::Tests },
    Part { name: "daemon",  lane: Lane::Foreground, minutes: 5, work: PartWork::Tests },
    Part { name: "process", lane: Lane::Foreground, minutes: 15, work: PartWork::Tests },
    Part { name: "sim",     lane: Lane::Background, minutes: 5, work: PartWork::Tests },
    Part { name: "fuzz",    lane: Lane::Background, minutes: 2, work: PartWork::Tests },
    Part { name: "loom",    lane: Lane::Background, minutes: 1, work: PartWork::Cargo(loom) },
    Part { name: "lint",    lane: Lane::Background, minutes: 2, work: PartWork::Cargo(lint) },
    Part { name: "rustdoc", lane: Lane::Background, minutes: 1, work: PartWork::Cargo(rustdoc) },
    Part { name: "doc",     lane: Lane::Background, minutes: 0, work: PartWork::Cargo(doc) },
];

/// The parts of `cargo xtask test quick`.
const QUICK: [&str; 4] = ["licence", "fmt", "unit", "lint"];
/// The programs of the part `process` that compute for under a third of their time. They run beside the others.
const SECOND_LANE: [&str; 11] = [
    "backups",
    "distant",
    "drills",
    "insight",
    "moving",
    "partitions",
    "roles",
    "scripts",
    "streams",
    "tour",
    "watches",
];
/// The lowest priority of a thread.
const NICEST: i32 = 19;

/// Returns the part that runs a test program. Every program has one.
fn part_of(test: &Program) -> &'static str {
    match (test.folder.as_str(), test.name.as_str()) {
        ("tests", "coverage" | "imports") => "unit",
        ("tests", _) => "process",
        ("tests/sim", _) | ("tools/backup", "model") => "sim",
        ("server", "daemon") => "daemon",
        (_, "fuzz") => "fuzz",
        _ => "unit",
    }
}

/// Runs one part, the quick ones, or all. Returns true if nothing failed and something passed.
pub fn run(only: Option<&str>) -> Outcome<bool> {
    let wanted = |part: &&Part| match only {
        None => true,
        Some("quick") => QUICK.contains(&part.name),
        Some(name) => name == part.name,
    };
    let chosen: Vec<&Part> = PARTS.iter().filter(wanted).collect();
    if chosen.is_empty() {
        let names: Vec<&str> = PARTS.iter().map(|p| p.name).collect();
        return Err(TaskError::Usage(format!(
            "no part {:?}; there are: quick {}",
            only.unwrap_or_default(),
            names.join(" ")
        )));
    }
    let begin = Instant::now();
    setup::install_for(&chosen.iter().map(|part| part.name).collect::<Vec<_>>())?;
    let mut run = TestRun {
        root: root(),
        chosen,
        profile: if only.is_none() { Profile::Ci } else { Profile::Dev },
        programs: Programs::default(),
        daemons: OnceLock::new(),
        timings: Timings::default(),
    };
    let mut done = run.lane(Lane::First)?;
    done.extend(run.build()?);
    let (foreground, background) = std::thread::scope(|scope| {
        let background = scope.spawn(|| run.background());
        (run.lane(Lane::Foreground), background.join().expect("a part does not panic"))
    });
    done.extend(foreground?.into_iter().chain(background?));
    println!("==== the slowest steps\n{}", run.timings.table(begin.elapsed()));
    let (summary, counts) = summarize(done);
    println!("{summary}");
    Ok(counts.failed == 0 && counts.passed > 0)
}

struct TestRun {
    root: PathBuf,
    chosen: Vec<&'static Part>,
    profile: Profile,
    programs: Programs,
    daemons: OnceLock<Outcome<Variables>>,
    timings: Timings,
}

impl TestRun {
    /// Builds the programs that the chosen parts need, if they need any.
    fn build(&mut self) -> Outcome<Option<PartResult>> {
        if !self.chosen.iter().any(|part| matches!(part.work, PartWork::Tests)) {
            return Ok(None);
        }
        let minutes =
            |lane| self.chosen.iter().filter(|part| part.lane == lane).map(|part| part.minutes).sum::<u64>();
        println!(
            "==== build; about {} min of tests follow",
            minutes(Lane::Foreground).max(minutes(Lane::Background))
        );
        let begin = Instant::now();
        self.programs = Programs::build(&self.root, self.profile, &self.timings)?;
        Ok(Some(("build", begin.elapsed(), CheckResult::one(true))))
    }

    /// Returns the daemons for the process tests. The first call builds them, and other calls wait for it.
    fn daemons(&self) -> Outcome<Variables> {
        self.daemons.get_or_init(|| programs::daemons(&self.root, self.profile, &self.timings)).clone()
    }

    /// Runs the chosen parts of one lane, one after the other.
    fn lane(&self, lane: Lane) -> Outcome<Vec<PartResult>> {
        let parts = || self.chosen.iter().filter(|part| part.lane == lane);
        let mut minutes_after: u64 = parts().map(|part| part.minutes).sum();
        let mut done = Vec::new();
        for part in parts() {
            minutes_after -= part.minutes;
            done.push(self.part(part, minutes_after)?);
        }
        Ok(done)
    }

    /// Builds what the process tests need, and runs the chosen parts of the background, all with a low priority.
    fn background(&self) -> Outcome<Vec<PartResult>> {
        // On Linux this concerns only this thread, and the threads and programs that it starts.
        rustix::process::setpriority_process(None, NICEST)
            .map_err(|e| TaskError::failed("setpriority", e))?;
        let has_process_tests = self.chosen.iter().any(|part| part.name == "process");
        if has_process_tests {
            // The foreground waits for the daemons, so no other work competes with their build.
            self.daemons()?;
        }
        let queue = Mutex::new(self.chosen.iter().filter(|part| part.lane == Lane::Background));
        let next = || queue.lock().next();
        let work = || std::iter::from_fn(next).map(|part| self.part(part, 0)).collect::<Outcome<Vec<_>>>();
        let (first, second) = std::thread::scope(|scope| {
            let second = scope.spawn(work);
            if has_process_tests {
                prefetch::run(&self.root, &self.timings);
            }
            (work(), second.join().expect("a part does not panic"))
        });
        let mut done: Vec<PartResult> = first?.into_iter().chain(second?).collect();
        done.sort_by_key(|(name, ..)| PARTS.iter().position(|part| part.name == *name));
        Ok(done)
    }

    /// Runs one part. The parts after it in its lane take `minutes_after`.
    fn part(&self, part: &Part, minutes_after: u64) -> Outcome<PartResult> {
        let daemons = if part.name == "process" { self.daemons()? } else { Variables::new() };
        let begin = Instant::now();
        let announce = |step: &str| {
            let left = minutes_after + part.minutes.saturating_sub(begin.elapsed().as_secs() / 60);
            match part.lane {
                Lane::First => println!("==== {}{step}", part.name),
                Lane::Foreground => println!("==== {}{step}; about {} min left", part.name, left.max(1)),
                Lane::Background => println!("==== {}{step}, in the background", part.name),
            }
        };
        let result = match part.work {
            PartWork::Check(check) => {
                announce("");
                check(&self.root)?
            }
            PartWork::Cargo(check) => {
                announce("");
                let (result, timing) = check(&self.root, self.profile)?;
                self.timings.record(part.name, timing);
                result
            }
            PartWork::Tests => self.tests(part, &daemons, announce)?,
        };
        Ok((part.name, begin.elapsed(), result))
    }

    fn tests(
        &self,
        part: &Part,
        daemons: &Variables,
        announce: impl Fn(&str) + Sync,
    ) -> Outcome<CheckResult> {
        let mut tests: Vec<&Program> =
            self.programs.tests.iter().filter(|test| part_of(test) == part.name).collect();
        if tests.is_empty() {
            return Err(TaskError::Malformed(format!("the part {} has no tests: see `part_of`", part.name)));
        }
        tests.sort_by_key(|test| prefetch::USERS.contains(&test.name.as_str()));
        let count = tests.len();
        let started = AtomicUsize::new(0);
        let run_all = |tests: Vec<&Program>| -> Outcome<CheckResult> {
            let mut sum = CheckResult::default();
            for test in tests {
                let number = started.fetch_add(1, Ordering::Relaxed) + 1;
                announce(&format!(" {number} of {count}: {} in {}", test.name, test.folder));
                sum += self.test_program(part, test, daemons)?;
            }
            Ok(sum)
        };
        let (second_lane, first_lane) = tests.into_iter().partition(|test| is_in_second_lane(test));
        std::thread::scope(|scope| {
            let second = scope.spawn(|| run_all(second_lane));
            let mut sum = run_all(first_lane)?;
            sum += second.join().expect("a part does not panic")?;
            Ok(sum)
        })
    }

    fn test_program(&self, part: &Part, test: &Program, daemons: &Variables) -> Outcome<CheckResult> {
        let name = format!("{} in {}", test.name, test.folder);
        let mut command = self.programs.command(&self.root, test);
        command.envs(daemons.clone()).env("PATH", setup::search_path());
        if is_in_second_lane(test) {
            // The tests then take their ports from another range.
            command.env("CAIRN_SECOND_LANE", "1");
        }
        let prints_at_once = part.lane != Lane::Background && !is_in_second_lane(test);
        let run = if prints_at_once { runner::timed_tests } else { runner::tests_in_background };
        let (mut result, timing) = run(&self.root, command)?;
        self.timings.record(&format!("{}: {name}", part.name), timing);
        if result.counts.failed > 0 && result.failures.is_empty() {
            // The program crashed before it could name a test.
            result.failures.push(TestFailure::new(name));
        }
        Ok(result)
    }
}

fn is_in_second_lane(test: &Program) -> bool {
    part_of(test) == "process" && SECOND_LANE.contains(&test.name.as_str())
}

/// Checks that each source file names its licence.
fn licence(root: &Path) -> Outcome<CheckResult> {
    let files = sources::tracked(root)?;
    let without = sources::without_licence(root, &files)?;
    for file in &without {
        println!("{file}: no SPDX-License-Identifier in its first lines");
    }
    Ok(CheckResult::one(without.is_empty()))
}

fn fmt(root: &Path) -> Outcome<CheckResult> {
    runner::check(cargo(root, &["fmt", "--all", "--check"]))
}

/// Checks the types of the Python programs under `tools`, and lints them.
fn python(root: &Path) -> Outcome<CheckResult> {
    if !setup::is_installed("mypy") {
        return Ok(CheckResult::skipped("python: mypy or ruff is missing"));
    }
    let mut result = CheckResult::default();
    let mypy = ["mypy", "--strict", "--ignore-missing-imports", "--cache-dir=target/mypy"];
    for words in [&mypy[..], &["ruff", "check", "--no-cache"]] {
        // The private copies have the versions that these sources pass.
        let mut command = Command::new(setup::private_program("mypy", words[0]));
        command.args(&words[1..]).arg("tools").current_dir(root);
        result += runner::check(command)?;
    }
    Ok(result)
}

/// Runs the examples in comments.
fn doc(root: &Path, profile: Profile) -> Outcome<(CheckResult, StepTime)> {
    runner::tests_in_background(root, profile.cargo(root, &["test", "--quiet", "--workspace", "--doc"]))
}

fn lint(root: &Path, profile: Profile) -> Outcome<(CheckResult, StepTime)> {
    runner::timed_check(with_clippy(root, profile, &["check", "--all-targets"]))
}

/// Builds the documentation of the libraries, and fails at a warning such as a dead link.
fn rustdoc(root: &Path, profile: Profile) -> Outcome<(CheckResult, StepTime)> {
    // With examples among the targets, the dependencies have the same features as for `lint`.
    let mut command = with_clippy(root, profile, &["doc", "--no-deps", "--lib", "--examples"]);
    command.env("RUSTDOCFLAGS", "--deny=warnings");
    runner::timed_check(command)
}

fn with_clippy(root: &Path, profile: Profile, args: &[&str]) -> Command {
    let mut command = profile.cargo(root, args);
    command.args(["--workspace", "--quiet", "--keep-going"]);
    command.env("RUSTC_WORKSPACE_WRAPPER", root.join(".ci/clippy"));
    command
}

/// Tests the lock-free parts of the engine, and the daemon's two schedulers, in many orders of events. This needs a
/// build of its own, because its configuration differs. Optimising that build would take longer than its tests.
fn loom(root: &Path, _: Profile) -> Outcome<(CheckResult, StepTime)> {
    let mut command = cargo(root, &["test", "--quiet", "--lib"]);
    command.args(["--package=cairn-engine", "--package=cairn-scheduler"]);
    command
        .args(["opt-level=0", "package.loom.opt-level=1"].map(|key| format!("--config=profile.dev.{key}")));
    command.args(["--target-dir=target/loom", "loom_tests"]).env("RUSTFLAGS", "--cfg loom");
    let (mut result, timing) = runner::tests_in_background(root, command)?;
    if result.counts == TestCounts::default() {
        println!("no test is called loom_tests");
        result.counts.failed = 1;
    }
    Ok((result, timing))
}

/// Builds the release daemon for the process tests.
pub fn build_daemon(root: &Path) -> Outcome<CheckResult> {
    runner::check(cargo(root, &["build", "--release", "--package", "cairn", "--bin", "cairn"]))
}
