// SPDX-License-Identifier: Apache-2.0
//! Drives every load: clients that repeat a step, and what that cost the server.
//!
//! Owns      connections, latencies, and the CPU time between the first request and the last response.
//! Holds     1. every step that begins also ends within the measurement, so a few slow requests give exact values;
//!           2. a failed request has no latency.
//! Never     starts a server, or retries a request.

use std::cell::{Cell, RefCell};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::{FutureExt as _, LocalBoxFuture};
use futures_util::stream::{FuturesUnordered, TryStreamExt as _};
use prost::Message;
use tokio::sync::oneshot;
use tokio::task::unconstrained;

use crate::client::{Connection, Endpoint, RpcCaller, RpcStream};
use crate::error::{BenchError, CallError, ErrorContext as _, Result};
use crate::measurement::{FailureCounts, Measurement, ResourceUsage};
use crate::pacer::Pacer;
use crate::process::{self, MachineTimes};
use crate::request::{Operation, RequestTemplate, encode_frame};
use crate::response::{self, KvSummary};
use crate::server::Server;
use crate::table::format_whole;
use cairn_cli::progress::ProgressLine;

/// The usual number of connections: three for 64 clients, and no more than this.
const CONNECTIONS_MAX: usize = 16;
/// The usual warm-up is this part of a window.
const WARMUP_DIVISOR: u32 = 6;
/// How far the two clocks of a process may differ because one of them is coarse.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(20);
/// A server has stalled if no request ends for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// After the window, the open requests count as failed once none has ended for this long.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
const TICK: Duration = Duration::from_millis(200);

/// The running members of a server, and how to put a load on them.
#[derive(Clone)]
pub(crate) struct LoadTarget {
    pub endpoints: Vec<Endpoint>,
    /// Empty if the processes are not known.
    pub pids: Vec<u32>,
    pub warmup: Duration,
    /// The length of a window.
    pub length: Duration,
    /// `None` for the usual number.
    pub connections: Option<usize>,
    /// Steps per second. `None` begins the next step as soon as one has ended. Needs [`LoadMode::Supervised`].
    pub rate: Option<f64>,
    pub mode: LoadMode,
}

#[derive(Clone)]
pub(crate) enum LoadMode {
    /// The first failure ends the load. The caller limits its time.
    FailFast,
    /// Failures are counted, and a client ends with its connection. The driver shows progress and notices a stall.
    Supervised(ProgressLine),
}

/// When clients begin no further step. Each of them makes at least one, except with `Steps` or a rate.
#[derive(Clone, Copy)]
pub(crate) enum StopCondition<'a> {
    /// After a warm-up and a window.
    Window,
    Steps(u64),
    When(&'a dyn Fn() -> bool),
}

/// One client, with one request at a time.
pub(crate) struct LoadClient<'a> {
    pub number: u64,
    pub connection: &'a Connection,
    /// A stream that a workload keeps from step to step.
    pub stream: Option<RpcStream>,
    pub measurement: &'a RefCell<Measurement>,
    callers: Vec<(&'static str, RpcCaller)>,
    /// With a rate, the latency of the next call counts from this time.
    due: Option<Instant>,
    is_disconnected: bool,
}

impl LoadClient<'_> {
    /// Makes a call, and records its latency and the size of its response.
    pub(crate) async fn call(&mut self, path: &'static str, frame: Bytes) -> Result<Bytes> {
        self.call_checked(path, frame, Ok).await
    }

    /// Sends a request for the key of `index`, and checks the response.
    pub(crate) async fn send(&mut self, template: &RequestTemplate, index: u64) -> Result<KvSummary> {
        let check = |body: Bytes| Ok(response::check(template.operation(), &body)?);
        self.call_checked(template.operation().path(), template.frame(index), check).await
    }

    async fn call_checked<T>(
        &mut self,
        path: &'static str,
        frame: Bytes,
        check: impl FnOnce(Bytes) -> Result<T>,
    ) -> Result<T> {
        let index = self.callers.iter().position(|(known, _)| *known == path).unwrap_or_else(|| {
            self.callers.push((path, self.connection.caller(path)));
            self.callers.len() - 1
        });
        let begin = self.due.take().unwrap_or_else(Instant::now);
        let body = self.callers[index].1.call(frame).await?;
        let latency = begin.elapsed();
        let bytes = body.len() as u64;
        let response = check(body)?;
        let measurement = &mut *self.measurement.borrow_mut();
        let is_put = path == Operation::Put.path();
        let latencies = if is_put { &mut measurement.puts } else { &mut measurement.others };
        latencies.record(latency);
        measurement.response_bytes += bytes;
        Ok(response)
    }
}

/// Runs some futures side by side until all have ended, or one fails.
pub(crate) async fn run_all<'a>(works: impl Iterator<Item = impl Future<Output = Result> + 'a>) -> Result {
    let works: FuturesUnordered<LocalBoxFuture<'a, Result>> = works.map(|work| work.boxed_local()).collect();
    // They share one task, and must not share its budget.
    unconstrained(works.try_collect()).await
}

/// Does some work on a new thread with its own runtime. Dropping the future cancels the work.
pub(crate) async fn on_thread<T: Send + 'static>(
    name: &'static str,
    work: impl AsyncFnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let (mut sender, receiver) = oneshot::channel();
    let run = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let outcome = runtime.context("a runtime").and_then(|runtime| {
            runtime.block_on(async {
                tokio::select! {
                    outcome = work() => outcome,
                    () = sender.closed() => Err(BenchError::Interrupted),
                }
            })
        });
        // Nobody waits for the outcome of cancelled work.
        drop(sender.send(outcome));
    };
    thread::Builder::new().name(name.to_owned()).spawn(run).context(format_args!("the thread {name}"))?;
    receiver.await.map_err(|_| BenchError::ThreadPanicked(name))?
}

impl LoadTarget {
    /// Returns a target with the usual settings, for those of the members that run.
    pub(crate) fn new<'a>(members: impl IntoIterator<Item = &'a Server>, length: Duration) -> LoadTarget {
        let running = members.into_iter().filter(|member| member.is_up());
        let (endpoints, pids) = running.map(|member| (member.endpoint.clone(), member.pid())).unzip();
        let warmup = length / WARMUP_DIVISOR;
        LoadTarget {
            endpoints,
            pids,
            warmup,
            length,
            connections: None,
            rate: None,
            mode: LoadMode::FailFast,
        }
    }

    pub(crate) fn with_connections(&self, connections: Option<usize>) -> LoadTarget {
        LoadTarget { connections, ..self.clone() }
    }

    /// Opens connections to the members in turn.
    pub(crate) async fn connect(&self, count: usize) -> Result<Vec<Connection>> {
        let mut connections = Vec::new();
        for endpoint in self.endpoints.iter().cycle().take(count) {
            connections.push(Connection::open(endpoint).boxed_local().await?);
        }
        Ok(connections)
    }

    /// Makes one call.
    pub(crate) async fn call(&self, path: &'static str, request: &impl Message) -> Result<Bytes> {
        Ok(self.connect(1).await?[0].caller(path).call(encode_frame(request)).await?)
    }

    /// Lets `clients` repeat `step`, which gets the number of the steps that began before it.
    pub(crate) async fn drive(
        &self,
        clients: usize,
        stop: StopCondition<'_>,
        step: impl AsyncFn(&mut LoadClient<'_>, u64) -> Result,
    ) -> Result<Measurement> {
        let usual = (3 * clients).div_ceil(64).min(CONNECTIONS_MAX);
        let connections = self.connect(self.connections.unwrap_or(usual).min(clients)).await?;
        let measurement = &RefCell::default();
        let begun = &Cell::new(0);
        let new_client = |(number, connection)| {
            let callers = Vec::new();
            LoadClient {
                number,
                connection,
                stream: None,
                measurement,
                callers,
                due: None,
                is_disconnected: false,
            }
        };
        let mut clients: Vec<_> =
            (0..clients as u64).zip(connections.iter().cycle()).map(new_client).collect();
        let mut run_phase = async |is_warmup| {
            let pacer = self.rate.map(Pacer::start).transpose()?;
            let open = Cell::new(0);
            let begin = Instant::now();
            let phase = LoadPhase { target: self, stop, is_warmup, begin, pacer, begun, open, measurement };
            phase.run(&mut clients, &step).await
        };
        let mut warmup_failures = FailureCounts::default();
        if matches!(stop, StopCondition::Window) && !self.warmup.is_zero() {
            warmup_failures = run_phase(true).await?.failures;
        }
        let mut measurement = run_phase(false).await?;
        measurement.failures.merge(&warmup_failures);
        Ok(measurement)
    }

    /// Does some work, and also returns the time and the CPU time that it took.
    pub(crate) async fn measure_usage<T>(
        &self,
        work: impl Future<Output = Result<T>>,
    ) -> Result<(T, ResourceUsage)> {
        let machine = MachineTimes::read();
        let server = self.server_cpu_times()?;
        let client = process::own_cpu_time();
        let begin = Instant::now();
        let output = work.await?;
        let elapsed = begin.elapsed();
        let client_cpu = process::own_cpu_time() - client;
        let server_cpu = self.server_cpu_since(server);
        let others_busy =
            server_cpu.and_then(|cpu| Some(MachineTimes::read()?.others_since(machine?, cpu + client_cpu)));
        Ok((output, ResourceUsage { elapsed, server_cpu, client_cpu, others_busy }))
    }

    /// Returns `None` without processes, or if a server has ended. Its requests then count as failures.
    fn server_cpu_since(&self, before: [Duration; 2]) -> Option<Duration> {
        if self.pids.is_empty() {
            return None;
        }
        let after = self.server_cpu_times().ok()?;
        let [coarse, exact] = [0, 1].map(|clock| after[clock].saturating_sub(before[clock]));
        // The exact clock forgets the threads that have ended.
        let agree = !exact.is_zero() && coarse.abs_diff(exact) <= CLOCK_TOLERANCE * self.pids.len() as u32;
        Some(if agree { exact } else { coarse })
    }

    fn server_cpu_times(&self) -> Result<[Duration; 2]> {
        let pids = || self.pids.iter().copied();
        Ok([pids().map(process::cpu_time).sum::<Result<_>>()?, pids().map(process::threads_cpu_time).sum()])
    }
}

/// The warm-up of a load, or its measured part.
struct LoadPhase<'a> {
    target: &'a LoadTarget,
    stop: StopCondition<'a>,
    is_warmup: bool,
    begin: Instant,
    pacer: Option<Pacer>,
    /// The steps that have begun, in an earlier phase too.
    begun: &'a Cell<u64>,
    /// The steps that have begun and not ended.
    open: Cell<u64>,
    measurement: &'a RefCell<Measurement>,
}

impl LoadPhase<'_> {
    async fn run(
        &self,
        clients: &mut [LoadClient<'_>],
        step: &impl AsyncFn(&mut LoadClient<'_>, u64) -> Result,
    ) -> Result<Measurement> {
        let clients = run_all(clients.iter_mut().map(|client| self.run_client(client, step)));
        let work = async {
            let LoadMode::Supervised(progress) = &self.target.mode else { return clients.await };
            tokio::select! {
                result = clients => result,
                result = self.supervise(progress) => result,
            }
        };
        let ((), usage) = self.target.measure_usage(work).await?;
        Ok(Measurement { usage, unsent: self.end_pacer(), ..self.measurement.take() })
    }

    async fn run_client(
        &self,
        client: &mut LoadClient<'_>,
        step: &impl AsyncFn(&mut LoadClient<'_>, u64) -> Result,
    ) -> Result {
        let mut must_step = !matches!(self.stop, StopCondition::Steps(_));
        while !client.is_disconnected && (must_step || !self.is_over()) {
            must_step = false;
            if let Some(pacer) = &self.pacer {
                let Some(due) = pacer.next().await else { break };
                client.due = Some(due);
            }
            self.open.update(|open| open + 1);
            let number = self.begun.get();
            self.begun.set(number + 1);
            let result = step(client, number).await;
            self.open.update(|open| open - 1);
            match (result, &self.target.mode) {
                (Ok(()), _) => self.measurement.borrow_mut().steps += 1,
                (Err(error), LoadMode::FailFast) => return Err(error),
                (Err(error), LoadMode::Supervised(_)) => {
                    client.is_disconnected = matches!(error, BenchError::Call(CallError::Lost(_)));
                    self.measurement.borrow_mut().failures.add(error.to_string());
                }
            }
        }
        Ok(())
    }

    fn length(&self) -> Duration {
        if self.is_warmup { self.target.warmup } else { self.target.length }
    }

    fn is_over(&self) -> bool {
        match self.stop {
            StopCondition::Window => self.begin.elapsed() >= self.length(),
            StopCondition::Steps(steps) => self.begun.get() >= steps,
            StopCondition::When(is_finished) => is_finished(),
        }
    }

    /// Wakes the clients that wait for the rate. Returns the number of steps that were due and have not begun.
    fn end_pacer(&self) -> u64 {
        self.pacer.as_ref().map_or(0, Pacer::end)
    }

    /// Shows the progress. Returns only if the server stalls, or if the last requests get no response.
    async fn supervise(&self, progress: &ProgressLine) -> Result {
        let count_ended = || self.begun.get() - self.open.get();
        let mut ended_before = count_ended();
        let mut last_tick = self.begin;
        let mut last_response = self.begin;
        loop {
            let remaining = self.length().checked_sub(self.begin.elapsed());
            tokio::time::sleep(remaining.map_or(TICK, |remaining| remaining.min(TICK))).await;
            if self.is_over() && !matches!(self.stop, StopCondition::Steps(_)) {
                self.end_pacer();
                if !self.is_warmup {
                    self.abandon_open_steps().await;
                    return Ok(());
                }
            }
            let now = Instant::now();
            let ended = count_ended();
            if ended > ended_before {
                last_response = now;
            }
            // At a low rate, silence is normal.
            if now - last_response > STALL_TIMEOUT && self.target.rate.is_none_or(|rate| rate > 1.0) {
                return Err(BenchError::Stalled(STALL_TIMEOUT));
            }
            let rate = (ended - ended_before) as f64 / (now - last_tick).as_secs_f64();
            progress.note(&format!("{}, {} req/s", self.describe_position(ended), format_whole(rate)));
            ended_before = ended;
            last_tick = now;
        }
    }

    /// Gives the open steps their time, and then counts them as failures.
    async fn abandon_open_steps(&self) {
        // Over a slow link, the responses to many open steps arrive one after the other.
        let mut open_before = u64::MAX;
        while self.open.get() < open_before {
            open_before = self.open.get();
            tokio::time::sleep(DRAIN_TIMEOUT).await;
        }
        let reason = format!("no answer {} s after the end", DRAIN_TIMEOUT.as_secs());
        (0..self.open.get()).for_each(|_| self.measurement.borrow_mut().failures.add(reason.clone()));
    }

    fn describe_position(&self, ended: u64) -> String {
        let seconds = self.begin.elapsed().as_secs_f64();
        match self.stop {
            StopCondition::Window => format!("{seconds:.0} of {:.0} s", self.length().as_secs_f64()),
            StopCondition::Steps(steps) => {
                format!("{} of {}", format_whole(ended as f64), format_whole(steps as f64))
            }
            StopCondition::When(_) => format!("{seconds:.0} s"),
        }
    }
}
