// SPDX-License-Identifier: Apache-2.0
//! One server's turn in a group of workloads.
//!
//! Owns      the start of the server, and the figures and failures of its workloads.
//! Holds     1. a workload runs only if the plan has it, and for a bounded time;
//!           2. a workload gives all its figures for a round, or a failure.
//! Never     compares servers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::{FutureExt as _, LocalBoxFuture};

use super::catalog::Metric;
use super::plan::MatrixPlan;
use crate::client::Endpoint;
use crate::cluster::status;
use crate::driver::{Done, LoadTarget, Metrics};
use crate::presets::catch_up::beside;
use crate::process;
use crate::progress::ProgressLine;
use crate::server::{CpuLayout, Place, Server, ServerSpec};

/// Room for the largest workloads.
pub const QUOTA_FLAG: &str = "--quota-backend-bytes=68719476736";
/// A server has stalled if a workload or a load takes this much more than two windows.
const WORKLOAD_TIMEOUT: Duration = Duration::from_secs(1800);

/// All that was measured of one server.
#[derive(Default)]
pub struct ServerResults {
    /// `None` until the server has answered.
    pub version: Option<String>,
    /// The rounds of each figure of each workload.
    pub rounds: BTreeMap<(&'static str, Metric), Vec<f64>>,
    pub failures: BTreeSet<String>,
    /// The causes of failed requests that a workload counts as a figure.
    pub notes: BTreeSet<String>,
}

impl ServerResults {
    pub fn fail(&mut self, name: &str, error: &str) {
        self.failures.insert(format!("{name}: {error}"));
    }
}

pub struct GroupRun<'a> {
    pub plan: &'a MatrixPlan,
    pub spec: &'a ServerSpec,
    pub cpus: CpuLayout,
    pub results: &'a mut ServerResults,
    pub progress: &'a mut ProgressLine,
}

/// A single member. Dropping this ends it and removes its directory.
pub struct Single {
    pub server: Server,
    pub place: Place,
    pub target: LoadTarget,
}

impl GroupRun<'_> {
    pub fn includes(&self, names: &[&str]) -> bool {
        self.plan.workloads.iter().any(|workload| names.contains(&workload.name))
    }

    pub fn place(&self) -> Done<Place> {
        let mut place = Place::new(&self.plan.dir)?;
        place.add_flags([QUOTA_FLAG.to_owned()]);
        Ok(place)
    }

    /// Starts the server in an empty directory.
    pub async fn start(&mut self) -> Done<Single> {
        Ok(self.start_in(self.place()?).await?.0)
    }

    /// Starts the server. Also returns the time until its first answer.
    pub async fn start_in(&mut self, place: Place) -> Done<(Single, Duration)> {
        self.progress.note("start");
        let mut server = Server::start(self.spec, &place, self.cpus)?;
        let elapsed = server.ready().boxed_local().await?;
        let target = self.target(vec![place.endpoint()], vec![server.pid()]).await;
        Ok((Single { server, place, target }, elapsed))
    }

    pub async fn target(&mut self, endpoints: Vec<Endpoint>, pids: Vec<u32>) -> LoadTarget {
        if self.results.version.is_none() {
            self.results.version =
                Some(status(&endpoints[0]).boxed_local().await.unwrap_or_default().version);
        }
        LoadTarget { endpoints, pids, length: self.plan.length, connections: None }
    }

    /// Does work that later workloads need.
    pub async fn prepare<T>(&mut self, work: impl Future<Output = Done<T>>) -> Done<T> {
        self.bounded("load", work.boxed_local()).await
    }

    /// Runs a workload if the plan has it.
    pub async fn measure(&mut self, name: &'static str, work: impl Future<Output = Done<Metrics>>) {
        if self.includes(&[name]) {
            match self.bounded(name, work.boxed_local()).await {
                Ok(metrics) => self.record(name, &metrics),
                Err(error) => self.results.fail(name, &error),
            }
        }
    }

    pub fn record(&mut self, name: &'static str, metrics: &[(Metric, f64)]) {
        for (metric, value) in metrics {
            self.results.rounds.entry((name, *metric)).or_default().push(*value);
        }
    }

    async fn bounded<T>(&mut self, name: &str, work: LocalBoxFuture<'_, Done<T>>) -> Done<T> {
        self.progress.note(name);
        let limit = WORKLOAD_TIMEOUT + 2 * self.plan.length;
        tokio::time::timeout(limit, work).await.map_err(|_| format!("no end after {} s", limit.as_secs()))?
    }
}

pub fn as_mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// Adds to the figures of some work how far the first member's anonymous memory rose meanwhile.
pub async fn with_memory_growth(
    target: &LoadTarget,
    work: impl Future<Output = Done<Metrics>>,
) -> Done<Metrics> {
    let before = process::memory_usage(target.pids[0])?.anonymous;
    let (metrics, most) = beside(target.pids[0], work.boxed_local()).await?;
    Ok([metrics?, vec![(Metric::Growth, as_mib(most.saturating_sub(before)))]].concat())
}
