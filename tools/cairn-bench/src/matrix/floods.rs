// SPDX-License-Identifier: Apache-2.0
//! The workloads of a steady client beside a greedy one.
//!
//! Owns      the groups `floods` and `cluster-floods`, their store, and the threads of their clients.
//! Holds     1. the steady client and each flood have a thread and a connection of their own;
//!           2. the floods go on until the last steady request has ended;
//!           3. the workloads of a group share one store, so those that write least come first;
//!           4. a workload begins only when each member has applied the writes of the one before.
//! Never     judges a figure.

use std::cell::Cell;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use tokio::sync::{oneshot, watch};

use super::catalog::Metric;
use super::flood_client::{FloodClient, FloodKind};
use super::group_run::{GroupRun, QUOTA_FLAG, as_mib};
use super::plan::MatrixPlan;
use super::steady::{KubeResource, SteadyClient};
use super::watches::WatcherSet;
use crate::client::Endpoint;
use crate::cluster::{Cluster, status};
use crate::driver::{Done, LoadTarget, Metrics, all};
use crate::{process, response};
use FloodKind::{LargePuts, Lists, SmallPuts};

const LEASE_BYTES: usize = 870;
const POD_BYTES: usize = 4000;
/// Three API servers watch both resources.
const WATCHERS: u64 = 6;
/// The warm-up is this part of a window, and so is the rest before it.
const WARMUP_DIVISOR: u32 = 10;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(5);
/// How long the watchers may take for their last events, once the floods have ended.
const DELIVERY_MAX: Duration = Duration::from_secs(60);
/// A workload fails before it fills the disk.
const FREE_BYTES_MIN: u64 = 1 << 30;

/// The member that receives the floods. The steady client always talks to the leader.
#[derive(Clone, Copy)]
enum FloodRoute {
    Leader,
    Follower,
}

type FloodRow = (&'static str, &'static [FloodKind], FloodRoute);

const ALL: &[FloodKind] = &[Lists, SmallPuts, LargePuts];

pub async fn floods(run: &mut GroupRun<'_>) -> Done {
    let rows: [FloodRow; 5] = [
        ("flood-none", &[], FloodRoute::Leader),
        ("flood-lists", &[Lists], FloodRoute::Leader),
        ("flood-puts", &[SmallPuts], FloodRoute::Leader),
        ("flood-large", &[LargePuts], FloodRoute::Leader),
        ("flood-all", ALL, FloodRoute::Leader),
    ];
    measure_rows(run, 1, &rows).await
}

pub async fn cluster_floods(run: &mut GroupRun<'_>) -> Done {
    let rows: [FloodRow; 9] = [
        ("cluster-flood-none", &[], FloodRoute::Leader),
        ("leader-flood-lists", &[Lists], FloodRoute::Leader),
        ("follower-flood-lists", &[Lists], FloodRoute::Follower),
        ("leader-flood-puts", &[SmallPuts], FloodRoute::Leader),
        ("follower-flood-puts", &[SmallPuts], FloodRoute::Follower),
        ("leader-flood-large", &[LargePuts], FloodRoute::Leader),
        ("follower-flood-large", &[LargePuts], FloodRoute::Follower),
        ("leader-flood-all", ALL, FloodRoute::Leader),
        ("follower-flood-all", ALL, FloodRoute::Follower),
    ];
    measure_rows(run, 3, &rows).await
}

async fn measure_rows(run: &mut GroupRun<'_>, count: usize, rows: &[FloodRow]) -> Done {
    let plan = run.plan;
    let mut cluster = Cluster::start(run.spec, &plan.dir, count, &[QUOTA_FLAG.to_owned()], run.cpus).await?;
    let leader = cluster.endpoints().swap_remove(cluster.leader().await?);
    let target = run.target(vec![leader], cluster.pids()).await;
    for resource in resources(plan) {
        run.prepare(resource.load(&target)).await?;
    }
    // The disk is still busy with the load.
    tokio::time::sleep(plan.floods.length / 2).await;
    for &(name, floods, route) in rows {
        let mut errors = Vec::new();
        run.measure(name, measure_row(plan, &mut cluster, floods, route, &mut errors)).await;
        run.results.notes.extend(errors.iter().map(|error| format!("{name}: {error}")));
    }
    cluster.end()
}

/// Returns the node leases, the pods, and the pairs that only give the store its size.
fn resources(plan: &MatrixPlan) -> [KubeResource; 3] {
    let (nodes, pods) = plan.size.pick((1000, 250), (10_000, 20_000), (10_000, 20_000));
    let used_bytes = nodes * LEASE_BYTES as u64 + pods * POD_BYTES as u64;
    let others = (plan.floods.store_mib << 20).saturating_sub(used_bytes) / POD_BYTES as u64;
    [
        KubeResource { name: "leases", keys: nodes, value_bytes: LEASE_BYTES },
        KubeResource { name: "pods", keys: pods, value_bytes: POD_BYTES },
        KubeResource { name: "others", keys: others, value_bytes: POD_BYTES },
    ]
}

/// Measures one window. Adds the first error of each client to `errors`.
async fn measure_row(
    plan: &MatrixPlan,
    cluster: &mut Cluster,
    floods: &[FloodKind],
    route: FloodRoute,
    errors: &mut Vec<String>,
) -> Done<Metrics> {
    let (length, [leases, pods, _]) = (plan.floods.length, resources(plan));
    let warmup = length / WARMUP_DIVISOR;
    cluster.ready().await?;
    // A server may still write a checkpoint.
    tokio::time::sleep(warmup).await;
    let (leader, endpoints) = (cluster.leader().await?, cluster.endpoints());
    let flooded = match route {
        FloodRoute::Leader => &endpoints[leader],
        FloodRoute::Follower => &endpoints[(leader + 1) % endpoints.len()],
    };
    let target = LoadTarget {
        endpoints: vec![endpoints[leader].clone()],
        pids: cluster.pids(),
        length,
        connections: None,
    };
    let steady = SteadyClient::prepare(&target, [leases, pods]).await?;
    let create = |n| [leases, pods][n as usize % 2].watch_request();
    let watchers = WatcherSet::open(&target, WATCHERS, WATCHERS as usize, &create).await?;
    let first_term = highest_term(&endpoints).await?;

    let (stop, stopped) = watch::channel(false);
    let begin = Instant::now() + warmup;
    let flooders = floods.iter().map(|&flood| {
        let (endpoint, stopped) = (flooded.clone(), stopped.clone());
        let flooder = FloodClient { flood, endpoint, listed: pods, window: begin..begin + length, stopped };
        on_thread("flood", async move || flooder.run().await)
    });
    let steady = async {
        let outcome = on_thread("steady", async move || steady.run(warmup, length).await).await;
        stop.send_replace(true);
        outcome
    };
    let clients = async {
        let (steady, floods) = tokio::try_join!(steady, try_join_all(flooders))?;
        errors.extend(steady.first_error.iter().map(|error| format!("a steady request failed: {error}")));
        let of_floods = floods.iter().flat_map(|flood| &flood.first_error);
        errors.extend(of_floods.map(|error| format!("a flood request failed: {error}")));
        let failures = (Metric::FloodFailures, floods.iter().map(|flood| flood.failures as f64).sum());
        let rates = floods.iter().map(|flood| flood.rate);
        Ok((steady.metrics().into_iter().chain(rates).chain([failures]).collect(), steady.updates))
    };
    let (metrics, peak) = with_peak_memory(&target.pids, &plan.dir, with_watchers(watchers, clients)).await?;

    // An election that is still under way counts too.
    cluster.leader().await?;
    let elections = highest_term(&endpoints).await?.saturating_sub(first_term);
    Ok([metrics, vec![(Metric::PeakMemory, as_mib(peak)), (Metric::Elections, elections as f64)]].concat())
}

/// Returns the highest term of the members. Each election raises it, so each change of the leader does.
async fn highest_term(endpoints: &[Endpoint]) -> Done<u64> {
    let mut highest = 0;
    for endpoint in endpoints {
        let status =
            status(endpoint).await.ok_or_else(|| format!("{endpoint} does not report its status"))?;
        highest = highest.max(status.raft_term);
    }
    Ok(highest)
}

/// Does some work on a new thread with its own runtime. Dropping the future cancels the work.
async fn on_thread<T: Send + 'static>(
    name: &str,
    work: impl AsyncFnOnce() -> Done<T> + Send + 'static,
) -> Done<T> {
    let (mut sender, receiver) = oneshot::channel();
    let run = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let outcome = runtime.map_err(|e| format!("a runtime: {e}")).and_then(|runtime| {
            runtime.block_on(async {
                tokio::select! {
                    outcome = work() => outcome,
                    () = sender.closed() => Err("cancelled".to_owned()),
                }
            })
        });
        // Nobody waits for the outcome of cancelled work.
        drop(sender.send(outcome));
    };
    thread::Builder::new().name(name.to_owned()).spawn(run).map_err(|e| format!("the thread {name}: {e}"))?;
    receiver.await.map_err(|_| format!("the thread {name} panicked"))?
}

/// Reads the watchers during some work, which returns its number of updates of each resource. Then waits until each
/// watcher has had an event for each update.
async fn with_watchers(
    mut watchers: WatcherSet,
    work: impl Future<Output = Done<(Metrics, [u64; 2])>>,
) -> Done<Metrics> {
    let events = vec![Cell::new(0); watchers.streams.len()];
    let readers = all(watchers.streams.iter_mut().zip(&events).map(|(stream, seen)| async move {
        loop {
            let message = stream.message().await?;
            seen.set(seen.get() + response::read_watch(&message)?.events as u64);
        }
    }));
    let delivered = async {
        let ((metrics, updates), finished) = (work.await?, Instant::now());
        while events.iter().zip(updates.iter().cycle()).any(|(seen, updates)| seen.get() < *updates) {
            if finished.elapsed() > DELIVERY_MAX {
                return Err(format!("a watcher lacks events {} s after the load", DELIVERY_MAX.as_secs()));
            }
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
        Ok(metrics)
    };
    tokio::select! {
        Err(error) = readers => Err(error),
        metrics = delivered => metrics,
    }
}

/// Does some work, and also returns the most anonymous memory that one of the processes had meanwhile. Fails if the
/// disk of `dir` runs short.
async fn with_peak_memory<T>(
    pids: &[u32],
    dir: &Path,
    work: impl Future<Output = Done<T>>,
) -> Done<(T, u64)> {
    let (mut work, mut peak) = (Box::pin(work), 0);
    let mut samples = tokio::time::interval(SAMPLE_INTERVAL);
    samples.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            done = &mut work => return Ok((done?, peak)),
            _ = samples.tick() => {}
        }
        for &pid in pids {
            peak = peak.max(process::memory_usage(pid)?.anonymous);
        }
        let disk = rustix::fs::statvfs(dir).map_err(|e| format!("{}: {e}", dir.display()))?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_BYTES_MIN {
            return Err("the disk is almost full; lower --flood-seconds, or give another --dir".to_owned());
        }
    }
}
