// SPDX-License-Identifier: Apache-2.0
//! True time, and a leader's clock that is set forth and back.
//!
//! Owns      the record of each step, and so the true moments at which the clock has shown a time.
//! Never     reads the clock of the machine.

use tokio::time::Instant;

/// 2027-01-15.
const START_MS: i64 = 1_800_000_000_000;

#[derive(Clone, Copy)]
pub(crate) struct TrueTime(Instant);

impl TrueTime {
    pub(crate) fn begin() -> TrueTime {
        TrueTime(Instant::now())
    }

    pub(crate) fn now_ms(self) -> i64 {
        START_MS + self.0.elapsed().as_millis() as i64
    }

    pub(crate) fn elapsed_days(self) -> u64 {
        self.0.elapsed().as_secs() / 86_400
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Step {
    pub true_ms: i64,
    pub by_ms: i64,
}

/// A true moment at which a clock has risen over a time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Passage {
    pub true_ms: i64,
    /// The clock was set over the time, and has not shown it.
    pub is_leap: bool,
}

#[derive(Clone, Default)]
pub(crate) struct LeaderClock {
    pub steps: Vec<Step>,
}

impl LeaderClock {
    /// Returns what the clock said at a true time.
    pub(crate) fn at(&self, true_ms: i64) -> i64 {
        true_ms + self.steps.iter().filter(|step| step.true_ms <= true_ms).map(|step| step.by_ms).sum::<i64>()
    }

    /// Returns each passage over `time_ms` up to the true time `now_ms`.
    pub(crate) fn passages(&self, time_ms: i64, now_ms: i64) -> Vec<Passage> {
        let mut passages = Vec::new();
        let mut since_ms = 0;
        let mut offset_ms = 0;
        for step in self.steps.iter().chain([&Step { true_ms: now_ms, by_ms: 0 }]) {
            let true_ms = time_ms - offset_ms;
            if (since_ms..=step.true_ms).contains(&true_ms) {
                passages.push(Passage { true_ms, is_leap: false });
            } else if (step.true_ms..step.true_ms + step.by_ms).contains(&true_ms) {
                passages.push(Passage { true_ms: step.true_ms, is_leap: true });
            }
            // A clock that lands within a second shows that second from then on.
            if (true_ms..true_ms + 1000).contains(&(step.true_ms + step.by_ms)) {
                passages.push(Passage { true_ms: step.true_ms, is_leap: true });
            }
            since_ms = step.true_ms;
            offset_ms += step.by_ms;
        }
        passages
    }
}
