// SPDX-License-Identifier: Apache-2.0
//! The workloads of leases.
//!
//! Owns      the group `leases`.
//! Holds     leases that should end together are renewed in one burst, so the time of their grants does not count.
//! Never     judges a figure.

use std::cell::Cell;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_proto::etcdserverpb::watch_create_request::FilterType;
use cairn_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest,
    WatchCreateRequest,
};
use prost::Message as _;

use super::catalog::Metric;
use super::drive::{Done, Figures, Target, Until, decoded};
use super::requests::{CLIENTS, SMALL, beside_puts, put_all};
use super::turn::Turn;
use super::watches::{Watchers, prefix};
use crate::client::Stream;
use crate::reply;
use crate::request::{frame_of, key, value};

const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
const LASTING: LeaseGrantRequest = LeaseGrantRequest { id: 0, ttl: 1_000_000 };
/// If leases end before all have their key, a new server gets leases of twice the time, at most this often.
const DOUBLINGS_MAX: u32 = 4;
/// The ends of leases are counted for at least this long, unless all have ended.
const COUNTED_MIN: Duration = Duration::from_millis(900);

pub async fn leases(turn: &mut Turn<'_>) -> Done {
    if turn.wants(&["lease-expire"]) {
        expire(turn).await?;
    }
    let single = turn.start().await?;
    for (name, clients) in [("lease-grant", CLIENTS), ("lease-grant-1000", 1000)] {
        turn.measure(name, grants(&single.target, clients)).await;
    }
    for (name, clients) in [("keepalive", CLIENTS), ("keepalive-1000", 1000)] {
        turn.measure(name, renewals(&single.target, clients)).await;
    }
    Ok(())
}

async fn grants(target: &Target, clients: usize) -> Done<Figures> {
    let frame = frame_of(&LASTING);
    let granted = target
        .drive(clients, Until::Window, async |client, _| client.call(GRANT, frame.clone()).await.map(drop));
    Ok(granted.await?.figures())
}

async fn renewals(target: &Target, clients: usize) -> Done<Figures> {
    let ids = vec![Cell::new(0); clients];
    let renewed = target.drive(clients, Until::Window, async |client, _| {
        let id = &ids[client.number as usize];
        if let Some(stream) = &mut client.stream {
            stream.send(renewal(id.get()))?;
            return renewed(stream).await;
        }
        id.set(decoded::<LeaseGrantResponse>(&client.call(GRANT, frame_of(&LASTING)).await?)?.id);
        let stream = client.connection.caller(KEEP_ALIVE).stream(renewal(id.get()), false).await?;
        renewed(client.stream.insert(stream)).await
    });
    Ok(renewed.await?.figures())
}

fn renewal(id: i64) -> Bytes {
    frame_of(&LeaseKeepAliveRequest { id })
}

async fn renewed(stream: &mut Stream) -> Done {
    let answer = LeaseKeepAliveResponse::decode(stream.message().await?).map_err(|e| e.to_string())?;
    if answer.ttl > 0 { Ok(()) } else { Err("a lease ended before its renewal".to_owned()) }
}

async fn expire(turn: &mut Turn<'_>) -> Done {
    let (count, ttl_s) = turn.plan.size.pick((2000, 2), (10_000, 2), (100_000, 20));
    let mut doublings = 0;
    loop {
        let single = turn.start().await?;
        match turn.prepare(ending_together(&single.target, count, ttl_s << doublings)).await {
            Ok(mut watchers) => {
                turn.measure("lease-expire", ends(&single.target, &mut watchers.streams[0], count)).await;
                return Ok(());
            }
            Err(why) if doublings == DOUBLINGS_MAX => return Err(why),
            Err(_) => doublings += 1,
        }
    }
}

/// Makes leases with a key each. Returns a watcher of the deletions.
async fn ending_together(target: &Target, count: u64, ttl: i64) -> Done<Watchers> {
    let deletions = |_| WatchCreateRequest { filters: vec![FilterType::Noput.into()], ..prefix() };
    let made = target.drive(4 * CLIENTS, Until::Steps(count), async |client, n| {
        client.call(GRANT, frame_of(&LeaseGrantRequest { id: n as i64 + 1, ttl })).await.map(drop)
    });
    made.await?;
    // The puts beside the measurement have other keys.
    let key = |n| key(SMALL.keys + n, SMALL.key_bytes);
    let put = |n| PutRequest { key: key(n), value: value(32), lease: n as i64 + 1, ..Default::default() };
    put_all(target, count, &put).await?;
    let (watchers, connections) = (Watchers::open(target, 1, 1, &deletions).await?, target.connect(1).await?);
    let mut stream = connections[0]
        .caller(KEEP_ALIVE)
        .stream((1..=count as i64).flat_map(renewal).collect(), false)
        .await?;
    for _ in 0..count {
        renewed(&mut stream).await?;
    }
    Ok(watchers)
}

/// Counts the deletions after the first message with some, beside one writer.
async fn ends(target: &Target, stream: &mut Stream, count: u64) -> Done<Figures> {
    let mut next = async || Done::Ok(reply::watched(&stream.message().await?)?.events as u64);
    let (first, begin) = (next().await?, Instant::now());
    let rest = async {
        let mut ended = 0;
        while first + ended < count && (ended == 0 || begin.elapsed() < COUNTED_MIN.max(target.length)) {
            ended += next().await?;
        }
        Ok(vec![(Metric::Rate, ended as f64 / begin.elapsed().as_secs_f64())])
    };
    beside_puts(target, SMALL, 1, rest).await
}
