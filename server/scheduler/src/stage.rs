// SPDX-License-Identifier: Apache-2.0
//! The stages of a write, and the threads that take turns at them.
//!
//! A stage is a machine with a queue. A pool has as many threads as stages, and any of them may run any of its stages.
//! A thread that has made work for an idle stage does that work itself, so a small batch wakes no second thread.
//!
//! Owns      which thread runs which stage, and when a thread is woken.
//! Holds     1. one thread at a time runs a stage, and messages reach it in the order in which they were sent;
//!           2. a stage that has work never waits for the turn of another stage, however long that takes. Only
//!              [`StageQueue::end_turn_soon`] lets it wait, for a moment;
//!           3. a thread without work sleeps until the next timer of a stage.
//! Never     limits the length of a queue: the senders are admitted before (see `admission`), or there is a fixed
//!           number of them.

use crate::sync::{Condvar, Mistake, Mutex, MutexGuard, is_planted};
use std::{sync::Arc, time::Instant};

/// A guest takes this many turns in a row. If there is still work then, it wakes a thread of the pool.
const GUEST_TURNS_MAX: usize = 2;

/// The machine of a stage.
pub trait Stage: Send {
    /// Handles what is in the queue, and the timers that are due.
    fn turn(&mut self, runner: Runner) -> NextTurn;
}

/// The kind of thread that runs a turn.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Runner {
    /// A thread of the pool. The turn may take long.
    Pool,
    /// A thread that has sent a message, and has other duties. The turn must be short, and wait for no disk.
    Guest,
}

/// When a stage needs its next turn, unless a message comes first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NextTurn {
    At(Instant),
    /// At once, and on a thread of the pool.
    Now,
    /// The stage has ended.
    Never,
}

/// Stages, and one thread for each.
pub struct StagePool {
    state: Mutex<PoolState>,
    /// One for each thread.
    alarms: Vec<Condvar>,
}

struct PoolState {
    slots: Vec<StageSlot>,
    /// The threads that sleep. The last one has the warmest caches, so it is woken first.
    sleepers: Vec<Sleeper>,
    /// Threads that are awake and run no stage. Each looks for work before it sleeps.
    seekers: usize,
}

struct Sleeper {
    thread: usize,
    /// When the thread wakes by itself.
    wakes_at: Option<Instant>,
}

#[derive(Default)]
struct StageSlot {
    /// `None` before the start, during a turn, and after the end. A runner takes the stage out, so there can be no
    /// second runner.
    stage: Option<Box<dyn Stage>>,
    has_work: bool,
    /// The work is too long for a guest.
    needs_pool: bool,
    timer: Option<Instant>,
    /// The thread that runs the stage is about to look for other work.
    ends_soon: bool,
    has_ended: bool,
}

impl StageSlot {
    fn is_ready(&self, now: Instant) -> bool {
        self.stage.is_some() && (self.has_work || self.timer.is_some_and(|timer| timer <= now))
    }

    fn admits_guest(&self) -> bool {
        self.stage.is_some() && self.has_work && !self.needs_pool
    }

    fn begin_turn(&mut self) -> Option<Box<dyn Stage>> {
        let stage = self.stage.take()?;
        // The flag falls before the turn looks into the queue. So a message that the turn misses raises it again.
        self.has_work = false;
        self.needs_pool = false;
        self.timer = None;
        Some(stage)
    }

    fn end_turn(&mut self, stage: Option<Box<dyn Stage>>, next: NextTurn) {
        assert!(self.stage.is_none(), "a slot has one stage, and its runner holds it");
        self.stage = stage;
        self.ends_soon = false;
        if is_planted(Mistake::ForgetWork) {
            self.has_work = false;
        }
        match next {
            NextTurn::At(time) => self.timer = Some(time),
            NextTurn::Now => {
                self.has_work = true;
                self.needs_pool = true;
            }
            NextTurn::Never => self.has_ended = true,
        }
    }
}

impl PoolState {
    fn next_timer(&self) -> Option<Instant> {
        self.slots.iter().filter_map(|slot| slot.timer).min()
    }

    /// Returns whether the next timer comes before any sleeper wakes by itself.
    fn has_unwatched_timer(&self) -> bool {
        if is_planted(Mistake::IgnoreTimer) {
            return false;
        }
        let Some(timer) = self.next_timer() else { return false };
        !self.sleepers.iter().any(|sleeper| sleeper.wakes_at.is_some_and(|time| time <= timer))
    }

    /// Returns a stage that needs a turn. The search begins at `first`.
    fn find_ready(&self, first: usize, now: Instant) -> Option<usize> {
        let stages = self.slots.len();
        (first..first + stages).map(|at| at % stages).find(|at| self.slots[*at].is_ready(now))
    }

    /// Returns a thread to wake, if a stage has work or a timer that no thread would see in time.
    fn take_sleeper(&mut self) -> Option<usize> {
        let mut stages_waiting = 0;
        let mut threads_coming = self.seekers;
        for slot in &self.slots {
            stages_waiting += usize::from(slot.has_work && slot.stage.is_some());
            threads_coming += usize::from(slot.ends_soon);
        }
        let lacks_runner = stages_waiting > threads_coming;
        // A thread that is coming looks at the timers before it sleeps or begins a turn.
        let lacks_timekeeper = threads_coming == 0 && self.has_unwatched_timer();
        if !lacks_runner && !lacks_timekeeper {
            return None;
        }
        let sleeper = self.sleepers.pop()?;
        // It counts from now on, so the next sender wakes no second thread for the same work.
        self.seekers += 1;
        Some(sleeper.thread)
    }
}

impl StagePool {
    /// Makes a pool for `stages` stages. The caller starts each, and runs as many threads.
    pub fn new(stages: usize) -> Arc<StagePool> {
        let slots = (0..stages).map(|_| StageSlot::default()).collect();
        Arc::new(StagePool {
            state: Mutex::new(PoolState { slots, sleepers: Vec::new(), seekers: stages }),
            alarms: (0..stages).map(|_| Condvar::new()).collect(),
        })
    }

    /// Makes the queue of the stage with this number.
    pub fn queue<T>(self: &Arc<StagePool>, number: usize) -> StageQueue<T> {
        let state = QueueState { messages: Vec::new(), is_closed: false };
        StageQueue { pool: self.clone(), number, state: Mutex::new(state) }
    }

    /// Runs the thread with this number, until all stages have ended.
    pub fn work(&self, thread: usize) {
        let mut state = self.lock();
        let mut last_stage = thread;
        while !state.slots.iter().all(|slot| slot.has_ended) {
            let now = Instant::now();
            // Under load each thread so stays with its stage.
            let Some(number) = state.find_ready(last_stage, now) else {
                self.sleep(&mut state, thread, now);
                continue;
            };
            state.seekers -= 1;
            state = self.run_turn(state, number, Runner::Pool);
            state.seekers += 1;
            last_stage = number;
        }
        self.wake_all();
    }

    fn lock(&self) -> MutexGuard<'_, PoolState> {
        self.state.lock()
    }

    fn sleep(&self, state: &mut MutexGuard<'_, PoolState>, thread: usize, now: Instant) {
        debug_assert!(
            !state.slots.iter().any(|slot| slot.is_ready(now)),
            "a thread sleeps only without work"
        );
        let wakes_at = state.next_timer();
        state.seekers -= 1;
        state.sleepers.push(Sleeper { thread, wakes_at });
        match wakes_at {
            Some(time) => {
                self.alarms[thread].wait_for(state, time - now);
            }
            None => self.alarms[thread].wait(state),
        }
        // A thread that another one woke is counted already.
        if let Some(at) = state.sleepers.iter().position(|sleeper| sleeper.thread == thread) {
            state.sleepers.remove(at);
            state.seekers += 1;
        }
    }

    /// Runs one turn of an idle stage without the lock.
    fn run_turn<'a>(
        &'a self,
        mut state: MutexGuard<'a, PoolState>,
        number: usize,
        runner: Runner,
    ) -> MutexGuard<'a, PoolState> {
        let mut stage = state.slots[number].begin_turn().expect("the caller saw that it is idle");
        // The turn may be long, so another thread must take over the other stages and their timers.
        self.wake_if_needed(state);
        let next = stage.turn(runner);
        // A stage that has ended is dropped here, without the lock.
        let stage = (next != NextTurn::Never).then_some(stage);
        let mut state = self.lock();
        state.slots[number].end_turn(stage, next);
        state
    }

    fn wake_if_needed(&self, mut state: MutexGuard<'_, PoolState>) {
        let sleeper = state.take_sleeper();
        drop(state);
        if let Some(thread) = sleeper {
            self.alarms[thread].notify_one();
        }
    }

    /// Lets the sleepers see that stages have ended.
    fn wake_all(&self) {
        for alarm in &self.alarms {
            alarm.notify_one();
        }
    }

    /// Notes that a stage has work. The caller runs it for at most `guest_turns` turns, while no other thread does.
    fn schedule(&self, number: usize, guest_turns: usize) {
        let mut state = self.lock();
        state.slots[number].has_work = true;
        for _ in 0..guest_turns {
            if !state.slots[number].admits_guest() {
                break;
            }
            state = self.run_turn(state, number, Runner::Guest);
        }
        if state.slots[number].has_ended {
            self.wake_all();
        }
        self.wake_if_needed(state);
    }
}

/// The messages for one stage. Any thread puts them in, and a turn takes all of them out.
pub struct StageQueue<T> {
    pool: Arc<StagePool>,
    number: usize,
    state: Mutex<QueueState<T>>,
}

struct QueueState<T> {
    messages: Vec<T>,
    is_closed: bool,
}

impl<T> StageQueue<T> {
    fn lock(&self) -> MutexGuard<'_, QueueState<T>> {
        self.state.lock()
    }

    pub fn pool(&self) -> &Arc<StagePool> {
        &self.pool
    }

    /// Gives the stage its machine, and the time of its first turn.
    pub fn start(&self, stage: Box<dyn Stage>, first: NextTurn) {
        let mut state = self.pool.lock();
        state.slots[self.number].end_turn(Some(stage), first);
        self.pool.wake_if_needed(state);
    }

    /// Adds a message for a thread of the pool. Returns it if the queue is closed.
    pub fn push(&self, message: T) -> Result<(), T> {
        self.add(message)?;
        self.pool.schedule(self.number, 0);
        Ok(())
    }

    /// Adds several messages with at most one wake-up. A closed queue drops them: its stage ends, and with it all
    /// callers that could use an answer.
    pub fn extend(&self, messages: impl IntoIterator<Item = T>) {
        let mut state = self.lock();
        if !state.is_closed {
            state.messages.extend(messages);
        }
        self.schedule(state, 0);
    }

    /// Adds a message. When the guard is dropped, the calling thread runs the stage as a guest if it is idle. So one
    /// turn can serve many messages. The caller then holds no lock. Returns the message if the queue is closed.
    pub fn push_as_guest(&self, message: T) -> Result<GuestTurn<'_, T>, T> {
        self.add(message)?;
        Ok(GuestTurn(self))
    }

    /// Takes all messages out. Returns false once the queue is closed and empty.
    pub fn drain(&self, into: &mut Vec<T>) -> bool {
        let mut state = self.lock();
        into.append(&mut state.messages);
        let is_closed = state.is_closed;
        drop(state);
        if is_closed && !into.is_empty() {
            // The stage needs another turn to see the end.
            self.pool.lock().slots[self.number].has_work = true;
        }
        !(is_closed && into.is_empty())
    }

    /// Promises that the current turn of this stage ends in a moment. Work for another stage of the pool then waits for
    /// this thread, and wakes no other.
    pub fn end_turn_soon(&self) {
        self.pool.lock().slots[self.number].ends_soon = true;
    }

    /// Closes the queue. Messages that are in it still come out.
    pub fn close(&self) {
        self.lock().is_closed = true;
        self.pool.schedule(self.number, 0);
    }

    fn add(&self, message: T) -> Result<(), T> {
        let mut state = self.lock();
        if state.is_closed {
            return Err(message);
        }
        state.messages.push(message);
        Ok(())
    }

    fn schedule(&self, state: MutexGuard<'_, QueueState<T>>, guest_turns: usize) {
        let has_messages = !state.messages.is_empty();
        drop(state);
        if has_messages {
            self.pool.schedule(self.number, guest_turns);
        }
    }
}

/// Gives the stage a turn when it is dropped, unless another turn has taken the message.
pub struct GuestTurn<'a, T>(&'a StageQueue<T>);

impl<T> Drop for GuestTurn<'_, T> {
    fn drop(&mut self) {
        let guest_turns = if std::thread::panicking() { 0 } else { GUEST_TURNS_MAX };
        self.0.schedule(self.0.lock(), guest_turns);
    }
}

#[cfg(all(test, loom))]
mod loom_tests;
#[cfg(all(test, not(loom)))]
mod tests;
