// SPDX-License-Identifier: Apache-2.0
//! The pools of the budget, and what each address and user has of them.
//!
//! Owns      the size of each pool, and the counters that metrics show.
//! Holds     an address or a user takes memory here only while it has a connection or a reservation.
//! Never     decides who gets a reservation: `account` does.

use parking_lot::Mutex;
use std::{
    collections::HashMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
};
use tokio::sync::Notify;

/// The budget is divided into this many parts. [`MemoryPool::parts`] and `EVENT_PARTS` add up to it.
const PARTS: usize = 16;
/// The parts for events that wait for their watchers. The hub keeps this bound itself: a watcher beyond it lags.
const EVENT_PARTS: usize = 2;
/// A registry forgets unused names once it has this many, or twice as many as it kept the last time.
const SWEEP_LEN_MIN: usize = 64;

/// A part of the budget.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemoryPool {
    /// What HTTP/2 allows clients to send, before any code has asked for it. A connection gets what is there.
    Windows,
    /// Requests from their first byte until they are done. A client waits for its share.
    Requests,
    /// Responses until the client has read them. A client waits for its share.
    Responses,
    /// Open streams and watchers. They can last for ever, so a client beyond its share is refused.
    Streams,
}

impl MemoryPool {
    pub const ALL: [MemoryPool; 4] =
        [MemoryPool::Windows, MemoryPool::Requests, MemoryPool::Responses, MemoryPool::Streams];

    pub fn name(self) -> &'static str {
        match self {
            MemoryPool::Windows => "windows",
            MemoryPool::Requests => "requests",
            MemoryPool::Responses => "responses",
            MemoryPool::Streams => "streams",
        }
    }

    fn parts(self) -> usize {
        match self {
            MemoryPool::Windows => 1,
            MemoryPool::Requests => 3,
            MemoryPool::Responses => 4,
            MemoryPool::Streams => 6,
        }
    }
}

/// The bytes that one holder has of each pool.
#[derive(Default)]
pub(super) struct PoolUsage([AtomicUsize; MemoryPool::ALL.len()]);

impl PoolUsage {
    pub(super) fn counter(&self, pool: MemoryPool) -> &AtomicUsize {
        &self.0[pool as usize]
    }
}

#[derive(Default)]
pub(super) struct PoolState {
    pub waiting: AtomicUsize,
    /// Connections that wait although they hold nothing of the pool.
    pub starved: AtomicUsize,
    /// Wakes one waiter at a release.
    pub released: Notify,
    /// Wakes all waiters that have waited for their retry interval.
    pub released_to_all: Notify,
    pub waits: AtomicU64,
    pub rejections: AtomicU64,
}

/// The statistics of a pool.
pub struct PoolStats {
    pub size_bytes: usize,
    pub used_bytes: usize,
    pub waiting: usize,
    pub waits: u64,
    pub rejections: u64,
}

/// The memory that all clients of a process may use together.
pub struct MemoryBudget {
    bytes: usize,
    pub(super) usage: PoolUsage,
    pools: [PoolState; MemoryPool::ALL.len()],
    pub(super) addresses: UsageRegistry,
    pub(super) users: UsageRegistry,
    pub(super) connections: AtomicU64,
}

impl MemoryBudget {
    pub fn new(bytes: usize) -> Arc<MemoryBudget> {
        Arc::new(MemoryBudget {
            bytes,
            usage: PoolUsage::default(),
            pools: Default::default(),
            addresses: UsageRegistry::default(),
            users: UsageRegistry::default(),
            connections: AtomicU64::new(0),
        })
    }

    /// Returns a budget in which `pool` has this size.
    #[cfg(test)]
    pub(crate) fn with_pool_size(pool: MemoryPool, bytes: usize) -> Arc<MemoryBudget> {
        MemoryBudget::new(bytes / pool.parts() * PARTS)
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn size(&self, pool: MemoryPool) -> usize {
        self.bytes / PARTS * pool.parts()
    }

    pub fn used(&self, pool: MemoryPool) -> usize {
        self.usage.counter(pool).load(Relaxed)
    }

    /// Returns the bound for events that wait for their watchers.
    pub fn event_bytes(&self) -> usize {
        self.bytes / PARTS * EVENT_PARTS
    }

    pub fn stats(&self, pool: MemoryPool) -> PoolStats {
        let state = self.state(pool);
        PoolStats {
            size_bytes: self.size(pool),
            used_bytes: self.used(pool),
            waiting: state.waiting.load(Relaxed),
            waits: state.waits.load(Relaxed),
            rejections: state.rejections.load(Relaxed),
        }
    }

    pub(super) fn state(&self, pool: MemoryPool) -> &PoolState {
        &self.pools[pool as usize]
    }
}

/// The usage of each address, or of each user.
#[derive(Default)]
pub(super) struct UsageRegistry(Mutex<UsageByName>);

#[derive(Default)]
struct UsageByName {
    usages: HashMap<Box<str>, Weak<PoolUsage>>,
    len_after_sweep: usize,
}

impl UsageRegistry {
    pub(crate) fn usage_of(&self, name: &str) -> Arc<PoolUsage> {
        let mut names = self.0.lock();
        if let Some(usage) = names.usages.get(name).and_then(Weak::upgrade) {
            return usage;
        }
        if names.usages.len() >= SWEEP_LEN_MIN.max(2 * names.len_after_sweep) {
            names.usages.retain(|_, usage| usage.strong_count() > 0);
            names.len_after_sweep = names.usages.len();
        }
        let usage = Arc::default();
        names.usages.insert(name.into(), Arc::downgrade(&usage));
        usage
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pools_and_the_events_add_up_to_the_budget() {
        let budget = MemoryBudget::new(1 << 30);
        let pools: usize = MemoryPool::ALL.into_iter().map(|pool| budget.size(pool)).sum();
        assert_eq!(pools + budget.event_bytes(), 1 << 30);
    }

    #[test]
    fn a_name_is_remembered_only_while_it_is_in_use() {
        let registry = UsageRegistry::default();
        let held = registry.usage_of("held");
        (0..10_000).for_each(|n| drop(registry.usage_of(&n.to_string())));
        assert!(registry.0.lock().usages.len() <= SWEEP_LEN_MIN);
        assert!(Arc::ptr_eq(&held, &registry.usage_of("held")));
    }
}
