// SPDX-License-Identifier: Apache-2.0
//! An embedded key-value store with etcd's data model: transactions, history and watches, without a server.
//!
//! Start with [`Database`]:
//!
//! ```
//! # let dir = tempfile::tempdir()?;
//! use cairn_mvcc::{Database, Transaction};
//!
//! let db = Database::open(&dir)?;
//! db.commit(Transaction::new().put("user/ada", "admin").put("user/bob", "guest"))?;
//! for user in db.prefix("user/") {
//!     println!("{:?}", user?);
//! }
//! // Overwritten and deleted values stay on disk until a compaction.
//! db.compact(db.revision())?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//! <!--
//! Owns      the meaning of a revision, the state of each key at each revision, and what a request changes.
//! Holds     1. the same requests in the same order give the same responses, hashes and `live_bytes`, no matter when
//!              checkpoints, purges and restarts happen;
//!           2. a refused request has written nothing;
//!           3. the stored form of a key-value pair is the protobuf message `mvccpb.KeyValue`, so the server sends it
//!              without conversion.
//! Never     knows Raft, or sees a protobuf type. Only `database` reads a clock or has a thread.
//! -->

mod attach;
mod batch;
mod branch;
mod cell;
mod compares;
mod counts;
mod database;
mod garbage;
mod hash;
mod hash_cache;
mod hash_slice;
mod hist;
mod history;
mod holds;
mod index;
mod inspect;
mod kept;
mod keyset;
mod kv;
mod load;
mod meta;
mod metering;
mod meters;
mod mirror;
#[cfg(feature = "mutants")]
#[doc(hidden)]
pub mod mutants;
#[cfg(not(feature = "mutants"))]
mod mutants;
mod ops;
mod outcome;
mod pairs;
mod parts;
mod preload;
mod purge;
mod range;
mod read;
mod revision;
mod salvage;
mod scheduler;
mod share;
mod shared;
mod sort;
mod store;
mod stream;
mod sweep;
mod trees;
mod txn;
mod usage;
mod varint;
mod write_memory;

// The calls and errors of a `Database` name these, and a program should need no second crate for them.
pub use cairn_engine::{Error, Options, PageSourceKind};
pub use database::{
    Condition, Database, DatabaseError, Entries, Entry, KeyChange, KeyHistory, Keys, Snapshot, Transaction,
    Watcher,
};

// Cairn's other crates need these. They are no part of the documented API, and may change in any release.
#[doc(hidden)]
pub use {
    batch::Batch,
    counts::Counts,
    hash::HASHED_STORE_BYTES_MAX,
    hash_cache::HashDone,
    hash_slice::SliceHash,
    history::{HistoryBudget, HistoryDone},
    holds::RevisionHold,
    inspect::{ContentCheck, InspectedStore, ListMode, ListedPair},
    kept::ChangeSize,
    keyset::KeySet,
    kv::KvRef,
    kv::is_mostly_key,
    load::{LoadError, Loader},
    meters::{AdmitExcess, Excess, Meter, Meters, PrefixUsage},
    ops::{
        Compare, CompareResult, CompareTarget, DeleteOp, KeyRange, Op, PutOp, RangeEnd, RangeOp, SortOrder,
        SortTarget, TxnOp,
    },
    outcome::{
        DeferredRange, DeleteDone, Event, EventKind, OpDone, OpError, PutDone, RangeDone, RevisionEvents,
        StoredChange, TxnDone,
    },
    pairs::Pairs,
    parts::RangeParts,
    preload::Preload,
    purge::{PurgeBudget, PurgeProgress},
    read::Reader,
    revision::Revision,
    salvage::{KeyLoss, SalvagePlan, StoreLoss},
    scheduler::ReadScheduler,
    share::Share,
    store::Store,
    stream::{RangeChunk, RangeStream, RangeTotals},
    sweep::{PurgeWorker, SweepProgress},
    trees::{IDX, INDEX_COPIES, SCHEMA, SmallTree},
    write_memory::change_bytes,
};
