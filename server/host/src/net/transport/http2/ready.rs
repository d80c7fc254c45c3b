// SPDX-License-Identifier: Apache-2.0
//! Tells a connection's task which of its streams can make progress.
//!
//! Owns      a waker for each stream, and the list of those that were woken.
//! Holds     a stream is in the list at most once, and any number of wake-ups wake the task once.

use cairn_http2::StreamId;
use parking_lot::{Mutex, MutexGuard};
use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::AcqRel},
    },
    task::{Wake, Waker},
};

#[derive(Clone, Default)]
pub(crate) struct ReadyQueue(Arc<Mutex<ReadyState>>);

#[derive(Default)]
struct ReadyState {
    streams: Vec<StreamId>,
    /// Set while the task sleeps.
    task: Option<Waker>,
}

/// The waker of one stream.
pub(crate) struct StreamWaker {
    stream: StreamId,
    is_woken: AtomicBool,
    ready: ReadyQueue,
}

impl ReadyQueue {
    pub(crate) fn waker_for(&self, stream: StreamId) -> Arc<StreamWaker> {
        Arc::new(StreamWaker { stream, is_woken: AtomicBool::new(false), ready: self.clone() })
    }

    /// Moves the woken streams to `due`. From now on the task counts as awake.
    pub(super) fn take(&self, due: &mut VecDeque<StreamId>) {
        let mut woken = self.lock();
        woken.task = None;
        due.extend(woken.streams.drain(..));
    }

    /// Returns false if a stream was woken. Otherwise the next one wakes `task`.
    pub(super) fn sleep(&self, task: &Waker) -> bool {
        let mut woken = self.lock();
        woken.task = woken.streams.is_empty().then(|| task.clone());
        woken.task.is_some()
    }

    fn lock(&self) -> MutexGuard<'_, ReadyState> {
        self.0.lock()
    }
}

impl StreamWaker {
    /// Returns the waker for a poll of the stream, which may now be woken again.
    pub(super) fn arm(self: &Arc<StreamWaker>) -> Waker {
        // A swap, so that the poll sees what happened before a wake-up that found the flag set.
        self.is_woken.swap(false, AcqRel);
        self.clone().into()
    }
}

impl Wake for StreamWaker {
    fn wake(self: Arc<StreamWaker>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<StreamWaker>) {
        let is_listed = self.is_woken.swap(true, AcqRel);
        if is_listed {
            return;
        }
        let mut woken = self.ready.lock();
        woken.streams.push(self.stream);
        let task = woken.task.take();
        drop(woken);
        if let Some(task) = task {
            task.wake();
        }
    }
}
