// SPDX-License-Identifier: Apache-2.0
//! The workloads of a large store, and sizes on disk.
//!
//! Owns      the groups `large` and `disk`.
//! Holds     1. memory is read before anything but the load has run;
//!           2. a store must have all its keys after each restart.
//! Never     judges a figure.

use std::time::{Duration, Instant};

use cairn_proto::etcdserverpb::{
    CompactionRequest, DefragmentRequest, RangeRequest, SnapshotRequest, WatchCreateRequest,
};
use prost::Message;

use super::catalog::Metric;
use super::drive::{Done, Figures, Target, Until};
use super::lists::{everything, expect, ranges};
use super::requests::{CLIENTS, beside_puts, load, repeat, shape, window};
use super::turn::{Single, Turn, mib, with_growth};
use super::watches::{Watchers, prefix};
use crate::process;
use crate::reply::{self, Answer};
use crate::request::{COMPACT_PATH, Operation, Shape, Template, frame_of};
use crate::table::ms;

const READERS: usize = 8;
const LATE_WATCHERS: u64 = 20;
/// A walk over all pages ends after this time, and its figure is that of the pages so far.
const PAGES_MAX: Duration = Duration::from_secs(120);
/// The most pairs that are replaced before the compaction.
const GARBAGE_MAX: u64 = 1_000_000;

pub async fn large(turn: &mut Turn<'_>) -> Done {
    let single = turn.start().await?;
    let (target, keys, size) = (&single.target, turn.plan.keys, turn.plan.size);
    let pairs = shape(keys, 64, 64);
    turn.prepare(load(target, pairs)).await?;
    turn.measure("memory", at_rest(&single, Duration::from_secs(size.pick(0, 1, 120)))).await;
    turn.measure("count", ranges(target, count_request(), keys, READERS)).await;
    turn.measure("page", window(target, Operation::Range, pairs, READERS)).await;
    let keys_only = RangeRequest { keys_only: true, limit: 100_000, ..everything() };
    turn.measure("keys-only", ranges(target, keys_only, keys, READERS)).await;
    turn.measure("all-pages", with_growth(target, all_pages(target, pairs))).await;
    turn.measure("snapshot", with_growth(target, beside_puts(target, pairs, CLIENTS, snapshot(target))))
        .await;
    let missed = Shape { keys: size.pick(500, 10_000, 500_000).min(keys), ..pairs };
    turn.measure("watch-catchup", catch_up(target, missed)).await;
    if turn.wants(&["compact", "defrag"]) {
        turn.prepare(load(target, Shape { keys: (keys / 2).min(GARBAGE_MAX), ..pairs })).await?;
        let revision = turn.prepare(count(target)).await?.revision as i64;
        let compaction = upkeep(target, pairs, COMPACT_PATH, CompactionRequest { revision, physical: true });
        let figures = turn.prepare(compaction).await?;
        turn.record("compact", &figures);
        let path = "/etcdserverpb.Maintenance/Defragment";
        turn.measure("defrag", upkeep(target, pairs, path, DefragmentRequest {})).await;
    }
    restarts(turn, single, pairs).await
}

pub async fn disk(turn: &mut Turn<'_>) -> Done {
    for (name, puts, value_bytes) in [
        ("disk-new", 0, 0),
        ("disk-puts", 300_000, 64),
        ("disk-10k", 30_000, 10 << 10),
        ("disk-1m", 300, 1 << 20),
    ] {
        if turn.wants(&[name]) {
            let pairs = shape(turn.plan.size.pick(puts / 100, puts, puts), 32, value_bytes);
            let single = turn.start().await?;
            turn.measure(name, size_after(&single, pairs)).await;
        }
    }
    Ok(())
}

async fn size_after(single: &Single, pairs: Shape) -> Done<Figures> {
    if pairs.keys > 0 {
        let (put, until) = (Template::new(Operation::Put, &pairs), Until::Steps(pairs.keys));
        single.target.drive(CLIENTS, until, async |client, n| client.send(&put, n).await.map(drop)).await?;
    }
    // A server may still prepare files.
    tokio::time::sleep(single.target.length).await;
    Ok(vec![(Metric::Disk, mib(single.place.data_bytes()))])
}

fn count_request() -> RangeRequest {
    RangeRequest { count_only: true, ..everything() }
}

async fn count(target: &Target) -> Done<Answer> {
    Ok(reply::read_range(&target.ask(Operation::Count.path(), &count_request()).await?)?)
}

async fn at_rest(single: &Single, idle: Duration) -> Done<Figures> {
    tokio::time::sleep(idle).await;
    let (memory, file) = (process::memory(single.server.pid())?, single.place.data_file_bytes()?);
    Ok(vec![
        (Metric::Memory, mib(memory.anonymous)),
        (Metric::Resident, mib(memory.resident)),
        (Metric::Disk, mib(file)),
    ])
}

/// Lists as Kubernetes does: each page begins after the last key of the one before.
async fn all_pages(target: &Target, pairs: Shape) -> Done<Figures> {
    let (connections, revision) = (target.connect(1).await?, count(target).await?.revision as i64);
    let mut caller = connections[0].caller(Operation::Range.path());
    let mut page = RangeRequest { limit: pairs.limit, revision, ..everything() };
    let (begin, mut seen) = (Instant::now(), 0);
    while seen < pairs.keys && begin.elapsed() < PAGES_MAX {
        let body = caller.call(frame_of(&page)).await?;
        let (found, last) = reply::last_field(reply::message(&body)?, 2)?;
        expect("pairs", found, (pairs.keys - seen).min(pairs.limit as u64))?;
        page.key = [reply::last_field(last, 1)?.1, b"\0"].concat().into();
        seen += found;
    }
    Ok(vec![(Metric::Rate, seen as f64 / begin.elapsed().as_secs_f64())])
}

async fn snapshot(target: &Target) -> Done<Figures> {
    let connections = target.connect(1).await?;
    let saved = target.timed(async {
        let mut caller = connections[0].caller("/etcdserverpb.Maintenance/Snapshot");
        let (mut stream, mut bytes) = (caller.stream(frame_of(&SnapshotRequest {}), true).await?, 0);
        while let Some(message) = stream.next().await? {
            bytes += message.len() as u64;
        }
        Ok(bytes)
    });
    saved.await.map(|(bytes, cost)| vec![cost.speed(bytes)])
}

async fn catch_up(target: &Target, missed: Shape) -> Done<Figures> {
    let start_revision = count(target).await?.revision as i64 + 1;
    load(target, missed).await?;
    let received = target.timed(async {
        let create = |_| WatchCreateRequest { start_revision, ..prefix() };
        Watchers::open(target, LATE_WATCHERS, LATE_WATCHERS as usize, &create)
            .await?
            .receive(missed.keys)
            .await
    });
    beside_puts(target, missed, CLIENTS, async { Ok(received.await?.1.of(LATE_WATCHERS * missed.keys)) })
        .await
}

/// Times one request beside writers.
async fn upkeep(target: &Target, pairs: Shape, path: &'static str, request: impl Message) -> Done<Figures> {
    let asked = target.timed(target.ask(path, &request));
    beside_puts(target, pairs, CLIENTS, async { Ok(vec![(Metric::Time, ms(asked.await?.1.elapsed))]) }).await
}

async fn restarts(turn: &mut Turn<'_>, mut single: Single, pairs: Shape) -> Done {
    for (name, kills) in [("restart-kill", true), ("restart", false)] {
        if !turn.wants(&[name]) {
            continue;
        }
        let Single { server, place, target } = single;
        if kills {
            let kill = async {
                tokio::time::sleep(target.length).await;
                server.kill()
            };
            tokio::select! {
                Err(why) = repeat(&target, Operation::Put, pairs, CLIENTS, Until::Steps(u64::MAX)) => return Err(why),
                killed = kill => killed?,
            }
        } else {
            server.stop().await?;
        }
        let took;
        (single, took) = turn.start_in(place).await?;
        expect("keys after a restart", turn.prepare(count(&single.target)).await?.count, pairs.keys)?;
        turn.record(name, &[(Metric::Time, ms(took))]);
    }
    Ok(())
}
