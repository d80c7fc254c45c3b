// SPDX-License-Identifier: Apache-2.0
//! The memory of responses that their clients have not read yet.
//!
//! Owns      the reservation of a response, from before it is made until its last byte is sent.
//! Holds     1. a response above [`FREE_BYTES`] has a reservation. A smaller one costs no more than its stream;
//!           2. a response that finds no memory waits, and holds no data meanwhile;
//!           3. once the pool is tight, a response only ends after its client has read all of it. Until then the
//!              stream can be ended, which frees its share.

use crate::memory::{Account, MemoryPool::Responses, Reservation};
use bytes::Bytes;
use std::{
    future::Future as _,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};
use tokio::sync::oneshot;

/// A response up to this size needs no reservation.
pub const FREE_BYTES: usize = 4 << 10;
/// Responses may read ahead while less than this is reserved.
const AMPLE_BYTES: usize = 4 << 20;
/// The pool is tight once all clients together hold the first part of it, or one holds the second.
const TIGHT_PARTS: (usize, usize) = (2, 8);

/// The reservation of a response. Dropping it frees it.
#[derive(Debug)]
pub struct ResponseShare {
    reservation: Reservation,
    /// True if the pool was tight when the reservation was made.
    tight: bool,
}

impl Account {
    /// Reserves a response if that is possible now.
    pub fn try_reserve_response(&self, bytes: usize) -> Option<ResponseShare> {
        self.try_reserve(Responses, self.clamp_to_pool(bytes)).map(ResponseShare::new)
    }

    /// Waits for the memory of a response.
    pub async fn reserve_response(&self, bytes: usize) -> ResponseShare {
        ResponseShare::new(self.reserve(Responses, self.clamp_to_pool(bytes)).await)
    }

    /// Counts a response that cannot be made again, even beyond the client's share.
    pub fn charge_response(&self, bytes: usize) -> ResponseShare {
        ResponseShare::new(self.charge(Responses, bytes))
    }

    /// With an unlimited account, a response that is larger than the pool gets all of it.
    fn clamp_to_pool(&self, bytes: usize) -> usize {
        if self.is_limited() { bytes } else { bytes.min(self.budget().size(Responses)) }
    }

    /// Returns true if a response of another client waits for the memory that this one holds.
    pub(crate) fn blocks_responses(&self) -> bool {
        self.is_contended(Responses) || (!self.is_limited() && self.has_waiters(Responses))
    }

    /// Returns true while this client must make no further response, because it has used up its share.
    pub fn is_congested(&self) -> bool {
        self.has_waiters(Responses) || self.is_over_share(Responses)
    }

    /// Returns true while so little is reserved that a response may read far ahead of its client.
    pub fn may_read_ahead(&self) -> bool {
        self.budget().used(Responses) < AMPLE_BYTES
    }
}

impl ResponseShare {
    fn new(reservation: Reservation) -> ResponseShare {
        let account = reservation.account();
        let budget = reservation.account().budget();
        let size = budget.size(Responses);
        let tight =
            budget.used(Responses) > size / TIGHT_PARTS.0 || account.used(Responses) > size / TIGHT_PARTS.1;
        ResponseShare { reservation, tight }
    }

    /// Sets the size to that of the response which was made.
    pub fn resized(mut self, bytes: usize) -> ResponseShare {
        self.reservation.resize(bytes);
        self
    }
}

/// Bytes that were handed out for sending, with their reservation.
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

    /// Waits until the client has read the last bytes. Returns at once unless the pool was tight.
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
pub(super) const TEST_POOL_BYTES: usize = 256 << 20;

/// Returns an account that may use the whole pool for responses, of a budget of its own.
#[cfg(test)]
pub(super) fn test_account() -> Account {
    Account::unlimited(&crate::memory::MemoryBudget::with_pool_size(Responses, TEST_POOL_BYTES))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;
    use std::future::poll_fn;

    #[tokio::test]
    async fn a_response_without_memory_waits_until_others_were_read() {
        let account = test_account();
        let all = Arc::new(account.reserve_response(2 * TEST_POOL_BYTES).await);
        assert_eq!((account.budget().used(Responses), account.blocks_responses()), (TEST_POOL_BYTES, false));
        let mut in_flight = InFlightBytes::default();
        let (first, rest) = (in_flight.hold("first".into(), &all), in_flight.hold("rest".into(), &all));
        drop(all);
        let mut next = Box::pin(account.reserve_response(1));
        assert!(next.as_mut().now_or_never().is_none() && account.blocks_responses());
        drop(first);
        assert!(next.as_mut().now_or_never().is_none(), "a part of the answer is still there");
        let mut taken = poll_fn(|context| in_flight.poll_taken(context));
        assert!((&mut taken).now_or_never().is_none(), "the stream stays until it is sent");
        drop(rest);
        assert!(taken.now_or_never().is_some());
        assert!(next.as_mut().now_or_never().is_some());
        assert!(!account.blocks_responses());
        assert!(account.try_reserve_response(TEST_POOL_BYTES).is_some(), "all is free again");
    }
}
