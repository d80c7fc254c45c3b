// SPDX-License-Identifier: Apache-2.0
//! Ends streams whose clients do not read their responses.
//!
//! Owns      the task of each stream on a client's connection, and how long it may wait for its client.
//! Holds     1. a stream ends if its client has read nothing of a ready response for [`PATIENCE`], or for
//!              [`PATIENCE_SHORT`] if other responses wait for room;
//!           2. a stream without a ready response is left alone, and so are other streams of the connection.
//! Never     ends a connection of HTTP/2. One of HTTP/1 is its only stream, and ends like one.

use super::room::Room;
use std::{
    cell::Cell,
    future::{Future, poll_fn},
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tokio::time::{Instant, Sleep, sleep};

/// A client may read nothing of a response for this long.
pub const PATIENCE: Duration = Duration::from_secs(60);
/// The same if other responses wait for room.
pub const PATIENCE_SHORT: Duration = Duration::from_secs(1);
/// The time between two checks.
const LOOK: Duration = Duration::from_secs(1);

thread_local! {
    /// What the last polled body on this thread has reported.
    static TOLD: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Called by a body while a task polls it. Reports whether the client still has to read a part that the body has
/// handed out.
pub fn waits_for_client(waits: bool) {
    TOLD.set(Some(waits));
}

/// Runs the streams of connections.
#[derive(Clone)]
pub struct Streams(pub Arc<Room>);

impl<F> hyper::rt::Executor<F> for Streams
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    fn execute(&self, stream: F) {
        tokio::spawn(until_abandoned(stream, self.0.clone()));
    }
}

/// Runs a stream until it ends, or until its client has read nothing for too long. Dropping an unfinished stream
/// resets it.
pub(crate) async fn until_abandoned<F: Future>(stream: F, room: Arc<Room>) -> Option<F::Output> {
    let mut stream = pin!(stream);
    let mut wait = Wait::default();
    poll_fn(|context| {
        TOLD.set(None);
        if let Poll::Ready(ended) = stream.as_mut().poll(context) {
            return Poll::Ready(Some(ended));
        }
        if let Some(waits) = TOLD.take() {
            wait.since = waits.then(Instant::now);
        }
        wait.poll_over(context, &room).map(|()| None)
    })
    .await
}

/// A wait for the client.
#[derive(Default)]
struct Wait {
    since: Option<Instant>,
    next_look: Option<Pin<Box<Sleep>>>,
}

impl Wait {
    /// Ready once the client's time is over.
    fn poll_over(&mut self, context: &mut Context<'_>, room: &Room) -> Poll<()> {
        let Some(since) = self.since else {
            self.next_look = None;
            return Poll::Pending;
        };
        loop {
            let look = self.next_look.get_or_insert_with(|| Box::pin(sleep(LOOK)));
            if look.as_mut().poll(context).is_pending() {
                return Poll::Pending;
            }
            self.next_look = None;
            let patience = if room.is_wanted() { PATIENCE_SHORT } else { PATIENCE };
            if since.elapsed() >= patience {
                return Poll::Ready(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::room::ROOM_BYTES;

    /// Imitates a body with this many parts, whose client reads one part in each `pace`.
    async fn answer(parts: u32, pace: Duration) {
        for _ in 0..parts {
            waits_for_client(true);
            // A body is not polled again before the part is read.
            sleep(pace).await;
        }
        waits_for_client(false);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_ends_when_its_client_takes_nothing_for_long() {
        let room = Arc::new(Room::default());
        let slow = until_abandoned(answer(5, PATIENCE - LOOK), room.clone());
        assert_eq!(slow.await, Some(()), "who takes a part now and then gets all");
        let begin = Instant::now();
        assert_eq!(until_abandoned(answer(5, 3 * PATIENCE), room.clone()).await, None);
        assert!(begin.elapsed() <= PATIENCE + LOOK, "{:?}", begin.elapsed());

        let idle = until_abandoned(sleep(10 * PATIENCE), room.clone());
        assert_eq!(idle.await, Some(()), "nothing is there for its client to take");

        // Another response waits for room.
        let all = room.take(ROOM_BYTES).await;
        let waiting = tokio::spawn({
            let room = room.clone();
            async move { drop(room.take(1).await) }
        });
        tokio::task::yield_now().await;
        let begin = Instant::now();
        assert_eq!(until_abandoned(answer(5, PATIENCE), room).await, None);
        assert!(begin.elapsed() <= PATIENCE_SHORT + LOOK, "{:?}", begin.elapsed());
        drop(all);
        waiting.await.expect("it got its room");
    }
}
