// SPDX-License-Identifier: Apache-2.0
//! How long a member waits for another one.
//!
//! The election timeout is the operator's word on the distance between members: etcd advises ten round trips. A
//! request on a new connection needs up to four, for TCP, TLS 1.2 and itself.
//!
//! Owns      the rule by which each of these times follows the election timeout.
//! Holds     an election timeout below the default shortens nothing, because a busy machine needs time too.
//! Never     reads a clock, or limits a transfer whose size has no small bound.

use cairn_core::boot::BootConfig;
use std::time::Duration;

const ELECTION_MIN: Duration = Duration::from_secs(1);
/// The time for a busy peer to look at a request.
const WORK: Duration = Duration::from_secs(1);
/// A member pings a peer that has been silent for this long.
pub(super) const PING_AFTER: Duration = Duration::from_secs(1);
/// The most round trips of a request on a new connection.
pub const REQUEST_ROUND_TRIPS: u32 = 4;

/// The times that follow the election timeout. The comments name them for its default.
#[derive(Clone, Copy, Debug)]
pub struct PeerTimeouts {
    election: Duration,
}

impl PeerTimeouts {
    pub fn new(options: &BootConfig) -> PeerTimeouts {
        PeerTimeouts { election: Duration::from_millis(options.election_ms).max(ELECTION_MIN) }
    }

    /// A small request on a new connection, to which the peer responds at once: 2 s.
    pub fn request(self) -> Duration {
        WORK + self.election
    }

    /// Enough for the round trips of one request, without time for work: 1 s.
    pub fn election(self) -> Duration {
        self.election
    }

    /// A new connection for messages: 3 s. The peer may make a request of its own, to learn who calls.
    pub fn handshake(self) -> Duration {
        self.request() + self.election
    }

    /// A peer that sends nothing for this long is gone: 5 s. Also a request whose failure is costly.
    pub fn silence(self) -> Duration {
        PING_AFTER + WORK + self.handshake()
    }
}

impl Default for PeerTimeouts {
    fn default() -> PeerTimeouts {
        PeerTimeouts { election: ELECTION_MIN }
    }
}
