// SPDX-License-Identifier: Apache-2.0
//! `cargo xtask test`: runs `cargo test` and then every other check, and prints one line that sums them up.
//!
//! Owns      the list of parts, and when each runs. Tests of servers mostly wait, so the parts that only compute
//!           run at the same time with a low priority, and so do the builds of the release daemon and the fixtures.
//! Holds     1. all parts run, even after one has failed, unless the tests do not compile, or need a tool that is missing;
//!           2. a whole run executes each test of the first two tiers once, and never retries one;
//!           3. a test of the third tier counts as skipped, and as failed if no row of `tests/full.tsv` selects it.
//! Never     runs the large numbers: `full` does.

use std::panic::{self, AssertUnwindSafe};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::programs::{self, Suite, Variables};
use crate::runner::{self, CheckResult, TestFailure};
use crate::seed::RunSeed;
use crate::setup::{self, Consent, PendingTools};
use crate::summary::{PartResult, summarize};
use crate::tiers::Tier;
use crate::timings::Timings;
use crate::{Outcome, TaskError, checks, full, root, supply};

struct Part {
    name: &'static str,
    lane: Lane,
    work: PartWork,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Lane {
    /// Before anything is compiled.
    First,
    Foreground,
    /// Two of these run at a time. `fuzz` is first: it uses one core, as the end of the release build does.
    Background,
}

enum PartWork {
    Check(fn(&Path, &Timings) -> Outcome<CheckResult>),
    /// The README's test command.
    CargoTest,
    /// The suites that [`part_of`] gives to this part.
    Suites,
}

#[rustfmt::skip]
const PARTS: &[Part] = &[
    Part { name: "licence",  lane: Lane::First,      work: PartWork::Check(checks::licence) },
    Part { name: "supply",   lane: Lane::First,      work: PartWork::Check(supply::run) },
    Part { name: "features", lane: Lane::First,      work: PartWork::Check(checks::features) },
    Part { name: "fmt",      lane: Lane::First,      work: PartWork::Check(checks::fmt) },
    Part { name: "cargo",    lane: Lane::Foreground, work: PartWork::CargoTest },
    Part { name: "unit",     lane: Lane::Foreground, work: PartWork::Suites },
    Part { name: "daemon",   lane: Lane::Foreground, work: PartWork::Suites },
    Part { name: "process",  lane: Lane::Foreground, work: PartWork::Suites },
    Part { name: "fuzz",     lane: Lane::Background, work: PartWork::Suites },
    Part { name: "sim",      lane: Lane::Background, work: PartWork::Suites },
    Part { name: "lint",     lane: Lane::Background, work: PartWork::Check(checks::lint) },
    Part { name: "package",  lane: Lane::Background, work: PartWork::Check(checks::package) },
    Part { name: "loom",     lane: Lane::Background, work: PartWork::Check(checks::loom) },
    Part { name: "python",   lane: Lane::Background, work: PartWork::Check(checks::python) },
];

/// The parts of `cargo xtask test quick`.
const QUICK: [&str; 4] = ["licence", "fmt", "cargo", "lint"];
/// The part `process` runs three queues of suites at once. These are the second and the third, whose suites wait for
/// much of their time. The first has all others. The three take about equally long.
const WAITING_QUEUES: [&[&str]; 2] = [
    &["backups", "drills", "insight", "moving", "tour"],
    &[
        "auth",
        "callbacks",
        "distant",
        "findings",
        "narrow_links",
        "partitions",
        "roles",
        "scripts",
        "shipped",
        "streams",
        "survival",
        "upgrade",
        "watches",
    ],
];
/// A suite that takes longer hangs. Ending it shows its name and its running tests, and lets the others run.
const SUITE_TIME_MAX: Duration = Duration::from_mins(25);
/// The same in the background, where a suite gets only the CPU time that all others leave.
const BACKGROUND_SUITE_TIME_MAX: Duration = Duration::from_mins(60);
/// The lowest priority of a thread.
const NICEST: i32 = 19;
/// The release daemon gets a quarter of the CPU time while the tests are built. Its last crates use only one core, and
/// are then compiled beside tests that mostly wait.
const RELEASE_NICENESS: i32 = 5;
/// The other programs of the process tests come before the remaining work, which can fill the waits of those tests.
const PROGRAMS_NICENESS: i32 = 10;

/// Returns the names of all parts.
pub fn names() -> Vec<&'static str> {
    PARTS.iter().map(|part| part.name).collect()
}

/// Returns the part that runs a suite. Every suite has one.
fn part_of(suite: &Suite) -> &'static str {
    match (suite.folder.as_str(), suite.target.as_str()) {
        ("tests", "process") if suite.name != "coverage" => "process",
        ("tests/sim", _) | ("tools/backup", "model") => "sim",
        ("server", "daemon") => "daemon",
        (_, "fuzz") => "fuzz",
        _ => "unit",
    }
}

/// Runs one part, the quick ones, or all. With a `filter`, only the tests whose names contain it run. Returns true if
/// nothing failed and something passed.
pub fn run(only: Option<&str>, filter: Option<&str>, consent: Consent) -> Outcome<bool> {
    let chosen = choose(only, filter)?;
    let begin = Instant::now();
    let pending_tools =
        setup::install_packages(&Vec::from_iter(chosen.iter().map(|part| part.name)), consent)?;
    let run = TestRun {
        root: root(),
        chosen,
        filter: filter.unwrap_or_default(),
        seed: RunSeed::choose()?,
        pending_tools,
        built: OnceLock::new(),
        release_daemon: OnceLock::new(),
        other_programs: OnceLock::new(),
        timings: Timings::default(),
    };
    let mut done = run.lane(Lane::First)?;
    let (foreground, background) = std::thread::scope(|scope| {
        let background = scope.spawn(|| run.background());
        (run.foreground(), background.join().expect("a part does not panic"))
    });
    done.extend(foreground?.into_iter().chain(background?));
    println!("==== the slowest steps\n{}", run.timings.table(begin.elapsed()));
    let (summary, counts) = summarize(done);
    println!("{summary}");
    Ok(counts.failed == 0 && counts.passed > 0)
}

fn choose(only: Option<&str>, filter: Option<&str>) -> Outcome<Vec<&'static Part>> {
    let is_wanted = |part: &&Part| match only {
        None => true,
        Some("quick") => QUICK.contains(&part.name),
        Some(name) => name == part.name,
    };
    let chosen = Vec::from_iter(PARTS.iter().filter(is_wanted));
    let name = only.unwrap_or_default();
    if chosen.is_empty() {
        return Err(TaskError::Usage(format!("no part {name:?}; there are: quick {}", names().join(" "))));
    }
    if filter.is_some() && !chosen.iter().all(|part| matches!(part.work, PartWork::Suites)) {
        return Err(TaskError::Usage(format!("the part {name} takes no name of a test")));
    }
    Ok(chosen)
}

/// The suites, and the environment variables that name the tools.
#[derive(Default)]
struct BuiltTests {
    suites: Vec<Suite>,
    tools: Variables,
}

struct TestRun<'a> {
    root: PathBuf,
    chosen: Vec<&'static Part>,
    filter: &'a str,
    seed: RunSeed,
    pending_tools: PendingTools,
    built: OnceLock<Outcome<BuiltTests>>,
    release_daemon: OnceLock<Outcome<Variables>>,
    other_programs: OnceLock<Outcome<Variables>>,
    timings: Timings,
}

impl TestRun<'_> {
    fn has(&self, part: &str) -> bool {
        self.chosen.iter().any(|chosen| chosen.name == part)
    }

    fn has_suites(&self) -> bool {
        self.chosen.iter().any(|part| matches!(part.work, PartWork::Suites))
    }

    /// Builds the suites, and then runs the chosen parts of the foreground.
    fn foreground(&self) -> Outcome<Vec<PartResult>> {
        let begin = Instant::now();
        // The background waits for this result, so a panic must leave one too.
        let built = panic::catch_unwind(AssertUnwindSafe(|| self.build()));
        self.built
            .get_or_init(|| built.unwrap_or_else(|_| Err(TaskError::failed("the build", "it has panicked"))));
        self.built()?;
        let build = self.has_suites().then(|| ("build", begin.elapsed(), CheckResult::default()));
        Ok(build.into_iter().chain(self.lane(Lane::Foreground)?).collect())
    }

    /// Builds the suites, if a chosen part has any.
    fn build(&self) -> Outcome<BuiltTests> {
        if !self.has_suites() {
            return Ok(BuiltTests::default());
        }
        println!("==== build");
        if self.has("cargo") {
            // A step of its own, so that the table of times shows what the README's command costs with its lints.
            programs::first_tier(&self.root, &self.timings)?;
        }
        let (suites, tools) = programs::suites(&self.root, &self.timings)?;
        Ok(BuiltTests { suites, tools })
    }

    /// Waits until the foreground has built the suites.
    fn built(&self) -> Outcome<&BuiltTests> {
        self.built.wait().as_ref().map_err(TaskError::clone)
    }

    /// Builds the release daemon, if the process tests are chosen. Later calls wait for the first.
    fn release_daemon(&self) -> Outcome<Variables> {
        let build = || self.has("process").then(|| programs::release_daemon(&self.root, &self.timings));
        self.release_daemon.get_or_init(|| build().into_iter().collect()).clone()
    }

    /// Installs the other tools, and builds the daemon with failpoints for the process tests. Later calls wait for the first.
    fn other_programs(&self) -> Outcome<Variables> {
        let build = || {
            self.pending_tools.install(&self.timings)?;
            self.built()?;
            self.has("process")
                .then(|| programs::next_daemon(&self.root, &self.timings))
                .into_iter()
                .collect()
        };
        self.other_programs.get_or_init(build).clone()
    }

    /// Waits for all programs of the process tests.
    fn daemons(&self) -> Outcome<Variables> {
        Ok([self.release_daemon()?, self.other_programs()?].concat())
    }

    /// Runs the chosen parts of one lane, one after the other.
    fn lane(&self, lane: Lane) -> Outcome<Vec<PartResult>> {
        self.chosen.iter().filter(|part| part.lane == lane).map(|part| self.part(part)).collect()
    }

    /// Builds what the process tests need, and runs the chosen parts of the background, all with a low priority.
    fn background(&self) -> Outcome<Vec<PartResult>> {
        lower_priority(RELEASE_NICENESS)?;
        let queue = Mutex::new(self.chosen.iter().filter(|part| part.lane == Lane::Background));
        let next = || queue.lock().next();
        let work = || {
            self.built()?;
            lower_priority(NICEST)?;
            std::iter::from_fn(next).map(|part| self.part(part)).collect::<Outcome<Vec<_>>>()
        };
        // The foreground waits for the builds, so each worker begins with one. The part `process` reports their errors.
        let (first, second) = std::thread::scope(|scope| {
            let second = scope.spawn(|| {
                lower_priority(PROGRAMS_NICENESS)?;
                self.other_programs().ok();
                work()
            });
            self.release_daemon().ok();
            self.other_programs().ok();
            (work(), second.join().expect("a part does not panic"))
        });
        let mut done: Vec<PartResult> = first?.into_iter().chain(second?).collect();
        done.sort_by_key(|(name, ..)| PARTS.iter().position(|part| part.name == *name));
        Ok(done)
    }

    fn part(&self, part: &Part) -> Outcome<PartResult> {
        let daemons = if part.name == "process" { self.daemons() } else { Ok(Variables::new()) };
        let begin = Instant::now();
        let daemons = match daemons {
            Ok(daemons) => daemons,
            Err(error) => return Ok((part.name, begin.elapsed(), CheckResult::failed(error.to_string()))),
        };
        println!(
            "==== {}{}",
            part.name,
            if part.lane == Lane::Background { ", in the background" } else { "" }
        );
        let result = match part.work {
            PartWork::Check(check) => check(&self.root, &self.timings)?,
            PartWork::CargoTest => self.cargo_test()?,
            PartWork::Suites => self.suites(part, &daemons)?,
        };
        Ok((part.name, begin.elapsed(), result))
    }

    fn cargo_test(&self) -> Outcome<CheckResult> {
        let command = programs::cargo_with_lints(&self.root, &["test", "--no-fail-fast"]);
        let (mut result, timing) = runner::timed_tests(&self.root, self.seed.apply(command))?;
        self.timings.record("cargo test", timing);
        if self.has_suites() {
            // The other parts account for each test that this one has ignored.
            result.counts.skipped = 0;
        }
        // Such a test would fail for a user, who runs `cargo test` without this program.
        for skip in std::mem::take(&mut result.skips) {
            result += CheckResult::failed(format!("{skip}; so the test needs #[ignore = \"…\"]"));
        }
        Ok(result)
    }

    fn suites(&self, part: &Part, daemons: &Variables) -> Outcome<CheckResult> {
        let has_match = |suite: &Suite| suite.tests.keys().any(|test| test.contains(self.filter));
        let suites = Vec::from_iter(
            self.built()?.suites.iter().filter(|suite| part_of(suite) == part.name && has_match(suite)),
        );
        if suites.is_empty() {
            return Err(TaskError::Usage(format!(
                "no test of the part {} has {:?} in its name",
                part.name, self.filter
            )));
        }
        let run_queue = |queue: usize| -> Outcome<CheckResult> {
            let mut sum = CheckResult::default();
            for suite in suites.iter().filter(|suite| queue_of(suite) == queue) {
                sum += self.suite(part, suite, daemons)?;
            }
            Ok(sum)
        };
        std::thread::scope(|scope| {
            let spawn = |queue| scope.spawn(move || run_queue(queue));
            let waiting = Vec::from_iter((1..=WAITING_QUEUES.len()).map(spawn));
            let mut sum = run_queue(0)?;
            for queue in waiting {
                sum += queue.join().expect("a part does not panic")?;
            }
            Ok(sum)
        })
    }

    fn suite(&self, part: &Part, suite: &Suite, daemons: &Variables) -> Outcome<CheckResult> {
        let mut result = CheckResult::default();
        let mut tests = Vec::new();
        for (test, tier) in suite.tests.iter().filter(|(test, _)| test.contains(self.filter)) {
            match tier {
                Tier::CargoTest if self.has("cargo") => {}
                Tier::CargoTest | Tier::XtaskTest => tests.push(test.as_str()),
                Tier::XtaskFull => result += self.leave_to_full_run(suite, test)?,
            }
        }
        if !tests.is_empty() {
            result += self.tests(part, suite, &tests, daemons)?;
        }
        Ok(result)
    }

    fn leave_to_full_run(&self, suite: &Suite, test: &str) -> Outcome<CheckResult> {
        Ok(match full::row_of(&self.root, suite, test)? {
            Some(row) => CheckResult::skipped(&format!("{test}: only `cargo xtask full {row}` runs it")),
            None => CheckResult::failed(format!("{test} is in no tier: give it a row in tests/full.tsv")),
        })
    }

    fn tests(&self, part: &Part, suite: &Suite, tests: &[&str], daemons: &Variables) -> Outcome<CheckResult> {
        let name = format!("{}: {} in {}", part.name, suite.name, suite.folder);
        println!("==== {name}");
        let time_limit =
            if part.lane == Lane::Background { BACKGROUND_SUITE_TIME_MAX } else { SUITE_TIME_MAX };
        let mut command = self.seed.apply(suite.command(&self.root, tests, time_limit));
        command.envs(self.built()?.tools.clone()).envs(daemons.clone()).env("PATH", setup::search_path());
        // Each queue takes its ports from a range of its own.
        command.env("CAIRN_QUEUE", queue_of(suite).to_string());
        let prints_at_once = part.lane != Lane::Background && queue_of(suite) == 0;
        let run = if prints_at_once { runner::timed_tests } else { runner::tests_in_background };
        let (mut result, timing) = run(&self.root, command)?;
        self.timings.record(&name, timing);
        let counts = result.counts;
        if counts.failed > 0 && result.failures.is_empty() {
            let minutes = time_limit.as_secs() / 60;
            let failure = format!("{name} has crashed, or has not ended within {minutes} minutes");
            result.failures.push(TestFailure::new(failure));
        } else if counts.passed + counts.failed + counts.skipped < tests.len() as u64 {
            result += CheckResult::failed(format!("{name} has {} tests, but {counts}", tests.len()));
        }
        Ok(result)
    }
}

/// On Linux this concerns only the calling thread, and the threads and programs that it starts.
fn lower_priority(niceness: i32) -> Outcome<()> {
    let lower = |now: i32| rustix::process::setpriority_process(None, now.max(niceness));
    rustix::process::getpriority_process(None)
        .and_then(lower)
        .map_err(|e| TaskError::failed("setpriority", e))
}

fn queue_of(suite: &Suite) -> usize {
    let has_suite = |names: &&[&str]| part_of(suite) == "process" && names.contains(&suite.name.as_str());
    WAITING_QUEUES.iter().position(has_suite).map_or(0, |index| index + 1)
}
