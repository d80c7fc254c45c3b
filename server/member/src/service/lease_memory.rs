// SPDX-License-Identifier: Apache-2.0
//! Refuses more keys for a lease whose expiry or revocation would take too much memory. Nothing can refuse an expiry.
//!
//! Owns      the sampling of puts at which a lease is measured, and the list of the leases that were found full.
//! Holds     1. measuring reads at most `SAMPLES` index entries for each put on average, and a lease outgrows the
//!              limit by about one part in `SAMPLES` for each member that takes its puts;
//!           2. a caller learns nothing unless it may write the key.
//! Never     refuses a key that the lease has already.

use crate::{
    service::{
        authorizer::Authorizer,
        reads::{ReadCost, StoreReader},
    },
    types::ClientContext,
};
use cairn_core::RpcError;
use cairn_engine::random::mix;
use cairn_mvcc::{Reader, change_bytes};
use cairn_proto::{
    errors,
    etcdserverpb::{PutRequest, TxnRequest, request_op::Request},
};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

/// A lease is measured about this many times on its way to the limit.
const SAMPLES: u64 = 32;
/// A full lease is measured again after this time, because it may have lost keys.
const FULL_FOR: Duration = Duration::from_secs(2);
/// A lease that drops out of the list is found again by the sampling.
const FULL_LEASES_MAX: usize = 1024;

const LEASE_IS_FULL: RpcError = RpcError {
    text: "etcdserver: the end of this lease would need more memory than one request may take: \
           attach the key to another lease, or raise --memory-budget-bytes",
    ..errors::REQUEST_TOO_LARGE
};

pub(crate) struct LeaseMemoryGuard {
    bytes_max: u64,
    auth: Arc<Authorizer>,
    reads: Arc<StoreReader>,
    samples: Mutex<LeaseSamples>,
}

#[derive(Default)]
struct LeaseSamples {
    puts: u64,
    /// When the last measurement of each full lease began.
    full: BTreeMap<i64, Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaseCheck {
    Measure,
    KnownFull,
}

impl LeaseMemoryGuard {
    pub(crate) fn new(bytes_max: u64, auth: Arc<Authorizer>, reads: Arc<StoreReader>) -> LeaseMemoryGuard {
        LeaseMemoryGuard { bytes_max, auth, reads, samples: Mutex::default() }
    }

    /// Counts a put, and returns the check that it needs. Nearly all need none.
    pub(crate) fn sample(&self, put: &PutRequest) -> Option<LeaseCheck> {
        if put.lease == 0 {
            return None;
        }
        let mut samples = self.samples.lock();
        if let Some(measured) = samples.full.get_mut(&put.lease) {
            if measured.elapsed() < FULL_FOR {
                return Some(LeaseCheck::KnownFull);
            }
            *measured = Instant::now();
            return Some(LeaseCheck::Measure);
        }
        samples.puts += 1;
        // A fixed stride would miss one of several leases that take turns.
        let is_drawn = mix(samples.puts) % (self.bytes_max / SAMPLES).max(1) < change_bytes(&put.key);
        is_drawn.then_some(LeaseCheck::Measure)
    }

    /// Does the same for the puts of both branches.
    pub(crate) fn sample_txn<'t>(&self, txn: &'t TxnRequest) -> Vec<(&'t PutRequest, LeaseCheck)> {
        let mut checks = Vec::new();
        for operation in txn.success.iter().chain(&txn.failure) {
            match &operation.request {
                Some(Request::RequestPut(put)) => checks.extend(self.sample(put).map(|check| (put, check))),
                Some(Request::RequestTxn(nested)) => checks.extend(self.sample_txn(nested)),
                _ => {}
            }
        }
        checks
    }

    pub(crate) async fn check(
        &self,
        client: &ClientContext,
        put: &PutRequest,
        check: LeaseCheck,
    ) -> Result<(), RpcError> {
        let lease = put.lease;
        let bytes_max = self.bytes_max;
        let read = |()| {
            let key = put.key.clone();
            self.reads.read_repeatable(client.id, ReadCost::Long, move |reader: &Reader| {
                let fits = check == LeaseCheck::Measure && reader.lease_fits(lease, bytes_max)?;
                Ok((fits, reader.next_key_of_lease(lease, &key)?.is_some_and(|next| next == key)))
            })
        };
        let (fits, has_key) =
            self.auth.guarded(client, (), |grants, ()| grants.write(&put.key, &[]), read).await?;
        let full = &mut self.samples.lock().full;
        if fits {
            full.remove(&lease);
        } else if check == LeaseCheck::Measure {
            if full.len() >= FULL_LEASES_MAX {
                full.pop_first();
            }
            full.insert(lease, Instant::now());
        }
        if fits || has_key { Ok(()) } else { Err(LEASE_IS_FULL) }
    }
}
