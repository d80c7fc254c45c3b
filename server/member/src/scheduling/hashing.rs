// SPDX-License-Identifier: Apache-2.0
//! Hashes of the store. One is made at a time, and callers with the same request share it.
//!
//! Owns      the permit to make a hash, and the requests that wait for it.
//! Holds     1. one hash is made at a time, however many callers there are, and even if they have gone meanwhile: it
//!              reads the whole store;
//!           2. a hash is never older than its request: a caller does not share a hash that was begun before it
//!              asked.
//! Never     remembers a hash.

use cairn_core::RpcError;
use cairn_mvcc::HashDone;
use futures_util::{
    FutureExt as _,
    future::{BoxFuture, Shared, WeakShared},
};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The hash that a caller asks for.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct HashRequest {
    /// The revision, where 0 is the current one.
    pub revision: i64,
    /// Whether a hash that a compaction left is not good enough.
    pub is_fresh: bool,
}

type HashResult = Result<HashDone, RpcError>;
type HashFuture = BoxFuture<'static, HashResult>;

/// Lets one hash run at a time, and joins equal requests.
pub(crate) struct HashScheduler {
    permit: Arc<Semaphore>,
    /// How many hashes have begun.
    begun: AtomicU64,
    /// Requests that have not begun. There are never more than callers, because a request ends with its last
    /// caller.
    waiting: Mutex<HashMap<HashRequest, WeakShared<HashFuture>>>,
}

/// The permit to hash. The code that makes a hash drops it once the store is read, and not before.
pub(crate) type HashPermit = OwnedSemaphorePermit;

impl Default for HashScheduler {
    fn default() -> HashScheduler {
        HashScheduler {
            permit: Arc::new(Semaphore::new(1)),
            begun: AtomicU64::new(0),
            waiting: Mutex::default(),
        }
    }
}

impl HashScheduler {
    /// Returns the hash for a request. `make` computes it, once it has the permit.
    pub(crate) async fn request<F>(
        self: &Arc<Self>,
        request: HashRequest,
        make: impl FnOnce(HashPermit) -> F + Send + 'static,
    ) -> HashResult
    where
        F: Future<Output = HashResult> + Send + 'static,
    {
        self.join(request, make).await
    }

    /// Returns the number of the hash that is being made.
    pub(crate) fn running(&self) -> Option<u64> {
        (self.permit.available_permits() == 0).then(|| self.begun.load(Ordering::Relaxed))
    }

    fn join<F>(
        self: &Arc<Self>,
        request: HashRequest,
        make: impl FnOnce(HashPermit) -> F + Send + 'static,
    ) -> Shared<HashFuture>
    where
        F: Future<Output = HashResult> + Send + 'static,
    {
        let mut waiting = self.waiting.lock();
        if let Some(known) = waiting.get(&request).and_then(WeakShared::upgrade) {
            return known;
        }
        waiting.retain(|_, pending| pending.upgrade().is_some());
        let hashing = self.clone();
        let future = async move {
            let permit = hashing.permit.clone().acquire_owned().await.expect("it is never closed");
            hashing.begun.fetch_add(1, Ordering::Relaxed);
            hashing.waiting.lock().remove(&request);
            make(permit).await
        };
        let pending = future.boxed().shared();
        waiting.extend(pending.downgrade().map(|weak| (request, weak)));
        pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
    use tokio::sync::Notify;

    fn done(hash: u32) -> HashDone {
        HashDone { revision: 9, hash, compact_revision: -1, hash_revision: 9 }
    }

    #[tokio::test]
    async fn concurrent_hash_requests_share_one_read_and_run_one_at_a_time() {
        let hashing = Arc::new(HashScheduler::default());
        let (begun, at_once, goes_on) =
            (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)), Arc::new(Notify::new()));
        let request = |revision| {
            let (hashing, begun, at_once, goes_on) =
                (hashing.clone(), begun.clone(), at_once.clone(), goes_on.clone());
            tokio::spawn(async move {
                let request = HashRequest { revision, is_fresh: true };
                hashing
                    .request(request, move |permit| async move {
                        assert_eq!(at_once.fetch_add(1, SeqCst), 0, "one at a time");
                        let number = begun.fetch_add(1, SeqCst);
                        if number == 0 {
                            goes_on.notified().await;
                        }
                        at_once.fetch_sub(1, SeqCst);
                        drop(permit);
                        Ok(done(number as u32))
                    })
                    .await
            })
        };
        let first = request(0);
        while begun.load(SeqCst) == 0 {
            tokio::task::yield_now().await;
        }
        let later: Vec<_> = (0..200).map(|_| request(0)).collect();
        let other = request(7);
        for _ in 0..1000 {
            tokio::task::yield_now().await;
        }
        assert_eq!(begun.load(SeqCst), 1, "they wait");
        assert_eq!(hashing.running(), Some(1));
        goes_on.notify_one();
        assert_eq!(first.await.expect("no panic"), Ok(done(0)), "the first has its own");
        let later = join_all(later).await;
        assert!(
            later.into_iter().all(|response| response.expect("no panic") == Ok(done(1))),
            "the others share one"
        );
        assert_eq!(other.await.expect("no panic"), Ok(done(2)), "another question has another answer");
        assert_eq!((begun.load(SeqCst), hashing.running()), (3, None));
    }

    #[tokio::test]
    async fn a_request_whose_callers_have_gone_is_not_begun() {
        let hashing = Arc::new(HashScheduler::default());
        let request = HashRequest { revision: 0, is_fresh: false };
        let held = hashing.permit.clone().acquire_owned().await.expect("open");
        let gone = hashing.join(request, |_| async { panic!("nobody waits for it") });
        assert!(gone.clone().now_or_never().is_none());
        drop(gone);
        drop(held);
        let response = hashing.request(request, |_| async { Ok(done(5)) }).await;
        assert_eq!(response, Ok(done(5)));
        assert!(hashing.waiting.lock().is_empty());
    }
}
