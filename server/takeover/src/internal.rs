// SPDX-License-Identifier: Apache-2.0
//! Shared between Cairn's crates, but not public API: it may change in any release.
//!
//! Owns      only re-exports.
//! Never     appears in the signature of an offered item.

pub use crate::dirs::remove_working_files;
pub use crate::files::{EtcdFilesExt, open_with_snapshot};
pub use crate::layout::{Layout, check_layout, etcd_database, find_trace};
pub use crate::outdated::{OutdatedDatabase, check_database_is_current};
pub use crate::proof::{DatabasePosition, HashScope, ScopedHash};
pub use crate::seal::{Attempt, Seal};
pub use crate::snap_volume::{is_beside_volume, outer_wal_dir, resolve_data_dir, resolve_dirs};
pub use crate::store::{HistoryCopyExt, check_headroom, check_wal_space, is_witness_store};
pub use crate::undo::{UndoState, UndoStep, UndoVote, check_undo, next_undo_step, restore_etcd_files};
pub use crate::volume_notes::{is_member_missing, update_volume_notes};
