// SPDX-License-Identifier: Apache-2.0
//! Tests of the pool, with stages whose messages are jobs.

use super::*;
use std::{
    sync::mpsc,
    thread::{self, JoinHandle, ThreadId},
    time::Duration,
};

/// Only a fault makes a test wait this long.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A job returns when its stage wants the next turn, if it has a wish.
type Job = Box<dyn FnOnce(Runner) -> Option<NextTurn> + Send>;
type JobQueue = Arc<StageQueue<Job>>;

struct JobStage {
    queue: JobQueue,
    /// Gets a message for each turn without a job.
    timer_turns: mpsc::Sender<()>,
}

impl Stage for JobStage {
    fn turn(&mut self, runner: Runner) -> NextTurn {
        let mut jobs = Vec::new();
        if !self.queue.drain(&mut jobs) {
            return NextTurn::Never;
        }
        if jobs.is_empty() {
            self.timer_turns.send(()).expect("the test listens");
        }
        let wishes: Vec<_> = jobs.into_iter().filter_map(|job| job(runner)).collect();
        wishes.last().copied().unwrap_or_else(|| NextTurn::At(Instant::now() + 10 * TIMEOUT))
    }
}

struct TestPool {
    queues: [JobQueue; 2],
    timer_turns: mpsc::Receiver<()>,
    threads: Vec<JoinHandle<()>>,
}

impl TestPool {
    fn start() -> TestPool {
        let (pool, (sender, timer_turns)) = (StagePool::new(2), mpsc::channel());
        let queues = [0, 1].map(|number| Arc::new(pool.queue(number)));
        for queue in &queues {
            let stage = JobStage { queue: queue.clone(), timer_turns: sender.clone() };
            queue.start(Box::new(stage), NextTurn::At(Instant::now() + 10 * TIMEOUT));
        }
        let run = |number| {
            let pool = pool.clone();
            thread::spawn(move || pool.work(number))
        };
        let started = TestPool { queues, timer_turns, threads: (0..2).map(run).collect() };
        started.wait_until_asleep();
        started
    }

    fn wait_until_asleep(&self) {
        while self.queues[0].pool.lock().sleepers.len() < 2 {
            thread::yield_now();
        }
    }

    fn push(&self, stage: usize, job: impl FnOnce(Runner) -> Option<NextTurn> + Send + 'static) {
        assert!(self.queues[stage].push(Box::new(job)).is_ok());
    }

    fn stop(self) {
        self.queues.iter().for_each(|queue| queue.close());
        self.threads.into_iter().for_each(|thread| thread.join().expect("no panic"));
    }
}

/// Returns a job that reports who runs it.
fn report() -> (Job, mpsc::Receiver<(ThreadId, Runner)>) {
    let (to, report) = mpsc::channel();
    (Box::new(move |runner| to.send((thread::current().id(), runner)).err().map(|_| NextTurn::Never)), report)
}

/// Returns a job that lasts until the sender is dropped, and a receiver that reports its start.
fn long_job() -> (Job, mpsc::Receiver<()>, mpsc::Sender<()>) {
    let ((release, released), (began, has_begun)) = (mpsc::channel(), mpsc::channel());
    let job = move |_| {
        began.send(()).expect("the test waits");
        released.recv().ok().map(|()| NextTurn::Never)
    };
    (Box::new(job), has_begun, release)
}

#[test]
fn a_thread_that_ends_its_turn_carries_its_work_to_the_next_stage() {
    let pool = TestPool::start();
    let ([first, second], (own, own_thread), (next, next_thread)) = (pool.queues.clone(), report(), report());
    pool.push(0, move |runner| {
        first.end_turn_soon();
        second.extend([next]);
        assert_eq!(first.pool.lock().sleepers.len(), 1, "the other thread sleeps on");
        own(runner)
    });
    assert_eq!(next_thread.recv_timeout(TIMEOUT).expect("it runs"), own_thread.recv().expect("it ran"));
    pool.stop();
}

#[test]
fn a_long_turn_of_one_stage_delays_neither_the_messages_nor_the_timers_of_the_other() {
    let pool = TestPool::start();
    let ([first, second], (long, has_begun, release)) = (pool.queues.clone(), long_job());
    // The thread that knows the timer goes on to the long turn, and the other one sleeps with an older timer.
    pool.push(0, move |_| {
        first.end_turn_soon();
        second.extend([long]);
        Some(NextTurn::At(Instant::now() + Duration::from_millis(20)))
    });
    has_begun.recv_timeout(TIMEOUT).expect("it begins");
    pool.timer_turns.recv_timeout(TIMEOUT).expect("the timer is served");
    let (job, done) = report();
    pool.push(0, job);
    done.recv_timeout(TIMEOUT).expect("the message is served");
    drop(release);
    pool.stop();
}

#[test]
fn a_guest_runs_an_idle_stage_and_never_waits_for_a_busy_one() {
    let pool = TestPool::start();
    let ((job, done), (later, later_done), (long, has_begun, release)) = (report(), report(), long_job());
    drop(pool.queues[0].push_as_guest(job));
    assert_eq!(done.try_recv(), Ok((thread::current().id(), Runner::Guest)));
    pool.push(0, long);
    has_begun.recv_timeout(TIMEOUT).expect("it begins");
    drop(pool.queues[0].push_as_guest(later));
    assert!(later_done.try_recv().is_err());
    drop(release);
    assert_eq!(later_done.recv_timeout(TIMEOUT).expect("it runs").1, Runner::Pool);
    pool.stop();
}

#[test]
fn what_a_guest_leaves_undone_or_sets_a_timer_for_goes_to_the_pool() {
    let pool = TestPool::start();
    for next in [NextTurn::Now, NextTurn::At(Instant::now() + Duration::from_millis(20))] {
        pool.wait_until_asleep();
        drop(pool.queues[0].push_as_guest(Box::new(move |_| Some(next))));
        pool.timer_turns.recv_timeout(TIMEOUT).expect("the stage gets its turn");
    }
    pool.stop();
}

#[test]
fn every_message_is_handled_once_and_in_order_whoever_runs_the_turns() {
    const EACH: usize = 10_000;
    let (pool, handled) = (TestPool::start(), Arc::new(Mutex::new(vec![Vec::new(); 4])));
    thread::scope(|scope| {
        for sender in 0..4 {
            let (queue, handled) = (&pool.queues[sender % 2], &handled);
            scope.spawn(move || {
                for number in 0..EACH {
                    let handled = handled.clone();
                    let job: Job = Box::new(move |_| {
                        handled.lock()[sender].push(number);
                        None
                    });
                    assert!(if sender < 2 {
                        queue.push(job).is_ok()
                    } else {
                        queue.push_as_guest(job).is_ok()
                    });
                }
            });
        }
    });
    let queue = pool.queues[0].clone();
    pool.stop();
    assert!(handled.lock().iter().all(|numbers| numbers.iter().copied().eq(0..EACH)));
    assert!(queue.push(report().0).is_err(), "the queue is closed");
}
