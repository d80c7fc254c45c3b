// SPDX-License-Identifier: Apache-2.0
//! Entries of the tree `attach`: which keys belong to which lease.
//!
//! Owns      the form of an entry's key, and the reads of a lease's keys.
//! Holds     the keys of one lease are neighbours in the tree, in key order.
//! Never     knows whether a lease is granted.

use std::ops::Bound;

use bytes::Bytes;
use cairn_engine::Error;

use crate::index::TreeSource;
use crate::trees::ATTACH;

pub(crate) fn attachment(lease: i64, key: &[u8]) -> Vec<u8> {
    [&lease.to_be_bytes(), key].concat()
}

pub(crate) fn keys_of_lease<T: TreeSource>(trees: &T, lease: i64) -> Result<Vec<Bytes>, Error> {
    let mut keys = Vec::new();
    scan_lease(trees, lease, |key| {
        keys.push(Bytes::copy_from_slice(key));
        true
    })?;
    Ok(keys)
}

/// Visits the keys of a lease until `visit` returns false.
pub(crate) fn scan_lease<T: TreeSource>(
    trees: &T,
    lease: i64,
    mut visit: impl FnMut(&[u8]) -> bool,
) -> Result<(), Error> {
    let prefix = lease.to_be_bytes();
    // With an end, the walk does not pass the tombstones of the leases that ended before this one.
    let next = lease.cast_unsigned().checked_add(1).map(u64::to_be_bytes);
    let end = next.as_ref().map_or(Bound::Unbounded, |next| Bound::Excluded(&next[..]));
    trees.scan(&ATTACH, (Bound::Included(&prefix), end), |attachment, _| {
        trees.count_scanned()?;
        Ok(attachment.strip_prefix(&prefix).is_some_and(&mut visit))
    })
}

/// Returns the first key at or after `from` that is attached to a lease.
pub(crate) fn next_key_of_lease<T: TreeSource>(
    trees: &T,
    lease: i64,
    from: &[u8],
) -> Result<Option<Bytes>, Error> {
    trees.count_scanned()?;
    let mut cursor = trees.cursor(&ATTACH);
    cursor.seek(&attachment(lease, from));
    let next = cursor.next()?.and_then(|(attachment, _)| attachment.strip_prefix(&lease.to_be_bytes()));
    Ok(next.map(Bytes::copy_from_slice))
}
