// SPDX-License-Identifier: Apache-2.0
//! The member's files: opening them, keeping them small, and finding damage in them.
//!
//! `disk` has the data directory and its free space. `upkeep` is the checkpointer's thread, and `purger` removes
//! compacted history. `comparison`, `damage` and `full_disk` are the tasks that react to what goes wrong.

pub(crate) mod comparison;
pub(crate) mod damage;
#[allow(clippy::disallowed_methods, reason = "it has no async code")]
pub(crate) mod disk;
pub(crate) mod full_disk;
pub(crate) mod open;
pub(crate) mod purger;
pub(crate) mod upkeep;
