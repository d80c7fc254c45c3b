// SPDX-License-Identifier: Apache-2.0
//! The workloads of small requests, and the loads that other workloads need.
//!
//! Owns      the groups `writes` and `reads`.
//! Holds     a get must find its pair, and an update must pass its compare.

use std::cell::Cell;

use cairn_proto::etcdserverpb::request_op::Request;
use cairn_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use futures_util::FutureExt as _;

use super::group_run::GroupRun;
use crate::driver::{LoadTarget, StopCondition};
use crate::error::Result;
use crate::load::repeat;
use crate::measurement::Metrics;
use crate::request::{
    DataShape, Operation, RequestTemplate, encode_frame, guarded_request, key, random_value, scatter,
};
use crate::response;

pub(super) const CLIENTS: usize = 64;
pub(crate) const SMALL_SHAPE: DataShape = DataShape::new(100_000, 32, 256);
/// The puts in one transaction of a load.
const LOAD_BATCH_PUTS: u64 = 100;
const LOADERS: usize = 4;

pub(super) async fn writes(run: &mut GroupRun<'_>) -> Result {
    let (_server, target) = &run.start().await?;
    for (name, clients, connections) in [
        ("put-1", 1, None),
        ("put-64", CLIENTS, None),
        ("put-1000", 1000, None),
        ("put-1-conn", CLIENTS, Some(1)),
        ("put-256-conns", 256, Some(256)),
    ] {
        let target = target.with_connections(connections);
        run.measure(name, window(&target, Operation::Put, SMALL_SHAPE, clients)).await;
    }
    run.measure("delete-heavy", deletions(target)).await;
    run.measure("txn-cas", updates(target, run.plan.size.pick(2, 16, 1600))).await;
    for (name, bytes) in [("put-1k", 1 << 10), ("put-10k", 10 << 10)] {
        run.measure(
            name,
            window(target, Operation::Put, DataShape::new(SMALL_SHAPE.keys, 48, bytes), CLIENTS),
        )
        .await;
    }
    Ok(())
}

pub(super) async fn reads(run: &mut GroupRun<'_>) -> Result {
    use Operation::{Get, GetSerializable};
    let (_server, target) = &run.start().await?;
    let shape = DataShape::new(run.plan.size.pick(1000, 10_000, 1_000_000), 32, 1 << 10);
    run.prepare(load_keys(target, shape)).await?;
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
        run.measure(name, window(&target.with_connections(connections), operation, shape, clients)).await;
    }
    run.measure("mixed", mixed(target, DataShape { value_bytes: 512, ..shape })).await;
    Ok(())
}

/// Puts each key once, in transactions.
pub(super) async fn load_keys(target: &LoadTarget, shape: DataShape) -> Result {
    let value = |n| random_value(n, shape.value_bytes);
    let put = |n| PutRequest { key: key(n, shape.key_bytes), value: value(n), ..Default::default() };
    put_in_batches(target, shape.keys, &put).await
}

/// Makes `count` puts, in transactions.
pub(crate) async fn put_in_batches(
    target: &LoadTarget,
    count: u64,
    put: &dyn Fn(u64) -> PutRequest,
) -> Result {
    let stop = StopCondition::Steps(count.div_ceil(LOAD_BATCH_PUTS));
    let loaded = target.drive(LOADERS, stop, async |client, n| {
        let keys = n * LOAD_BATCH_PUTS..count.min((n + 1) * LOAD_BATCH_PUTS);
        let success = keys.map(|n| op(Request::RequestPut(put(n)))).collect();
        client
            .call(Operation::Txn.path(), encode_frame(&TxnRequest { success, ..Default::default() }))
            .await
            .map(drop)
    });
    loaded.await.map(drop)
}

/// Measures one operation on random keys.
pub(super) async fn window(
    target: &LoadTarget,
    operation: Operation,
    shape: DataShape,
    clients: usize,
) -> Result<Metrics> {
    Ok(repeat(target, operation, shape, clients, StopCondition::Window).await?.metrics())
}

/// Does some work while clients put, and adds the latencies of their puts to its metrics.
pub(crate) async fn during_puts(
    target: &LoadTarget,
    shape: DataShape,
    clients: usize,
    work: impl Future<Output = Result<Metrics>>,
) -> Result<Metrics> {
    let done = Cell::new(false);
    let finished = || done.get();
    let work = work.boxed_local().inspect(|_| done.set(true));
    let (puts, metrics) = tokio::try_join!(
        repeat(target, Operation::Put, shape, clients, StopCondition::When(&finished)),
        work
    )?;
    Ok([metrics, puts.put_metrics()].concat())
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

async fn deletions(target: &LoadTarget) -> Result<Metrics> {
    let put = RequestTemplate::new(Operation::Put, &SMALL_SHAPE);
    let pairs = target.drive(CLIENTS, StopCondition::Window, async |client, n| {
        client.send(&put, n).await?;
        let delete = DeleteRangeRequest { key: key(n, SMALL_SHAPE.key_bytes), ..Default::default() };
        client.call("/etcdserverpb.KV/DeleteRange", encode_frame(&delete)).await.map(drop)
    });
    pairs.await.map(|pairs| pairs.usage.rate_metrics(2 * pairs.steps))
}

/// Each client has its own keys, and puts one if it still has the revision that the client knows.
pub(super) async fn updates(target: &LoadTarget, keys_each: u64) -> Result<Metrics> {
    let revisions = vec![Cell::new(0); CLIENTS * keys_each as usize];
    let updated = target.drive(CLIENTS, StopCondition::Window, async |client, n| {
        let index = client.number * keys_each + scatter(n) % keys_each;
        let key = key(index, 64);
        let known = &revisions[index as usize];
        let put = PutRequest { key: key.clone(), value: random_value(n, 1 << 10), ..Default::default() };
        let txn = guarded_request(key, known.get(), Request::RequestPut(put));
        let body = client.call(Operation::Txn.path(), encode_frame(&txn)).await?;
        known.set(response::check(Operation::Txn, &body)?.revision as i64);
        Ok(())
    });
    Ok(updated.await?.metrics())
}

async fn mixed(target: &LoadTarget, shape: DataShape) -> Result<Metrics> {
    let [put, get] =
        [Operation::Put, Operation::Get].map(|operation| RequestTemplate::new(operation, &shape));
    let mixed = target.drive(CLIENTS, StopCondition::Window, async |client, n| {
        // The logarithm of the rank is spread evenly, so the share of a key falls as one over its rank.
        let rank = (shape.keys as f64).powf(scatter(n) as f64 / u64::MAX as f64) as u64;
        client.send(if n % 9 == 0 { &put } else { &get }, rank - 1).await.map(drop)
    });
    Ok(mixed.await?.metrics())
}
