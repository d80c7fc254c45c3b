// SPDX-License-Identifier: Apache-2.0
//! Tries the orders in which senders, guests and the threads of a pool can meet.
//!
//! No wait times out here. So a lost wake-up leaves every thread asleep, which loom reports as a deadlock.

use super::*;
use crate::sync::plant;
use loom::{
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    thread,
};
use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Message {
    Number(u8),
    /// The stage sends this number to the next one, and promises to end its turn soon.
    Forward(u8),
    /// The stage asks for another turn, and handles this number only then.
    Later(u8, NextTurn),
}

/// What the stages of one test have done.
struct Record {
    handled: Mutex<Vec<u8>>,
    changed: Condvar,
}

struct RecordingStage {
    queue: Arc<StageQueue<Message>>,
    next_queue: Arc<StageQueue<Message>>,
    record: Arc<Record>,
    is_running: Arc<AtomicBool>,
    postponed: Option<u8>,
    idle: NextTurn,
}

impl RecordingStage {
    fn handle(&self, number: u8) {
        self.record.handled.lock().push(number);
        self.record.changed.notify_one();
    }
}

impl Stage for RecordingStage {
    fn turn(&mut self, _: Runner) -> NextTurn {
        assert!(!self.is_running.swap(true, SeqCst), "two runners at once");
        if let Some(number) = self.postponed.take() {
            self.handle(number);
        }
        let mut messages = Vec::new();
        let is_open = self.queue.drain(&mut messages);
        let mut next = if is_open { self.idle } else { NextTurn::Never };
        for message in messages {
            match message {
                Message::Number(number) => self.handle(number),
                Message::Forward(number) => {
                    self.queue.end_turn_soon();
                    self.next_queue.extend([Message::Number(number)]);
                }
                Message::Later(number, turn) => {
                    self.postponed = Some(number);
                    next = turn;
                }
            }
        }
        self.is_running.swap(false, SeqCst);
        next
    }
}

struct TestPool {
    queues: Vec<Arc<StageQueue<Message>>>,
    record: Arc<Record>,
    threads: Vec<thread::JoinHandle<()>>,
}

impl TestPool {
    fn start(stages: usize) -> TestPool {
        TestPool::with_flags((0..stages).map(|_| Arc::default()).collect())
    }

    /// Starts one stage for each flag. A stage raises its flag during its turns.
    fn with_flags(flags: Vec<Arc<AtomicBool>>) -> TestPool {
        let pool = StagePool::new(flags.len());
        let queues: Vec<_> = (0..flags.len()).map(|number| Arc::new(pool.queue(number))).collect();
        let record = Arc::new(Record { handled: Mutex::new(Vec::new()), changed: Condvar::new() });
        let idle = NextTurn::At(Instant::now() + Duration::from_secs(3600));
        let mut threads = Vec::new();
        for (number, is_running) in flags.into_iter().enumerate() {
            let stage = RecordingStage {
                queue: queues[number].clone(),
                next_queue: queues[(number + 1) % queues.len()].clone(),
                record: record.clone(),
                is_running,
                postponed: None,
                idle,
            };
            queues[number].start(Box::new(stage), idle);
        }
        for number in 0..queues.len() {
            let pool = pool.clone();
            threads.push(thread::spawn(move || pool.work(number)));
        }
        TestPool { queues, record, threads }
    }

    /// Waits for `count` numbers, ends the pool, and returns them. It waits first, because closing a queue would make
    /// up for a lost wake-up.
    fn finish(self, count: usize) -> Vec<u8> {
        let mut handled = self.record.handled.lock();
        while handled.len() < count {
            self.record.changed.wait(&mut handled);
        }
        drop(handled);
        self.queues.iter().for_each(|queue| queue.close());
        self.threads.into_iter().for_each(|thread| thread.join().expect("no panic"));
        self.record.handled.lock().clone()
    }
}

/// Tries every order in which threads are interrupted at most `preemptions` times.
fn explore(preemptions: usize, test: fn()) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(preemptions);
    builder.check(test);
}

fn guest_meets_sender() {
    let pool = TestPool::start(1);
    let queue = pool.queues[0].clone();
    let sender = thread::spawn(move || queue.push(Message::Number(9)).expect("it is open"));
    for number in [1, 2] {
        drop(pool.queues[0].push_as_guest(Message::Number(number)).expect("it is open"));
    }
    sender.join().expect("no panic");
    let mut handled = pool.finish(3);
    assert_eq!(handled.len(), 3, "each message is handled once");
    handled.retain(|number| *number != 9);
    assert_eq!(handled, [1, 2], "the messages of one sender keep their order");
}

#[test]
fn every_message_is_handled_once_and_in_order_when_a_guest_meets_a_sender() {
    explore(3, guest_meets_sender);
}

#[test]
#[should_panic(expected = "deadlock")]
fn a_turn_that_forgets_new_work_is_found() {
    plant(Mistake::ForgetWork);
    explore(3, guest_meets_sender);
}

fn guest_leaves_work(turn: NextTurn) {
    let pool = TestPool::start(1);
    drop(pool.queues[0].push_as_guest(Message::Later(1, turn)).expect("it is open"));
    assert_eq!(pool.finish(1), [1]);
}

#[test]
fn the_pool_takes_over_what_a_guest_leaves_undone() {
    loom::model(|| guest_leaves_work(NextTurn::Now));
}

#[test]
fn the_pool_serves_a_timer_that_a_guest_has_set() {
    let past = Instant::now();
    loom::model(move || guest_leaves_work(NextTurn::At(past)));
}

#[test]
#[should_panic(expected = "deadlock")]
fn a_timer_that_wakes_no_thread_is_found() {
    plant(Mistake::IgnoreTimer);
    let past = Instant::now();
    loom::model(move || guest_leaves_work(NextTurn::At(past)));
}

#[test]
fn work_that_waits_for_the_end_of_another_turn_is_done() {
    explore(3, || {
        let pool = TestPool::start(2);
        pool.queues[0].push(Message::Forward(1)).expect("it is open");
        pool.queues[0].push(Message::Number(2)).expect("it is open");
        let mut handled = pool.finish(2);
        handled.sort_unstable();
        assert_eq!(handled, [1, 2]);
    });
}

/// A stage that waits in its turn until the other stage of its pool has handled a message.
struct BlockedStage(Arc<Record>);

impl Stage for BlockedStage {
    fn turn(&mut self, _: Runner) -> NextTurn {
        let mut handled = self.0.handled.lock();
        while handled.is_empty() {
            self.0.changed.wait(&mut handled);
        }
        NextTurn::Never
    }
}

#[test]
fn a_stage_never_waits_for_the_long_turn_of_another() {
    explore(3, || {
        let pool = TestPool::start(2);
        let blocked = Box::new(BlockedStage(pool.record.clone()));
        // Nothing has work yet, so no thread has taken the stage out.
        pool.queues[0].pool().lock().slots[0].stage = Some(blocked);
        pool.queues[0].push(Message::Number(0)).expect("it is open");
        pool.queues[1].push(Message::Number(1)).expect("it is open");
        pool.queues[1].close();
        pool.threads.into_iter().for_each(|thread| thread.join().expect("no panic"));
    });
}

#[test]
fn a_message_that_meets_the_close_is_handled_or_returned() {
    explore(3, || {
        let pool = TestPool::start(1);
        let queue = pool.queues[0].clone();
        let guest = thread::spawn(move || queue.push_as_guest(Message::Number(1)).is_ok());
        let handled = pool.finish(0);
        let was_accepted = guest.join().expect("no panic");
        assert_eq!(handled.len(), usize::from(was_accepted));
    });
}

/// No mistake can give a stage two runners, because a runner owns it. Two stages with one flag show that the tests
/// would notice.
#[test]
#[should_panic(expected = "two runners at once")]
fn two_runners_at_once_are_found() {
    explore(2, || {
        let flag = Arc::new(AtomicBool::new(false));
        let pool = TestPool::with_flags(vec![flag.clone(), flag]);
        pool.queues[0].push(Message::Number(1)).expect("it is open");
        pool.queues[1].push(Message::Number(2)).expect("it is open");
        pool.finish(2);
    });
}
