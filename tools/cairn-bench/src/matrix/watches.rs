// SPDX-License-Identifier: Apache-2.0
//! The workloads of watchers.
//!
//! Owns      the group `watches`, and the streams of any workload's watchers.
//! Holds     1. a measurement ends only when every event has arrived, and its CPU time includes the puts;
//!           2. writers are at most [`PUTS_AHEAD`] puts ahead of the watchers, so a slow server ends in time too.
//! Never     judges a figure.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_proto::etcdserverpb::watch_request::RequestUnion;
use cairn_proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use tokio::sync::Semaphore;

use super::catalog::Metric;
use super::drive::{Done, Figures, Target, Until, all};
use super::requests::{CLIENTS, load, shape};
use super::turn::Turn;
use crate::client::{Connection, Stream};
use crate::histogram::Histogram;
use crate::request::{KEY_PREFIX, KEY_PREFIX_END, Operation, Shape, Template, frame_of, key, scatter};
use crate::table::ms;
use crate::{process, reply};

const PUTS_AHEAD: u32 = 128;
const WATCHED: Shape = shape(1000, 64, 512);

/// Returns the request to watch all keys of the bench.
pub fn prefix() -> WatchCreateRequest {
    let [key, range_end] = [KEY_PREFIX, KEY_PREFIX_END].map(Bytes::from_static);
    WatchCreateRequest { key, range_end, ..Default::default() }
}

fn one_key(index: u64) -> WatchCreateRequest {
    WatchCreateRequest { key: key(index, WATCHED.key_bytes), ..Default::default() }
}

pub async fn watches(turn: &mut Turn<'_>) -> Done {
    if turn.wants(&["watch-idle", "watch-spread"]) {
        let (single, size) = (turn.start().await?, turn.plan.size);
        turn.measure("watch-idle", idle(&single.target, size.pick(2000, 100_000, 100_000))).await;
        turn.measure("watch-spread", spread(&single.target, size.pick(1000, 10_000, 10_000))).await;
    }
    let single = turn.start().await?;
    let target = &single.target;
    turn.prepare(load(target, WATCHED)).await?;
    for (name, count, streams, prev_kv) in [
        ("watch-200", 200, 10, false),
        ("watch-200-prev", 200, 10, true),
        ("watch-1000", 1000, 8, false),
        ("watch-1000-prev", 1000, 8, true),
        ("watch-100-conns", 100, 100, false),
    ] {
        let fan_out = async {
            let create = |_| WatchCreateRequest { prev_kv, ..prefix() };
            let mut watchers = Watchers::open(target, count.into(), streams, &create).await?;
            watchers.feed(target, WATCHED, CLIENTS, count).await
        };
        turn.measure(name, fan_out).await;
    }
    Ok(())
}

async fn idle(target: &Target, count: u64) -> Done<Figures> {
    let before = process::memory(target.pids[0])?.anonymous;
    let _watchers = Watchers::open(target, count, 100, &one_key).await?;
    let grown = process::memory(target.pids[0])?.anonymous.saturating_sub(before);
    Ok(vec![(Metric::Bytes, grown as f64 / count as f64)])
}

async fn spread(target: &Target, keys: u64) -> Done<Figures> {
    Watchers::open(target, keys, 100, &one_key)
        .await?
        .feed(target, Shape { keys, ..WATCHED }, CLIENTS, 1)
        .await
}

/// Watchers on streams that have a connection each.
pub struct Watchers {
    pub streams: Vec<Stream>,
    _connections: Vec<Connection>,
}

impl Watchers {
    /// Makes `count` watchers, and waits until the server has confirmed each.
    pub async fn open(
        target: &Target,
        count: u64,
        streams: usize,
        create: &dyn Fn(u64) -> WatchCreateRequest,
    ) -> Done<Watchers> {
        let frame =
            |n| frame_of(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create(n))) });
        let (connections, mut opened) = (target.connect(streams).await?, Vec::new());
        for (first, connection) in (0..).zip(&connections) {
            let frames: Vec<Bytes> = (first..count).step_by(streams).map(frame).collect();
            let mut caller = connection.caller("/etcdserverpb.Watch/Watch");
            let mut stream = caller.stream(frames.concat().into(), false).await?;
            for _ in &frames {
                if !reply::watched(&stream.message().await?)?.created {
                    return Err("the server did not confirm a watcher".to_owned());
                }
            }
            opened.push(stream);
        }
        Ok(Watchers { streams: opened, _connections: connections })
    }

    /// Waits until each stream has had this many events.
    pub async fn receive(&mut self, events: u64) -> Done {
        let works = self.streams.iter_mut().map(|stream| async move {
            let mut seen = 0;
            while seen < events {
                seen += reply::watched(&stream.message().await?)?.events as u64;
            }
            Ok(())
        });
        all(works).await
    }

    /// Lets `writers` put for a window. Each put makes `events_each` events, and its value ends with its time.
    pub async fn feed(
        &mut self,
        target: &Target,
        shape: Shape,
        writers: usize,
        events_each: u32,
    ) -> Done<Figures> {
        let (room, begin) = (&Semaphore::new((PUTS_AHEAD * events_each) as usize), Instant::now());
        let take = async |events| room.acquire_many(events).await.expect("it is never closed").forget();
        let delays = &RefCell::new(Histogram::default());
        let readers = all(self.streams.iter_mut().map(|stream| read(stream, room, begin, delays)));
        let (put, ended) = (Template::new(Operation::Put, &shape), || begin.elapsed() >= target.length);
        let puts = target.drive(writers, Until::Holds(&ended), async |client, n| {
            take(events_each).await;
            let mut frame = Vec::from(put.frame(scatter(n) % shape.keys));
            *frame.last_chunk_mut().expect("a put ends with its value") =
                (begin.elapsed().as_nanos() as u64).to_le_bytes();
            client.call(Operation::Put.path(), frame.into()).await.map(drop)
        });
        let delivered = target.timed(async {
            let puts = puts.await?;
            take(PUTS_AHEAD * events_each).await;
            Ok(puts)
        });
        let (puts, cost) = tokio::select! {
            Err(why) = readers => return Err(why),
            delivered = delivered => delivered?,
        };
        let (events, delays) = (puts.steps * u64::from(events_each), delays.take());
        let batch = (Metric::Batch, events as f64 / delays.count() as f64);
        Ok([cost.of(events), puts.of_puts(), vec![batch, (Metric::Delivery, ms(delays.quantile(0.99)))]]
            .concat())
    }
}

/// Reads a stream until it fails. Gives room back for each event, and records the age of each message's first one.
async fn read(stream: &mut Stream, room: &Semaphore, begin: Instant, delays: &RefCell<Histogram>) -> Done {
    loop {
        let message = stream.message().await?;
        let watched = reply::watched(&message)?;
        room.add_permits(watched.events);
        if let Some(sent_ns) = watched.value.last_chunk() {
            let sent = Duration::from_nanos(u64::from_le_bytes(*sent_ns));
            delays.borrow_mut().record(begin.elapsed().saturating_sub(sent));
        }
    }
}
