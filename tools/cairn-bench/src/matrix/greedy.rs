// SPDX-License-Identifier: Apache-2.0
//! A client that takes all that it can get.
//!
//! Owns      the three floods, and their rates.
//! Holds     1. a flood is cheap for the client: it counts the bytes of a list, and encodes a large put once;
//!           2. a refused request counts as a failure and not for the rate, and the flood goes on;
//!           3. a lost connection fails the workload, because the other client would then be alone.
//! Never     measures a latency.

use std::cell::{Cell, OnceCell};
use std::ops::Range;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::catalog::Metric;
use super::drive::{Done, all};
use super::requests::{SMALL, shape};
use super::steady::Resource;
use crate::client::{CallError, Connection, Endpoint};
use crate::request::{Operation, Shape, Template, frame_of, scatter};

const LARGE: Shape = shape(64, 48, 500_000);
/// A refused request must not make the client spin.
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// How long the last requests may take after the stop. Those that take longer count as failures.
const DRAIN_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Flood {
    Lists,
    SmallPuts,
    LargePuts,
}

impl Flood {
    fn in_flight(self) -> u64 {
        match self {
            Flood::Lists => 4,
            Flood::SmallPuts => 2000,
            Flood::LargePuts => LARGE.keys,
        }
    }
}

pub struct Flooder {
    pub flood: Flood,
    pub endpoint: Endpoint,
    pub listed: Resource,
    /// The rate counts what arrives in this time.
    pub window: Range<Instant>,
    /// No request begins once this is true.
    pub stopped: watch::Receiver<bool>,
}

pub struct Outcome {
    pub rate: (Metric, f64),
    pub failures: u64,
    pub first_error: Option<String>,
}

#[derive(Default)]
struct Counts {
    /// The puts, or the bytes of lists, that were answered within the window.
    served: Cell<u64>,
    begun: Cell<u64>,
    succeeded: Cell<u64>,
    first_error: OnceCell<String>,
}

impl Flooder {
    pub async fn run(self) -> Done<Outcome> {
        let (connection, counts) = (Connection::open(&self.endpoint).await?, Counts::default());
        let template =
            Template::new(Operation::Put, if self.flood == Flood::LargePuts { &LARGE } else { &SMALL });
        let requests = (0..self.flood.in_flight()).map(|n| self.repeat(&connection, &template, n, &counts));
        let drain_limit = async {
            // If the sender is gone, the flood has been cancelled.
            self.stopped.clone().wait_for(|stopped| *stopped).await.ok();
            tokio::time::sleep(DRAIN_MAX).await;
        };
        tokio::select! {
            ended = all(requests) => ended?,
            () = drain_limit => {
                counts.first_error.get_or_init(|| format!("no answer in {} s", DRAIN_MAX.as_secs()));
            }
        }
        let per_second = counts.served.get() as f64 / (self.window.end - self.window.start).as_secs_f64();
        let rate = match self.flood {
            Flood::Lists => (Metric::FloodLists, per_second / 1e6),
            Flood::SmallPuts => (Metric::FloodPuts, per_second),
            Flood::LargePuts => (Metric::FloodLarge, per_second * LARGE.value_bytes as f64 / 1e6),
        };
        let failures = counts.begun.get() - counts.succeeded.get();
        Ok(Outcome { rate, failures, first_error: counts.first_error.into_inner() })
    }

    /// Sends one request at a time until the stop.
    async fn repeat(&self, connection: &Connection, put: &Template, number: u64, counts: &Counts) -> Done {
        let (operation, mut frame) = match self.flood {
            Flood::Lists => (Operation::List, frame_of(&self.listed.list_request())),
            Flood::SmallPuts | Flood::LargePuts => (Operation::Put, put.frame(number)),
        };
        let mut caller = connection.caller(operation.path());
        let add = |served: u64| {
            if self.window.contains(&Instant::now()) {
                counts.served.set(counts.served.get() + served);
            }
        };
        while !*self.stopped.borrow() {
            let index = counts.begun.replace(counts.begun.get() + 1);
            if self.flood == Flood::SmallPuts {
                frame = put.frame(scatter(index) % SMALL.keys);
            }
            let is_list = self.flood == Flood::Lists;
            let answer = caller.count_bytes(frame.clone(), |bytes| add(if is_list { bytes } else { 0 }));
            match answer.await {
                Ok(bytes) if is_list && bytes < self.listed.bytes() => {
                    return Err(format!("a list had {bytes} bytes, not {} or more", self.listed.bytes()));
                }
                Ok(_) => {
                    add(u64::from(!is_list));
                    counts.succeeded.set(counts.succeeded.get() + 1);
                }
                Err(refused @ CallError::Status { .. }) => {
                    counts.first_error.get_or_init(|| refused.to_string());
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(lost @ CallError::Lost(_)) => return Err(format!("the flood: {lost}")),
            }
        }
        Ok(())
    }
}
