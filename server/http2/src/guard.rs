// SPDX-License-Identifier: Apache-2.0
//! Ends a connection that sends too many pings, settings or empty frames.
//!
//! Owns      the policy for pings, which is grpc-go's for clients (LIMIT-15), and the counts of frames that cost the
//!           server more than the client (S23).
//! Holds     a client that is receiving a response may ping as often as pieces of it arrive.
//! Never     slows a connection down: `budget` and `resets` do.

use crate::{
    error::{ConnectionError, ErrorCode},
    frame::{ACK, DATA, END_STREAM, FrameHeader, PING, SETTINGS},
    limits::{COUNT_PERIOD, EMPTY_DATA_MAX, IDLE_PING_MIN, PingPolicy, SETTINGS_MAX, STRIKES_MAX},
};
use std::time::{Duration, Instant};

/// gRPC clients look for this text, and then ping half as often.
const TOO_MANY_PINGS: &str = "too_many_pings";

pub(crate) struct FloodGuard {
    pings: PingPolicy,
    last_ping: Option<Instant>,
    strikes: u32,
    /// True if a part of a response was written since the client's last ping.
    forgiven: bool,
    period_began: Instant,
    counts: FrameCounts,
}

#[derive(Default)]
struct FrameCounts {
    pings: u32,
    settings: u32,
    empty_data: u32,
}

impl FloodGuard {
    pub(crate) fn new(pings: PingPolicy, now: Instant) -> FloodGuard {
        FloodGuard {
            pings,
            last_ping: None,
            strikes: 0,
            forgiven: false,
            period_began: now,
            counts: FrameCounts::default(),
        }
    }

    /// Counts a frame of the client. `is_idle` says that no stream is open.
    ///
    /// # Errors
    /// If it is one too many.
    pub(crate) fn count(
        &mut self,
        header: FrameHeader,
        is_idle: bool,
        now: Instant,
    ) -> Result<(), ConnectionError> {
        let (count, max, reason) = match (header.kind, self.pings) {
            (PING | SETTINGS, _) if header.has(ACK) => return Ok(()),
            (PING, PingPolicy::Apart(min)) => {
                return self.ping(if is_idle { IDLE_PING_MIN } else { min }, now);
            }
            (PING, PingPolicy::Counted(max)) => (&mut self.counts(now).pings, max, TOO_MANY_PINGS),
            (SETTINGS, _) => (&mut self.counts(now).settings, SETTINGS_MAX, "too_many_settings"),
            (DATA, _) if header.len == 0 && !header.has(END_STREAM) => {
                (&mut self.counts(now).empty_data, EMPTY_DATA_MAX, "too_much_empty_data")
            }
            _ => return Ok(()),
        };
        one_more(count, max, reason)
    }

    /// Records that a part of a response was written. Clients measure their bandwidth with a ping for each part.
    pub(crate) fn forgive_pings(&mut self) {
        self.forgiven = true;
    }

    fn counts(&mut self, now: Instant) -> &mut FrameCounts {
        if now.duration_since(self.period_began) >= COUNT_PERIOD {
            self.period_began = now;
            self.counts = FrameCounts::default();
        }
        &mut self.counts
    }

    fn ping(&mut self, min: Duration, now: Instant) -> Result<(), ConnectionError> {
        let last = self.last_ping.replace(now);
        if self.forgiven {
            self.forgiven = false;
            self.strikes = 0;
        } else if last.is_some_and(|last| now.duration_since(last) < min) {
            return one_more(&mut self.strikes, STRIKES_MAX, TOO_MANY_PINGS);
        }
        Ok(())
    }
}

pub(crate) fn one_more(count: &mut u32, max: u32, reason: &'static str) -> Result<(), ConnectionError> {
    *count += 1;
    if *count > max { Err(ErrorCode::EnhanceYourCalm.because(reason)) } else { Ok(()) }
}
