// SPDX-License-Identifier: Apache-2.0
//! How much the client may send.
//!
//! A client chooses the stream on which it uses the connection's window. So requests that wait for memory could fill
//! that window, and starve those that have theirs. A throttled connection prevents that: the window of each stream
//! shrinks to [`THROTTLED_WINDOW_BYTES`], and only [`Connection::allow`] opens it further.
//!
//! Owns      the size of the connection's window, the throttle, and the settings that the server sends later.
//! Holds     the data that the owner has neither released nor allowed never exceed [`Connection::promised_bytes`],
//!           plus the small window of each stream.
//! Never     decides on a size: the owner knows how much memory there is.

use super::{Connection, StreamState};
use crate::{
    frame::{self, StreamId},
    limits::{MEMBER_STREAM_WINDOW_BYTES, STREAM_WINDOW_BYTES, THROTTLED_WINDOW_BYTES},
    window::ReceiveWindow,
};

/// What the first window of each stream loses in a throttle.
const THROTTLE_STEP: i64 = (STREAM_WINDOW_BYTES - THROTTLED_WINDOW_BYTES) as i64;

pub(super) struct ReceiveFlow {
    pub window: ReceiveWindow,
    size: usize,
    /// The size to which updates fill the window of a stream.
    stream_size: usize,
    /// Bytes of all requests that the owner has not released.
    pub held: usize,
    pub received: u64,
    throttle: ThrottleState,
    /// SETTINGS frames of the server that the client has not confirmed.
    unconfirmed: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ThrottleState {
    Off,
    /// It begins after this many confirmations.
    Announced(u32),
    On,
}

impl ReceiveFlow {
    pub(super) fn new(size: usize) -> ReceiveFlow {
        ReceiveFlow {
            window: ReceiveWindow::new(size),
            size,
            stream_size: STREAM_WINDOW_BYTES,
            held: 0,
            received: 0,
            throttle: ThrottleState::Off,
            unconfirmed: 1,
        }
    }

    pub(crate) fn widen_streams(&mut self) {
        self.stream_size = MEMBER_STREAM_WINDOW_BYTES;
    }

    /// Returns the window with which the client begins a stream. It knows only the settings, and not `stream_size`.
    pub(crate) fn first_stream_window(&self) -> usize {
        self.stream_window(0).min(STREAM_WINDOW_BYTES)
    }

    /// Returns the size of a stream's window, if the owner has memory for `allowed` bytes of it.
    pub(super) fn stream_window(&self, allowed: usize) -> usize {
        match self.throttle {
            ThrottleState::On => allowed.clamp(THROTTLED_WINDOW_BYTES, STREAM_WINDOW_BYTES),
            ThrottleState::Off | ThrottleState::Announced(_) => self.stream_size,
        }
    }

    /// Returns the size of an update for the connection's window, if one is due.
    pub(super) fn refill(&mut self) -> Option<usize> {
        // In a throttle the windows of the streams are the bound.
        self.window.refill(self.size, if self.throttle == ThrottleState::On { 0 } else { self.held })
    }
}

impl StreamState {
    fn refill(&mut self, inflow: &ReceiveFlow) -> Option<usize> {
        self.receiving.as_mut()?.refill(inflow.stream_window(self.allowed), self.held)
    }
}

impl Connection {
    /// Lets the client send as many bytes again as the owner has used of a request.
    pub fn release(&mut self, id: StreamId, bytes: usize) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.allowed = stream.allowed.saturating_sub(bytes);
            self.free(id, bytes);
        }
    }

    /// Says that the owner has memory for the next `bytes` of a request, from the last one that it has released.
    pub fn allow(&mut self, id: StreamId, bytes: usize) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.allowed = bytes;
            self.free(id, 0);
        }
    }

    pub(super) fn free(&mut self, id: StreamId, bytes: usize) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        stream.held = stream.held.checked_sub(bytes).expect("the owner releases only bytes that it got");
        self.inflow.held -= bytes;
        self.output.window_update(id, stream.refill(&self.inflow));
        self.output.window_update(0, self.inflow.refill());
    }

    /// The size of the connection's window.
    pub fn window_bytes(&self) -> usize {
        self.inflow.size
    }

    /// Changes the size of the connection's window. It shrinks only as the client uses it.
    pub fn resize_window(&mut self, bytes: usize) {
        self.inflow.size = bytes;
        self.output.window_update(0, self.inflow.refill());
    }

    /// The size of the connection's window, or more while the client has not used up a larger one.
    pub fn promised_bytes(&self) -> usize {
        let held = if self.inflow.throttle == ThrottleState::On { 0 } else { self.inflow.held };
        self.inflow.size.max(self.inflow.window.open_bytes() + held)
    }

    /// The bytes of requests that the owner has not released.
    pub fn held_bytes(&self) -> usize {
        self.inflow.held
    }

    /// The bytes of all DATA frames so far.
    pub fn received_bytes(&self) -> u64 {
        self.inflow.received
    }

    pub fn is_throttled(&self) -> bool {
        self.inflow.throttle != ThrottleState::Off
    }

    /// Begins or ends a throttle. It takes effect once the client has confirmed it.
    pub fn set_throttled(&mut self, is_throttled: bool) {
        if is_throttled == self.is_throttled() {
            return;
        }
        let bytes = if is_throttled { THROTTLED_WINDOW_BYTES } else { STREAM_WINDOW_BYTES };
        self.send_setting(frame::INITIAL_WINDOW_SIZE, bytes as u32);
        let next =
            if is_throttled { ThrottleState::Announced(self.inflow.unconfirmed) } else { ThrottleState::Off };
        let was_on = self.inflow.throttle == ThrottleState::On;
        self.inflow.throttle = next;
        if was_on {
            self.shift_stream_windows(THROTTLE_STEP);
        }
    }

    /// Tells the client to keep at most this many streams open. The limit of the settings stays in force.
    pub fn announce_streams_max(&mut self, streams: u32) {
        self.send_setting(frame::MAX_CONCURRENT_STREAMS, streams.min(self.settings.streams_max));
    }

    fn send_setting(&mut self, name: u16, value: u32) {
        self.output.frame(frame::SETTINGS, 0, 0, &[&name.to_be_bytes()[..], &value.to_be_bytes()].concat());
        self.inflow.unconfirmed = self.inflow.unconfirmed.saturating_add(1);
    }

    pub(super) fn on_settings_confirmed(&mut self) {
        self.lifecycle.record_confirmation(self.now);
        self.inflow.unconfirmed = self.inflow.unconfirmed.saturating_sub(1);
        match self.inflow.throttle {
            ThrottleState::Announced(1) => {
                self.inflow.throttle = ThrottleState::On;
                self.shift_stream_windows(-THROTTLE_STEP);
            }
            ThrottleState::Announced(left) => self.inflow.throttle = ThrottleState::Announced(left - 1),
            ThrottleState::Off | ThrottleState::On => {}
        }
    }

    fn shift_stream_windows(&mut self, bytes: i64) {
        let mut ids: Vec<StreamId> = self.streams.keys().copied().collect();
        // The order of the map is random, and the same input must give the same output.
        ids.sort_unstable();
        for id in ids {
            if let Some(window) = self.streams.get_mut(&id).and_then(|stream| stream.receiving.as_mut()) {
                window.shift(bytes);
                self.free(id, 0);
            }
        }
        self.output.window_update(0, self.inflow.refill());
    }
}
