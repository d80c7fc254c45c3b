// SPDX-License-Identifier: Apache-2.0
//! Compactions: those of kube-apiserver beside a load, and one beside writers that saturate the server.
//!
//! Holds     each is physical, so its response comes when the server has found all garbage.
//! Never     defragments.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use cairn_proto::etcdserverpb::CompactionRequest;
use futures_util::FutureExt as _;
use serde::Serialize;
use tonic::Code;

use super::model::KubeResource;
use super::storage_client::StorageClient;
use crate::client::Endpoint;
use crate::driver::{LoadTarget, StopCondition};
use crate::error::{BenchError, Result};
use crate::measurement::Measurement;
use crate::request::{COMPACT_PATH, Operation, encode_frame, scatter};
use crate::table::as_millis;

const COMPACTION_TIMEOUT: Duration = Duration::from_secs(3600);
const WRITERS: usize = 64;

#[derive(Serialize)]
pub(crate) struct CompactionRecord {
    /// When it began, in the measured time.
    pub at_s: f64,
    pub revision: i64,
    /// `None` if the load ended first.
    pub seconds: Option<f64>,
    pub error: Option<String>,
}

/// Compacts once in each period, to the revision of the period before. Returns only if the store is out of reach.
pub(crate) async fn compact_periodically(
    endpoints: &[Endpoint],
    period: Duration,
    records: &RefCell<Vec<CompactionRecord>>,
) -> Result<std::convert::Infallible> {
    let client = StorageClient::patient(endpoints);
    let begin = Instant::now();
    let mut older = client.revision().await?;
    let mut due = begin + period;
    loop {
        tokio::time::sleep_until(due.into()).await;
        // A member that froze since the last period must not hold the compactor.
        let client = StorageClient::patient(endpoints);
        let revision = older;
        older = client.revision().await?;
        let started = Instant::now();
        let at_s = (started - begin).as_secs_f64();
        records.borrow_mut().push(CompactionRecord { at_s, revision, seconds: None, error: None });
        let error = compact(&client, revision).await.err().map(|error| error.to_string());
        let seconds = Some(started.elapsed().as_secs_f64());
        *records.borrow_mut().last_mut().expect("it was pushed") =
            CompactionRecord { at_s, revision, seconds, error };
        due = (due + period).max(Instant::now());
    }
}

async fn compact(client: &StorageClient, revision: i64) -> Result {
    let call = client.call(COMPACT_PATH, encode_frame(&CompactionRequest { revision, physical: true }));
    match tokio::time::timeout(COMPACTION_TIMEOUT, call).await {
        // An attempt without a response, or another client, has compacted the store.
        Ok(Err(BenchError::Call(error))) if error.code() == Some(Code::OutOfRange) => Ok(()),
        Ok(response) => response.map(drop),
        Err(_) => Err(BenchError::RequestTimeout(COMPACTION_TIMEOUT)),
    }
}

#[derive(Serialize)]
pub(crate) struct CompactionCost {
    pub before_per_second: f64,
    pub during_per_second: f64,
    /// The share of the write rate that the compaction takes while it runs.
    pub loss: f64,
    pub compaction_seconds: f64,
    pub before_p99_ms: f64,
    pub during_p99_ms: f64,
}

/// Measures puts of leases for a window, and then for as long as a compaction of all history takes.
pub(crate) async fn measure_cost(target: &LoadTarget, leases: KubeResource) -> Result<CompactionCost> {
    let put_leases = async |stop: StopCondition<'_>| {
        let puts = target.drive(WRITERS, stop, async |client, number| {
            let put = leases.put_request(scatter(number) % leases.keys, number);
            client.call(Operation::Put.path(), encode_frame(&put)).await.map(drop)
        });
        puts.await
    };
    let before = put_leases(StopCondition::Window).await?;
    let client = StorageClient::patient(&target.endpoints);
    let done = Cell::new(false);
    let revision = client.revision().await?;
    let is_done = || done.get();
    let compaction = target.measure_usage(compact(&client, revision)).inspect(|_| done.set(true));
    let (during, ((), usage)) = tokio::try_join!(put_leases(StopCondition::When(&is_done)), compaction)?;
    let rate = |puts: &Measurement| puts.steps as f64 / puts.usage.elapsed.as_secs_f64();
    Ok(CompactionCost {
        before_per_second: rate(&before),
        during_per_second: rate(&during),
        loss: 1.0 - rate(&during) / rate(&before),
        compaction_seconds: usage.elapsed.as_secs_f64(),
        before_p99_ms: as_millis(before.puts.quantile(0.99)),
        during_p99_ms: as_millis(during.puts.quantile(0.99)),
    })
}
