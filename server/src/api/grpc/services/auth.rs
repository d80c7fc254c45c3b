// SPDX-License-Identifier: Apache-2.0
//! The Auth service: logins, users and roles.

use super::{ServiceResult, authorize, respond, service};
use crate::api::grpc::auth::authenticate;
use cairn_member::RpcError;
use cairn_proto::etcdserverpb::*;
use tonic::{Code, Request};

const AUTH_REQUIRED: RpcError = RpcError {
    symbol: "AuthRequired",
    code: Code::FailedPrecondition as u32,
    text: "cairn: this member runs with --enable-auth: first remove that flag, or the chart's auth.enabled, from all members",
};

pub(super) struct AuthService;

service!(
    impl auth_server::Auth for AuthService {
        async fn auth_enable(&self, request: Request<AuthEnableRequest>) -> ServiceResult<AuthEnableResponse> {
            respond(authorize(&request)?.member.auth_enable(request.into_inner()).await)
        }

        async fn auth_disable(&self, request: Request<AuthDisableRequest>) -> ServiceResult<AuthDisableResponse> {
            let call = authorize(&request)?;
            if call.api.options().flags.enable_auth {
                return respond(Err(AUTH_REQUIRED));
            }
            respond(call.member.auth_disable(request.into_inner()).await)
        }

        async fn auth_status(&self, request: Request<AuthStatusRequest>) -> ServiceResult<AuthStatusResponse> {
            respond(authorize(&request)?.member.auth_status().await)
        }

        async fn authenticate(
            &self,
            request: Request<AuthenticateRequest>,
        ) -> ServiceResult<AuthenticateResponse> {
            respond(authenticate(&*authorize(&request)?, request.into_inner()).await)
        }

        async fn user_add(&self, request: Request<AuthUserAddRequest>) -> ServiceResult<AuthUserAddResponse> {
            respond(authorize(&request)?.member.user_add(request.into_inner()).await)
        }

        async fn user_get(&self, request: Request<AuthUserGetRequest>) -> ServiceResult<AuthUserGetResponse> {
            respond(authorize(&request)?.member.user_get(request.into_inner()).await)
        }

        async fn user_list(&self, request: Request<AuthUserListRequest>) -> ServiceResult<AuthUserListResponse> {
            respond(authorize(&request)?.member.user_list().await)
        }

        async fn user_delete(
            &self,
            request: Request<AuthUserDeleteRequest>,
        ) -> ServiceResult<AuthUserDeleteResponse> {
            respond(authorize(&request)?.member.user_delete(request.into_inner()).await)
        }

        async fn user_change_password(
            &self,
            request: Request<AuthUserChangePasswordRequest>,
        ) -> ServiceResult<AuthUserChangePasswordResponse> {
            respond(authorize(&request)?.member.user_change_password(request.into_inner()).await)
        }

        async fn user_grant_role(
            &self,
            request: Request<AuthUserGrantRoleRequest>,
        ) -> ServiceResult<AuthUserGrantRoleResponse> {
            respond(authorize(&request)?.member.user_grant_role(request.into_inner()).await)
        }

        async fn user_revoke_role(
            &self,
            request: Request<AuthUserRevokeRoleRequest>,
        ) -> ServiceResult<AuthUserRevokeRoleResponse> {
            respond(authorize(&request)?.member.user_revoke_role(request.into_inner()).await)
        }

        async fn role_add(&self, request: Request<AuthRoleAddRequest>) -> ServiceResult<AuthRoleAddResponse> {
            respond(authorize(&request)?.member.role_add(request.into_inner()).await)
        }

        async fn role_get(&self, request: Request<AuthRoleGetRequest>) -> ServiceResult<AuthRoleGetResponse> {
            respond(authorize(&request)?.member.role_get(request.into_inner()).await)
        }

        async fn role_list(&self, request: Request<AuthRoleListRequest>) -> ServiceResult<AuthRoleListResponse> {
            respond(authorize(&request)?.member.role_list().await)
        }

        async fn role_delete(
            &self,
            request: Request<AuthRoleDeleteRequest>,
        ) -> ServiceResult<AuthRoleDeleteResponse> {
            respond(authorize(&request)?.member.role_delete(request.into_inner()).await)
        }

        async fn role_grant_permission(
            &self,
            request: Request<AuthRoleGrantPermissionRequest>,
        ) -> ServiceResult<AuthRoleGrantPermissionResponse> {
            respond(authorize(&request)?.member.role_grant_permission(request.into_inner()).await)
        }

        async fn role_revoke_permission(
            &self,
            request: Request<AuthRoleRevokePermissionRequest>,
        ) -> ServiceResult<AuthRoleRevokePermissionResponse> {
            respond(authorize(&request)?.member.role_revoke_permission(request.into_inner()).await)
        }
    }
);
