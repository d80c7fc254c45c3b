// SPDX-License-Identifier: Apache-2.0
//! Decides when a busy stream pauses, so that its events gather into fewer responses.
//!
//! A client pays for each response, and its buffers hide for seconds that it is behind.
//!
//! Owns      the count of responses that a stream may still send without a pause.
//! Holds     1. a stream with fewer than [`RESPONSES_PER_MS`] never pauses, nor does a short burst;
//!           2. a pause lasts at most [`PAUSE_MAX_MS`];
//!           3. a stream whose pauses join nothing seldom has one.
//! Never     limits the number of events.

pub(super) const RESPONSES_PER_MS: i64 = 2;
const BURST_RESPONSES: i64 = 128;
const PAUSE_MAX_MS: i64 = 5;
/// After this many pauses in a row that saved few responses, the stream sends `FREE_RESPONSES` more without one.
const VAIN_PAUSES_MAX: u32 = 4;
const FREE_RESPONSES: i64 = 4096;

#[derive(Default)]
pub(super) struct StreamPace {
    /// The responses that the stream was ahead of its rate at `at_ms`.
    ahead: i64,
    at_ms: u64,
    /// The responses since then.
    sent: i64,
    vain_pauses: u32,
}

impl StreamPace {
    pub(crate) fn count_response(&mut self) {
        self.sent += 1;
    }

    /// Returns the end of the pause that a stream makes now that it has sent everything, if it makes one.
    pub(super) fn pause(&mut self, now_ms: u64) -> Option<u64> {
        let passed_ms = now_ms.saturating_sub(self.at_ms).cast_signed();
        self.at_ms = now_ms;
        // Time uses up a lead, but earns no credit. Only `joined` gives one.
        let left = (self.ahead - passed_ms * RESPONSES_PER_MS).max(self.ahead.min(0));
        self.ahead = (left + self.sent).min(BURST_RESPONSES + PAUSE_MAX_MS * RESPONSES_PER_MS);
        self.sent = 0;
        let pause_ms = (self.ahead - BURST_RESPONSES) / RESPONSES_PER_MS;
        (pause_ms > 0).then(|| now_ms + pause_ms.cast_unsigned())
    }

    /// Notes how many responses a pause gathered, and how many they became.
    pub(super) fn joined(&mut self, before: usize, after: usize) {
        if before == 0 {
            return;
        }
        self.vain_pauses = if 4 * after > 3 * before { self.vain_pauses + 1 } else { 0 };
        if self.vain_pauses == VAIN_PAUSES_MAX {
            self.vain_pauses = 0;
            self.ahead = -FREE_RESPONSES;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the pauses in 10,000 rounds. Each round sends `each` responses, and each pause joins `gathered` into
    /// them.
    fn pauses(each: usize, round_ms: u64, gathered: usize) -> Vec<u64> {
        let (mut pace, mut now_ms) = (StreamPace::default(), 0);
        let round = |_| {
            now_ms += round_ms;
            (0..each).for_each(|_| pace.count_response());
            let until_ms = pace.pause(now_ms)?;
            pace.joined(gathered, each);
            Some(until_ms - std::mem::replace(&mut now_ms, until_ms))
        };
        (0..10_000).filter_map(round).collect()
    }

    #[test]
    fn a_stream_within_its_rate_never_pauses() {
        assert_eq!((pauses(2, 1, 9), pauses(128, 64, 999)), (vec![], vec![]));
    }

    #[test]
    fn a_busy_stream_pauses_briefly_however_much_it_sends() {
        assert_eq!(pauses(1000, 0, 5000), [5; 10_000]);
    }

    #[test]
    fn a_client_that_waits_for_each_event_before_its_next_write_is_seldom_delayed() {
        assert_eq!(pauses(1, 0, 1), [1; 12]);
    }
}
