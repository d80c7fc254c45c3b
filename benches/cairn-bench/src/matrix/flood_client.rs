// SPDX-License-Identifier: Apache-2.0
//! A client that takes all that it can get.
//!
//! Owns      the three floods, and their rates.
//! Holds     1. a flood is cheap for the client: it counts the bytes of a list, and encodes a large put once;
//!           2. a refused request counts as a failure and not for the rate, and the flood continues;
//!           3. a lost connection fails the workload, because the other client would then be alone.

use std::cell::{Cell, OnceCell};
use std::ops::Range;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::requests::SMALL_SHAPE;
use crate::client::Connection;
use crate::driver::run_all;
use crate::error::{BenchError, CallError, ErrorContext as _, Result};
use crate::kubernetes::model::KubeResource;
use crate::measurement::Metric;
use crate::request::{DataShape, Operation, RequestTemplate, encode_frame, scatter};

const LARGE_SHAPE: DataShape = DataShape::new(64, 48, 500_000);
/// A refused request must not make the client spin.
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// How long the last requests may take after the stop. Those that take longer count as failures.
const DRAIN_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FloodKind {
    Lists,
    SmallPuts,
    LargePuts,
}

impl FloodKind {
    fn in_flight(self) -> u64 {
        match self {
            FloodKind::Lists => 4,
            FloodKind::SmallPuts => 2000,
            FloodKind::LargePuts => LARGE_SHAPE.keys,
        }
    }
}

pub(crate) struct FloodClient {
    pub flood: FloodKind,
    pub listed: KubeResource,
    /// The rate counts what arrives in this time.
    pub window: Range<Instant>,
    /// No request begins once this is true.
    pub stopped: watch::Receiver<bool>,
}

pub(crate) struct FloodStats {
    pub rate: (Metric, f64),
    pub failures: u64,
    pub first_error: Option<String>,
}

#[derive(Default)]
struct FloodCounters {
    /// The puts, or the bytes of lists, that were answered within the window.
    served: Cell<u64>,
    started: Cell<u64>,
    succeeded: Cell<u64>,
    first_error: OnceCell<String>,
}

impl FloodClient {
    pub(super) async fn run(self, connection: &Connection) -> Result<FloodStats> {
        let counts = FloodCounters::default();
        let template = RequestTemplate::new(
            Operation::Put,
            if self.flood == FloodKind::LargePuts { &LARGE_SHAPE } else { &SMALL_SHAPE },
        );
        let requests = (0..self.flood.in_flight()).map(|n| self.repeat(connection, &template, n, &counts));
        let drain_limit = async {
            // If the sender is gone, the flood has been cancelled.
            self.stopped.clone().wait_for(|stopped| *stopped).await.ok();
            tokio::time::sleep(DRAIN_MAX).await;
        };
        tokio::select! {
            finished = run_all(requests) => finished?,
            () = drain_limit => {
                counts.first_error.get_or_init(|| format!("no answer in {} s", DRAIN_MAX.as_secs()));
            }
        }
        let per_second = counts.served.get() as f64 / (self.window.end - self.window.start).as_secs_f64();
        let rate = match self.flood {
            FloodKind::Lists => (Metric::FloodLists, per_second / 1e6),
            FloodKind::SmallPuts => (Metric::FloodPuts, per_second),
            FloodKind::LargePuts => (Metric::FloodLarge, per_second * LARGE_SHAPE.value_bytes as f64 / 1e6),
        };
        let failures = counts.started.get() - counts.succeeded.get();
        Ok(FloodStats { rate, failures, first_error: counts.first_error.into_inner() })
    }

    /// Sends one request at a time until the stop.
    async fn repeat(
        &self,
        connection: &Connection,
        put: &RequestTemplate,
        number: u64,
        counts: &FloodCounters,
    ) -> Result {
        let (operation, mut frame) = match self.flood {
            FloodKind::Lists => (Operation::List, encode_frame(&self.listed.list_request())),
            FloodKind::SmallPuts | FloodKind::LargePuts => (Operation::Put, put.frame(number)),
        };
        let mut caller = connection.caller(operation.path());
        let add = |served: u64| {
            if self.window.contains(&Instant::now()) {
                counts.served.set(counts.served.get() + served);
            }
        };
        while !*self.stopped.borrow() {
            let index = counts.started.replace(counts.started.get() + 1);
            if self.flood == FloodKind::SmallPuts {
                frame = put.frame(scatter(index) % SMALL_SHAPE.keys);
            }
            let is_list = self.flood == FloodKind::Lists;
            let response = caller.count_bytes(frame.clone(), |bytes| add(if is_list { bytes } else { 0 }));
            match response.await {
                Ok(bytes) if is_list && bytes < self.listed.bytes() => {
                    return Err(BenchError::ShortList { found: bytes, expected: self.listed.bytes() });
                }
                Ok(_) => {
                    add(u64::from(!is_list));
                    counts.succeeded.set(counts.succeeded.get() + 1);
                }
                Err(rejected @ CallError::Status { .. }) => {
                    counts.first_error.get_or_init(|| rejected.to_string());
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(lost @ CallError::Lost(_)) => return Err(lost).context("the flood"),
            }
        }
        Ok(())
    }
}
