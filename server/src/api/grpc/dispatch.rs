// SPDX-License-Identifier: Apache-2.0
//! Chooses the handler of each call: a function on the fast path, or a tonic service.
//!
//! Holds     every direct unary handler begins with `UnaryRequest::decode`, which refuses a caller without the
//!           permission.

use super::{
    GrpcCall,
    forwarding::body_of,
    kv, lease,
    message::{EncodedMessage, RequestStream},
    observed::StreamLoad,
    prev_kv::PreviousPairs,
    services,
    status::RpcStatus,
    stream_metrics::{classify_watch_response, measure_sends},
    unary::{FramedResponse, UnaryRequest, UnaryResponse, encode_response},
    watch,
};
use crate::telemetry::metrics::StreamApi;
use cairn_host::net::transport::{
    body::{ResponseBody, WhenUnread},
    upload::IncomingBody,
};
use cairn_proto::{
    errors, etcdserverpb as pb,
    policy::{Learner, Rpc},
};
use std::pin::pin;
use tokio::time::Instant;

impl GrpcCall {
    /// Serves a unary call. The futures of rare calls are on the heap, so that they do not make this one larger.
    pub(super) async fn dispatch(&self, unary: &mut UnaryRequest) -> Result<FramedResponse, RpcStatus> {
        let member = &self.member;
        let account = &self.account;
        match self.route.rpc {
            Rpc::Range => {
                let request: pb::RangeRequest = unary.decode()?;
                let is_for_voters =
                    self.route.policy.learner == Learner::Serializable && !request.serializable;
                if is_for_voters && member.refuses_as_learner() {
                    return Err(errors::NOT_SUPPORTED_FOR_LEARNER.into());
                }
                kv::range(self, request).await?.framed()
            }
            Rpc::Txn => {
                let request = unary.decode_txn(self.api.options().max_txn_ops)?;
                kv::txn(self, request).await?.framed()
            }
            Rpc::Compact => {
                let request: pb::CompactionRequest = unary.decode()?;
                self.audit(|audit| audit.note_target(format_args!("revision {}", request.revision)));
                let _requester = member.track_compaction(request.revision, &self.remote.address);
                encode_response(member.compact(request).await?)
            }
            Rpc::Put => {
                let request: pb::PutRequest = unary.decode()?;
                self.audit(|audit| audit.note_put(&request));
                let share = PreviousPairs::default().with_put(&request).reserve(member, account).await;
                let response = member.put(request).await?;
                self.audit(|audit| audit.note_result(response.header.as_ref(), None));
                UnaryResponse::with(response, share).framed()
            }
            Rpc::DeleteRange => {
                let request: pb::DeleteRangeRequest = unary.decode()?;
                self.audit(|audit| audit.note_delete(&request));
                let share = PreviousPairs::default().with_delete(&request).reserve(member, account).await;
                let response = member.delete_range(request).await?;
                self.audit(|audit| audit.note_result(response.header.as_ref(), Some(response.deleted)));
                UnaryResponse::with(response, share).framed()
            }
            Rpc::LeaseGrant => {
                let response = member.lease_grant(unary.decode()?).await?;
                self.audit(|audit| audit.note_target(format_args!("lease {:x}", response.id)));
                encode_response(response)
            }
            Rpc::LeaseRevoke => {
                let request: pb::LeaseRevokeRequest = unary.decode()?;
                self.audit(|audit| audit.note_target(format_args!("lease {:x}", request.id)));
                let response = member.lease_revoke(request).await?;
                self.audit(|audit| audit.note_result(response.header.as_ref(), None));
                encode_response(response)
            }
            _ => Box::pin(self.dispatch_rare(unary)).await,
        }
    }

    async fn dispatch_rare(&self, unary: &mut UnaryRequest) -> Result<FramedResponse, RpcStatus> {
        let member = &self.member;
        match self.route.rpc {
            Rpc::LeaseTimeToLive => encode_response(member.lease_time_to_live(unary.decode()?).await?),
            Rpc::LeaseLeases => {
                unary.decode::<pb::LeaseLeasesRequest>()?;
                encode_response(member.leases().await?)
            }
            Rpc::MirrorStep => encode_response(member.mirror(unary.decode()?).await?),
            Rpc::ChangeLimit => {
                self.audit(|audit| audit.note_request(unary.message()));
                encode_response(member.change_limit(unary.decode()?).await?)
            }
            Rpc::ListLimits => {
                unary.decode::<cairn_core::limits::ListRequest>()?;
                encode_response(member.list_limits().await?)
            }
            _ => unary.call_service(self).await,
        }
    }

    pub(super) async fn dispatch_stream(&self, upload: IncomingBody) -> Result<ResponseBody, RpcStatus> {
        if self.route.rpc == Rpc::RangeStream && self.should_forward() {
            return Box::pin(self.forward_range_stream(upload)).await;
        }
        self.stream_here(upload).await
    }

    async fn forward_range_stream(&self, upload: IncomingBody) -> Result<ResponseBody, RpcStatus> {
        let since = Instant::now();
        let mut reader = self.reader(upload);
        let (message, reservation) = self.with_deadline(since, pin!(reader.only())).await?;
        let forwarded = async { self.forward(&message).await.transpose() };
        if let Some(body) = self.with_deadline(since, pin!(forwarded)).await? {
            return Ok(body);
        }
        drop((reader, reservation));
        self.stream_here(body_of(&message)).await
    }

    async fn stream_here(&self, upload: IncomingBody) -> Result<ResponseBody, RpcStatus> {
        let metrics = self.api.metrics.clone();
        let load = &StreamLoad::new(self);
        match self.route.rpc {
            Rpc::Watch => self.stream(upload, load, async move |requests| {
                let responses = watch::stream(self, load.clone(), requests);
                Ok((
                    WhenUnread::Pause,
                    measure_sends(metrics, StreamApi::Watch, classify_watch_response, responses),
                ))
            }),
            Rpc::LeaseKeepAlive => self.stream(upload, load, async move |requests| {
                let responses = lease::keep_alive(self.clone().into(), load.clone(), requests);
                Ok((WhenUnread::Wait, measure_sends(metrics, StreamApi::KeepAlive, |_| None, responses)))
            }),
            Rpc::RangeStream => self.stream(upload, load, async move |requests| {
                Ok((WhenUnread::End, kv::range_stream(self, load, requests).await?))
            }),
            _ => self.stream(upload, load, async move |mut requests: RequestStream<EncodedMessage>| {
                services::open_stream(self, requests.only().await?.0).await
            }),
        }
        .await
    }
}
