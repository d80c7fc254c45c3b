// SPDX-License-Identifier: Apache-2.0
//! A disk that can crash, and a search through the states that a crash may leave.
//!
//! Owns      [`SimVfs`], a file system in memory that separates written data from synced data, and [`Explorer`], which
//!           builds the images that a power failure could leave and checks each of them.
//! Holds     1. a byte or a name that was synced is in every image; one that was not may be missing, torn or
//!              out of order, in any combination;
//!           2. the same seed and workload give the same images in the same order.
//! Never     models what the storage design excludes: a write that changes bytes outside its range, or a
//!           sync that reports success and keeps nothing.
//!
//! A test gives the explorer two closures. The workload runs any code on the `SimVfs`. It calls
//! [`SimVfs::submit`] before it starts step `n`, [`SimVfs::ack`] once step `n` must survive, and
//! [`SimVfs::phase`] to name the present phase. The check opens one image and decides whether it equals the
//! model after some step between the two marks:
//!
//! ```
//! use cairn_engine::io::{OpenHow, Vfs};
//! use cairn_engine::sim::{Explorer, SearchLimits};
//! use std::path::Path;
//!
//! let (dir, path) = (Path::new("/d"), Path::new("/d/f"));
//! let mut explorer = Explorer::new(7, SearchLimits::default());
//! explorer
//!     .check_crashes(
//!         |disk| {
//!             disk.create_dir(dir).unwrap();
//!             disk.submit(1);
//!             let file = disk.open(path, OpenHow::CreateNew).unwrap();
//!             file.write_all_at(b"x", 0).unwrap();
//!             file.sync_data().unwrap();
//!             disk.sync_dir(dir).unwrap(); // without this line the check fails
//!             disk.ack(1);
//!         },
//!         |image, acked, _submitted| match image.exists(path) {
//!             Ok(false) if acked >= 1 => Err("the file is gone"),
//!             _ => Ok(()),
//!         },
//!     )
//!     .unwrap();
//! assert!(explorer.report().distinct > 1);
//! ```

mod blocks;
mod content;
mod crash;
mod disk;
mod explorer;
mod fault;
mod interleaved;
pub(crate) mod vfs;

pub use self::explorer::{Explorer, ImageFailure, SearchLimits, SearchReport};
pub use self::fault::Fault;
pub use self::interleaved::InterleavedVfs;
pub use self::vfs::{CallCounts, SimVfs};
pub use crate::random::SplitMix;
