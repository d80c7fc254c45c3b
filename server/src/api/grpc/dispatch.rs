// SPDX-License-Identifier: Apache-2.0
//! Chooses the handler of each call: a function of the direct way, or a tonic service.
//!
//! Owns      the handler of each route.
//! Holds     every direct unary handler begins with `UnaryRequest::decode`, which refuses a caller without the
//!           permission.
//! Never     does the work itself.

use super::{
    GrpcCall, kv, lease,
    message::{EncodedMessage, RequestStream},
    prev_kv::PreviousPairs,
    routes::Rpc,
    services,
    status::RpcStatus,
    stream_metrics::{classify_watch_response, measure_sends},
    unary::{FramedResponse, UnaryRequest, UnaryResponse, encode_response},
    watch,
};
use crate::{
    net::transport::{
        body::{ResponseBody, WhenUnread},
        upload::IncomingBody,
    },
    telemetry::metrics::StreamApi,
};
use cairn_proto::{errors, etcdserverpb as pb};

impl GrpcCall {
    /// Serves a unary call. The futures of rare calls are on the heap, so that they do not make this one larger.
    pub(super) async fn dispatch(&self, unary: &mut UnaryRequest) -> Result<FramedResponse, RpcStatus> {
        let (member, account) = (&self.member, &self.account);
        match self.route.rpc {
            Rpc::Range => {
                let request: pb::RangeRequest = unary.decode()?;
                if member.is_learner() && !request.serializable {
                    return Err(errors::NOT_SUPPORTED_FOR_LEARNER.into());
                }
                kv::range(member, account, self.encoding, request).await?.framed()
            }
            Rpc::Txn => {
                let request = unary.decode_txn(self.api.config.max_txn_ops)?;
                kv::txn(member, account, self.encoding, request).await?.framed()
            }
            Rpc::Compact => {
                let request: pb::CompactionRequest = unary.decode()?;
                let _requester = member.track_compaction(request.revision, &self.remote.address);
                encode_response(member.compact(request).await?)
            }
            Rpc::Put => {
                let request = unary.decode()?;
                let share = PreviousPairs::default().with_put(&request).reserve(member, account).await;
                UnaryResponse::with(member.put(request).await?, share).framed()
            }
            Rpc::DeleteRange => {
                let request = unary.decode()?;
                let share = PreviousPairs::default().with_delete(&request).reserve(member, account).await;
                UnaryResponse::with(member.delete_range(request).await?, share).framed()
            }
            Rpc::LeaseGrant => encode_response(member.lease_grant(unary.decode()?).await?),
            Rpc::LeaseRevoke => encode_response(member.lease_revoke(unary.decode()?).await?),
            Rpc::Service => Box::pin(unary.call_service(self)).await,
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
            Rpc::Mirror => encode_response(member.mirror(unary.decode()?).await?),
            Rpc::ChangeLimit => encode_response(member.change_limit(unary.decode()?).await?),
            Rpc::ListLimits => {
                unary.decode::<cairn_core::limits::ListRequest>()?;
                encode_response(member.list_limits().await?)
            }
            other => unreachable!("{other:?} is a frequent call or a stream"),
        }
    }

    pub(super) async fn dispatch_stream(&self, upload: IncomingBody) -> Result<ResponseBody, RpcStatus> {
        let (member, metrics) = (&self.member, self.api.metrics.clone());
        match self.route.rpc {
            Rpc::Watch => self.stream(upload, async move |requests| {
                let responses = watch::stream(member.watch_stream(), &self.account, requests);
                Ok((
                    WhenUnread::Pause,
                    measure_sends(metrics, StreamApi::Watch, classify_watch_response, responses),
                ))
            }),
            Rpc::LeaseKeepAlive => self.stream(upload, async move |requests| {
                let responses = lease::keep_alive(member.clone(), requests);
                Ok((WhenUnread::Wait, measure_sends(metrics, StreamApi::KeepAlive, |_| None, responses)))
            }),
            Rpc::RangeStream => self.stream(upload, async move |requests| {
                Ok((WhenUnread::End, kv::range_stream(member, self.account.clone(), requests).await?))
            }),
            Rpc::Service => self.stream(upload, async move |mut requests: RequestStream<EncodedMessage>| {
                services::open_stream(self, requests.only().await?.0).await
            }),
            other => unreachable!("{other:?} is a unary call"),
        }
        .await
    }
}
