// SPDX-License-Identifier: Apache-2.0
//! The election service: the leader is the oldest key under a name, and its value is the leader's (ELECT rules).
//!
//! Owns      when a candidate becomes leader, and what observers see.
//! Holds     a candidate never wins if its key was removed while it waited.
//! Never     keeps state: the candidates are keys in the store, where every client can see them.

use super::{
    DetachedStream, ServiceResult, authorize, respond_with_stream, service,
    wait_queue::{
        QueueEntry, created_at, decode_pair, delete_if_created_at, ensure_lease, first_created, first_key,
        get, key_of, op, pair_at_index, prefix_of, respond_without_code,
    },
};
use crate::{
    api::grpc::{GrpcCall, status::RpcStatus},
    audit::CallAudit,
};
use bytes::Bytes;
use cairn_host::net::transport::body::WhenUnread;
use cairn_insight::audit::AuditOperation;
use cairn_member::{Member, PendingWrite, WatchStream, untracked};
use cairn_proto::{
    errors,
    etcdserverpb::{self as pb, request_op::Request as Op, watch_request::RequestUnion},
    keys::end_of_prefix,
    mvccpb::{Event, event::EventType},
    outcome::WriteOutcome,
    serve::{LeaderResponse, TxnResponse, election_server},
    v3electionpb::*,
};
use futures_util::{TryStreamExt as _, stream};
use prost::Message as _;
use std::{collections::VecDeque, sync::Arc};
use tokio::task::JoinSet;
use tonic::Request;

pub(super) struct ElectionService;

service!(
    impl election_server::Election for ElectionService {
        type ObserveStream = DetachedStream<LeaderResponse>;

        async fn campaign(&self, request: Request<CampaignRequest>) -> ServiceResult<CampaignResponse> {
            let call = authorize(&request)?;
            respond_without_code(&call, campaign(&call, request.into_inner()).await)
        }

        async fn proclaim(&self, request: Request<ProclaimRequest>) -> ServiceResult<ProclaimResponse> {
            let call = authorize(&request)?;
            if let Some(leader) = &request.get_ref().leader {
                call.audit_key(AuditOperation::Put, &leader.key);
            }
            respond_without_code(&call, proclaim(&call, request.into_inner()).await)
        }

        async fn leader(&self, request: Request<LeaderRequest>) -> ServiceResult<LeaderResponse> {
            let call = authorize(&request)?;
            let first = first_created(&prefix_of(&request.into_inner().name));
            call.audit(|audit| audit.note_operation(AuditOperation::Get, &first.key, &first.range_end));
            let range = call.member.range(first).await;
            respond_without_code(
                &call,
                range.and_then(|range| {
                    let kv = range.kvs.into_iter().next().ok_or(errors::ELECTION_NO_LEADER)?;
                    Ok(LeaderResponse { header: range.header, kv })
                }),
            )
        }

        /// Streams the current leader and each change (ELECT-9 to ELECT-11).
        async fn observe(&self, request: Request<LeaderRequest>) -> ServiceResult<DetachedStream<LeaderResponse>> {
            let call = authorize(&request)?;
            let observer = LeaderObserver {
                member: call.member.clone(),
                audit: call.audit.clone(),
                prefix: prefix_of(&request.get_ref().name),
                state: ObserverState::Nobody,
                ready: VecDeque::new(),
            };
            let responses = stream::try_unfold(observer, |mut observer| async move {
                observer.next().await.map(|response| Some((response, observer)))
            });
            respond_with_stream(WhenUnread::Pause, responses.map_err(RpcStatus::without_code))
        }

        /// Gives up the leadership. A caller that no longer leads succeeds too (ELECT-6).
        async fn resign(&self, request: Request<ResignRequest>) -> ServiceResult<ResignResponse> {
            let call = authorize(&request)?;
            let leader = request.into_inner().leader.ok_or(RpcStatus::from(errors::MISSING_LEADER_KEY))?;
            call.audit_key(AuditOperation::Delete, &leader.key);
            let deleted = call.member.txn(delete_if_created_at(leader.key, leader.rev)).await;
            if let Ok(response) = &deleted {
                call.audit(|audit| audit.note_result(response.header.as_ref(), Some(response.succeeded.into())));
            }
            respond_without_code(&call, deleted.map(|response| ResignResponse { header: response.header }))
        }
    }
);

async fn campaign(call: &GrpcCall, mut request: CampaignRequest) -> Result<CampaignResponse, RpcStatus> {
    let lease = ensure_lease(call, request.lease).await?;
    // The name and the value are views of tonic's buffer, which a call that waits must not keep.
    let name = Bytes::copy_from_slice(&std::mem::take(&mut request.name));
    let value = request.value;
    let prefix = prefix_of(&name);
    let key = key_of(&prefix, lease);
    let txn = pb::TxnRequest {
        compare: vec![created_at(&key, 0)],
        success: vec![put(&key, &value, lease)],
        failure: vec![op(Op::RequestRange(get(&key)))],
    };
    let (mut entry, response) = QueueEntry::enqueue(call, prefix, key.clone(), txn).await?;
    let leader = LeaderKey { name, key, rev: entry.created, lease };
    if !response.succeeded {
        // Whether the value is replaced tells the caller whether it has guessed the old one.
        call.audit_key(AuditOperation::Get, &leader.key);
    }
    // The candidate already has a key, perhaps with another value (ELECT-3).
    if !response.succeeded && pair_at_index(&response, 0).is_none_or(|own| own.value != value) {
        replace_value(call, &leader, value.clone()).await?;
    }
    let header = response.header;
    drop((response, value));
    entry.wait_until_first(request.lease != 0).await?;
    match entry.reread().await? {
        // The header comes from the first transaction (ELECT-2).
        (Some(_), _) => Ok(CampaignResponse { header, leader: Some(leader) }),
        (None, _) => Err(errors::SESSION_EXPIRED.into()),
    }
}

fn put(key: &Bytes, value: &Bytes, lease: i64) -> pb::RequestOp {
    let put = pb::PutRequest { key: key.clone(), value: value.clone(), lease, ..pb::PutRequest::default() };
    op(Op::RequestPut(put))
}

/// Replaces a leader's value, if it still leads (ELECT-5).
async fn replace_value(call: &GrpcCall, leader: &LeaderKey, value: Bytes) -> Result<TxnResponse, RpcStatus> {
    let txn = pb::TxnRequest {
        compare: vec![created_at(&leader.key, leader.rev)],
        success: vec![put(&leader.key, &value, leader.lease)],
        failure: Vec::new(),
    };
    // A transaction whose comparison fails is applied, but for the caller that is a refusal.
    let write = PendingWrite::begin();
    let result = untracked(call.txn_step(txn)).await;
    write.finish(match &result {
        Ok(response) if response.succeeded => WriteOutcome::Applied,
        Ok(_) => WriteOutcome::NotApplied,
        Err(status) => WriteOutcome::from_status(&status.clone().into()),
    });
    let response = result?;
    if response.succeeded { Ok(response) } else { Err(errors::ELECTION_NOT_LEADER.into()) }
}

async fn proclaim(call: &GrpcCall, request: ProclaimRequest) -> Result<ProclaimResponse, RpcStatus> {
    let mut leader = request.leader.ok_or(errors::MISSING_LEADER_KEY)?;
    leader.lease = untracked(ensure_lease(call, leader.lease)).await?;
    Ok(ProclaimResponse { header: replace_value(call, &leader, request.value).await?.header })
}

struct LeaderObserver {
    member: Member,
    /// `None` once the observer has its audit line. Only its first read shows whether it has permission.
    audit: Option<Arc<CallAudit>>,
    prefix: Bytes,
    state: ObserverState,
    ready: VecDeque<LeaderResponse>,
}

enum ObserverState {
    /// Look up the leader next.
    Nobody,
    /// No candidate exists: the first put under the prefix will be the next leader.
    Candidates(WatchStream),
    /// Follows the values of one leader, until its key is removed.
    Leader(WatchStream),
}

impl LeaderObserver {
    async fn next(&mut self) -> Result<LeaderResponse, RpcStatus> {
        loop {
            if let Some(response) = self.ready.pop_front() {
                return Ok(response);
            }
            match &self.state {
                ObserverState::Nobody => self.find_leader().await?,
                ObserverState::Candidates(watch) => {
                    let Some((header, events)) = next_events(watch).await? else {
                        self.state = ObserverState::Nobody;
                        continue;
                    };
                    let first_put = events.into_iter().find(|event| event.r#type() == EventType::Put);
                    if let Some(kv) = first_put.and_then(|event| event.kv) {
                        self.follow(header, kv).await;
                    }
                }
                ObserverState::Leader(watch) => {
                    let Some((header, events)) = next_events(watch).await? else {
                        self.state = ObserverState::Nobody;
                        continue;
                    };
                    for event in events {
                        if event.r#type() == EventType::Put
                            && let Some(kv) = &event.kv
                        {
                            self.ready.push_back(leader_response(header, kv));
                        } else {
                            self.state = ObserverState::Nobody;
                            break;
                        }
                    }
                }
            }
        }
    }

    async fn find_leader(&mut self) -> Result<(), RpcStatus> {
        // A paused stream is not polled, and must not keep a turn for long reads. The set ends its task when dropped.
        let member = self.member.clone();
        let request = first_key(&self.prefix);
        let mut read = JoinSet::new();
        read.spawn(async move { member.range(request).await });
        let range = read.join_next().await.and_then(Result::ok).ok_or(errors::STOPPED)?;
        if let Some(audit) = self.audit.take() {
            let revision = range.as_ref().ok().and_then(|range| range.header).map(|header| header.revision);
            let code = range.as_ref().err().map_or(0, |error| error.code);
            audit.record_watcher(&self.prefix, &end_of_prefix(&self.prefix).into(), revision, code);
        }
        let range = range?;
        let header = range.header.unwrap_or_default();
        match range.kvs.first().and_then(decode_pair) {
            Some(kv) => {
                // The response keeps the header of this read, and the watch begins right after its revision.
                let watch = open_watch(&self.member, kv.key.clone(), Bytes::new(), header.revision + 1).await;
                let Some(kv) = self.pair_at(&kv.key, header.revision).await? else { return Ok(()) };
                self.ready.push_back(LeaderResponse { header: Some(header), kv });
                self.state = ObserverState::Leader(watch);
            }
            None => {
                let end = Bytes::from(end_of_prefix(&self.prefix));
                let watch = open_watch(&self.member, self.prefix.clone(), end, header.revision).await;
                self.state = ObserverState::Candidates(watch);
            }
        }
        Ok(())
    }

    /// Reads the leader's value. That happens here and not in the task, so that a paused stream holds no value.
    /// Returns `None` if the revision was compacted meanwhile.
    async fn pair_at(&self, key: &Bytes, revision: i64) -> Result<Option<Bytes>, RpcStatus> {
        let request = pb::RangeRequest { revision, serializable: true, ..get(key) };
        match self.member.range(request).await.map_err(RpcStatus::from) {
            Ok(range) => Ok(range.kvs.into_iter().next()),
            Err(status) if status.message == errors::COMPACTED.text => Ok(None),
            Err(status) => Err(status),
        }
    }

    /// Reports a new leader, and watches its key from then on.
    async fn follow(&mut self, header: pb::ResponseHeader, kv: cairn_proto::mvccpb::KeyValue) {
        self.ready.push_back(leader_response(header, &kv));
        let watch = open_watch(&self.member, kv.key, Bytes::new(), kv.mod_revision + 1).await;
        self.state = ObserverState::Leader(watch);
    }
}

/// Makes a response. Its header has the revision of the change (ELECT-10).
fn leader_response(header: pb::ResponseHeader, kv: &cairn_proto::mvccpb::KeyValue) -> LeaderResponse {
    let header = pb::ResponseHeader { revision: kv.mod_revision, ..header };
    LeaderResponse { header: Some(header), kv: kv.encode_to_vec().into() }
}

async fn open_watch(member: &Member, key: Bytes, range_end: Bytes, start_revision: i64) -> WatchStream {
    let stream = member.watch_stream();
    let create =
        pb::WatchCreateRequest { key, range_end, start_revision, ..pb::WatchCreateRequest::default() };
    stream.request(pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }).await;
    stream
}

/// Returns the next events of a watch, or `None` if its history was compacted.
async fn next_events(watch: &WatchStream) -> Result<Option<(pb::ResponseHeader, Vec<Event>)>, RpcStatus> {
    loop {
        let response = watch.next().await.ok_or(errors::STOPPED)?;
        if response.compact_revision != 0 {
            return Ok(None);
        }
        if response.canceled {
            return Err(errors::LOST_WATCHER.into());
        }
        if !response.events.is_empty() {
            let events = response.events.iter().filter_map(|bytes| Event::decode(bytes.clone()).ok());
            return Ok(Some((response.header.unwrap_or_default(), events.collect())));
        }
    }
}
