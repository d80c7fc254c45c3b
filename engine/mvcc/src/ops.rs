// SPDX-License-Identifier: Apache-2.0
//! Requests in the store's own types. Servers convert wire requests into these.
//!
//! Owns      the forms of range, put, delete and transaction, and the meaning of an interval of keys.
//! Holds     zeros and empty strings that mean "absent" on the wire are `None` here. Limits, revisions and filters
//!           are exceptions, because their zero and negative values have a meaning of their own.
//! Never     validates what a client may ask: the server refuses an empty key or a duplicate put before it gets here.

use std::ops::Bound;

use bytes::Bytes;

/// The end of an interval of keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RangeEnd {
    /// The interval contains only its start.
    Single,
    /// The interval ends before this key. It is empty if this key is not above its start.
    Until(Bytes),
    /// The interval has no end.
    FromKey,
}

impl RangeEnd {
    /// Converts a `range_end` from the wire. An empty one means a single key, and a single zero byte means no end.
    pub fn from_wire(range_end: Bytes) -> RangeEnd {
        match &range_end[..] {
            [] => RangeEnd::Single,
            [0] => RangeEnd::FromKey,
            _ => RangeEnd::Until(range_end),
        }
    }
}

/// An interval of keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyRange {
    pub key: Bytes,
    pub end: RangeEnd,
}

impl KeyRange {
    /// Returns the interval of all keys.
    pub fn all() -> KeyRange {
        KeyRange { key: Bytes::new(), end: RangeEnd::FromKey }
    }

    /// Returns whether the interval contains `key`.
    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.end {
            RangeEnd::Single => key == &self.key[..],
            RangeEnd::Until(end) => key >= &self.key[..] && key < &end[..],
            RangeEnd::FromKey => key >= &self.key[..],
        }
    }

    /// Returns whether `key` is at or after the interval's end.
    pub(crate) fn is_past(&self, key: &[u8]) -> bool {
        match &self.end {
            RangeEnd::Single => key > &self.key[..],
            RangeEnd::Until(end) => key >= &end[..],
            RangeEnd::FromKey => false,
        }
    }

    /// Returns the interval's end as a bound.
    pub(crate) fn upper(&self) -> Bound<&[u8]> {
        match &self.end {
            RangeEnd::Single => Bound::Included(&self.key),
            RangeEnd::Until(end) => Bound::Excluded(end),
            RangeEnd::FromKey => Bound::Unbounded,
        }
    }
}

/// The order of a range's pairs. `None` sorts them by the target, in ascending order.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum SortOrder {
    #[default]
    None,
    Ascend,
    Descend,
}

/// The field by which a range sorts its pairs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum SortTarget {
    #[default]
    Key,
    Version,
    Create,
    Mod,
    Value,
}

/// A range of keys at a revision.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RangeOp {
    pub keys: KeyRange,
    /// The maximum number of pairs in the response. Zero or a negative number means all.
    pub limit: i64,
    /// Zero or a negative number means the current revision. Inside a transaction a negative number has another
    /// meaning (TXN-17).
    pub revision: i64,
    pub sort_order: SortOrder,
    pub sort_target: SortTarget,
    pub keys_only: bool,
    pub count_only: bool,
    /// Inclusive bounds. Zero means no bound.
    pub min_mod: i64,
    pub max_mod: i64,
    pub min_create: i64,
    pub max_create: i64,
}

impl RangeOp {
    /// Creates a range for all pairs of `keys` at the current revision, in key order.
    pub fn new(keys: KeyRange) -> RangeOp {
        RangeOp {
            keys,
            limit: 0,
            revision: 0,
            sort_order: SortOrder::None,
            sort_target: SortTarget::Key,
            keys_only: false,
            count_only: false,
            min_mod: 0,
            max_mod: 0,
            min_create: 0,
            max_create: 0,
        }
    }

    #[inline]
    pub(crate) fn has_filter(&self) -> bool {
        [self.min_mod, self.max_mod, self.min_create, self.max_create] != [0; 4]
    }

    pub(crate) fn keeps(&self, created: i64, modified: i64) -> bool {
        let within = |n: i64, min: i64, max: i64| (min == 0 || n >= min) && (max == 0 || n <= max);
        within(modified, self.min_mod, self.max_mod) && within(created, self.min_create, self.max_create)
    }

    /// Returns the limit, if there is one.
    pub(crate) fn limit(&self) -> Option<usize> {
        usize::try_from(self.limit).ok().filter(|&n| n > 0)
    }
}

/// **A `lease` of `None` fails for a new key:** use [`PutOp::new`], or [`Database::put`](crate::Database::put).
///
/// This is a write of one key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PutOp {
    pub key: Bytes,
    /// `None` keeps the key's current value.
    pub value: Option<Bytes>,
    /// `None` keeps the key's current lease. `Some(0)` means no lease.
    pub lease: Option<i64>,
    /// Return the previous pair.
    pub prev_kv: bool,
}

impl PutOp {
    /// Sets a key to a value, without a lease.
    pub fn new(key: Bytes, value: Bytes) -> PutOp {
        PutOp { key, value: Some(value), lease: Some(0), prev_kv: false }
    }
}

/// A deletion of all keys in an interval.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DeleteOp {
    pub keys: KeyRange,
    /// Return the previous pairs.
    pub prev_kv: bool,
}

/// One operation of a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Op {
    Range(RangeOp),
    Put(PutOp),
    Delete(DeleteOp),
    Txn(TxnOp),
}

/// The field of a compare, and the operand for it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CompareTarget {
    Version(i64),
    Create(i64),
    Mod(i64),
    Value(Bytes),
    Lease(i64),
    /// The number on the wire is unknown. The compare counts as equal.
    Unknown,
}

/// The required result of a comparison.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CompareResult {
    Equal,
    Greater,
    Less,
    NotEqual,
    /// The number on the wire is unknown. The compare always holds.
    Unknown,
}

/// A condition on every key of an interval.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Compare {
    pub keys: KeyRange,
    pub target: CompareTarget,
    pub result: CompareResult,
}

/// A transaction. It runs `success` if all compares hold, otherwise `failure`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TxnOp {
    pub compares: Vec<Compare>,
    pub success: Vec<Op>,
    pub failure: Vec<Op>,
}

impl TxnOp {
    /// Returns whether both lists contain only ranges, on all levels. Such a transaction changes nothing.
    pub(crate) fn is_read_only(&self) -> bool {
        self.success.iter().chain(&self.failure).all(|op| match op {
            Op::Range(_) => true,
            Op::Txn(txn) => txn.is_read_only(),
            Op::Put(_) | Op::Delete(_) => false,
        })
    }
}
