// SPDX-License-Identifier: Apache-2.0
//! The beginning and the end of a connection.
//!
//! Owns      the time for the preface, the round trip, the server's pings, and the two steps of a shutdown.
//! Holds     the last GOAWAY names the last stream that may have been served. A client can safely retry later ones.
//! Never     reads a clock: the owner calls `tick`.

use super::Connection;
use crate::{
    error::{ConnectionError, ErrorCode},
    frame::{self, GOAWAY, PING, StreamId, U31_MAX},
    limits::{NOTICE_TIMEOUT, PREFACE_TIMEOUT, PROGRESS_BYTES, ROUND_TRIP_MAX},
};
use std::time::{Duration, Instant};

const ALIVE_PING: [u8; 8] = *b"alive?..";
const NOTICE_PING: [u8; 8] = *b"goodbye.";
const RECEIPT_PING: [u8; 8] = *b"reading.";
/// A member whose data keeps arriving gets a ping this often.
const RECEIPT_INTERVAL: Duration = Duration::from_secs(1);
const STOPPING: ConnectionError = ErrorCode::NoError.because("graceful_stop");

pub(super) struct Lifecycle {
    /// `None` once the client's first settings have arrived.
    pub greeting_due: Option<Instant>,
    /// When bytes last arrived, or when the server pinged after that.
    silent_since: Instant,
    has_pinged: bool,
    phase: ShutdownPhase,
    opened: Instant,
    /// The time until the client confirmed the server's first settings.
    round_trip: Option<Duration>,
    /// For a member: when it last got a receipt, and how many bytes it had sent then.
    receipt: Option<(Instant, u64)>,
}

#[derive(Clone, Copy)]
enum ShutdownPhase {
    Open,
    /// The server has announced its end. Requests that are on their way are still served, until this time.
    Notice(Instant),
    /// Only the streams up to this one are served.
    Draining(StreamId),
}

impl Lifecycle {
    pub(super) fn new(now: Instant) -> Lifecycle {
        Lifecycle {
            greeting_due: Some(now + PREFACE_TIMEOUT),
            silent_since: now,
            has_pinged: false,
            phase: ShutdownPhase::Open,
            opened: now,
            round_trip: None,
            receipt: None,
        }
    }

    pub(crate) fn record_activity(&mut self, now: Instant) {
        self.silent_since = now;
        self.has_pinged = false;
    }

    pub(crate) fn record_confirmation(&mut self, now: Instant) {
        self.round_trip.get_or_insert((now - self.opened).min(ROUND_TRIP_MAX));
    }

    pub(crate) fn is_draining(&self) -> bool {
        matches!(self.phase, ShutdownPhase::Draining(_))
    }

    fn notice_due(&self) -> Option<Instant> {
        if let ShutdownPhase::Notice(due) = self.phase { Some(due) } else { None }
    }
}

impl Connection {
    /// Begins a turn at this time.
    pub fn tick(&mut self, now: Instant) {
        self.now = now;
        self.spent = 0.0;
    }

    /// Returns the round trip to the client, or zero before it is measured. A wait for the client's reaction adds it.
    pub fn round_trip(&self) -> Duration {
        self.lifecycle.round_trip.unwrap_or_default()
    }

    /// Prepares for long streams from another member, which get no response: their windows are larger, and the member
    /// hears that its data arrives.
    pub fn expect_member(&mut self) {
        self.inflow.widen_streams();
        self.lifecycle.receipt = Some((self.now, self.received_bytes()));
    }

    /// Pings a member whose data arrives. On a slow link its own ping waits behind that data, and it would take the
    /// silence for a dead connection.
    pub(super) fn send_receipt(&mut self) {
        let Some((sent, received_then)) = self.lifecycle.receipt else { return };
        let received = self.received_bytes();
        if self.now - sent >= RECEIPT_INTERVAL && received - received_then >= PROGRESS_BYTES {
            self.lifecycle.receipt = Some((self.now, received));
            self.output.frame(PING, 0, 0, &RECEIPT_PING);
        }
    }

    /// Returns when [`Connection::expire`] has something to do.
    pub fn deadline(&self) -> Option<Instant> {
        [self.lifecycle.greeting_due, self.lifecycle.notice_due(), self.silence_due(), self.probe.due]
            .into_iter()
            .flatten()
            .min()
    }

    /// Does what is due. The owner reads the socket first, so that its own delay does not count against the client.
    ///
    /// # Errors
    /// If the client was silent for too long.
    pub fn expire(&mut self) -> Result<(), ConnectionError> {
        let now = self.now;
        let is_due = |due: Option<Instant>| due.is_some_and(|due| due <= now);
        if is_due(self.lifecycle.greeting_due) {
            return Err(self.fail(ErrorCode::Protocol.because("the preface did not arrive in time")));
        }
        if is_due(self.lifecycle.notice_due()) {
            self.drain();
        }
        if is_due(self.probe.due) {
            self.probe.acknowledge(&mut self.output);
        }
        if is_due(self.silence_due()) {
            if self.lifecycle.has_pinged {
                return Err(self.fail(ErrorCode::NoError.because("the client did not answer a ping in time")));
            }
            self.lifecycle.silent_since = now;
            self.lifecycle.has_pinged = true;
            self.output.frame(PING, 0, 0, &ALIVE_PING);
        }
        Ok(())
    }

    fn silence_due(&self) -> Option<Instant> {
        let keep_alive = self.settings.keep_alive?;
        self.lifecycle.silent_since.checked_add(if self.lifecycle.has_pinged {
            keep_alive.timeout
        } else {
            keep_alive.after
        })
    }

    /// Asks the client to open no more streams. Open ones continue.
    pub fn shut_down(&mut self) {
        if let ShutdownPhase::Open = self.lifecycle.phase {
            self.lifecycle.phase = ShutdownPhase::Notice(self.now + NOTICE_TIMEOUT + self.round_trip());
            self.output.frame(GOAWAY, 0, 0, &frame::goaway(U31_MAX, STOPPING));
            self.output.frame(PING, 0, 0, &NOTICE_PING);
        }
    }

    /// Returns true once a shutdown is complete, and all output is written.
    pub fn is_finished(&self) -> bool {
        self.lifecycle.is_draining() && self.streams.is_empty() && self.output_bytes() == 0
    }

    pub(super) fn on_pong(&mut self, payload: [u8; 8]) {
        if payload == NOTICE_PING && self.lifecycle.notice_due().is_some() {
            self.drain();
        }
    }

    fn drain(&mut self) {
        self.lifecycle.phase = ShutdownPhase::Draining(self.last_stream);
        self.output.frame(GOAWAY, 0, 0, &frame::goaway(self.last_stream, STOPPING));
    }

    /// Tells the client why its connection ends.
    pub(super) fn fail(&mut self, error: ConnectionError) -> ConnectionError {
        let last =
            if let ShutdownPhase::Draining(last) = self.lifecycle.phase { last } else { self.last_stream };
        self.output.frame(GOAWAY, 0, 0, &frame::goaway(last, error));
        error
    }
}
