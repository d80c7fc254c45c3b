// SPDX-License-Identifier: Apache-2.0
//! Tests of inline tasks, on real threads and a real runtime.

use super::*;
use std::{sync::mpsc as std_mpsc, thread::ThreadId};
use tokio::{
    sync::{mpsc, oneshot},
    task::{JoinHandle, yield_now},
};

type Job = Box<dyn FnOnce() + Send>;

/// Starts a task that runs the jobs that it is sent, and returns when it sleeps.
async fn worker() -> (mpsc::UnboundedSender<Job>, JoinHandle<()>) {
    let (jobs, mut received) = mpsc::unbounded_channel::<Job>();
    let (started, has_started) = oneshot::channel();
    let task = tokio::spawn(InlineTask::new(async move {
        started.send(()).expect("the test waits");
        while let Some(job) = received.recv().await {
            job();
        }
    }));
    has_started.await.expect("it starts");
    (jobs, task)
}

/// Sends a job that reports the thread on which it runs.
fn send_report(jobs: &mpsc::UnboundedSender<Job>) -> oneshot::Receiver<ThreadId> {
    let (to, thread) = oneshot::channel();
    jobs.send(Box::new(|| to.send(thread::current().id()).expect("the test waits"))).expect("it runs");
    thread
}

fn on_another_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| scope.spawn(work).join().expect("no panic"))
}

#[tokio::test]
async fn a_task_runs_on_the_thread_that_wakes_it_only_if_that_thread_offers_it() {
    let ((jobs, _task), own) = (worker().await, thread::current().id());
    assert_ne!(on_another_thread(|| run_woken(|| send_report(&jobs))).await, Ok(own));
    assert_eq!(on_another_thread(|| send_report(&jobs)).await, Ok(own));
}

#[tokio::test]
async fn tasks_beyond_the_bound_run_on_their_runtime() {
    let mut workers = Vec::new();
    for _ in 0..3 * WAKE_UPS_MAX {
        workers.push(worker().await.0);
    }
    let reports: Vec<_> = on_another_thread(|| run_woken(|| workers.iter().map(send_report).collect()));
    let mut as_guest = 0;
    for report in reports {
        as_guest += usize::from(report.await.expect("every job runs") != thread::current().id());
    }
    assert!((1..=WAKE_UPS_MAX).contains(&as_guest), "{as_guest}");
}

#[tokio::test]
async fn a_task_that_ends_or_panics_on_another_thread_does_so_on_its_runtime() {
    let (jobs, task) = worker().await;
    on_another_thread(|| run_woken(|| drop(jobs)));
    task.await.expect("it has ended");
    let (jobs, task) = worker().await;
    on_another_thread(|| run_woken(|| jobs.send(Box::new(|| panic!("planted"))).expect("it runs")));
    assert!(task.await.expect_err("it has panicked").is_panic());
}

/// Lets another thread poll the worker, and returns while that poll lasts. Dropping the sender lets it end.
fn occupy(jobs: &mpsc::UnboundedSender<Job>) -> (std_mpsc::Sender<()>, thread::JoinHandle<()>) {
    let ((release, released), (began, has_begun)) = (std_mpsc::channel(), std_mpsc::channel());
    let job: Job = Box::new(move || {
        began.send(()).expect("the test waits");
        released.recv().expect_err("the sender is dropped");
    });
    let jobs = jobs.clone();
    let guest = thread::spawn(move || run_woken(|| jobs.send(job).expect("it runs")));
    has_begun.recv().expect("it begins");
    (release, guest)
}

#[tokio::test]
async fn a_task_that_is_aborted_while_another_thread_polls_it_is_dropped_after_that_poll() {
    let (jobs, task) = worker().await;
    let (release, guest) = occupy(&jobs);
    task.abort();
    assert!(task.await.expect_err("the runtime does not wait").is_cancelled());
    assert!(!jobs.is_closed());
    drop(release);
    guest.join().expect("no panic");
    assert!(jobs.is_closed());
}

#[tokio::test]
async fn no_wake_up_is_lost_between_threads_and_the_runtime() {
    const EACH: usize = 5_000;
    let (jobs, _task) = worker().await;
    let send = |offers: bool| {
        let jobs = jobs.clone();
        thread::spawn(move || {
            for _ in 0..EACH {
                let report = if offers { run_woken(|| send_report(&jobs)) } else { send_report(&jobs) };
                report.blocking_recv().expect("the job runs");
            }
        })
    };
    let senders = [true, true, false].map(send);
    while !senders.iter().all(thread::JoinHandle::is_finished) {
        yield_now().await;
    }
    senders.into_iter().for_each(|sender| sender.join().expect("no panic"));
}
