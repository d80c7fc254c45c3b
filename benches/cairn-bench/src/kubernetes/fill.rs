// SPDX-License-Identifier: Apache-2.0
//! Gives a store its objects and its history.
//!
//! Owns      the size of the transactions that do so.
//! Holds     an object that exists is written again only to make history.
//! Never     compacts.

use std::cell::Cell;

use cairn_proto::etcdserverpb::request_op::Request;
use cairn_proto::etcdserverpb::{RequestOp, TxnRequest};

use super::model::{KeyId, KubeResource};
use super::storage_client::{KeyListing, StorageClient};
use crate::driver::run_all;
use crate::error::Result;
use crate::request::{Operation, scatter};
use crate::table::format_whole;
use cairn_cli::progress::ProgressLine;

// By default a server accepts 128 operations and 1.5 MiB in a transaction.
const BATCH_PUTS_MAX: u64 = 100;
const BATCH_BYTES_MAX: u64 = 1 << 20;
const BATCHES_IN_FLIGHT: usize = 8;
const BATCHES_PER_NOTE: u64 = 64;

pub(crate) struct StoreFiller<'a> {
    pub client: &'a StorageClient,
    pub progress: &'a ProgressLine,
}

impl StoreFiller<'_> {
    /// Creates the objects that the store lacks, and returns their number.
    pub(crate) async fn complete(&self, resource: KubeResource) -> Result<u64> {
        // Each fill takes the first indexes, so a store with enough keys has all of these.
        match self.client.count(resource).await?.count {
            count if count >= resource.keys => Ok(0),
            _ => self.create_missing(resource, &self.client.list(resource, true).await?).await,
        }
    }

    /// Creates the objects that a listing lacks, and returns their number.
    pub(crate) async fn create_missing(&self, resource: KubeResource, listing: &KeyListing) -> Result<u64> {
        let missing: Vec<u64> =
            (0..resource.keys).filter(|&index| listing.mod_revision(KeyId::of(index)).is_none()).collect();
        self.put(resource, missing.len() as u64, &|number| (missing[number as usize], 0)).await?;
        Ok(missing.len() as u64)
    }

    /// Rewrites objects until their old values have `bytes`. The old values lie scattered among the live ones.
    pub(crate) async fn add_history(&self, resource: KubeResource, bytes: u64) -> Result {
        let batch = batch_puts(resource);
        // A transaction must not put a key twice, so each of its puts draws from another part of the keys.
        let index = |number| number % batch + batch * (scatter(number) % (resource.keys / batch));
        let count = bytes.div_ceil(resource.value_bytes_min as u64);
        self.put(resource, count, &|number| (index(number), number + 1)).await
    }

    /// Makes `count` puts. `choose` gives the index and the version of each.
    async fn put(&self, resource: KubeResource, count: u64, choose: &dyn Fn(u64) -> (u64, u64)) -> Result {
        let batch = batch_puts(resource);
        let next = Cell::new(0);
        let put = |number| {
            let (index, version) = choose(number);
            RequestOp { request: Some(Request::RequestPut(resource.put_request(index, version))) }
        };
        let send_batches = async || {
            while next.get() < count {
                let first = next.get();
                next.set(first + batch);
                if (first / batch).is_multiple_of(BATCHES_PER_NOTE) {
                    let [done, all] = [first, count].map(|number| format_whole(number as f64));
                    self.progress.note(&format!("{done} of {all} {}", resource.name));
                }
                let success = (first..count.min(first + batch)).map(put).collect();
                self.client
                    .request(Operation::Txn.path(), &TxnRequest { success, ..Default::default() })
                    .await?;
            }
            Ok(())
        };
        run_all((0..BATCHES_IN_FLIGHT).map(|_| send_batches())).await
    }
}

fn batch_puts(resource: KubeResource) -> u64 {
    (BATCH_BYTES_MAX / resource.value_bytes_max as u64).min(BATCH_PUTS_MAX).min(resource.keys).max(1)
}
