// SPDX-License-Identifier: Apache-2.0
//! Decides when a leader lets writes wait, so that they share a sync and a message to each follower.
//!
//! A steady stream from independent writers gains by that: an fsync costs several times the CPU time of a write.
//! Writers that wait for their answers gain nothing, because nobody is left to send. Their writes come right after the
//! last answers, and the rest of the wait stays empty. That is how this file distinguishes the two.
//!
//! Owns      the end of the current wait, and how well recent waits have paid.
//! Holds     1. a write waits at most until [`INTERVAL`] after the last batch, so a rare write never waits;
//!           2. while waits do not pay, there are at most two in each [`RETRY_AFTER`].
//! Never     reads a clock, or holds a write itself.

use std::time::{Duration, Instant};

/// The time from one batch to the next.
const INTERVAL: Duration = Duration::from_millis(2);
/// A batch with this many writes or bytes waits no longer.
const WRITES_MAX: usize = 32;
const BYTES_MAX: usize = 256 << 10;
/// A wait that pays earns this much credit, and one that does not costs 1. So a third of the waits must pay.
const REWARD: u32 = 2;
const CREDIT_MAX: u32 = 64;
/// Without credit no write waits for this long. Then there is a new credit of one reward.
const RETRY_AFTER: Duration = Duration::from_millis(500);

pub(super) struct WriteGatherer {
    /// Writes wait until this time.
    next_batch: Instant,
    /// No write waits before this time.
    retry: Instant,
    credit: u32,
    batch: Option<OpenBatch>,
    /// The last batch ended a wait that paid.
    is_steady: bool,
}

struct OpenBatch {
    first: Instant,
    last: Instant,
    writes: usize,
    bytes: usize,
}

impl OpenBatch {
    /// Returns whether a write came in the second half of the wait.
    fn has_late_write(&self, now: Instant) -> bool {
        self.last - self.first > now - self.last
    }
}

impl WriteGatherer {
    pub(super) fn new(now: Instant) -> WriteGatherer {
        WriteGatherer { next_batch: now, retry: now, credit: REWARD, batch: None, is_steady: false }
    }

    pub(super) fn add(&mut self, now: Instant, bytes: usize) {
        let batch = self.batch.get_or_insert(OpenBatch { first: now, last: now, writes: 0, bytes: 0 });
        batch.last = now;
        batch.writes += 1;
        batch.bytes += bytes;
    }

    /// Returns true if the writes that were added must wait. Otherwise they count as sent.
    pub(crate) fn should_wait(&mut self, now: Instant) -> bool {
        let is_due = now >= self.next_batch;
        let Some(batch) = &self.batch else {
            self.is_steady &= !is_due;
            return false;
        };
        let is_full = batch.writes >= WRITES_MAX || batch.bytes >= BYTES_MAX;
        if !is_due && !is_full && now >= self.retry {
            return true;
        }
        let has_waited = batch.first < now;
        // A full batch would have formed without the wait too.
        self.is_steady = has_waited && !is_full && batch.has_late_write(now);
        if self.is_steady {
            self.credit = (self.credit + REWARD).min(CREDIT_MAX);
        } else if has_waited {
            self.charge(now);
        }
        self.batch = None;
        self.next_batch = now + INTERVAL;
        false
    }

    /// Returns when to call [`WriteGatherer::should_wait`] again. In a steady stream the time is known before the next
    /// write comes, so that write need not wake a thread to set a timer.
    pub(super) fn deadline(&self) -> Option<Instant> {
        (self.batch.is_some() || self.is_steady).then_some(self.next_batch)
    }

    /// Returns whether the last wait has paid, so that the next write will wait too.
    pub(crate) fn is_steady(&self) -> bool {
        self.is_steady
    }

    fn charge(&mut self, now: Instant) {
        self.credit -= 1;
        if self.credit == 0 {
            self.credit = REWARD;
            self.retry = now + RETRY_AFTER;
        }
    }
}

/// A thread carries a batch with at most this many parts and bytes through the next stage itself. It hands a larger one
/// over, so that the stages work side by side.
pub(super) const SMALL_BATCH_PARTS: usize = 8;
pub(super) const SMALL_BATCH_BYTES: usize = 128 << 10;

/// Returns whether a batch whose parts have these sizes is small.
pub(super) fn is_small_batch(mut sizes: impl Iterator<Item = usize>) -> bool {
    sizes.by_ref().take(SMALL_BATCH_PARTS).sum::<usize>() <= SMALL_BATCH_BYTES && sizes.next().is_none()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{cmp::Reverse, collections::BinaryHeap};

    const SECONDS: u64 = 10;

    #[derive(Default, Debug)]
    struct Totals {
        writes: u64,
        batches: u64,
        waited_us: u64,
        longest_us: u64,
    }

    /// Runs writes that come at these microseconds. `reply` says when a writer comes back after its batch has left.
    fn simulate(arrivals: impl IntoIterator<Item = u64>, reply: impl Fn(u64) -> Option<u64>) -> Totals {
        let start = Instant::now();
        let (mut gatherer, mut totals, mut waiting) =
            (WriteGatherer::new(start), Totals::default(), Vec::new());
        let mut arrivals: BinaryHeap<_> = arrivals.into_iter().map(Reverse).collect();
        loop {
            let deadline = gatherer.deadline().map(|time| (time - start).as_micros() as u64);
            let next = deadline.into_iter().chain(arrivals.peek().map(|time| time.0)).min();
            let Some(now_us) = next.filter(|time| *time < SECONDS * 1_000_000) else { return totals };
            let now = start + Duration::from_micros(now_us);
            while arrivals.peek() == Some(&Reverse(now_us)) {
                waiting.extend(arrivals.pop().map(|time| time.0));
                gatherer.add(now, 1000);
            }
            if gatherer.should_wait(now) || waiting.is_empty() {
                continue;
            }
            totals.batches += 1;
            for (place, since_us) in waiting.drain(..).enumerate() {
                totals.writes += 1;
                totals.waited_us += now_us - since_us;
                totals.longest_us = totals.longest_us.max(now_us - since_us);
                arrivals.extend(reply(place as u64).map(|after_us| Reverse(now_us + after_us)));
            }
        }
    }

    fn at_fixed_times(per_second: u64) -> Totals {
        simulate((0..SECONDS * per_second).map(|n| n * 1_000_000 / per_second), |_| None)
    }

    #[test]
    fn a_steady_stream_makes_one_batch_in_each_interval() {
        for per_second in [1_200, 5_000, 12_000] {
            let totals = at_fixed_times(per_second);
            assert!(
                totals.batches <= 501 * SECONDS && totals.longest_us <= 2_000,
                "{per_second}: {totals:?}"
            );
        }
    }

    #[test]
    fn a_stream_at_random_times_is_gathered_too() {
        let batches = |seed: u64| {
            let time = |n| cairn_core::boot::draw(seed << 32, n) % (SECONDS * 1_000_000);
            simulate((0..SECONDS * 1_200).map(time), |_| None).batches
        };
        let by_seed: Vec<u64> = (0..8).map(batches).collect();
        assert!(by_seed.iter().sum::<u64>() <= 8 * 600 * SECONDS, "by seed, from 0: {by_seed:?}");
    }

    #[test]
    fn rare_writes_never_wait() {
        assert_eq!(at_fixed_times(450).waited_us, 0);
    }

    #[test]
    fn writers_that_wait_for_their_answers_lose_under_a_fiftieth_of_their_time() {
        for (writers, answer_us) in [(1, 100), (1, 1_200), (4, 300), (4, 1_200), (16, 400), (64, 800)] {
            let totals = simulate((0..writers).map(|n| 10 * n), |place| Some(answer_us + 10 * place));
            let share = totals.waited_us as f64 / (writers * SECONDS * 1_000_000) as f64;
            assert!(share < 0.02, "{writers} writers, answers after {answer_us} µs: {share} {totals:?}");
        }
    }
}
