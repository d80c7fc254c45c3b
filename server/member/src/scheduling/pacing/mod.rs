// SPDX-License-Identifier: Apache-2.0
//! Runs background jobs, such as snapshots, as fast as the latency of clients allows.
//!
//! Owns      the counts of latencies, the clock and the rests of each job, and the priority of its threads.
//! Holds     a request pays one atomic addition, and never waits for a lock here.
//! Never     decides how long a rest is: `controller` does.

mod controller;
mod histogram;

pub(crate) use controller::LatencySource;

use cairn_host::process::protections::{self, Protection};
use controller::{LatencyTotals, PaceController, SOURCES};
use histogram::{BUCKETS, LatencyHistogram, bucket_of};
use parking_lot::Mutex;
use rustix::process::{getpid, getpriority_process, setpriority_process};
use std::{
    array, io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};
use tokio::sync::oneshot;

/// A thread works at least this long between two rests. A request that needs its processor waits about as long.
const SLICE: Duration = Duration::from_micros(300);
/// One in this many latencies of a bucket lets the controller look at the counts, so that it needs no timer.
const OBSERVE_EVERY: u64 = 256;
/// Background threads are this much nicer than the process. Beside a busy thread they get a quarter of a processor,
/// so they cannot starve. The kernel derives their priority for the disk from it too.
const NICENESS: i32 = 5;

/// Collects the latencies of a member's clients for its background jobs.
pub(crate) struct BackgroundPacer {
    counts: [[AtomicU64; BUCKETS]; SOURCES],
    started: Instant,
    controller: Mutex<PaceController>,
}

impl Default for BackgroundPacer {
    fn default() -> BackgroundPacer {
        let counts = array::from_fn(|_| array::from_fn(|_| AtomicU64::new(0)));
        BackgroundPacer { counts, started: Instant::now(), controller: Mutex::default() }
    }
}

impl BackgroundPacer {
    pub(crate) fn record(&self, source: LatencySource, latency: Duration) {
        let before = self.counts[source as usize][bucket_of(latency)].fetch_add(1, Relaxed);
        if before.is_multiple_of(OBSERVE_EVERY)
            && let Some(mut controller) = self.controller.try_lock()
        {
            self.observe(&mut controller);
        }
    }

    /// Returns the pace for one thread of a job. The job counts as running until it is dropped.
    pub(crate) fn pace(self: &Arc<Self>) -> ThreadPace {
        self.controller.lock().begin(self.started.elapsed(), &self.totals());
        ThreadPace { pacer: self.clone(), since: Instant::now(), waited: Duration::ZERO }
    }

    /// Ends the controller's period if it is over. Returns the time.
    fn observe(&self, controller: &mut PaceController) -> Duration {
        let now = self.started.elapsed();
        if controller.is_due(now) {
            controller.observe(now, &self.totals());
        }
        now
    }

    fn totals(&self) -> LatencyTotals {
        self.counts
            .each_ref()
            .map(|counts| LatencyHistogram(counts.each_ref().map(|count| count.load(Relaxed))))
    }
}

/// The rests of one thread.
pub(crate) struct ThreadPace {
    pacer: Arc<BackgroundPacer>,
    /// The end of the last rest, and how long the thread has waited for others since then.
    since: Instant,
    waited: Duration,
}

impl ThreadPace {
    /// Rests if clients need it. The thread calls this several times in a millisecond of its work.
    pub(crate) fn rest(&mut self) {
        let worked = self.since.elapsed().saturating_sub(self.waited);
        if worked < SLICE {
            return;
        }
        let mut controller = self.pacer.controller.lock();
        let now = self.pacer.observe(&mut controller);
        let rest = controller.rest(now, worked, self.waited);
        drop(controller);
        thread::sleep(rest);
        self.since = Instant::now();
        self.waited = Duration::ZERO;
    }

    /// Runs a call that waits for another stage of the job. Its time counts as rest.
    pub(crate) fn wait<T>(&mut self, call: impl FnOnce() -> T) -> T {
        let since = Instant::now();
        let result = call();
        self.waited += since.elapsed();
        result
    }
}

impl Drop for ThreadPace {
    fn drop(&mut self) {
        self.pacer.controller.lock().end(&self.pacer.totals());
    }
}

/// Runs `work` on a new thread with a lower priority, which the threads that it starts inherit. A thread of a pool
/// would not do, because it may not raise its priority again.
pub(crate) fn spawn_background<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<oneshot::Receiver<T>> {
    let (to, result) = oneshot::channel();
    thread::Builder::new().name(name.to_owned()).spawn(move || {
        // On Linux this changes only the calling thread. If a sandbox forbids it, the rests still protect clients.
        let lowered =
            getpriority_process(Some(getpid())).and_then(|own| setpriority_process(None, own + NICENESS));
        if let Err(error) = lowered {
            protections::report(Protection::SETPRIORITY, format_args!("setpriority: {error}"));
        }
        // The caller may be gone.
        to.send(work()).ok();
    })?;
    Ok(result)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_background_thread_has_a_lower_priority() {
        let priority = || getpriority_process(None).expect("every thread has one");
        let before = priority();
        let lowered = spawn_background("test", priority).expect("a thread").blocking_recv().expect("it ends");
        assert_eq!((lowered, priority()), ((before + NICENESS).min(19), before));
    }
}
