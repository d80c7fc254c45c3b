// SPDX-License-Identifier: Apache-2.0
//! Clients that try the next member when one does not answer, and the longest time without an acknowledged write.
//!
//! Owns      the clients, each with one put at a time, and the clock of their acknowledgements.
//! Holds     1. each put draws its own timeout. Over all clients a request then starts every few milliseconds, and no
//!              timeout shows up as a gap;
//!           2. an answer that arrives after its client has moved to the next member does not count.
//! Never     touches a member.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use crate::client::{Connection, Endpoint, RpcCaller};
use crate::request::{DataShape, Operation, RequestTemplate, scatter};
use crate::response;

/// Shortest and longest timeout of a client.
const TIMEOUT_MIN_MS: u64 = 200;
const TIMEOUT_MAX_MS: u64 = 600;
/// Pause after a refusal, so that no client spins.
const RETRY_DELAY: Duration = Duration::from_millis(5);

/// The times of acknowledged writes.
struct AckClock {
    start: Instant,
    /// Nanoseconds from the start to the last acknowledged write.
    last_ns: AtomicU64,
    /// The longest time between two acknowledged writes since [`FailoverClients::reset_gap`].
    longest_ns: AtomicU64,
    acknowledged: AtomicU64,
}

impl AckClock {
    fn new() -> AckClock {
        let zero = AtomicU64::default;
        AckClock { start: Instant::now(), last_ns: zero(), longest_ns: zero(), acknowledged: zero() }
    }

    fn now_ns(&self) -> u64 {
        self.start.elapsed().as_nanos() as u64
    }

    fn acknowledge(&self) {
        let now = self.now_ns();
        let before = self.last_ns.swap(now, Ordering::Relaxed);
        self.longest_ns.fetch_max(now.saturating_sub(before), Ordering::Relaxed);
        self.acknowledged.fetch_add(1, Ordering::Relaxed);
    }
}

/// Clients that work until this value is dropped.
pub struct FailoverClients {
    clock: Arc<AckClock>,
    /// Dropping this ends the clients.
    _clients: JoinSet<()>,
}

impl FailoverClients {
    /// Starts the clients. They begin at the members in turn.
    pub fn start(endpoints: &[Endpoint], clients: usize, shape: &DataShape) -> FailoverClients {
        let clock = Arc::new(AckClock::new());
        let template = Arc::new(RequestTemplate::new(Operation::Put, shape));
        let mut tasks = JoinSet::new();
        for number in 0..clients {
            let client = FailoverClient {
                endpoints: endpoints.to_vec(),
                member: number % endpoints.len(),
                template: Arc::clone(&template),
                keys: shape.keys,
                random: (number as u64 + 1) << 40,
                clock: Arc::clone(&clock),
            };
            tasks.spawn(client.run());
        }
        FailoverClients { clock, _clients: tasks }
    }

    pub fn acknowledged(&self) -> u64 {
        self.clock.acknowledged.load(Ordering::Relaxed)
    }

    /// Starts looking for gaps.
    pub fn reset_gap(&self) {
        self.clock.longest_ns.store(0, Ordering::Relaxed);
    }

    /// Returns the time since the last acknowledged write.
    pub fn silence(&self) -> Duration {
        let last = self.clock.last_ns.load(Ordering::Relaxed);
        Duration::from_nanos(self.clock.now_ns().saturating_sub(last))
    }

    /// Returns the longest time without an acknowledged write since the strike. Includes the current gap.
    pub fn gap(&self) -> Duration {
        self.silence().max(Duration::from_nanos(self.clock.longest_ns.load(Ordering::Relaxed)))
    }
}

struct FailoverClient {
    endpoints: Vec<Endpoint>,
    member: usize,
    template: Arc<RequestTemplate>,
    keys: u64,
    /// State of the random number generator.
    random: u64,
    clock: Arc<AckClock>,
}

impl FailoverClient {
    async fn run(mut self) {
        let mut open = None;
        loop {
            let timeout_ms = TIMEOUT_MIN_MS + self.number() % (TIMEOUT_MAX_MS - TIMEOUT_MIN_MS);
            let key = self.number() % self.keys;
            let put = self.put(&mut open, key);
            if let Ok(Some(())) = tokio::time::timeout(Duration::from_millis(timeout_ms), put).await {
                self.clock.acknowledge();
                continue;
            }
            open = None;
            self.member = (self.member + 1) % self.endpoints.len();
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Puts one key. Returns `None` if the put was refused or lost.
    async fn put(&self, open: &mut Option<(Connection, RpcCaller)>, key: u64) -> Option<()> {
        if open.is_none() {
            let connection = Connection::open(&self.endpoints[self.member]).await.ok()?;
            let caller = connection.caller(Operation::Put.path());
            *open = Some((connection, caller));
        }
        let (_, caller) = open.as_mut()?;
        let response = caller.call(self.template.frame(key)).await.ok()?;
        response::check(Operation::Put, &response).ok().map(drop)
    }

    fn number(&mut self) -> u64 {
        self.random = self.random.wrapping_add(1);
        scatter(self.random)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_is_the_longest_silence_since_the_strike() {
        let writers = FailoverClients { clock: Arc::new(AckClock::new()), _clients: JoinSet::new() };
        writers.clock.acknowledge();
        let wait = Duration::from_millis(20);
        std::thread::sleep(wait);
        writers.clock.acknowledge();
        assert!(writers.gap() >= wait, "{:?}", writers.gap());
        writers.reset_gap();
        let fresh = writers.gap();
        std::thread::sleep(wait);
        assert!(writers.gap() >= fresh + wait, "the silence that goes on counts");
        writers.clock.acknowledge();
        assert!(writers.gap() >= wait && writers.acknowledged() == 3);
    }
}
