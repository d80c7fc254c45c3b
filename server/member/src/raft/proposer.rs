// SPDX-License-Identifier: Apache-2.0
//! Takes requests to the Raft log, and waits until they are applied.
//!
//! Owns      the ids of requests, and their way through admission into the replica's queue.
//! Holds     1. a request is proposed at most once, and stays proposed if its caller stops waiting (LIMIT-8);
//!           2. once the replica has a request, only the replica or the apply can say that it was not applied.
//! Never     knows what a request means.

use super::{linearizer::Linearizer, outcome::PendingWrite, preloader::Preloader};
use crate::{
    scheduling::{
        admission::AdmissionQueue,
        pacing::{BackgroundPacer, LatencySource},
    },
    service::authorizer::Authorizer,
    settings::options::MemberOptions,
    state::{ClusterState, Lifecycle, LocalProposal, ReplyTo, ThreadQueues},
    types::{
        ClientContext,
        observer::{Observer, RequestKind},
        stages::Stopwatch,
    },
};
use bytes::Bytes;
use cairn_core::{
    Command, RETRY_ELSEWHERE, RpcError,
    admission::{ClientId, Permit},
    auth::Identity,
    command::CommandKind,
    convert,
    ids::RequestIds,
    registry::RegistryChange,
    replica::{Health, Input, Proposal, conf::ConfChange, log::EntryKind},
    state::{ApplyResult, ProposalContext},
};
use cairn_mvcc::Reader;
use cairn_proto::{
    errors,
    etcdserverpb::{self as pb, request_op::Request},
    outcome::WriteOutcome,
};
use futures_util::future::poll_immediate;
use std::{
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};
use tokio::{
    runtime::Handle,
    sync::oneshot,
    time::{timeout, timeout_at},
};
use tonic::{Code, Status};

type ResultReceiver = oneshot::Receiver<Result<ApplyResult, RpcError>>;

/// The replica refuses a proposal that has found no leader at its first tick after the request timeout (LIMIT-7). The
/// proposer's timer is a little earlier, so it waits this many ticks longer for that proof that nothing was applied.
const LEADERLESS_GRACE_TICKS: u64 = 3;

/// Proposes the requests of clients and of the member itself.
pub(crate) struct Proposer {
    pub options: Arc<MemberOptions>,
    pub observer: Arc<dyn Observer>,
    pub cluster: Arc<ClusterState>,
    pub life: Arc<Lifecycle>,
    pub queues: Arc<ThreadQueues>,
    pub linearizer: Arc<Linearizer>,
    pub auth: Arc<Authorizer>,
    pub admission: Arc<AdmissionQueue>,
    pub ids: Arc<RequestIds>,
    pub reader: Reader,
    pub preloader: Arc<Preloader>,
    pub pacer: Arc<BackgroundPacer>,
}

impl Proposer {
    /// Sends a request through the Raft log and waits until it is applied here.
    pub(crate) async fn propose(
        &self,
        client: &ClientContext,
        command: Command,
    ) -> Result<ApplyResult, RpcError> {
        self.linearizer.check_can_respond().await?;
        let by = self.auth.identity(client).await?;
        let encoded = self.encode(&command, by.as_ref())?;
        if self.auth.users.enabled() {
            Box::pin(self.auth.check_write(client, &command, by.as_ref())).await?;
        }
        self.preloader.before_proposal(client.id, &command).await;
        self.propose_encoded(client.id, Some(command), by, encoded).await
    }

    /// Proposes a command in the name of the member. It waits for admission in the queue of `client`.
    pub(crate) async fn propose_as_member(
        &self,
        client: ClientId,
        command: Command,
    ) -> Result<ApplyResult, RpcError> {
        let encoded = self.encode(&command, None)?;
        self.propose_encoded(client, Some(command), None, encoded).await
    }

    /// Proposes an entry that is no [`Command`], and that is encoded already.
    pub(crate) async fn propose_bytes(
        &self,
        client: ClientId,
        id: u64,
        data: Bytes,
    ) -> Result<ApplyResult, RpcError> {
        self.check_running()?;
        self.propose_encoded(client, None, None, (id, data)).await
    }

    /// Proposes a change of the registry.
    pub(crate) async fn change_registry(
        &self,
        client: ClientId,
        change: RegistryChange,
    ) -> Result<(), RpcError> {
        self.linearizer.check_can_respond().await?;
        let id = self.ids.draw();
        self.propose_bytes(client, id, change.into_entry(id)).await.map(drop)
    }

    /// Proposes a change of the membership. The caller decides how long to wait (CL-12).
    pub(crate) async fn propose_change(
        &self,
        client: ClientId,
        change: ConfChange,
    ) -> Result<ApplyResult, RpcError> {
        self.check_running()?;
        if self.may_lack_revocations(client) {
            self.wait_for_revocations().await?;
        }
        let id = change.request_id;
        let data = self.check_size(change.encode())?;
        let permit = self.admission.enter(client, data.len(), 0).await?;
        let (reply_to, receiver) = reply_channel(permit);
        let context = ProposalContext { command: None, by: None, answer: reply_to };
        let proposal =
            Proposal { id, kind: EntryKind::ConfChangeV2, leader_only: false, data, carried: context };
        if self.queues.replica.push(Input::Propose(vec![proposal]).into()).is_err() {
            return Err(RETRY_ELSEWHERE);
        }
        let started = Instant::now();
        let write = PendingWrite::begin();
        self.finish(write, receiver.await.ok(), started)
    }

    /// Sends a request of the member itself through the Raft log.
    pub(crate) fn propose_own(&self, command: Command, reply_to: ReplyTo) {
        self.propose_together([(command, reply_to)]);
    }

    /// Proposes commands of this member as one group: they share a write of the WAL and a message to each peer.
    pub(crate) fn propose_together(&self, commands: impl IntoIterator<Item = (Command, ReplyTo)>) {
        let proposals = commands.into_iter().map(|(command, reply_to)| {
            let id = self.ids.draw();
            let data = command.encode(id);
            let leader_only = command.is_leaders();
            let context = ProposalContext { command: Some(command), by: None, answer: reply_to };
            Proposal { id, kind: EntryKind::Normal, leader_only, data, carried: context }
        });
        // A closed queue means that the member ends.
        self.queues.replica.push(Input::Propose(proposals.collect()).into()).ok();
    }

    /// Returns the id and the bytes of a request, or the reason why the member does not take it.
    fn encode(&self, command: &Command, by: Option<&Identity>) -> Result<(u64, Bytes), RpcError> {
        self.check_running()?;
        let id = self.ids.draw();
        Ok((id, self.check_size(command.encode_by(id, by))?))
    }

    /// Only this member checks its clients' certificates, and its proposals reach the leader even if its disk hangs.
    fn may_lack_revocations(&self, client: ClientId) -> bool {
        self.cluster.raft.health() != Health::Healthy
            && client != ClientId::default()
            && self.cluster.registry().authority.is_some()
    }

    /// Catches up. If that revokes any certificate, the client must show its own again.
    async fn wait_for_revocations(&self) -> Result<(), RpcError> {
        let revocations = || self.cluster.revocations.load(Ordering::Acquire);
        let before = revocations();
        self.linearizer.catch_up().await?;
        if revocations() == before { Ok(()) } else { Err(RETRY_ELSEWHERE) }
    }

    fn check_running(&self) -> Result<(), RpcError> {
        if self.life.stopping.load(Ordering::Acquire) { Err(RETRY_ELSEWHERE) } else { Ok(()) }
    }

    fn check_size(&self, data: Bytes) -> Result<Bytes, RpcError> {
        if data.len() > self.cluster.settings.request_bytes_max() {
            Err(errors::REQUEST_TOO_LARGE)
        } else {
            Ok(data)
        }
    }

    async fn propose_encoded(
        &self,
        client: ClientId,
        command: Option<Command>,
        by: Option<Identity>,
        (id, data): (u64, Bytes),
    ) -> Result<ApplyResult, RpcError> {
        assert_ne!(id, 0, "every proposal draws its id");
        let started = Instant::now();
        let deadline = started + self.options.request_timeout();
        if self.may_lack_revocations(client) {
            Box::pin(self.wait_for_revocations()).await?;
        }
        let bytes = data.len() + self.reused_value_bytes(command.as_ref());
        let permit = self.wait_for_admission(client, bytes, started, deadline).await?;
        let kind = RequestKind::Proposal(command.as_ref().map_or(CommandKind::Unknown, Command::kind));
        let leader_only = command.as_ref().is_some_and(Command::is_leaders);
        let (reply_to, receiver) = reply_channel(permit);
        let context = ProposalContext { command, by, answer: reply_to };
        let proposal = Proposal { id, kind: EntryKind::Normal, leader_only, data, carried: context };
        let since = Instant::now();
        let done = self.propose_admitted(proposal, receiver, started, deadline).await;
        let ended = Instant::now();
        self.pacer.record(LatencySource::Write, ended - started);
        self.observer.answered(kind, done.is_ok(), (ended - since).as_secs_f64());
        done
    }

    async fn wait_for_admission(
        &self,
        client: ClientId,
        bytes: usize,
        started: Instant,
        deadline: Instant,
    ) -> Result<Permit, RpcError> {
        let raft = &self.cluster.raft;
        let gap =
            raft.committed.load(Ordering::Relaxed).saturating_sub(raft.applied_index.load(Ordering::Relaxed));
        let mut admission = pin!(self.admission.enter(client, bytes, gap));
        // Most writes need no timer here.
        match poll_immediate(&mut admission).await {
            Some(permit) => permit,
            None => timeout_at(deadline.into(), admission).await.map_err(|_| self.not_admitted(started))?,
        }
    }

    async fn propose_admitted(
        &self,
        proposal: Proposal<LocalProposal>,
        mut receiver: ResultReceiver,
        started: Instant,
        deadline: Instant,
    ) -> Result<ApplyResult, RpcError> {
        let Ok(turn) = self.queues.replica.push_as_guest(Input::Propose(vec![proposal]).into()) else {
            return Err(RETRY_ELSEWHERE);
        };
        let write = PendingWrite::begin();
        // A yield costs a look at the sockets and another turn of the connection, which a lone write is spared.
        if !self.admission.writes_come_alone() {
            // Other tasks that are ready on this thread propose first: one turn and one sync then serve all of them.
            tokio::task::yield_now().await;
        }
        drop(turn);
        let mut result = timeout_at(deadline.into(), &mut receiver).await;
        if result.is_err() && self.is_leaderless() {
            let grace = Duration::from_millis(LEADERLESS_GRACE_TICKS * self.options.heartbeat_ms);
            result = Box::pin(timeout(grace, receiver)).await;
        }
        match result {
            Ok(result) => self.finish(write, result.ok(), started),
            Err(_) => Err(self.timed_out(started)),
        }
    }

    /// Records the outcome of a write, and adds the cause to a timeout. There is no result if the member has ended and
    /// dropped the sender.
    fn finish(
        &self,
        write: PendingWrite,
        result: Option<Result<ApplyResult, RpcError>>,
        started: Instant,
    ) -> Result<ApplyResult, RpcError> {
        let result = result.unwrap_or(Err(errors::STOPPED));
        write.finish(match result {
            Ok(_) => WriteOutcome::Applied,
            // The replica has had no leader to give it to.
            Err(errors::CONTEXT_DEADLINE_EXCEEDED) => WriteOutcome::NotApplied,
            Err(error) => WriteOutcome::from_status(&Status::new(Code::from(error.code as i32), error.text)),
        });
        match result {
            Err(errors::TIMEOUT) => Err(self.cluster.timeout_error(&self.options, started)),
            result => result,
        }
    }

    fn is_leaderless(&self) -> bool {
        self.cluster.raft.leader.load(Ordering::Relaxed) == 0
    }

    /// Counts a write whose time is over, and returns the timeout with its cause.
    fn timed_out(&self, started: Instant) -> RpcError {
        self.cluster.raft.failed_proposals.fetch_add(1, Ordering::Relaxed);
        self.cluster.timeout_error(&self.options, started)
    }

    /// The same for a write that was never proposed. Without a leader, etcd's Go client may retry it (LIMIT-7).
    fn not_admitted(&self, started: Instant) -> RpcError {
        let timeout = self.timed_out(started);
        if self.is_leaderless() { errors::CONTEXT_DEADLINE_EXCEEDED } else { timeout }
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
        self.reader.range_bytes(&key).map_or(0, |bytes| bytes as usize)
    }

    fn reused_by_txn(&self, txn: &pb::TxnRequest) -> usize {
        let reused = txn.success.iter().chain(&txn.failure).map(|operation| match &operation.request {
            Some(Request::RequestPut(put)) => self.reused_by_put(put),
            Some(Request::RequestTxn(nested)) => self.reused_by_txn(nested),
            _ => 0,
        });
        reused.sum()
    }
}

/// Makes the channel on which the current task gets the result of an admitted request.
fn reply_channel(permit: Permit) -> (ReplyTo, ResultReceiver) {
    let (to, receiver) = oneshot::channel();
    (ReplyTo::Client { to, permit, runtime: Handle::current(), stopwatch: Stopwatch::current() }, receiver)
}
