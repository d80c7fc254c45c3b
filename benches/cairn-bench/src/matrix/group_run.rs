// SPDX-License-Identifier: Apache-2.0
//! The run of one group of workloads on one server.
//!
//! Owns      the start of the server, and the metrics and failures of its workloads.
//! Holds     1. a workload runs only if the plan has it, and for a bounded time;
//!           2. a workload gives all its metrics for a round, or a failure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::{FutureExt as _, LocalBoxFuture};

use super::plan::MatrixPlan;
use crate::cluster::{Cluster, fetch_status};
use crate::credentials::{ServerCertificate, TlsMode};
use crate::driver::LoadTarget;
use crate::error::{BenchError, Result};
use crate::load::{MEMORY_INTERVAL, with_peak_memory};
use crate::measurement::{Metric, MetricRounds, Metrics};
use crate::process;
use crate::server::{QUOTA_FLAG, Server, ServerLauncher, ServerSpec};
use crate::table::as_mib;
use cairn_cli::progress::ProgressLine;

/// A server has stalled if a workload or a load takes this much more than two windows.
const WORKLOAD_TIMEOUT: Duration = Duration::from_secs(1800);

/// All that was measured of one server.
#[derive(Default)]
pub(super) struct ServerResults {
    /// `None` until the server has answered.
    pub version: Option<String>,
    /// The rounds of each workload.
    pub rounds: BTreeMap<&'static str, MetricRounds>,
    pub failures: BTreeSet<String>,
    /// The causes of failed requests that a workload counts as a metric.
    pub notes: BTreeSet<String>,
}

impl ServerResults {
    pub(super) fn fail(&mut self, name: &str, error: &BenchError) {
        self.failures.insert(format!("{name}: {error}"));
    }
}

pub(super) struct GroupRun<'a> {
    pub plan: &'a MatrixPlan,
    pub spec: &'a ServerSpec,
    pub launcher: &'a ServerLauncher,
    pub results: &'a mut ServerResults,
    pub progress: &'a ProgressLine,
}

impl GroupRun<'_> {
    pub(super) fn includes(&self, names: &[&str]) -> bool {
        self.plan.workloads.iter().any(|workload| names.contains(&workload.name))
    }

    /// Starts a single member in an empty directory. Dropping the member ends it.
    pub(super) async fn start(&mut self) -> Result<(Server, LoadTarget)> {
        self.start_with(None).await
    }

    pub(super) async fn start_with(
        &mut self,
        tls: Option<&ServerCertificate>,
    ) -> Result<(Server, LoadTarget)> {
        self.progress.note("start");
        let server = self.launcher.start(self.spec, &[QUOTA_FLAG], tls).boxed_local().await?;
        self.fetch_version(&server).await;
        let target = self.target(&server);
        Ok((server, target))
    }

    pub(super) async fn start_cluster(&mut self, members: usize, tls: Option<TlsMode>) -> Result<Cluster> {
        self.progress.note("start");
        let cluster =
            Cluster::start(self.launcher, self.spec, members, &[QUOTA_FLAG], tls).boxed_local().await?;
        self.fetch_version(&cluster.members[0]).await;
        Ok(cluster)
    }

    pub(super) fn target(&self, server: &Server) -> LoadTarget {
        LoadTarget::new([server], self.plan.length)
    }

    async fn fetch_version(&mut self, server: &Server) {
        if self.results.version.is_none() {
            self.results.version =
                Some(fetch_status(&server.endpoint).boxed_local().await.unwrap_or_default().version);
        }
    }

    /// Does work that later workloads need.
    pub(super) async fn prepare<T>(&mut self, work: impl Future<Output = Result<T>>) -> Result<T> {
        self.bounded("load", work.boxed_local()).await
    }

    /// Runs a workload if the plan has it.
    pub(super) async fn measure(&mut self, name: &'static str, work: impl Future<Output = Result<Metrics>>) {
        if self.includes(&[name]) {
            match self.bounded(name, work.boxed_local()).await {
                Ok(metrics) => self.record(name, &metrics),
                Err(error) => self.results.fail(name, &error),
            }
        }
    }

    pub(super) fn record(&mut self, name: &'static str, metrics: &[(Metric, f64)]) {
        self.results.rounds.entry(name).or_default().push(metrics);
    }

    /// Notes an error as a failure, so that the group can continue.
    pub(crate) fn note_failure<T>(&mut self, name: &str, result: Result<T>) -> Option<T> {
        result.inspect_err(|error| self.results.fail(name, error)).ok()
    }

    /// Shows the name of some work, and limits its time.
    pub(super) async fn bounded<T>(&mut self, name: &str, work: LocalBoxFuture<'_, Result<T>>) -> Result<T> {
        self.progress.note(name);
        let limit = WORKLOAD_TIMEOUT + 2 * self.plan.length.max(self.plan.kubernetes.length);
        tokio::time::timeout(limit, work).await.map_err(|_| BenchError::WorkloadTimeout(limit))?
    }
}

/// Adds to the metrics of some work how far the first member's anonymous memory rose meanwhile.
pub(crate) async fn with_memory_growth(
    target: &LoadTarget,
    work: impl Future<Output = Result<Metrics>>,
) -> Result<Metrics> {
    let before = process::memory_usage(target.pids[0])?.anonymous;
    let (metrics, most) = with_peak_memory(&target.pids[..1], MEMORY_INTERVAL, work.boxed_local()).await?;
    Ok([metrics, vec![(Metric::Growth, as_mib(most.saturating_sub(before)))]].concat())
}
