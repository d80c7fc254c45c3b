// SPDX-License-Identifier: Apache-2.0
//! What the API servers know of a resource, and its writes and gets.
//!
//! Owns      the mod revision of each key, the choice of the next key, and the record of acknowledged writes.
//! Holds     each write is a transaction with one compare of the mod revision.

use std::cell::{Cell, RefCell};
use std::time::{SystemTime, UNIX_EPOCH};

use cairn_proto::etcdserverpb::request_op::Request;
use cairn_proto::etcdserverpb::response_op::Response;
use cairn_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, TxnResponse};

use super::model::{KeyId, KubeResource, Lifecycle};
use super::storage_client::{KeyListing, StorageClient};
use super::verify::KeyChange;
use crate::error::{BenchError, InvalidResponse, Result};
use crate::request::{Operation, encode_frame, guarded_request, scatter};
use crate::response;

/// A compare fails only if an earlier write of its key was late or lost its response.
const ATTEMPTS_MAX: usize = 5;
/// One in this many writes deletes an object that can be replaced.
const DELETE_ONE_IN: u64 = 5;
/// A prime above any number of keys. Steps of this size reach each key once, and not in the order of the fill.
const KEY_STRIDE: u128 = 2_654_435_761;

/// The writes of a resource in one load.
#[derive(Default)]
pub(crate) struct WriteLedger {
    pub started: u64,
    pub acknowledged: u64,
    /// The highest acknowledged revision.
    pub revision: i64,
    /// Each acknowledged write, if the load is verified.
    pub changes: Option<Vec<KeyChange>>,
}

pub(crate) struct ResourceCache {
    pub resource: KubeResource,
    pub ledger: RefCell<WriteLedger>,
    /// The mod revision of each key, by its index. Zero for a deleted key.
    revisions: Vec<Cell<i64>>,
    /// The number of the next write. It starts at the time of day, so that each run has new events.
    next_write: Cell<u64>,
}

impl ResourceCache {
    /// Fails if the listing lacks a key of the resource.
    pub(crate) fn new(resource: KubeResource, listing: &KeyListing) -> Result<ResourceCache> {
        let revision = |index| {
            listing.mod_revision(KeyId::of(index)).map(Cell::new).ok_or(BenchError::MissingKey(resource.name))
        };
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Ok(ResourceCache {
            resource,
            ledger: RefCell::default(),
            revisions: (0..resource.keys).map(revision).collect::<Result<_>>()?,
            next_write: Cell::new(now.as_nanos() as u64),
        })
    }

    /// Makes the next write.
    pub(crate) async fn write(&self, client: &StorageClient) -> Result {
        let number = self.next_write.get();
        self.next_write.set(number + 1);
        self.ledger.borrow_mut().started += 1;
        if self.resource.lifecycle == Lifecycle::Leased {
            let put =
                PutRequest { lease: client.shared_lease().await?, ..self.resource.put_request(number, 0) };
            // The compare fails only if an attempt without a response has created the key.
            return self.transact(client, number, &Cell::new(0), Request::RequestPut(put)).await.map(drop);
        }
        let index = (u128::from(number) * KEY_STRIDE % u128::from(self.resource.keys)) as u64;
        let known = &self.revisions[index as usize];
        let deletes =
            self.resource.lifecycle == Lifecycle::Replaced && scatter(number).is_multiple_of(DELETE_ONE_IN);
        // Like kube-apiserver, it tries again with the revision that a failed compare returns.
        for _ in 0..ATTEMPTS_MAX {
            let write = if deletes && known.get() != 0 {
                let key = self.resource.key(index);
                Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() })
            } else {
                Request::RequestPut(self.resource.put_request(index, number))
            };
            if self.transact(client, index, known, write).await? {
                return Ok(());
            }
            if known.get() == 0 && self.resource.lifecycle == Lifecycle::Permanent {
                return Err(InvalidResponse("an update found no key").into());
            }
        }
        Err(BenchError::Conflicts(ATTEMPTS_MAX))
    }

    /// Makes a linearizable get of the key that `number` draws.
    pub(crate) async fn get(&self, client: &StorageClient, number: u64) -> Result {
        let key = self.resource.key(scatter(number) % self.resource.keys);
        let frame = encode_frame(&RangeRequest { key, ..Default::default() });
        let must_exist = self.resource.lifecycle == Lifecycle::Permanent;
        let body = client.call(Operation::Get.path(), frame).await?;
        if must_exist {
            response::check(Operation::Get, &body)?;
        } else {
            response::read_range(&body)?;
        }
        Ok(())
    }

    /// Writes if the key has the `known` revision, and returns whether it had. Then `known` is the key's revision.
    async fn transact(
        &self,
        client: &StorageClient,
        index: u64,
        known: &Cell<i64>,
        write: Request,
    ) -> Result<bool> {
        let is_deletion = matches!(write, Request::RequestDeleteRange(_));
        let frame = encode_frame(&guarded_request(self.resource.key(index), known.get(), write));
        let response: TxnResponse = response::decode(&client.call(Operation::Txn.path(), frame).await?)?;
        if !response.succeeded {
            let Some(Response::ResponseRange(range)) =
                response.responses.into_iter().find_map(|op| op.response)
            else {
                return Err(InvalidResponse("a failed compare returned no range").into());
            };
            known.set(range.kvs.first().map_or(0, |pair| pair.mod_revision));
            return Ok(false);
        }
        let revision = response.header.ok_or(InvalidResponse("an update has no header"))?.revision;
        known.set(if is_deletion { 0 } else { revision });
        let ledger = &mut *self.ledger.borrow_mut();
        ledger.acknowledged += 1;
        ledger.revision = ledger.revision.max(revision);
        if let Some(changes) = &mut ledger.changes {
            changes.push(KeyChange { revision, id: KeyId::of(index), is_deletion });
        }
        Ok(true)
    }
}
