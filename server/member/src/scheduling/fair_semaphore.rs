// SPDX-License-Identifier: Apache-2.0
//! A semaphore that serves its clients in turn.
//!
//! Owns      the permits, and the callers that wait for one.
//! Holds     a client that has no permit may take a spare one, so it need not wait for the end of another's work.

use cairn_core::admission::{ClientId, FairQueue, Ticket};
use parking_lot::{Mutex, MutexGuard};
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::oneshot;

/// Clones share the permits.
#[derive(Clone)]
pub struct FairSemaphore(Arc<Mutex<SemaphoreState>>);

struct SemaphoreState {
    permits: usize,
    permits_with_spares: usize,
    taken: usize,
    by_client: BTreeMap<ClientId, usize>,
    waiting: FairQueue<oneshot::Sender<()>>,
}

/// A permit, or the wait for one. Dropping it ends either.
pub struct FairPermit {
    semaphore: FairSemaphore,
    client: ClientId,
    ticket: Option<Ticket>,
}

impl FairSemaphore {
    pub fn new(permits: usize, spares: usize) -> FairSemaphore {
        FairSemaphore(Arc::new(Mutex::new(SemaphoreState {
            permits,
            permits_with_spares: permits + spares,
            taken: 0,
            by_client: BTreeMap::new(),
            waiting: FairQueue::default(),
        })))
    }

    pub fn taken(&self) -> usize {
        self.lock().taken
    }

    pub async fn acquire(&self, client: ClientId) -> FairPermit {
        let mut permit = FairPermit { semaphore: self.clone(), client, ticket: None };
        let receiver = {
            let mut state = self.lock();
            let has_permit = state.by_client.contains_key(&client);
            let limit = if has_permit { state.permits } else { state.permits_with_spares };
            if state.taken < limit {
                state.grant(client);
                return permit;
            }
            let (sender, receiver) = oneshot::channel();
            permit.ticket = Some(state.waiting.push(client, 1, sender));
            receiver
        };
        receiver.await.expect("the queue lives as long as the permit");
        permit
    }

    fn lock(&self) -> MutexGuard<'_, SemaphoreState> {
        self.0.lock()
    }
}

impl SemaphoreState {
    fn grant(&mut self, client: ClientId) {
        assert!(self.taken < self.permits_with_spares, "a permit is free when it is granted");
        self.taken += 1;
        *self.by_client.entry(client).or_default() += 1;
    }

    fn release(&mut self, client: ClientId) {
        self.taken -= 1;
        if let Some(more @ 2..) = self.by_client.remove(&client) {
            self.by_client.insert(client, more - 1);
        }
    }
}

impl Drop for FairPermit {
    fn drop(&mut self) {
        let mut state = self.semaphore.lock();
        let waiter = self.ticket.and_then(|ticket| state.waiting.remove(ticket));
        if waiter.is_some() {
            // It was still in the queue, so it has no permit to give back.
            return;
        }
        state.release(self.client);
        if state.taken < state.permits
            && let Some((client, _, sender)) = state.waiting.pop()
        {
            state.grant(client);
            // A caller that has gone gives the permit back when its `FairPermit` is dropped.
            sender.send(()).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;

    #[tokio::test]
    async fn a_client_with_all_permits_and_a_long_queue_holds_up_no_other() {
        let (semaphore, [greedy, modest, third]) =
            (FairSemaphore::new(2, 1), [1, 2, 3].map(|id| ClientId::new(id, id)));
        let held = [semaphore.acquire(greedy).await, semaphore.acquire(greedy).await];
        let mut queue = Vec::from_iter((0..100).map(|_| Box::pin(semaphore.acquire(greedy))));
        assert!(queue.iter_mut().all(|waiting| waiting.now_or_never().is_none()));
        let spare = semaphore.acquire(modest).now_or_never().expect("the spare permit");
        let mut last = Box::pin(semaphore.acquire(third));
        assert!(last.as_mut().now_or_never().is_none());
        drop((spare, held));
        assert!(last.now_or_never().is_some(), "it waits for one turn of the greedy client");
        drop(queue);
        assert_eq!(semaphore.taken(), 0);
    }
}
