// SPDX-License-Identifier: Apache-2.0
//! The steady client beside the floods: the load of 10,000 nodes on one connection.
//!
//! It sends the requests of a [`KubeCluster`], but not through [`KubeCluster::run`]. That has a connection for each
//! resource and API server, repeats requests, and reads its watchers on the same thread. Each of these would change
//! what the floods measure.
//!
//! Owns      the length of its schedule, and its latencies by kind of request.
//! Holds     it never retries a request that fails, so each refusal counts.

use std::future::pending;
use std::slice;
use std::time::Duration;

use super::lists::check_count;
use crate::client::Endpoint;
use crate::driver::LoadTarget;
use crate::error::Result;
use crate::histogram::LatencyHistogram;
use crate::kubernetes::cache::ResourceCache;
use crate::kubernetes::load::KubeCluster;
use crate::kubernetes::model::{KubeRequest, KubeResource, LoadModel};
use crate::kubernetes::schedule::{REQUEST_TIMEOUT, RequestOutcome, send_on_schedule};
use crate::kubernetes::storage_client::{RetryPolicy, StorageClient};
use crate::measurement::{Metric, Metrics};
use crate::table::as_millis;

const NODES: u64 = 10_000;

/// The steady client, ready to run.
pub(crate) struct SteadyClient {
    endpoint: Endpoint,
    /// Its resources are the leases and the pods.
    cluster: KubeCluster,
}

#[derive(Default)]
pub(crate) struct SteadyStats {
    /// The latencies in the window.
    lease_updates: LatencyHistogram,
    gets: LatencyHistogram,
    /// The requests that failed or timed out, in the warm-up too.
    failures: u64,
    pub first_error: Option<String>,
    /// The acknowledged updates of leases and of pods, in the warm-up too.
    pub updates: [u64; 2],
}

impl SteadyStats {
    pub(super) fn metrics(&self) -> Metrics {
        vec![
            (Metric::UpdateP99, as_millis(self.lease_updates.quantile(0.99))),
            (Metric::GetP99, as_millis(self.gets.quantile(0.99))),
            (Metric::Failures, self.failures as f64),
        ]
    }

    fn record(&mut self, outcome: RequestOutcome<KubeRequest>, warmup: Duration) {
        if let Err(error) = outcome.result {
            self.failures += 1;
            self.first_error.get_or_insert_with(|| error.to_string());
        }
        match outcome.request {
            _ if outcome.due < warmup => {}
            KubeRequest::Write(0) => self.lease_updates.record(outcome.latency),
            KubeRequest::Write(_) => {}
            KubeRequest::Get(_) => self.gets.record(outcome.latency),
        }
    }
}

impl SteadyClient {
    /// Reads the revisions of the leases and of the pods.
    pub(super) async fn prepare(
        target: &LoadTarget,
        [leases, pods]: [KubeResource; 2],
    ) -> Result<SteadyClient> {
        let client = StorageClient::patient(&target.endpoints);
        let read = async |resource: KubeResource| {
            let listing = client.list(resource, true).await?;
            check_count(resource.name, listing.keys.len() as u64, resource.keys)?;
            ResourceCache::new(resource, &listing)
        };
        let caches = vec![read(leases).await?, read(pods).await?];
        let cluster = KubeCluster::new(LoadModel::steady(NODES, leases, pods), caches);
        Ok(SteadyClient { endpoint: target.endpoints[0].clone(), cluster })
    }

    /// Returns the client for [`SteadyClient::run`].
    pub(super) fn client(&self) -> StorageClient {
        StorageClient::new(slice::from_ref(&self.endpoint), 0, RetryPolicy::Never)
    }

    pub(super) async fn run(
        self,
        client: &StorageClient,
        warmup: Duration,
        length: Duration,
    ) -> Result<SteadyStats> {
        let cluster = self.cluster;
        let schedule = cluster.schedule().take_while(|(due, _)| *due < warmup + length);
        let send = async |request, number| cluster.send(client, request, number).await;
        let mut stats = SteadyStats::default();
        send_on_schedule(schedule, REQUEST_TIMEOUT, pending(), send, |outcome| stats.record(outcome, warmup))
            .await?;
        stats.updates = [0, 1].map(|resource| cluster.acknowledged(resource));
        Ok(stats)
    }
}
