// SPDX-License-Identifier: Apache-2.0
//! What the client has measured on the link to one endpoint. Every timeout of the client grows with it.
//!
//! Owns      the round-trip time, the time of the last progress, and the bytes of the in-flight requests.
//! Holds     1. on a near and idle link, a timeout is as long as its caller has said;
//!           2. pings and probes are too small to count as progress.

use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// A cluster may need this many round trips for a response: etcd advises an election timeout of ten, and an election
/// begins after at most two of those.
const RESPONSE_ROUND_TRIPS: u32 = 20;
/// A longer measurement indicates a busy member, not network latency.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);
/// A link makes progress each time it has delivered this much.
const PROGRESS_BYTES: usize = 16 << 10;
/// The client cannot see a request travel: buffers take it at once, and members pass it on before they respond. This
/// rate leaves time for four hops at 2 Mbit/s.
const REQUEST_BYTES_PER_S_MIN: f64 = 62_500.0;
/// No more than this waits in the buffers on the way.
const BUFFERED_BYTES_MAX: usize = 4 << 20;

/// Returns the time that requests of this size may need to reach a quorum.
pub(crate) fn sending_time(bytes: usize) -> Duration {
    Duration::from_secs_f64(bytes.min(BUFFERED_BYTES_MAX) as f64 / REQUEST_BYTES_PER_S_MIN)
}

/// The measurements of one endpoint. All its connections share them.
#[derive(Clone, Default)]
pub(crate) struct LinkStats(Arc<Mutex<LinkState>>);

#[derive(Default)]
struct LinkState {
    round_trip: Duration,
    last_progress: Option<Instant>,
    bytes_since_progress: usize,
    pending_request_bytes: usize,
}

impl LinkStats {
    /// Records the time that a new connection has needed so far. A whole one needs at least two round trips.
    pub(crate) fn record_setup(&self, elapsed: Duration) {
        self.0.lock().round_trip = (elapsed / 2).min(ROUND_TRIP_MAX);
    }

    /// Records bytes that have reached their receiver.
    pub(crate) fn record_delivery(&self, bytes: usize) {
        let mut state = self.0.lock();
        state.bytes_since_progress += bytes;
        if state.bytes_since_progress >= PROGRESS_BYTES {
            state.bytes_since_progress = 0;
            state.last_progress = Some(Instant::now());
        }
    }

    /// Counts a request as in flight, for as long as the result lives.
    pub(crate) fn begin_request(&self, bytes: usize) -> PendingRequest {
        self.0.lock().pending_request_bytes += bytes;
        PendingRequest { link: self.clone(), bytes, sent_at: Instant::now() }
    }

    pub(crate) fn round_trip(&self) -> Duration {
        self.0.lock().round_trip
    }

    /// Returns what network latency adds to the cluster's response time.
    pub(crate) fn distance_allowance(&self) -> Duration {
        RESPONSE_ROUND_TRIPS * self.round_trip()
    }

    /// Returns the time that the in-flight requests may need.
    pub(crate) fn sending_time(&self) -> Duration {
        sending_time(self.0.lock().pending_request_bytes)
    }

    /// Returns when a wait that began at `start` has seen no progress for `limit`, as far as is known now.
    pub(crate) fn idle_deadline(&self, start: Instant, limit: Duration) -> Instant {
        let last_progress = self.0.lock().last_progress.map_or(start, |at| at.max(start));
        last_progress + limit + self.distance_allowance() + self.sending_time()
    }
}

/// A request without a response.
pub(crate) struct PendingRequest {
    link: LinkStats,
    bytes: usize,
    sent_at: Instant,
}

impl PendingRequest {
    /// Records that the member has accepted the request.
    pub(crate) fn finish(mut self) {
        self.link.record_delivery(self.bytes);
        let mut state = self.link.0.lock();
        state.pending_request_bytes -= std::mem::take(&mut self.bytes);
        // No response is faster than the link.
        state.round_trip = state.round_trip.min(self.sent_at.elapsed());
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        self.link.0.lock().pending_request_bytes -= self.bytes;
    }
}
