// SPDX-License-Identifier: Apache-2.0
//! One direction of a link: when it takes bytes, and when they arrive.
//!
//! Owns      the delay, the jitter and the rate.
//! Holds     1. all connections of a direction share its rate;
//!           2. the bytes that wait for the link are bounded by [`QUEUE_TIME_MAX`], and one part for each connection.
//! Never     loses a byte, or touches a socket.

use std::time::Duration;

use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use tokio::time::Instant;

use crate::proxy::Direction;

/// The payload of a TCP segment on Ethernet.
pub(super) const SEGMENT_BYTES: usize = 1448;
pub(super) const PART_BYTES_MAX: usize = 64 << 10;

/// A part occupies a slow link for about this long, so that connections take turns often.
const PART_TIME: Duration = Duration::from_millis(5);

/// The buffer before a link, as the time that the link needs to empty it.
const QUEUE_TIME_MAX: Duration = Duration::from_millis(100);

/// The quality of one direction. The default is the loopback's.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Link {
    /// The time from one end to the other.
    pub delay: Duration,
    /// Each part takes up to this much longer, but overtakes no part of its connection.
    pub jitter: Duration,
    pub bits_per_s: Option<u64>,
}

impl Link {
    /// Returns the link that gives this round trip if both directions have it.
    pub fn with_round_trip(round_trip: Duration) -> Link {
        Link { delay: round_trip / 2, ..Link::default() }
    }

    #[must_use]
    pub fn with_jitter(self, jitter: Duration) -> Link {
        Link { jitter, ..self }
    }

    /// # Panics
    /// If the rate is zero: that is a cut.
    #[must_use]
    pub fn with_rate(self, bits_per_s: u64) -> Link {
        assert!(bits_per_s > 0, "a link without a rate is `Way::Held`");
        Link { bits_per_s: Some(bits_per_s), ..self }
    }

    /// Returns the time for which `bytes` occupy the link.
    pub fn sending_time(&self, bytes: usize) -> Duration {
        self.bits_per_s
            .map_or(Duration::ZERO, |rate| Duration::from_secs_f64(bytes as f64 * 8.0 / rate as f64))
    }

    /// Returns how many bytes a connection may send in one turn.
    pub(super) fn part_bytes(&self) -> usize {
        let Some(rate) = self.bits_per_s else { return PART_BYTES_MAX };
        let bytes = rate as f64 / 8.0 * PART_TIME.as_secs_f64();
        (bytes as usize).clamp(SEGMENT_BYTES, PART_BYTES_MAX)
    }
}

/// The times of one part.
pub(super) struct Passage {
    /// From then on the buffer before the link takes the connection's next part.
    pub next_part_at: Instant,
    pub arrives_at: Instant,
}

/// The state of one direction.
pub(super) struct Wire {
    rng: ChaCha8Rng,
    /// The time at which the link has sent all that waits for it.
    idle_at: Instant,
    pub carried_bytes: u64,
}

impl Wire {
    pub(super) fn new(seed: u64, (from, to): Direction) -> Wire {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        rng.set_stream((from as u64).rotate_left(32) ^ to as u64);
        Wire { rng, idle_at: Instant::now(), carried_bytes: 0 }
    }

    /// Puts a part on the link.
    pub(super) fn send(&mut self, link: Link, bytes: usize) -> Passage {
        let now = Instant::now();
        self.idle_at = self.idle_at.max(now) + link.sending_time(bytes);
        let queue_time = self.idle_at - now;
        let jitter = self.rng.random_range(Duration::ZERO..=link.jitter);
        Passage {
            next_part_at: now + queue_time.saturating_sub(QUEUE_TIME_MAX),
            arrives_at: self.idle_at + link.delay + jitter,
        }
    }
}
