// SPDX-License-Identifier: Apache-2.0
//! How many bytes of writes may be between admission and apply.
//!
//! The base is the time that a write takes without a backlog. The window grows while writes take less than a target
//! that follows from the base, and shrinks while they take more. So a slow disk or a long link gets a large window, and
//! a slow apply a small one.
//!
//! Owns      the size of the window, and the base.
//! Holds     the base comes only from writes that met little backlog, of this member or of any other. If there were
//!           none for [`PERIOD_US`], the window takes its least size until there are.
//! Never     reads a clock.

/// The least window, and the largest.
const BYTES_MIN: u64 = 256 << 10;
const BYTES_MAX: u64 = 64 << 20;
/// The target is a multiple of the base, and a further time. A write that just misses a sync waits for two, and with
/// three the next batch is synced while one is applied.
const SHARED_TARGET: (u64, u64) = (3, 4_000);
/// The same for a client that is alone. It keeps every stage busy, and a newcomer waits this long once.
const ALONE_TARGET: (u64, u64) = (5, 50_000);
/// A write measures the base if no more than this was applied before it, since its admission.
const LITTLE_BACKLOG_BYTES: u64 = 4 * BYTES_MIN;
/// The base is the least time of the last two periods. A period also needs this many batches with such writes.
const PERIOD_US: u64 = 5_000_000;
const PERIOD_BATCHES: u32 = 2;
/// The window grows by this part in a round, and shrinks at most to a half.
const GROWTH_PART: u64 = 4;

/// The state at the admission of a write.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    admitted_us: u64,
    applied_bytes: u64,
}

pub(super) struct Window {
    bytes: u64,
    applied_bytes: u64,
    /// A round ends when a write is applied that was admitted after this time.
    round_us: u64,
    /// The window has held a write back in this round.
    was_full: bool,
    /// Of the present batch: the newest admission, and the least time of a write that met little backlog.
    newest_us: Option<u64>,
    batch_base_us: Option<u64>,
    period: Period,
    earlier_base_us: Option<u64>,
    is_probing: bool,
}

#[derive(Default)]
struct Period {
    start_us: u64,
    batches: u32,
    base_us: Option<u64>,
}

impl Default for Window {
    fn default() -> Window {
        Window {
            bytes: BYTES_MIN,
            applied_bytes: 0,
            round_us: 0,
            was_full: false,
            newest_us: None,
            batch_base_us: None,
            period: Period::default(),
            earlier_base_us: None,
            is_probing: false,
        }
    }
}

fn least(a: Option<u64>, b: Option<u64>) -> Option<u64> {
    a.into_iter().chain(b).min()
}

impl Window {
    pub fn bytes(&self) -> u64 {
        if self.is_probing { BYTES_MIN } else { self.bytes }
    }

    /// Returns true if another write may follow `admitted` bytes. The last one may reach beyond the window.
    pub fn admits(&mut self, admitted: u64) -> bool {
        let is_full = admitted >= self.bytes();
        self.was_full |= is_full;
        !is_full
    }

    pub fn begin(&self, now_us: u64) -> Sample {
        Sample { admitted_us: now_us, applied_bytes: self.applied_bytes }
    }

    /// Begins a batch.
    pub fn count_applied(&mut self, bytes: u64) {
        self.applied_bytes += bytes;
    }

    /// Notes a write of the batch.
    pub fn measure(&mut self, now_us: u64, sample: Sample, cost: u64) {
        self.newest_us = self.newest_us.max(Some(sample.admitted_us));
        if self.applied_bytes - sample.applied_bytes <= LITTLE_BACKLOG_BYTES + cost {
            self.batch_base_us = least(self.batch_base_us, Some(now_us.saturating_sub(sample.admitted_us)));
        }
    }

    /// Ends a batch.
    pub fn adjust(&mut self, now_us: u64, is_shared: bool) {
        let was_probing = self.is_probing;
        self.update_base(now_us);
        let Some(newest_us) = self.newest_us.take().filter(|newest_us| *newest_us >= self.round_us) else {
            return;
        };
        let (took_us, was_full) = (now_us.saturating_sub(newest_us), std::mem::take(&mut self.was_full));
        self.round_us = now_us;
        let Some(base_us) = least(self.period.base_us, self.earlier_base_us).filter(|_| !was_probing) else {
            return;
        };
        let (times, further_us) = if is_shared { SHARED_TARGET } else { ALONE_TARGET };
        let target_us = times * base_us + further_us;
        if took_us > target_us {
            self.bytes = (self.bytes * target_us / took_us).max(self.bytes / 2).max(BYTES_MIN);
        } else if was_full {
            self.bytes = (self.bytes + self.bytes / GROWTH_PART).min(BYTES_MAX);
        }
    }

    fn update_base(&mut self, now_us: u64) {
        if let Some(base_us) = self.batch_base_us.take() {
            self.period.base_us = least(self.period.base_us, Some(base_us));
            self.period.batches = self.period.batches.saturating_add(1);
        }
        if now_us >= self.period.start_us + PERIOD_US {
            self.is_probing = self.period.batches < PERIOD_BATCHES;
            if !self.is_probing {
                let ended =
                    std::mem::replace(&mut self.period, Period { start_us: now_us, ..Period::default() });
                self.earlier_base_us = ended.base_us;
            }
        }
    }
}
