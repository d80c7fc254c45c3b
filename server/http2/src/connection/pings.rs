// SPDX-License-Identifier: Apache-2.0
//! Acknowledges the pings of a client.
//!
//! grpc-go sends a ping after every response, unless its last one is still open. It counts the data until the
//! acknowledgement, and enlarges its windows if that is two thirds of them. Under a trickle of small responses, these
//! pings double the reads and writes at both ends. So their acknowledgement waits while the count cannot matter.
//!
//! Owns      the acknowledgement that waits, and the count of the data since the last one.
//! Holds     1. acknowledgements leave in the order of their pings, and only grpc-go's probe of the bandwidth waits;
//!           2. it waits at most [`PROBE_DELAY_MAX`], and never behind more data than half the client's window.
//! Never     limits the number of pings: `guard` does.

use super::Connection;
use crate::{
    frame::{ACK, PING},
    output::OutputBuffer,
};
use std::time::{Duration, Instant};

/// The payload by which grpc-go distinguishes a probe from a ping that tests the connection.
const PROBE_PING: [u8; 8] = [2, 4, 16, 16, 9, 14, 7, 7];
const PROBE_DELAY_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct BandwidthProbe {
    /// Set while an acknowledgement waits.
    pub due: Option<Instant>,
    /// The data of responses since the last acknowledgement.
    sent_bytes: i64,
}

impl Connection {
    pub(super) fn on_ping(&mut self, payload: [u8; 8]) {
        self.probe.acknowledge(&mut self.output);
        if payload == PROBE_PING {
            self.probe.due = Some(self.now + PROBE_DELAY_MAX);
            self.probe.count(0, self.first_send_window, &mut self.output);
        } else {
            self.output.frame(PING, ACK, 0, &payload);
        }
    }
}

impl BandwidthProbe {
    /// Counts data that is about to be sent to a client whose streams begin with `window`.
    pub(super) fn count(&mut self, len: usize, window: i64, output: &mut OutputBuffer) {
        if self.sent_bytes + len as i64 >= window / 2 {
            self.acknowledge(output);
        }
        self.sent_bytes += len as i64;
    }

    /// Sends the acknowledgement that waits, if there is one.
    pub(super) fn acknowledge(&mut self, output: &mut OutputBuffer) {
        if self.due.take().is_some() {
            self.sent_bytes = 0;
            output.frame(PING, ACK, 0, &PROBE_PING);
        }
    }
}
