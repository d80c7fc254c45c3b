// SPDX-License-Identifier: Apache-2.0
//! Writes continuous backups of Cairn, and reads every kind of backup. `docs/backups.md` is the manual.
//!
//! | module | job |
//! |---|---|
//! | [`files`] | detects the kind of a backup, and opens those that are single files |
//! | [`archive`] | the objects of a continuous backup, and point-in-time restore from them |
//! | [`storage`] | the directory or the bucket that has those objects |
//! | [`writer`] | follows a cluster, and keeps its backup whole |
//! | [`load`] | fills a new store |
//! | [`moment`] | revisions and times as a person names them |
//!
//! Owns      the formats of backups, and each decision about which data a backup stands for.
//! Holds     a reader gets the point that it asked for, from one history, or an error.
//! Never     prints, dials a member, or chooses an exit code.

pub mod archive;
mod error;
pub mod files;
mod layout;
pub mod load;
pub mod moment;
pub mod mutants;
pub mod storage;
pub mod writer;

pub use error::{BackupError, ErrorKind, Result};
