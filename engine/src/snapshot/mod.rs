// SPDX-License-Identifier: Apache-2.0
//! Snapshots: send one checkpoint as a stream of frames, and make a new store from such a stream.
//!
//! Owns      the format of the stream, both ends of a transfer, backup and restore (a transfer to and from a file),
//!           and reading a backup without a restore.
//! Holds     1. a stream shows one checkpoint, whose pages do not change while it is read; otherwise it ends with an
//!              error;
//!           2. every page is checked three times: before it is sent, when it arrives, and in a walk from the roots
//!              when all pages have arrived;
//!           3. a received store gets its name only once it is whole and durable; no live file is patched;
//!           4. memory is two frames at most, and one bit for each page of the file.
//! Never     starts a thread or opens a connection: the caller carries the bytes.

pub(crate) mod copy;
mod files;
pub mod format;
mod receive;
mod send;
mod whole;
mod window;

pub use copy::backup_through;
pub use copy::{
    BackupHead, BackupSummary, CopyPhase, CopyProgress, RestoreLog, RestoreTo, backup, clone_store,
    is_backup, read_head, restore,
};
pub use files::BackupFiles;
pub use receive::{InstalledStore, ReceivedSnapshot, SnapshotReceiver};
pub use send::{Snapshot, SnapshotLimits, SnapshotStream, StreamPosition};
