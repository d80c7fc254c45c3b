// SPDX-License-Identifier: Apache-2.0
//! Futures that seldom make progress, in tasks that are woken often.
//!
//! A task polls all that it waits for whenever any of it is woken. Most of a connection's waits are for its end, and a
//! poll of each takes a lock that other connections share.
//!
//! Owns      a waker of its own for such a future.
//! Holds     the future is polled at first and after each of its wake-ups, and at no other time.
//! Never     delays a wake-up.

use futures_util::{FutureExt as _, task::AtomicWaker};
use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

/// A future that is polled only after it has been woken.
pub struct Dormant<F> {
    future: F,
    signal: Arc<WakeSignal>,
}

struct WakeSignal {
    is_woken: AtomicBool,
    task: AtomicWaker,
}

impl<F: Future + Unpin> Dormant<F> {
    pub fn new(future: F) -> Dormant<F> {
        let signal = WakeSignal { is_woken: AtomicBool::new(true), task: AtomicWaker::new() };
        Dormant { future, signal: Arc::new(signal) }
    }
}

impl<F: Future + Unpin> Future for Dormant<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        // The task is registered before the flag is read, so a wake-up that this poll misses reaches the task.
        self.signal.task.register(context.waker());
        let is_woken = self.signal.is_woken.swap(false, Ordering::AcqRel);
        if !is_woken {
            return Poll::Pending;
        }
        let waker = Waker::from(self.signal.clone());
        self.future.poll_unpin(&mut Context::from_waker(&waker))
    }
}

impl Wake for WakeSignal {
    fn wake(self: Arc<WakeSignal>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<WakeSignal>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{cell::Cell, future::poll_fn, sync::atomic::AtomicUsize};
    use tokio::sync::oneshot;

    #[derive(Default)]
    struct CountedTask(AtomicUsize);

    impl Wake for CountedTask {
        fn wake(self: Arc<CountedTask>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn a_future_is_polled_only_after_its_own_wake_up_which_reaches_the_newest_task() {
        let (sender, mut receiver) = oneshot::channel();
        let polls = Cell::new(0);
        let mut dormant = Dormant::new(poll_fn(|context| {
            polls.set(polls.get() + 1);
            receiver.poll_unpin(context)
        }));
        let mut poll_in =
            |task: &Arc<CountedTask>| dormant.poll_unpin(&mut Context::from_waker(&task.clone().into()));
        let tasks: [Arc<CountedTask>; 3] = Default::default();
        assert!(tasks.iter().all(|task| poll_in(task).is_pending()));
        assert_eq!(polls.get(), 1);

        sender.send(7).expect("the receiver waits");
        assert_eq!(tasks.each_ref().map(|task| task.0.load(Ordering::Relaxed)), [0, 0, 1]);
        assert_eq!(poll_in(&tasks[2]), Poll::Ready(Ok(7)));
    }
}
