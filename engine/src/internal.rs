// SPDX-License-Identifier: Apache-2.0
//! Items that are shared between Cairn's crates. They are not public API, and may change in any release.
//!
//! Owns      the list of those items.
//! Never     has a function.

pub use crate::compression::recode::RecodingGoal;
pub use crate::compression::selection::IsRepeated;
pub use crate::cursor::CursorExt;
pub use crate::db::open_if;
pub use crate::db_ext::DbExt;
pub use crate::dictionaries::DICTIONARIES_MAX;
pub use crate::dictionaries::codec::plain_len;
pub use crate::embedded::files::{EMBEDDED_TERM, EmbeddedKind, StoreFiles, check_embedded_log};
pub use crate::embedded::revision_log::{replay_revisions, revision_view};
pub use crate::embedded::revision_tree::REVISION_SCHEMA;
pub use crate::embedded::upkeep::{Maintenance, MaintenanceStep, UpkeepThread};
pub use crate::erase::{ErasureStep, PageErasure};
pub use crate::error::without_advice;
pub use crate::inspect::salvage::{StoreExt, TreePart};
pub use crate::io::descriptors::is_out_of_descriptors;
pub use crate::io::new_file::{
    CreateError, Leftover, PRIVATE_MODE, SHARED_MODE, create, discard, parent_of, rename,
};
pub use crate::io::replace::{FileAccess, ReplaceOptions, TempName, replace_file};
pub use crate::recheck::rechecking;
#[cfg(feature = "sim")]
pub use crate::sim::vfs::{limit_open_files, make_unreadable};
pub use crate::snapshot::copy::backup_through;
pub use crate::wal::end::{END_MARKER_FILE, LostEnd};
pub use crate::wal::inspect::{harmless_log_damage, inspect_across_gaps};
pub use crate::wal::join::{EntryPool, JoinError, LogSurvey};
pub use crate::wal::salvage::salvage_with_install;
pub use crate::wal::segment::is_spare;
pub use crate::wal::upkeep::{WalExt, WalScrubStep};

/// Whether the engine was built with debug assertions. The crates that are built without any put theirs behind this.
pub const HAS_DEBUG_ASSERTIONS: bool = cfg!(debug_assertions);
