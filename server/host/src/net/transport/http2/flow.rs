// SPDX-License-Identifier: Apache-2.0
//! Flow control: limits what a client may send on its connection to its share of the memory budget.
//!
//! Owns      the reservations for the connection's window and for its open streams, and when to throttle.
//! Holds     1. the window grows only with a reservation, and only for a client that uses it up quickly;
//!           2. a window that requests have clogged for [`CLOGGED_FOR`] leads to a throttle, which frees it;
//!           3. a client whose streams were refused is told how many it may have. gRPC then queues its calls.
//! Never     reserves the memory of a message: its reader does.

use crate::memory::{Account, MemoryPool, Reservation};
use cairn_http2::{
    Connection,
    limits::{CONNECTION_WINDOW_BYTES, FIRST_WINDOW_BYTES},
};
use std::time::Duration;
use tokio::time::Instant;

/// The memory of an open stream: its headers, its future or its body, and a small request or response.
pub const STREAM_BYTES: usize = 7 << 10;
/// Every connection may have this many streams without a reservation.
const STREAMS_FREE: usize = 16;
/// The reservation for streams grows in steps of this size.
const STEP_BYTES: usize = 8 * STREAM_BYTES;
/// A window doubles if the client uses half of it within the first time, and halves if that takes the second.
const GROW_WITHIN: Duration = Duration::from_millis(500);
const SHRINK_AFTER: Duration = Duration::from_secs(10);
const CLOGGED_FOR: Duration = Duration::from_millis(5);
/// A throttle or a lower limit of streams lasts at least this long.
const RESTRICTED_FOR: Duration = Duration::from_secs(1);

pub(super) struct FlowController {
    window: Reservation,
    /// When the window last changed or was half used, and how much had been received then.
    measured: (Instant, u64),
    clogged_since: Option<Instant>,
    throttled_until: Instant,
    streams: Reservation,
    /// Set while the client has a lower limit of streams.
    limited_until: Option<Instant>,
}

impl FlowController {
    pub(super) fn new(account: &Account, now: Instant) -> FlowController {
        FlowController {
            window: account.charge(MemoryPool::Windows, 0),
            measured: (now, 0),
            clogged_since: None,
            throttled_until: now,
            streams: account.charge(MemoryPool::Streams, 0),
            limited_until: None,
        }
    }

    /// Returns true if all open streams have memory. Otherwise the owner refuses a new one, and asks again.
    pub(crate) fn covers_streams(&mut self, machine: &Connection) -> bool {
        let needed = stream_bytes(machine);
        while self.streams.bytes() < needed {
            if !self.streams.try_resize(self.streams.bytes() + STEP_BYTES) {
                return false;
            }
        }
        true
    }

    /// Notes that the owner has refused a stream.
    pub(crate) fn refused_stream(&mut self, machine: &mut Connection, now: Instant) {
        self.streams.account().count_rejection(MemoryPool::Streams);
        let was_limited = self.limited_until.is_some();
        self.limited_until = Some(now + RESTRICTED_FOR);
        if !was_limited {
            let streams = self.streams.bytes() / STREAM_BYTES + STREAMS_FREE;
            machine.announce_streams_max(u32::try_from(streams).unwrap_or(u32::MAX));
        }
    }

    /// Ends a turn.
    pub(super) fn adjust(&mut self, machine: &mut Connection, now: Instant) {
        self.size_window(machine, now);
        self.throttle(machine, now);
        self.release_streams(machine, now);
    }

    /// Returns when [`FlowController::adjust`] has something to do, even if the client is silent.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.clogged_since.map(|since| since + CLOGGED_FOR).into_iter().chain(self.limited_until).min()
    }

    fn size_window(&mut self, machine: &mut Connection, now: Instant) {
        let size = machine.window_bytes();
        let (since, received) = self.measured;
        if machine.received_bytes() - received < size as u64 / 2 {
            return;
        }
        self.measured = (now, machine.received_bytes());
        let larger = (2 * size).min(CONNECTION_WINDOW_BYTES);
        if now - since >= SHRINK_AFTER || self.window.account().is_over_share(MemoryPool::Windows) {
            // In a throttle, requests that wait may still fill the present size.
            if !machine.is_throttled() {
                machine.resize_window((size / 2).max(FIRST_WINDOW_BYTES));
            }
        } else if now - since < GROW_WITHIN {
            let is_reserved = self.window.try_resize(larger - FIRST_WINDOW_BYTES);
            if is_reserved {
                machine.resize_window(larger);
            }
        }
        self.window.resize(machine.promised_bytes() - FIRST_WINDOW_BYTES);
    }

    fn throttle(&mut self, machine: &mut Connection, now: Instant) {
        let held = machine.held_bytes();
        let size = machine.window_bytes();
        if machine.is_throttled() {
            if held > size / 4 {
                self.throttled_until = now + RESTRICTED_FOR;
            }
            machine.set_throttled(now < self.throttled_until);
        } else if held <= size / 2 {
            self.clogged_since = None;
        } else {
            let clogged_since = *self.clogged_since.get_or_insert(now);
            if now >= clogged_since + CLOGGED_FOR {
                self.clogged_since = None;
                self.throttled_until = now + RESTRICTED_FOR;
                machine.set_throttled(true);
            }
        }
    }

    /// Gives back the memory of closed streams. A connection with a lower limit keeps what that limit promises.
    fn release_streams(&mut self, machine: &mut Connection, now: Instant) {
        let needed = stream_bytes(machine);
        let reserved = self.streams.bytes();
        if let Some(until) = &mut self.limited_until {
            if now < *until {
                return;
            }
            *until = now + RESTRICTED_FOR;
            if needed > reserved / 2 {
                let has_grown = self.streams.try_resize(2 * reserved.max(STREAM_BYTES));
                if !has_grown {
                    return;
                }
            }
            self.limited_until = None;
            machine.announce_streams_max(u32::MAX);
        }
        if needed <= reserved / 2 {
            self.streams.resize(needed);
        }
    }
}

fn stream_bytes(machine: &Connection) -> usize {
    // A call copies its token, so large headers count twice.
    let bytes = machine.open_streams() * STREAM_BYTES + 2 * machine.large_head_bytes();
    bytes.saturating_sub(STREAMS_FREE * STREAM_BYTES)
}
