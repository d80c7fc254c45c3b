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

use std::{
    sync::{Arc, Condvar, Mutex, MutexGuard},
    time::Instant,
};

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
    /// The threads that sleep, with the time when each wakes by itself. The last one has the warmest caches.
    sleepers: Vec<(usize, Option<Instant>)>,
    /// Threads that are awake and run no stage. Each looks for work before it sleeps.
    seekers: usize,
}

#[derive(Default)]
struct StageSlot {
    /// `None` before the start, during a turn, and after the end.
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

    fn begin_turn(&mut self) -> Option<Box<dyn Stage>> {
        let stage = self.stage.take()?;
        (self.has_work, self.needs_pool, self.timer) = (false, false, None);
        Some(stage)
    }

    fn end_turn(&mut self, stage: Option<Box<dyn Stage>>, next: NextTurn) {
        (self.stage, self.ends_soon) = (stage, false);
        match next {
            NextTurn::At(time) => self.timer = Some(time),
            NextTurn::Now => (self.has_work, self.needs_pool) = (true, true),
            NextTurn::Never => self.has_ended = true,
        }
    }
}

impl PoolState {
    fn next_timer(&self) -> Option<Instant> {
        self.slots.iter().filter_map(|slot| slot.timer).min()
    }

    /// Returns a thread to wake, if a stage has work or a timer that no thread would see in time.
    fn take_sleeper(&mut self) -> Option<usize> {
        let ready = self.slots.iter().filter(|slot| slot.stage.is_some() && slot.has_work).count();
        let coming = self.seekers + self.slots.iter().filter(|slot| slot.ends_soon).count();
        let is_unwatched =
            |timer| !self.sleepers.iter().any(|(_, wakes)| wakes.is_some_and(|at| at <= timer));
        if ready > coming || (coming == 0 && self.next_timer().is_some_and(is_unwatched)) {
            let (thread, _) = self.sleepers.pop()?;
            self.seekers += 1;
            return Some(thread);
        }
        None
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
        let (mut state, mut last) = (self.lock(), thread);
        while !state.slots.iter().all(|slot| slot.has_ended) {
            // Under load each thread so stays with its stage.
            let (now, stages) = (Instant::now(), state.slots.len());
            let ready = (last..last + stages).map(|at| at % stages).find(|at| state.slots[*at].is_ready(now));
            let Some(number) = ready else {
                state = self.sleep(state, thread, now);
                continue;
            };
            state.seekers -= 1;
            (state, last) = (self.run_turn(state, number, Runner::Pool), number);
            state.seekers += 1;
        }
        self.alarms.iter().for_each(Condvar::notify_one);
    }

    fn lock(&self) -> MutexGuard<'_, PoolState> {
        self.state.lock().expect("nothing fails under this lock")
    }

    fn sleep<'a>(
        &self,
        mut state: MutexGuard<'a, PoolState>,
        thread: usize,
        now: Instant,
    ) -> MutexGuard<'a, PoolState> {
        let (wakes, alarm) = (state.next_timer(), &self.alarms[thread]);
        state.seekers -= 1;
        state.sleepers.push((thread, wakes));
        let mut state = match wakes {
            Some(time) => alarm.wait_timeout(state, time - now).expect("nothing fails under this lock").0,
            None => alarm.wait(state).expect("nothing fails under this lock"),
        };
        // A thread that another one woke is counted already.
        if let Some(at) = state.sleepers.iter().position(|(sleeper, _)| *sleeper == thread) {
            state.sleepers.remove(at);
            state.seekers += 1;
        }
        state
    }

    /// Runs one turn of an idle stage without the lock.
    fn run_turn<'a>(
        &'a self,
        mut state: MutexGuard<'a, PoolState>,
        number: usize,
        runner: Runner,
    ) -> MutexGuard<'a, PoolState> {
        let mut stage = state.slots[number].begin_turn().expect("the caller saw that it is idle");
        self.wake_if_needed(state);
        let next = stage.turn(runner);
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

    /// Notes that a stage has work. The caller runs it for at most `guest_turns` turns, while no other thread does.
    fn schedule(&self, number: usize, guest_turns: usize) {
        let mut state = self.lock();
        state.slots[number].has_work = true;
        for _ in 0..guest_turns {
            let slot = &state.slots[number];
            if slot.stage.is_none() || !slot.has_work || slot.needs_pool {
                break;
            }
            state = self.run_turn(state, number, Runner::Guest);
        }
        if state.slots[number].has_ended {
            self.alarms.iter().for_each(Condvar::notify_one);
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
        self.state.lock().expect("nothing fails under this lock")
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
        self.add(message).map(|()| self.pool.schedule(self.number, 0))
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
        self.add(message).map(|()| GuestTurn(self))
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

#[cfg(test)]
mod tests;
