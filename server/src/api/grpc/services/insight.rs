// SPDX-License-Identifier: Apache-2.0
//! Cairn's own service for the cluster's diagnostic data (facts), the sizes of prefixes, and the audit log.
//!
//! It never needs a quorum.

use super::{ServiceResult, authorize, respond, respond_with_stream, service};
use crate::{
    api::grpc::status::RpcStatus,
    insight::{search_audit_logs, usage},
};
use cairn_host::net::transport::body::WhenUnread;
use cairn_insight::*;
use futures_util::TryStreamExt as _;
use tonic::{Request, Response, codegen::BoxStream};

pub(super) struct InsightService;

service!(
    impl insight_server::Insight for InsightService {
        async fn facts(&self, request: Request<FactsRequest>) -> ServiceResult<ClusterFacts> {
            let call = authorize(&request)?;
            let mut facts = call.api.insight.cluster_facts(&call.member).await;
            if let Some(takeover) = &call.api.takeover {
                takeover.amend(&mut facts);
            }
            Ok(Response::new(facts))
        }

        async fn usage(&self, request: Request<UsageRequest>) -> ServiceResult<BoxStream<UsageResponse>> {
            let call = authorize(&request)?;
            let responses =
                usage::scan(&call.api.insight, call.member.clone(), call.account.clone(), request.into_inner());
            let response = respond_with_stream(WhenUnread::End, responses.map_err(RpcStatus::from))?;
            Ok(response.map(|detached| Box::pin(detached) as BoxStream<UsageResponse>))
        }

        async fn revisions(&self, request: Request<RevisionsRequest>) -> ServiceResult<RevisionsResponse> {
            let call = authorize(&request)?;
            let key = request.into_inner().key;
            let changes = call.member.read_with_grants(move |reader, grants| match grants.read(&key, b"") {
                Ok(()) => reader.key_changes(&key).map(Ok),
                Err(denied) => Ok(Err(denied)),
            });
            respond(changes.await.flatten().map(|changes| {
                let changes = changes.into_iter().map(|(revision, is_deletion)| {
                    KeyChange { revision, is_deletion, second: call.member.second_of(revision),  }
                });
                RevisionsResponse { changes: changes.collect(),  }
            }))
        }

        async fn search_audit(&self, request: Request<AuditQuery>) -> ServiceResult<AuditResults> {
            let call = authorize(&request)?;
            respond(search_audit_logs(&call.api.insight, &call.member, request.into_inner()).await)
        }
    }
);
