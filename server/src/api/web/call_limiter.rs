// SPDX-License-Identifier: Apache-2.0
//! The permits for calls over plain HTTP, on all connections together.
//!
//! Owns      the share of an address, and the time for which a call waits for a permit.
//! Holds     1. calls that may last for ever have permits of their own, so they never hold up one that ends;
//!           2. an address takes no more permits than it leaves free.

use parking_lot::Mutex;
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::{sync::Notify, time::timeout};
use tonic::Status;

const WAIT_TIMEOUT: Duration = Duration::from_secs(10);
const FULL: &str = "too many calls over plain HTTP: close some, or raise --max-concurrent-streams";

pub(crate) struct HttpCallLimiter {
    finite: Arc<PermitPool>,
    endless: Arc<PermitPool>,
}

struct PermitPool {
    state: Mutex<PermitCounts>,
    released: Notify,
}

struct PermitCounts {
    free: usize,
    addresses: HashMap<Box<str>, AddressShare>,
}

#[derive(Default)]
struct AddressShare {
    held: usize,
    /// The calls that have a permit or wait for one.
    calls: usize,
    /// Only the holder looks for a permit, so a release wakes one call of each address.
    first: Arc<tokio::sync::Mutex<()>>,
}

/// The permit of a call. Dropping it frees it.
pub(super) struct CallPermit {
    pool: Arc<PermitPool>,
    address: Box<str>,
    is_held: bool,
}

impl HttpCallLimiter {
    /// Makes twice `count` permits of each kind. An address alone takes half, so it gets `count`, as in etcd.
    pub(crate) fn new(count: usize) -> HttpCallLimiter {
        let pool = || {
            let state = Mutex::new(PermitCounts { free: 2 * count, addresses: HashMap::new() });
            Arc::new(PermitPool { state, released: Notify::new() })
        };
        HttpCallLimiter { finite: pool(), endless: pool() }
    }

    /// Waits for a permit. The address has no port.
    pub(super) async fn acquire(&self, address: &str, is_endless: bool) -> Result<CallPermit, Status> {
        let pool = if is_endless { &self.endless } else { &self.finite };
        let first = {
            let mut state = pool.state.lock();
            let share = state.addresses.entry(address.into()).or_default();
            share.calls += 1;
            share.first.clone()
        };
        let mut permit = CallPermit { pool: pool.clone(), address: address.into(), is_held: false };
        let taken = async {
            let _first = first.lock().await;
            loop {
                let released = pool.released.notified();
                if permit.try_take() {
                    return;
                }
                released.await;
            }
        };
        timeout(WAIT_TIMEOUT, taken).await.map_err(|_| Status::resource_exhausted(FULL))?;
        Ok(permit)
    }
}

impl CallPermit {
    fn try_take(&mut self) -> bool {
        let PermitCounts { free, addresses } = &mut *self.pool.state.lock();
        let share = addresses.get_mut(&self.address).expect("an address stays while it has calls");
        self.is_held = share.held < *free;
        if self.is_held {
            share.held += 1;
            *free -= 1;
        }
        self.is_held
    }
}

impl Drop for CallPermit {
    fn drop(&mut self) {
        let PermitCounts { free, addresses } = &mut *self.pool.state.lock();
        let share = addresses.get_mut(&self.address).expect("an address stays while it has calls");
        share.calls -= 1;
        if self.is_held {
            share.held -= 1;
            *free += 1;
            self.pool.released.notify_waiters();
        }
        if share.calls == 0 {
            addresses.remove(&self.address);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;
    use tokio::time::Instant;

    #[tokio::test(start_paused = true)]
    async fn an_address_alone_gets_the_whole_count_and_waits_a_limited_time_for_more() {
        let (calls, start) = (HttpCallLimiter::new(4), Instant::now());
        let greedy = join_all((0..8).map(|_| calls.acquire("a", true))).await;
        assert_eq!((greedy.iter().flatten().count(), start.elapsed()), (4, WAIT_TIMEOUT));
        assert!(calls.acquire("b", true).await.is_ok() && calls.acquire("a", false).await.is_ok());
        drop(greedy);
        assert!(calls.endless.state.lock().addresses.is_empty());
    }
}
