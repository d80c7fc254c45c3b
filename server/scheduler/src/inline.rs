// SPDX-License-Identifier: Apache-2.0
//! Tasks that the thread which wakes them may poll itself.
//!
//! Waking a task on a sleeping thread costs more CPU time than writing a small message to a socket. So the tasks of
//! connections are wrapped in [`InlineTask`], and a thread that has a few small messages for them wakes them within
//! [`run_woken`].
//!
//! Owns      which thread polls such a task, and the bounds of one call of [`run_woken`].
//! Holds     1. one thread at a time polls a task, and no thread waits for another one that does;
//!           2. no wake-up is lost: a task that is not polled here is woken on its own runtime;
//!           3. a task ends and panics on its own runtime, whichever thread polled it.
//! Never     polls a task while the function that woke it still runs.

use crate::sync::{Handle, Mistake, Mutex, MutexGuard, is_planted};
use smallvec::SmallVec;
use std::{
    cell::RefCell,
    mem,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
    thread,
    time::{Duration, Instant},
};

/// One call of [`run_woken`] takes over at most this many wake-ups. A message to a peer needs about five.
const WAKE_UPS_MAX: usize = 24;
/// It begins no further poll after this time. Loom repeats its runs, so none may depend on the clock.
const TIME_MAX: Duration = if cfg!(loom) { Duration::MAX } else { Duration::from_micros(500) };

type BoxedTask = Pin<Box<dyn Future<Output = ()> + Send>>;

#[cfg(not(loom))]
thread_local! {
    /// Set during a call of [`run_woken`].
    static WOKEN: RefCell<Option<WokenTasks>> = const { RefCell::new(None) };
}

#[cfg(loom)]
loom::thread_local! {
    static WOKEN: RefCell<Option<WokenTasks>> = RefCell::new(None);
}

#[derive(Default)]
struct WokenTasks {
    waiting: SmallVec<[Arc<SharedTask>; 4]>,
    wake_ups: usize,
}

/// Tasks that nobody has polled go to their runtimes when this is dropped.
impl Drop for WokenTasks {
    fn drop(&mut self) {
        self.waiting.drain(..).for_each(|task| task.wake_runtime());
    }
}

/// A future that runs on the runtime which first polls it, and on threads that wake it within [`run_woken`].
pub struct InlineTask {
    unstarted: Option<BoxedTask>,
    started: Option<Arc<SharedTask>>,
}

struct SharedTask {
    runtime: Handle,
    state: Mutex<TaskState>,
}

struct TaskState {
    /// `None` while a thread polls it, and after its end. That thread takes it out, so there can be no second one.
    future: Option<BoxedTask>,
    /// Wakes the [`InlineTask`] on its runtime. `None` once that is dropped.
    owner: Option<Waker>,
    /// The runtime has a wake-up to serve, so no other thread needs to poll.
    is_scheduled: bool,
    /// The runtime came while another thread polled, and must come again.
    was_busy: bool,
    outcome: Option<thread::Result<()>>,
}

/// Calls `wake`, and then polls on this thread the [`InlineTask`]s that it woke, and those that they wake. The task
/// that was woken last comes first. The caller holds no lock that such a task may take.
pub fn run_woken<T>(wake: impl FnOnce() -> T) -> T {
    let outer = WOKEN.with(|woken| woken.replace(Some(WokenTasks::default())));
    let _outer = OuterScope(outer);
    let result = wake();
    let mut first_poll: Option<Instant> = None;
    while let Some(task) = pop_woken() {
        if first_poll.is_some_and(|since| since.elapsed() >= TIME_MAX) {
            task.wake_runtime();
            break;
        }
        first_poll.get_or_insert_with(Instant::now);
        task.poll_as_guest();
    }
    result
}

fn pop_woken() -> Option<Arc<SharedTask>> {
    WOKEN.with(|woken| woken.borrow_mut().as_mut()?.waiting.pop())
}

/// Restores the list of an enclosing call of [`run_woken`], also after a panic.
struct OuterScope(Option<WokenTasks>);

impl Drop for OuterScope {
    fn drop(&mut self) {
        let unpolled = WOKEN.with(|woken| woken.replace(self.0.take()));
        drop(unpolled);
    }
}

impl InlineTask {
    pub fn new(future: impl Future<Output = ()> + Send + 'static) -> InlineTask {
        InlineTask { unstarted: Some(Box::pin(future)), started: None }
    }
}

impl Future for InlineTask {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let InlineTask { unstarted, started } = self.get_mut();
        let task = started.get_or_insert_with(|| SharedTask::new(unstarted.take()));
        let mut state = task.lock();
        let knows_waker = state.owner.as_ref().is_some_and(|owner| owner.will_wake(context.waker()));
        if !knows_waker {
            state.owner = Some(context.waker().clone());
        }
        // The flag falls before the poll, so a wake-up during the poll reaches the runtime again.
        state.is_scheduled = false;
        if let Some(outcome) = state.outcome.take() {
            drop(state);
            outcome.unwrap_or_else(|panic| resume_unwind(panic));
            return Poll::Ready(());
        }
        let Some(mut future) = state.future.take() else {
            // A guest polls the task, and may have missed what this wake-up was for.
            state.was_busy = true;
            return Poll::Pending;
        };
        drop(state);
        let polled = future.as_mut().poll(&mut Context::from_waker(&task.clone().into()));
        if polled.is_pending() {
            task.lock().put_back(future);
        }
        polled
    }
}

impl Drop for InlineTask {
    fn drop(&mut self) {
        let Some(task) = &self.started else { return };
        let mut state = task.lock();
        let future = state.future.take();
        let owner = state.owner.take();
        // Dropping a future may wake its own task, which takes the lock.
        drop(state);
        drop(future);
        drop(owner);
    }
}

impl TaskState {
    fn put_back(&mut self, future: BoxedTask) {
        assert!(self.future.is_none(), "a task has one future, and the thread that polls it holds it");
        self.future = Some(future);
    }
}

impl SharedTask {
    fn new(future: Option<BoxedTask>) -> Arc<SharedTask> {
        let state = TaskState { future, owner: None, is_scheduled: false, was_busy: false, outcome: None };
        Arc::new(SharedTask { runtime: Handle::current(), state: Mutex::new(state) })
    }

    fn lock(&self) -> MutexGuard<'_, TaskState> {
        self.state.lock()
    }

    /// Polls the task on this thread, unless its runtime has it in hand.
    fn poll_as_guest(self: Arc<SharedTask>) {
        let mut state = self.lock();
        if state.is_scheduled {
            return;
        }
        let future = state.future.take();
        drop(state);
        let Some(mut future) = future else {
            // Another thread polls the task, and may have missed what this wake-up was for.
            return self.wake_runtime();
        };
        let _runtime = self.runtime.enter();
        let waker = self.clone().into();
        let polled =
            catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(&mut Context::from_waker(&waker))));
        self.end_guest_poll(future, polled);
    }

    /// Gives the future back after a guest's poll, or leaves its outcome for the runtime.
    fn end_guest_poll(&self, future: BoxedTask, polled: thread::Result<Poll<()>>) {
        let mut state = self.lock();
        // Without an owner the task was aborted meanwhile.
        let goes_on = matches!(polled, Ok(Poll::Pending)) && state.owner.is_some();
        if !goes_on {
            drop(state);
            drop(future);
            self.lock().outcome = Some(polled.map(drop));
            return self.wake_runtime();
        }
        state.put_back(future);
        let was_busy = mem::take(&mut state.was_busy);
        drop(state);
        if was_busy && !is_planted(Mistake::ForgetRuntime) {
            self.wake_runtime();
        }
    }

    fn wake_runtime(&self) {
        let mut state = self.lock();
        if state.is_scheduled {
            return;
        }
        state.is_scheduled = true;
        let owner = state.owner.clone();
        drop(state);
        if let Some(owner) = owner {
            owner.wake();
        }
    }

    /// Leaves the task to the current call of [`run_woken`]. Returns false if there is none, or if it has enough.
    fn defer(self: &Arc<SharedTask>) -> bool {
        let add = |woken: &mut WokenTasks| {
            if woken.wake_ups == WAKE_UPS_MAX {
                return false;
            }
            if !woken.waiting.iter().any(|task| Arc::ptr_eq(task, self)) {
                woken.wake_ups += 1;
                woken.waiting.push(self.clone());
            }
            true
        };
        // A thread that ends may wake tasks after its local variables are gone.
        WOKEN.try_with(|woken| woken.borrow_mut().as_mut().is_some_and(add)).unwrap_or(false)
    }
}

impl Wake for SharedTask {
    fn wake(self: Arc<SharedTask>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<SharedTask>) {
        if !self.defer() {
            self.wake_runtime();
        }
    }
}

#[cfg(all(test, loom))]
mod loom_tests;
#[cfg(all(test, not(loom)))]
mod tests;
