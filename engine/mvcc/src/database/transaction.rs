// SPDX-License-Identifier: Apache-2.0
//! Transactions as an application builds them.
//!
//! Owns      their limits, and etcd's rule that a key is changed only once in a revision.

use std::fmt;

use bytes::Bytes;

use super::command::{Command, EncodedWrites, Request};
use super::error::{DatabaseError, Result};
use super::keys::Keys;
use crate::keyset::KeySet;
use crate::ops::{Compare, CompareResult, CompareTarget, KeyRange, Op, RangeEnd};

const KEY_BYTES_MAX: usize = 64 << 10;
const TRANSACTION_BYTES_MAX: usize = 256 << 20;

/// Writes that [`Database::commit`](crate::Database::commit) applies together, if all conditions hold.
///
/// A transaction may change each key only once. To update keys safely, read them, require that they have not changed
/// since, and retry if they have:
///
/// ```
/// # let dir = tempfile::tempdir()?;
/// # let db = cairn_mvcc::Database::open(&dir)?;
/// # db.put("queued/1", "build")?;
/// use cairn_mvcc::{Condition, DatabaseError, Transaction};
///
/// while let Some(job) = db.get_entry("queued/1")? {
///     let mut claim = Transaction::new();
///     claim.when(Condition::mod_revision_is(job.key(), job.mod_revision()));
///     claim.delete(job.key()).put("running/1", job.value());
///     match db.commit(&claim) {
///         Err(DatabaseError::ConditionFailed) => continue,
///         result => result?,
///     };
/// }
/// assert_eq!(db.get("running/1")?, Some(b"build".to_vec()));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Default)]
#[must_use = "a transaction changes nothing until it is committed"]
pub struct Transaction {
    compares: Vec<Compare>,
    writes: EncodedWrites,
}

impl Transaction {
    /// Returns a transaction without conditions and writes.
    pub fn new() -> Transaction {
        Transaction::default()
    }

    /// Adds a condition. It sees the database as it is before all writes of the transaction.
    pub fn when(&mut self, condition: Condition) -> &mut Transaction {
        self.compares.push(condition.0);
        self
    }

    /// Sets a key.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> &mut Transaction {
        self.writes.put(key.as_ref(), value.as_ref());
        self
    }

    /// Deletes a key, if it exists.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> &mut Transaction {
        self.delete_range(Keys::one(key))
    }

    /// Deletes all keys of a range.
    pub fn delete_range(&mut self, keys: impl Into<Keys>) -> &mut Transaction {
        if let Some(keys) = keys.into().to_range() {
            self.writes.delete(&keys);
        }
        self
    }

    pub(super) fn to_command(&self) -> Result<Command> {
        if self.writes.bytes() > TRANSACTION_BYTES_MAX {
            return Err(DatabaseError::TooLarge);
        }
        let mut command = self.writes.to_command();
        let Request::Txn(txn) = &mut command.request else { unreachable!("writes make a transaction") };
        validate(&txn.success)?;
        txn.compares.clone_from(&self.compares);
        Ok(command)
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").field("bytes", &self.writes.bytes()).finish_non_exhaustive()
    }
}

fn validate(writes: &[Op]) -> Result<()> {
    let mut put = Vec::with_capacity(writes.len());
    let mut deleted = KeySet::default();
    for write in writes {
        match write {
            Op::Put(op) if op.key.is_empty() => return Err(DatabaseError::EmptyKey),
            Op::Put(op) if op.key.len() > KEY_BYTES_MAX => return Err(DatabaseError::TooLarge),
            Op::Put(op) => put.push(&op.key[..]),
            Op::Delete(op) => deleted.add(&op.keys),
            Op::Range(_) | Op::Txn(_) => unreachable!("a transaction has only puts and deletes"),
        }
    }
    put.sort_unstable();
    let repeated = put.windows(2).find(|pair| pair[0] == pair[1]).map(|pair| &pair[0]);
    match repeated.or_else(|| put.iter().find(|key| deleted.contains(key))) {
        Some(key) => Err(DatabaseError::DuplicateKey(key.to_vec())),
        None => Ok(()),
    }
}

/// A condition on one key in a [`Transaction`].
///
/// ```
/// # let dir = tempfile::tempdir()?;
/// # let db = cairn_mvcc::Database::open(&dir)?;
/// use cairn_mvcc::{Condition, Transaction};
///
/// let mut create = Transaction::new();
/// create.when(Condition::is_absent("owner")).put("owner", "me");
/// assert!(db.commit(&create).is_ok());
/// assert!(db.commit(&create).is_err());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
#[must_use = "pass it to `Transaction::when`"]
pub struct Condition(Compare);

impl Condition {
    /// The key exists.
    pub fn exists(key: impl AsRef<[u8]>) -> Condition {
        Condition::new(key.as_ref(), CompareTarget::Version(0), CompareResult::Greater)
    }

    /// The key does not exist.
    pub fn is_absent(key: impl AsRef<[u8]>) -> Condition {
        Condition::version_is(key, 0)
    }

    /// The key exists, and has this value.
    pub fn value_is(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Condition {
        Condition::new(
            key.as_ref(),
            CompareTarget::Value(Bytes::copy_from_slice(value.as_ref())),
            CompareResult::Equal,
        )
    }

    /// The key was last written in this revision. For a missing key, that is 0.
    pub fn mod_revision_is(key: impl AsRef<[u8]>, revision: i64) -> Condition {
        Condition::new(key.as_ref(), CompareTarget::Mod(revision), CompareResult::Equal)
    }

    /// The key was created in this revision. For a missing key, that is 0.
    pub fn create_revision_is(key: impl AsRef<[u8]>, revision: i64) -> Condition {
        Condition::new(key.as_ref(), CompareTarget::Create(revision), CompareResult::Equal)
    }

    /// The key has this [version](crate::Entry::version). For a missing key, that is 0.
    pub fn version_is(key: impl AsRef<[u8]>, version: i64) -> Condition {
        Condition::new(key.as_ref(), CompareTarget::Version(version), CompareResult::Equal)
    }

    fn new(key: &[u8], target: CompareTarget, result: CompareResult) -> Condition {
        let keys = KeyRange { key: Bytes::copy_from_slice(key), end: RangeEnd::Single };
        Condition(Compare { keys, target, result })
    }
}
