// SPDX-License-Identifier: Apache-2.0
//! Ends requests whose clients stop sending in the middle.
//!
//! Owns      how long a request may make no progress.
//! Holds     a slow client that keeps sending is left alone, and a trickle does not count as sending.

use super::slow_reader::CHECK_INTERVAL;
use crate::memory::{MemoryPool, Reservation};
use cairn_http2::limits::PROGRESS_BYTES;
use std::{
    future::Future as _,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::time::{Instant, Sleep, sleep};
use tonic::Status;

const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The same for a request that holds memory for which another client waits.
const CONTENDED_STALL_TIMEOUT: Duration = Duration::from_secs(5);

pub struct StallTimer {
    /// When the request last made progress, and how many bytes it had then.
    progress_at: Instant,
    progress_bytes: usize,
    next_check: Option<Pin<Box<Sleep>>>,
}

impl StallTimer {
    pub fn start() -> StallTimer {
        StallTimer { progress_at: Instant::now(), progress_bytes: 0, next_check: None }
    }

    /// Ready with the error for the client once it has timed out. `received` is the size of the request so far.
    pub fn poll_expired(
        &mut self,
        context: &mut Context<'_>,
        received: usize,
        reservation: Option<&Reservation>,
    ) -> Poll<Status> {
        if received >= self.progress_bytes + PROGRESS_BYTES as usize {
            self.progress_at = Instant::now();
            self.progress_bytes = received;
        }
        loop {
            let check = self.next_check.get_or_insert_with(|| Box::pin(sleep(CHECK_INTERVAL)));
            ready!(check.as_mut().poll(context));
            self.next_check = None;
            let is_wanted = reservation.is_some_and(|held| held.account().is_contended(MemoryPool::Requests));
            let timeout = if is_wanted { CONTENDED_STALL_TIMEOUT } else { STALL_TIMEOUT };
            if self.progress_at.elapsed() >= timeout {
                return Poll::Ready(Status::deadline_exceeded("the body of the request did not end in time"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::{Account, MemoryBudget};
    use futures_util::FutureExt as _;
    use std::future::poll_fn;

    /// Returns the seconds until a request expires that grows by `rate` bytes per second, or 600.
    async fn lifetime_s(rate: usize, reservation: &Reservation) -> u64 {
        let (mut timer, start) = (StallTimer::start(), Instant::now());
        let received = || rate * start.elapsed().as_secs() as usize;
        let expired = poll_fn(|context| timer.poll_expired(context, received(), Some(reservation)));
        drop(tokio::time::timeout(Duration::from_secs(600), expired).await);
        start.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_stalls_or_trickles_ends_and_sooner_if_others_wait() {
        let budget = MemoryBudget::new(64 << 20);
        let held = Account::new(&budget, "a").charge(MemoryPool::Requests, 64 << 20);
        assert_eq!([lifetime_s(0, &held).await, lifetime_s(10, &held).await], [60, 60]);
        assert_eq!(lifetime_s(1000, &held).await, 600, "a slow link is no fault");
        let other = Account::new(&budget, "b");
        let mut waiting = Box::pin(other.reserve(MemoryPool::Requests, 1 << 20));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert_eq!(lifetime_s(0, &held).await, 5);
    }
}
