// SPDX-License-Identifier: Apache-2.0
//! The room for responses: one client's view of the budget's pool for responses that were not read yet.
//!
//! Owns      the reservation of a response, from before it is made until its last byte is sent.
//! Holds     1. a response above [`FREE_BYTES`] has a reservation. A smaller one costs no more than its stream;
//!           2. a response that finds no room waits, and holds no data meanwhile;
//!           3. once the room is tight, a response only ends after its client has read all of it. Until then the
//!              stream can be ended, which frees its share.
//! Never     interprets a response.

use crate::memory::{Account, MemoryBudget, MemoryPool, Reservation};
use bytes::Bytes;
use std::{
    future::Future as _,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};
use tokio::sync::oneshot;

#[doc(hidden)]
pub use crate::compat::aliases::net_transport_response_memory::*;

/// The size of a default room, and of the pool for responses in the largest default budget.
pub const ROOM_BYTES: usize = 256 << 20;
/// A response up to this size needs no room.
pub const FREE_BYTES: usize = 4 << 10;
/// The room is ample while less than this is taken.
const AMPLE_BYTES: usize = 4 << 20;
/// The room is tight once all clients together hold the first part of it, or one holds the second.
const TIGHT_PARTS: (usize, usize) = (2, 8);

/// The room for the responses of a client. The default one has a budget of its own, and may use all of it.
#[derive(Clone)]
pub struct Room(Account);

/// A part of the room. Dropping it frees it.
#[derive(Debug)]
pub struct ResponseShare {
    reservation: Reservation,
    /// True if the room was tight at that time.
    tight: bool,
}

impl Default for Room {
    fn default() -> Room {
        Room(Account::unlimited(&MemoryBudget::with_pool_size(MemoryPool::Responses, ROOM_BYTES)))
    }
}

impl Room {
    pub(crate) fn new(account: Account) -> Room {
        Room(account)
    }

    pub(crate) fn account(&self) -> &Account {
        &self.0
    }

    /// Takes room if it is free now.
    pub fn try_take(&self, bytes: usize) -> Option<ResponseShare> {
        self.0
            .try_reserve(MemoryPool::Responses, self.counted(bytes))
            .map(|reservation| self.share(reservation))
    }

    /// Waits for room. In a default room, a response that is larger than the whole room gets all of it.
    pub async fn take(&self, bytes: usize) -> ResponseShare {
        self.share(self.0.reserve(MemoryPool::Responses, self.counted(bytes)).await)
    }

    /// Counts a response that cannot be made again, even beyond the client's share.
    pub(crate) fn charge(&self, bytes: usize) -> ResponseShare {
        self.share(self.0.charge(MemoryPool::Responses, bytes))
    }

    fn counted(&self, bytes: usize) -> usize {
        if self.0.is_limited() { bytes } else { bytes.min(self.0.budget().size(MemoryPool::Responses)) }
    }

    fn share(&self, reservation: Reservation) -> ResponseShare {
        let size = self.0.budget().size(MemoryPool::Responses);
        let tight =
            self.taken() > size / TIGHT_PARTS.0 || self.0.used(MemoryPool::Responses) > size / TIGHT_PARTS.1;
        ResponseShare { reservation, tight }
    }

    /// Returns true if a response of another client waits for the room that this one has taken.
    pub fn is_wanted(&self) -> bool {
        self.0.is_contended(MemoryPool::Responses)
            || !self.0.is_limited() && self.0.has_waiters(MemoryPool::Responses)
    }

    /// Returns true while this client must make no further response, because it has used up its share.
    pub(crate) fn is_congested(&self) -> bool {
        self.0.has_waiters(MemoryPool::Responses) || self.0.is_over_share(MemoryPool::Responses)
    }

    /// Returns true while so little is taken that a response may read far ahead of its client.
    pub fn is_ample(&self) -> bool {
        self.taken() < AMPLE_BYTES
    }

    /// The number of bytes that all clients have taken.
    pub fn taken(&self) -> usize {
        self.0.budget().used(MemoryPool::Responses)
    }
}

impl ResponseShare {
    /// Sets the size to that of the response which was made.
    pub(crate) fn resized(mut self, bytes: usize) -> ResponseShare {
        self.reservation.resize(bytes);
        self
    }
}

/// Bytes that were handed out for sending, with their share of the room.
struct SharedBytes {
    bytes: Bytes,
    _share: Arc<ResponseShare>,
    /// When this is dropped, the other end learns that the bytes are gone.
    _gone: Option<oneshot::Sender<()>>,
}

impl AsRef<[u8]> for SharedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The bytes of a response that were handed out last.
#[derive(Default)]
pub struct InFlightBytes(Option<oneshot::Receiver<()>>);

impl InFlightBytes {
    /// Returns the same bytes. They free their share once they are sent or dropped.
    pub fn hold(&mut self, bytes: Bytes, share: &Arc<ResponseShare>) -> Bytes {
        let (gone, is_gone) = if share.tight { Some(oneshot::channel()).unzip() } else { (None, None) };
        self.0 = is_gone;
        Bytes::from_owner(SharedBytes { bytes, _share: share.clone(), _gone: gone })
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
    async fn a_response_without_memory_waits_until_others_were_read() {
        let room = Room::default();
        let all = Arc::new(room.take(2 * ROOM_BYTES).await);
        assert_eq!((room.taken(), room.is_wanted()), (ROOM_BYTES, false));
        let mut in_flight = InFlightBytes::default();
        let (first, rest) = (in_flight.hold("first".into(), &all), in_flight.hold("rest".into(), &all));
        drop(all);
        let mut next = Box::pin(room.take(1));
        assert!(next.as_mut().now_or_never().is_none() && room.is_wanted());
        drop(first);
        assert!(next.as_mut().now_or_never().is_none(), "a part of the answer is still there");
        let mut taken = poll_fn(|context| in_flight.poll_taken(context));
        assert!((&mut taken).now_or_never().is_none(), "the stream stays until it is sent");
        drop(rest);
        assert!(taken.now_or_never().is_some());
        assert!(next.as_mut().now_or_never().is_some());
        assert!(!room.is_wanted());
        assert!(room.try_take(ROOM_BYTES).is_some(), "all is free again");
    }
}
