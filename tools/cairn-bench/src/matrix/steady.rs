// SPDX-License-Identifier: Apache-2.0
//! The steady load of a Kubernetes cluster with 10,000 nodes.
//!
//! Owns      the order of its requests, the revisions that its updates compare, and their latencies.
//! Holds     1. a request begins when it is due, however many others wait, and its latency counts from then;
//!           2. every request of the window has a latency: one that fails or never returns counts as the timeout.
//! Never     knows what else the server does.

use std::cell::Cell;
use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_proto::etcdserverpb::response_op::Response;
use cairn_proto::etcdserverpb::{PutRequest, RangeRequest, RangeResponse, TxnResponse, WatchCreateRequest};
use futures_util::stream::{FuturesUnordered, StreamExt as _};

use super::lists::check_count;
use super::requests::{put_in_batches, update_request};
use crate::client::{Connection, Endpoint};
use crate::driver::LoadTarget;
use crate::error::{BenchError, Result};
use crate::histogram::LatencyHistogram;
use crate::measurement::{Metric, Metrics};
use crate::pacer::Pacer;
use crate::request::{Operation, encode_frame, scatter, value};
use crate::response::{self, InvalidResponse};
use crate::table::as_millis;
use RequestKind::{Get, LeaseUpdate, PodUpdate};

const PER_SECOND: f64 = 1400.0;
/// The requests repeat in this order: 1,000 small updates, 200 large ones and 200 gets a second.
const CYCLE: [RequestKind; 7] =
    [LeaseUpdate, LeaseUpdate, PodUpdate, LeaseUpdate, LeaseUpdate, Get, LeaseUpdate];
/// A kubelet waits this long for the update of its lease.
const TIMEOUT: Duration = Duration::from_secs(10);
/// A compare fails only if an earlier update of its key was late or lost its response.
const ATTEMPTS_MAX: usize = 5;

#[derive(Clone, Copy, PartialEq, Eq)]
enum RequestKind {
    LeaseUpdate,
    PodUpdate,
    Get,
}

/// The pairs under `/registry/NAME/`.
#[derive(Clone, Copy)]
pub struct KubeResource {
    pub name: &'static str,
    pub keys: u64,
    pub value_bytes: usize,
}

impl KubeResource {
    /// Returns the size of all values.
    pub fn bytes(self) -> u64 {
        self.keys * self.value_bytes as u64
    }

    pub async fn load(self, target: &LoadTarget) -> Result {
        let value = value(self.value_bytes);
        let put = |n| PutRequest { key: self.key(n), value: value.clone(), ..Default::default() };
        put_in_batches(target, self.keys, &put).await
    }

    pub fn list_request(self) -> RangeRequest {
        let [key, range_end] = ['/', '0'].map(|last| format!("/registry/{}{last}", self.name).into());
        RangeRequest { key, range_end, ..Default::default() }
    }

    pub fn watch_request(self) -> WatchCreateRequest {
        let RangeRequest { key, range_end, .. } = self.list_request();
        WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() }
    }

    fn key(self, index: u64) -> Bytes {
        format!("/registry/{}/{:016x}", self.name, scatter(index)).into()
    }
}

/// What the client knows of a resource.
struct ResourceCache {
    resource: KubeResource,
    value: Bytes,
    /// The mod revision of each key, by its index.
    revisions: Vec<Cell<i64>>,
    started: Cell<u64>,
    acknowledged: Cell<u64>,
}

impl ResourceCache {
    async fn read(target: &LoadTarget, resource: KubeResource) -> Result<ResourceCache> {
        let request = RangeRequest { keys_only: true, ..resource.list_request() };
        let pairs =
            response::decode::<RangeResponse>(&target.call(Operation::List.path(), &request).await?)?.kvs;
        check_count(resource.name, pairs.len() as u64, resource.keys)?;
        let revision = |index| {
            let found = pairs.binary_search_by_key(&&resource.key(index), |pair| &pair.key);
            let at = found.map_err(|_| BenchError::MissingKey(resource.name))?;
            Ok(Cell::new(pairs[at].mod_revision))
        };
        Ok(ResourceCache {
            resource,
            value: value(resource.value_bytes),
            revisions: (0..resource.keys).map(revision).collect::<Result<_>>()?,
            started: Cell::new(0),
            acknowledged: Cell::new(0),
        })
    }

    /// Updates the next key. Like kube-apiserver, it tries again with the revision that a failed compare returns.
    async fn update(&self, connection: &Connection) -> Result {
        let index = self.started.replace(self.started.get() + 1) % self.resource.keys;
        let (key, known) = (self.resource.key(index), &self.revisions[index as usize]);
        let mut caller = connection.caller(Operation::Txn.path());
        for _ in 0..ATTEMPTS_MAX {
            let request = update_request(key.clone(), self.value.clone(), known.get());
            let response: TxnResponse = response::decode(&caller.call(encode_frame(&request)).await?)?;
            if response.succeeded {
                known.set(response.header.ok_or(InvalidResponse("an update has no header"))?.revision);
                self.acknowledged.set(self.acknowledged.get() + 1);
                return Ok(());
            }
            let Some(Response::ResponseRange(range)) =
                response.responses.into_iter().find_map(|op| op.response)
            else {
                return Err(InvalidResponse("a failed compare returned no range").into());
            };
            known.set(range.kvs.first().ok_or(InvalidResponse("an update found no key"))?.mod_revision);
        }
        Err(BenchError::Conflicts(ATTEMPTS_MAX))
    }

    async fn get(&self, connection: &Connection, index: u64) -> Result {
        let key = self.resource.key(scatter(index) % self.resource.keys);
        let frame = encode_frame(&RangeRequest { key, ..Default::default() });
        let body = connection.caller(Operation::Get.path()).call(frame).await?;
        response::check(Operation::Get, &body)?;
        Ok(())
    }
}

/// The steady client, ready to run.
pub struct SteadyClient {
    endpoint: Endpoint,
    leases: ResourceCache,
    pods: ResourceCache,
}

#[derive(Default)]
pub struct SteadyStats {
    /// The latencies in the window, by [`RequestKind`].
    latencies: [LatencyHistogram; 3],
    /// The requests that failed or timed out, in the warm-up too.
    failures: u64,
    pub first_error: Option<String>,
    /// The acknowledged updates of leases and of pods, in the warm-up too.
    pub updates: [u64; 2],
}

impl SteadyStats {
    pub fn metrics(&self) -> Metrics {
        let p99 = |kind: RequestKind| as_millis(self.latencies[kind as usize].quantile(0.99));
        vec![
            (Metric::UpdateP99, p99(LeaseUpdate)),
            (Metric::GetP99, p99(Get)),
            (Metric::Failures, self.failures as f64),
        ]
    }
}

impl SteadyClient {
    /// Reads the revisions of the leases and of the pods.
    pub async fn prepare(target: &LoadTarget, [leases, pods]: [KubeResource; 2]) -> Result<SteadyClient> {
        let (leases, pods) =
            (ResourceCache::read(target, leases).await?, ResourceCache::read(target, pods).await?);
        Ok(SteadyClient { endpoint: target.endpoints[0].clone(), leases, pods })
    }

    pub async fn run(self, warmup: Duration, length: Duration) -> Result<SteadyStats> {
        let connection = Connection::open(&self.endpoint).await?;
        let [first, end] = [warmup, warmup + length].map(|time| (time.as_secs_f64() * PER_SECOND) as u64);
        let send = async |kind, index| match kind {
            LeaseUpdate => self.leases.update(&connection).await,
            PodUpdate => self.pods.update(&connection).await,
            Get => self.pods.get(&connection, index).await,
        };
        let stats = send_on_schedule(first..end, TIMEOUT, send).await?;
        Ok(SteadyStats { updates: [&self.leases, &self.pods].map(|cache| cache.acknowledged.get()), ..stats })
    }
}

/// Sends each request up to the end of `measured` when it is due, and waits for all of them. The timeout bounds the
/// number of requests that wait.
async fn send_on_schedule(
    measured: Range<u64>,
    timeout: Duration,
    send: impl AsyncFn(RequestKind, u64) -> Result,
) -> Result<SteadyStats> {
    let request = async |index: u64, due: Instant| {
        let kind = CYCLE[index as usize % CYCLE.len()];
        let response = tokio::time::timeout_at((due + timeout).into(), send(kind, index)).await;
        (index, kind, due.elapsed(), response.unwrap_or_else(|_| Err(BenchError::RequestTimeout(timeout))))
    };
    let (pacer, mut waiting) = (Pacer::start(PER_SECOND)?, FuturesUnordered::new());
    let (mut stats, mut next) = (SteadyStats::default(), 0);
    loop {
        tokio::select! {
            Some(due) = pacer.next(), if next < measured.end => {
                waiting.push(request(next, due));
                next += 1;
            }
            Some((index, kind, mut latency, response)) = waiting.next() => {
                if let Err(error) = response {
                    stats.failures += 1;
                    stats.first_error.get_or_insert_with(|| error.to_string());
                    latency = latency.max(timeout);
                }
                if measured.contains(&index) {
                    stats.latencies[kind as usize].record(latency);
                }
            }
            else => return Ok(stats),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::pending;
    use tokio::sync::Barrier;

    fn counts(stats: &SteadyStats) -> [u64; 3] {
        stats.latencies.each_ref().map(LatencyHistogram::count)
    }

    #[tokio::test]
    async fn no_request_waits_for_a_response_and_its_latency_counts_from_when_it_was_due() {
        let all_sent = Barrier::new(77);
        let send = async |_, _| {
            all_sent.wait().await;
            Ok(())
        };
        let stats = send_on_schedule(7..77, Duration::from_secs(60), send).await.expect("it runs");
        assert_eq!((counts(&stats), stats.failures), ([50, 10, 10], 0));
        let longest = stats.latencies[LeaseUpdate as usize].max();
        assert!(longest.as_secs_f64() > 68.0 / PER_SECOND, "request 7 waited for request 76: {longest:?}");
    }

    #[tokio::test]
    async fn a_request_that_fails_or_never_returns_counts_as_the_timeout() {
        let timeout = Duration::from_millis(100);
        let send = async |kind, _| match kind {
            LeaseUpdate => Err(InvalidResponse("refused").into()),
            Get => pending().await,
            PodUpdate => Ok(()),
        };
        let stats = send_on_schedule(0..14, timeout, send).await.expect("it runs");
        assert_eq!((counts(&stats), stats.failures), ([10, 2, 2], 12));
        assert_eq!(stats.first_error.as_deref(), Some("refused"));
        for kind in [LeaseUpdate, Get] {
            assert!(stats.latencies[kind as usize].quantile(0.0) >= timeout);
        }
    }
}
