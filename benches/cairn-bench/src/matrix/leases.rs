// SPDX-License-Identifier: Apache-2.0
//! The workloads of leases.
//!
//! Holds     leases that should end together are renewed in one burst, so the time of their grants does not count.

use std::cell::Cell;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_proto::etcdserverpb::watch_create_request::FilterType;
use cairn_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest,
    WatchCreateRequest,
};
use prost::Message as _;

use super::group_run::GroupRun;
use super::requests::{CLIENTS, SMALL_SHAPE, during_puts, put_in_batches};
use super::watches::{WatcherSet, watch_prefix};
use crate::client::RpcStream;
use crate::driver::{LoadTarget, StopCondition};
use crate::error::{InvalidResponse, Result};
use crate::measurement::{Metric, Metrics};
use crate::request::{encode_frame, key, random_value};
use crate::response;

const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
const LONG_LEASE: LeaseGrantRequest = LeaseGrantRequest { id: 0, ttl: 1_000_000 };
/// If leases end before all have their key, a new server gets leases of twice the time, at most this often.
const DOUBLINGS_MAX: u32 = 4;
/// The ends of leases are counted for at least this long, unless all have ended.
const COUNTED_MIN: Duration = Duration::from_millis(900);

pub(super) async fn leases(run: &mut GroupRun<'_>) -> Result {
    if run.includes(&["lease-expire"]) {
        expire(run).await?;
    }
    let (_server, target) = run.start().await?;
    for (name, clients) in [("lease-grant", CLIENTS), ("lease-grant-1000", 1000)] {
        run.measure(name, grants(&target, clients)).await;
    }
    for (name, clients) in [("keepalive", CLIENTS), ("keepalive-1000", 1000)] {
        run.measure(name, renewals(&target, clients)).await;
    }
    Ok(())
}

async fn grants(target: &LoadTarget, clients: usize) -> Result<Metrics> {
    let frame = encode_frame(&LONG_LEASE);
    let granted = target.drive(clients, StopCondition::Window, async |client, _| {
        client.call(GRANT, frame.clone()).await.map(drop)
    });
    Ok(granted.await?.metrics())
}

async fn renewals(target: &LoadTarget, clients: usize) -> Result<Metrics> {
    let ids = vec![Cell::new(0); clients];
    let renewed = target.drive(clients, StopCondition::Window, async |client, _| {
        let id = &ids[client.number as usize];
        if let Some(stream) = &mut client.stream {
            stream.send(renewal_frame(id.get()))?;
            return renewed(stream).await;
        }
        id.set(
            response::decode::<LeaseGrantResponse>(&client.call(GRANT, encode_frame(&LONG_LEASE)).await?)?.id,
        );
        let stream = client.connection.caller(KEEP_ALIVE).stream(renewal_frame(id.get()), false).await?;
        renewed(client.stream.insert(stream)).await
    });
    Ok(renewed.await?.metrics())
}

fn renewal_frame(id: i64) -> Bytes {
    encode_frame(&LeaseKeepAliveRequest { id })
}

async fn renewed(stream: &mut RpcStream) -> Result {
    let response = LeaseKeepAliveResponse::decode(stream.message().await?)?;
    if response.ttl > 0 { Ok(()) } else { Err(InvalidResponse("a lease ended before its renewal").into()) }
}

async fn expire(run: &mut GroupRun<'_>) -> Result {
    let (count, ttl_s) = run.plan.size.pick((2000, 2), (10_000, 2), (100_000, 20));
    let mut doublings = 0;
    loop {
        let (_server, target) = run.start().await?;
        match run.prepare(grant_expiring_leases(&target, count, ttl_s << doublings)).await {
            Ok(mut watchers) => {
                run.measure("lease-expire", measure_expiry(&target, &mut watchers.streams[0], count)).await;
                return Ok(());
            }
            Err(error) if doublings == DOUBLINGS_MAX => return Err(error),
            Err(_) => doublings += 1,
        }
    }
}

/// Makes leases with a key each. Returns a watcher of the deletions.
async fn grant_expiring_leases(target: &LoadTarget, count: u64, ttl: i64) -> Result<WatcherSet> {
    let deletions = |_| WatchCreateRequest { filters: vec![FilterType::Noput.into()], ..watch_prefix() };
    let granted = target.drive(4 * CLIENTS, StopCondition::Steps(count), async |client, n| {
        client.call(GRANT, encode_frame(&LeaseGrantRequest { id: n as i64 + 1, ttl })).await.map(drop)
    });
    granted.await?;
    // The puts beside the measurement have other keys.
    let key = |n| key(SMALL_SHAPE.keys + n, SMALL_SHAPE.key_bytes);
    let put =
        |n| PutRequest { key: key(n), value: random_value(n, 32), lease: n as i64 + 1, ..Default::default() };
    put_in_batches(target, count, &put).await?;
    let watchers = WatcherSet::open(target, 1, 1, &deletions).await?;
    let connections = target.connect(1).await?;
    let mut stream = connections[0]
        .caller(KEEP_ALIVE)
        .stream((1..=count as i64).flat_map(renewal_frame).collect(), false)
        .await?;
    for _ in 0..count {
        renewed(&mut stream).await?;
    }
    Ok(watchers)
}

/// Counts the deletions after the first message with some, beside one writer.
async fn measure_expiry(target: &LoadTarget, stream: &mut RpcStream, count: u64) -> Result<Metrics> {
    let mut next = async || Result::<u64>::Ok(response::read_watch(&stream.message().await?)?.events as u64);
    let first = next().await?;
    let begin = Instant::now();
    let rest = async {
        let mut ended = 0;
        while first + ended < count && (ended == 0 || begin.elapsed() < COUNTED_MIN.max(target.length)) {
            ended += next().await?;
        }
        Ok(vec![(Metric::Rate, ended as f64 / begin.elapsed().as_secs_f64())])
    };
    during_puts(target, SMALL_SHAPE, 1, rest).await
}
