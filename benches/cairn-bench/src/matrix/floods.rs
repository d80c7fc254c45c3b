// SPDX-License-Identifier: Apache-2.0
//! The workloads of a steady client beside a greedy one.
//!
//! Owns      the groups `floods` and `cluster-floods`, their store, and the threads of their clients.
//! Holds     1. the steady client and each flood have a thread and a connection of their own, unless the row
//!              shares them;
//!           2. the floods continue until the last steady request has ended;
//!           3. the workloads of a group share one store, so those that write least come first;
//!           4. a workload begins only when each member has applied the writes of the one before.

use std::cell::Cell;
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::future::{FutureExt as _, try_join_all};
use tokio::sync::watch;

use super::flood_client::{FloodClient, FloodKind};
use super::group_run::GroupRun;
use super::plan::MatrixPlan;
use super::requests::put_in_batches;
use super::steady::SteadyClient;
use super::watches::WatcherSet;
use crate::client::{Connection, Endpoint};
use crate::cluster::{Cluster, fetch_status};
use crate::driver::{LoadTarget, on_thread, run_all};
use crate::error::{BenchError, ErrorContext as _, Result};
use crate::kubernetes::model::{KubeResource, LEASE_BYTES};
use crate::load::with_peak_memory;
use crate::measurement::{Metric, Metrics};
use crate::request::random_value;
use crate::response;
use crate::table::as_mib;
use FloodKind::{LargePuts, Lists, SmallPuts};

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

/// The way of the floods. The steady client always talks to the leader.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FloodRoute {
    Leader,
    Follower,
    /// The connection of the steady client.
    SharedConnection,
}

type FloodRow = (&'static str, &'static [FloodKind], FloodRoute);

const ALL: &[FloodKind] = &[Lists, SmallPuts, LargePuts];

pub(super) async fn floods(run: &mut GroupRun<'_>) -> Result {
    let rows: [FloodRow; 6] = [
        ("flood-none", &[], FloodRoute::Leader),
        ("flood-lists", &[Lists], FloodRoute::Leader),
        ("flood-puts", &[SmallPuts], FloodRoute::Leader),
        ("flood-large", &[LargePuts], FloodRoute::Leader),
        ("flood-large-1-conn", &[LargePuts], FloodRoute::SharedConnection),
        ("flood-all", ALL, FloodRoute::Leader),
    ];
    measure_rows(run, 1, &rows).await
}

pub(crate) async fn cluster_floods(run: &mut GroupRun<'_>) -> Result {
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

async fn measure_rows(run: &mut GroupRun<'_>, count: usize, rows: &[FloodRow]) -> Result {
    let plan = run.plan;
    let dir = &run.launcher.dir;
    let mut cluster = run.start_cluster(count, None).await?;
    let target = run.target(&cluster.members[cluster.leader().await?]);
    for resource in resources(plan) {
        run.prepare(put_in_batches(&target, resource.keys, &|index| resource.put_request(index, 0))).await?;
    }
    // The disk is still busy with the load.
    tokio::time::sleep(plan.floods.length / 2).await;
    for &(name, floods, route) in rows {
        let mut errors = Vec::new();
        run.measure(name, measure_row(plan, dir, &mut cluster, floods, route, &mut errors)).await;
        run.results.notes.extend(errors.iter().map(|error| format!("{name}: {error}")));
    }
    cluster.kill()
}

/// Returns the node leases, the pods, and the pairs that only give the store its size.
fn resources(plan: &MatrixPlan) -> [KubeResource; 3] {
    let (nodes, pods) = plan.size.pick((1000, 250), (10_000, 20_000), (10_000, 20_000));
    let used_bytes = nodes * LEASE_BYTES as u64 + pods * POD_BYTES as u64;
    let others = (plan.floods.store_mib << 20).saturating_sub(used_bytes) / POD_BYTES as u64;
    [("leases", nodes, LEASE_BYTES), ("pods", pods, POD_BYTES), ("others", others, POD_BYTES)].map(
        |(name, keys, bytes)| KubeResource {
            make_value: random_value,
            ..KubeResource::new(name, keys, bytes)
        },
    )
}

/// Measures one window. Adds the first error of each client to `errors`.
async fn measure_row(
    plan: &MatrixPlan,
    dir: &Path,
    cluster: &mut Cluster,
    floods: &[FloodKind],
    route: FloodRoute,
    errors: &mut Vec<String>,
) -> Result<Metrics> {
    let length = plan.floods.length;
    let [leases, pods, _] = resources(plan);
    let warmup = length / WARMUP_DIVISOR;
    cluster.ready().await?;
    // A server may still write a checkpoint.
    tokio::time::sleep(warmup).await;
    let leader = cluster.leader().await?;
    let endpoints = cluster.endpoints();
    let flooded = match route {
        FloodRoute::Leader | FloodRoute::SharedConnection => &endpoints[leader],
        FloodRoute::Follower => &endpoints[(leader + 1) % endpoints.len()],
    };
    let target = LoadTarget {
        endpoints: vec![endpoints[leader].clone()],
        ..LoadTarget::new(&cluster.members, length)
    };
    let steady = SteadyClient::prepare(&target, [leases, pods]).await?;
    let create = |n| [leases, pods][n as usize % 2].watch_request();
    let watchers = WatcherSet::open(&target, WATCHERS, WATCHERS as usize, &create).await?;
    let first_term = highest_term(&endpoints).await?;

    let (stop, stopped) = watch::channel(false);
    let begin = Instant::now() + warmup;
    let (sharing, separate): (Vec<_>, Vec<_>) = floods
        .iter()
        .map(|&flood| FloodClient {
            flood,
            listed: pods,
            window: begin..begin + length,
            stopped: stopped.clone(),
        })
        .partition(|_| route == FloodRoute::SharedConnection);
    let flooders = separate.into_iter().map(|flooder| {
        let endpoint = flooded.clone();
        on_thread("flood", async move || flooder.run(&Connection::open(&endpoint).await?).await)
    });
    let steady = on_thread("steady", async move || {
        let client = steady.client();
        // The connection must be open before the first request is due.
        let connection = &client.connection().await?;
        let load = steady.run(&client, warmup, length).inspect(|_| _ = stop.send_replace(true));
        tokio::try_join!(load, try_join_all(sharing.into_iter().map(|flooder| flooder.run(connection))))
    });
    let clients = async {
        let ((steady, mut floods), separate) = tokio::try_join!(steady, try_join_all(flooders))?;
        floods.extend(separate);
        errors.extend(steady.first_error.iter().map(|error| format!("a steady request failed: {error}")));
        let of_floods = floods.iter().flat_map(|flood| &flood.first_error);
        errors.extend(of_floods.map(|error| format!("a flood request failed: {error}")));
        let failures = (Metric::FloodFailures, floods.iter().map(|flood| flood.failures as f64).sum());
        let rates = floods.iter().map(|flood| flood.rate);
        Ok((steady.metrics().into_iter().chain(rates).chain([failures]).collect(), steady.updates))
    };
    let (metrics, peak) = tokio::select! {
        error = guard_disk(dir) => return Err(error),
        result = with_peak_memory(&target.pids, SAMPLE_INTERVAL, with_watchers(watchers, clients)) => result?,
    };

    // An election that is still under way counts too.
    cluster.leader().await?;
    let elections = highest_term(&endpoints).await?.saturating_sub(first_term);
    Ok([metrics, vec![(Metric::PeakMemory, as_mib(peak)), (Metric::Elections, elections as f64)]].concat())
}

/// Returns the highest term of the members. Each election raises it, so each change of the leader does.
async fn highest_term(endpoints: &[Endpoint]) -> Result<u64> {
    let mut highest = 0;
    for endpoint in endpoints {
        let status =
            fetch_status(endpoint).await.ok_or_else(|| BenchError::NoStatus(endpoint.to_string()))?;
        highest = highest.max(status.raft_term);
    }
    Ok(highest)
}

/// Reads the watchers during some work, which returns its number of updates of each resource. Then waits until each
/// watcher has had an event for each update.
async fn with_watchers(
    mut watchers: WatcherSet,
    work: impl Future<Output = Result<(Metrics, [u64; 2])>>,
) -> Result<Metrics> {
    let events = vec![Cell::new(0); watchers.streams.len()];
    let readers = run_all(watchers.streams.iter_mut().zip(&events).map(|(stream, seen)| async move {
        loop {
            let message = stream.message().await?;
            seen.set(seen.get() + response::read_watch(&message)?.events as u64);
        }
    }));
    let delivered = async {
        let (metrics, updates) = work.await?;
        let finished = Instant::now();
        while events.iter().zip(updates.iter().cycle()).any(|(seen, updates)| seen.get() < *updates) {
            if finished.elapsed() > DELIVERY_MAX {
                return Err(BenchError::MissingEvents(DELIVERY_MAX));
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

/// Returns only when the disk of `dir` runs short, or cannot be read.
async fn guard_disk(dir: &Path) -> BenchError {
    loop {
        match rustix::fs::statvfs(dir).context(dir.display()) {
            Ok(disk) if disk.f_bavail.saturating_mul(disk.f_frsize) >= FREE_BYTES_MIN => {}
            Ok(_) => return BenchError::DiskFull,
            Err(error) => return error,
        }
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
}
