// SPDX-License-Identifier: Apache-2.0
//! A member's files, and the disks under them.
//!
//! Owns      the data directory, the reserve, and the measurements of free space and fsync latency.
//! Never     writes the store or the WAL, or raises an alarm: higher layers do.

/// Implements the methods of `Vfs` that a wrapper passes on to one of its fields.
macro_rules! forward_vfs {
    ($inner:tt) => {
        fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
            self.$inner.list(path)
        }

        fn create_dir(&self, path: &Path) -> io::Result<()> {
            self.$inner.create_dir(path)
        }

        fn exists(&self, path: &Path) -> io::Result<bool> {
            self.$inner.exists(path)
        }

        fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
            self.$inner.lock(path)
        }

        fn room(&self, path: &Path) -> io::Result<Option<DiskSpace>> {
            self.$inner.room(path)
        }
    };
}

pub(crate) mod copies;
pub(crate) mod copy_on_write;
pub(crate) mod datadir;
pub(crate) mod files;
pub(crate) mod logwrite;
mod measure;
pub(crate) mod quota;
pub(crate) mod replaced;
pub(crate) mod reserve;
pub(crate) mod reserved;
pub(crate) mod scrub_position;
pub(crate) mod set_aside;
pub(crate) mod slow;
pub(crate) mod space;
pub(crate) mod unsynced;
