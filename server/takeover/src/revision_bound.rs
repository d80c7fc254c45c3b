// SPDX-License-Identifier: Apache-2.0
//! Bounds the revisions that the entries after a database of etcd can make, without replaying them.
//!
//! etcd 3.4 does not save the index of an entry that it refuses. So the files of a member that refuses what the others
//! apply look like those of one that only lags, until its entries are read.
//!
//! Owns      which entries can make no revision.
//! Holds     the bound is never too low: an entry in doubt counts.

use cairn_etcd::log::EtcdEntry;
use cairn_proto::etcdserverpb::{InternalRaftRequest, TxnRequest, request_op::Request};
use prost::Message as _;

/// `auth_revision` is that of the database, or 0 if authentication is disabled there.
pub(crate) fn revisions_max(entries: &[EtcdEntry], mut auth_revision: u64) -> i64 {
    let mut count = 0;
    for entry in entries.iter().filter(|entry| entry.kind == 0) {
        let Ok(request) = InternalRaftRequest::decode(entry.data.clone()) else {
            count += 1;
            continue;
        };
        if request.auth_disable.is_some() {
            auth_revision = 0;
        }
        let is_write = request.put.is_some() || request.delete_range.is_some() || request.txn.is_some();
        let is_outdated =
            request.header.is_some_and(|header| (1..auth_revision).contains(&header.auth_revision));
        // etcd's early releases do not check the permissions inside a nested transaction.
        let is_refused = is_outdated && !request.txn.as_ref().is_some_and(has_nested_txn);
        count += i64::from((is_write && !is_refused) || request.lease_revoke.is_some());
    }
    count
}

fn has_nested_txn(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| matches!(op.request, Some(Request::RequestTxn(_))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_proto::etcdserverpb::RequestHeader;

    #[test]
    fn a_write_counts_unless_its_auth_revision_is_outdated() {
        let entry = |request: InternalRaftRequest| EtcdEntry {
            data: request.encode_to_vec().into(),
            ..Default::default()
        };
        let put = |auth_revision| {
            let header = Some(RequestHeader { auth_revision, ..Default::default() });
            entry(InternalRaftRequest { header, put: Some(Default::default()), ..Default::default() })
        };
        let disable =
            entry(InternalRaftRequest { auth_disable: Some(Default::default()), ..Default::default() });
        assert_eq!(revisions_max(&[EtcdEntry::default(), put(5), put(6), put(7)], 6), 2);
        assert_eq!(revisions_max(&[put(5), disable, put(5)], 6), 1);
        assert_eq!(revisions_max(&[put(5), put(0)], 0), 2);
    }
}
