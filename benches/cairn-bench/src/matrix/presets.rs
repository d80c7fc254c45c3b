// SPDX-License-Identifier: Apache-2.0
//! The commands that run a few workloads of the matrix in their full sizes, and print a line for each goal.

use std::time::{Duration, Instant};

use clap::Args;

use super::catalog::select;
use super::measure_plan;
use super::plan::{LARGE_KEYS, MatrixPlan, RunSize, sides_of};
use super::report::MatrixReport;
use crate::error::Result;
use crate::flags::{ROUNDS, RunArgs, WINDOW_MIN, seconds_from, within};
use crate::server::ServerSpec;

pub(crate) const COMPARE: &str = "put-64,put-1000,txn-cas,get-64,get-1000,get-ser-64,get-ser-1000";
pub(crate) const SCALE: &str = "memory,count,page,restart-kill";
pub(crate) const COMPACTION: &str = "compact";
pub(crate) const GUARDS: &str = "guards";
pub(crate) const CLUSTER: &str = "cluster-put-64,leader-kill,leader-stop";
const CATCH_UP: &str = "follower-catchup";

#[derive(Args)]
pub(crate) struct PairArgs {
    /// The server to compare with
    #[arg(long, value_name = "CMD", default_value = "etcd")]
    left: ServerSpec,
    /// The server under test
    #[arg(long, value_name = "CMD", default_value = "cairn")]
    right: ServerSpec,
    #[command(flatten)]
    preset: PresetArgs,
}

#[derive(Args)]
pub(crate) struct OneServerArgs {
    /// The server under test
    #[arg(long, value_name = "CMD", default_value = "cairn")]
    server: ServerSpec,
    #[command(flatten)]
    preset: PresetArgs,
}

#[derive(Args)]
struct PresetArgs {
    /// Rounds per server, alternating
    #[arg(long, value_name = "N", default_value = "5", value_parser = within(ROUNDS))]
    rounds: usize,
    /// Duration of each measurement
    #[arg(long, value_name = "S", default_value = "5", value_parser = seconds_from(WINDOW_MIN))]
    seconds: Duration,
    /// Keys of a large store, if any (default: 1000000)
    #[arg(long, value_name = "N", value_parser = within(LARGE_KEYS))]
    keys: Option<u64>,
    /// Small stores: too small for reliable results
    #[arg(long)]
    quick: bool,
    #[command(flatten)]
    run: RunArgs,
}

impl PairArgs {
    pub(crate) async fn run(self, workloads: &str) -> Result<bool> {
        let plan = self.preset.plan(sides_of(&[self.left], &self.right), workloads);
        self.preset.run(&plan).await
    }
}

impl OneServerArgs {
    pub(crate) async fn run(self, workloads: &str) -> Result<bool> {
        let plan = self.preset.plan(vec![self.server], workloads);
        self.preset.run(&plan).await
    }

    pub(crate) async fn catch_up(self, missed_mib: u64) -> Result<bool> {
        let mut plan = self.preset.plan(vec![self.server], CATCH_UP);
        plan.missed_puts = missed_mib * 1024;
        self.preset.run(&plan).await
    }
}

impl PresetArgs {
    fn plan(&self, sides: Vec<ServerSpec>, workloads: &str) -> MatrixPlan {
        let workloads = select(workloads).expect("a preset names workloads of the catalog");
        let size = if self.quick { RunSize::Quick } else { RunSize::Full };
        let defaults = MatrixPlan::new(sides, workloads, size);
        MatrixPlan {
            rounds: self.rounds,
            length: self.seconds,
            keys: self.keys.unwrap_or(defaults.keys),
            watches_other_work: true,
            ..defaults
        }
    }

    /// Measures and prints. Returns true if no workload failed, and every goal has a value.
    async fn run(&self, plan: &MatrixPlan) -> Result<bool> {
        let launcher = self.run.launcher()?;
        let begin = Instant::now();
        let sides = Box::pin(measure_plan(plan, &launcher)).await?;
        let report = MatrixReport::new(plan, &launcher, &sides, begin.elapsed());
        if self.run.json {
            println!("{:#}", report.json());
        } else {
            print!("{}{}", report.text(), report.goal_lines());
        }
        Ok(report.failures.is_empty() && report.has_measured_all_goals())
    }
}
