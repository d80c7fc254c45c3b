// SPDX-License-Identifier: Apache-2.0
//! Clients that repeat a step, and what that cost the server.
//!
//! Owns      connections, latencies, and the CPU time between the first request and the last answer.
//! Holds     1. every step that begins also ends within the measurement, so a few slow requests give exact figures;
//!           2. the first failure ends the measurement.
//! Never     starts a server, or tries a request again.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::{FutureExt as _, LocalBoxFuture};
use futures_util::stream::{FuturesUnordered, TryStreamExt as _};
use prost::Message;
use tokio::task::unconstrained;

use crate::client::{Connection, Endpoint, RpcCaller, RpcStream};
use crate::histogram::LatencyHistogram;
use crate::matrix::catalog::Metric;
use crate::process;
use crate::request::{Operation, RequestTemplate, encode_frame};
use crate::response::{self, KvSummary};
use crate::table::as_millis;

/// The usual number of connections: three for 64 clients, and no more than this.
const CONNECTIONS_MAX: usize = 16;
/// The warm-up is this part of a window.
const WARMUP_DIVISOR: u32 = 6;
/// How far the two clocks of a process may differ because one of them is coarse.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(20);

pub type Done<T = ()> = Result<T, String>;
pub type Metrics = Vec<(Metric, f64)>;

/// The running members of a server.
#[derive(Clone)]
pub struct LoadTarget {
    pub endpoints: Vec<Endpoint>,
    pub pids: Vec<u32>,
    /// The length of a window.
    pub length: Duration,
    /// `None` for the usual number.
    pub connections: Option<usize>,
}

/// When clients begin no further step. Each of them makes at least one, except with `Steps`.
#[derive(Clone, Copy)]
pub enum StopCondition<'a> {
    /// After a warm-up and a window.
    Window,
    Steps(u64),
    When(&'a dyn Fn() -> bool),
}

/// What the clients of one measurement saw.
#[derive(Default)]
pub struct Measurement {
    pub puts: LatencyHistogram,
    /// The latencies of all other calls.
    pub others: LatencyHistogram,
    pub bytes: u64,
    pub steps: u64,
    pub usage: ResourceUsage,
}

impl Measurement {
    pub fn metrics(&self) -> Metrics {
        let calls = if self.others.count() > 0 { &self.others } else { &self.puts };
        let own =
            [(Metric::P50, as_millis(calls.quantile(0.5))), (Metric::P99, as_millis(calls.quantile(0.99)))];
        [
            self.usage.rate_metrics(self.steps),
            self.put_metrics(),
            own.into(),
            vec![self.usage.speed(self.bytes)],
        ]
        .concat()
    }

    pub fn put_metrics(&self) -> Metrics {
        vec![
            (Metric::PutP99, as_millis(self.puts.quantile(0.99))),
            (Metric::PutMax, as_millis(self.puts.max())),
        ]
    }
}

/// The time of some work, and the server's CPU time meanwhile.
#[derive(Clone, Copy, Default)]
pub struct ResourceUsage {
    pub elapsed: Duration,
    cpu: Duration,
}

impl ResourceUsage {
    /// Returns the figures of work that handled `items`.
    pub fn rate_metrics(self, items: u64) -> Metrics {
        let (items, seconds) = (items as f64, self.elapsed.as_secs_f64());
        vec![(Metric::Rate, items / seconds), (Metric::Cpu, self.cpu.as_secs_f64() * 1e6 / items)]
    }

    pub fn speed(self, bytes: u64) -> (Metric, f64) {
        (Metric::Speed, bytes as f64 / 1e6 / self.elapsed.as_secs_f64())
    }
}

/// One client, with one request at a time.
pub struct LoadClient<'a> {
    pub number: u64,
    pub connection: &'a Connection,
    /// A stream that a workload keeps from step to step.
    pub stream: Option<RpcStream>,
    pub measurement: &'a RefCell<Measurement>,
    callers: Vec<(&'static str, RpcCaller)>,
}

impl LoadClient<'_> {
    /// Makes a call, and records its latency and the size of its answer.
    pub async fn call(&mut self, path: &'static str, frame: Bytes) -> Done<Bytes> {
        let at = self.callers.iter().position(|(known, _)| *known == path).unwrap_or_else(|| {
            self.callers.push((path, self.connection.caller(path)));
            self.callers.len() - 1
        });
        let begin = Instant::now();
        let body = self.callers[at].1.call(frame).await?;
        let measurement = &mut *self.measurement.borrow_mut();
        let series =
            if path == Operation::Put.path() { &mut measurement.puts } else { &mut measurement.others };
        series.record(begin.elapsed());
        measurement.bytes += body.len() as u64;
        Ok(body)
    }

    /// Sends a request for the key of `index`, and checks the answer.
    pub async fn send(&mut self, template: &RequestTemplate, index: u64) -> Done<KvSummary> {
        let body = self.call(template.operation().path(), template.frame(index)).await?;
        Ok(response::check(template.operation(), &body)?)
    }
}

/// Decodes the body of an answer.
pub fn decode_response<M: Message + Default>(body: &[u8]) -> Done<M> {
    M::decode(response::message(body)?).map_err(|e| e.to_string())
}

/// Runs some works side by side until all have ended, or one fails.
pub async fn all<'a>(works: impl Iterator<Item = impl Future<Output = Done> + 'a>) -> Done {
    let works: FuturesUnordered<LocalBoxFuture<'a, Done>> = works.map(|work| work.boxed_local()).collect();
    // They share one task, and must not share its budget.
    unconstrained(works.try_collect()).await
}

impl LoadTarget {
    pub fn with_connections(&self, connections: Option<usize>) -> LoadTarget {
        LoadTarget { connections, ..self.clone() }
    }

    /// Opens connections to the members in turn.
    pub async fn connect(&self, count: usize) -> Done<Vec<Connection>> {
        let mut connections = Vec::new();
        for endpoint in self.endpoints.iter().cycle().take(count) {
            connections.push(Connection::open(endpoint).boxed_local().await?);
        }
        Ok(connections)
    }

    /// Makes one call.
    pub async fn call(&self, path: &'static str, request: &impl Message) -> Done<Bytes> {
        Ok(self.connect(1).await?[0].caller(path).call(encode_frame(request)).await?)
    }

    /// Lets `clients` repeat `step`, which gets the number of the steps that began before it.
    pub async fn drive(
        &self,
        clients: usize,
        stop: StopCondition<'_>,
        step: impl AsyncFn(&mut LoadClient<'_>, u64) -> Done,
    ) -> Done<Measurement> {
        let usual = (3 * clients).div_ceil(64).min(CONNECTIONS_MAX);
        let connections = self.connect(self.connections.unwrap_or(usual)).await?;
        let (measurement, next) = (&RefCell::default(), &Cell::new(0));
        let client = |(number, connection)| LoadClient {
            number,
            connection,
            stream: None,
            measurement,
            callers: Vec::new(),
        };
        let mut clients: Vec<_> = (0..clients as u64).zip(connections.iter().cycle()).map(client).collect();
        let warmup = matches!(stop, StopCondition::Window).then_some(self.length / WARMUP_DIVISOR);
        let mut measured = Measurement::default();
        for length in warmup.into_iter().chain([self.length]) {
            let (begin, first, step) = (Instant::now(), next.get(), &step);
            let continues = &|started: bool| match stop {
                StopCondition::Window => !started || begin.elapsed() < length,
                StopCondition::Steps(steps) => next.get() < steps,
                StopCondition::When(finished) => !started || !finished(),
            };
            let works = clients.iter_mut().map(|client| async move {
                let mut started = false;
                while continues(std::mem::replace(&mut started, true)) {
                    step(client, next.replace(next.get() + 1)).await?;
                }
                Ok(())
            });
            let ((), usage) = self.measure_usage(all(works)).await?;
            measured = Measurement { steps: next.get() - first, usage, ..measurement.take() };
        }
        Ok(measured)
    }

    /// Does some work, and returns its cost too.
    pub async fn measure_usage<T>(&self, work: impl Future<Output = Done<T>>) -> Done<(T, ResourceUsage)> {
        let (before, begin) = (self.cpu_times()?, Instant::now());
        let done = work.await?;
        let (elapsed, after) = (begin.elapsed(), self.cpu_times()?);
        let [coarse, exact] = [0, 1].map(|clock| after[clock].saturating_sub(before[clock]));
        // The exact clock forgets the threads that have ended.
        let agree = !exact.is_zero() && coarse.abs_diff(exact) <= CLOCK_TOLERANCE * self.pids.len() as u32;
        Ok((done, ResourceUsage { elapsed, cpu: if agree { exact } else { coarse } }))
    }

    fn cpu_times(&self) -> Done<[Duration; 2]> {
        let pids = || self.pids.iter().copied();
        Ok([pids().map(process::cpu_time).sum::<Done<_>>()?, pids().map(process::threads_cpu_time).sum()])
    }
}
