// SPDX-License-Identifier: Apache-2.0
//! What a thread does when it needs a page that is not in memory.
//!
//! Owns      the mode of each thread. It belongs to the thread because the same walks serve clients and background
//!           work, and only the outermost caller knows which of the two it is.
//! Holds     1. a mode lasts as long as the function that runs in it, even if that panics;
//!           2. no mode changes the bytes that a read returns.
//! Never     reads a file or a clock.

use std::cell::{Cell, RefCell};

use super::window::ReadWindow;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReadMode {
    /// The thread loads the page into the cache, and waits for it.
    Cached,
    /// The thread reads a leaf or a blob into memory of its own.
    Uncached,
}

/// Names one state of one file. A window is valid for one state.
pub(crate) type FileVersion = (u64, u64);

thread_local! {
    static MODE: Cell<ReadMode> = const { Cell::new(ReadMode::Cached) };
    static WINDOW: RefCell<Option<(FileVersion, ReadWindow)>> = const { RefCell::new(None) };
}

/// Runs `walk` so that the leaves and blobs that it reads push nothing out of the page cache.
///
/// Those in the cache are read there. The others are read whole, in runs of up to 1 MiB, and are not kept. So this
/// suits a walk in key order, and not reads of single keys.
pub fn uncached<T>(walk: impl FnOnce() -> T) -> T {
    let done = in_mode(ReadMode::Uncached, walk);
    WINDOW.take();
    done
}

/// Runs `read` through the page cache, even inside [`uncached`].
pub fn cached<T>(read: impl FnOnce() -> T) -> T {
    in_mode(ReadMode::Cached, read)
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

/// Calls `read` with this thread's window on the file.
pub(crate) fn with_window<T>(version: FileVersion, read: impl FnOnce(&mut ReadWindow) -> T) -> T {
    let kept = WINDOW.take().filter(|(kept, _)| *kept == version);
    let mut window = kept.map(|(_, window)| window).unwrap_or_default();
    let done = read(&mut window);
    WINDOW.set(Some((version, window)));
    done
}
