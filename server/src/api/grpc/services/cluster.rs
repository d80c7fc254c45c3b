// SPDX-License-Identifier: Apache-2.0
//! The Cluster service: lists and changes the members.

use super::{ServiceResult, authorize, respond, service};
use cairn_proto::etcdserverpb::*;
use tonic::Request;

pub(super) struct ClusterService;

service!(
    impl cluster_server::Cluster for ClusterService {
        async fn member_add(&self, request: Request<MemberAddRequest>) -> ServiceResult<MemberAddResponse> {
            respond(authorize(&request)?.member.member_add(request.into_inner()).await)
        }

        async fn member_remove(
            &self,
            request: Request<MemberRemoveRequest>,
        ) -> ServiceResult<MemberRemoveResponse> {
            respond(authorize(&request)?.member.member_remove(request.into_inner()).await)
        }

        async fn member_update(
            &self,
            request: Request<MemberUpdateRequest>,
        ) -> ServiceResult<MemberUpdateResponse> {
            respond(authorize(&request)?.member.member_update(request.into_inner()).await)
        }

        async fn member_list(&self, request: Request<MemberListRequest>) -> ServiceResult<MemberListResponse> {
            respond(authorize(&request)?.member.member_list(request.into_inner()).await)
        }

        async fn member_promote(
            &self,
            request: Request<MemberPromoteRequest>,
        ) -> ServiceResult<MemberPromoteResponse> {
            respond(authorize(&request)?.member.member_promote(request.into_inner()).await)
        }
    }
);
