// SPDX-License-Identifier: Apache-2.0
//! Builds the common transactions without their nested messages.
//!
//! Never     validates: the member does.

use crate::LeaseSession;
use bytes::Bytes;
use cairn_proto::etcdserverpb::{
    self as pb,
    compare::{CompareResult, CompareTarget, TargetUnion},
    request_op::Request,
};

/// Writes that [`Client::txn`](crate::Client::txn) applies together, if all conditions hold.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let server = cairn::TestServer::start()?;
/// # let client = cairn_client::Client::connect(server.url()).await?;
/// use cairn_client::{Condition, Transaction};
///
/// let revision = client.put("queued/1", "build").await?;
/// let unchanged = Condition::mod_revision_is("queued/1", revision);
/// let mut claim = Transaction::new();
/// claim.when(unchanged).delete("queued/1").put("running/1", "build");
/// client.txn(&claim).await?;
/// assert!(client.txn(&claim).await.is_err_and(|status| status.code() == tonic::Code::Aborted));
/// # Ok(()) }
/// ```
#[derive(Clone, Default, Debug)]
#[must_use = "pass it to `Client::txn`"]
pub struct Transaction(pb::TxnRequest);

impl Transaction {
    /// Returns a transaction without conditions and writes.
    pub fn new() -> Transaction {
        Transaction::default()
    }

    /// Adds a condition.
    pub fn when(&mut self, condition: Condition) -> &mut Transaction {
        self.0.compare.push(condition.0);
        self
    }

    /// Sets a key.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> &mut Transaction {
        self.then(Request::RequestPut(put_request(key, value, 0)))
    }

    /// Sets a key that is deleted when the lease expires or is revoked.
    pub fn put_with_lease(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: &LeaseSession,
    ) -> &mut Transaction {
        self.then(Request::RequestPut(put_request(key, value, lease.lease())))
    }

    /// Deletes a key, if it exists.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> &mut Transaction {
        self.then(Request::RequestDeleteRange(pb::DeleteRangeRequest {
            key: copy(key),
            ..Default::default()
        }))
    }

    pub(crate) fn to_request(&self) -> pb::TxnRequest {
        let mut transaction = self.clone();
        // etcd checks conditions without an operation against a member's own store, which may be stale.
        if let ([], [first, ..]) = (&self.0.success[..], &self.0.compare[..]) {
            let read = pb::RangeRequest { key: first.key.clone(), count_only: true, ..Default::default() };
            transaction.then(Request::RequestRange(read));
        }
        transaction.0
    }

    fn then(&mut self, request: Request) -> &mut Transaction {
        self.0.success.push(pb::RequestOp { request: Some(request) });
        self
    }
}

/// A condition on one key in a [`Transaction`].
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let server = cairn::TestServer::start()?;
/// # let client = cairn_client::Client::connect(server.url()).await?;
/// use cairn_client::{Condition, Transaction};
///
/// client.txn(Transaction::new().when(Condition::is_absent("owner")).put("owner", "me")).await?;
/// client.txn(Transaction::new().when(Condition::value_is("owner", "me")).delete("owner")).await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "pass it to `Transaction::when`"]
pub struct Condition(pb::Compare);

impl Condition {
    /// The key exists.
    pub fn exists(key: impl AsRef<[u8]>) -> Condition {
        Condition(pb::Compare { result: CompareResult::NotEqual.into(), ..Condition::is_absent(key).0 })
    }

    /// The key does not exist.
    pub fn is_absent(key: impl AsRef<[u8]>) -> Condition {
        Condition::mod_revision_is(key, 0)
    }

    /// The key exists, and has this value.
    pub fn value_is(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Condition {
        Condition::equals(copy(key), CompareTarget::Value, TargetUnion::Value(copy(value)))
    }

    /// The key was last written in this revision. For a missing key, that is 0.
    pub fn mod_revision_is(key: impl AsRef<[u8]>, revision: i64) -> Condition {
        Condition::equals(copy(key), CompareTarget::Mod, TargetUnion::ModRevision(revision))
    }

    pub(crate) fn create_revision_is(key: Bytes, revision: i64) -> Condition {
        Condition::equals(key, CompareTarget::Create, TargetUnion::CreateRevision(revision))
    }

    fn equals(key: Bytes, target: CompareTarget, operand: TargetUnion) -> Condition {
        Condition(pb::Compare {
            key,
            target: target.into(),
            target_union: Some(operand),
            ..Default::default()
        })
    }
}

pub(crate) fn copy(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}

pub(crate) fn put_request(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, lease: i64) -> pb::PutRequest {
    pb::PutRequest { key: copy(key), value: copy(value), lease, ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_alone_are_checked_by_a_linearizable_read() {
        let request = Transaction::new().when(Condition::exists("k")).to_request();
        let [pb::RequestOp { request: Some(Request::RequestRange(read)) }] = &request.success[..] else {
            panic!("{request:?}")
        };
        assert!(!read.serializable);
    }
}
