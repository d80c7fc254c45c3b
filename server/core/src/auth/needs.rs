// SPDX-License-Identifier: Apache-2.0
//! The permissions that each request needs (AU-21), and the check that its sender has them.
//!
//! Owns      the walk over a request: every operation at every depth, both branches, the compares, and the keys on
//!           the leases that it names.
//! Holds     1. one missing right refuses the whole request before any part of it runs;
//!           2. a request that needs no permissions needs no known sender (AUTH-6);
//!           3. the cost grows with the request and with the sender's permissions, not with the number of keys on a
//!              lease.
//! Never     changes a request: it checks ranges as the client sent them.

use super::rights::{Coverage, Rights};
use crate::RpcError;
use bytes::Bytes;
use cairn_proto::{errors, etcdserverpb as pb};
use pb::request_op::Request;
use std::collections::BTreeSet;

/// What the sender of a request may do, or why the sender may do nothing (AU-20).
#[derive(Clone, Copy, Debug)]
pub enum Grants<'a> {
    /// Authentication is off.
    Everything,
    Only(&'a Rights),
    Nothing(RpcError),
}

impl Grants<'_> {
    pub fn read(&self, key: &[u8], range_end: &[u8]) -> Result<(), RpcError> {
        self.check(|rights| rights.may_read(key, range_end))
    }

    pub fn write(&self, key: &[u8], range_end: &[u8]) -> Result<(), RpcError> {
        self.check(|rights| rights.may_write(key, range_end))
    }

    /// Returns whether every request is allowed: authentication is off, or the sender has role root.
    fn everything(&self) -> bool {
        match self {
            Grants::Everything => true,
            Grants::Only(rights) => rights.root,
            Grants::Nothing(_) => false,
        }
    }

    fn check(&self, may: impl FnOnce(&Rights) -> bool) -> Result<(), RpcError> {
        match self {
            Grants::Everything => Ok(()),
            Grants::Only(rights) if may(rights) => Ok(()),
            Grants::Only(_) => Err(errors::PERMISSION_DENIED),
            Grants::Nothing(error) => Err(*error),
        }
    }
}

/// Returns the first key of a lease at or after a given key.
pub(crate) type NextAttached<'a, E> = &'a mut dyn FnMut(i64, &[u8]) -> Result<Option<Bytes>, E>;

/// Returns all keys of a lease.
pub type Attached<'a, E> = &'a mut dyn FnMut(i64) -> Result<Vec<Bytes>, E>;

/// Authorizes one request. Checks the keys of each lease once, even if the request names it often. Skips all keys that
/// the same granted interval covers.
pub struct AccessChecker<'a, 'g, E> {
    grants: &'a Grants<'g>,
    next: NextAttached<'a, E>,
    /// Leases whose keys the sender may all write.
    allowed: BTreeSet<i64>,
}

impl<'a, 'g, E: From<RpcError>> AccessChecker<'a, 'g, E> {
    pub fn new(grants: &'a Grants<'g>, next: NextAttached<'a, E>) -> Self {
        AccessChecker { grants, next, allowed: BTreeSet::new() }
    }

    /// Checks a put (AUTH-3). With a lease, the sender must be able to write all keys that are already on it, because
    /// the put may end them.
    ///
    /// # Errors
    /// The refusal, or the error of the lookup.
    pub fn put(&mut self, r: &pb::PutRequest) -> Result<(), E> {
        self.grants.write(&r.key, b"")?;
        if r.prev_kv {
            self.grants.read(&r.key, b"")?;
        }
        if r.lease == 0 { Ok(()) } else { self.write_attached(r.lease) }
    }

    /// Checks a transaction (AUTH-5).
    ///
    /// # Errors
    /// As [`AccessChecker::put`].
    pub fn txn(&mut self, r: &pb::TxnRequest) -> Result<(), E> {
        if self.grants.everything() {
            return Ok(());
        }
        for compare in &r.compare {
            self.grants.read(&compare.key, &compare.range_end)?;
        }
        for op in r.success.iter().chain(&r.failure) {
            match &op.request {
                Some(Request::RequestRange(r)) => range(self.grants, r)?,
                Some(Request::RequestPut(r)) => self.put(r)?,
                Some(Request::RequestDeleteRange(r)) => delete_range(self.grants, r)?,
                Some(Request::RequestTxn(r)) => self.txn(r)?,
                None => {}
            }
        }
        Ok(())
    }

    /// Checks that the sender may write all keys of a lease (AUTH-7). To renew a lease is to keep its keys, and to
    /// revoke it is to delete them.
    ///
    /// # Errors
    /// As [`AccessChecker::put`].
    pub fn write_attached(&mut self, lease: i64) -> Result<(), E> {
        if self.grants.everything() || self.allowed.contains(&lease) {
            return Ok(());
        }
        self.all_attached(lease, Rights::write_coverage)?;
        self.allowed.insert(lease);
        Ok(())
    }

    /// Checks that the sender may read all keys of a lease (AUTH-8).
    ///
    /// # Errors
    /// As [`AccessChecker::put`].
    pub fn read_attached(&mut self, lease: i64) -> Result<(), E> {
        if self.grants.everything() { Ok(()) } else { self.all_attached(lease, Rights::read_coverage) }
    }

    /// Checks that the permissions cover all keys of a lease. Looks at one key for each granted interval.
    fn all_attached(&mut self, lease: i64, coverage: fn(&Rights, &[u8]) -> Coverage) -> Result<(), E> {
        let mut from = Bytes::new();
        while let Some(key) = (self.next)(lease, &from)? {
            let coverage = match self.grants {
                Grants::Everything => return Ok(()),
                Grants::Only(rights) => coverage(rights, &key),
                Grants::Nothing(error) => return Err((*error).into()),
            };
            match coverage {
                Coverage::Nowhere => return Err(errors::PERMISSION_DENIED.into()),
                Coverage::Before(end) => from = end,
                Coverage::Everywhere => return Ok(()),
            }
        }
        Ok(())
    }
}

/// Turns a function that lists all keys of a lease into a [`NextAttached`].
fn next_of<E>(attached: Attached<'_, E>) -> impl FnMut(i64, &[u8]) -> Result<Option<Bytes>, E> {
    move |lease, from| Ok(attached(lease)?.into_iter().filter(|key| key[..] >= *from).min())
}

pub fn range(grants: &Grants<'_>, r: &pb::RangeRequest) -> Result<(), RpcError> {
    grants.read(&r.key, &r.range_end)
}

/// Checks a put like [`AccessChecker::put`], for callers that have the keys of a lease as a list.
pub fn put<E: From<RpcError>>(
    grants: &Grants<'_>,
    r: &pb::PutRequest,
    attached: Attached<'_, E>,
) -> Result<(), E> {
    AccessChecker::new(grants, &mut next_of(attached)).put(r)
}

/// Checks a deletion (AUTH-4).
pub fn delete_range(grants: &Grants<'_>, r: &pb::DeleteRangeRequest) -> Result<(), RpcError> {
    grants.write(&r.key, &r.range_end)?;
    if r.prev_kv { grants.read(&r.key, &r.range_end) } else { Ok(()) }
}

/// Checks a transaction like [`AccessChecker::txn`], for callers that have the keys of a lease as a list.
pub fn txn<E: From<RpcError>>(
    grants: &Grants<'_>,
    r: &pb::TxnRequest,
    attached: Attached<'_, E>,
) -> Result<(), E> {
    AccessChecker::new(grants, &mut next_of(attached)).txn(r)
}

/// Checks a transaction that writes nothing (AUTH-5).
pub fn read_only_txn(grants: &Grants<'_>, r: &pb::TxnRequest) -> Result<(), RpcError> {
    AccessChecker::new(grants, &mut |_, _| Ok::<_, RpcError>(None)).txn(r)
}

/// Checks that the sender may write all these keys (AUTH-7).
pub fn write_all(grants: &Grants<'_>, keys: &[Bytes]) -> Result<(), RpcError> {
    keys.iter().try_for_each(|key| grants.write(key, b""))
}

/// Checks that the sender may read all these keys (AUTH-8).
pub fn read_all(grants: &Grants<'_>, keys: &[Bytes]) -> Result<(), RpcError> {
    keys.iter().try_for_each(|key| grants.read(key, b""))
}

/// Checks a watch as the client sent it, except that an empty key means `"\0"` (WATCH-3, WATCH-13).
pub fn watch(grants: &Grants<'_>, r: &pb::WatchCreateRequest) -> Result<(), RpcError> {
    let key = if r.key.is_empty() { b"\0" } else { &r.key[..] };
    grants.read(key, &r.range_end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_proto::authpb::{Permission, permission::Type};

    /// Returns permissions with READ on `r*`, WRITE on `w*`, and both on `b*`.
    fn rights() -> Rights {
        let permission = |perm_type: Type, key: &'static str, end: &'static str| Permission {
            perm_type: perm_type as i32,
            key: Bytes::from_static(key.as_bytes()),
            range_end: Bytes::from_static(end.as_bytes()),
        };
        let permissions = [
            permission(Type::Read, "r", "s"),
            permission(Type::Write, "w", "x"),
            permission(Type::Readwrite, "b", "c"),
        ];
        Rights::from_permissions(false, permissions.iter())
    }

    /// Returns the keys of a lease. Lease 1 has one key that the user may write. Lease 2 also has one that the user
    /// may not write. Lease 3 has no keys.
    fn attached(lease: i64) -> Result<Vec<Bytes>, RpcError> {
        Ok(match lease {
            1 => vec!["w".into()],
            2 => vec!["w".into(), "r".into()],
            _ => Vec::new(),
        })
    }

    fn may<E>(result: Result<(), E>) -> bool {
        result.is_ok()
    }

    fn a_put(key: &str, prev_kv: bool, lease: i64) -> pb::PutRequest {
        pb::PutRequest { key: key.to_owned().into(), prev_kv, lease, ..Default::default() }
    }

    fn a_delete(key: &str, end: &str, prev_kv: bool) -> pb::DeleteRangeRequest {
        pb::DeleteRangeRequest { key: key.to_owned().into(), range_end: end.to_owned().into(), prev_kv }
    }

    fn a_range(key: &str, end: &str) -> pb::RangeRequest {
        pb::RangeRequest {
            key: key.to_owned().into(),
            range_end: end.to_owned().into(),
            ..Default::default()
        }
    }

    fn op(request: Request) -> pb::RequestOp {
        pb::RequestOp { request: Some(request) }
    }

    // rule: AUTH-3
    #[test]
    fn a_put_that_shows_the_value_before_reads_and_one_on_a_lease_writes_its_keys() {
        let rights = rights();
        let grants = Grants::Only(&rights);
        for (key, prev_kv, lease, allowed) in [
            ("w", false, 0, true),
            ("w", true, 0, false),
            ("b", true, 0, true),
            ("r", false, 0, false),
            ("w", false, 1, true),
            ("w", false, 2, false),
            ("w", false, 3, true),
        ] {
            let put_alone = may(put(&grants, &a_put(key, prev_kv, lease), &mut attached));
            assert_eq!(put_alone, allowed, "{key} {prev_kv} {lease}");
            let inside = pb::TxnRequest {
                failure: vec![op(Request::RequestPut(a_put(key, prev_kv, lease)))],
                ..Default::default()
            };
            assert_eq!(may(txn(&grants, &inside, &mut attached)), allowed, "in a transaction: {key}");
        }
    }

    /// Counts the lookups for a transaction with `puts` puts on one lease that has `keys` keys.
    fn lookups(grants: &Grants<'_>, puts: usize, keys: usize) -> (Result<(), RpcError>, usize) {
        let on_lease: Vec<Bytes> = (0..keys).map(|n| format!("b{n:06}").into()).collect();
        let puts = (0..puts).map(|n| op(Request::RequestPut(a_put(&format!("w{n}"), false, 1))));
        let request = pb::TxnRequest { success: puts.collect(), ..Default::default() };
        let mut count = 0;
        let judged = AccessChecker::new(grants, &mut |_, from: &[u8]| {
            count += 1;
            Ok::<_, RpcError>(on_lease.get(on_lease.partition_point(|key| key[..] < *from)).cloned())
        })
        .txn(&request);
        (judged, count)
    }

    // rule: AUTH-3
    #[test]
    fn many_puts_on_a_lease_of_many_keys_look_at_it_once_and_role_root_never() {
        let rights = rights();
        for (puts, keys) in [(10, 100), (100, 1000)] {
            let (judged, count) = lookups(&Grants::Only(&rights), puts, keys);
            assert_eq!(
                (judged, count),
                (Ok(()), 2),
                "{puts} puts, {keys} keys: one granted interval, and its end"
            );
            let root = Rights::from_permissions(true, std::iter::empty());
            assert_eq!(lookups(&Grants::Only(&root), puts, keys), (Ok(()), 0));
            assert_eq!(lookups(&Grants::Everything, puts, keys), (Ok(()), 0));
            let only_puts = Rights::from_permissions(false, [&write_on("w", "x")].into_iter());
            let refused = lookups(&Grants::Only(&only_puts), puts, keys);
            assert_eq!(refused, (Err(errors::PERMISSION_DENIED), 1), "the first key is one too many");
        }
    }

    fn write_on(key: &'static str, end: &'static str) -> Permission {
        let (key, range_end) = (Bytes::from_static(key.as_bytes()), Bytes::from_static(end.as_bytes()));
        Permission { perm_type: Type::Write as i32, key, range_end }
    }

    // rule: AUTH-4
    #[test]
    fn a_delete_writes_its_whole_range_and_reads_it_for_the_values_before() {
        let rights = rights();
        let grants = Grants::Only(&rights);
        for (key, end, prev_kv, allowed) in [
            ("w", "", false, true),
            ("w", "x", false, true),
            ("w", "x\0", false, false),
            ("w", "\0", false, false),
            ("w", "", true, false),
            ("b", "c", true, true),
            ("r", "", false, false),
        ] {
            assert_eq!(may(delete_range(&grants, &a_delete(key, end, prev_kv))), allowed, "{key} {end:?}");
        }
    }

    // rule: AUTH-5
    #[test]
    fn transactions_are_walked_to_every_depth_in_both_branches_and_compares() {
        let rights = rights();
        let grants = Grants::Only(&rights);
        let compare = |key: &str, end: &str| pb::Compare {
            key: key.to_owned().into(),
            range_end: end.to_owned().into(),
            ..Default::default()
        };
        let forbidden = [
            pb::TxnRequest { compare: vec![compare("w", "")], ..Default::default() },
            pb::TxnRequest { compare: vec![compare("r", "\0")], ..Default::default() },
            pb::TxnRequest {
                success: vec![op(Request::RequestRange(a_range("w", "")))],
                ..Default::default()
            },
            pb::TxnRequest {
                failure: vec![op(Request::RequestRange(a_range("r", "s\0")))],
                ..Default::default()
            },
            pb::TxnRequest {
                success: vec![op(Request::RequestPut(a_put("r", false, 0)))],
                ..Default::default()
            },
            pb::TxnRequest {
                failure: vec![op(Request::RequestDeleteRange(a_delete("r", "", false)))],
                ..Default::default()
            },
        ];
        let allowed = pb::TxnRequest {
            compare: vec![compare("r", "s")],
            success: vec![op(Request::RequestPut(a_put("w", false, 1)))],
            failure: vec![op(Request::RequestRange(a_range("b", "c")))],
        };
        for depth in 0..4 {
            let wrap = |mut inner: pb::TxnRequest, in_success: bool| {
                for _ in 0..depth {
                    let ops = vec![op(Request::RequestTxn(inner))];
                    inner = if in_success {
                        pb::TxnRequest { success: ops, ..Default::default() }
                    } else {
                        pb::TxnRequest { failure: ops, ..Default::default() }
                    };
                }
                inner
            };
            for in_success in [true, false] {
                assert!(may(txn(&grants, &wrap(allowed.clone(), in_success), &mut attached)));
                for (case, inner) in forbidden.iter().enumerate() {
                    let refused = txn(&grants, &wrap(inner.clone(), in_success), &mut attached);
                    assert_eq!(refused, Err(errors::PERMISSION_DENIED), "case {case} at depth {depth}");
                }
            }
        }
    }

    // rule: AUTH-6
    #[test]
    fn a_transaction_without_operations_is_nobodys_secret() {
        let nobody = Grants::Nothing(errors::USER_EMPTY);
        assert_eq!(txn(&nobody, &pb::TxnRequest::default(), &mut attached), Ok(()));
        let nested = pb::TxnRequest {
            success: vec![op(Request::RequestTxn(pb::TxnRequest::default()))],
            ..Default::default()
        };
        assert_eq!(txn(&nobody, &nested, &mut attached), Ok(()));
        assert_eq!(range(&nobody, &a_range("r", "")), Err(errors::USER_EMPTY));
    }

    // rule: AUTH-7
    // rule: AUTH-8
    #[test]
    fn keys_on_a_lease_are_asked_for_one_by_one() {
        let rights = rights();
        let grants = Grants::Only(&rights);
        let keys = |names: &[&str]| names.iter().map(|n| Bytes::from((*n).to_owned())).collect::<Vec<_>>();
        assert!(may(write_all(&grants, &keys(&["w", "b"]))) && !may(write_all(&grants, &keys(&["w", "r"]))));
        assert!(may(read_all(&grants, &keys(&["r", "b"]))) && !may(read_all(&grants, &keys(&["w", "r"]))));
        assert!(may(write_all(&Grants::Nothing(errors::USER_EMPTY), &[])), "no key, no question");
    }

    // rule: WATCH-13
    // rule: AUTH-9
    #[test]
    fn a_watch_with_an_open_end_needs_an_open_grant() {
        let rights = rights();
        let grants = Grants::Only(&rights);
        for (key, end, allowed) in
            [("r", "", true), ("r", "s", true), ("r", "\0", false), ("", "", false), ("", "\0", false)]
        {
            let create = pb::WatchCreateRequest {
                key: key.to_owned().into(),
                range_end: end.to_owned().into(),
                ..Default::default()
            };
            assert_eq!(may(watch(&grants, &create)), allowed, "{key:?} {end:?}");
        }
    }
}
