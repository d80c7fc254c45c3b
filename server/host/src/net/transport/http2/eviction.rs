// SPDX-License-Identifier: Apache-2.0
//! Moves a client to another endpoint when its streams keep coming back to a member that cannot serve them.
//!
//! etcd's Go client logs in before each stream, and uses its endpoints round-robin. With two of them, each login ends
//! at the healthy one, so each stream comes here again. Neither an error nor a new connection changes that order, and
//! the client never lets gRPC retry a refused keep-alive stream. But gRPC chooses again if a stream waits for a free
//! slot when its connection gets a GOAWAY. So the connection first allows no new stream, and then shuts down.
//!
//! Owns      the detection of that cycle, and the time of the shutdown.
//! Holds     a client whose next stream goes elsewhere by itself is left alone.
//! Never     ends an open stream.

use std::time::Duration;
use tokio::time::Instant;

/// The Go client opens its next stream after 500 ms and a login.
const HOLD: Duration = Duration::from_millis(1200);
/// A second misplaced stream within this time shows the cycle.
const CYCLE_MAX: Duration = Duration::from_secs(5);

/// As an extension of a response: this member cannot serve the stream, and the client has another endpoint.
#[derive(Clone)]
pub struct MisplacedStream;

#[derive(Default)]
pub(super) struct Eviction {
    last_misplaced: Option<Instant>,
    shutdown_at: Option<Instant>,
}

impl Eviction {
    /// Returns whether the connection must allow no new stream from now on.
    pub(crate) fn on_misplaced(&mut self, now: Instant, round_trip: Duration) -> bool {
        let is_cycle = self.last_misplaced.replace(now).is_some_and(|last| now - last < CYCLE_MAX);
        if is_cycle {
            self.shutdown_at.get_or_insert(now + HOLD + 2 * round_trip);
        }
        is_cycle
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.shutdown_at
    }

    /// Returns true once, when the connection must shut down.
    #[inline]
    pub(super) fn take_due(&mut self, now: Instant) -> bool {
        self.shutdown_at.take_if(|at| *at <= now).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_second_misplaced_stream_soon_after_the_first_ends_the_connection() {
        let mut eviction = Eviction::default();
        let start = Instant::now();
        let times = [0, 10, 11].map(|seconds| start + Duration::from_secs(seconds));
        assert_eq!(times.map(|now| eviction.on_misplaced(now, Duration::ZERO)), [false, false, true]);
        let due = times[2] + HOLD;
        assert_eq!([times[2], due, due].map(|now| eviction.take_due(now)), [false, true, false]);
    }
}
