// SPDX-License-Identifier: Apache-2.0
//! What a thread does when it needs a page that is not in memory.
//!
//! Owns      the mode of each thread. It belongs to the thread because the same walks serve clients and background
//!           work, and only the outermost caller knows which of the two it is.
//! Holds     1. a mode lasts as long as the function that runs in it, even if that panics;
//!           2. no mode changes the bytes that a read returns.

use std::cell::{Cell, RefCell};
use std::mem::ManuallyDrop;
use std::sync::Arc;

use super::MapView;
use super::window::ReadWindow;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReadMode {
    /// The thread loads the page into the cache, and waits for it.
    Cached,
    /// The thread reads a leaf or a blob into memory of its own.
    Uncached,
    /// As `Cached`, but the thread reads ahead, and notifies its [`DiskWaiter`]. The number is the time in
    /// milliseconds.
    Waiting(u64),
    /// The read fails.
    Refusing(u64),
    /// The read fails, and the kernel begins to load the page.
    Requesting(u64),
}

impl ReadMode {
    /// Returns the time, if the mode looks out for absent pages.
    #[inline]
    pub(crate) fn now_ms(self) -> Option<u64> {
        match self {
            ReadMode::Cached | ReadMode::Uncached => None,
            ReadMode::Waiting(now_ms) | ReadMode::Refusing(now_ms) | ReadMode::Requesting(now_ms) => {
                Some(now_ms)
            }
        }
    }
}

/// Lets the owner of a thread give away what the thread does not need while it waits for the disk.
pub trait DiskWaiter: Send + Sync {
    /// Calls `load` once. It blocks until the disk has answered.
    fn wait(&self, load: &mut dyn FnMut());
}

/// Bytes that the kernel has begun to load.
pub(crate) struct PageRequest {
    pub(crate) map: MapView,
    pub(crate) offset: u64,
    pub(crate) len: usize,
}

/// Names one state of one file. A window is valid for one state.
pub(crate) type FileVersion = (u64, u64);

/// A thread-local value that is empty between two calls of the engine. It has no destructor, so it is still there when
/// the destructor of another thread-local value uses a store.
struct CallState<T>(ManuallyDrop<RefCell<T>>);

impl<T: Default> CallState<T> {
    const fn new(empty: T) -> Self {
        CallState(ManuallyDrop::new(RefCell::new(empty)))
    }

    fn replace(&self, value: T) -> T {
        self.0.replace(value)
    }

    fn take(&self) -> T {
        self.0.take()
    }
}

thread_local! {
    static MODE: Cell<ReadMode> = const { Cell::new(ReadMode::Cached) };
    static WINDOW: CallState<Option<(FileVersion, ReadWindow)>> = const { CallState::new(None) };
    static READS_COLD_DATA: Cell<bool> = const { Cell::new(false) };
    static WAITER: CallState<Option<Arc<dyn DiskWaiter>>> = const { CallState::new(None) };
    static REQUESTS: CallState<Vec<PageRequest>> = const { CallState::new(Vec::new()) };
}

/// Runs `read` on a thread that must not wait for the disk. If it needs a page of a mapped store that is not in
/// memory, it gets [`Error::NotResident`](crate::Error::NotResident). The engine cannot notice a page that the kernel
/// evicts within two seconds after it was seen. `now_ms` comes from a clock that never goes back.
#[inline]
pub fn without_waiting<T>(now_ms: u64, read: impl FnOnce() -> T) -> T {
    in_mode(ReadMode::Refusing(now_ms), read)
}

/// Runs `read` on a thread that may wait for the disk. It reads ahead where pages are absent, and each wait passes
/// through `waiter`. `now_ms` comes from the same clock as for [`without_waiting`].
pub fn waiting<T>(now_ms: u64, waiter: Option<Arc<dyn DiskWaiter>>, read: impl FnOnce() -> T) -> T {
    struct WaiterGuard(Option<Arc<dyn DiskWaiter>>);
    impl Drop for WaiterGuard {
        fn drop(&mut self) {
            WAITER.with(|state| state.replace(self.0.take()));
        }
    }
    let _guard = WaiterGuard(WAITER.with(|state| state.replace(waiter)));
    in_mode(ReadMode::Waiting(now_ms), read)
}

/// Runs `walk` so that the leaves and blobs that it reads push nothing out of the page cache.
///
/// Those in the cache are read there. The others are read whole, in runs of up to 1 MiB, and are not kept. So this
/// suits a walk in key order, and not reads of single keys.
pub fn uncached<T>(walk: impl FnOnce() -> T) -> T {
    let done = in_mode(ReadMode::Uncached, walk);
    WINDOW.with(CallState::take);
    READS_COLD_DATA.set(false);
    done
}

/// Runs `read` through the page cache, even inside [`uncached`].
pub fn cached<T>(read: impl FnOnce() -> T) -> T {
    in_mode(ReadMode::Cached, read)
}

/// Runs `reads`, and returns the requests that they have made.
pub(crate) fn requesting(now_ms: u64, reads: impl FnOnce()) -> Vec<PageRequest> {
    in_mode(ReadMode::Requesting(now_ms), reads);
    REQUESTS.with(CallState::take)
}

pub(crate) fn note_request(request: PageRequest) {
    REQUESTS.with(|state| state.0.borrow_mut().push(request));
}

/// Runs `load`, which blocks until the disk has answered.
pub(crate) fn wait_for_disk<T>(mut load: impl FnMut() -> T) -> T {
    let Some(waiter) = WAITER.with(|state| state.0.borrow().clone()) else { return load() };
    let mut loaded = None;
    waiter.wait(&mut || loaded = Some(load()));
    loaded.unwrap_or_else(load)
}

#[inline]
pub(crate) fn current() -> ReadMode {
    MODE.get()
}

#[inline]
fn in_mode<T>(mode: ReadMode, work: impl FnOnce() -> T) -> T {
    struct ModeGuard(ReadMode);
    impl Drop for ModeGuard {
        #[inline]
        fn drop(&mut self) {
            MODE.set(self.0);
        }
    }
    let _guard = ModeGuard(MODE.replace(mode));
    work()
}

/// Returns true inside [`uncached`] if the last leaf or blob was not in the page cache.
pub(crate) fn reads_cold_data() -> bool {
    READS_COLD_DATA.get()
}

pub(crate) fn set_reads_cold_data(is_cold: bool) {
    READS_COLD_DATA.set(is_cold);
}

/// Calls `read` with this thread's window on the file.
pub(crate) fn with_window<T>(version: FileVersion, read: impl FnOnce(&mut ReadWindow) -> T) -> T {
    let mut window = match WINDOW.with(CallState::take) {
        Some((cached_version, window)) if cached_version == version => window,
        _ => ReadWindow::default(),
    };
    let done = read(&mut window);
    WINDOW.with(|state| state.replace(Some((version, window))));
    done
}
