// SPDX-License-Identifier: Apache-2.0
//! Limits the requests that are on their way through the log.
//!
//! Owns      the bytes of requests that are proposed and not yet answered.
//! Holds     1. a request is refused at once while more than [`GAP_MAX`] entries are committed and not applied
//!              (LIMIT-4): the state does not keep up, and waiting would hide that;
//!           2. requests beyond [`BYTES_MAX`] wait in the order in which they came, so this limit bounds every queue
//!              after the proposal.
//! Never     counts the member's own few proposals.

use cairn_core::{RETRY_ELSEWHERE, Refusal};
use cairn_proto::errors;
use tokio::sync::Semaphore;

/// Most entries that may be committed and not applied (LIMIT-4).
const GAP_MAX: u64 = 5000;
/// Most bytes of requests between proposal and answer.
const BYTES_MAX: usize = 64 << 20;
/// The semaphore counts in units of this size. A request takes one at least.
const UNIT: usize = 1 << 10;

pub(in crate::member) struct Admission {
    units: Semaphore,
}

impl Default for Admission {
    fn default() -> Admission {
        Admission { units: Semaphore::new(BYTES_MAX / UNIT) }
    }
}

impl Admission {
    /// Waits for room for a request of `bytes`. `gap` is how many entries the state is behind. Returns the units that
    /// the caller later gives back with [`Admission::leave`].
    pub async fn enter(&self, bytes: usize, gap: u64) -> Result<u32, Refusal> {
        if gap > GAP_MAX {
            return Err(errors::REQUEST_TOO_MANY_REQUESTS);
        }
        let units = (bytes / UNIT + 1).min(BYTES_MAX / UNIT) as u32;
        match self.units.acquire_many(units).await {
            Ok(permit) => {
                permit.forget();
                Ok(units)
            }
            Err(_) => Err(RETRY_ELSEWHERE),
        }
    }

    /// Returns the bytes of the requests that are on their way, in whole units.
    pub fn bytes(&self) -> u64 {
        (BYTES_MAX - self.units.available_permits().min(BYTES_MAX / UNIT) * UNIT) as u64
    }

    pub fn leave(&self, units: u32) {
        self.units.add_permits(units as usize);
    }

    /// Refuses all callers that wait, and all later ones.
    pub fn close(&self) {
        self.units.close();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: LIMIT-4, RT-6, SR-7
    #[tokio::test]
    async fn a_state_that_is_more_than_five_thousand_entries_behind_refuses() {
        let admission = Admission::default();
        assert_eq!(admission.enter(1, GAP_MAX).await, Ok(1));
        assert_eq!(admission.bytes(), UNIT as u64);
        let refused = admission.enter(1, GAP_MAX + 1).await.expect_err("the gap is too wide");
        assert_eq!((refused.code, refused.text), (2, "etcdserver: too many requests"));
    }

    #[tokio::test]
    async fn bytes_beyond_the_bound_wait_until_others_have_left() {
        let admission = Admission::default();
        let first = admission.enter(BYTES_MAX, 0).await.expect("all there is");
        let second = admission.enter(1, 0);
        tokio::pin!(second);
        assert!(now(&mut second).await.is_none(), "nothing is left");
        admission.leave(first);
        assert_eq!(second.await, Ok(1));
    }

    /// Returns the output of a future if it is ready now.
    async fn now<F: Future + Unpin>(future: &mut F) -> Option<F::Output> {
        std::future::poll_fn(|context| {
            std::task::Poll::Ready(match std::pin::Pin::new(&mut *future).poll(context) {
                std::task::Poll::Ready(output) => Some(output),
                std::task::Poll::Pending => None,
            })
        })
        .await
    }
}
