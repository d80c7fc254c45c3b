// SPDX-License-Identifier: Apache-2.0
//! The storage engine of Cairn: a memory-mapped, copy-on-write B+tree with a WAL.
//!
//! **For keys, transactions, history and watches, use `Database` from the crate `cairn-mvcc`.** This crate is the layer
//! below it. [`embedded::RevisionStore`] is a durable list of values. [`Db`] lets you define your own trees, and leaves
//! durability and isolation to you.
//! <!--
//! Never     knows Raft or requests. Only [`embedded`], the owner for applications that embed the engine, starts a
//!           thread or reads a clock.
//! -->

mod checkpoint;
mod checkpointer;
mod commit;
mod compression;
mod cursor;
mod db;
mod decoded_cache;
mod dictionaries;
pub mod embedded;
mod erase;
mod error;
#[doc(hidden)]
pub mod failpoints;
mod fold;
#[doc(hidden)]
pub mod format;
#[cfg(feature = "sim")]
#[doc(hidden)]
#[path = "../testing/fuzz/mod.rs"]
pub mod fuzz;
#[doc(hidden)]
pub mod inspect;
#[doc(hidden)]
pub mod io;
mod locktimes;
mod logsize;
mod lookup_cache;
mod maintain;
#[cfg(not(feature = "sim"))]
mod marks;
#[cfg(feature = "sim")]
#[doc(hidden)]
pub mod marks;
#[cfg(not(feature = "mutants"))]
mod mutants;
#[cfg(feature = "mutants")]
#[doc(hidden)]
pub mod mutants;
mod options;
mod overlay;
mod overlaysize;
#[doc(hidden)]
pub mod page;
mod pins;
mod prefetch;
mod published;
#[doc(hidden)]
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
#[doc(hidden)]
#[path = "../testing/sim/mod.rs"]
pub mod sim;
mod size;
#[doc(hidden)]
pub mod snapshot;
mod space;
mod stats;
#[doc(hidden)]
pub mod surgery;
mod sync;
#[doc(hidden)]
pub mod tree;
mod treefile;
mod txn;
mod verified;
mod view;
#[doc(hidden)]
pub mod wal;
mod writequeue;

pub use commit::CommitMeta;
pub use cursor::Cursor;
pub use db::Db;
pub use error::Error;
pub use options::{Options, PageSourceKind};
pub use published::Value;
pub use schema::{InstallId, TreeDef, TreeKind};
pub use txn::WriteTxn;
pub use view::View;

// Cairn's other crates need these. They are no part of the documented API, and may change in any release.
#[doc(hidden)]
pub use {
    commit::{CheckpointSeq, CommitSeq, OWNER_META_BYTES_MAX},
    compression::recode::RecodingGoal,
    compression::selection::IsRepeated,
    db::CheckpointReason,
    dictionaries::DICTIONARIES_MAX,
    dictionaries::codec::plain_len,
    erase::{ErasureStep, PageErasure},
    error::without_advice,
    error::{BrokenTransfer, Corruption, FormatMismatch, IoFailure, Result},
    fold::PurgeRequest,
    locktimes::{HOLD_ENTRIES_MAX, HoldStats, LONG_HOLD_NS, LockKind, LockStats, Stopwatch},
    logsize::LogSize,
    maintain::VerifyReport,
    options::Growth,
    prefetch::READS_TOGETHER,
    readahead::load_together,
    recheck::rechecking,
    recover::{RecoveryReport, lock as lock_store},
    schema::{AppendKey, DICTIONARIES, FEATURES, Schema, TREES_MAX},
    scrub::{Damage, Scrub, ScrubStep},
    shrink::{ShrinkStep, ShrinkUrgency},
    stats::Stats,
};

/// Whether the engine was built with debug assertions. The crates that are built without any put theirs behind this.
#[doc(hidden)]
pub const HAS_DEBUG_ASSERTIONS: bool = cfg!(debug_assertions);
