// SPDX-License-Identifier: Apache-2.0
//! The workloads of small requests, and the loads that other workloads need.
//!
//! Owns      the groups `writes` and `reads`.
//! Holds     a get must find its pair, and an update must pass its compare.
//! Never     judges a figure.

use std::cell::Cell;

use bytes::Bytes;
use cairn_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use cairn_proto::etcdserverpb::request_op::Request;
use cairn_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use futures_util::FutureExt as _;

use super::drive::{Done, Figures, Tally, Target, Until};
use super::turn::Turn;
use crate::reply;
use crate::request::{Operation, Shape, Template, frame_of, key, scatter, value};

pub const CLIENTS: usize = 64;
pub const SMALL: Shape = shape(100_000, 32, 256);
/// The puts in one transaction of a load.
const LOADED_TOGETHER: u64 = 100;
const LOADERS: usize = 4;

pub const fn shape(keys: u64, key_bytes: usize, value_bytes: usize) -> Shape {
    Shape { keys, key_bytes, value_bytes, limit: 500 }
}

pub async fn writes(turn: &mut Turn<'_>) -> Done {
    let single = turn.start().await?;
    let target = &single.target;
    for (name, clients, connections) in [
        ("put-1", 1, None),
        ("put-64", CLIENTS, None),
        ("put-1000", 1000, None),
        ("put-1-conn", CLIENTS, Some(1)),
        ("put-256-conns", 256, Some(256)),
    ] {
        turn.measure(name, window(&target.over(connections), Operation::Put, SMALL, clients)).await;
    }
    turn.measure("delete-heavy", deletions(target)).await;
    turn.measure("txn-cas", updates(target, turn.plan.size.pick(2, 16, 1600))).await;
    for (name, bytes) in [("put-1k", 1 << 10), ("put-10k", 10 << 10)] {
        turn.measure(name, window(target, Operation::Put, shape(SMALL.keys, 48, bytes), CLIENTS)).await;
    }
    Ok(())
}

pub async fn reads(turn: &mut Turn<'_>) -> Done {
    use Operation::{Get, GetSerializable};
    let single = turn.start().await?;
    let (target, shape) = (&single.target, shape(turn.plan.size.pick(1000, 10_000, 1_000_000), 32, 1 << 10));
    turn.prepare(load(target, shape)).await?;
    for (name, operation, clients, connections) in [
        ("get-1", Get, 1, None),
        ("get-64", Get, CLIENTS, None),
        ("get-1000", Get, 1000, None),
        ("get-1-conn", Get, CLIENTS, Some(1)),
        ("get-256-conns", Get, 256, Some(256)),
        ("get-ser-1", GetSerializable, 1, None),
        ("get-ser-64", GetSerializable, CLIENTS, None),
        ("get-ser-1000", GetSerializable, 1000, None),
    ] {
        turn.measure(name, window(&target.over(connections), operation, shape, clients)).await;
    }
    turn.measure("mixed", mixed(target, Shape { value_bytes: 512, ..shape })).await;
    Ok(())
}

/// Puts each key once, in transactions.
pub async fn load(target: &Target, shape: Shape) -> Done {
    let value = value(shape.value_bytes);
    let put = |n| PutRequest { key: key(n, shape.key_bytes), value: value.clone(), ..Default::default() };
    put_all(target, shape.keys, &put).await
}

/// Makes `count` puts, in transactions.
pub async fn put_all(target: &Target, count: u64, put: &dyn Fn(u64) -> PutRequest) -> Done {
    let until = Until::Steps(count.div_ceil(LOADED_TOGETHER));
    let loaded = target.drive(LOADERS, until, async |client, n| {
        let keys = n * LOADED_TOGETHER..count.min((n + 1) * LOADED_TOGETHER);
        let success = keys.map(|n| op(Request::RequestPut(put(n)))).collect();
        client
            .call(Operation::Txn.path(), frame_of(&TxnRequest { success, ..Default::default() }))
            .await
            .map(drop)
    });
    loaded.await.map(drop)
}

/// Measures one operation on random keys.
pub async fn window(target: &Target, operation: Operation, shape: Shape, clients: usize) -> Done<Figures> {
    Ok(repeat(target, operation, shape, clients, Until::Window).await?.figures())
}

/// Repeats one operation on random keys.
pub async fn repeat(
    target: &Target,
    operation: Operation,
    shape: Shape,
    clients: usize,
    until: Until<'_>,
) -> Done<Tally> {
    let template = Template::new(operation, &shape);
    target
        .drive(clients, until, async |client, n| {
            client.send(&template, scatter(n) % shape.keys).await.map(drop)
        })
        .await
}

/// Does some work while clients put, and adds the latencies of their puts to its figures.
pub async fn beside_puts(
    target: &Target,
    shape: Shape,
    clients: usize,
    work: impl Future<Output = Done<Figures>>,
) -> Done<Figures> {
    let done = Cell::new(false);
    let (ended, work) = (|| done.get(), work.boxed_local().inspect(|_| done.set(true)));
    let (puts, figures) =
        tokio::try_join!(repeat(target, Operation::Put, shape, clients, Until::Holds(&ended)), work)?;
    Ok([figures, puts.of_puts()].concat())
}

/// Returns an update as kube-apiserver sends it: a put if the key still has this mod revision, and a get otherwise.
pub fn update_request(key: Bytes, value: Bytes, revision: i64) -> TxnRequest {
    let unchanged = Compare {
        target: CompareTarget::Mod.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Default::default()
    };
    let put = PutRequest { key: key.clone(), value, ..Default::default() };
    TxnRequest {
        compare: vec![unchanged],
        success: vec![op(Request::RequestPut(put))],
        failure: vec![op(Request::RequestRange(RangeRequest { key, ..Default::default() }))],
    }
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

async fn deletions(target: &Target) -> Done<Figures> {
    let put = Template::new(Operation::Put, &SMALL);
    let pairs = target.drive(CLIENTS, Until::Window, async |client, n| {
        client.send(&put, n).await?;
        let delete = DeleteRangeRequest { key: key(n, SMALL.key_bytes), ..Default::default() };
        client.call("/etcdserverpb.KV/DeleteRange", frame_of(&delete)).await.map(drop)
    });
    pairs.await.map(|pairs| pairs.cost.of(2 * pairs.steps))
}

/// Each client has its own keys, and puts one if it still has the revision that the client knows.
async fn updates(target: &Target, keys_each: u64) -> Done<Figures> {
    let (revisions, value) = (vec![Cell::new(0); CLIENTS * keys_each as usize], value(1 << 10));
    let updated = target.drive(CLIENTS, Until::Window, async |client, n| {
        let index = client.number * keys_each + scatter(n) % keys_each;
        let (key, known) = (key(index, 64), &revisions[index as usize]);
        let txn = update_request(key, value.clone(), known.get());
        let body = client.call(Operation::Txn.path(), frame_of(&txn)).await?;
        known.set(reply::check(Operation::Txn, &body)?.revision as i64);
        Ok(())
    });
    Ok(updated.await?.figures())
}

async fn mixed(target: &Target, shape: Shape) -> Done<Figures> {
    let [put, get] = [Operation::Put, Operation::Get].map(|operation| Template::new(operation, &shape));
    let mixed = target.drive(CLIENTS, Until::Window, async |client, n| {
        // The logarithm of the rank is spread evenly, so the share of a key falls as one over its rank.
        let rank = (shape.keys as f64).powf(scatter(n) as f64 / u64::MAX as f64) as u64;
        client.send(if n % 9 == 0 { &put } else { &get }, rank - 1).await.map(drop)
    });
    Ok(mixed.await?.figures())
}
