// SPDX-License-Identifier: Apache-2.0
//! Sends requests at fixed times.
//!
//! Owns      the timer, and the requests that wait for their responses.
//! Holds     1. a request begins when it is due, however many others wait, and its latency counts from then;
//!           2. every request has a latency: one that fails or never returns counts as the timeout.

use std::io;
use std::pin::pin;
use std::time::{Duration, Instant};

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use tokio::net::unix::pipe::Receiver;
use tokio::task::unconstrained;

use crate::error::{BenchError, ErrorContext as _, Result};

/// A kubelet waits this long for the update of its lease.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The shortest pause. Above 5,000 requests per second, those of one tick leave together.
const TICK_MIN: Duration = Duration::from_micros(200);

/// How one request ended.
pub(crate) struct RequestOutcome<R> {
    pub request: R,
    /// The time after the start at which it was due.
    pub due: Duration,
    /// How long after that the generator began it.
    pub lateness: Duration,
    /// The time from `due` to its end.
    pub elapsed: Duration,
    /// The same, but at least the timeout if it failed.
    pub latency: Duration,
    pub result: Result,
}

/// Sends each request when it is due, until the schedule or `stop` ends, and waits for all of them. `send` also gets
/// the number of the request. The timeout bounds the number of requests that wait.
pub(crate) async fn send_on_schedule<R: Copy>(
    schedule: impl Iterator<Item = (Duration, R)>,
    timeout: Duration,
    stop: impl Future<Output = ()>,
    send: impl AsyncFn(R, u64) -> Result,
    mut record: impl FnMut(RequestOutcome<R>),
) -> Result {
    let timer = PreciseTimer::new().context("a timer")?;
    let start = Instant::now();
    let run = async |number: u64, due: Duration, request: R| {
        let lateness = start.elapsed().saturating_sub(due);
        let response = tokio::time::timeout_at((start + due + timeout).into(), send(request, number)).await;
        let result = response.unwrap_or_else(|_| Err(BenchError::RequestTimeout(timeout)));
        let elapsed = start.elapsed().saturating_sub(due);
        let latency = if result.is_ok() { elapsed } else { elapsed.max(timeout) };
        RequestOutcome { request, due, lateness, elapsed, latency, result }
    };
    let mut schedule = (0..).zip(schedule).peekable();
    let mut waiting = FuturesUnordered::new();
    let mut stop = pin!(stop);
    let mut is_stopped = false;
    loop {
        let now = start.elapsed();
        while let Some((number, (due, request))) = schedule.next_if(|(_, (due, _))| *due <= now) {
            waiting.push(run(number, due, request));
        }
        if is_stopped {
            break;
        }
        let Some((_, (due, _))) = schedule.peek() else { break };
        let mut tick = pin!(timer.sleep((*due - now).max(TICK_MIN)));
        while !is_stopped {
            tokio::select! {
                biased;
                // The requests share one task, and must not share its budget.
                Some(outcome) = unconstrained(waiting.next()) => record(outcome),
                () = &mut stop => is_stopped = true,
                ticked = &mut tick => {
                    ticked.context("the timer")?;
                    break;
                }
            }
        }
    }
    while let Some(outcome) = unconstrained(waiting.next()).await {
        record(outcome);
    }
    Ok(())
}

/// A timer of the kernel. The runtime's timers round up to a millisecond, and a thread as a clock doubles the wake-ups.
struct PreciseTimer(Receiver);

impl PreciseTimer {
    fn new() -> io::Result<PreciseTimer> {
        let fd = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
        // A timer becomes readable as a pipe does, and this is the way to register it without unsafe code.
        Ok(PreciseTimer(Receiver::from_owned_fd_unchecked(fd)?))
    }

    /// Returns a future that ends `pause` after this call.
    fn sleep(&self, pause: Duration) -> impl Future<Output = io::Result<()>> {
        let it_value =
            Timespec { tv_sec: pause.as_secs().cast_signed(), tv_nsec: pause.subsec_nanos().into() };
        let once = Itimerspec { it_interval: Timespec { tv_sec: 0, tv_nsec: 0 }, it_value };
        // Setting the timer also clears its count, so nobody needs to read it.
        let armed = timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &once);
        async move {
            armed?;
            self.0.readable().await?;
            // This error makes the runtime wait for the next tick.
            self.0.try_io(|| Err::<(), _>(io::ErrorKind::WouldBlock.into())).ok();
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::InvalidResponse;
    use std::future::pending;
    use tokio::sync::{Barrier, Notify};

    const LONG: Duration = Duration::from_secs(60);

    fn every_millisecond() -> impl Iterator<Item = (Duration, u64)> {
        (0..).map(|number| (Duration::from_millis(number), number))
    }

    #[tokio::test]
    async fn no_request_waits_for_a_response_and_its_latency_counts_from_when_it_was_due() {
        let all_sent = Barrier::new(50);
        let mut outcomes = Vec::new();
        let send = async |_, _| {
            all_sent.wait().await;
            Ok(())
        };
        let sent =
            send_on_schedule(every_millisecond().take(50), LONG, pending(), send, |o| outcomes.push(o));
        sent.await.expect("it runs");
        assert_eq!(outcomes.len(), 50);
        for RequestOutcome { request, due, latency, result, .. } in outcomes {
            assert!(
                result.is_ok() && due + latency >= Duration::from_millis(49),
                "{request} waits for the last"
            );
        }
    }

    #[tokio::test]
    async fn a_request_that_fails_or_never_returns_counts_as_the_timeout() {
        let timeout = Duration::from_millis(100);
        let mut errors = Vec::new();
        let send = async |request, _| match request {
            0 => Err(InvalidResponse("refused").into()),
            _ => pending().await,
        };
        let record = |outcome: RequestOutcome<u64>| {
            assert!(outcome.latency >= timeout);
            errors.extend(outcome.result.err().map(|error| error.to_string()));
        };
        send_on_schedule(every_millisecond().take(2), timeout, pending(), send, record)
            .await
            .expect("it runs");
        assert_eq!(errors, ["refused", "no answer in 100ms"]);
    }

    #[tokio::test]
    async fn a_stop_ends_an_endless_schedule() {
        let stop = Notify::new();
        let mut count = 0;
        let send = async |request, _| {
            if request == 9 {
                stop.notify_one();
            }
            Ok(())
        };
        let sent = send_on_schedule(every_millisecond(), LONG, stop.notified(), send, |_| count += 1);
        sent.await.expect("it runs");
        assert!(count >= 10, "{count}");
    }
}
