// SPDX-License-Identifier: Apache-2.0
//! Moves a client to another endpoint when its streams keep coming back to a member that cannot serve them.
//!
//! etcd's Go client logs in before each stream, and takes its endpoints in turn. With two of them, each login ends at
//! the healthy one, so each stream comes here again. Neither an error nor a new connection changes that order, and the
//! client never lets gRPC repeat a refused keep-alive stream. But gRPC chooses again if a stream waits for a free slot
//! when its connection gets a GOAWAY. So the connection first allows no new stream, and then shuts down.
//!
//! Owns      the sign of that cycle, and the time of the shutdown.
//! Holds     a client that makes any other call between two such streams is left alone, since it breaks the cycle itself.
//! Never     ends an open stream.

use cairn_http2::StreamId;
use std::time::Duration;
use tokio::time::Instant;

/// The Go client opens its next stream after 500 ms and a login.
const HOLD: Duration = Duration::from_millis(1200);

/// As an extension of a response: this member cannot serve the stream, and the client has another endpoint.
#[derive(Clone)]
pub struct MisplacedStream;

#[derive(Default)]
pub(super) struct Eviction {
    last_misplaced: Option<StreamId>,
    shutdown_at: Option<Instant>,
}

impl Eviction {
    /// Returns whether the connection must allow no new stream from now on.
    pub fn on_misplaced(&mut self, id: StreamId, round_trip: Duration) -> bool {
        // A client's streams have consecutive odd numbers.
        let is_cycle = self.last_misplaced.replace(id).is_some_and(|last| last + 2 == id);
        if is_cycle {
            self.shutdown_at.get_or_insert(Instant::now() + HOLD + 2 * round_trip);
        }
        is_cycle
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.shutdown_at
    }

    /// Returns true once, when the connection must shut down.
    #[inline]
    pub fn take_due(&mut self, now: Instant) -> bool {
        self.shutdown_at.take_if(|at| *at <= now).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_two_misplaced_streams_in_a_row_end_the_connection() {
        let mut eviction = Eviction::default();
        assert_eq!([1, 5, 7].map(|id| eviction.on_misplaced(id, Duration::ZERO)), [false, false, true]);
        let now = Instant::now();
        assert_eq!([now, now + HOLD, now + HOLD].map(|time| eviction.take_due(time)), [false, true, false]);
    }
}
