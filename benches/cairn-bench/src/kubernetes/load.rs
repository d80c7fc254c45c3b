// SPDX-License-Identifier: Apache-2.0
//! One load of a cluster: three API servers list, watch and send their requests.
//!
//! Holds     1. the first request waits until the server has confirmed each watcher;
//!           2. a load ends only when each watcher has had each acknowledged write, or has a fault.

use std::cell::RefCell;
use std::future::pending;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use futures_util::future::{join_all, try_join_all};
use tokio::sync::Notify;

use super::cache::{ResourceCache, WriteLedger};
use super::compactor::{CompactionRecord, compact_periodically};
use super::fill::StoreFiller;
use super::model::{KubeRequest, LoadModel};
use super::recorder::LatencyRecorder;
use super::report::{GeneratorReport, LoadReport, ServerReport, WatchReport};
use super::schedule::{REQUEST_TIMEOUT, send_on_schedule};
use super::storage_client::{KeyListing, RetryPolicy, StorageClient};
use super::usage::{WorkUsage, with_usage};
use super::verify::VerifyReport;
use super::watcher::{ResourceWatcher, WatchLedger};
use crate::client::Endpoint;
use crate::cluster::probe_status;
use crate::driver::{LoadTarget, run_all};
use crate::error::Result;
use crate::request::scatter;
use cairn_cli::progress::ProgressLine;

const API_SERVERS: usize = 3;
/// How long the watchers may take to start, and for their last events.
const DELIVERY_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Clone, Copy)]
pub(crate) struct LoadOptions {
    pub timeout: Duration,
    /// Whether each API server first lists each resource with its values.
    pub lists: bool,
    pub compaction_period: Option<Duration>,
    pub verifies: bool,
    /// Whether the watchers ask for old values, as Kubernetes does before 1.38.
    pub has_prev_kv: bool,
}

impl Default for LoadOptions {
    fn default() -> LoadOptions {
        LoadOptions {
            timeout: REQUEST_TIMEOUT,
            lists: false,
            compaction_period: None,
            verifies: false,
            has_prev_kv: true,
        }
    }
}

/// A cluster whose objects are in a store. It can send any number of loads, one after the other.
pub(crate) struct KubeCluster {
    model: LoadModel,
    caches: Vec<ResourceCache>,
}

impl KubeCluster {
    /// Takes a cache for each resource of the model, in its order.
    pub(crate) fn new(model: LoadModel, caches: Vec<ResourceCache>) -> KubeCluster {
        assert_eq!(caches.len(), model.resources.len(), "each resource has a cache");
        KubeCluster { model, caches }
    }

    /// Creates the objects that the store lacks, and reads the revisions of all.
    pub(crate) async fn prepare(
        endpoints: &[Endpoint],
        model: LoadModel,
        progress: &ProgressLine,
    ) -> Result<KubeCluster> {
        let client = &StorageClient::patient(endpoints);
        let mut caches = Vec::new();
        // A list fails at a key that the bench has not made. So all lists come before the first write.
        let listings =
            try_join_all(model.resources.iter().map(|&resource| client.list(resource, true))).await?;
        for (&resource, mut listing) in model.resources.iter().zip(listings) {
            if (StoreFiller { client, progress }).create_missing(resource, &listing).await? > 0 {
                listing = client.list(resource, true).await?;
            }
            caches.push(ResourceCache::new(resource, &listing)?);
        }
        Ok(KubeCluster::new(model, caches))
    }

    pub(crate) fn schedule(&self) -> impl Iterator<Item = (Duration, KubeRequest)> {
        self.model.schedule()
    }

    /// Makes one request of the schedule. `number` is its place there.
    pub(crate) async fn send(&self, client: &StorageClient, request: KubeRequest, number: u64) -> Result {
        match request {
            KubeRequest::Write(at) => self.caches[at].write(client).await,
            KubeRequest::Get(at) => self.caches[at].get(client, number).await,
        }
    }

    /// Returns how many writes of the resource at this place were acknowledged.
    pub(crate) fn acknowledged(&self, resource: usize) -> u64 {
        self.caches[resource].ledger.borrow().acknowledged
    }

    /// Sends the load. The measured time begins after the target's warm-up, and is the time that `work` takes.
    pub(crate) async fn run<T>(
        &self,
        target: &LoadTarget,
        options: LoadOptions,
        recorder: &RefCell<LatencyRecorder>,
        work: impl Future<Output = Result<T>>,
    ) -> Result<(LoadReport, T)> {
        let load = RunningLoad::new(self, target, options, recorder);
        let list_time = load.find_start_revisions().boxed_local().await?;
        let watchers = run_all(load.watchers.iter().flatten().map(|watcher| watcher.run().map(Ok)));
        let steps = async {
            load.wait_for_watchers("it was not confirmed", &|_, seen| seen.is_created).await;
            let (output, usage) = load.send_during(work).boxed_local().await?;
            let verify = load.check_delivery().boxed_local().await?;
            Ok((load.report(&usage, list_time, verify), output))
        };
        tokio::select! {
            biased;
            result = steps => result,
            Err(error) = watchers => Err(error),
        }
    }
}

struct RunningLoad<'a> {
    cluster: &'a KubeCluster,
    target: &'a LoadTarget,
    options: LoadOptions,
    recorder: &'a RefCell<LatencyRecorder>,
    /// By resource, and then by API server.
    watchers: Vec<[ResourceWatcher; API_SERVERS]>,
    compactions: RefCell<Vec<CompactionRecord>>,
}

impl<'a> RunningLoad<'a> {
    fn new(
        cluster: &'a KubeCluster,
        target: &'a LoadTarget,
        options: LoadOptions,
        recorder: &'a RefCell<LatencyRecorder>,
    ) -> RunningLoad<'a> {
        let changes = || options.verifies.then(Vec::new);
        let mut watchers = Vec::new();
        for cache in &cluster.caches {
            cache.ledger.replace(WriteLedger { changes: changes(), ..Default::default() });
            watchers.push(std::array::from_fn(|api_server| ResourceWatcher {
                resource: cache.resource,
                has_prev_kv: options.has_prev_kv,
                client: StorageClient::new(&target.endpoints, api_server, RetryPolicy::AfterSilence),
                ledger: RefCell::new(WatchLedger { changes: changes(), ..Default::default() }),
            }));
        }
        RunningLoad { cluster, target, options, recorder, watchers, compactions: RefCell::default() }
    }

    /// Gives each watcher the revision after which it starts. Returns the time of the lists, if there are any.
    async fn find_start_revisions(&self) -> Result<Option<Duration>> {
        let begin = Instant::now();
        let find = async |watcher: &ResourceWatcher| {
            let revision = if self.options.lists {
                watcher.client.list(watcher.resource, false).await?.revision
            } else {
                watcher.client.revision().await?
            };
            watcher.ledger.borrow_mut().revision = revision;
            Ok(())
        };
        run_all(self.watchers.iter().flatten().map(&find)).await?;
        Ok(self.options.lists.then(|| begin.elapsed()))
    }

    async fn send_during<T>(&self, work: impl Future<Output = Result<T>>) -> Result<(T, WorkUsage)> {
        let stop = Notify::new();
        let warmup = self.target.warmup;
        let send = async |request: KubeRequest, number: u64| {
            let api_server = scatter(!number) as usize % API_SERVERS;
            let client = &self.watchers[request.resource()][api_server].client;
            self.cluster.send(client, request, number).await
        };
        let record = |outcome| self.recorder.borrow_mut().record(outcome, warmup);
        let schedule = self.cluster.schedule();
        let requests = send_on_schedule(schedule, self.options.timeout, stop.notified(), send, record);
        let measured = async {
            tokio::time::sleep(warmup).await;
            let (output, usage) = with_usage(&self.target.pids, self.with_compactions(work)).await;
            stop.notify_one();
            Ok((output?, usage))
        };
        let ((), (output, usage)) = tokio::try_join!(requests, measured)?;
        self.recorder.borrow_mut().finish(usage.elapsed);
        Ok((output, usage))
    }

    async fn with_compactions<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let compactor = async {
            if let Some(period) = self.options.compaction_period {
                let Err(error) =
                    compact_periodically(&self.target.endpoints, period, &self.compactions).await;
                self.recorder.borrow_mut().failures.add(format!("the compactor: {error}"));
            }
            pending().await
        };
        tokio::select! {
            output = work => output,
            never = compactor => never,
        }
    }

    /// Waits for the last events. With a verified load, it also compares the writes, the events and the members.
    async fn check_delivery(&self) -> Result<Option<VerifyReport>> {
        let listings = if self.options.verifies { self.list_members().await? } else { Vec::new() };
        let listed = listings.iter().flatten().map(|listing| listing.revision).max().unwrap_or(0);
        let has_all = |writes: &WriteLedger, seen: &WatchLedger| {
            seen.revision >= writes.revision.max(listed) && seen.events >= writes.acknowledged
        };
        self.wait_for_watchers("it lacks events", &has_all).await;
        let mut report = VerifyReport::default();
        for ((cache, watchers), members) in self.cluster.caches.iter().zip(&self.watchers).zip(&listings) {
            let writes = cache.ledger.borrow();
            let events = watchers.iter().filter_map(|watcher| watcher.ledger.borrow_mut().changes.take());
            report.add(writes.changes.as_deref().unwrap_or_default(), events.collect(), members);
            report.unknown += writes.started - writes.acknowledged;
        }
        report.ok &= self.watchers.iter().flatten().all(|watcher| watcher.ledger.borrow().fault.is_none());
        Ok(self.options.verifies.then_some(report))
    }

    /// Lists the keys of each resource on each voting member that answers.
    async fn list_members(&self) -> Result<Vec<Vec<KeyListing>>> {
        let statuses = join_all(self.target.endpoints.iter().map(probe_status)).await;
        let members = self.target.endpoints.chunks(1).zip(statuses);
        let voters = members.filter(|(_, status)| status.as_ref().is_some_and(|status| !status.is_learner));
        let clients: Vec<_> = voters.map(|(endpoint, _)| StorageClient::patient(endpoint)).collect();
        let mut listings = Vec::new();
        for cache in &self.cluster.caches {
            listings
                .push(try_join_all(clients.iter().map(|client| client.list(cache.resource, true))).await?);
        }
        Ok(listings)
    }

    /// Waits until each watcher is done. One that takes too long gets the fault.
    async fn wait_for_watchers(&self, fault: &str, is_done: &dyn Fn(&WriteLedger, &WatchLedger) -> bool) {
        let begin = Instant::now();
        for (cache, watchers) in self.cluster.caches.iter().zip(&self.watchers) {
            for ResourceWatcher { ledger, .. } in watchers {
                while !ledger.borrow().has_ended && !is_done(&cache.ledger.borrow(), &ledger.borrow()) {
                    if begin.elapsed() > DELIVERY_MAX {
                        let seconds = DELIVERY_MAX.as_secs();
                        ledger.borrow_mut().fault.get_or_insert_with(|| format!("{fault} after {seconds} s"));
                        break;
                    }
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            }
        }
    }

    fn report(
        &self,
        usage: &WorkUsage,
        list_time: Option<Duration>,
        verify: Option<VerifyReport>,
    ) -> LoadReport {
        let recorder = self.recorder.borrow();
        let watchers = || self.watchers.iter().flatten();
        let latency = recorder.summary();
        LoadReport {
            latency,
            failures: recorder.failures.clone(),
            seconds: usage.elapsed.as_secs_f64(),
            per_second: latency.requests as f64 / usage.elapsed.as_secs_f64(),
            writes: (&recorder.writes).into(),
            gets: (&recorder.gets).into(),
            retries: watchers().map(|watcher| watcher.client.retries.get()).sum(),
            failovers: watchers().map(|watcher| watcher.client.failovers.get()).sum(),
            intervals: recorder.intervals.clone(),
            compactions: self.compactions.take(),
            list_seconds: list_time.map(|time| time.as_secs_f64()),
            watch: WatchReport::new(watchers()),
            server: ServerReport::new(usage, latency.requests),
            generator: GeneratorReport::new(usage, &recorder.lateness),
            verify,
        }
    }
}
