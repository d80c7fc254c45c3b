// SPDX-License-Identifier: Apache-2.0
//! The room for responses: a limit on the memory of responses that clients have not read yet.
//!
//! Owns      the number of bytes in responses that were made and not read yet.
//! Holds     1. all responses above [`FREE_BYTES`] together use at most [`ROOM_BYTES`]. A smaller one costs no more
//!              than its stream;
//!           2. a response that finds no room waits in order of arrival, and holds no data meanwhile;
//!           3. once half of the room is taken, a response only ends after its client has read all of it. Until then
//!              the stream can be ended, which frees its share.
//! Never     interprets a response.

use bytes::Bytes;
use std::{
    future::Future as _,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// The limit for the unread responses of all clients together.
pub const ROOM_BYTES: usize = 256 << 20;
/// A response up to this size needs no room.
pub const FREE_BYTES: usize = 4 << 10;
/// The room is ample while less than this is taken.
const AMPLE_BYTES: usize = 4 << 20;
/// The room is counted in units of this size.
const UNIT_BYTES: usize = 1 << 10;

/// The room for the responses of all clients.
pub struct Room {
    units: Arc<Semaphore>,
    waiting: AtomicUsize,
}

/// A part of the room. Dropping it frees it.
#[derive(Debug)]
pub struct Share {
    _permit: OwnedSemaphorePermit,
    /// True if more than half of the room was taken at that time.
    tight: bool,
}

impl Default for Room {
    fn default() -> Room {
        Room { units: Arc::new(Semaphore::new(ROOM_BYTES / UNIT_BYTES)), waiting: AtomicUsize::new(0) }
    }
}

fn units(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(UNIT_BYTES).clamp(1, ROOM_BYTES / UNIT_BYTES)).expect("the room has fewer")
}

impl Room {
    /// Takes room if it is free now.
    pub fn try_take(&self, bytes: usize) -> Option<Share> {
        self.units.clone().try_acquire_many_owned(units(bytes)).ok().map(|permit| self.share(permit))
    }

    fn share(&self, permit: OwnedSemaphorePermit) -> Share {
        Share { _permit: permit, tight: self.taken() > ROOM_BYTES / 2 }
    }

    /// Waits for room. A response that is larger than the whole room gets all of it.
    pub async fn take(&self, bytes: usize) -> Share {
        if let Some(share) = self.try_take(bytes) {
            return share;
        }
        /// Counts a waiting response, and stops counting if it gives up.
        struct Waiting<'r>(&'r AtomicUsize);
        impl Drop for Waiting<'_> {
            fn drop(&mut self) {
                self.0.fetch_sub(1, Relaxed);
            }
        }
        self.waiting.fetch_add(1, Relaxed);
        let _waiting = Waiting(&self.waiting);
        let permit = self.units.clone().acquire_many_owned(units(bytes)).await;
        self.share(permit.expect("the room is never closed"))
    }

    /// Returns true if a response waits for room.
    pub fn is_wanted(&self) -> bool {
        self.waiting.load(Relaxed) > 0
    }

    /// Returns true while so little is taken that a response may read far ahead of its client.
    pub fn is_ample(&self) -> bool {
        self.taken() < AMPLE_BYTES
    }

    /// The number of bytes that are taken.
    pub fn taken(&self) -> usize {
        ROOM_BYTES - self.units.available_permits() * UNIT_BYTES
    }
}

/// Bytes that were handed out for sending, with their share of the room.
struct Held {
    bytes: Bytes,
    _share: Arc<Share>,
    /// When this is dropped, the other end learns that the bytes are gone.
    _gone: Option<oneshot::Sender<()>>,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The bytes of a response that were handed out last.
#[derive(Default)]
pub struct GivenOut(Option<oneshot::Receiver<()>>);

impl GivenOut {
    /// Returns the same bytes. They free their share once they are sent or dropped.
    pub fn hold(&mut self, bytes: Bytes, share: &Arc<Share>) -> Bytes {
        let (gone, is_gone) = if share.tight { Some(oneshot::channel()).unzip() } else { (None, None) };
        self.0 = is_gone;
        Bytes::from_owner(Held { bytes, _share: share.clone(), _gone: gone })
    }

    /// Waits until the client has read the last bytes. Returns at once if the room has enough space.
    pub fn poll_taken(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if let Some(is_gone) = &mut self.0 {
            // Nothing is ever sent: the sender is only dropped.
            let _ended = ready!(Pin::new(is_gone).poll(context));
            self.0 = None;
        }
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;
    use std::future::poll_fn;

    #[tokio::test]
    async fn who_finds_no_room_waits_until_others_were_taken() {
        let room = Room::default();
        let all = Arc::new(room.take(2 * ROOM_BYTES).await);
        assert_eq!((room.taken(), room.is_wanted()), (ROOM_BYTES, false));
        let mut given_out = GivenOut::default();
        let (first, rest) = (given_out.hold("first".into(), &all), given_out.hold("rest".into(), &all));
        drop(all);
        let mut next = Box::pin(room.take(1));
        assert!(next.as_mut().now_or_never().is_none() && room.is_wanted());
        drop(first);
        assert!(next.as_mut().now_or_never().is_none(), "a part of the answer is still there");
        let mut taken = poll_fn(|context| given_out.poll_taken(context));
        assert!((&mut taken).now_or_never().is_none(), "the stream stays until it is sent");
        drop(rest);
        assert!(taken.now_or_never().is_some());
        assert!(next.as_mut().now_or_never().is_some());
        assert!(!room.is_wanted());
        assert!(room.try_take(ROOM_BYTES).is_some(), "all is free again");
    }
}
