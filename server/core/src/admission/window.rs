// SPDX-License-Identifier: Apache-2.0
//! How many bytes of writes may be between admission and apply.
//!
//! The base is the latency of a write without a backlog. The window grows while writes take less than a target that
//! follows from the base, and shrinks while they take more. So a slow disk or a long link gets a large window, and a
//! slow apply a small one.
//!
//! Owns      the size of the window, and the base.
//! Holds     the base comes from writes that met little backlog, of this member or of any other. Otherwise each
//!           backlog would justify a larger one. If a period has no such writes, a short probe drains the backlog.
//! Never     reads a clock.

/// The least window, and the largest.
const BYTES_MIN: u64 = 256 << 10;
const BYTES_MAX: u64 = 64 << 20;
/// The target is a multiple of the base, and a further time. A write that just misses a sync waits for two, so with
/// four the disk spends half of its time on data.
const SHARED_TARGET: (u64, u64) = (4, 3_000);
/// The same for a client that is alone. It keeps every stage busy, and a newcomer waits this long once.
const ALONE_TARGET: (u64, u64) = (8, 50_000);
/// A write measures the base if no more than this was applied before it, since its admission.
const LITTLE_BACKLOG_BYTES: u64 = BYTES_MIN / 2;
/// The base is the least such time of the last two periods. A period needs this many batches with such writes.
const PERIOD_US: u64 = 5_000_000;
const PERIOD_BATCHES: u32 = 2;
/// A probe has this window, and gives up after this many rounds.
const PROBE_BYTES: u64 = 16 << 10;
const PROBE_ROUNDS_MAX: u32 = 4;
/// The window grows by this part in a round, and shrinks at most to a half.
const GROWTH_PART: u64 = 4;

/// The state at the admission of a write.
#[derive(Clone, Copy, Debug)]
pub(super) struct AdmissionSample {
    admitted_us: u64,
    applied_bytes: u64,
}

pub(super) struct BacklogWindow {
    bytes: u64,
    applied_bytes: u64,
    /// A round ends when a write is applied that was admitted after this time.
    round_us: u64,
    /// The window has held a write back in this round.
    was_full: bool,
    /// Of the present batch: the newest admission, and the least time of a write that met little backlog.
    newest_us: Option<u64>,
    batch_base_us: Option<u64>,
    period: SamplePeriod,
    earlier_base_us: Option<u64>,
    /// Set during a probe: the rounds that it has left.
    probe_rounds: Option<u32>,
}

#[derive(Default)]
struct SamplePeriod {
    start_us: u64,
    batches: u32,
    base_us: Option<u64>,
}

impl Default for BacklogWindow {
    fn default() -> BacklogWindow {
        BacklogWindow {
            bytes: BYTES_MIN,
            applied_bytes: 0,
            round_us: 0,
            was_full: false,
            newest_us: None,
            batch_base_us: None,
            period: SamplePeriod::default(),
            earlier_base_us: None,
            probe_rounds: Some(PROBE_ROUNDS_MAX),
        }
    }
}

fn least(a: Option<u64>, b: Option<u64>) -> Option<u64> {
    a.into_iter().chain(b).min()
}

impl BacklogWindow {
    pub(super) fn bytes(&self) -> u64 {
        if self.probe_rounds.is_some() { PROBE_BYTES } else { self.bytes }
    }

    /// Returns true if another write may follow `admitted` bytes. The last one may reach beyond the window.
    pub(super) fn admits(&mut self, admitted: u64) -> bool {
        let is_full = admitted >= self.bytes();
        self.was_full |= is_full;
        !is_full
    }

    pub(super) fn begin(&self, now_us: u64) -> AdmissionSample {
        AdmissionSample { admitted_us: now_us, applied_bytes: self.applied_bytes }
    }

    /// Begins a batch.
    pub(crate) fn count_applied(&mut self, bytes: u64) {
        self.applied_bytes += bytes;
    }

    /// Notes a write of the batch.
    pub(super) fn measure(&mut self, now_us: u64, sample: AdmissionSample, cost: u64) {
        self.newest_us = self.newest_us.max(Some(sample.admitted_us));
        if self.applied_bytes - sample.applied_bytes <= LITTLE_BACKLOG_BYTES + cost {
            self.batch_base_us = least(self.batch_base_us, Some(now_us.saturating_sub(sample.admitted_us)));
        }
    }

    /// Ends a batch.
    pub(super) fn adjust(&mut self, now_us: u64, is_shared: bool) {
        if let Some(base_us) = self.batch_base_us.take() {
            self.period.base_us = least(self.period.base_us, Some(base_us));
            self.period.batches = self.period.batches.saturating_add(1);
        }
        if let Some(newest_us) = self.newest_us.take().filter(|newest_us| *newest_us >= self.round_us) {
            self.round_us = now_us;
            self.end_round(now_us.saturating_sub(newest_us), is_shared);
        }
        if self.probe_rounds.is_none() && now_us < self.period.start_us + PERIOD_US {
            return;
        }
        if self.period.batches < PERIOD_BATCHES && self.probe_rounds != Some(0) {
            self.probe_rounds.get_or_insert(PROBE_ROUNDS_MAX);
            return;
        }
        self.earlier_base_us = self.period.base_us.or(self.earlier_base_us);
        self.period = SamplePeriod { start_us: now_us, ..SamplePeriod::default() };
        self.probe_rounds = None;
    }

    /// `took_us` is the time of the round's last write.
    fn end_round(&mut self, took_us: u64, is_shared: bool) {
        let was_full = std::mem::take(&mut self.was_full);
        // Without a better measurement, the first one stands for the base.
        let base_us = least(self.period.base_us, self.earlier_base_us);
        let base_us = base_us.unwrap_or_else(|| *self.earlier_base_us.insert(took_us));
        let (times, further_us) = if is_shared { SHARED_TARGET } else { ALONE_TARGET };
        let target_us = times * base_us + further_us;
        if let Some(rounds) = &mut self.probe_rounds {
            *rounds = rounds.saturating_sub(1);
        } else if took_us > target_us {
            self.bytes = (self.bytes * target_us / took_us).max(self.bytes / 2).max(BYTES_MIN);
        } else if was_full {
            self.bytes = (self.bytes + self.bytes / GROWTH_PART).min(BYTES_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keeps the window full for a minute. A write takes 1 ms, and 10 ms more for each megabyte on the way, of which
    /// other members have `foreign_bytes` after the first second. Returns the largest window of the last half.
    fn largest_window(foreign_bytes: u64) -> u64 {
        let (mut window, mut now_us, mut largest) = (BacklogWindow::default(), 0, 0);
        while now_us < 60_000_000 {
            let (own, sample) = (window.bytes(), window.begin(now_us));
            assert!(!window.admits(own));
            let bytes = own + if now_us > 1_000_000 { foreign_bytes } else { 0 };
            now_us += 1_000 + bytes / 100;
            window.count_applied(bytes);
            window.measure(now_us, sample, 1_000);
            window.adjust(now_us, true);
            largest = if now_us > 30_000_000 { largest.max(own) } else { 0 };
        }
        largest
    }

    #[test]
    fn a_backlog_never_justifies_a_larger_one() {
        assert!((600_000..900_000).contains(&largest_window(0)), "{}", largest_window(0));
        assert_eq!(largest_window(2_000_000), BYTES_MIN);
    }
}
