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

use super::catalog::Metric;
use crate::client::{Caller, Connection, Endpoint, Stream};
use crate::histogram::Histogram;
use crate::process;
use crate::reply::{self, Answer};
use crate::request::{Operation, Template, frame_of};
use crate::table::ms;

/// The usual number of connections: three for 64 clients, and no more than this.
const CONNECTIONS_MAX: usize = 16;
/// The warm-up is this part of a window.
const WARMUP_PART: u32 = 6;
/// How far the two clocks of a process may differ because one of them is coarse.
const CLOCKS_DIFFER: Duration = Duration::from_millis(20);

pub type Done<T = ()> = Result<T, String>;
pub type Figures = Vec<(Metric, f64)>;

/// The running members of a server.
#[derive(Clone)]
pub struct Target {
    pub endpoints: Vec<Endpoint>,
    pub pids: Vec<u32>,
    /// The length of a window.
    pub length: Duration,
    /// `None` for the usual number.
    pub connections: Option<usize>,
}

/// When clients begin no further step. Each of them makes at least one, except with `Steps`.
#[derive(Clone, Copy)]
pub enum Until<'a> {
    /// After a warm-up and a window.
    Window,
    Steps(u64),
    Holds(&'a dyn Fn() -> bool),
}

/// What the clients of one measurement saw.
#[derive(Default)]
pub struct Tally {
    pub puts: Histogram,
    /// The latencies of all other calls.
    pub others: Histogram,
    pub bytes: u64,
    pub steps: u64,
    pub cost: Cost,
}

impl Tally {
    pub fn figures(&self) -> Figures {
        let calls = if self.others.count() > 0 { &self.others } else { &self.puts };
        let own = [(Metric::P50, ms(calls.quantile(0.5))), (Metric::P99, ms(calls.quantile(0.99)))];
        [self.cost.of(self.steps), self.of_puts(), own.into(), vec![self.cost.speed(self.bytes)]].concat()
    }

    pub fn of_puts(&self) -> Figures {
        vec![(Metric::PutP99, ms(self.puts.quantile(0.99))), (Metric::PutMax, ms(self.puts.max()))]
    }
}

/// The time of some work, and the server's CPU time meanwhile.
#[derive(Clone, Copy, Default)]
pub struct Cost {
    pub elapsed: Duration,
    cpu: Duration,
}

impl Cost {
    /// Returns the figures of work that handled `items`.
    pub fn of(self, items: u64) -> Figures {
        let (items, seconds) = (items as f64, self.elapsed.as_secs_f64());
        vec![(Metric::Rate, items / seconds), (Metric::Cpu, self.cpu.as_secs_f64() * 1e6 / items)]
    }

    pub fn speed(self, bytes: u64) -> (Metric, f64) {
        (Metric::Speed, bytes as f64 / 1e6 / self.elapsed.as_secs_f64())
    }
}

/// One client, with one request at a time.
pub struct Client<'a> {
    pub number: u64,
    pub connection: &'a Connection,
    /// A stream that a workload keeps from step to step.
    pub stream: Option<Stream>,
    pub tally: &'a RefCell<Tally>,
    callers: Vec<(&'static str, Caller)>,
}

impl Client<'_> {
    /// Makes a call, and records its latency and the size of its answer.
    pub async fn call(&mut self, path: &'static str, frame: Bytes) -> Done<Bytes> {
        let at = self.callers.iter().position(|(known, _)| *known == path).unwrap_or_else(|| {
            self.callers.push((path, self.connection.caller(path)));
            self.callers.len() - 1
        });
        let begin = Instant::now();
        let body = self.callers[at].1.call(frame).await?;
        let tally = &mut *self.tally.borrow_mut();
        let series = if path == Operation::Put.path() { &mut tally.puts } else { &mut tally.others };
        series.record(begin.elapsed());
        tally.bytes += body.len() as u64;
        Ok(body)
    }

    /// Sends a request for the key of `index`, and checks the answer.
    pub async fn send(&mut self, template: &Template, index: u64) -> Done<Answer> {
        let body = self.call(template.operation().path(), template.frame(index)).await?;
        Ok(reply::check(template.operation(), &body)?)
    }
}

/// Decodes the body of an answer.
pub fn decoded<M: Message + Default>(body: &[u8]) -> Done<M> {
    M::decode(reply::message(body)?).map_err(|e| e.to_string())
}

/// Runs some works side by side until all have ended, or one fails.
pub async fn all<'a>(works: impl Iterator<Item = impl Future<Output = Done> + 'a>) -> Done {
    let works: FuturesUnordered<LocalBoxFuture<'a, Done>> = works.map(|work| work.boxed_local()).collect();
    // They share one task, and must not share its budget.
    unconstrained(works.try_collect()).await
}

impl Target {
    pub fn over(&self, connections: Option<usize>) -> Target {
        Target { connections, ..self.clone() }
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
    pub async fn ask(&self, path: &'static str, request: &impl Message) -> Done<Bytes> {
        Ok(self.connect(1).await?[0].caller(path).call(frame_of(request)).await?)
    }

    /// Lets `clients` repeat `step`, which gets the number of the steps that began before it.
    pub async fn drive(
        &self,
        clients: usize,
        until: Until<'_>,
        step: impl AsyncFn(&mut Client<'_>, u64) -> Done,
    ) -> Done<Tally> {
        let usual = (3 * clients).div_ceil(64).min(CONNECTIONS_MAX);
        let connections = self.connect(self.connections.unwrap_or(usual)).await?;
        let (tally, next) = (&RefCell::default(), &Cell::new(0));
        let client =
            |(number, connection)| Client { number, connection, stream: None, tally, callers: Vec::new() };
        let mut clients: Vec<_> = (0..clients as u64).zip(connections.iter().cycle()).map(client).collect();
        let warmup = matches!(until, Until::Window).then_some(self.length / WARMUP_PART);
        let mut measured = Tally::default();
        for length in warmup.into_iter().chain([self.length]) {
            let (begin, first, step) = (Instant::now(), next.get(), &step);
            let goes_on = &|begun: bool| match until {
                Until::Window => !begun || begin.elapsed() < length,
                Until::Steps(steps) => next.get() < steps,
                Until::Holds(ended) => !begun || !ended(),
            };
            let works = clients.iter_mut().map(|client| async move {
                let mut begun = false;
                while goes_on(std::mem::replace(&mut begun, true)) {
                    step(client, next.replace(next.get() + 1)).await?;
                }
                Ok(())
            });
            let ((), cost) = self.timed(all(works)).await?;
            measured = Tally { steps: next.get() - first, cost, ..tally.take() };
        }
        Ok(measured)
    }

    /// Does some work, and returns its cost too.
    pub async fn timed<T>(&self, work: impl Future<Output = Done<T>>) -> Done<(T, Cost)> {
        let (before, begin) = (self.cpu_times()?, Instant::now());
        let done = work.await?;
        let (elapsed, after) = (begin.elapsed(), self.cpu_times()?);
        let [coarse, exact] = [0, 1].map(|clock| after[clock].saturating_sub(before[clock]));
        // The exact clock forgets the threads that have ended.
        let agree = !exact.is_zero() && coarse.abs_diff(exact) <= CLOCKS_DIFFER * self.pids.len() as u32;
        Ok((done, Cost { elapsed, cpu: if agree { exact } else { coarse } }))
    }

    fn cpu_times(&self) -> Done<[Duration; 2]> {
        let pids = || self.pids.iter().copied();
        Ok([pids().map(process::cpu_time).sum::<Done<_>>()?, pids().map(process::threads_cpu_time).sum()])
    }
}
