// SPDX-License-Identifier: Apache-2.0
//! Results, events and errors.
//!
//! Holds     a pair in an answer or an event is the bytes of its `mvccpb.KeyValue` message.
//! Never     chooses the error text for a client: the server does.

use std::sync::Arc;

use bytes::Bytes;

use crate::holds::RevisionHold;
use crate::kv::KvRef;
use crate::ops::RangeOp;
use crate::revision::Revision;

/// Why a request was refused. It has written nothing.
#[derive(Debug, Clone, thiserror::Error)]
pub enum OpError {
    /// A put should keep the value or the lease of a key that does not exist.
    #[error("key not found")]
    KeyNotFound,
    /// The lease of a put is not granted.
    #[error("requested lease not found")]
    LeaseNotFound,
    /// The revision is below the compact revision.
    #[error("required revision has been compacted")]
    Compacted,
    /// The revision is above the current one.
    #[error("required revision is a future revision")]
    FutureRevision,
    /// The engine failed. The batch with this error cannot be committed.
    #[error(transparent)]
    Engine(#[from] cairn_engine::Error),
}

/// The response to a range.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RangeDone {
    /// The store's revision at the time of the response.
    pub revision: i64,
    pub kvs: Vec<Bytes>,
    /// The number of keys in the interval, regardless of limit and filters.
    pub count: i64,
    /// Whether the limit left out some pairs.
    pub more: bool,
}

/// A range of a transaction that a reader answers later. What it sees is already fixed, and held.
#[derive(Clone, Debug)]
pub struct DeferredRange {
    pub op: RangeOp,
    /// The newest change that the range sees.
    pub at: Revision,
    /// The revision for the response header.
    pub revision: i64,
    pub hold: RevisionHold,
}

/// The response to a put.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PutDone {
    pub revision: i64,
    pub prev_kv: Option<Bytes>,
}

/// The response to a deletion.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DeleteDone {
    pub revision: i64,
    pub deleted: i64,
    pub prev_kvs: Vec<Bytes>,
}

/// The response to a transaction. Clients do not get the revision of a nested one.
#[derive(Clone, Debug)]
pub struct TxnDone {
    pub revision: i64,
    pub succeeded: bool,
    pub responses: Vec<OpDone>,
}

/// The response to one operation of a transaction.
#[derive(Clone, Debug)]
pub enum OpDone {
    Range(DeferredRange),
    Put(PutDone),
    Delete(DeleteDone),
    Txn(TxnDone),
}

/// The kind of a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EventKind {
    Put,
    Delete,
}

/// One change of one key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    pub kind: EventKind,
    pub key: Bytes,
    /// The pair as a message. For a deletion it has only the key and mod revision.
    pub kv: Bytes,
    /// The revision that created the key.
    pub create: i64,
    /// The key's version. For a deletion, its last version.
    pub version: i64,
    pub sub: i64,
    /// The key's previous revision since its creation. `None` if this change created the key.
    pub prev: Option<Revision>,
}

/// All events of one revision, in the order of execution.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RevisionEvents {
    pub main: i64,
    pub events: Vec<Event>,
}

/// The changes of a batch, one item for each revision.
pub(crate) type Changes = Vec<Arc<RevisionEvents>>;

/// Returns the result of a read under a hold. If a purge broke the hold, the result may lack data, or its error may
/// come from that, so this returns [`OpError::Compacted`].
pub(crate) fn end<T>(hold: &RevisionHold, read: Result<T, cairn_engine::Error>) -> Result<T, OpError> {
    if hold.is_intact() { Ok(read?) } else { Err(OpError::Compacted) }
}

/// One change of one key, as the store has it.
#[derive(Clone, Copy, Debug)]
pub struct StoredChange<'a> {
    pub revision: Revision,
    pub delete: bool,
    /// The pair. For a deletion, only the key and mod revision are set.
    pub kv: KvRef<'a>,
}

/// Checks a range's explicit revision against the state before the transaction.
pub(crate) fn check_revision(revision: i64, current: i64, compact: i64) -> Result<(), OpError> {
    match revision {
        0 => Ok(()),
        n if n > current => Err(OpError::FutureRevision),
        n if n < compact => Err(OpError::Compacted),
        _ => Ok(()),
    }
}
