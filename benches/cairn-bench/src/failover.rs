// SPDX-License-Identifier: Apache-2.0
//! Clients that try the next member when one does not answer, and the longest time without an acknowledged write.
//!
//! Owns      the clients, each with one put at a time, and the clock of their acknowledgements.
//! Holds     1. each put draws its own timeout. Over all clients a request then starts every few milliseconds, and no
//!              timeout shows up as a gap;
//!           2. a response that arrives after its client has moved to the next member does not count.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::client::{Connection, Endpoint};
use crate::request::{DataShape, Operation, RequestTemplate, scatter};
use crate::response;

/// Shortest and longest timeout of a client.
const TIMEOUT_MIN_MS: u64 = 200;
const TIMEOUT_MAX_MS: u64 = 600;
/// Pause after a failure, so that no client spins.
const RETRY_DELAY: Duration = Duration::from_millis(5);

/// The times of acknowledged writes.
struct AckClock {
    last: Instant,
    /// The longest time between two acknowledged writes since [`FailoverClients::reset_gap`].
    longest_gap: Duration,
    count: u64,
}

impl AckClock {
    fn acknowledge(&mut self) {
        let before = std::mem::replace(&mut self.last, Instant::now());
        self.longest_gap = self.longest_gap.max(self.last - before);
        self.count += 1;
    }
}

/// Clients that work until this value is dropped.
pub(crate) struct FailoverClients {
    clock: Arc<Mutex<AckClock>>,
    /// Dropping this ends the clients.
    _clients: JoinSet<()>,
}

impl FailoverClients {
    /// Starts the clients. They begin at the members in turn.
    pub(crate) fn start(endpoints: &[Endpoint], clients: usize, shape: DataShape) -> FailoverClients {
        let clock =
            Arc::new(Mutex::new(AckClock { last: Instant::now(), longest_gap: Duration::ZERO, count: 0 }));
        let client = |number| run_client(number, endpoints.to_vec(), shape, Arc::clone(&clock));
        FailoverClients { _clients: (0..clients).map(client).collect(), clock }
    }

    pub(crate) fn acknowledged(&self) -> u64 {
        self.clock.lock().count
    }

    /// Forgets the gaps that have ended.
    pub(crate) fn reset_gap(&self) {
        self.clock.lock().longest_gap = Duration::ZERO;
    }

    /// Returns the time since the last acknowledged write.
    fn silence(&self) -> Duration {
        self.clock.lock().last.elapsed()
    }

    /// Returns the longest time without an acknowledged write since the reset. Includes the current gap.
    pub(crate) fn gap(&self) -> Duration {
        self.silence().max(self.clock.lock().longest_gap)
    }
}

async fn run_client(number: usize, endpoints: Vec<Endpoint>, shape: DataShape, clock: Arc<Mutex<AckClock>>) {
    let template = RequestTemplate::new(Operation::Put, &shape);
    let mut member = number;
    let mut open = None;
    for seed in (number as u64 + 1) << 40.. {
        let timeout =
            Duration::from_millis(TIMEOUT_MIN_MS + scatter(!seed) % (TIMEOUT_MAX_MS - TIMEOUT_MIN_MS));
        let put = async {
            if open.is_none() {
                open = Connection::open(&endpoints[member % endpoints.len()]).await.ok();
            }
            let mut caller = open.as_ref()?.caller(Operation::Put.path());
            let body = caller.call(template.frame(scatter(seed) % shape.keys)).await.ok()?;
            response::check(Operation::Put, &body).ok()
        };
        if let Ok(Some(_)) = tokio::time::timeout(timeout, put).await {
            clock.lock().acknowledge();
        } else {
            open = None;
            member += 1;
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_is_the_longest_silence_since_the_reset() {
        let writers = FailoverClients::start(&[], 0, DataShape::new(1, 32, 0));
        writers.clock.lock().acknowledge();
        let wait = Duration::from_millis(20);
        std::thread::sleep(wait);
        writers.clock.lock().acknowledge();
        assert!(writers.gap() >= wait, "{:?}", writers.gap());
        writers.reset_gap();
        let fresh = writers.gap();
        std::thread::sleep(wait);
        assert!(writers.gap() >= fresh + wait, "the silence that goes on counts");
        writers.clock.lock().acknowledge();
        assert!(writers.gap() >= wait && writers.acknowledged() == 3);
    }
}
