// SPDX-License-Identifier: Apache-2.0
//! Backoff between retries.
//!
//! Owns      their length, and the time after which attempts end.
//! Holds     pauses grow and have jitter, so clients that failed together do not come back together.
//! Never     decides whether an attempt is safe.

use backon::{BackoffBuilder as _, ExponentialBackoff, ExponentialBuilder};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Jitter makes each pause up to twice as long.
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_millis(400);

/// The backoff for one series of consecutive failures.
#[derive(Debug)]
pub struct Backoff {
    pauses: ExponentialBackoff,
    timeout: Duration,
    first_failure: Option<Instant>,
}

impl Backoff {
    /// Allows attempts for `timeout` after the first failure.
    pub fn new(timeout: Duration) -> Backoff {
        let builder = ExponentialBuilder::new().with_min_delay(PAUSE_MIN).with_max_delay(PAUSE_MAX);
        Backoff { pauses: builder.with_jitter().without_max_times().build(), timeout, first_failure: None }
    }

    /// Pauses after a failure. Returns false at once if the time for attempts is over.
    pub async fn wait(&mut self) -> bool {
        let goes_on = self.first_failure.get_or_insert_with(Instant::now).elapsed() < self.timeout;
        if goes_on {
            sleep(self.next_pause()).await;
        }
        goes_on
    }

    pub(crate) fn next_pause(&mut self) -> Duration {
        self.pauses.next().unwrap_or(PAUSE_MAX)
    }
}
