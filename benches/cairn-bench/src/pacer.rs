// SPDX-License-Identifier: Apache-2.0
//! Sends requests at a fixed rate, even if the server slows down.
//!
//! Owns      the schedule: request `k` is due `k / rate` after the start.
//! Holds     1. each request is released once, in order, and never before it is due;
//!           2. a slow server does not slow the schedule. Late requests wait, and their time counts from when they
//!              were due, so every request that a stall delays shows it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;

use crate::error::{ErrorContext as _, Result};

const TICK_MIN: Duration = Duration::from_micros(200);
const TICK_MAX: Duration = Duration::from_millis(50);

pub(crate) struct Pacer(Arc<RateSchedule>);

struct RateSchedule {
    per_second: f64,
    start: Instant,
    due: Semaphore,
    taken: AtomicU64,
    released: AtomicU64,
}

impl Pacer {
    /// Starts the schedule in a thread of its own, which ends with this value. The runtime's timers round up to a
    /// millisecond, so they are too coarse.
    pub(crate) fn start(per_second: f64) -> Result<Pacer> {
        let schedule = Arc::new(RateSchedule::new(per_second));
        let tick = Duration::from_secs_f64(1.0 / per_second).clamp(TICK_MIN, TICK_MAX);
        let clock = Arc::clone(&schedule);
        let run = move || {
            while !clock.due.is_closed() {
                clock.release(clock.start.elapsed());
                thread::sleep(tick);
            }
        };
        thread::Builder::new().name("pace".into()).spawn(run).context("the clock of --rate")?;
        Ok(Pacer(schedule))
    }

    /// Waits until the next request is due. Returns the time at which it was due, or `None` after [`Pacer::end`].
    pub(crate) async fn next(&self) -> Option<Instant> {
        self.0.next().await
    }

    /// Ends every wait. Returns the number of requests that were due but not taken.
    pub(crate) fn end(&self) -> u64 {
        self.0.end()
    }
}

impl Drop for Pacer {
    fn drop(&mut self) {
        self.end();
    }
}

impl RateSchedule {
    fn new(per_second: f64) -> RateSchedule {
        RateSchedule {
            per_second,
            start: Instant::now(),
            due: Semaphore::new(0),
            taken: AtomicU64::new(0),
            released: AtomicU64::new(0),
        }
    }

    async fn next(&self) -> Option<Instant> {
        self.due.acquire().await.ok()?.forget();
        let index = self.taken.fetch_add(1, Ordering::Relaxed);
        Some(self.start + Duration::from_secs_f64(index as f64 / self.per_second))
    }

    fn release(&self, elapsed: Duration) {
        let due = (elapsed.as_secs_f64() * self.per_second) as u64 + 1;
        let released = self.released.fetch_max(due, Ordering::Relaxed);
        self.due.add_permits(due.saturating_sub(released) as usize);
    }

    fn end(&self) -> u64 {
        self.due.close();
        self.released.load(Ordering::Relaxed).saturating_sub(self.taken.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn requests_are_due_in_order_and_what_is_late_is_timed_from_when_it_was_due() {
        let pacer = RateSchedule::new(1000.0);
        pacer.release(Duration::from_micros(2_500));
        for index in 0..3 {
            let due = pacer.next().await.expect("three are due: at 0, 1 and 2 ms");
            assert_eq!(due, pacer.start + Duration::from_millis(index));
        }
        pacer.release(Duration::from_micros(2_900));
        assert_eq!(pacer.due.available_permits(), 0, "none is let go twice");
        pacer.release(Duration::from_millis(10));
        assert_eq!(pacer.end(), 8);
        assert_eq!(pacer.next().await, None);
    }
}
