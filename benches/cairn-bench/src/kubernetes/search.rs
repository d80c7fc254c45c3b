// SPDX-License-Identifier: Apache-2.0
//! The search for the most nodes that a server carries.
//!
//! Owns      the number of nodes in each step, and the verdict on a window.
//! Holds     1. a window passes if no request fails, no watcher has a fault, and the p99 is under [`P99_MAX`];
//!           2. a number of nodes fails only in its second failed window, so one stall does not end the search.
//! Never     compacts: a search is about as long as one period of compactions.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use serde::Serialize;

use super::load::{KubeCluster, LoadOptions};
use super::model::LoadModel;
use super::recorder::{LatencyRecorder, P99_MAX};
use super::report::{GeneratorReport, ServerReport};
use crate::driver::LoadTarget;
use crate::error::Result;
use crate::table::{as_millis, format_short};
use cairn_cli::progress::ProgressLine;

const WINDOWS_MAX: usize = 2;
/// The search ends when its bounds differ by this part of the lower one.
const PRECISION_DIVISOR: u64 = 10;
/// Above this p99 the nodes grow by half, and no longer double. Each node needs its objects written first.
const NEAR_LIMIT_MS: f64 = 15.0;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// One window.
#[derive(Serialize)]
pub(crate) struct SearchStep {
    pub nodes: u64,
    pub passed: bool,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub failed: u64,
    pub server: Option<ServerReport>,
    pub generator: GeneratorReport,
}

#[derive(Serialize)]
pub(crate) struct SearchReport {
    /// The most nodes that passed.
    pub nodes: u64,
    /// Whether the generator was the limit of the least number that failed.
    pub limited_by_generator: bool,
    pub steps: Vec<SearchStep>,
}

/// The most nodes that passed, and the least that failed.
#[derive(Default)]
struct SearchBounds {
    passed: u64,
    failed: Option<u64>,
}

impl SearchBounds {
    /// Takes the verdict on a number of nodes, and returns the next number to try.
    fn advance(&mut self, nodes: u64, passed: bool, p99_ms: f64, nodes_max: u64) -> Option<u64> {
        if passed {
            self.passed = nodes;
        } else {
            self.failed = Some(nodes);
        }
        let Some(failed) = self.failed else {
            let more = if p99_ms < NEAR_LIMIT_MS { nodes } else { nodes.div_ceil(2) };
            return (nodes < nodes_max).then(|| nodes_max.min(nodes + more));
        };
        (failed - self.passed > (self.passed / PRECISION_DIVISOR).max(1))
            .then(|| self.passed.midpoint(failed))
    }
}

/// Searches from `first` nodes on. Prints each window to stderr.
pub(crate) async fn search(
    target: &LoadTarget,
    options: LoadOptions,
    first: u64,
    nodes_max: u64,
    model_of: &dyn Fn(u64) -> LoadModel,
) -> Result<SearchReport> {
    let mut bounds = SearchBounds::default();
    let mut next = Some(first.min(nodes_max));
    let mut steps: Vec<SearchStep> = Vec::new();
    while let Some(nodes) = next {
        let model = model_of(nodes);
        let progress = ProgressLine::default();
        let slow_max = (model.per_second() * target.length.as_secs_f64() / 100.0) as u64;
        let cluster = KubeCluster::prepare(&target.endpoints, model, &progress).await?;
        progress.clear();
        for _ in 0..WINDOWS_MAX {
            let step = measure_window(&cluster, target, options, nodes, slow_max).await?;
            let passed = step.passed;
            let verdict = if step.passed { "passed" } else { "failed" };
            eprintln!("{nodes} nodes: p99 {} ms, {verdict}", format_short(step.p99_ms));
            steps.push(step);
            if passed {
                break;
            }
        }
        next = steps.last().and_then(|step| bounds.advance(nodes, step.passed, step.p99_ms, nodes_max));
    }
    let limited_by_generator =
        steps.iter().any(|step| Some(step.nodes) == bounds.failed && step.generator.is_limit);
    Ok(SearchReport { nodes: bounds.passed, limited_by_generator, steps })
}

/// A window ends early once more than `slow_max` requests were slow, because it can no longer pass.
async fn measure_window(
    cluster: &KubeCluster,
    target: &LoadTarget,
    options: LoadOptions,
    nodes: u64,
    slow_max: u64,
) -> Result<SearchStep> {
    let recorder = RefCell::new(LatencyRecorder::default());
    let window = async {
        let begin = Instant::now();
        while begin.elapsed() < target.length && recorder.borrow().slow <= slow_max {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(begin.elapsed() >= target.length)
    };
    let (load, is_whole) = cluster.run(target, options, &recorder, window).await?;
    let p50_ms = load.latency.p50_ms;
    let p99_ms = load.latency.p99_ms;
    let passed = is_whole && load.latency.requests > 0 && load.is_sound() && p99_ms < as_millis(P99_MAX);
    let failed = load.failures.count;
    Ok(SearchStep { nodes, passed, p50_ms, p99_ms, failed, server: load.server, generator: load.generator })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the numbers tried on a server that carries `carried` nodes, and the result.
    fn check(first: u64, carried: u64) -> (Vec<u64>, u64) {
        let mut bounds = SearchBounds::default();
        let mut tried = Vec::new();
        let mut next = Some(first);
        while let Some(nodes) = next {
            tried.push(nodes);
            next = bounds.advance(nodes, nodes <= carried, 1.0, 1000);
        }
        (tried, bounds.passed)
    }

    #[test]
    fn the_search_doubles_and_then_bisects_to_a_tenth() {
        assert_eq!(check(100, 330), (vec![100, 200, 400, 300, 350, 325], 325));
        assert_eq!(check(100, 30), (vec![100, 50, 25, 37, 31, 28, 29], 29));
        assert_eq!(check(300, 5000), (vec![300, 600, 1000], 1000));
        assert_eq!(check(4, 0), (vec![4, 2, 1], 0));
    }
}
