// SPDX-License-Identifier: Apache-2.0
//! Files: every system call of the engine, behind two traits.
//!
//! Owns      the traits [`Vfs`] and [`VFile`], the real files behind them, the memory map, pacing, and the
//!           fallbacks for what a system refuses.
//! Holds     1. a call that returns `Ok` did everything it was asked to: short transfers and interruptions are
//!              handled here;
//!           2. `unsafe` is in `map` and `sys`, and nowhere else in the engine.
//! Never     knows what a page, a batch or a checkpoint is; retries a failed write or sync.

// Only Linux maps files and reads past the cache.
#![cfg_attr(not(target_os = "linux"), allow(dead_code, unused_imports))]

mod aligned;
pub(crate) mod descriptors;
#[cfg(target_os = "linux")]
mod direct;
mod fallback;
#[cfg(target_os = "linux")]
mod file_system;
#[allow(unsafe_code)] // one of the two files that may use `unsafe`: see the top of this file
mod map;
pub(crate) mod mode;
pub(crate) mod new_file;
mod pace;
mod portable;
pub(crate) mod replace;
#[cfg(target_os = "linux")]
mod std;
#[allow(unsafe_code)] // the other one
mod sys;
mod vfs;
pub(crate) mod window;

pub use self::aligned::AlignedBuffer;
pub use self::fallback::{Fallback, refused_calls};
#[cfg(target_os = "linux")]
pub use self::file_system::{
    FileSystemKind, inspect_files, needs_rewrite, probe_calls, remove_unfinished_rewrite, rewrite,
};
pub use self::map::{MapBytes, MapView};
pub use self::mode::{DiskWaiter, cached, uncached, waiting, without_waiting};
pub use self::pace::{Budget, Pacer, Progress};
pub use self::portable::PortableVfs;
#[cfg(not(target_os = "linux"))]
pub use self::portable::PortableVfs as StdVfs;
#[cfg(target_os = "linux")]
pub use self::std::StdVfs;
pub(crate) use self::sys::prefetch;
pub use self::sys::{SIGBUS_EXIT_CODE, install_sigbus_handler, kernel_page_bytes};
pub use self::vfs::{DiskSpace, FileLock, OpenHow, VFile, Vfs};
pub use descriptors::is_out_of_descriptors;
pub use new_file::{CreateError, Leftover, PRIVATE_MODE, SHARED_MODE, create, discard, parent_of, rename};
pub use replace::{FileAccess, ReplaceOptions, TempName, replace_file};
