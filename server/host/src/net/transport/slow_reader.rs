// SPDX-License-Identifier: Apache-2.0
//! Ends streams whose clients do not read their responses.
//!
//! Owns      how long a stream may wait for its client, and the timer for that on HTTP/1.
//! Holds     1. a stream ends if its client has read nothing of a ready response for [`UNREAD_TIMEOUT`], or for
//!              [`CONTENDED_UNREAD_TIMEOUT`] if other clients wait for memory;
//!           2. a watch that is not read ends only if other clients wait for its memory, after `IDLE_HOLD_TIMEOUT`;
//!           3. a stream without a ready response is left alone, and so are other streams of the connection.
//! Never     closes an HTTP/2 connection. An HTTP/1 connection counts as a single stream, and is closed like one.

use crate::memory::{Account, MemoryPool};
use std::{
    cell::Cell,
    future::{Future, poll_fn},
    pin::{Pin, pin},
    task::{Context, Poll},
    time::Duration,
};
use tokio::time::{Instant, Sleep, sleep};

/// A client may read nothing of a response for this long.
pub(crate) const UNREAD_TIMEOUT: Duration = Duration::from_secs(60);
/// The same if other clients wait for memory.
pub(crate) const CONTENDED_UNREAD_TIMEOUT: Duration = Duration::from_secs(1);
/// The same if only responses of the same connection wait, and for a watch if other clients wait.
pub(super) const IDLE_HOLD_TIMEOUT: Duration = Duration::from_secs(10);
/// The time between two checks.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

thread_local! {
    /// What the last polled body on this thread has reported.
    static WAITS_FOR_CLIENT: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Called by a body while a task polls it. Reports whether the client still has to read a part that the body has
/// handed out.
pub fn waits_for_client(waits: bool) {
    WAITS_FOR_CLIENT.set(Some(waits));
}

/// Polls a body, or a future that polls one. Also returns what the body has reported.
pub(super) fn with_report<T>(poll: impl FnOnce() -> T) -> (T, Option<bool>) {
    WAITS_FOR_CLIENT.set(None);
    (poll(), WAITS_FOR_CLIENT.take())
}

/// Returns how long a client may now read nothing.
pub(super) fn unread_timeout(account: &Account) -> Duration {
    if account.blocks_responses() {
        CONTENDED_UNREAD_TIMEOUT
    } else if account.has_waiters(MemoryPool::Responses) {
        IDLE_HOLD_TIMEOUT
    } else {
        UNREAD_TIMEOUT
    }
}

/// Runs an HTTP/1 connection until it ends, or until its client has read nothing for too long.
pub async fn until_abandoned<F: Future>(stream: F, account: &Account) -> Option<F::Output> {
    let mut stream = pin!(stream);
    let mut timer = UnreadTimer::default();
    poll_fn(|context| {
        let (polled, report) = with_report(|| stream.as_mut().poll(context));
        if let Poll::Ready(ended) = polled {
            return Poll::Ready(Some(ended));
        }
        if let Some(waits) = report {
            timer.since = waits.then(Instant::now);
        }
        timer.poll_over(context, account).map(|()| None)
    })
    .await
}

/// A wait for the client.
#[derive(Default)]
struct UnreadTimer {
    since: Option<Instant>,
    /// Since when the connection has held memory without giving any back, and how often it had done so before.
    holding: Option<(Instant, u64)>,
    next_check: Option<Pin<Box<Sleep>>>,
}

impl UnreadTimer {
    /// Ready once the client has timed out.
    fn poll_over(&mut self, context: &mut Context<'_>, account: &Account) -> Poll<()> {
        let releases = account.releases(MemoryPool::Responses);
        let holds_memory = account.used(MemoryPool::Responses) > 0;
        let has_released = self.holding.is_none_or(|(_, before)| before != releases);
        if !holds_memory {
            self.holding = None;
        } else if has_released {
            self.holding = Some((Instant::now(), releases));
        }
        if self.since.is_none() && self.holding.is_none() {
            self.next_check = None;
            return Poll::Pending;
        }
        loop {
            let check = self.next_check.get_or_insert_with(|| Box::pin(sleep(CHECK_INTERVAL)));
            if check.as_mut().poll(context).is_pending() {
                return Poll::Pending;
            }
            self.next_check = None;
            let is_idle = self.holding.is_some_and(|(since, _)| since.elapsed() >= IDLE_HOLD_TIMEOUT);
            let is_unread = self.since.is_some_and(|since| since.elapsed() >= unread_timeout(account));
            let blocks_others = is_idle && account.is_contended(MemoryPool::Responses);
            if is_unread || blocks_others {
                return Poll::Ready(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::transport::response_memory::{TEST_POOL_BYTES, test_account};

    /// Imitates a body with this many parts, whose client reads one part in each `pace`.
    async fn respond(parts: u32, pace: Duration) {
        for _ in 0..parts {
            waits_for_client(true);
            // A body is not polled again before the part is read.
            sleep(pace).await;
        }
        waits_for_client(false);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_ends_when_its_client_takes_nothing_for_long() {
        let account = test_account();
        let slow = until_abandoned(respond(5, UNREAD_TIMEOUT - CHECK_INTERVAL), &account);
        assert_eq!(slow.await, Some(()), "who takes a part now and then gets all");
        let begin = Instant::now();
        assert_eq!(until_abandoned(respond(5, 3 * UNREAD_TIMEOUT), &account).await, None);
        assert!(begin.elapsed() <= UNREAD_TIMEOUT + CHECK_INTERVAL, "{:?}", begin.elapsed());

        let idle = until_abandoned(sleep(10 * UNREAD_TIMEOUT), &account);
        assert_eq!(idle.await, Some(()), "nothing is there for its client to take");

        // Another response waits for memory.
        let all = account.reserve_response(TEST_POOL_BYTES).await;
        let waiting = tokio::spawn({
            let account = account.clone();
            async move { drop(account.reserve_response(1).await) }
        });
        tokio::task::yield_now().await;
        let begin = Instant::now();
        assert_eq!(until_abandoned(respond(5, UNREAD_TIMEOUT), &account).await, None);
        assert!(begin.elapsed() <= CONTENDED_UNREAD_TIMEOUT + CHECK_INTERVAL, "{:?}", begin.elapsed());
        drop(all);
        waiting.await.expect("it got its room");
    }
}
