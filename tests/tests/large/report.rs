// SPDX-License-Identifier: Apache-2.0
//! Runs the steps of a demonstration, and prints its figures.
//!
//! Owns      the runtime, and the list of steps that have failed.
//! Holds     1. a step that panics or takes too long ends alone, and the test fails after its last step;
//!           2. a full run shows each line at once, although libtest keeps the output of a test until its end.
//! Never     fails a test because a figure misses its goal.

use std::fmt::Display;
use std::io::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use cairn_tests::scale;
use tokio::runtime::{Builder, Runtime};

use crate::large::settings::Settings;

static START: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Prints a line of progress.
pub(super) fn progress(line: impl Display) {
    let seconds = START.elapsed().as_secs();
    let line = format!("[{:3}:{:02}] {line}\n", seconds / 60, seconds % 60);
    if scale::is_full() {
        // libtest captures only the macros. A closed output must not end a run of an hour.
        std::io::stderr().write_all(line.as_bytes()).ok();
    } else {
        print!("{line}");
    }
}

/// Prints a figure of the scorecard.
pub(super) fn figure(name: &str, value: impl Display) {
    println!("score: {name} {value}");
    if scale::is_full() {
        progress(format_args!("figure: {name} {value}"));
    }
}

/// Prints a figure of the scorecard that should not exceed `most`.
pub(super) fn goal(name: &str, value: f64, most: f64) {
    let verdict = if value <= most { "ok" } else { "miss" };
    let rounded = |number: f64| (number * 100.0).round() / 100.0;
    figure(name, format_args!("{} <={} {verdict}", rounded(value), rounded(most)));
}

pub(super) fn seconds(name: &str, time: Duration) {
    figure(name, format_args!("{:.2} s", time.as_secs_f64()));
}

pub(super) struct StepRunner {
    pub runtime: Runtime,
    settings: Settings,
    failures: Vec<String>,
}

impl StepRunner {
    pub(super) fn new(settings: &Settings) -> StepRunner {
        progress(format_args!("{settings:?}"));
        // A step runs on the test's thread and may block it. Writers and compactions have these threads.
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
        StepRunner { runtime, settings: settings.clone(), failures: Vec::new() }
    }

    /// Runs a step. Returns `None` if it has failed, or is left out.
    pub(super) fn run<T>(&mut self, name: &str, step: impl Future<Output = T>) -> Option<T> {
        self.run_for(name, self.settings.step_timeout, step)
    }

    /// Does the same with another time limit.
    pub(super) fn run_for<T>(
        &mut self,
        name: &str,
        timeout: Duration,
        step: impl Future<Output = T>,
    ) -> Option<T> {
        if self.settings.skipped.iter().any(|skipped| skipped == name) {
            figure(name, "left out");
            return None;
        }
        progress(format_args!("==== {name}"));
        let bounded = async { tokio::time::timeout(timeout, step).await };
        let reason = match catch_unwind(AssertUnwindSafe(|| self.runtime.block_on(bounded))) {
            Ok(Ok(result)) => return Some(result),
            Ok(Err(_)) => format!("not done after {timeout:?}"),
            Err(panic) => match panic.downcast::<String>() {
                Ok(text) => *text,
                Err(panic) => panic.downcast_ref::<&str>().unwrap_or(&"a panic").to_string(),
            },
        };
        progress(format_args!("==== {name} FAILED: {reason}"));
        figure(name, "failed");
        self.failures.push(format!("{name}: {reason}"));
        None
    }

    /// Fails the test if a step has failed.
    pub(super) fn finish(&self) {
        assert!(self.failures.is_empty(), "steps have failed:\n{}", self.failures.join("\n"));
    }
}
