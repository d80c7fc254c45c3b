// SPDX-License-Identifier: Apache-2.0
//! The memory of the watchers of one Watch stream.
//!
//! Owns      one reservation for all of them, and the cost of each.
//! Holds     a watcher is reserved before it is created, and for as long as the hub keeps it.

use cairn_host::memory::{Account, MemoryPool, Reservation};
use cairn_proto::{etcdserverpb::WatchCreateRequest, serve::WatchResponse};
use std::collections::{BTreeMap, VecDeque};

/// The memory of a watcher without its keys.
const WATCHER_BYTES: usize = 320;
/// The hub keeps the keys, and a read for a watcher that lags copies them.
const KEY_COPIES: usize = 2;

/// The `cancel_reason` of a watcher that is refused.
pub(super) const NO_MEMORY: &str = "etcdserver: too many watchers: this client has used up its share of the memory \
                                    budget; cancel watchers, or raise --memory-budget-bytes";

pub(super) struct WatcherMemory {
    reservation: Reservation,
    /// The cost of each watcher that has had no response yet, in the order of their requests (WATCH-2).
    unanswered: VecDeque<usize>,
    /// The cost of each other watcher, by its id.
    created: BTreeMap<i64, usize>,
}

impl WatcherMemory {
    pub(super) fn new(account: &Account) -> WatcherMemory {
        let reservation = account.charge(MemoryPool::Streams, 0);
        WatcherMemory { reservation, unanswered: VecDeque::new(), created: BTreeMap::new() }
    }

    /// Returns false if the watcher must be refused.
    pub(super) fn reserve(&mut self, request: &WatchCreateRequest) -> bool {
        let cost = WATCHER_BYTES + KEY_COPIES * (request.key.len() + request.range_end.len());
        let fits = self.reservation.try_resize(self.reservation.bytes() + cost);
        if !fits {
            self.reservation.account().count_rejection(MemoryPool::Streams);
        }
        self.unanswered.push_back(if fits { cost } else { 0 });
        fits
    }

    pub(crate) fn has_watchers(&self) -> bool {
        !self.created.is_empty()
    }

    /// Follows a response on its way to the client.
    pub(super) fn observe(&mut self, response: &WatchResponse) {
        let freed = match (response.created, response.canceled) {
            (true, false) => {
                self.unanswered.pop_front().and_then(|cost| self.created.insert(response.watch_id, cost))
            }
            (true, true) => self.unanswered.pop_front(),
            // After a compaction the hub keeps the watcher until the client cancels it (WATCH-22).
            (false, true) if response.compact_revision == 0 => self.created.remove(&response.watch_id),
            (false, _) => None,
        };
        if let Some(cost) = freed {
            self.reservation.resize(self.reservation.bytes() - cost);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_host::memory::MemoryBudget;

    #[test]
    fn a_watcher_has_its_memory_from_its_request_until_the_hub_drops_it() {
        let budget = MemoryBudget::new(64 << 20);
        let mut memory = WatcherMemory::new(&Account::new(&budget, "a"));
        let request = |len| WatchCreateRequest { key: vec![0; len].into(), ..Default::default() };
        assert!([10, 20, 30].into_iter().all(|len| memory.reserve(&request(len))));
        let mut used_after = |watch_id, created, canceled, compact_revision| {
            memory.observe(&WatchResponse {
                watch_id,
                created,
                canceled,
                compact_revision,
                ..Default::default()
            });
            budget.used(MemoryPool::Streams)
        };
        assert_eq!(used_after(7, true, false, 0), 340 + 360 + 380);
        assert_eq!(used_after(-1, true, true, 0), 340 + 380, "the hub has refused the second");
        assert_eq!(used_after(8, true, false, 0), 340 + 380);
        assert_eq!(used_after(7, false, true, 5), 340 + 380, "compacted");
        assert_eq!(used_after(7, false, true, 0), 380, "cancelled");
        assert_eq!((0..100).filter(|_| memory.reserve(&request(1 << 20))).count(), 4);
        drop(memory);
        assert_eq!(budget.used(MemoryPool::Streams), 0);
    }
}
