// SPDX-License-Identifier: Apache-2.0
//! The commands that run one fixed sequence of loads. They share the matrix's launcher, driver and metrics.
//!
//! Owns      what such a run counts over all its loads: failed requests, and other work on the machine.
//! Holds     a failed request does not end a run. It is reported with its reason, and sets the exit code.
//! Never     knows the sequence of a command.

pub(crate) mod catch_up;
pub(crate) mod cluster;
pub(crate) mod compaction;
pub(crate) mod compare;
pub(crate) mod guards;
mod report;
pub(crate) mod scale;
pub(crate) mod single;

use std::fmt::Display;
use std::time::Duration;

use crate::driver::{LoadMode, LoadTarget, StopCondition};
use crate::error::Result;
use crate::flags::LoadArgs;
use crate::load;
use crate::measurement::{FailureCounts, Measurement, MetricRounds};
use crate::request::{DataShape, Operation};
use crate::server::Server;
use cairn_cli::progress::ProgressLine;

/// Above this share of the CPUs, other work makes wall-clock times unreliable.
const OTHERS_BUSY_MAX: f64 = 0.1;

struct PresetRun<'a> {
    load: &'a LoadArgs,
    warmup: Duration,
    progress: ProgressLine,
    /// The round and the server, which stand before each step on the progress line.
    stage: String,
    failures: FailureCounts,
    /// The largest share of the machine's CPUs that other work took during a window.
    others_busy: Option<f64>,
}

impl PresetRun<'_> {
    fn new(load: &LoadArgs, warmup: Duration) -> PresetRun<'_> {
        let progress = ProgressLine::default();
        let failures = FailureCounts::default();
        PresetRun { load, warmup, progress, stage: String::new(), failures, others_busy: None }
    }

    fn target<'a>(&self, members: impl IntoIterator<Item = &'a Server>) -> LoadTarget {
        LoadTarget {
            warmup: self.warmup,
            connections: Some(self.load.connections),
            mode: LoadMode::Supervised(self.progress.clone()),
            ..LoadTarget::new(members, self.load.seconds)
        }
    }

    /// Names the next step on the progress line.
    fn step(&mut self, name: impl Display) -> &mut Self {
        self.progress.stage(format!("{}{name}: ", self.stage));
        self
    }

    /// Puts each key once.
    async fn fill(&mut self, target: &LoadTarget, shape: DataShape, clients: usize) -> Result<Measurement> {
        self.prepare(load::put_each_key(target, shape, clients)).await
    }

    /// Measures a window of one operation on random keys.
    async fn window(&mut self, target: &LoadTarget, op: Operation, clients: usize) -> Result<Measurement> {
        self.measure(load::repeat(target, op, self.load.shape(), clients, StopCondition::Window)).await
    }

    async fn measure(&mut self, load: impl Future<Output = Result<Measurement>>) -> Result<Measurement> {
        self.prepare(load).await.inspect(|measurement| self.note_other_work(measurement.usage.others_busy))
    }

    /// Runs a load that other work on the machine cannot spoil.
    async fn prepare(&mut self, load: impl Future<Output = Result<Measurement>>) -> Result<Measurement> {
        Box::pin(load).await.inspect(|measurement| self.failures.merge(&measurement.failures))
    }

    fn note_other_work(&mut self, share: Option<f64>) {
        self.others_busy = [self.others_busy, share].into_iter().flatten().reduce(f64::max);
    }

    /// Marks the results that [`PresetRun::other_work_warning`] says not to trust. Call it after the last window.
    fn mark_disturbed<'r>(&self, all_rounds: impl IntoIterator<Item = &'r mut MetricRounds>) {
        let is_disturbed = self.other_work_warning().is_some();
        for rounds in all_rounds {
            rounds.is_disturbed = is_disturbed;
        }
    }

    fn other_work_warning(&self) -> Option<String> {
        let percent = self.others_busy.filter(|share| *share > OTHERS_BUSY_MAX)? * 100.0;
        Some(format!(
            "WARNING: other work took up to {percent:.0} % of the CPUs: trust CPU time, not throughput and latency"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_work_on_the_machine_is_reported_once_it_disturbs() {
        let load =
            LoadArgs { connections: 1, keys: 1, key_bytes: 32, value_bytes: 0, seconds: Duration::ZERO };
        let mut run = PresetRun::new(&load, Duration::ZERO);
        for share in [None, Some(0.07)] {
            run.note_other_work(share);
            assert_eq!(run.other_work_warning(), None);
        }
        run.note_other_work(Some(0.61));
        run.note_other_work(Some(0.2));
        let warning = run.other_work_warning().expect("61 % disturb");
        assert!(warning.starts_with("WARNING: other work took up to 61 % of the CPUs"));
    }
}
