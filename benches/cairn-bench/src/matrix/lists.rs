// SPDX-License-Identifier: Apache-2.0
//! The workloads of lists.
//!
//! Owns      the groups `lists` and `guards`.
//! Holds     every list must have all its pairs.

use std::cell::Cell;

use cairn_proto::etcdserverpb::RangeRequest;
use futures_util::FutureExt as _;

use super::group_run::{GroupRun, with_memory_growth};
use super::requests::{CLIENTS, SMALL_SHAPE, load_keys, window};
use super::watches::{WatcherSet, watch_prefix};
use crate::credentials::{ServerCertificate, TlsMode, log_in};
use crate::driver::{LoadTarget, StopCondition};
use crate::error::{BenchError, Result};
use crate::load::repeat;
use crate::measurement::{Metric, Metrics, value_of};
use crate::request::{DataShape, Operation, encode_frame, full_range};
use crate::response;

pub(crate) fn list_shape(run: &GroupRun<'_>) -> DataShape {
    DataShape::new(run.plan.size.pick(1000, 10_000, 10_000), 64, 1 << 10)
}

pub(super) async fn lists(run: &mut GroupRun<'_>) -> Result {
    let (server, target) = run.start().await?;
    let target = &target;
    let pairs = list_shape(run);
    let size = run.plan.size;
    run.prepare(load_keys(target, pairs)).await?;
    measure_list_kinds(run, target, ["list", "list-keys", "list-page"]).await;
    run.measure("list-8", with_memory_growth(target, measure_ranges(target, full_range(), pairs.keys, 8)))
        .await;
    run.measure("watch-under-list", watch_under_list(target, pairs)).await;
    let streamed = DataShape { keys: size.pick(pairs.keys, pairs.keys, 500_000), ..pairs };
    if run.includes(&["range-stream"]) && streamed != pairs {
        run.prepare(load_keys(target, streamed)).await?;
    }
    run.measure("range-stream", with_memory_growth(target, measure_streams(target, streamed.keys))).await;
    drop(server);
    lists_from_file(run).await?;
    if run.includes(&["list-large"]) {
        let (_server, target) = &run.start().await?;
        let pairs = DataShape::new(size.pick(100, 3000, 100_000), 64, 10 << 10);
        run.prepare(load_keys(target, pairs)).await?;
        run.measure(
            "list-large",
            with_memory_growth(target, measure_ranges(target, full_range(), pairs.keys, 1)),
        )
        .await;
    }
    Ok(())
}

/// Measures a whole list, one of keys, and a page.
async fn measure_list_kinds(run: &mut GroupRun<'_>, target: &LoadTarget, names: [&'static str; 3]) {
    let pairs = list_shape(run);
    for (name, (keys_only, limit)) in names.into_iter().zip([(false, 0), (true, 0), (false, pairs.limit)]) {
        run.measure(
            name,
            measure_ranges(target, RangeRequest { keys_only, limit, ..full_range() }, pairs.keys, 1),
        )
        .await;
    }
}

/// A server may keep new pairs in memory, in another form than old ones.
async fn lists_from_file(run: &mut GroupRun<'_>) -> Result {
    let names = ["list-file", "list-keys-file", "list-page-file"];
    let pairs = list_shape(run);
    if run.includes(&names) {
        let (mut server, target) = run.start().await?;
        run.prepare(load_keys(&target, pairs)).await?;
        server.stop().await?;
        server.restart().await?;
        let target = run.target(&server);
        run.prepare(target.call(Operation::List.path(), &full_range())).await?;
        measure_list_kinds(run, &target, names).await;
    }
    Ok(())
}

pub(super) async fn guards(run: &mut GroupRun<'_>) -> Result {
    let certificate = ServerCertificate::new(TlsMode::Server)?;
    let pairs = list_shape(run);
    let (server, target) = run.start().await?;
    run.prepare(load_keys(&target, pairs)).await?;
    let plain_lists = run.prepare(measure_ranges(&target, full_range(), pairs.keys, 1)).await?;
    let plain_puts = run.prepare(window(&target, Operation::Put, SMALL_SHAPE, CLIENTS)).await?;
    drop(server);
    for (list, put, tls) in [("list-tls", "put-tls", true), ("list-auth", "put-auth", false)] {
        if !run.includes(&[list, put]) {
            continue;
        }
        let (server, mut target) = run.start_with(tls.then_some(&certificate)).await?;
        run.prepare(load_keys(&target, pairs)).await?;
        if !tls {
            target.endpoints = vec![run.prepare(log_in(&server.endpoint)).await?];
        }
        run.measure(list, with_cost(&plain_lists, measure_ranges(&target, full_range(), pairs.keys, 1)))
            .await;
        run.measure(put, with_cost(&plain_puts, window(&target, Operation::Put, SMALL_SHAPE, CLIENTS))).await;
    }
    Ok(())
}

/// Adds to the metrics of some work its cost, as a multiple of the same work without TLS and authentication.
async fn with_cost(plain: &Metrics, work: impl Future<Output = Result<Metrics>>) -> Result<Metrics> {
    let mut guarded = work.await?;
    let rate_cost = value_of(plain, Metric::Rate) / value_of(&guarded, Metric::Rate);
    let cpu_cost = value_of(&guarded, Metric::Cpu) / value_of(plain, Metric::Cpu);
    guarded.extend([(Metric::RateCost, rate_cost), (Metric::CpuCost, cpu_cost)]);
    Ok(guarded)
}

/// Measures one request for a range of `keys` keys.
pub(crate) async fn measure_ranges(
    target: &LoadTarget,
    request: RangeRequest,
    keys: u64,
    clients: usize,
) -> Result<Metrics> {
    let pairs = match request.limit {
        _ if request.count_only => 0,
        0 => keys,
        limit => keys.min(limit as u64),
    };
    let frame = encode_frame(&request);
    let measurement = target.drive(clients, StopCondition::Window, async |client, _| {
        let response = response::read_range(&client.call(Operation::List.path(), frame.clone()).await?)?;
        check_count("keys", response.count, keys).and(check_count("pairs", response.pairs, pairs))
    });
    Ok(measurement.await?.metrics())
}

pub(crate) fn check_count(unit: &'static str, found: u64, expected: u64) -> Result {
    if found == expected { Ok(()) } else { Err(BenchError::WrongCount { unit, found, expected }) }
}

async fn measure_streams(target: &LoadTarget, keys: u64) -> Result<Metrics> {
    let streamed = target.drive(5, StopCondition::Window, async |client, _| {
        let mut caller = client.connection.caller("/etcdserverpb.KV/RangeStream");
        let mut stream = caller.stream(encode_frame(&full_range()), true).await?;
        let mut pairs = 0;
        while let Some(chunk) = stream.next().await? {
            client.measurement.borrow_mut().response_bytes += chunk.len() as u64;
            pairs += response::last_field(response::last_field(&chunk, 1)?.1, 2)?.0;
        }
        check_count("pairs", pairs, keys)
    });
    Ok(streamed.await?.metrics())
}

async fn watch_under_list(target: &LoadTarget, pairs: DataShape) -> Result<Metrics> {
    let mut watchers = WatcherSet::open(target, 10, 10, &|_| watch_prefix()).await?;
    let done = Cell::new(false);
    let finished = || done.get();
    let events = watchers.feed(target, pairs, 1, 10).inspect(|_| done.set(true));
    let lists = repeat(target, Operation::List, pairs, 4, StopCondition::When(&finished));
    let (_, metrics) = tokio::try_join!(lists, events)?;
    Ok(metrics)
}
