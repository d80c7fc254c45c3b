// SPDX-License-Identifier: Apache-2.0
//! The queues of a member's background threads: many threads put items in, and one takes all of them out at once.
//!
//! Owns      the waiting of the consumer, and how many wake-ups it costs.
//! Holds     1. items come out in the order in which they went in;
//!           2. a busy consumer is not woken, because it finds the new items when it looks again. So a batch costs
//!              one wake-up, however many threads put into it.
//! Never     limits its length: the senders are admitted before (see `admission`), or there is a fixed number of
//!           them.

use parking_lot::{Condvar, Mutex, MutexGuard};
use std::time::Duration;

/// One queue.
pub(crate) struct Inbox<T> {
    inner: Mutex<InboxState<T>>,
    filled: Condvar,
}

struct InboxState<T> {
    items: Vec<T>,
    waiting: bool,
    closed: bool,
}

impl<T> Default for Inbox<T> {
    fn default() -> Inbox<T> {
        Inbox {
            inner: Mutex::new(InboxState { items: Vec::new(), waiting: false, closed: false }),
            filled: Condvar::new(),
        }
    }
}

impl<T> Inbox<T> {
    /// Adds an item. Returns it if the queue is closed.
    pub(crate) fn push(&self, item: T) -> Result<(), T> {
        let mut inner = self.inner.lock();
        if inner.closed {
            return Err(item);
        }
        inner.items.push(item);
        self.wake(inner);
        Ok(())
    }

    /// Adds several items with at most one wake-up. A closed queue drops them: its consumer has ended, and with it
    /// all callers that could use an answer.
    pub(crate) fn extend(&self, items: impl IntoIterator<Item = T>) {
        let mut inner = self.inner.lock();
        if !inner.closed {
            inner.items.extend(items);
            self.wake(inner);
        }
    }

    /// Wakes the consumer if it waits and there is an item for it. A consumer that is woken without an item would
    /// sleep on, and no sender would know that it waits.
    fn wake(&self, mut inner: MutexGuard<'_, InboxState<T>>) {
        if inner.items.is_empty() || !inner.waiting {
            return;
        }
        inner.waiting = false;
        drop(inner);
        self.filled.notify_one();
    }

    /// Waits up to `timeout` for an item, and takes everything out. Returns false once the queue is closed and
    /// empty.
    pub(crate) fn drain(&self, into: &mut Vec<T>, timeout: Duration) -> bool {
        let mut inner = self.filled(timeout);
        into.append(&mut inner.items);
        !(inner.closed && into.is_empty())
    }

    /// Waits up to `timeout` for an item, and takes nothing out.
    pub(crate) fn wait(&self, timeout: Duration) {
        drop(self.filled(timeout));
    }

    fn filled(&self, timeout: Duration) -> MutexGuard<'_, InboxState<T>> {
        let mut inner = self.inner.lock();
        if inner.items.is_empty() && !inner.closed && !timeout.is_zero() {
            inner.waiting = true;
            let idle = |inner: &mut InboxState<T>| inner.items.is_empty() && !inner.closed;
            self.filled.wait_while_for(&mut inner, idle, timeout);
            inner.waiting = false;
        }
        inner
    }

    /// Closes the queue for a consumer that ends, and drops the items, so that no caller waits for their answers.
    pub(crate) fn abandon(&self) {
        self.close();
        drop(std::mem::take(&mut self.inner.lock().items));
    }

    /// Closes the queue. Items that are in it still come out.
    pub(crate) fn close(&self) {
        self.inner.lock().closed = true;
        self.filled.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{sync::Arc, thread};

    #[test]
    fn everything_comes_out_once_and_in_order() {
        const EACH: usize = 20_000;
        let inbox = Arc::new(Inbox::default());
        let senders: Vec<_> = (0..4)
            .map(|sender| {
                let inbox = inbox.clone();
                thread::spawn(move || (0..EACH).for_each(|n| inbox.push((sender, n)).expect("it is open")))
            })
            .collect();
        let consumer = thread::spawn({
            let inbox = inbox.clone();
            move || {
                let (mut all, mut batch) = (Vec::new(), Vec::new());
                while inbox.drain(&mut batch, Duration::from_secs(60)) {
                    all.append(&mut batch);
                }
                all
            }
        });
        senders.into_iter().for_each(|s| s.join().expect("no panic"));
        inbox.close();
        let all = consumer.join().expect("no panic");
        assert_eq!(all.len(), 4 * EACH);
        for sender in 0..4 {
            let of_one: Vec<usize> = all.iter().filter(|(s, _)| *s == sender).map(|(_, n)| *n).collect();
            assert!(of_one.iter().copied().eq(0..EACH));
        }
        assert_eq!(inbox.push((9, 9)), Err((9, 9)));
    }

    #[test]
    fn who_waits_for_an_answer_of_a_consumer_that_ended_is_told() {
        let inbox = Inbox::default();
        let (to, response) = std::sync::mpsc::channel::<()>();
        inbox.push(to).expect("it is open");
        inbox.abandon();
        assert!(response.recv().is_err(), "nobody answers");
        assert!(inbox.push(std::sync::mpsc::channel().0).is_err(), "and nobody else can ask");
    }

    #[test]
    fn waiting_ends_with_the_first_that_comes_and_takes_nothing_out() {
        let inbox = Arc::new(Inbox::default());
        let consumer = thread::spawn({
            let inbox = inbox.clone();
            move || {
                let mut batch = Vec::new();
                inbox.wait(Duration::from_secs(600));
                // An item that is already there ends the wait at once, whatever the timeout.
                inbox.wait(Duration::from_secs(600));
                let open = inbox.drain(&mut batch, Duration::ZERO);
                (open, batch)
            }
        });
        while !inbox.inner.lock().waiting {
            thread::yield_now();
        }
        inbox.push(7).expect("it is open");
        assert_eq!(consumer.join().expect("no panic"), (true, vec![7]));
        inbox.close();
        inbox.wait(Duration::from_secs(600));
        Inbox::<()>::default().wait(Duration::from_millis(1));
    }

    #[test]
    fn putting_in_nothing_leaves_the_consumer_waiting_for_the_next_thing() {
        let inbox = Arc::new(Inbox::default());
        let consumer = thread::spawn({
            let inbox = inbox.clone();
            move || {
                let mut batch = Vec::new();
                let open = inbox.drain(&mut batch, Duration::from_secs(600));
                (open, batch)
            }
        });
        while !inbox.inner.lock().waiting {
            thread::yield_now();
        }
        inbox.extend([]);
        assert!(inbox.inner.lock().waiting, "nobody would wake it");
        inbox.push(7).expect("it is open");
        assert_eq!(consumer.join().expect("no panic"), (true, vec![7]));
    }
}
