// SPDX-License-Identifier: Apache-2.0
//! Decides how long background jobs rest, from the latencies that clients get.
//!
//! Owns      the usual latencies, and the share of its time that each thread of a job may work.
//! Holds     1. the share falls while more than one request in a hundred takes three times the usual p99, and rises
//!              otherwise;
//!           2. a thread always gets [`SHARE_MIN`], except during one [`PAUSE`] in each [`PAUSE_INTERVAL`]. So every
//!              job ends;
//!           3. only latencies from times without a working job count as usual.
//! Never     reads a clock or sleeps: the caller passes the time, and the counts of all latencies since its start.

use super::histogram::{LatencyHistogram, bucket_of};
use std::time::Duration;

/// What a latency was measured for.
#[derive(Clone, Copy)]
pub(crate) enum LatencySource {
    Read,
    Write,
    /// The clients of other members wait for these. They count only while this member has no writers of its own.
    LogSync,
}

pub(super) const SOURCES: usize = 3;
/// All latencies since the start, by source.
pub(super) type LatencyTotals = [LatencyHistogram; SOURCES];

/// The controller decides once in this time.
const PERIOD: Duration = Duration::from_millis(100);
/// A thread with this share never rests.
const SHARE_FULL: u32 = 256;
const SHARE_MIN: u32 = SHARE_FULL / 8;
const SHARE_STEP: u32 = SHARE_FULL / 16;
/// The longest rest after one slice. A thread that waited long for its disk has not earned a longer one.
const REST_MAX: Duration = Duration::from_millis(50);

/// A request is slow if it is more than this many buckets above the usual p99, and takes longer than `SLOW_MIN`.
/// Below that time a client's own share of a latency hides the member's.
const SLOW_BUCKETS: usize = 5;
const SLOW_MIN: Duration = Duration::from_micros(500);
/// Each request earns one credit, and a slow one costs this many.
const SLOW_COST: i64 = 100;
/// A period earns at least this much, so that a debt ends even if the clients leave.
const CREDIT_MIN: i64 = 10;
/// Credit and debt are bounded by what this many periods earn.
const CREDIT_PERIODS: i64 = 20;

/// Fewer latencies than this have no p99.
const USUAL_COUNT_MIN: u64 = 100;
/// The usual latencies are two generations. A new one begins when the last has both this age and this count.
const GENERATION_AGE: Duration = Duration::from_secs(5);
const GENERATION_COUNT: u64 = 2000;
/// All jobs pause for this long to learn the usual latencies, if those are unknown or seem to have changed.
const PAUSE: Duration = Duration::from_millis(500);
const PAUSE_INTERVAL: Duration = Duration::from_secs(5);
/// A source with fewer latencies in a period is not worth a pause.
const PAUSE_COUNT_MIN: u64 = 10;

/// What one period showed. Later variants weigh more.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PeriodOutcome {
    Silent,
    Fine,
    /// The period was fine, but earlier ones had too many slow requests.
    InDebt,
    /// The usual latencies are not known.
    Unknown,
    Slow,
}

/// The pace of all background jobs of a member.
#[derive(Default)]
pub(super) struct PaceController {
    sources: [SourceHistory; SOURCES],
    jobs: u32,
    share: u32,
    /// The end of the present period, or of the pause.
    due: Duration,
    is_paused: bool,
    next_pause: Duration,
}

impl PaceController {
    /// Notes that a thread of a job begins.
    pub(super) fn begin(&mut self, now: Duration, totals: &LatencyTotals) {
        if self.jobs == 0 {
            self.learn(now, totals);
            self.sources.iter_mut().for_each(|source| source.credit = 0);
            self.share = SHARE_FULL;
            self.due = now + PERIOD;
            self.is_paused = false;
        }
        self.jobs += 1;
    }

    /// Notes that such a thread ends.
    pub(super) fn end(&mut self, totals: &LatencyTotals) {
        self.jobs -= 1;
        if self.jobs == 0 {
            self.sources.iter_mut().zip(totals).for_each(|(source, total)| source.seen = *total);
        }
    }

    /// Returns whether [`PaceController::observe`] should be called.
    pub(super) fn is_due(&self, now: Duration) -> bool {
        now >= self.due
    }

    /// Ends a period.
    pub(super) fn observe(&mut self, now: Duration, totals: &LatencyTotals) {
        self.due = now + PERIOD;
        let was_paused = self.is_paused;
        self.is_paused = false;
        // No job has worked in this period, so its latencies count as usual.
        if was_paused || self.jobs == 0 {
            return self.learn(now, totals);
        }
        let [reads, writes, syncs] = std::array::from_fn(|at| self.sources[at].end_period(&totals[at]));
        match reads.max(if writes == PeriodOutcome::Silent { syncs } else { writes }) {
            PeriodOutcome::Silent | PeriodOutcome::Fine => {
                self.share = (self.share + SHARE_STEP).min(SHARE_FULL)
            }
            PeriodOutcome::InDebt => {}
            PeriodOutcome::Slow if self.share > SHARE_MIN => self.share = (self.share * 2 / 3).max(SHARE_MIN),
            // Clients that suffer even beside the least share may suffer from their own load.
            PeriodOutcome::Slow | PeriodOutcome::Unknown => self.pause(now),
        }
    }

    /// Returns how long a thread rests that has `worked` since its last rest, and has `waited` for other threads.
    pub(super) fn rest(&self, now: Duration, worked: Duration, waited: Duration) -> Duration {
        if self.is_paused {
            return self.due.saturating_sub(now);
        }
        (worked * (SHARE_FULL - self.share) / self.share).saturating_sub(waited).min(REST_MAX)
    }

    fn learn(&mut self, now: Duration, totals: &LatencyTotals) {
        self.sources.iter_mut().zip(totals).for_each(|(source, total)| source.learn(now, total));
    }

    fn pause(&mut self, now: Duration) {
        if now >= self.next_pause {
            self.is_paused = true;
            self.due = now + PAUSE;
            self.next_pause = now + PAUSE_INTERVAL;
        }
    }
}

/// What is known about one source of latencies.
#[derive(Default)]
struct SourceHistory {
    /// The totals at the end of the last period.
    seen: LatencyHistogram,
    /// The two generations of usual latencies, and when the newer one began.
    older: LatencyHistogram,
    newer: LatencyHistogram,
    newer_since: Duration,
    /// Negative while more than one recent request in a hundred was slow.
    credit: i64,
}

impl SourceHistory {
    fn take_period(&mut self, total: &LatencyHistogram) -> LatencyHistogram {
        let period = total.minus(&self.seen);
        self.seen = *total;
        period
    }

    fn learn(&mut self, now: Duration, total: &LatencyHistogram) {
        self.newer = self.take_period(total).plus(&self.newer);
        if now >= self.newer_since + GENERATION_AGE && self.newer.count() >= GENERATION_COUNT {
            self.older = std::mem::take(&mut self.newer);
            self.newer_since = now;
        }
    }

    fn end_period(&mut self, total: &LatencyHistogram) -> PeriodOutcome {
        let period = self.take_period(total);
        let usual = self.older.plus(&self.newer);
        if usual.count() < USUAL_COUNT_MIN {
            return if period.count() < PAUSE_COUNT_MIN {
                PeriodOutcome::Silent
            } else {
                PeriodOutcome::Unknown
            };
        }
        let limit = (usual.p99_bucket() + SLOW_BUCKETS).max(bucket_of(SLOW_MIN));
        let count = period.count() as i64;
        let cost = period.count_above(limit) as i64 * SLOW_COST;
        let earned = count.max(CREDIT_MIN);
        self.credit = (self.credit + earned - cost).clamp(-earned * CREDIT_PERIODS, earned * CREDIT_PERIODS);
        match (self.credit < 0, cost > count) {
            (true, true) => PeriodOutcome::Slow,
            (true, false) => PeriodOutcome::InDebt,
            (false, _) if count == 0 => PeriodOutcome::Silent,
            (false, _) => PeriodOutcome::Fine,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{LatencySource::*, *};

    const MS: Duration = Duration::from_millis(1);
    /// Requests in each period.
    const REQUESTS: u64 = 1000;

    /// A controller, and the clients around it.
    #[derive(Default)]
    struct World {
        controller: PaceController,
        totals: LatencyTotals,
        now: Duration,
    }

    /// What a job and the clients got.
    #[derive(Debug)]
    struct Outcome {
        share: f64,
        p99_bucket: usize,
    }

    impl World {
        /// Returns a world whose job begins after clients have had latencies of 2 ms at this source.
        fn beside(source: LatencySource) -> World {
            let mut world = World::default();
            world.run(20, source, |_| (2 * MS, 0));
            world.controller.begin(world.now, &world.totals);
            world
        }

        /// Lets time pass. From the job's share, `clients` returns the latency of most requests and the number of
        /// those that take 20 times as long.
        fn run(
            &mut self,
            seconds: u32,
            source: LatencySource,
            clients: impl Fn(f64) -> (Duration, u64),
        ) -> Outcome {
            let (before, periods, mut shares) = (self.totals[source as usize], seconds * 10, 0.0);
            for _ in 0..periods {
                let share = match self.controller.jobs == 0 || self.controller.is_paused {
                    true => 0.0,
                    false => MS.div_duration_f64(MS + self.controller.rest(self.now, MS, Duration::ZERO)),
                };
                let (latency, slow) = clients(share);
                self.totals[source as usize].0[bucket_of(latency)] += REQUESTS - slow;
                self.totals[source as usize].0[bucket_of(20 * latency)] += slow;
                (self.now, shares) = (self.now + PERIOD, shares + share);
                if self.controller.is_due(self.now) {
                    self.controller.observe(self.now, &self.totals);
                }
            }
            let p99_bucket = self.totals[source as usize].minus(&before).p99_bucket();
            Outcome { share: shares / f64::from(periods), p99_bucket }
        }
    }

    /// Clients of which a twentieth suffer once the job works more than half of the time.
    fn suffer_above_half(share: f64) -> (Duration, u64) {
        (2 * MS, if share > 0.5 { REQUESTS / 20 } else { 0 })
    }

    #[test]
    fn a_job_never_rests_beside_clients_whose_latency_only_doubles() {
        assert_eq!(World::beside(Write).run(60, Write, |_| (4 * MS, REQUESTS / 200)).share, 1.0);
    }

    #[test]
    fn a_job_takes_what_the_p99_allows_whether_the_clients_read_write_or_use_another_member() {
        for source in [Read, Write, LogSync] {
            let outcome = World::beside(source).run(60, source, suffer_above_half);
            assert_eq!(outcome.p99_bucket, bucket_of(2 * MS));
            assert!(outcome.share > 0.4, "{outcome:?}");
        }
    }

    #[test]
    fn slow_syncs_do_not_count_while_the_members_own_writers_are_content() {
        let mut world = World::beside(Write);
        world.controller.sources[LogSync as usize].older.0[bucket_of(MS)] = REQUESTS;
        world.totals[LogSync as usize].0[bucket_of(9 * MS)] += REQUESTS;
        assert_eq!(world.run(1, Write, |_| (2 * MS, 0)).share, 1.0);
    }

    #[test]
    fn a_job_gets_a_tenth_of_the_time_however_much_clients_suffer_and_all_of_it_afterwards() {
        let mut world = World::beside(Write);
        world.run(2, Write, |share| (if share > 0.0 { 100 * MS } else { 2 * MS }, 0));
        let outcome = world.run(600, Write, |share| (if share > 0.0 { 100 * MS } else { 2 * MS }, 0));
        assert!((0.1..0.125).contains(&outcome.share), "{outcome:?}");
        world.run(5, Write, |_| (2 * MS, 0));
        assert_eq!(world.run(5, Write, |_| (2 * MS, 0)).share, 1.0);
    }

    #[test]
    fn a_job_does_not_pay_for_a_load_that_has_grown() {
        let mut world = World::beside(Write);
        world.run(10, Write, |_| (30 * MS, 0));
        assert_eq!(world.run(10, Write, |_| (30 * MS, 0)).share, 1.0);
    }

    #[test]
    fn clients_that_arrive_during_a_job_are_protected_too() {
        let mut world = World::default();
        world.controller.begin(world.now, &world.totals);
        assert_eq!(world.run(60, Write, suffer_above_half).p99_bucket, bucket_of(2 * MS));
    }

    #[test]
    fn neither_an_old_overload_nor_an_earlier_job_counts_as_usual() {
        let mut world = World::default();
        world.run(20, Write, |_| (100 * MS, 0));
        world.run(11, Write, |_| (2 * MS, 0));
        for _ in 0..3 {
            world.controller.begin(world.now, &world.totals);
            assert_eq!(world.run(60, Write, suffer_above_half).p99_bucket, bucket_of(2 * MS));
            world.totals[Write as usize].0[bucket_of(100 * MS)] += REQUESTS;
            world.controller.end(&world.totals);
        }
    }

    #[test]
    fn waiting_counts_as_rest_and_no_rest_is_long() {
        let controller = PaceController { share: SHARE_FULL / 4, ..PaceController::default() };
        let rest = |worked, waited| controller.rest(Duration::ZERO, worked * MS, waited * MS);
        assert_eq!(
            [rest(1, 0), rest(1, 2), rest(1, 5), rest(9000, 0)],
            [3 * MS, MS, Duration::ZERO, REST_MAX]
        );
    }
}
