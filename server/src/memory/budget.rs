// SPDX-License-Identifier: Apache-2.0
//! The pools of the budget, and what each address and user has of them.
//!
//! Owns      the size of each pool, and the counters that metrics show.
//! Holds     an address or a user takes memory here only while it has a connection or a reservation.
//! Never     decides who gets a reservation: `account` does.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
};
use tokio::sync::Notify;

/// The budget is divided into this many parts. [`Pool::parts`] and `EVENT_PARTS` add up to it.
const PARTS: usize = 16;
/// The parts for events that wait for their watchers. The hub keeps this bound itself: a watcher beyond it lags.
const EVENT_PARTS: usize = 2;
/// A registry forgets unused names once it has this many, or twice as many as it kept the last time.
const NAMES_KEPT: usize = 64;

/// A part of the budget.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Pool {
    /// What HTTP/2 allows clients to send, before any code has asked for it. A connection gets what is there.
    Windows,
    /// Requests from their first byte until they are done. A client waits for its share.
    Requests,
    /// Responses until the client has read them. A client waits for its share.
    Responses,
    /// Open streams and watchers. They can last for ever, so a client beyond its share is refused.
    Streams,
}

impl Pool {
    pub const ALL: [Pool; 4] = [Pool::Windows, Pool::Requests, Pool::Responses, Pool::Streams];

    pub fn name(self) -> &'static str {
        match self {
            Pool::Windows => "windows",
            Pool::Requests => "requests",
            Pool::Responses => "responses",
            Pool::Streams => "streams",
        }
    }

    fn parts(self) -> usize {
        match self {
            Pool::Windows => 1,
            Pool::Requests => 3,
            Pool::Responses => 4,
            Pool::Streams => 6,
        }
    }
}

/// The bytes that one holder has of each pool.
#[derive(Default)]
pub(super) struct Usage([AtomicUsize; Pool::ALL.len()]);

impl Usage {
    pub fn of(&self, pool: Pool) -> &AtomicUsize {
        &self.0[pool as usize]
    }
}

#[derive(Default)]
pub(super) struct PoolState {
    pub waiting: AtomicUsize,
    /// Connections that wait although they hold nothing of the pool.
    pub starved: AtomicUsize,
    pub released: Notify,
    pub waits: AtomicU64,
    pub refusals: AtomicU64,
}

/// The figures of a pool.
pub(crate) struct PoolStats {
    pub size_bytes: usize,
    pub used_bytes: usize,
    pub waiting: usize,
    pub waits: u64,
    pub refusals: u64,
}

/// The memory that all clients of a process may use together.
pub(crate) struct Budget {
    bytes: usize,
    pub(super) usage: Usage,
    pools: [PoolState; Pool::ALL.len()],
    pub(super) addresses: Registry,
    pub(super) users: Registry,
    pub(super) connections: AtomicU64,
}

impl Budget {
    pub fn new(bytes: usize) -> Arc<Budget> {
        let (usage, pools, addresses, users, connections) = Default::default();
        Arc::new(Budget { bytes, usage, pools, addresses, users, connections })
    }

    /// Returns a budget in which `pool` has this size.
    pub fn with_pool_size(pool: Pool, bytes: usize) -> Arc<Budget> {
        Budget::new(bytes / pool.parts() * PARTS)
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn size(&self, pool: Pool) -> usize {
        self.bytes / PARTS * pool.parts()
    }

    pub fn used(&self, pool: Pool) -> usize {
        self.usage.of(pool).load(Relaxed)
    }

    /// Returns the bound for events that wait for their watchers.
    pub fn event_bytes(&self) -> usize {
        self.bytes / PARTS * EVENT_PARTS
    }

    pub fn stats(&self, pool: Pool) -> PoolStats {
        let state = self.state(pool);
        PoolStats {
            size_bytes: self.size(pool),
            used_bytes: self.used(pool),
            waiting: state.waiting.load(Relaxed),
            waits: state.waits.load(Relaxed),
            refusals: state.refusals.load(Relaxed),
        }
    }

    pub(super) fn state(&self, pool: Pool) -> &PoolState {
        &self.pools[pool as usize]
    }
}

/// The usage of each address, or of each user.
#[derive(Default)]
pub(super) struct Registry(Mutex<Names>);

#[derive(Default)]
struct Names {
    usages: HashMap<Box<str>, Weak<Usage>>,
    kept: usize,
}

impl Registry {
    pub fn usage_of(&self, name: &str) -> Arc<Usage> {
        let mut names = self.0.lock().expect("nothing fails under this lock");
        if let Some(usage) = names.usages.get(name).and_then(Weak::upgrade) {
            return usage;
        }
        if names.usages.len() >= NAMES_KEPT.max(2 * names.kept) {
            names.usages.retain(|_, usage| usage.strong_count() > 0);
            names.kept = names.usages.len();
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
        let budget = Budget::new(1 << 30);
        let pools: usize = Pool::ALL.into_iter().map(|pool| budget.size(pool)).sum();
        assert_eq!(pools + budget.event_bytes(), 1 << 30);
    }

    #[test]
    fn a_name_is_remembered_only_while_it_is_in_use() {
        let registry = Registry::default();
        let held = registry.usage_of("held");
        (0..10_000).for_each(|n| drop(registry.usage_of(&n.to_string())));
        assert!(registry.0.lock().expect("one thread").usages.len() <= NAMES_KEPT);
        assert!(Arc::ptr_eq(&held, &registry.usage_of("held")));
    }
}
