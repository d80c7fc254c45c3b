// SPDX-License-Identifier: Apache-2.0
//! Reads, writes and transactions of clients.
//!
//! Owns      the path of a KV request through the member: quota, check of its form, log or view, response.
//! Holds     1. the checks come in etcd's order: first the quota, then the form of the request (PUT-2, AUTH-10);
//!           2. a request is proposed at most once, and stays proposed if its caller stops waiting (LIMIT-8).
//! Never     reads the store: `reads` does, where a long read holds up no other work.

use super::{
    admission::AdmissionMetrics,
    reads::{RangeChunks, ReadCost},
};
use crate::{
    member::stages::Stopwatch,
    member::{
        Member, RpcError,
        config::RequestKind,
        shared::{LocalProposal, ReplyTo},
    },
};
use bytes::Bytes;
use cairn_core::{
    Command, RETRY_ELSEWHERE,
    admission::Permit,
    auth::{Identity, needs},
    command::CommandKind,
    convert,
    replica::{Input, Proposal, log::EntryKind},
    state::{ApplyResult, ProposalContext},
    validate::{self, TxnPath},
};
use cairn_mvcc::{OpError, RangeParts, TxnDone};
use cairn_proto::{
    errors,
    etcdserverpb::{self as pb, request_op::Request},
    serve,
};
use futures_util::future::poll_immediate;
use std::{
    future::Future,
    pin::pin,
    sync::atomic::Ordering,
    time::{Duration, Instant},
};
use tokio::{runtime::Handle, sync::oneshot, time::timeout_at};

impl Member {
    /// Answers a whole range at once. This is for callers that expect few pairs.
    pub async fn range(&self, request: pb::RangeRequest) -> Result<serve::RangeResponse, RpcError> {
        let (header, mut parts) = self.range_in_parts(request, usize::MAX).await?;
        let (count, more) = (parts.count(), parts.more());
        Ok(serve::RangeResponse { header: Some(header), kvs: parts.take_first(), more, count })
    }

    /// Answers a range in parts. Reads no more than `first_bytes_max` bytes now.
    pub async fn range_in_parts(
        &self,
        request: pb::RangeRequest,
        first_bytes_max: usize,
    ) -> Result<(pb::ResponseHeader, RangeParts), RpcError> {
        self.range_in_parts_with(request, || first_bytes_max).await
    }

    /// Returns the bytes of the pairs in a range as this member has them, if the caller may read them.
    pub(crate) async fn measure_range(&self, request: pb::RangeRequest) -> Result<usize, RpcError> {
        validate::check_range(&request)?;
        let measure = |request: pb::RangeRequest| {
            let is_long = !request.range_end.is_empty();
            self.read(is_long, move |reader| reader.range_bytes(&convert::range_op(request)))
        };
        Ok(usize::try_from(self.guarded(request, needs::range, measure).await?).unwrap_or(usize::MAX))
    }

    /// As [`Member::range_in_parts`], but asks for the size once the read can begin.
    pub(crate) async fn range_in_parts_with(
        &self,
        request: pb::RangeRequest,
        first_bytes_max: impl FnOnce() -> usize,
    ) -> Result<(pb::ResponseHeader, RangeParts), RpcError> {
        validate::check_range(&request)?;
        self.timed(RequestKind::Range, async {
            if !request.serializable {
                self.catch_up().await?;
            }
            let first_bytes_max = first_bytes_max();
            let read = |request| self.read_range(convert::range_op(request), first_bytes_max);
            let parts = self.guarded(request, needs::range, read).await?;
            Ok((self.header_at(parts.revision()), parts))
        })
        .await
    }

    /// Does the work, and reports how long it took.
    async fn timed<T>(
        &self,
        kind: RequestKind,
        work: impl Future<Output = Result<T, RpcError>>,
    ) -> Result<T, RpcError> {
        let since = Instant::now();
        let done = work.await;
        self.shared.observer.answered(kind, done.is_ok(), since.elapsed().as_secs_f64());
        done
    }

    /// Answers a range in chunks, for answers of any size (KV-27).
    pub async fn range_stream(&self, request: pb::RangeRequest) -> Result<RangeChunks, RpcError> {
        validate::check_range_stream(&request)?;
        if !request.serializable {
            self.catch_up().await?;
        }
        let auth_context = self.auth_context().await?;
        if let Some(auth_context) = &auth_context {
            needs::range(&auth_context.grants(), &request)?;
        }
        let guard = auth_context.map(|auth_context| (auth_context, request.clone()));
        RangeChunks::begin(self.clone(), guard, convert::range_op(request)).await
    }

    pub async fn put(&self, request: pb::PutRequest) -> Result<serve::PutResponse, RpcError> {
        self.check_quota(validate::put_cost(&request)).await?;
        validate::check_put(&request)?;
        match self.propose(Command::Put(request)).await? {
            ApplyResult::Put { revision, prev_kv } => {
                Ok(convert::put_response(prev_kv, self.header_at(revision)))
            }
            other => unreachable!("a put came to {other:?}"),
        }
    }

    pub async fn delete_range(
        &self,
        request: pb::DeleteRangeRequest,
    ) -> Result<serve::DeleteRangeResponse, RpcError> {
        validate::check_delete_range(&request)?;
        match self.propose(Command::DeleteRange(request)).await? {
            ApplyResult::DeleteRange { revision, deleted, prev_kvs } => {
                Ok(convert::delete_response(deleted, prev_kvs, self.header_at(revision)))
            }
            other => unreachable!("a delete came to {other:?}"),
        }
    }

    /// Answers a whole transaction at once. This is for callers that expect few pairs.
    pub async fn txn(&self, request: pb::TxnRequest) -> Result<serve::TxnResponse, RpcError> {
        let done = self.txn_done(request).await?;
        let header = self.header_at(done.revision);
        self.read_with_cost(ReadCost::for_responses(&done), move |reader| {
            convert::txn_response(done, header, &mut |deferred| reader.range_deferred(&deferred))
        })
        .await
    }

    pub(in crate::member) async fn txn_done(&self, request: pb::TxnRequest) -> Result<TxnDone, RpcError> {
        self.check_quota(validate::txn_cost(&request)).await?;
        validate::check_txn(&request, self.shared.config.max_txn_ops)?;
        match validate::txn_path(&request) {
            TxnPath::Propose => match self.propose(Command::Txn(request)).await? {
                ApplyResult::Txn(done) => Ok(done),
                other => unreachable!("a transaction came to {other:?}"),
            },
            path => {
                self.timed(RequestKind::ReadonlyTxn, async {
                    if path == TxnPath::Linearizable {
                        self.catch_up().await?;
                    }
                    // etcd sends a nested transaction through its log, where the alarm CORRUPT refuses it (ALARM-6).
                    if validate::has_nested(&request) {
                        self.shared.cluster().alarms.admit(false)?;
                    }
                    let read = |request| {
                        let op = convert::txn_op(request);
                        self.read_with_cost(ReadCost::for_compares(&op), move |reader| reader.txn(&op))
                    };
                    self.guarded(request, needs::read_only_txn, read)
                        .await
                        .map_err(|error| self.read_error(error))
                })
                .await
            }
        }
    }

    pub async fn compact(&self, request: pb::CompactionRequest) -> Result<pb::CompactionResponse, RpcError> {
        self.check_root_now().await?;
        let applied = self.propose(Command::Compact(request)).await;
        let wait_for = match &applied {
            Ok(_) => Some(request.revision),
            // The compaction that the caller asked for may be under way already (COMPACT-9).
            Err(errors::COMPACTED) => self.shared.reads.reader.compact_revision().ok(),
            Err(_) => None,
        };
        if let Some(revision) = wait_for.filter(|_| request.physical) {
            self.wait_purged(revision).await?;
        }
        match applied? {
            ApplyResult::Compact { revision } => {
                Ok(pb::CompactionResponse { header: Some(self.header_at(revision)) })
            }
            other => unreachable!("a compaction came to {other:?}"),
        }
    }

    async fn wait_purged(&self, revision: i64) -> Result<(), RpcError> {
        let mut purged = self.shared.reads.purged.subscribe();
        tokio::select! {
            // The sender lives as long as the member.
            _ = purged.wait_for(|done| *done >= revision) => Ok(()),
            _ = self.shared.wait_ended() => Err(errors::STOPPED),
        }
    }

    /// Returns the refusal for a failed read. Damaged data are never served: the member ends, and its reason names
    /// the place.
    pub(in crate::member) fn error(&self, error: OpError) -> RpcError {
        match convert::rpc_error(error) {
            Ok(error) => error,
            Err(engine) => {
                self.shared.fail(engine);
                errors::STOPPED
            }
        }
    }

    /// Sends a request through the log and waits until it is applied here.
    pub(in crate::member) async fn propose(&self, command: Command) -> Result<ApplyResult, RpcError> {
        self.check_can_respond().await?;
        let by = self.identity().await?;
        let encoded = self.encoded(&command, by.as_ref())?;
        if self.shared.auth.users.enabled() {
            Box::pin(self.check_write(&command, by.as_ref())).await?;
        }
        self.propose_encoded(Some(command), by, encoded).await
    }

    /// As [`Member::propose`], for a caller that was identified before, or for the member itself.
    pub(in crate::member) async fn propose_by(
        &self,
        command: Command,
        by: Option<Identity>,
    ) -> Result<ApplyResult, RpcError> {
        let encoded = self.encoded(&command, by.as_ref())?;
        self.propose_encoded(Some(command), by, encoded).await
    }

    /// Returns the id and the bytes of a request, or the reason why the member does not take it.
    fn encoded(&self, command: &Command, by: Option<&Identity>) -> Result<(u64, Bytes), RpcError> {
        if self.shared.life.stopping.load(Ordering::Acquire) {
            return Err(RETRY_ELSEWHERE);
        }
        let id = self.shared.writes.ids.draw();
        let data = command.encode_by(id, by);
        if data.len() > self.shared.config.max_request_bytes {
            return Err(errors::REQUEST_TOO_LARGE);
        }
        Ok((id, data))
    }

    /// Proposes an entry that is no [`Command`], and that is encoded already.
    pub(in crate::member) async fn propose_bytes(
        &self,
        id: u64,
        data: Bytes,
    ) -> Result<ApplyResult, RpcError> {
        if self.shared.life.stopping.load(Ordering::Acquire) {
            return Err(RETRY_ELSEWHERE);
        }
        self.propose_encoded(None, None, (id, data)).await
    }

    async fn propose_encoded(
        &self,
        command: Option<Command>,
        by: Option<Identity>,
        (id, data): (u64, Bytes),
    ) -> Result<ApplyResult, RpcError> {
        let started = Instant::now();
        let deadline = started + Duration::from_millis(self.shared.config.request_timeout_ms());
        let bytes = data.len() + self.reused_value_bytes(command.as_ref());
        let permit = self.wait_for_admission(bytes, started, deadline).await?;
        let kind = RequestKind::Proposal(command.as_ref().map_or(CommandKind::Unknown, Command::kind));
        let leader_only = command.as_ref().is_some_and(Command::is_leaders);
        let (to, receiver) = oneshot::channel();
        let reply_to =
            ReplyTo::Client { to, permit, runtime: Handle::current(), stopwatch: Stopwatch::current() };
        let carried = ProposalContext { command, by, answer: reply_to };
        let proposal = Proposal { id, kind: EntryKind::Normal, leader_only, data, carried };
        self.timed(kind, self.propose_admitted(proposal, receiver, started, deadline)).await
    }

    async fn wait_for_admission(
        &self,
        bytes: usize,
        started: Instant,
        deadline: Instant,
    ) -> Result<Permit, RpcError> {
        let raft = &self.shared.raft;
        let gap =
            raft.committed.load(Ordering::Relaxed).saturating_sub(raft.applied_index.load(Ordering::Relaxed));
        let mut admission = pin!(self.shared.writes.admission.enter(self.client, bytes, gap));
        // Most writes need no timer here.
        match poll_immediate(&mut admission).await {
            Some(permit) => permit,
            None => timeout_at(deadline.into(), admission).await.map_err(|_| self.timed_out(started))?,
        }
    }

    /// Returns the size of the values that a write stores again without carrying them (`ignore_value`).
    fn reused_value_bytes(&self, command: Option<&Command>) -> usize {
        match command {
            Some(Command::Put(put)) => self.reused_by_put(put),
            Some(Command::Txn(txn)) => self.reused_by_txn(txn),
            _ => 0,
        }
    }

    fn reused_by_put(&self, put: &pb::PutRequest) -> usize {
        if !put.ignore_value {
            return 0;
        }
        let key = convert::range_op(pb::RangeRequest { key: put.key.clone(), ..Default::default() });
        // If the key cannot be read, the write finds the same fault.
        self.shared.reads.reader.range_bytes(&key).map_or(0, |bytes| bytes as usize)
    }

    fn reused_by_txn(&self, txn: &pb::TxnRequest) -> usize {
        let reused = txn.success.iter().chain(&txn.failure).map(|operation| match &operation.request {
            Some(Request::RequestPut(put)) => self.reused_by_put(put),
            Some(Request::RequestTxn(nested)) => self.reused_by_txn(nested),
            _ => 0,
        });
        reused.sum()
    }

    pub(crate) fn admission_metrics(&self) -> AdmissionMetrics {
        self.shared.writes.admission.metrics()
    }

    async fn propose_admitted(
        &self,
        proposal: Proposal<LocalProposal>,
        receiver: oneshot::Receiver<Result<ApplyResult, RpcError>>,
        started: Instant,
        deadline: Instant,
    ) -> Result<ApplyResult, RpcError> {
        let shared = &self.shared;
        let Ok(wake) = shared.queues.replica.push_deferred(Input::Propose(vec![proposal]).into()) else {
            return Err(RETRY_ELSEWHERE);
        };
        // Other tasks that are ready on this thread propose first: one wake-up and one sync then serve all of them.
        tokio::task::yield_now().await;
        drop(wake);
        match timeout_at(deadline.into(), receiver).await {
            Ok(Ok(Err(error))) if error == errors::TIMEOUT => Err(self.timeout_error(started)),
            Ok(Ok(result)) => result,
            // The sender was dropped without an answer: the member ended.
            Ok(Err(_)) => Err(errors::STOPPED),
            Err(_) => Err(self.timed_out(started)),
        }
    }

    /// Counts a write whose time is over, and returns its refusal.
    fn timed_out(&self, started: Instant) -> RpcError {
        let raft = &self.shared.raft;
        raft.failed_proposals.fetch_add(1, Ordering::Relaxed);
        let leaderless = raft.leader.load(Ordering::Relaxed) == 0;
        if leaderless { errors::CONTEXT_DEADLINE_EXCEEDED } else { self.timeout_error(started) }
    }
}
