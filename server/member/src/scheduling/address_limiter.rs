// SPDX-License-Identifier: Apache-2.0
//! Bounds how many callers are served at a time.
//!
//! Owns      the number of permits, and how many of them one address may have.
//! Holds     an address with many callers takes no permit from other addresses.
//! Never     bounds how long a caller waits: the caller does that.

use parking_lot::Mutex;
use std::{collections::HashMap, sync::Arc};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A semaphore with a lower limit for each address.
pub(crate) struct AddressLimiter {
    all: Arc<Semaphore>,
    of_one: usize,
    /// The permits of each address whose callers have one or wait for one.
    by_address: Mutex<HashMap<Box<str>, Arc<Semaphore>>>,
}

/// One permit. Dropping it frees the permit.
pub(crate) struct AddressPermit {
    _permit: OwnedSemaphorePermit,
    _of_address: OwnedSemaphorePermit,
}

impl AddressLimiter {
    pub(crate) fn new(all: usize, of_one: usize) -> AddressLimiter {
        AddressLimiter { all: Arc::new(Semaphore::new(all)), of_one, by_address: Mutex::default() }
    }

    /// Waits for a permit for a caller from this address.
    pub(crate) async fn acquire(&self, address: &str) -> AddressPermit {
        let own = {
            let mut by_address = self.by_address.lock();
            // Each permit and each waiting caller holds a reference. Without any the address can be forgotten.
            by_address.retain(|_, limiter| Arc::strong_count(limiter) > 1);
            let own =
                by_address.entry(address.into()).or_insert_with(|| Arc::new(Semaphore::new(self.of_one)));
            own.clone()
        };
        let _of_address = own.acquire_owned().await.expect("it is never closed");
        let _permit = self.all.clone().acquire_owned().await.expect("it is never closed");
        AddressPermit { _permit, _of_address }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;

    #[tokio::test]
    async fn an_address_with_many_callers_takes_no_permit_from_others() {
        let limiter = AddressLimiter::new(4, 2);
        let mut flood: Vec<_> = (0..100).map(|_| Box::pin(limiter.acquire("10.0.0.1"))).collect();
        let taken: Vec<AddressPermit> = flood.iter_mut().filter_map(|permit| permit.now_or_never()).collect();
        assert_eq!(taken.len(), 2);
        let other = limiter.acquire("10.0.0.2").now_or_never();
        assert!(other.is_some(), "it does not wait for them");
        drop(taken);
        let taken: Vec<AddressPermit> =
            flood[2..].iter_mut().filter_map(|permit| permit.now_or_never()).collect();
        assert_eq!(taken.len(), 2, "then the next ones have theirs");
        drop((flood, taken, other));
        let _permit = limiter.acquire("10.0.0.3").await;
        assert_eq!(limiter.by_address.lock().len(), 1, "what is over is forgotten");
    }
}
