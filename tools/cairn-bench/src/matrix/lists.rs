// SPDX-License-Identifier: Apache-2.0
//! The workloads of lists.
//!
//! Owns      the groups `lists` and `guards`.
//! Holds     every list must have all its pairs.
//! Never     judges a figure.

use std::cell::Cell;

use bytes::Bytes;
use cairn_proto::etcdserverpb::RangeRequest;
use futures_util::FutureExt as _;

use super::group_run::{GroupRun, Single, with_memory_growth};
use super::requests::{CLIENTS, SMALL_SHAPE, load, repeat, shape, window};
use super::watches::{WatcherSet, watch_prefix};
use crate::credentials::{ServerCertificate, log_in};
use crate::driver::{Done, LoadTarget, Metrics, StopCondition};
use crate::request::{DataShape, KEY_PREFIX, KEY_PREFIX_END, Operation, encode_frame};
use crate::response;

pub fn full_range() -> RangeRequest {
    let [key, range_end] = [KEY_PREFIX, KEY_PREFIX_END].map(Bytes::from_static);
    RangeRequest { key, range_end, ..Default::default() }
}

fn list_shape(run: &GroupRun<'_>) -> DataShape {
    shape(run.plan.size.pick(1000, 10_000, 10_000), 64, 1 << 10)
}

pub async fn lists(run: &mut GroupRun<'_>) -> Done {
    let single = run.start().await?;
    let (target, pairs, size) = (&single.target, list_shape(run), run.plan.size);
    run.prepare(load(target, pairs)).await?;
    measure_list_kinds(run, target, ["list", "list-keys", "list-page"]).await;
    run.measure("list-8", with_memory_growth(target, measure_ranges(target, full_range(), pairs.keys, 8)))
        .await;
    run.measure("watch-under-list", watch_under_list(target, pairs)).await;
    let streamed = DataShape { keys: size.pick(pairs.keys, pairs.keys, 500_000), ..pairs };
    if run.includes(&["range-stream"]) && streamed != pairs {
        run.prepare(load(target, streamed)).await?;
    }
    run.measure("range-stream", with_memory_growth(target, measure_streams(target, streamed.keys))).await;
    drop(single);
    lists_from_file(run).await?;
    if run.includes(&["list-large"]) {
        let (single, pairs) = (run.start().await?, shape(size.pick(100, 3000, 100_000), 64, 10 << 10));
        let target = &single.target;
        run.prepare(load(target, pairs)).await?;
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
async fn lists_from_file(run: &mut GroupRun<'_>) -> Done {
    let (names, pairs) = (["list-file", "list-keys-file", "list-page-file"], list_shape(run));
    if run.includes(&names) {
        let Single { server, place, target } = run.start().await?;
        run.prepare(load(&target, pairs)).await?;
        server.stop().await?;
        let (single, _) = run.start_in(place).await?;
        run.prepare(single.target.call(Operation::List.path(), &full_range())).await?;
        measure_list_kinds(run, &single.target, names).await;
    }
    Ok(())
}

pub async fn guards(run: &mut GroupRun<'_>) -> Done {
    let (certificate, pairs) = (ServerCertificate::new()?, list_shape(run));
    for (list, put, tls) in [("list-tls", "put-tls", true), ("list-auth", "put-auth", false)] {
        if !run.includes(&[list, put]) {
            continue;
        }
        let mut place = run.place()?;
        if tls {
            place.enable_tls(&certificate)?;
        }
        let (mut single, _) = run.start_in(place).await?;
        run.prepare(load(&single.target, pairs)).await?;
        if !tls {
            single.target.endpoints = vec![run.prepare(log_in(single.place.endpoint())).await?];
        }
        run.measure(list, measure_ranges(&single.target, full_range(), pairs.keys, 1)).await;
        run.measure(put, window(&single.target, Operation::Put, SMALL_SHAPE, CLIENTS)).await;
    }
    Ok(())
}

/// Measures one request for a range of `keys` keys.
pub async fn measure_ranges(
    target: &LoadTarget,
    request: RangeRequest,
    keys: u64,
    clients: usize,
) -> Done<Metrics> {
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

pub fn check_count(what: &str, found: u64, wanted: u64) -> Done {
    if found == wanted { Ok(()) } else { Err(format!("the server gave {found} {what}, not {wanted}")) }
}

async fn measure_streams(target: &LoadTarget, keys: u64) -> Done<Metrics> {
    let streamed = target.drive(5, StopCondition::Window, async |client, _| {
        let mut caller = client.connection.caller("/etcdserverpb.KV/RangeStream");
        let (mut stream, mut pairs) = (caller.stream(encode_frame(&full_range()), true).await?, 0);
        while let Some(chunk) = stream.next().await? {
            client.measurement.borrow_mut().bytes += chunk.len() as u64;
            pairs += response::last_field(response::last_field(&chunk, 1)?.1, 2)?.0;
        }
        check_count("pairs", pairs, keys)
    });
    Ok(streamed.await?.metrics())
}

async fn watch_under_list(target: &LoadTarget, pairs: DataShape) -> Done<Metrics> {
    let (mut watchers, done) =
        (WatcherSet::open(target, 10, 10, &|_| watch_prefix()).await?, Cell::new(false));
    let (finished, events) = (|| done.get(), watchers.feed(target, pairs, 1, 10).inspect(|_| done.set(true)));
    Ok(tokio::try_join!(repeat(target, Operation::List, pairs, 4, StopCondition::When(&finished)), events)?.1)
}
