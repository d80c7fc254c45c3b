// SPDX-License-Identifier: Apache-2.0
//! Tries the orders in which a task's runtime, its guests and plain wake-ups can meet.
//!
//! The test's first thread plays the runtime. It polls the task only after a wake-up, so a lost one leaves a message
//! unread.

use super::*;
use crate::sync::plant;
use loom::thread::{JoinHandle, spawn};
use std::future::poll_fn;

/// The channel that the task reads.
#[derive(Default)]
struct Mailbox {
    sent: usize,
    received: usize,
    is_closed: bool,
    waker: Option<Waker>,
    is_polled: bool,
    is_dropped: bool,
}

type SharedMailbox = Arc<Mutex<Mailbox>>;

/// The task's end of the channel.
struct Receiver(SharedMailbox);

impl Receiver {
    /// It takes the lock twice, so that other threads can run in the middle of a poll.
    fn poll(&self, context: &Context<'_>) -> Poll<()> {
        let mut mailbox = self.0.lock();
        assert!(!mailbox.is_polled, "two runners at once");
        mailbox.is_polled = true;
        mailbox.received = mailbox.sent;
        mailbox.waker = Some(context.waker().clone());
        let is_closed = mailbox.is_closed;
        drop(mailbox);
        self.0.lock().is_polled = false;
        if is_closed { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        // Loom's locks are gone once a test has failed.
        if !thread::panicking() {
            self.0.lock().is_dropped = true;
        }
    }
}

/// Changes the mailbox, and wakes the task.
fn notify(mailbox: &SharedMailbox, change: fn(&mut Mailbox)) {
    let mut mailbox = mailbox.lock();
    change(&mut mailbox);
    let waker = mailbox.waker.clone().expect("the runtime has polled the task");
    drop(mailbox);
    waker.wake();
}

fn send(mailbox: &mut Mailbox) {
    mailbox.sent += 1;
}

fn close(mailbox: &mut Mailbox) {
    mailbox.is_closed = true;
}

struct WakeFlag(Mutex<bool>);

impl Wake for WakeFlag {
    fn wake(self: Arc<WakeFlag>) {
        *self.0.lock() = true;
    }
}

struct TestRuntime {
    /// `None` after its end.
    task: Option<InlineTask>,
    is_woken: Arc<WakeFlag>,
    mailbox: SharedMailbox,
}

impl TestRuntime {
    /// Returns when the task waits for its first message.
    fn start() -> TestRuntime {
        let mailbox = Arc::new(Mutex::new(Mailbox::default()));
        let receiver = Receiver(mailbox.clone());
        let task = InlineTask::new(poll_fn(move |context| receiver.poll(context)));
        let is_woken = Arc::new(WakeFlag(Mutex::new(true)));
        let mut runtime = TestRuntime { task: Some(task), is_woken, mailbox };
        runtime.run_until_idle();
        runtime
    }

    fn run_until_idle(&mut self) {
        let waker = Waker::from(self.is_woken.clone());
        while let Some(task) = &mut self.task {
            let was_woken = mem::take(&mut *self.is_woken.0.lock());
            if !was_woken {
                return;
            }
            if Pin::new(task).poll(&mut Context::from_waker(&waker)).is_ready() {
                self.task = None;
            }
        }
    }

    /// Starts a thread that wakes the task, and offers to poll it.
    fn spawn_guest(&self, change: fn(&mut Mailbox)) -> JoinHandle<()> {
        let mailbox = self.mailbox.clone();
        spawn(move || run_woken(|| notify(&mailbox, change)))
    }

    /// Runs beside the guests, and then serves the wake-ups that they have left.
    fn run_beside<const N: usize>(&mut self, guests: [JoinHandle<()>; N]) {
        self.run_until_idle();
        guests.into_iter().for_each(|guest| guest.join().expect("no panic"));
        self.run_until_idle();
    }
}

impl Drop for TestRuntime {
    fn drop(&mut self) {
        // Dropping the task takes a lock, and loom's locks are gone once a test has failed.
        if thread::panicking() {
            mem::forget(self.task.take());
        }
    }
}

fn guest_meets_runtime() {
    let mut runtime = TestRuntime::start();
    let guest = runtime.spawn_guest(send);
    notify(&runtime.mailbox, send);
    runtime.run_beside([guest]);
    let received = runtime.mailbox.lock().received;
    assert_eq!(received, 2, "a wake-up was lost");
}

#[test]
fn no_wake_up_is_lost_between_a_guest_and_the_runtime() {
    loom::model(guest_meets_runtime);
}

#[test]
#[should_panic(expected = "a wake-up was lost")]
fn a_guest_that_forgets_the_runtime_is_found() {
    plant(Mistake::ForgetRuntime);
    loom::model(guest_meets_runtime);
}

#[test]
fn no_wake_up_is_lost_between_two_guests() {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(3);
    builder.check(|| {
        let mut runtime = TestRuntime::start();
        let guests = [runtime.spawn_guest(send), runtime.spawn_guest(send)];
        runtime.run_beside(guests);
        let received = runtime.mailbox.lock().received;
        assert_eq!(received, 2, "a wake-up was lost");
    });
}

#[test]
fn a_task_that_ends_on_a_guest_ends_on_its_runtime() {
    loom::model(|| {
        let mut runtime = TestRuntime::start();
        let guest = runtime.spawn_guest(close);
        notify(&runtime.mailbox, send);
        runtime.run_beside([guest]);
        assert!(runtime.task.is_none(), "the runtime has not seen the end");
    });
}

#[test]
fn a_task_that_is_aborted_beside_a_guest_is_dropped() {
    loom::model(|| {
        let mut runtime = TestRuntime::start();
        let guest = runtime.spawn_guest(send);
        runtime.task = None;
        runtime.run_beside([guest]);
        let is_dropped = runtime.mailbox.lock().is_dropped;
        assert!(is_dropped, "the future outlives its task");
    });
}
