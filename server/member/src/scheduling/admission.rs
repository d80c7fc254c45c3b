// SPDX-License-Identifier: Apache-2.0
//! Lets the writes of clients wait for their turn to enter the Raft log.
//!
//! Owns      the core's scheduler with its clock, and the waking of callers.
//! Holds     1. a request is refused at once while more than [`GAP_MAX`] entries are committed and not applied
//!              (LIMIT-4): the state does not keep up, and waiting would hide that;
//!           2. every permit goes back to the scheduler, also if its caller has gone. So the scheduler bounds every
//!              queue after the proposal.
//! Never     counts the member's own few proposals.

use cairn_core::{
    RETRY_ELSEWHERE, RpcError,
    admission::{AdmissionStats, ClientId, Permit, Ticket, WriteScheduler},
};
use cairn_proto::errors;
use parking_lot::Mutex;
use std::{
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Instant,
};
use tokio::sync::oneshot;

/// The maximum number of entries that may be committed and not applied (LIMIT-4).
const GAP_MAX: u64 = 5000;
/// After this many writes in a row that met no other, the next one is expected to come alone too.
const LONE_WRITES_MIN: u32 = 8;

pub(crate) struct AdmissionQueue {
    started: Instant,
    /// How many writes in a row have found no other on its way. It changes under the lock of `state`.
    lone_writes: AtomicU32,
    state: Mutex<AdmissionState>,
}

#[derive(Default)]
struct AdmissionState {
    scheduler: WriteScheduler<oneshot::Sender<Permit>>,
    is_closed: bool,
    waits: u64,
    waited_seconds: f64,
}

/// The statistics of admission, for metrics.
pub struct AdmissionMetrics {
    pub stats: AdmissionStats,
    /// Writes that have waited for their turn, and their time together.
    pub waits: u64,
    pub waited_seconds: f64,
}

/// A write in the queue. Dropping it takes the write out.
struct QueuedWrite<'a> {
    admission: &'a AdmissionQueue,
    ticket: Option<Ticket>,
    receiver: oneshot::Receiver<Permit>,
    since: Instant,
}

impl Default for AdmissionQueue {
    fn default() -> AdmissionQueue {
        AdmissionQueue { started: Instant::now(), lone_writes: AtomicU32::new(0), state: Mutex::default() }
    }
}

impl AdmissionQueue {
    /// Waits for the turn of a write of `bytes`. `gap` is how many entries the state is behind.
    pub(crate) async fn enter(&self, client: ClientId, bytes: usize, gap: u64) -> Result<Permit, RpcError> {
        if gap > GAP_MAX {
            return Err(errors::REQUEST_TOO_MANY_REQUESTS);
        }
        let mut waiter = {
            let now_us = self.now_us();
            let mut state = self.state.lock();
            if state.is_closed {
                return Err(RETRY_ELSEWHERE);
            }
            self.count_lone_write(&state);
            if let Some(permit) = state.scheduler.try_admit(now_us, client, bytes as u64) {
                return Ok(permit);
            }
            let (sender, receiver) = oneshot::channel();
            let ticket = Some(state.scheduler.enqueue(client, bytes as u64, sender));
            state.admit_waiting(now_us);
            QueuedWrite { admission: self, ticket, receiver, since: Instant::now() }
        };
        let permit = (&mut waiter.receiver).await.map_err(|_| RETRY_ELSEWHERE);
        waiter.ticket = None;
        permit
    }

    fn count_lone_write(&self, state: &AdmissionState) {
        let is_lone = state.scheduler.stats().admitted_bytes == 0;
        let in_a_row = if is_lone { self.lone_writes.load(Relaxed).saturating_add(1) } else { 0 };
        self.lone_writes.store(in_a_row, Relaxed);
    }

    /// Returns true if writes have lately come one at a time.
    pub(crate) fn writes_come_alone(&self) -> bool {
        self.lone_writes.load(Relaxed) >= LONE_WRITES_MIN
    }

    /// Notes a batch of applied entries, and what the overlay can still take if checkpoints are behind.
    pub(crate) fn applied(
        &self,
        now: Instant,
        entries: usize,
        bytes: u64,
        permits: impl IntoIterator<Item = Permit>,
        headroom: Option<u64>,
    ) {
        self.change(now, |scheduler, now_us| {
            scheduler.applied(now_us, entries, bytes, permits);
            scheduler.set_headroom(now_us, headroom);
        });
    }

    pub(crate) fn set_headroom(&self, headroom: Option<u64>) {
        self.change(Instant::now(), |scheduler, now_us| scheduler.set_headroom(now_us, headroom));
    }

    /// Takes back the permit of a write that was not applied.
    pub(crate) fn release(&self, permit: Permit) {
        self.change(Instant::now(), |scheduler, _| scheduler.release(permit));
    }

    /// Returns the cost of the writes that are on their way or wait.
    pub(crate) fn bytes(&self) -> u64 {
        let stats = self.state.lock().scheduler.stats();
        stats.admitted_bytes + stats.queued_bytes
    }

    pub(crate) fn metrics(&self) -> AdmissionMetrics {
        let state = self.state.lock();
        AdmissionMetrics {
            stats: state.scheduler.stats(),
            waits: state.waits,
            waited_seconds: state.waited_seconds,
        }
    }

    /// Refuses all callers that wait, and all later ones.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.scheduler.cancel_all();
    }

    fn change(&self, now: Instant, change: impl FnOnce(&mut WriteScheduler<oneshot::Sender<Permit>>, u64)) {
        let now_us = self.us_at(now);
        let mut state = self.state.lock();
        change(&mut state.scheduler, now_us);
        state.admit_waiting(now_us);
    }

    fn now_us(&self) -> u64 {
        self.us_at(Instant::now())
    }

    fn us_at(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.started).as_micros() as u64
    }
}

impl AdmissionState {
    fn admit_waiting(&mut self, now_us: u64) {
        while let Some((permit, sender)) = self.scheduler.admit_next(now_us) {
            if let Err(permit) = sender.send(permit) {
                self.scheduler.release(permit);
            }
        }
    }
}

impl Drop for QueuedWrite<'_> {
    fn drop(&mut self) {
        let now_us = self.admission.now_us();
        let mut state = self.admission.state.lock();
        state.waits += 1;
        state.waited_seconds += self.since.elapsed().as_secs_f64();
        if let Some(ticket) = self.ticket {
            state.scheduler.cancel(ticket);
            // Permits are sent under the lock, so none can come after this.
            if let Ok(permit) = self.receiver.try_recv() {
                state.scheduler.release(permit);
            }
            state.admit_waiting(now_us);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;

    const LARGE: usize = 1 << 20;

    // rule: LIMIT-4, RT-6, SR-7
    #[tokio::test]
    async fn a_state_that_is_more_than_five_thousand_entries_behind_refuses() {
        let admission = AdmissionQueue::default();
        assert!(admission.enter(ClientId::default(), 1, GAP_MAX).await.is_ok());
        let refused =
            admission.enter(ClientId::default(), 1, GAP_MAX + 1).await.expect_err("the gap is too wide");
        assert_eq!((refused.code, refused.text), (2, "etcdserver: too many requests"));
    }

    #[tokio::test]
    async fn a_caller_that_leaves_before_or_after_its_turn_keeps_nothing() {
        let admission = AdmissionQueue::default();
        let enter = || Box::pin(admission.enter(ClientId::default(), LARGE, 0));
        let first = enter().await.expect("nothing is on its way");
        let [mut early, mut late, mut last] = [enter(), enter(), enter()];
        assert!(
            [&mut early, &mut late, &mut last].into_iter().all(|waiting| waiting.now_or_never().is_none())
        );
        drop(early);
        admission.release(first);
        assert!(last.as_mut().now_or_never().is_none(), "it is the turn of `late`");
        drop(late);
        admission.release(last.await.expect("its turn"));
        assert_eq!((admission.bytes(), admission.metrics().waits), (0, 3));
    }

    #[tokio::test]
    async fn a_member_that_ends_sends_the_callers_that_wait_elsewhere() {
        let admission = AdmissionQueue::default();
        let enter = || Box::pin(admission.enter(ClientId::default(), LARGE, 0));
        let (_first, mut waiting) = (enter().await, enter());
        assert!(waiting.as_mut().now_or_never().is_none());
        admission.close();
        assert_eq!([waiting.await.err(), enter().await.err()], [Some(RETRY_ELSEWHERE); 2]);
    }
}
