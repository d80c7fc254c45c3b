// SPDX-License-Identifier: Apache-2.0
//! Items that are shared between Cairn's crates. They are not offered to other programs, and may change in any release.
//!
//! Owns      the list of those items.
//! Never     has code.

pub use crate::compression::recode::RecodingGoal;
pub use crate::dictionaries::DICTIONARIES_MAX;
pub use crate::erase::{DbExt, ErasureStep, PageErasure};
pub use crate::inspect::salvage::{StoreExt, TreePart};
pub use crate::io::new_file::{
    CreateError, Leftover, PRIVATE_MODE, SHARED_MODE, create, discard, parent_of, rename,
};
pub use crate::io::replace::{FileAccess, ReplaceOptions, TempName, replace_file};
pub use crate::wal::inspect::harmless_log_damage;
pub use crate::wal::join::{EntryPool, JoinError, LogSurvey};
pub use crate::wal::upkeep::{WalExt, WalScrubStep};
