// SPDX-License-Identifier: Apache-2.0
//! The types under the two schedulers: the real ones, or loom's in the tests that try every order of events.
//!
//! Owns      the choice between the two, and the mistakes that those tests can plant.
//! Holds     without `--cfg loom` no mistake is planted, and the compiler removes the question.
//! Never     lets time pass under loom: a timed wait there ends only by a wake-up.

#[cfg(not(loom))]
pub(crate) use {
    parking_lot::{Condvar, Mutex, MutexGuard},
    tokio::runtime::Handle,
};

#[cfg(loom)]
pub(crate) use model::{Condvar, Handle, Mutex, MutexGuard, is_planted, plant};

/// A mistake that loses a wake-up. Each has a test which shows that loom finds it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mistake {
    /// The end of a turn forgets the work that came during the turn.
    ForgetWork,
    /// A guest that has set a timer wakes no thread for it.
    IgnoreTimer,
    /// A guest forgets that the runtime came during its poll.
    ForgetRuntime,
}

#[cfg(not(loom))]
pub(crate) const fn is_planted(_: Mistake) -> bool {
    false
}

/// Loom's types with the signatures of the real ones.
#[cfg(loom)]
mod model {
    use super::Mistake;
    use std::{
        cell::Cell,
        ops::{Deref, DerefMut},
        time::Duration,
    };

    thread_local! {
        /// Loom runs all threads of a test on the test's own thread, so they share this value.
        static PLANTED: Cell<Option<Mistake>> = const { Cell::new(None) };
    }

    pub(crate) fn plant(mistake: Mistake) {
        PLANTED.set(Some(mistake));
    }

    pub(crate) fn is_planted(mistake: Mistake) -> bool {
        PLANTED.get() == Some(mistake)
    }

    pub(crate) struct Mutex<T>(loom::sync::Mutex<T>);

    /// It is empty only while its thread waits on a [`Condvar`].
    pub(crate) struct MutexGuard<'a, T>(Option<loom::sync::MutexGuard<'a, T>>);

    impl<T> Mutex<T> {
        pub(crate) fn new(value: T) -> Mutex<T> {
            Mutex(loom::sync::Mutex::new(value))
        }

        pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
            MutexGuard(Some(self.0.lock().expect("a panic ends the test")))
        }
    }

    impl<T> Deref for MutexGuard<'_, T> {
        type Target = T;

        fn deref(&self) -> &T {
            self.0.as_ref().expect("its thread does not wait")
        }
    }

    impl<T> DerefMut for MutexGuard<'_, T> {
        fn deref_mut(&mut self) -> &mut T {
            self.0.as_mut().expect("its thread does not wait")
        }
    }

    pub(crate) struct Condvar(loom::sync::Condvar);

    impl Condvar {
        pub(crate) fn new() -> Condvar {
            Condvar(loom::sync::Condvar::new())
        }

        pub(crate) fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
            let held = guard.0.take().expect("its thread does not wait yet");
            guard.0 = Some(self.0.wait(held).expect("a panic ends the test"));
        }

        /// It never times out, so no timer can hide a lost wake-up.
        pub(crate) fn wait_for<T>(&self, guard: &mut MutexGuard<'_, T>, _: Duration) {
            self.wait(guard);
        }

        pub(crate) fn notify_one(&self) {
            self.0.notify_one();
        }
    }

    /// Stands for tokio's runtime. The tests poll their tasks themselves.
    pub(crate) struct Handle;

    impl Handle {
        pub(crate) fn current() -> Handle {
            Handle
        }

        pub(crate) fn enter(&self) -> &Handle {
            self
        }
    }
}
