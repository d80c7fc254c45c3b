// SPDX-License-Identifier: Apache-2.0
//! Reads, writes and transactions of clients.
//!
//! The checks come in etcd's order: first the quota, then the form of the request (PUT-2, AUTH-10).

use crate::{
    handle::Member,
    scheduling::pacing::LatencySource,
    service::reads::{ReadCost, TxnResult},
    state::CompactionGuard,
    types::observer::RequestKind,
};
use bytes::Bytes;
use cairn_core::{
    Command, RpcError,
    auth::needs::{self, Grants},
    convert,
    state::ApplyResult,
    validate::{self, TxnPath},
};
use cairn_engine::rechecking;
use cairn_mvcc::{OpError, Pairs, RangeParts, Reader, TxnDone};
use cairn_proto::{errors, etcdserverpb as pb, serve};
use std::{sync::Arc, time::Instant};

impl Member {
    /// Answers a whole range at once. This is for callers that expect few pairs.
    pub async fn range(&self, request: pb::RangeRequest) -> Result<serve::RangeResponse, RpcError> {
        let (header, mut parts) = self.range_in_parts_with(request, || usize::MAX).await?;
        let count = parts.count();
        let more = parts.more();
        Ok(serve::RangeResponse { header: Some(header), kvs: parts.take_first(), more, count })
    }

    /// Returns the bytes of the pairs in a range as this member has them, if the caller may read them.
    pub async fn measure_range(&self, request: pb::RangeRequest) -> Result<usize, RpcError> {
        validate::check_range(&request)?;
        let measure = |request: pb::RangeRequest| {
            let cost = if request.range_end.is_empty() { ReadCost::Short } else { ReadCost::Long };
            let op = convert::range_op(request);
            self.shared.reads.read_repeatable(self.client.id, cost, move |reader| reader.range_bytes(&op))
        };
        Ok(usize::try_from(self.shared.auth.guarded(&self.client, request, needs::range, measure).await?)
            .unwrap_or(usize::MAX))
    }

    /// Answers a range in parts. Once the read can begin, `first_bytes_max` gives the most bytes to read now.
    pub async fn range_in_parts_with(
        &self,
        request: pb::RangeRequest,
        first_bytes_max: impl FnOnce() -> usize,
    ) -> Result<(pb::ResponseHeader, RangeParts), RpcError> {
        validate::check_range(&request)?;
        let since = Instant::now();
        let done = async {
            if !request.serializable {
                self.shared.linearizer.catch_up().await?;
                self.shared.cluster.check_not_reverted()?;
            }
            let first_bytes_max = first_bytes_max();
            let read = |request| {
                self.shared.reads.read_range(self.client.id, convert::range_op(request), first_bytes_max)
            };
            let parts = self.shared.auth.guarded(&self.client, request, needs::range, read).await?;
            Ok((self.shared.cluster.header_at(parts.revision()), parts))
        }
        .await;
        let took = since.elapsed();
        self.shared.proposer.pacer.record(LatencySource::Read, took);
        self.shared.observer.answered(RequestKind::Range, done.is_ok(), took.as_secs_f64());
        done
    }

    pub async fn put(&self, request: pb::PutRequest) -> Result<serve::PutResponse, RpcError> {
        self.check_quota(validate::put_cost(&request)).await?;
        validate::check_put(&request)?;
        if let Some(check) = self.shared.lease_memory.sample(&request) {
            Box::pin(self.shared.lease_memory.check(&self.client, &request, check)).await?;
        }
        match self.shared.proposer.propose(&self.client, Command::Put(request)).await? {
            ApplyResult::Put { revision, prev_kv } => {
                Ok(convert::put_response(prev_kv, self.shared.cluster.header_at(revision)))
            }
            other => unreachable!("a put came to {other:?}"),
        }
    }

    pub async fn delete_range(
        &self,
        request: pb::DeleteRangeRequest,
    ) -> Result<serve::DeleteRangeResponse, RpcError> {
        validate::check_delete_range(&request)?;
        self.check_delete_memory(&request).await?;
        match self.shared.proposer.propose(&self.client, Command::DeleteRange(request)).await? {
            ApplyResult::DeleteRange { revision, deleted, prev_kvs } => {
                Ok(convert::delete_response(deleted, prev_kvs, self.shared.cluster.header_at(revision)))
            }
            other => unreachable!("a delete came to {other:?}"),
        }
    }

    /// Answers a whole transaction at once. This is for callers that expect few pairs.
    pub async fn txn(&self, request: pb::TxnRequest) -> Result<serve::TxnResponse, RpcError> {
        let done = self.txn_done(request).await?;
        let header = self.shared.cluster.header_at(done.revision);
        self.shared
            .reads
            .read_repeatable(self.client.id, ReadCost::for_responses(&done), move |reader| {
                convert::txn_response(done.clone(), header, &mut |deferred| {
                    rechecking(|| reader.range_deferred(&deferred))
                })
            })
            .await
    }

    /// Runs a transaction, and reads no more than `first_bytes_max` bytes of its ranges now.
    pub async fn txn_in_parts_with(
        &self,
        request: pb::TxnRequest,
        first_bytes_max: impl FnOnce() -> usize,
    ) -> Result<TxnResult, RpcError> {
        let writes = validate::txn_path(&request) == TxnPath::Propose;
        let done = self.txn_done(request).await?;
        let result = self.shared.reads.read_txn_ranges(self.client.id, done, first_bytes_max()).await;
        result.map_err(|error| if writes { error } else { self.shared.linearizer.read_error(error) })
    }

    async fn txn_done(&self, request: pb::TxnRequest) -> Result<TxnDone, RpcError> {
        self.check_quota(validate::txn_cost(&request)).await?;
        validate::check_txn(&request, self.shared.options.max_txn_ops)?;
        self.check_txn_memory(&request).await?;
        for (put, check) in self.shared.lease_memory.sample_txn(&request) {
            Box::pin(self.shared.lease_memory.check(&self.client, put, check)).await?;
        }
        match validate::txn_path(&request) {
            TxnPath::Propose => {
                match self.shared.proposer.propose(&self.client, Command::Txn(request)).await? {
                    ApplyResult::Txn(done) => Ok(done),
                    other => unreachable!("a transaction came to {other:?}"),
                }
            }
            path => {
                let since = Instant::now();
                let done = async {
                    if path == TxnPath::Linearizable {
                        self.shared.linearizer.catch_up().await?;
                        self.shared.cluster.check_not_reverted()?;
                    }
                    // etcd sends a nested transaction through its log, where the alarm CORRUPT refuses it (ALARM-6).
                    if validate::has_nested(&request) {
                        self.shared.cluster.view().alarms.admit(false)?;
                    }
                    let read = |request| {
                        let op = convert::txn_op(request);
                        self.shared.reads.read_repeatable(
                            self.client.id,
                            ReadCost::for_compares(&op),
                            move |reader| reader.txn(&op),
                        )
                    };
                    self.shared
                        .auth
                        .guarded(&self.client, request, needs::read_only_txn, read)
                        .await
                        .map_err(|error| self.shared.linearizer.read_error(error))
                }
                .await;
                self.shared.observer.answered(
                    RequestKind::ReadonlyTxn,
                    done.is_ok(),
                    since.elapsed().as_secs_f64(),
                );
                done
            }
        }
    }

    pub async fn compact(&self, request: pb::CompactionRequest) -> Result<pb::CompactionResponse, RpcError> {
        self.shared.auth.check_root_now(&self.client).await?;
        let applied = self.shared.proposer.propose(&self.client, Command::Compact(request)).await;
        let wait_for = match &applied {
            Ok(_) => Some(request.revision),
            // The compaction that the caller asked for may be under way already (COMPACT-9).
            Err(errors::COMPACTED) => self.shared.reads.reader.compact_revision().ok(),
            Err(_) => None,
        };
        if request.physical
            && let Some(revision) = wait_for
        {
            self.wait_purged(revision).await?;
        }
        match applied? {
            ApplyResult::Compact { revision } => {
                Ok(pb::CompactionResponse { header: Some(self.shared.cluster.header_at(revision)) })
            }
            other => unreachable!("a compaction came to {other:?}"),
        }
    }

    async fn wait_purged(&self, revision: i64) -> Result<(), RpcError> {
        let mut purged = self.shared.reads.purged.subscribe();
        tokio::select! {
            // The sender lives as long as the member.
            _ = purged.wait_for(|done| *done >= revision) => Ok(()),
            _ = self.shared.life.wait_ended() => Err(errors::STOPPED),
        }
    }

    /// Remembers which client requests a compaction, for the line about it, until the guard is dropped.
    pub fn track_compaction(&self, revision: i64, address: &Arc<str>) -> CompactionGuard<'_> {
        self.shared.compaction_clients.track(revision, address)
    }

    /// Waits until everything that was answered before this call is visible here (KV-24).
    pub fn linearize(&self) -> impl Future<Output = Result<(), RpcError>> {
        self.shared.linearizer.linearize()
    }

    /// Does the same, and asks the next leader if the leader changes.
    pub fn catch_up(&self) -> impl Future<Output = Result<(), RpcError>> {
        self.shared.linearizer.catch_up()
    }

    /// Answers a range in parts. Reads no more than `first_bytes_max` bytes now.
    pub fn range_in_parts(
        &self,
        request: pb::RangeRequest,
        first_bytes_max: usize,
    ) -> impl Future<Output = Result<(pb::ResponseHeader, RangeParts), RpcError>> {
        self.range_in_parts_with(request, move || first_bytes_max)
    }

    /// Reads the next pairs of a response into one buffer: at least one, if there are any.
    pub fn next_part(
        &self,
        parts: RangeParts,
        bytes_max: usize,
    ) -> impl Future<Output = Result<(Pairs, RangeParts), RpcError>> {
        self.shared.reads.next_part(self.client.id, parts, bytes_max)
    }

    /// As [`Member::next_part`], with a buffer for each pair.
    pub async fn next_pairs(
        &self,
        parts: RangeParts,
        bytes_max: usize,
    ) -> Result<(Vec<Bytes>, RangeParts), RpcError> {
        let (pairs, parts) = self.next_part(parts, bytes_max).await?;
        Ok((pairs.into_messages(), parts))
    }

    /// Returns the full header for a response that is made now (HDR-3).
    pub fn header(&self) -> pb::ResponseHeader {
        self.shared.reads.header()
    }

    /// Returns why a proposal from the time `started` is late.
    pub fn timeout_error(&self, started: Instant) -> RpcError {
        self.shared.cluster.timeout_error(&self.shared.options, started)
    }

    /// Runs a long read, which gets the caller's current permissions.
    pub async fn read_with_grants<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Reader, &Grants<'_>) -> Result<T, OpError> + Send + 'static,
    ) -> Result<T, RpcError> {
        let context = self.shared.auth.auth_context(&self.client).await?;
        if let Some(Grants::Nothing(error)) = context.as_ref().map(|context| context.grants()) {
            return Err(error);
        }
        let read = move |reader: &Reader| {
            read(reader, &context.as_ref().map_or(Grants::Everything, |context| context.grants()))
        };
        self.shared.reads.read(self.client.id, true, read).await
    }
}
