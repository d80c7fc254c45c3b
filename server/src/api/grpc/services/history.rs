// SPDX-License-Identifier: Apache-2.0
//! Cairn's own service for the times of revisions, for continuous backups, and for erasures.

use super::{ServiceResult, authorize, maintenance::defragment, respond, respond_with_stream, service};
use crate::api::grpc::status::{RpcStatus, UNKNOWN};
use cairn_host::net::transport::body::WhenUnread;
use cairn_insight::{
    BaseRequest, BaseResponse, ChangesRequest, ChangesResponse, EraseRequest, EraseResponse, TimesRequest,
    TimesResponse, history_server,
};
use cairn_member::ErasureError;
use futures_util::{TryStreamExt as _, stream};
use tonic::{Request, codegen::BoxStream};
use tracing::{info, warn};

pub(super) struct HistoryService;

service!(
    impl history_server::History for HistoryService {
        async fn times(&self, request: Request<TimesRequest>) -> ServiceResult<TimesResponse> {
            respond(authorize(&request)?.member.times(request.into_inner()).await)
        }

        async fn changes(&self, request: Request<ChangesRequest>) -> ServiceResult<ChangesResponse> {
            respond(authorize(&request)?.member.changes(request.into_inner()).await)
        }

        async fn base(&self, request: Request<BaseRequest>) -> ServiceResult<BoxStream<BaseResponse>> {
            let mut messages = authorize(&request)?.member.base().await.map_err(RpcStatus::from)?;
            let messages = stream::poll_fn(move |context| messages.poll_recv(context)).err_into();
            let response = respond_with_stream::<BaseResponse>(WhenUnread::End, messages)?;
            Ok(response.map(|detached| Box::pin(detached) as BoxStream<BaseResponse>))
        }

        async fn erase(&self, request: Request<EraseRequest>) -> ServiceResult<EraseResponse> {
            let call = authorize(&request)?;
            info!("starting erasure");
            let report = call.member.erase().await.map_err(|error| {
                warn!(%error, "failed to erase");
                match error {
                    ErasureError::Member(error) => RpcStatus::from(error),
                    other => RpcStatus::new(UNKNOWN, other.to_string()),
                }
            })?;
            let copies = report.copies.join(",");
            info!("compact-revision" = report.compact_revision, copies, "finished erasure");
            respond(defragment(&call.api, &call.member).await.map(|_| report))
        }
    }
);
