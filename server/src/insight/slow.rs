// SPDX-License-Identifier: Apache-2.0
//! The newest slow requests, and how many are reported.
//!
//! Never     decides what is slow: `--warning-unary-request-duration` does.

use super::unix_ms;
use crate::telemetry::origin::CallOrigin;
use cairn_common::bucket::TokenBucket;
use cairn_insight::{SlowRequest, StageTime};
use cairn_member::{printable, stages::StageTimes};
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

const REQUESTS_MAX: usize = 16;
/// Under overload every request is slow. Describing each of them would take CPU time from those that wait.
const REPORTS_PER_SECOND: u64 = 200;
const REPORTS_BURST: u64 = 1000;

pub(crate) struct SlowRequests {
    newest: Mutex<VecDeque<SlowRequest>>,
    reports: Mutex<TokenBucket<Instant>>,
}

impl Default for SlowRequests {
    fn default() -> SlowRequests {
        let reports = TokenBucket::full(REPORTS_PER_SECOND, REPORTS_BURST, Instant::now());
        SlowRequests { newest: Mutex::default(), reports: Mutex::new(reports) }
    }
}

impl SlowRequests {
    /// Counts a slow request. Returns whether it may be logged and recorded.
    pub(crate) fn admits_report(&self, now: Instant) -> bool {
        self.reports.lock().try_take(now, 1).is_ok()
    }

    pub(crate) fn record(&self, origin: &CallOrigin, key: &[u8], spent: StageTimes) {
        let ms = |time: Duration| time.as_secs_f64() * 1000.0;
        let stages =
            spent.iter().map(|(stage, time)| StageTime { name: stage.name().into(), took_ms: ms(time) });
        let request = SlowRequest {
            time_ms: unix_ms(),
            user: printable(origin.user_name()),
            address: printable(&*origin.address),
            method: origin.method_name().into(),
            key: printable(key),
            took_ms: ms(spent.total()),
            stages: stages.collect(),
        };
        let mut requests = self.newest.lock();
        requests.push_back(request);
        if requests.len() > REQUESTS_MAX {
            requests.pop_front();
        }
    }

    pub(super) fn list(&self) -> Vec<SlowRequest> {
        self.newest.lock().iter().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_slow_requests_is_reported_at_a_bounded_rate() {
        let slow = SlowRequests::default();
        let reported = |now| (0..5000).filter(|_| slow.admits_report(now)).count();
        let begin = Instant::now();
        assert_eq!(reported(begin), 1000);
        assert_eq!(reported(begin + Duration::from_secs(1)), 200);
    }
}
