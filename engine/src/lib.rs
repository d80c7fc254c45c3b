// SPDX-License-Identifier: Apache-2.0
//! The storage engine of Cairn: pages, trees, the write-ahead log.
//!
//! ```
//! use cairn_engine::embedded::RevisionStore;
//!
//! let dir = tempfile::tempdir()?;
//! let mut store = RevisionStore::open(dir.path())?;
//! // Each value gets the next revision. Both are durable when the call returns.
//! assert_eq!(store.write(&["red", "green"])?, 2);
//! drop(store);
//!
//! let store = RevisionStore::open(dir.path())?;
//! assert_eq!(store.read().get(1)?.as_deref(), Some(&b"red"[..]));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! [`embedded::RevisionStore`] is ready to use. For trees with keys of your own, use [`Db`] and [`wal::Wal`].
//! `docs/file-format.md` in the repository describes the files.
//!
//! Owns      the store ([`Db`]) and its log.
//! Holds     the invariants at the head of each file; I1 to I6 are in `checkpointer.rs`.
//! Never     knows Raft or requests. Only [`embedded`], the owner for programs that embed the engine, starts a
//!           thread or reads a clock.

mod checkpoint;
mod checkpointer;
mod commit;
mod compat;
mod compression;
mod cursor;
mod db;
mod db_ext;
mod dictionaries;
pub mod embedded;
mod erase;
mod error;
pub mod failpoints;
mod fold;
pub mod format;
#[cfg(feature = "sim")]
pub mod fuzz;
pub mod inspect;
#[doc(hidden)]
pub mod internal;
pub mod io;
mod locktimes;
mod logsize;
mod maintain;
#[cfg(not(feature = "sim"))]
mod marks;
#[cfg(feature = "sim")]
pub mod marks;
#[cfg(not(feature = "mutants"))]
mod mutants;
#[cfg(feature = "mutants")]
pub mod mutants;
mod options;
mod overlay;
mod overlaysize;
pub mod page;
mod pins;
mod prefetch;
mod published;
pub mod random;
mod readahead;
mod recheck;
mod recover;
mod residency;
mod scan;
mod schema;
mod scrub;
mod shared;
mod shrink;
#[cfg(feature = "sim")]
pub mod sim;
mod size;
pub mod snapshot;
mod space;
mod stats;
pub mod surgery;
mod sync;
pub mod tree;
mod treefile;
mod txn;
mod verified;
mod view;
pub mod wal;
mod writequeue;

pub use commit::{CheckpointSeq, CommitMeta, CommitSeq, OWNER_META_BYTES_MAX};
pub use cursor::Cursor;
pub use db::{CheckpointReason, Db};
pub use error::{BrokenTransfer, Corruption, Error, FormatMismatch, IoFailure, Result};
pub use fold::PurgeRequest;
pub use locktimes::{HOLD_ENTRIES_MAX, HoldStats, LONG_HOLD_NS, LockKind, LockStats, Stopwatch};
pub use logsize::LogSize;
pub use maintain::VerifyReport;
pub use options::{Growth, Options, PageSourceKind};
pub use prefetch::READS_TOGETHER;
pub use published::Value;
pub use readahead::load_together;
pub use recover::{RecoveryReport, lock as lock_store};
pub use schema::{AppendKey, DICTIONARIES, InstallId, Schema, TREES_MAX, TreeDef, TreeKind};
pub use scrub::{Damage, Scrub, ScrubStep};
pub use shrink::{ShrinkStep, ShrinkUrgency};
pub use stats::Stats;
pub use txn::WriteTxn;
pub use view::View;

/// The old name of [`CommitSeq`]. A type alias could not be called as `Seq(0)`.
#[deprecated(note = "use `CommitSeq`")]
pub use commit::CommitSeq as Seq;

#[doc(hidden)]
pub use crate::compat::aliases::root::*;
