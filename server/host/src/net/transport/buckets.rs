// SPDX-License-Identifier: Apache-2.0
//! Counts abusive connections by address, so that new ones from the same address can be delayed.
//!
//! Owns      a token bucket for each address. It allows a burst, and then a fixed rate.
//! Holds     the number of addresses is bounded.
//! Never     reads a clock, or waits.

use cairn_common::bucket::TokenBucket;
use parking_lot::Mutex;
use std::{collections::HashMap, time::Duration};
use tokio::time::Instant;

/// At most this many addresses are counted.
const ADDRESSES_MAX: usize = 4096;

/// The buckets of all addresses.
pub struct AbuseLimiter {
    /// The burst: this many events cause no delay.
    burst: u32,
    /// The refill rate, in events per second; 0 sets no limit.
    rate: u32,
    by_address: Mutex<HashMap<Box<str>, TokenBucket<std::time::Instant>>>,
}

impl AbuseLimiter {
    pub fn new(burst: u32, rate: u32) -> AbuseLimiter {
        AbuseLimiter { burst, rate, by_address: Mutex::default() }
    }

    /// Counts an event. Returns how long it takes until the bucket is back at its burst.
    pub fn count(&self, remote: &str, now: Instant) -> Duration {
        if self.rate == 0 {
            return Duration::ZERO;
        }
        let now = now.into_std();
        let address = address(remote);
        let mut by_address = self.by_address.lock();
        if by_address.len() >= ADDRESSES_MAX && !by_address.contains_key(address) {
            by_address.retain(|_, bucket| !bucket.is_full(now));
            if by_address.len() >= ADDRESSES_MAX {
                // Too many addresses are active. Keeping some of them would help little.
                by_address.clear();
            }
        }
        let full = TokenBucket::full(self.rate.into(), self.burst.into(), now);
        let bucket = by_address.entry(address.into()).or_insert(full);
        bucket.take(now, 1);
        bucket.debt(now)
    }

    /// Returns the same time without counting an event.
    pub fn owed(&self, remote: &str, now: Instant) -> Duration {
        let by_address = self.by_address.lock();
        let bucket = by_address.get(address(remote));
        bucket.map_or(Duration::ZERO, |bucket| bucket.debt(now.into_std()))
    }
}

/// Returns the address of a connection without its port, because the port changes with each connection.
pub fn address(remote: &str) -> &str {
    remote.rsplit_once(':').map_or(remote, |(address, _)| address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_beyond_a_burst_wait_for_their_turn() {
        let failures = AbuseLimiter::new(50, 10);
        let now = Instant::now();
        let waits: Vec<Duration> = (0..70).map(|_| failures.count("10.0.0.1:1", now)).collect();
        assert!(waits[..50].iter().all(Duration::is_zero));
        assert_eq!(waits[59], Duration::from_secs(1));
        assert_eq!(failures.count("10.0.0.1:2", now), Duration::from_millis(2100), "another port");
        assert_eq!(failures.owed("10.0.0.1:3", now), Duration::from_millis(2100));
        assert_eq!(failures.owed("10.0.0.1:3", now), Duration::from_millis(2100), "asking counts nothing");
        assert!(failures.count("10.0.0.2:1", now).is_zero(), "another address");
        assert!(failures.count("10.0.0.1:1", now + Duration::from_secs(60)).is_zero(), "later");
        assert!(failures.owed("10.0.0.3:1", now).is_zero(), "nothing is known of it");
        assert!((0..1000).all(|_| AbuseLimiter::new(50, 0).count("a:1", now).is_zero()), "no bound");
    }

    #[test]
    fn addresses_beyond_a_bound_are_not_remembered() {
        let failures = AbuseLimiter::new(50, 10);
        let now = Instant::now();
        for address in 0..2 * ADDRESSES_MAX {
            failures.count(&format!("h{address}:1"), now);
        }
        assert!(failures.by_address.lock().len() <= ADDRESSES_MAX);
    }
}
