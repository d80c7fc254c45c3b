// SPDX-License-Identifier: Apache-2.0
//! Loads leases, users, limits and the registry into a store that is being filled from a copy.
//!
//! Holds     a transaction has a bounded number of records.
//! Never     loads keys, members or alarms.

use crate::{
    auth::records,
    lessor::StoredLease,
    limits::{
        LIMITS_MAX, Limit,
        records::{LimitRecord, MARK, key_of},
    },
    mirror::UsersStep,
    registry::Registry,
    state::lease_entry,
};
use bytes::Bytes;
use cairn_mvcc::{LoadError, Loader, Revision, SmallTree};
use prost::Message as _;
use std::collections::BTreeMap;

/// The maximum number of leases in one transaction.
pub const TXN_RECORDS: usize = 10_000;
/// The index of the entry that granted a loaded lease. No entry did, so this names the first entry, which never
/// grants a lease.
pub const GRANTED_INDEX: u64 = 1;

/// Loads leases, given as their TTLs by id.
///
/// # Errors
/// If they cannot be written.
pub fn load_leases(loader: &mut Loader, ttls_s: &BTreeMap<i64, i64>) -> Result<(), LoadError> {
    let mut records = ttls_s.iter().map(|(&id, &ttl_s)| {
        let (key, value) =
            lease_entry(StoredLease { id, ttl_s, remaining_s: 0, granted_index: GRANTED_INDEX });
        (key.to_vec(), value)
    });
    while records.len() > 0 {
        loader.small_put(SmallTree::Lease, records.by_ref().take(TXN_RECORDS).collect())?;
    }
    Ok(())
}

/// # Errors
/// If they cannot be written.
pub fn load_users(loader: &mut Loader, users: &UsersStep) -> Result<(), LoadError> {
    let pairs = records::all(users.enabled, users.revision, &users.users, &users.roles).into_iter();
    loader.small_put(SmallTree::Auth, pairs.map(|(key, value)| (key.into(), value)).collect())
}

/// Loads limits. Their keys are counted later.
///
/// # Errors
/// If one is not valid, or they cannot be written.
pub fn load_limits(loader: &mut Loader, limits: Vec<Limit>) -> Result<(), LoadError> {
    let records: Result<Vec<_>, _> = limits.into_iter().map(LimitRecord::checked).collect();
    let refused = LoadError::Refused { revision: Revision::default(), why: "its limits are not valid" };
    let records = records.ok().filter(|records| records.len() <= LIMITS_MAX).ok_or(refused)?;
    if records.is_empty() {
        return Ok(());
    }
    loader.small_put(SmallTree::Auth, vec![(MARK.to_vec(), Bytes::new())])?;
    let pair = |record: &LimitRecord| (key_of(&record.limit.subject), record.encode_to_vec().into());
    loader.small_put(SmallTree::Meta, records.iter().map(pair).collect())
}

/// # Errors
/// If it cannot be written.
pub fn load_registry(loader: &mut Loader, registry: &Registry) -> Result<(), LoadError> {
    let writes = registry.writes_since(&Registry::default()).into_iter();
    let pairs = Vec::from_iter(writes.filter_map(|(key, value)| Some((key, value?))));
    if pairs.is_empty() { Ok(()) } else { loader.small_put(SmallTree::Meta, pairs) }
}
