// SPDX-License-Identifier: Apache-2.0
//! Reads, writes and transactions of clients.
//!
//! Owns      the path of a KV request through the member: quota, check of its form, Raft log or view, response.
//! Holds     the checks come in etcd's order: first the quota, then the form of the request (PUT-2, AUTH-10).
//! Never     reads the store: `reads` does, where a long read holds up no other work.

use super::{lease_memory::LeaseMemoryGuard, quota::QuotaEnforcer, write_memory::WriteMemoryGuard};
use crate::{
    raft::{linearizer::Linearizer, proposer::Proposer},
    scheduling::pacing::LatencySource,
    service::{
        authorizer::Authorizer,
        reads::{ReadCost, StoreReader, TxnResult},
    },
    settings::options::MemberOptions,
    state::{ClusterState, Lifecycle},
    types::{
        ClientContext,
        observer::{Observer, RequestKind},
    },
};
use cairn_core::{
    Command, RpcError,
    auth::needs,
    convert,
    state::ApplyResult,
    validate::{self, TxnPath},
};
use cairn_engine::rechecking;
use cairn_mvcc::{RangeParts, TxnDone};
use cairn_proto::{errors, etcdserverpb as pb, serve};
use std::{sync::Arc, time::Instant};

/// Serves the KV service.
pub(crate) struct KvHandler {
    pub options: Arc<MemberOptions>,
    pub observer: Arc<dyn Observer>,
    pub cluster: Arc<ClusterState>,
    pub life: Arc<Lifecycle>,
    pub linearizer: Arc<Linearizer>,
    pub auth: Arc<Authorizer>,
    pub reads: Arc<StoreReader>,
    pub proposer: Arc<Proposer>,
    pub quota: Arc<QuotaEnforcer>,
    pub memory: Arc<WriteMemoryGuard>,
    pub lease_memory: Arc<LeaseMemoryGuard>,
}

impl KvHandler {
    /// Answers a whole range at once. This is for callers that expect few pairs.
    pub(crate) async fn range(
        &self,
        client: &ClientContext,
        request: pb::RangeRequest,
    ) -> Result<serve::RangeResponse, RpcError> {
        let (header, mut parts) = self.range_in_parts_with(client, request, || usize::MAX).await?;
        let count = parts.count();
        let more = parts.more();
        Ok(serve::RangeResponse { header: Some(header), kvs: parts.take_first(), more, count })
    }

    /// Returns the bytes of the pairs in a range as this member has them, if the caller may read them.
    pub(crate) async fn measure_range(
        &self,
        client: &ClientContext,
        request: pb::RangeRequest,
    ) -> Result<usize, RpcError> {
        validate::check_range(&request)?;
        let measure = |request: pb::RangeRequest| {
            let cost = if request.range_end.is_empty() { ReadCost::Short } else { ReadCost::Long };
            let op = convert::range_op(request);
            self.reads.read_repeatable(client.id, cost, move |reader| reader.range_bytes(&op))
        };
        Ok(usize::try_from(self.auth.guarded(client, request, needs::range, measure).await?)
            .unwrap_or(usize::MAX))
    }

    /// Answers a range in parts. Once the read can begin, `first_bytes_max` gives the most bytes to read now.
    pub(crate) async fn range_in_parts_with(
        &self,
        client: &ClientContext,
        request: pb::RangeRequest,
        first_bytes_max: impl FnOnce() -> usize,
    ) -> Result<(pb::ResponseHeader, RangeParts), RpcError> {
        validate::check_range(&request)?;
        let since = Instant::now();
        let done = async {
            if !request.serializable {
                self.linearizer.catch_up().await?;
            }
            let first_bytes_max = first_bytes_max();
            let read =
                |request| self.reads.read_range(client.id, convert::range_op(request), first_bytes_max);
            let parts = self.auth.guarded(client, request, needs::range, read).await?;
            Ok((self.cluster.header_at(parts.revision()), parts))
        }
        .await;
        let took = since.elapsed();
        self.proposer.pacer.record(LatencySource::Read, took);
        self.observer.answered(RequestKind::Range, done.is_ok(), took.as_secs_f64());
        done
    }

    pub(crate) async fn put(
        &self,
        client: &ClientContext,
        request: pb::PutRequest,
    ) -> Result<serve::PutResponse, RpcError> {
        self.quota.check_quota(client, validate::put_cost(&request)).await?;
        validate::check_put(&request)?;
        if let Some(check) = self.lease_memory.sample(&request) {
            Box::pin(self.lease_memory.check(client, &request, check)).await?;
        }
        match self.proposer.propose(client, Command::Put(request)).await? {
            ApplyResult::Put { revision, prev_kv } => {
                Ok(convert::put_response(prev_kv, self.cluster.header_at(revision)))
            }
            other => unreachable!("a put came to {other:?}"),
        }
    }

    pub(crate) async fn delete_range(
        &self,
        client: &ClientContext,
        request: pb::DeleteRangeRequest,
    ) -> Result<serve::DeleteRangeResponse, RpcError> {
        validate::check_delete_range(&request)?;
        self.memory.check_delete(client, &request).await?;
        match self.proposer.propose(client, Command::DeleteRange(request)).await? {
            ApplyResult::DeleteRange { revision, deleted, prev_kvs } => {
                Ok(convert::delete_response(deleted, prev_kvs, self.cluster.header_at(revision)))
            }
            other => unreachable!("a delete came to {other:?}"),
        }
    }

    /// Answers a whole transaction at once. This is for callers that expect few pairs.
    pub(crate) async fn txn(
        &self,
        client: &ClientContext,
        request: pb::TxnRequest,
    ) -> Result<serve::TxnResponse, RpcError> {
        let done = self.txn_done(client, request).await?;
        let header = self.cluster.header_at(done.revision);
        self.reads
            .read_repeatable(client.id, ReadCost::for_responses(&done), move |reader| {
                convert::txn_response(done.clone(), header, &mut |deferred| {
                    rechecking(|| reader.range_deferred(&deferred))
                })
            })
            .await
    }

    /// Runs a transaction, and reads no more than `first_bytes_max` bytes of its ranges now.
    pub(crate) async fn txn_in_parts_with(
        &self,
        client: &ClientContext,
        request: pb::TxnRequest,
        first_bytes_max: impl FnOnce() -> usize,
    ) -> Result<TxnResult, RpcError> {
        let writes = validate::txn_path(&request) == TxnPath::Propose;
        let done = self.txn_done(client, request).await?;
        let result = self.reads.read_txn_ranges(client.id, done, first_bytes_max()).await;
        result.map_err(|error| if writes { error } else { self.linearizer.read_error(error) })
    }

    async fn txn_done(&self, client: &ClientContext, request: pb::TxnRequest) -> Result<TxnDone, RpcError> {
        self.quota.check_quota(client, validate::txn_cost(&request)).await?;
        validate::check_txn(&request, self.options.max_txn_ops)?;
        self.memory.check_txn(client, &request).await?;
        for (put, check) in self.lease_memory.sample_txn(&request) {
            Box::pin(self.lease_memory.check(client, put, check)).await?;
        }
        match validate::txn_path(&request) {
            TxnPath::Propose => match self.proposer.propose(client, Command::Txn(request)).await? {
                ApplyResult::Txn(done) => Ok(done),
                other => unreachable!("a transaction came to {other:?}"),
            },
            path => {
                let since = Instant::now();
                let done = async {
                    if path == TxnPath::Linearizable {
                        self.linearizer.catch_up().await?;
                    }
                    // etcd sends a nested transaction through its log, where the alarm CORRUPT refuses it (ALARM-6).
                    if validate::has_nested(&request) {
                        self.cluster.view().alarms.admit(false)?;
                    }
                    let read = |request| {
                        let op = convert::txn_op(request);
                        self.reads.read_repeatable(client.id, ReadCost::for_compares(&op), move |reader| {
                            reader.txn(&op)
                        })
                    };
                    self.auth
                        .guarded(client, request, needs::read_only_txn, read)
                        .await
                        .map_err(|error| self.linearizer.read_error(error))
                }
                .await;
                self.observer.answered(RequestKind::ReadonlyTxn, done.is_ok(), since.elapsed().as_secs_f64());
                done
            }
        }
    }

    pub(crate) async fn compact(
        &self,
        client: &ClientContext,
        request: pb::CompactionRequest,
    ) -> Result<pb::CompactionResponse, RpcError> {
        self.auth.check_root_now(client).await?;
        let applied = self.proposer.propose(client, Command::Compact(request)).await;
        let wait_for = match &applied {
            Ok(_) => Some(request.revision),
            // The compaction that the caller asked for may be under way already (COMPACT-9).
            Err(errors::COMPACTED) => self.reads.reader.compact_revision().ok(),
            Err(_) => None,
        };
        if request.physical
            && let Some(revision) = wait_for
        {
            self.wait_purged(revision).await?;
        }
        match applied? {
            ApplyResult::Compact { revision } => {
                Ok(pb::CompactionResponse { header: Some(self.cluster.header_at(revision)) })
            }
            other => unreachable!("a compaction came to {other:?}"),
        }
    }

    async fn wait_purged(&self, revision: i64) -> Result<(), RpcError> {
        let mut purged = self.reads.purged.subscribe();
        tokio::select! {
            // The sender lives as long as the member.
            _ = purged.wait_for(|done| *done >= revision) => Ok(()),
            _ = self.life.wait_ended() => Err(errors::STOPPED),
        }
    }
}
