// SPDX-License-Identifier: Apache-2.0
//! Turns the data directories of an etcd cluster into those of Cairn.
//!
//! `server/takeover/README.md` has the protocol.
//!
//! Owns      the rules of the agreement, the reading of etcd's files, the new store, and the swap of the directories.
//! Holds     no byte of etcd's files changes. They only get other names, after the seal.
//! Never     opens a socket, reads a clock or starts a thread: the daemon drives it.

pub mod agreement;
mod dirs;
mod error;
mod file_ops;
mod files;
mod layout;
mod outdated;
mod proof;
mod restored;
mod revision_bound;
mod seal;
mod snap_volume;
mod store;
mod undo;
mod volume_notes;

pub use error::{Result, TakeoverError};
pub use file_ops::lock_file;
pub use files::{EtcdFiles, SourcePage, list_segments, members_at};
pub use layout::DataDirs;
pub use layout::Layout;
pub use outdated::{OutdatedDatabase, check_database_is_current};
pub use proof::{DatabasePosition, HashScope, ScopedHash};
pub use restored::convert_if_restored;
pub use seal::TakeoverRecord;
pub use seal::{Attempt, Seal};
pub use snap_volume::{is_beside_volume, is_of_etcd, outer_wal_dir, resolve_data_dir, resolve_dirs};
pub use store::is_witness_store;
pub use store::{FinishedStore, HistoryCopy, check_space};
pub use undo::{UndoState, UndoStep, UndoVote, next_undo_step};
pub use volume_notes::{is_member_missing, update_volume_notes};
