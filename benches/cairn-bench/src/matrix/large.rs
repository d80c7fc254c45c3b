// SPDX-License-Identifier: Apache-2.0
//! The workloads of a large store, and sizes on disk.
//!
//! Owns      the groups `large` and `disk`.
//! Holds     1. memory is read before anything but the load has run;
//!           2. a store must have all its keys after each restart.

use std::time::{Duration, Instant};

use cairn_proto::etcdserverpb::{
    CompactionRequest, DefragmentRequest, RangeRequest, SnapshotRequest, WatchCreateRequest,
};
use prost::Message;

use super::group_run::{GroupRun, with_memory_growth};
use super::lists::{check_count, measure_ranges};
use super::requests::{CLIENTS, during_puts, load_keys, window};
use super::watches::{WatcherSet, watch_prefix};
use crate::driver::{LoadTarget, StopCondition};
use crate::error::Result;
use crate::load::{count_keys, measure_footprint, put_each_key, repeat};
use crate::measurement::{Metric, Metrics, value_of};
use crate::request::{COMPACT_PATH, DataShape, Operation, encode_frame, full_range};
use crate::response;
use crate::server::Server;
use crate::table::{as_mib, as_millis};

const READERS: usize = 8;
const LATE_WATCHERS: u64 = 20;
/// A walk over all pages ends after this time, and its rate is that of the pages so far.
const PAGES_MAX: Duration = Duration::from_secs(120);
/// The most pairs that are replaced before the compaction.
const GARBAGE_MAX: u64 = 1_000_000;

pub(super) async fn large(run: &mut GroupRun<'_>) -> Result {
    let (mut server, target) = run.start().await?;
    let target = &target;
    let keys = run.plan.keys;
    let size = run.plan.size;
    let pairs = DataShape::new(keys, 64, 64);
    run.prepare(load_keys(target, pairs)).await?;
    run.measure("memory", measure_idle_store(&server, Duration::from_secs(size.pick(0, 1, 120)))).await;
    run.measure(
        "count",
        measure_ranges(target, RangeRequest { count_only: true, ..full_range() }, keys, READERS),
    )
    .await;
    run.measure("page", window(target, Operation::Range, pairs, READERS)).await;
    let keys_only = RangeRequest { keys_only: true, limit: 100_000, ..full_range() };
    run.measure("keys-only", measure_ranges(target, keys_only, keys, READERS)).await;
    run.measure("all-pages", with_memory_growth(target, all_pages(target, pairs))).await;
    run.measure(
        "snapshot",
        with_memory_growth(target, during_puts(target, pairs, CLIENTS, snapshot(target))),
    )
    .await;
    let missed = DataShape { keys: size.pick(500, 10_000, 500_000).min(keys), ..pairs };
    run.measure("watch-catchup", catch_up(target, missed)).await;
    if run.includes(&["compact", "defrag"]) {
        run.prepare(load_keys(target, DataShape { keys: (keys / 2).min(GARBAGE_MAX), ..pairs })).await?;
        let revision = run.prepare(count_keys(target)).await?.revision as i64;
        let compaction =
            time_maintenance(target, pairs, COMPACT_PATH, CompactionRequest { revision, physical: true });
        let mut metrics = run.prepare(compaction).await?;
        // The usual latency is measured afterwards, so that its puts add nothing to the compaction's work.
        let usual = run.prepare(window(target, Operation::Put, pairs, CLIENTS)).await?;
        let slowdown = value_of(&metrics, Metric::PutP99) / value_of(&usual, Metric::PutP99);
        metrics.push((Metric::Slowdown, slowdown));
        run.record("compact", &metrics);
        let path = "/etcdserverpb.Maintenance/Defragment";
        run.measure("defrag", time_maintenance(target, pairs, path, DefragmentRequest {})).await;
    }
    restarts(run, &mut server, pairs).await
}

pub(super) async fn disk(run: &mut GroupRun<'_>) -> Result {
    for (name, puts, value_bytes) in [
        ("disk-new", 0, 0),
        ("disk-puts", 300_000, 64),
        ("disk-10k", 30_000, 10 << 10),
        ("disk-1m", 300, 1 << 20),
    ] {
        if run.includes(&[name]) {
            let pairs = DataShape::new(run.plan.size.pick(puts / 100, puts, puts), 32, value_bytes);
            let (server, target) = run.start().await?;
            run.measure(name, size_after(&server, &target, pairs)).await;
        }
    }
    Ok(())
}

async fn size_after(server: &Server, target: &LoadTarget, pairs: DataShape) -> Result<Metrics> {
    put_each_key(target, pairs, CLIENTS).await?;
    // A server may still prepare files.
    tokio::time::sleep(target.length).await;
    Ok(vec![(Metric::Disk, as_mib(server.data_bytes()))])
}

async fn measure_idle_store(server: &Server, idle: Duration) -> Result<Metrics> {
    tokio::time::sleep(idle).await;
    measure_footprint(server)
}

/// Lists as Kubernetes does: each page begins after the last key of the one before.
async fn all_pages(target: &LoadTarget, pairs: DataShape) -> Result<Metrics> {
    let connections = target.connect(1).await?;
    let revision = count_keys(target).await?.revision as i64;
    let mut caller = connections[0].caller(Operation::Range.path());
    let mut page = RangeRequest { limit: pairs.limit, revision, ..full_range() };
    let begin = Instant::now();
    let mut seen = 0;
    while seen < pairs.keys && begin.elapsed() < PAGES_MAX {
        let body = caller.call(encode_frame(&page)).await?;
        let (found, last) = response::last_field(response::message(&body)?, 2)?;
        check_count("pairs", found, (pairs.keys - seen).min(pairs.limit as u64))?;
        page.key = [response::last_field(last, 1)?.1, b"\0"].concat().into();
        seen += found;
    }
    Ok(vec![(Metric::Rate, seen as f64 / begin.elapsed().as_secs_f64())])
}

async fn snapshot(target: &LoadTarget) -> Result<Metrics> {
    let connections = target.connect(1).await?;
    let saved = target.measure_usage(async {
        let mut caller = connections[0].caller("/etcdserverpb.Maintenance/Snapshot");
        let mut stream = caller.stream(encode_frame(&SnapshotRequest {}), true).await?;
        let mut bytes = 0;
        while let Some(message) = stream.next().await? {
            bytes += message.len() as u64;
        }
        Ok(bytes)
    });
    saved.await.map(|(bytes, usage)| vec![usage.speed(bytes)])
}

async fn catch_up(target: &LoadTarget, missed: DataShape) -> Result<Metrics> {
    let start_revision = count_keys(target).await?.revision as i64 + 1;
    load_keys(target, missed).await?;
    let received = target.measure_usage(async {
        let create = |_| WatchCreateRequest { start_revision, ..watch_prefix() };
        WatcherSet::open(target, LATE_WATCHERS, LATE_WATCHERS as usize, &create)
            .await?
            .receive(missed.keys)
            .await
    });
    during_puts(target, missed, CLIENTS, async {
        Ok(received.await?.1.rate_metrics(LATE_WATCHERS * missed.keys))
    })
    .await
}

/// Times one request beside writers.
async fn time_maintenance(
    target: &LoadTarget,
    pairs: DataShape,
    path: &'static str,
    request: impl Message,
) -> Result<Metrics> {
    let timed_call = target.measure_usage(target.call(path, &request));
    during_puts(target, pairs, CLIENTS, async {
        Ok(vec![(Metric::Time, as_millis(timed_call.await?.1.elapsed))])
    })
    .await
}

async fn restarts(run: &mut GroupRun<'_>, server: &mut Server, pairs: DataShape) -> Result {
    for (name, kills) in [("restart-kill", true), ("restart", false)] {
        if !run.includes(&[name]) {
            continue;
        }
        let target = run.target(server);
        if kills {
            let kill = async {
                tokio::time::sleep(target.length).await;
                server.kill()
            };
            let puts = repeat(&target, Operation::Put, pairs, CLIENTS, StopCondition::Steps(u64::MAX));
            tokio::select! {
                Err(error) = puts => return Err(error),
                killed = kill => killed?,
            }
        } else {
            server.stop().await?;
        }
        let elapsed = server.restart().await?;
        check_count("keys after a restart", run.prepare(count_keys(&target)).await?.count, pairs.keys)?;
        run.record(name, &[(Metric::Time, as_millis(elapsed))]);
    }
    Ok(())
}
