// SPDX-License-Identifier: Apache-2.0
//! A queue in which clients take turns by the cost of their items.
//!
//! This is self-clocked fair queueing (Golestani, 1994) on two levels: groups share the whole, and the connections of
//! a group share its part. On each level the next turn goes to the one that would have been served least afterwards.
//!
//! Holds     1. the items of one connection leave in the order in which they came;
//!           2. a client saves up nothing while it has no item, and takes no memory then;
//!           3. every operation takes logarithmic time.

use std::collections::{BTreeMap, BTreeSet};

/// A client of a [`FairQueue`]: one connection within a group, such as a user.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct ClientId {
    group: u64,
    connection: u64,
}

impl ClientId {
    pub fn new(group: u64, connection: u64) -> ClientId {
        ClientId { group, connection }
    }

    /// Returns a second client for the same connection, with a queue and turns of its own.
    pub(super) fn twin(self) -> ClientId {
        ClientId { connection: !self.connection, ..self }
    }
}

/// Names an item in its queue.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Ticket {
    client: ClientId,
    number: u64,
}

impl Ticket {
    pub fn client(self) -> ClientId {
        self.client
    }
}

/// A queue that serves its clients in turn, by the cost of their items.
pub struct FairQueue<T> {
    groups: QueueLevel<QueueLevel<Items<T>>>,
    pushed: u64,
    len: usize,
}

/// The items of a connection with their costs, by their numbers.
type Items<T> = BTreeMap<u64, (u64, T)>;

/// The queues that share one part.
struct QueueLevel<Q> {
    /// The cost that a queue would have been served, if it had always had items.
    clock: u64,
    queues: BTreeMap<u64, QueueShare<Q>>,
    /// The `finish` and the key of each queue.
    order: BTreeSet<(u64, u64)>,
}

struct QueueShare<Q> {
    /// The queue's own clock before its next item, and after it.
    start: u64,
    finish: u64,
    queue: Q,
}

trait Queue: Default {
    fn next_cost(&self) -> Option<u64>;
}

impl<T> Queue for Items<T> {
    fn next_cost(&self) -> Option<u64> {
        self.first_key_value().map(|(_, (cost, _))| *cost)
    }
}

impl<Q: Queue> Queue for QueueLevel<Q> {
    fn next_cost(&self) -> Option<u64> {
        let (finish, key) = self.order.first()?;
        Some(finish - self.queues[key].start)
    }
}

impl<Q> Default for QueueLevel<Q> {
    fn default() -> QueueLevel<Q> {
        QueueLevel { clock: 0, queues: BTreeMap::new(), order: BTreeSet::new() }
    }
}

impl<Q: Queue> QueueLevel<Q> {
    /// Changes a queue, and moves it to the place of its next item.
    fn change<R>(&mut self, key: u64, change: impl FnOnce(&mut Q) -> R) -> R {
        let new = || QueueShare { start: self.clock, finish: self.clock, queue: Q::default() };
        let share = self.queues.entry(key).or_insert_with(new);
        self.order.remove(&(share.finish, key));
        let result = change(&mut share.queue);
        match share.queue.next_cost() {
            Some(cost) => {
                share.finish = share.start + cost;
                self.order.insert((share.finish, key));
            }
            None => drop(self.queues.remove(&key)),
        }
        result
    }

    /// Lets `take` remove the next item of the queue whose turn it is.
    fn serve<R>(&mut self, take: impl FnOnce(&mut Q) -> Option<R>) -> Option<(u64, R)> {
        let &(finish, key) = self.order.first()?;
        self.clock = self.clock.max(finish);
        self.queues.get_mut(&key)?.start = finish;
        Some((key, self.change(key, take)?))
    }
}

impl<T> Default for FairQueue<T> {
    fn default() -> FairQueue<T> {
        FairQueue { groups: QueueLevel::default(), pushed: 0, len: 0 }
    }
}

impl<T> FairQueue<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn push(&mut self, client: ClientId, cost: u64, item: T) -> Ticket {
        let number = self.pushed;
        self.pushed += 1;
        self.len += 1;
        self.change(client, |items| items.insert(number, (cost, item)));
        Ticket { client, number }
    }

    /// Takes an item out before its turn, with its cost. Its client pays nothing for it.
    pub fn remove(&mut self, ticket: Ticket) -> Option<(u64, T)> {
        self.change(ticket.client, |items| items.remove(&ticket.number)).inspect(|_| self.len -= 1)
    }

    /// Returns the cost of the item that [`FairQueue::pop`] would return.
    pub(crate) fn next_cost(&self) -> Option<u64> {
        self.groups.next_cost()
    }

    /// Returns the item whose turn it is, with its client and its cost.
    pub fn pop(&mut self) -> Option<(ClientId, u64, T)> {
        let (group, (connection, (_, (cost, item)))) =
            self.groups.serve(|group| group.serve(Items::pop_first))?;
        self.len -= 1;
        Some((ClientId { group, connection }, cost, item))
    }

    fn change<R>(&mut self, client: ClientId, change: impl FnOnce(&mut Items<T>) -> R) -> R {
        self.groups.change(client.group, |group| group.change(client.connection, change))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Gives each client more items of its cost than can be served, and returns its percentage of what is served.
    fn shares<const N: usize>(clients: [(u64, u64, u64); N]) -> [u64; N] {
        let (mut queue, mut served) = (FairQueue::default(), [0; N]);
        for (at, (group, connection, cost)) in clients.into_iter().enumerate() {
            (0..=100_000 / cost).for_each(|_| _ = queue.push(ClientId::new(group, connection), cost, at));
        }
        while served.iter().sum::<u64>() < 100_000 {
            let (_, cost, at) = queue.pop().expect("an item");
            served[at] += cost;
        }
        served.map(|cost| (cost + 500) / 1000)
    }

    #[test]
    fn shares_go_by_cost_first_to_groups_and_then_to_their_connections() {
        assert_eq!(shares([(1, 1, 7), (1, 2, 200)]), [50, 50]);
        assert_eq!(shares([(1, 1, 100), (2, 2, 10), (2, 3, 100)]), [50, 25, 25]);
    }

    #[test]
    fn a_small_item_passes_all_that_another_client_has_queued() {
        for group in [1, 2] {
            let mut queue = FairQueue::default();
            (0..1000).for_each(|_| _ = queue.push(ClientId::new(1, 1), 500_000, "flood"));
            queue.pop();
            queue.push(ClientId::new(group, 2), 1000, "modest");
            assert_eq!((queue.next_cost(), queue.pop().map(|(.., item)| item)), (Some(1000), Some("modest")));
        }
    }

    #[test]
    fn a_removed_item_costs_nothing_and_an_empty_queue_keeps_nothing() {
        let (mut queue, [a, b]) =
            (FairQueue::default(), [1, 2].map(|connection| ClientId::new(1, connection)));
        let tickets =
            [(a, 1000, 0), (a, 10, 1), (a, 10, 2), (b, 15, 3)].map(|(by, cost, n)| queue.push(by, cost, n));
        assert_eq!((queue.remove(tickets[0]), queue.remove(tickets[0])), (Some((1000, 0)), None));
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| queue.pop()).map(|(.., n)| n)), [1, 3, 2]);
        assert!(queue.is_empty() && queue.groups.queues.is_empty() && queue.groups.order.is_empty());
    }
}
