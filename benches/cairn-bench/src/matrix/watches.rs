// SPDX-License-Identifier: Apache-2.0
//! The workloads of watchers.
//!
//! Owns      the group `watches`, and the streams of any workload's watchers.
//! Holds     1. a measurement ends only when every event has arrived, and its CPU time includes the puts;
//!           2. writers are at most [`PUTS_AHEAD`] puts ahead of the watchers, so a slow server ends in time too.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_proto::etcdserverpb::watch_request::RequestUnion;
use cairn_proto::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchRequest};
use tokio::sync::Semaphore;

use super::group_run::GroupRun;
use super::requests::{CLIENTS, load_keys};
use crate::client::{Connection, RpcStream};
use crate::driver::{LoadTarget, StopCondition, run_all};
use crate::error::{InvalidResponse, Result};
use crate::histogram::LatencyHistogram;
use crate::measurement::{Metric, Metrics};
use crate::process;
use crate::request::{DataShape, Operation, RequestTemplate, encode_frame, full_range, key, scatter};
use crate::response;
use crate::table::as_millis;

const PUTS_AHEAD: u32 = 128;
const WATCHED_SHAPE: DataShape = DataShape::new(1000, 64, 512);

/// Returns the request to watch all keys of the bench.
pub(super) fn watch_prefix() -> WatchCreateRequest {
    let RangeRequest { key, range_end, .. } = full_range();
    WatchCreateRequest { key, range_end, ..Default::default() }
}

fn one_key(index: u64) -> WatchCreateRequest {
    WatchCreateRequest { key: key(index, WATCHED_SHAPE.key_bytes), ..Default::default() }
}

pub(super) async fn watches(run: &mut GroupRun<'_>) -> Result {
    if run.includes(&["watch-idle", "watch-spread"]) {
        let (_server, target) = run.start().await?;
        let size = run.plan.size;
        run.measure("watch-idle", idle(&target, size.pick(2000, 100_000, 100_000))).await;
        run.measure("watch-spread", spread(&target, size.pick(1000, 10_000, 10_000))).await;
    }
    let (_server, target) = &run.start().await?;
    run.prepare(load_keys(target, WATCHED_SHAPE)).await?;
    for (name, count, streams, prev_kv) in [
        ("watch-200", 200, 10, false),
        ("watch-200-prev", 200, 10, true),
        ("watch-1000", 1000, 8, false),
        ("watch-1000-prev", 1000, 8, true),
        ("watch-100-conns", 100, 100, false),
    ] {
        let fan_out = async {
            let create = |_| WatchCreateRequest { prev_kv, ..watch_prefix() };
            let mut watchers = WatcherSet::open(target, count.into(), streams, &create).await?;
            watchers.feed(target, WATCHED_SHAPE, CLIENTS, count).await
        };
        run.measure(name, fan_out).await;
    }
    Ok(())
}

async fn idle(target: &LoadTarget, count: u64) -> Result<Metrics> {
    let before = process::memory_usage(target.pids[0])?.anonymous;
    let _watchers = WatcherSet::open(target, count, 100, &one_key).await?;
    let grown = process::memory_usage(target.pids[0])?.anonymous.saturating_sub(before);
    Ok(vec![(Metric::Bytes, grown as f64 / count as f64)])
}

async fn spread(target: &LoadTarget, keys: u64) -> Result<Metrics> {
    WatcherSet::open(target, keys, 100, &one_key)
        .await?
        .feed(target, DataShape { keys, ..WATCHED_SHAPE }, CLIENTS, 1)
        .await
}

/// Watchers on streams that have a connection each.
pub(super) struct WatcherSet {
    pub streams: Vec<RpcStream>,
    _connections: Vec<Connection>,
}

impl WatcherSet {
    /// Makes `count` watchers, and waits until the server has confirmed each.
    pub(super) async fn open(
        target: &LoadTarget,
        count: u64,
        streams: usize,
        create: &dyn Fn(u64) -> WatchCreateRequest,
    ) -> Result<WatcherSet> {
        let frame =
            |n| encode_frame(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create(n))) });
        let connections = target.connect(streams).await?;
        let mut opened = Vec::new();
        for (first, connection) in (0..).zip(&connections) {
            let frames: Vec<Bytes> = (first..count).step_by(streams).map(frame).collect();
            let mut caller = connection.caller("/etcdserverpb.Watch/Watch");
            let mut stream = caller.stream(frames.concat().into(), false).await?;
            for _ in &frames {
                if !response::read_watch(&stream.message().await?)?.created {
                    return Err(InvalidResponse("the server did not confirm a watcher").into());
                }
            }
            opened.push(stream);
        }
        Ok(WatcherSet { streams: opened, _connections: connections })
    }

    /// Waits until each stream has had this many events.
    pub(super) async fn receive(&mut self, events: u64) -> Result {
        let works = self.streams.iter_mut().map(|stream| async move {
            let mut seen = 0;
            while seen < events {
                seen += response::read_watch(&stream.message().await?)?.events as u64;
            }
            Ok(())
        });
        run_all(works).await
    }

    /// Lets `writers` put for a window. Each put makes `events_each` events, and its value ends with its time.
    pub(super) async fn feed(
        &mut self,
        target: &LoadTarget,
        shape: DataShape,
        writers: usize,
        events_each: u32,
    ) -> Result<Metrics> {
        let permits = &Semaphore::new((PUTS_AHEAD * events_each) as usize);
        let begin = Instant::now();
        let take = async |events| permits.acquire_many(events).await.expect("it is never closed").forget();
        let delays = &RefCell::new(LatencyHistogram::default());
        let readers = run_all(self.streams.iter_mut().map(|stream| read(stream, permits, begin, delays)));
        let put = RequestTemplate::new(Operation::Put, &shape);
        let finished = || begin.elapsed() >= target.length;
        let puts = target.drive(writers, StopCondition::When(&finished), async |client, n| {
            take(events_each).await;
            let mut frame = Vec::from(put.frame(scatter(n) % shape.keys));
            *frame.last_chunk_mut().expect("a put ends with its value") =
                (begin.elapsed().as_nanos() as u64).to_le_bytes();
            client.call(Operation::Put.path(), frame.into()).await.map(drop)
        });
        let delivered = target.measure_usage(async {
            let puts = puts.await?;
            take(PUTS_AHEAD * events_each).await;
            Ok(puts)
        });
        let (puts, usage) = tokio::select! {
            Err(error) = readers => return Err(error),
            delivered = delivered => delivered?,
        };
        let events = puts.steps * u64::from(events_each);
        let delays = delays.take();
        let batch = (Metric::Batch, events as f64 / delays.count() as f64);
        Ok([
            usage.rate_metrics(events),
            puts.put_metrics(),
            vec![batch, (Metric::Delivery, as_millis(delays.quantile(0.99)))],
        ]
        .concat())
    }
}

/// Reads a stream until it fails. Gives a permit back for each event, and records the age of each message's first one.
async fn read(
    stream: &mut RpcStream,
    permits: &Semaphore,
    begin: Instant,
    delays: &RefCell<LatencyHistogram>,
) -> Result {
    loop {
        let message = stream.message().await?;
        let read_watch = response::read_watch(&message)?;
        permits.add_permits(read_watch.events);
        if let Some(sent_ns) = read_watch.value.last_chunk() {
            let sent = Duration::from_nanos(u64::from_le_bytes(*sent_ns));
            delays.borrow_mut().record(begin.elapsed().saturating_sub(sent));
        }
    }
}
