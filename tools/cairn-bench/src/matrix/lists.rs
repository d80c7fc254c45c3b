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

use super::drive::{Done, Figures, Target, Until};
use super::requests::{CLIENTS, SMALL, load, repeat, shape, window};
use super::turn::{Single, Turn, with_growth};
use super::watches::{Watchers, prefix};
use crate::access::{Certificate, log_in};
use crate::reply;
use crate::request::{KEY_PREFIX, KEY_PREFIX_END, Operation, Shape, frame_of};

pub fn everything() -> RangeRequest {
    let [key, range_end] = [KEY_PREFIX, KEY_PREFIX_END].map(Bytes::from_static);
    RangeRequest { key, range_end, ..Default::default() }
}

fn listed(turn: &Turn<'_>) -> Shape {
    shape(turn.plan.size.pick(1000, 10_000, 10_000), 64, 1 << 10)
}

pub async fn lists(turn: &mut Turn<'_>) -> Done {
    let single = turn.start().await?;
    let (target, pairs, size) = (&single.target, listed(turn), turn.plan.size);
    turn.prepare(load(target, pairs)).await?;
    three_lists(turn, target, ["list", "list-keys", "list-page"]).await;
    turn.measure("list-8", with_growth(target, ranges(target, everything(), pairs.keys, 8))).await;
    turn.measure("watch-under-list", watch_under_list(target, pairs)).await;
    let streamed = Shape { keys: size.pick(pairs.keys, pairs.keys, 500_000), ..pairs };
    if turn.wants(&["range-stream"]) && streamed != pairs {
        turn.prepare(load(target, streamed)).await?;
    }
    turn.measure("range-stream", with_growth(target, streams(target, streamed.keys))).await;
    drop(single);
    from_the_file(turn).await?;
    if turn.wants(&["list-large"]) {
        let (single, pairs) = (turn.start().await?, shape(size.pick(100, 3000, 100_000), 64, 10 << 10));
        let target = &single.target;
        turn.prepare(load(target, pairs)).await?;
        turn.measure("list-large", with_growth(target, ranges(target, everything(), pairs.keys, 1))).await;
    }
    Ok(())
}

/// Measures a whole list, one of keys, and a page.
async fn three_lists(turn: &mut Turn<'_>, target: &Target, names: [&'static str; 3]) {
    let pairs = listed(turn);
    for (name, (keys_only, limit)) in names.into_iter().zip([(false, 0), (true, 0), (false, pairs.limit)]) {
        turn.measure(name, ranges(target, RangeRequest { keys_only, limit, ..everything() }, pairs.keys, 1))
            .await;
    }
}

/// A server may keep new pairs in memory, in another form than old ones.
async fn from_the_file(turn: &mut Turn<'_>) -> Done {
    let (names, pairs) = (["list-file", "list-keys-file", "list-page-file"], listed(turn));
    if turn.wants(&names) {
        let Single { server, place, target } = turn.start().await?;
        turn.prepare(load(&target, pairs)).await?;
        server.stop().await?;
        let (single, _) = turn.start_in(place).await?;
        turn.prepare(single.target.ask(Operation::List.path(), &everything())).await?;
        three_lists(turn, &single.target, names).await;
    }
    Ok(())
}

pub async fn guards(turn: &mut Turn<'_>) -> Done {
    let (certificate, pairs) = (Certificate::new()?, listed(turn));
    for (list, put, tls) in [("list-tls", "put-tls", true), ("list-auth", "put-auth", false)] {
        if !turn.wants(&[list, put]) {
            continue;
        }
        let mut place = turn.place()?;
        if tls {
            place.secure(&certificate)?;
        }
        let (mut single, _) = turn.start_in(place).await?;
        turn.prepare(load(&single.target, pairs)).await?;
        if !tls {
            single.target.endpoints = vec![turn.prepare(log_in(single.place.endpoint())).await?];
        }
        turn.measure(list, ranges(&single.target, everything(), pairs.keys, 1)).await;
        turn.measure(put, window(&single.target, Operation::Put, SMALL, CLIENTS)).await;
    }
    Ok(())
}

/// Measures one request for a range of `keys` keys.
pub async fn ranges(target: &Target, request: RangeRequest, keys: u64, clients: usize) -> Done<Figures> {
    let pairs = match request.limit {
        _ if request.count_only => 0,
        0 => keys,
        limit => keys.min(limit as u64),
    };
    let frame = frame_of(&request);
    let listed = target.drive(clients, Until::Window, async |client, _| {
        let answer = reply::read_range(&client.call(Operation::List.path(), frame.clone()).await?)?;
        expect("keys", answer.count, keys).and(expect("pairs", answer.pairs, pairs))
    });
    Ok(listed.await?.figures())
}

pub fn expect(what: &str, found: u64, wanted: u64) -> Done {
    if found == wanted { Ok(()) } else { Err(format!("the server gave {found} {what}, not {wanted}")) }
}

async fn streams(target: &Target, keys: u64) -> Done<Figures> {
    let streamed = target.drive(5, Until::Window, async |client, _| {
        let mut caller = client.connection.caller("/etcdserverpb.KV/RangeStream");
        let (mut stream, mut pairs) = (caller.stream(frame_of(&everything()), true).await?, 0);
        while let Some(chunk) = stream.next().await? {
            client.tally.borrow_mut().bytes += chunk.len() as u64;
            pairs += reply::last_field(reply::last_field(&chunk, 1)?.1, 2)?.0;
        }
        expect("pairs", pairs, keys)
    });
    Ok(streamed.await?.figures())
}

async fn watch_under_list(target: &Target, pairs: Shape) -> Done<Figures> {
    let (mut watchers, done) = (Watchers::open(target, 10, 10, &|_| prefix()).await?, Cell::new(false));
    let (ended, events) = (|| done.get(), watchers.feed(target, pairs, 1, 10).inspect(|_| done.set(true)));
    Ok(tokio::try_join!(repeat(target, Operation::List, pairs, 4, Until::Holds(&ended)), events)?.1)
}
