// SPDX-License-Identifier: Apache-2.0
//! Transactions as an application builds them.
//!
//! Owns      their limits, and the choice of the last write to each key, because a revision changes a key only once.

use std::fmt;

use bytes::Bytes;

use super::command::{Command, EncodedWrites, Request, TxnRequest, Write};
use super::error::{DatabaseError, Result};
use super::keys::Keys;
use crate::keyset::KeySet;
use crate::ops::{Compare, CompareResult, CompareTarget, KeyRange, RangeEnd};

const KEY_BYTES_MAX: usize = 64 << 10;
const TRANSACTION_BYTES_MAX: usize = 256 << 20;

/// Writes that [`Database::commit`](crate::Database::commit) applies together, if all conditions hold.
///
/// If several writes concern one key, the last one wins. To update keys safely, read them, require that they have not changed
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
        let mut command = within_limit(&self.writes)?;
        if has_repeated_key(txn_of(&command))? {
            command = within_limit(&last_writes(txn_of(&command)))?;
        }
        let Request::Txn(txn) = &mut command.request else { unreachable!("writes make a transaction") };
        txn.compares.clone_from(&self.compares);
        Ok(command)
    }
}

fn within_limit(writes: &EncodedWrites) -> Result<Command> {
    (writes.bytes() <= TRANSACTION_BYTES_MAX).then(|| writes.to_command()).ok_or(DatabaseError::TooLarge)
}

fn txn_of(command: &Command) -> &TxnRequest {
    let Request::Txn(txn) = &command.request else { unreachable!("writes make a transaction") };
    txn
}

/// Returns the same writes without the parts that a later one overrides.
fn last_writes(txn: &TxnRequest) -> EncodedWrites {
    let mut written_later = KeySet::default();
    let mut kept = Vec::new();
    for write in Vec::from_iter(txn.writes()).into_iter().rev() {
        let keys = txn.keys_of(write);
        let value = if let Write::Put { value, .. } = write { Some(value) } else { None };
        kept.extend(written_later.gaps(&keys).into_iter().rev().map(|keys| (keys, value)));
        written_later.add(&keys);
    }
    let mut encoded = EncodedWrites::default();
    for (keys, value) in kept.iter().rev() {
        match value {
            Some(value) => encoded.put(&keys.key, value),
            None => encoded.delete(keys),
        }
    }
    encoded
}

impl fmt::Debug for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").field("bytes", &self.writes.bytes()).finish_non_exhaustive()
    }
}

/// Returns whether a key is put twice, or both put and deleted. Fails for a key that no put may have.
fn has_repeated_key(txn: &TxnRequest) -> Result<bool> {
    let mut put = Vec::with_capacity(txn.write_count);
    for write in txn.writes() {
        match write {
            Write::Put { key: [], .. } => return Err(DatabaseError::EmptyKey),
            Write::Put { key, .. } if key.len() > KEY_BYTES_MAX => return Err(DatabaseError::TooLarge),
            Write::Put { key, .. } => put.push(key),
            Write::Delete { .. } => {}
        }
    }
    put.sort_unstable();
    let has_put_in = |keys: KeyRange| {
        let first = put.partition_point(|key| *key < &keys.key[..]);
        put.get(first).is_some_and(|key| keys.contains(key))
    };
    let mut deleted =
        txn.writes().filter(|write| matches!(write, Write::Delete { .. })).map(|write| txn.keys_of(write));
    Ok(put.windows(2).any(|pair| pair[0] == pair[1]) || deleted.any(has_put_in))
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
