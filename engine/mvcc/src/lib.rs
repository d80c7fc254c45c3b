// SPDX-License-Identifier: Apache-2.0
//! etcd's data model over the engine's trees: revisions, the key index, transactions, compaction, watch history and
//! hashes.
//!
//! Owns      the meaning of a revision, the state of each key at each revision, and what a request changes.
//! Holds     1. the same requests in the same order give the same answers, hashes and `live_bytes`, no matter when
//!              checkpoints, purges and restarts happen;
//!           2. a refused request has written nothing;
//!           3. the stored form of a key-value pair is the protobuf message `mvccpb.KeyValue`, so the server sends it
//!              without conversion.
//! Never     reads a clock or a random source, knows Raft, or sees a protobuf type.

mod attach;
mod batch;
mod branch;
mod cell;
mod compares;
mod compat;
mod counts;
mod garbage;
mod hash;
mod hash_cache;
mod hash_slice;
mod hist;
mod history;
mod holds;
mod index;
mod inspect;
#[doc(hidden)]
pub mod internal;
mod keyset;
mod kv;
mod load;
mod meta;
mod metering;
mod meters;
mod mirror;
#[cfg(feature = "mutants")]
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

pub use batch::Batch;
pub use counts::Counts;
pub use hash::{HASHED_STORE_BYTES_MAX, HashScan};
pub use hash_cache::{HASHES_MAX, HashDone};
pub use hash_slice::SliceHash;
pub use history::{HistoryBudget, HistoryDone};
pub use holds::RevisionHold;
pub use inspect::{ContentCheck, InspectedStore};
pub use keyset::KeySet;
pub use kv::KvRef;
pub use load::{LoadError, Loader};
pub use meters::{AdmitExcess, Excess, Meter, Meters, PrefixUsage};
pub use ops::{
    Compare, CompareResult, CompareTarget, DeleteOp, KeyRange, Op, PutOp, RangeEnd, RangeOp, SortOrder,
    SortTarget, TxnOp,
};
pub use outcome::{
    DeferredRange, DeleteDone, Event, EventKind, OpDone, OpError, PutDone, RangeDone, RevisionEvents,
    StoredChange, TxnDone,
};
pub use pairs::Pairs;
pub use parts::RangeParts;
pub use preload::Preload;
pub use purge::{PurgeBudget, PurgeProgress};
pub use read::Reader;
pub use revision::Revision;
pub use scheduler::{ReadScheduler, SCANNED_PER_SLICE};
pub use share::Share;
pub use store::Store;
pub use stream::{RangeChunk, RangeStream, RangeTotals};
pub use sweep::{PurgeWorker, SweepProgress};
pub use trees::{SCHEMA, SmallTree};

#[doc(hidden)]
pub use crate::compat::aliases::root::*;

/// The old name of [`InspectedStore`].
#[deprecated(note = "use `InspectedStore`")]
pub type Stored = InspectedStore;
