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
use super::drive::{Done, Figures, Target, all};
use super::greedy::{Flood, Flooder};
use super::plan::Plan;
use super::steady::{Resource, Steady};
use super::turn::{QUOTA, Turn, mib};
use super::watches::Watchers;
use crate::client::Endpoint;
use crate::members::{Members, status};
use crate::{process, reply};
use Flood::{LargePuts, Lists, SmallPuts};

const LEASE_BYTES: usize = 870;
const POD_BYTES: usize = 4000;
/// Three API servers watch both resources.
const WATCHERS: u64 = 6;
/// The warm-up is this part of a window, and so is the rest before it.
const WARMUP_PART: u32 = 10;
const SAMPLE: Duration = Duration::from_millis(5);
/// How long the watchers may take for their last events, once the floods have ended.
const DELIVERY_MAX: Duration = Duration::from_secs(60);
/// A workload fails before it fills the disk.
const FREE_BYTES_MIN: u64 = 1 << 30;

/// The member that receives the floods. The steady client always talks to the leader.
#[derive(Clone, Copy)]
enum Route {
    Leader,
    Follower,
}

type Row = (&'static str, &'static [Flood], Route);

const ALL: &[Flood] = &[Lists, SmallPuts, LargePuts];

pub async fn single(turn: &mut Turn<'_>) -> Done {
    let rows: [Row; 5] = [
        ("flood-none", &[], Route::Leader),
        ("flood-lists", &[Lists], Route::Leader),
        ("flood-puts", &[SmallPuts], Route::Leader),
        ("flood-large", &[LargePuts], Route::Leader),
        ("flood-all", ALL, Route::Leader),
    ];
    measure_rows(turn, 1, &rows).await
}

pub async fn cluster(turn: &mut Turn<'_>) -> Done {
    let rows: [Row; 9] = [
        ("cluster-flood-none", &[], Route::Leader),
        ("leader-flood-lists", &[Lists], Route::Leader),
        ("follower-flood-lists", &[Lists], Route::Follower),
        ("leader-flood-puts", &[SmallPuts], Route::Leader),
        ("follower-flood-puts", &[SmallPuts], Route::Follower),
        ("leader-flood-large", &[LargePuts], Route::Leader),
        ("follower-flood-large", &[LargePuts], Route::Follower),
        ("leader-flood-all", ALL, Route::Leader),
        ("follower-flood-all", ALL, Route::Follower),
    ];
    measure_rows(turn, 3, &rows).await
}

async fn measure_rows(turn: &mut Turn<'_>, count: usize, rows: &[Row]) -> Done {
    let plan = turn.plan;
    let mut members = Members::start(turn.spec, &plan.dir, count, &[QUOTA.to_owned()], turn.cpus).await?;
    let leader = members.endpoints().swap_remove(members.leader().await?);
    let target = turn.target(vec![leader], members.pids()).await;
    for resource in resources(plan) {
        turn.prepare(resource.load(&target)).await?;
    }
    // The disk is still busy with the load.
    tokio::time::sleep(plan.floods.length / 2).await;
    for &(name, floods, route) in rows {
        let mut errors = Vec::new();
        turn.measure(name, measure_row(plan, &mut members, floods, route, &mut errors)).await;
        turn.results.notes.extend(errors.iter().map(|error| format!("{name}: {error}")));
    }
    members.end()
}

/// Returns the node leases, the pods, and the pairs that only give the store its size.
fn resources(plan: &Plan) -> [Resource; 3] {
    let (nodes, pods) = plan.size.pick((1000, 250), (10_000, 20_000), (10_000, 20_000));
    let used_bytes = nodes * LEASE_BYTES as u64 + pods * POD_BYTES as u64;
    let others = (plan.floods.store_mib << 20).saturating_sub(used_bytes) / POD_BYTES as u64;
    [
        Resource { name: "leases", keys: nodes, value_bytes: LEASE_BYTES },
        Resource { name: "pods", keys: pods, value_bytes: POD_BYTES },
        Resource { name: "others", keys: others, value_bytes: POD_BYTES },
    ]
}

/// Measures one window. Adds the first error of each client to `errors`.
async fn measure_row(
    plan: &Plan,
    members: &mut Members,
    floods: &[Flood],
    route: Route,
    errors: &mut Vec<String>,
) -> Done<Figures> {
    let (length, [leases, pods, _]) = (plan.floods.length, resources(plan));
    let warmup = length / WARMUP_PART;
    members.ready().await?;
    // A server may still write a checkpoint.
    tokio::time::sleep(warmup).await;
    let (leader, endpoints) = (members.leader().await?, members.endpoints());
    let flooded = match route {
        Route::Leader => &endpoints[leader],
        Route::Follower => &endpoints[(leader + 1) % endpoints.len()],
    };
    let target = Target {
        endpoints: vec![endpoints[leader].clone()],
        pids: members.pids(),
        length,
        connections: None,
    };
    let steady = Steady::prepare(&target, [leases, pods]).await?;
    let create = |n| [leases, pods][n as usize % 2].watch_request();
    let watchers = Watchers::open(&target, WATCHERS, WATCHERS as usize, &create).await?;
    let first_term = term(&endpoints).await?;

    let (stop, stopped) = watch::channel(false);
    let begin = Instant::now() + warmup;
    let flooders = floods.iter().map(|&flood| {
        let (endpoint, stopped) = (flooded.clone(), stopped.clone());
        let flooder = Flooder { flood, endpoint, listed: pods, window: begin..begin + length, stopped };
        on_thread("flood", async move || flooder.run().await)
    });
    let steady = async {
        let outcome = on_thread("steady", async move || steady.run(warmup, length).await).await;
        stop.send_replace(true);
        outcome
    };
    let clients = async {
        let (steady, floods) = tokio::try_join!(steady, try_join_all(flooders))?;
        errors.extend(steady.first_error.iter().map(|why| format!("a steady request failed: {why}")));
        let of_floods = floods.iter().flat_map(|flood| &flood.first_error);
        errors.extend(of_floods.map(|why| format!("a flood request failed: {why}")));
        let refused = (Metric::FloodFailures, floods.iter().map(|flood| flood.failures as f64).sum());
        let rates = floods.iter().map(|flood| flood.rate);
        Ok((steady.figures().into_iter().chain(rates).chain([refused]).collect(), steady.updates))
    };
    let (figures, peak) = with_peak_memory(&target.pids, &plan.dir, with_watchers(watchers, clients)).await?;

    // An election that is still under way counts too.
    members.leader().await?;
    let elections = term(&endpoints).await?.saturating_sub(first_term);
    Ok([figures, vec![(Metric::PeakMemory, mib(peak)), (Metric::Elections, elections as f64)]].concat())
}

/// Returns the highest term of the members. Each election raises it, so each change of the leader does.
async fn term(endpoints: &[Endpoint]) -> Done<u64> {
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
    mut watchers: Watchers,
    work: impl Future<Output = Done<(Figures, [u64; 2])>>,
) -> Done<Figures> {
    let events = vec![Cell::new(0); watchers.streams.len()];
    let readers = all(watchers.streams.iter_mut().zip(&events).map(|(stream, seen)| async move {
        loop {
            let message = stream.message().await?;
            seen.set(seen.get() + reply::watched(&message)?.events as u64);
        }
    }));
    let delivered = async {
        let ((figures, updates), ended) = (work.await?, Instant::now());
        while events.iter().zip(updates.iter().cycle()).any(|(seen, updates)| seen.get() < *updates) {
            if ended.elapsed() > DELIVERY_MAX {
                return Err(format!("a watcher lacks events {} s after the load", DELIVERY_MAX.as_secs()));
            }
            tokio::time::sleep(SAMPLE).await;
        }
        Ok(figures)
    };
    tokio::select! {
        Err(why) = readers => Err(why),
        figures = delivered => figures,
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
    let mut samples = tokio::time::interval(SAMPLE);
    samples.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            done = &mut work => return Ok((done?, peak)),
            _ = samples.tick() => {}
        }
        for &pid in pids {
            peak = peak.max(process::memory(pid)?.anonymous);
        }
        let disk = rustix::fs::statvfs(dir).map_err(|e| format!("{}: {e}", dir.display()))?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_BYTES_MIN {
            return Err("the disk is almost full; lower --flood-seconds, or give another --dir".to_owned());
        }
    }
}
