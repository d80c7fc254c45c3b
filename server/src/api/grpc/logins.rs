// SPDX-License-Identifier: Apache-2.0
//! The queue in which the logins of an address wait before their passwords are compared.
//!
//! Owns      the rate limit on password guesses of one address, and how many of its logins may run at once.
//! Holds     1. an attempt counts before its password is compared, so a caller that disconnects early has still used
//!              it. If the password was right, the attempt is given back. So only wrong guesses slow an address down;
//!           2. an address gets at most as many permits as are still free, so that the next address also gets one;
//!           3. the user names of an address take turns, and one name cannot take its last permits. So the clients of
//!              one user with an outdated password do not lock out the others behind their load balancer;
//!           4. the number of remembered addresses and names is bounded.
//! Never     looks at a password, or knows whether a user exists.

use super::auth::FAILURES_BURST;
use cairn_common::bucket::TokenBucket;
use cairn_core::{RETRY_ELSEWHERE, RpcError};
use cairn_host::net::transport::buckets::address;
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    hash::BuildHasher as _,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

/// At most this many logins run at once. A single address gets at most half of them.
const PERMITS: usize = 2048;
/// An address keeps about half of this many permits for the names that have fewer than [`SHORT_QUEUE`] logins waiting.
const PERMITS_RESERVED: usize = 32;
const SHORT_QUEUE: usize = 4;
/// At most this many addresses are counted.
const ADDRESSES_MAX: usize = 4096;

/// The logins of all addresses.
pub struct LoginLimiter {
    /// After the burst, this many wrong passwords are compared per second; 0 sets no limit.
    rate: u32,
    taken: AtomicUsize,
    by_address: Mutex<HashMap<Box<str>, Arc<AddressLogins>>>,
    /// The queues by a hash of address and name, because a name can be as long as a request. Each waiting login has a
    /// reference to its queue, so [`PERMITS`] bounds their number.
    by_name: Mutex<HashMap<u64, Weak<NameQueue>>>,
}

/// The login that holds this lock waits in the queue of its address. The others of its name wait for the lock.
type NameQueue = tokio::sync::Mutex<()>;

struct AddressLogins {
    taken: AtomicUsize,
    /// Each attempt that counts has taken a token.
    bucket: Mutex<TokenBucket<std::time::Instant>>,
    /// The login that waits for the bucket holds this lock. The others wait for the lock, in order.
    first: tokio::sync::Mutex<()>,
    refunded: Notify,
}

/// An active login. Dropping it frees its permit, but its attempt still counts.
pub struct LoginPermit<'a> {
    logins: &'a LoginLimiter,
    address: Arc<AddressLogins>,
}

impl Drop for LoginPermit<'_> {
    fn drop(&mut self) {
        self.address.taken.fetch_sub(1, Relaxed);
        self.logins.taken.fetch_sub(1, Relaxed);
    }
}

impl LoginLimiter {
    pub fn new(rate: u32) -> LoginLimiter {
        LoginLimiter {
            rate,
            taken: AtomicUsize::new(0),
            by_address: Mutex::default(),
            by_name: Mutex::default(),
        }
    }

    /// Gives a login a permit. Returns `None` if its address has its share, or if no permit is free.
    pub fn begin(&self, remote: &str) -> Option<LoginPermit<'_>> {
        let mut by_address = self.by_address.lock();
        let address = address(remote);
        if by_address.len() >= ADDRESSES_MAX && !by_address.contains_key(address) {
            Self::forget(&mut by_address);
        }
        let new = || Arc::new(AddressLogins::new(self.rate));
        let address = by_address.entry(address.into()).or_insert_with(new).clone();
        // This lock keeps other logins from taking a permit meanwhile.
        if address.taken.load(Relaxed) >= self.free_permits() {
            return None;
        }
        address.taken.fetch_add(1, Relaxed);
        self.taken.fetch_add(1, Relaxed);
        Some(LoginPermit { logins: self, address })
    }

    fn free_permits(&self) -> usize {
        PERMITS.saturating_sub(self.taken.load(Relaxed))
    }

    /// Makes room for a new address: forgets those without counted attempts. If that is not enough, forgets all
    /// without an active login.
    fn forget(by_address: &mut HashMap<Box<str>, Arc<AddressLogins>>) {
        let now = Instant::now().into_std();
        by_address
            .retain(|_, address| !address.bucket.lock().is_full(now) || address.taken.load(Relaxed) > 0);
        if by_address.len() >= ADDRESSES_MAX {
            by_address.retain(|_, address| address.taken.load(Relaxed) > 0);
        }
    }
}

impl AddressLogins {
    fn new(rate: u32) -> AddressLogins {
        let bucket = TokenBucket::full(rate.into(), FAILURES_BURST.into(), Instant::now().into_std());
        AddressLogins {
            taken: AtomicUsize::new(0),
            bucket: Mutex::new(bucket),
            first: tokio::sync::Mutex::new(()),
            refunded: Notify::new(),
        }
    }
}

impl LoginPermit<'_> {
    /// Waits for the turn of a user name, and then for the attempt.
    ///
    /// # Errors
    /// [`RETRY_ELSEWHERE`] if the name has a long queue, and its address is about to run out of permits.
    pub(super) async fn wait_for_turn(&self, name: &str) -> Result<(), RpcError> {
        if self.logins.rate == 0 {
            return Ok(());
        }
        let queue = self.queue_of(name);
        let is_crowded = self.address.taken.load(Relaxed) + PERMITS_RESERVED > self.logins.free_permits();
        if is_crowded && Arc::strong_count(&queue) > SHORT_QUEUE {
            return Err(RETRY_ELSEWHERE);
        }
        let _turn = queue.lock().await;
        self.wait_for_attempt().await;
        Ok(())
    }

    fn queue_of(&self, name: &str) -> Arc<NameQueue> {
        let mut by_name = self.logins.by_name.lock();
        let key = by_name.hasher().hash_one((Arc::as_ptr(&self.address), name));
        if let Some(queue) = by_name.get(&key).and_then(Weak::upgrade) {
            return queue;
        }
        by_name.retain(|_, queue| queue.strong_count() > 0);
        let queue = Arc::default();
        by_name.insert(key, Arc::downgrade(&queue));
        queue
    }

    /// Waits until the password may be compared. From then on the attempt counts.
    pub(crate) async fn wait_for_attempt(&self) {
        if self.logins.rate == 0 {
            return;
        }
        let _first = self.address.first.lock().await;
        loop {
            let refunded = self.address.refunded.notified();
            let attempt = self.address.bucket.lock().try_take(Instant::now().into_std(), 1);
            let Err(wait) = attempt else { return };
            tokio::select! {
                () = sleep(wait) => {}
                () = refunded => {}
            }
        }
    }

    /// Takes the attempt back, because the password was right or was never compared.
    pub(crate) fn refund(&self) {
        self.address.bucket.lock().give_back(1);
        self.address.refunded.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;
    use std::time::Duration;
    use tokio::time::timeout;

    const RATE: u32 = 10;

    /// Starts `calls` logins from one address at once, each with a wrong password and a caller that leaves after
    /// `timeout_after`. Returns how many passwords were compared.
    async fn guess(logins: &LoginLimiter, calls: usize, timeout_after: Duration) -> usize {
        let one = async |_| {
            let login = logins.begin("10.0.0.1:1").expect("a place");
            usize::from(timeout(timeout_after, login.wait_for_turn("batch")).await == Ok(Ok(())))
        };
        join_all((0..calls).map(one)).await.into_iter().sum()
    }

    #[tokio::test(start_paused = true)]
    async fn as_many_guesses_are_compared_however_many_come_at_once_and_hang_up() {
        for calls in [100, 1000] {
            let logins = LoginLimiter::new(RATE);
            assert_eq!(guess(&logins, calls, Duration::from_millis(50)).await, 50, "the burst");
            assert_eq!(guess(&logins, calls, Duration::from_secs(2)).await, 20, "ten a second");
            assert_eq!(logins.taken.load(Relaxed), 0, "no place stays taken");
        }
        assert_eq!(guess(&LoginLimiter::new(0), 1000, Duration::ZERO).await, 1000, "no bound");
    }

    #[tokio::test(start_paused = true)]
    async fn right_passwords_of_one_address_do_not_wait_for_each_other() {
        let logins = LoginLimiter::new(RATE);
        let begin = Instant::now();
        let one = async |_| {
            let login = logins.begin("10.0.0.1:1").expect("a place");
            login.wait_for_turn("shop").await.expect("a place in the queue");
            tokio::task::yield_now().await;
            login.refund();
        };
        join_all((0..1000).map(one)).await;
        assert_eq!(begin.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn another_name_waits_for_one_guess_however_many_are_queued() {
        let logins = LoginLimiter::new(RATE);
        let outdated = async |_| {
            let Some(login) = logins.begin("10.0.0.1:1") else { return };
            drop(timeout(Duration::from_secs(5), login.wait_for_turn("batch")).await);
        };
        let other = async {
            sleep(Duration::from_millis(10)).await;
            let begin = Instant::now();
            let login = logins.begin("10.0.0.1:2").expect("a permit is left");
            login.wait_for_turn("shop").await.expect("its queue is short");
            begin.elapsed()
        };
        let (_, waited) = tokio::join!(join_all((0..PERMITS).map(outdated)), other);
        assert!(waited <= Duration::from_secs(2) / RATE, "{waited:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn names_share_the_rate_of_their_address_and_are_forgotten() {
        let logins = LoginLimiter::new(RATE);
        let one = async |number: usize| {
            let login = logins.begin("10.0.0.1:1").expect("a place");
            timeout(Duration::from_millis(50), login.wait_for_turn(&number.to_string())).await.is_ok()
        };
        assert_eq!(join_all((0..200).map(one)).await.into_iter().filter(|&compared| compared).count(), 50);
        one(0).await;
        assert_eq!(logins.by_name.lock().len(), 1);
    }

    #[test]
    fn an_address_takes_as_many_permits_as_it_leaves_free() {
        let logins = LoginLimiter::new(RATE);
        let take = |remote: &str| std::iter::from_fn(|| logins.begin(remote)).collect::<Vec<_>>();
        let first = take("10.0.0.1:1");
        assert_eq!(first.len(), PERMITS / 2);
        assert!(logins.begin("10.0.0.1:2").is_none(), "another port is the same address");
        assert_eq!(take("10.0.0.2:1").len(), PERMITS / 4);
        drop(first);
        assert_eq!(take("10.0.0.3:1").len(), PERMITS / 2, "those of the second are free again too");
    }

    #[test]
    fn addresses_beyond_a_bound_are_not_remembered() {
        let logins = LoginLimiter::new(RATE);
        let held = logins.begin("held:1").expect("a place");
        for address in 0..2 * ADDRESSES_MAX {
            let login = logins.begin(&format!("h{address}:1")).expect("a place");
            assert!(login.address.bucket.lock().try_take(Instant::now().into_std(), 1).is_ok());
        }
        assert!(logins.by_address.lock().len() <= ADDRESSES_MAX);
        assert!(Arc::ptr_eq(&held.address, &logins.begin("held:2").expect("a place").address));
    }
}
