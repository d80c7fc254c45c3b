// SPDX-License-Identifier: Apache-2.0
//! The types under the lock-free parts: the standard library's, or loom's in the tests that try every order of
//! events.
//!
//! Owns      the choice between the two, and a `OnceLock` for loom, which has none.
//! Holds     outside those tests these are the standard types under their own names.
//! Never     promises more order than the standard types do: otherwise loom would miss real faults.

#[cfg(not(all(test, loom)))]
pub(crate) use std::sync::{
    OnceLock,
    atomic::{AtomicU64, AtomicUsize},
};

#[cfg(all(test, loom))]
pub(crate) use self::once::OnceLock;
#[cfg(all(test, loom))]
pub(crate) use loom::sync::atomic::{AtomicU64, AtomicUsize};

#[cfg(all(test, loom))]
mod once {
    use std::fmt;

    use loom::sync::Mutex;
    use loom::sync::atomic::{AtomicBool, Ordering};

    /// Works like `std::sync::OnceLock`: a thread that sees the cell set also sees its value, and nothing more is
    /// promised. Only writers take the lock. With readers under it, loom would try each order of their reads too.
    pub(crate) struct OnceLock<T> {
        is_set: AtomicBool,
        writer: Mutex<()>,
        value: std::sync::OnceLock<T>,
    }

    impl<T> OnceLock<T> {
        pub(crate) fn new() -> OnceLock<T> {
            OnceLock {
                is_set: AtomicBool::new(false),
                writer: Mutex::new(()),
                value: std::sync::OnceLock::new(),
            }
        }

        pub(crate) fn get(&self) -> Option<&T> {
            if self.is_set.load(Ordering::Acquire) { self.value.get() } else { None }
        }

        pub(crate) fn set(&self, value: T) -> Result<(), T> {
            let _writer = self.writer.lock().expect("no one panics while setting a cell");
            self.value.set(value)?;
            self.is_set.store(true, Ordering::Release);
            Ok(())
        }

        pub(crate) fn get_or_init(&self, init: impl FnOnce() -> T) -> &T {
            if let Some(value) = self.get() {
                return value;
            }
            let _writer = self.writer.lock().expect("no one panics while setting a cell");
            let value = self.value.get_or_init(init);
            self.is_set.store(true, Ordering::Release);
            value
        }
    }

    impl<T> fmt::Debug for OnceLock<T> {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("OnceLock")
        }
    }
}
