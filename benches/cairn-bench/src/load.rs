// SPDX-License-Identifier: Apache-2.0
//! The loads and probes that several commands share.

use std::time::Duration;

use cairn_proto::etcdserverpb::RangeRequest;
use tokio::time::MissedTickBehavior;

use crate::driver::{LoadTarget, StopCondition};
use crate::error::Result;
use crate::measurement::{Measurement, Metric, Metrics};
use crate::process;
use crate::request::{DataShape, Operation, RequestTemplate, full_range, scatter};
use crate::response::{self, KvSummary};
use crate::server::Server;
use crate::table::as_mib;

/// The usual time between two samples of a server's memory.
pub(crate) const MEMORY_INTERVAL: Duration = Duration::from_millis(20);

/// Repeats one operation on random keys.
pub(crate) async fn repeat(
    target: &LoadTarget,
    operation: Operation,
    shape: DataShape,
    clients: usize,
    stop: StopCondition<'_>,
) -> Result<Measurement> {
    let template = RequestTemplate::new(operation, &shape);
    target
        .drive(clients, stop, async |client, n| {
            client.send(&template, scatter(n) % shape.keys).await.map(drop)
        })
        .await
}

/// Puts each key once, with one request for each.
pub(crate) async fn put_each_key(
    target: &LoadTarget,
    shape: DataShape,
    clients: usize,
) -> Result<Measurement> {
    let put = RequestTemplate::new(Operation::Put, &shape);
    let stop = StopCondition::Steps(shape.keys);
    target.drive(clients, stop, async |client, n| client.send(&put, n).await.map(drop)).await
}

/// Measures a window of gets and puts of random keys. Draws `reads` gets for each put.
pub(crate) async fn mix(
    target: &LoadTarget,
    shape: DataShape,
    clients: usize,
    reads: u64,
) -> Result<Measurement> {
    let [put, get] =
        [Operation::Put, Operation::Get].map(|operation| RequestTemplate::new(operation, &shape));
    let measurement = target.drive(clients, StopCondition::Window, async |client, n| {
        let template = if scatter(!n).is_multiple_of(reads + 1) { &put } else { &get };
        client.send(template, scatter(n) % shape.keys).await.map(drop)
    });
    measurement.await
}

/// Returns the number of keys and the revision of a server.
pub(crate) async fn count_keys(target: &LoadTarget) -> Result<KvSummary> {
    let request = RangeRequest { count_only: true, ..full_range() };
    Ok(response::read_range(&target.call(Operation::Count.path(), &request).await?)?)
}

/// Returns the memory of a server and the size of its data file.
pub(crate) fn measure_footprint(server: &Server) -> Result<Metrics> {
    let memory = process::memory_usage(server.pid())?;
    let file = server.data_file_bytes()?;
    let bytes =
        [(Metric::Memory, memory.anonymous), (Metric::Resident, memory.resident), (Metric::Disk, file)];
    Ok(bytes.map(|(metric, bytes)| (metric, as_mib(bytes))).into())
}

/// Runs `work`. Also returns the peak anonymous memory of the largest process during that time.
pub(crate) async fn with_peak_memory<T>(
    pids: &[u32],
    interval: Duration,
    work: impl Future<Output = Result<T>>,
) -> Result<(T, u64)> {
    let mut work = Box::pin(work);
    let mut peak = 0;
    let mut samples = tokio::time::interval(interval);
    samples.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        for &pid in pids {
            peak = peak.max(process::memory_usage(pid)?.anonymous);
        }
        tokio::select! {
            output = &mut work => return Ok((output?, peak)),
            _ = samples.tick() => {}
        }
    }
}

#[cfg(test)]
mod tests;
