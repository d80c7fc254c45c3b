// SPDX-License-Identifier: Apache-2.0
//! A client's share of the memory budget.
//!
//! Shares follow the load. An address or a user may hold [`GROUP_TIMES_FREE`] times what is free. What the stricter
//! of the two may still take is the headroom of a connection, and a connection may hold as much as its headroom. So a
//! newcomer always finds about as much as each greedy client holds.
//!
//! Owns      the rule for a reservation, and the order of the waiters.
//! Holds     1. the reservations of one connection are granted in the order in which they were asked for;
//!           2. all large reservations need the same headroom, so that smaller ones cannot starve a very large one. A
//!              pool is therefore overdrawn by at most one of them, apart from [`Account::charge`];
//!           3. a waiter uses no CPU time while nothing is released, because only a release can let it proceed.
//! Never     takes a lock for a reservation that need not wait.

use super::budget::{MemoryBudget, MemoryPool, PoolUsage};
use cairn_core::admission::ClientId;
use parking_lot::Mutex;
use std::{
    fmt,
    sync::{
        Arc,
        atomic::{
            AtomicU64, AtomicUsize,
            Ordering::{Relaxed, SeqCst},
            fence,
        },
    },
    time::Duration,
};
use tokio::{sync::Notify, time::sleep};

/// So one address or user gets at most three quarters of a pool.
const GROUP_TIMES_FREE: isize = 3;
/// A larger reservation needs `LARGE_PART` of the pool as headroom. That keeps memory for small ones.
const SMALL_BYTES: usize = 64 << 10;
const LARGE_PART: usize = 8;
/// A release wakes one connection, which may be unable to use the memory. So the others then try too, at most this often.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The shares of one connection, of its address and, for a call, of its user. Clones use the same shares.
#[derive(Clone)]
pub struct Account {
    connection: Arc<ConnectionShare>,
    user: Option<Arc<PoolUsage>>,
}

struct ConnectionShare {
    budget: Arc<MemoryBudget>,
    id: u64,
    /// `None` for an account that may use whole pools.
    address: Option<Arc<PoolUsage>>,
    usage: PoolUsage,
    queues: [WaitQueue; MemoryPool::ALL.len()],
    last_user: Mutex<Option<(Arc<str>, Arc<PoolUsage>)>>,
}

/// The reservations of one connection that wait for one pool.
#[derive(Default)]
struct WaitQueue {
    waiting: AtomicUsize,
    /// Only the holder asks the pool.
    first: tokio::sync::Mutex<()>,
    released: Notify,
    releases: AtomicU64,
}

/// Bytes of a pool. Dropping it frees them.
pub struct Reservation {
    account: Account,
    pool: MemoryPool,
    bytes: usize,
}

/// Adds one to a counter for as long as it lives.
struct CountGuard<'c>(&'c AtomicUsize);

impl Account {
    /// Opens the account of a connection from an address without a port.
    pub fn new(budget: &Arc<MemoryBudget>, address: &str) -> Account {
        Account::open(budget, Some(budget.addresses.usage_of(address)))
    }

    /// Opens an account that no share limits.
    pub fn unlimited(budget: &Arc<MemoryBudget>) -> Account {
        Account::open(budget, None)
    }

    fn open(budget: &Arc<MemoryBudget>, address: Option<Arc<PoolUsage>>) -> Account {
        let id = budget.connections.fetch_add(1, Relaxed) + 1;
        let connection = ConnectionShare {
            budget: budget.clone(),
            id,
            address,
            usage: PoolUsage::default(),
            queues: Default::default(),
            last_user: Mutex::default(),
        };
        Account { connection: Arc::new(connection), user: None }
    }

    /// Returns the account of a call that `user` makes on this connection.
    pub fn for_user(&self, user: Arc<str>) -> Account {
        let mut last = self.connection.last_user.lock();
        last.take_if(|(name, _)| *name != user);
        let (_, usage) = last.get_or_insert_with(|| (user.clone(), self.budget().users.usage_of(&user)));
        Account { connection: self.connection.clone(), user: Some(usage.clone()) }
    }

    pub fn budget(&self) -> &MemoryBudget {
        &self.connection.budget
    }

    /// Returns the client's identity for fair queuing: the connection, within its user or else its address.
    pub fn client_id(&self) -> ClientId {
        let group = self.user.as_ref().or(self.connection.address.as_ref());
        ClientId::new(group.map_or(0, |usage| Arc::as_ptr(usage).addr() as u64), self.connection.id)
    }

    pub fn is_limited(&self) -> bool {
        self.connection.address.is_some()
    }

    /// Returns what the connection holds of a pool.
    pub fn used(&self, pool: MemoryPool) -> usize {
        self.connection.usage.counter(pool).load(Relaxed)
    }

    /// Returns how often the connection has given memory back to a pool.
    pub fn releases(&self, pool: MemoryPool) -> u64 {
        self.queue(pool).releases.load(Relaxed)
    }

    /// Returns a reservation if the share allows it now.
    pub fn try_reserve(&self, pool: MemoryPool, bytes: usize) -> Option<Reservation> {
        (!self.has_waiters(pool) && self.allows(pool, bytes)).then(|| self.charge(pool, bytes))
    }

    /// Waits for a reservation. A caller that already holds a reservation of the same pool can deadlock.
    pub async fn reserve(&self, pool: MemoryPool, bytes: usize) -> Reservation {
        match self.try_reserve(pool, bytes) {
            Some(reservation) => reservation,
            None => Box::pin(self.wait(pool, bytes, bytes)).await,
        }
    }

    /// Waits until the share allows a large reservation, and returns an empty one. This is for a size that is not
    /// known yet. The caller resizes it before it waits for anything else.
    pub async fn reserve_unknown(&self, pool: MemoryPool) -> Reservation {
        self.wait(pool, SMALL_BYTES + 1, 0).await
    }

    /// Counts memory that is already in use, even beyond the share. Later reservations wait for it.
    pub fn charge(&self, pool: MemoryPool, bytes: usize) -> Reservation {
        self.add(pool, bytes);
        Reservation { account: self.clone(), pool, bytes }
    }

    /// Counts a client that was refused for lack of memory.
    pub fn count_rejection(&self, pool: MemoryPool) {
        self.budget().state(pool).rejections.fetch_add(1, Relaxed);
    }

    /// Returns true if a reservation of this connection waits.
    pub(crate) fn has_waiters(&self, pool: MemoryPool) -> bool {
        self.queue(pool).waiting.load(Relaxed) > 0
    }

    /// Returns true if the share would allow a reservation of any size now.
    pub fn allows_large(&self, pool: MemoryPool) -> bool {
        self.allows(pool, SMALL_BYTES + 1)
    }

    /// Returns true if the connection holds more than its share has become.
    pub(crate) fn is_over_share(&self, pool: MemoryPool) -> bool {
        self.used(pool) > 0 && !self.allows(pool, 0)
    }

    /// Returns true if some connection waits although it holds nothing. Idle holders must then give way.
    pub(crate) fn is_contended(&self, pool: MemoryPool) -> bool {
        self.budget().state(pool).starved.load(Relaxed) > 0
    }

    fn queue(&self, pool: MemoryPool) -> &WaitQueue {
        &self.connection.queues[pool as usize]
    }

    fn groups(&self) -> impl Iterator<Item = &PoolUsage> {
        [&self.connection.address, &self.user].into_iter().flatten().map(|usage| &**usage)
    }

    fn allows(&self, pool: MemoryPool, bytes: usize) -> bool {
        let size = self.budget().size(pool);
        let free = size as isize - self.budget().used(pool) as isize;
        if !self.is_limited() {
            return free >= bytes.min(size) as isize;
        }
        let of_group = |group: &PoolUsage| {
            (GROUP_TIMES_FREE * free - group.counter(pool).load(Relaxed) as isize) / (GROUP_TIMES_FREE + 1)
        };
        let needed = if bytes <= SMALL_BYTES { bytes } else { size / LARGE_PART };
        self.groups().map(of_group).fold(free, isize::min) >= (self.used(pool) + needed) as isize
    }

    /// Waits until the share allows `needed` bytes, and takes `bytes`.
    async fn wait(&self, pool: MemoryPool, needed: usize, bytes: usize) -> Reservation {
        let state = self.budget().state(pool);
        let queue = self.queue(pool);
        state.waits.fetch_add(1, Relaxed);
        let _waiting = [CountGuard::new(&state.waiting), CountGuard::new(&queue.waiting)];
        let _first = queue.first.lock().await;
        // With the order in `release`, either the check below sees a release, or that release sees this waiter.
        fence(SeqCst);
        loop {
            // This counts the releases from now on, before it is polled.
            let any_release = state.released_to_all.notified();
            if self.allows(pool, needed) {
                break;
            }
            let _starved = (self.used(pool) == 0).then(|| CountGuard::new(&state.starved));
            let retry = async {
                sleep(RETRY_INTERVAL).await;
                any_release.await;
            };
            tokio::select! {
                () = queue.released.notified() => {}
                () = state.released.notified() => {}
                () = retry => {}
            }
        }
        // There may be enough for the next connection too.
        state.released.notify_one();
        self.charge(pool, bytes)
    }

    fn counters(&self, pool: MemoryPool) -> impl Iterator<Item = &AtomicUsize> {
        let own = [&self.budget().usage, &self.connection.usage];
        own.into_iter().chain(self.groups()).map(move |usage| usage.counter(pool))
    }

    fn add(&self, pool: MemoryPool, bytes: usize) {
        let was_starved = self.has_waiters(pool) && self.used(pool) == 0;
        for counter in self.counters(pool) {
            counter.fetch_add(bytes, Relaxed);
        }
        // Its waiter must stop counting as one that holds nothing.
        if was_starved {
            self.queue(pool).released.notify_one();
        }
    }

    fn release(&self, pool: MemoryPool, bytes: usize) {
        for counter in self.counters(pool) {
            let before = counter.fetch_sub(bytes, SeqCst);
            debug_assert!(before >= bytes, "a reservation frees only what it has added");
        }
        let state = self.budget().state(pool);
        let queue = self.queue(pool);
        queue.releases.fetch_add(1, Relaxed);
        if state.waiting.load(SeqCst) > 0 {
            state.released.notify_one();
            state.released_to_all.notify_waiters();
            queue.released.notify_one();
        }
    }
}

impl Reservation {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn account(&self) -> &Account {
        &self.account
    }

    /// Changes the size, unless it would grow beyond the share. Returns whether it did.
    pub fn try_resize(&mut self, bytes: usize) -> bool {
        let fits = bytes <= self.bytes || self.account.allows(self.pool, bytes - self.bytes);
        if fits {
            self.resize(bytes);
        }
        fits
    }

    /// Changes the size to that of memory which is already in use, even beyond the share.
    pub fn resize(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes > before {
            self.account.add(self.pool, bytes - before);
        } else if bytes < before {
            self.account.release(self.pool, before - bytes);
        }
    }

    /// Returns the same bytes. They free this reservation when the last view of them is dropped.
    pub fn attach(self, data: impl AsRef<[u8]> + Send + 'static) -> bytes::Bytes {
        struct ReservedData<D> {
            data: D,
            _reservation: Reservation,
        }
        impl<D: AsRef<[u8]>> AsRef<[u8]> for ReservedData<D> {
            fn as_ref(&self) -> &[u8] {
                self.data.as_ref()
            }
        }
        bytes::Bytes::from_owner(ReservedData { data, _reservation: self })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

impl fmt::Debug for Reservation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes of {}", self.bytes, self.pool.name())
    }
}

impl<'c> CountGuard<'c> {
    fn new(counter: &'c AtomicUsize) -> CountGuard<'c> {
        counter.fetch_add(1, SeqCst);
        CountGuard(counter)
    }
}

impl Drop for CountGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}
