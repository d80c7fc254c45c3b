// SPDX-License-Identifier: Apache-2.0
//! Users, roles and logins, as clients use them.
//!
//! Owns      the path of an Auth request through the member.
//! Holds     a plain-text password is hashed or compared here, and goes no further. The Raft log and the other members
//!           get only a fingerprint of a token.
//! Never     decides whether a change is allowed: the core does, when it applies it.

use super::passwords::{PasswordHasher, letters};
use crate::{
    raft::{linearizer::Linearizer, proposer::Proposer},
    service::{
        authorizer::{Authorizer, fingerprint},
        reads::StoreReader,
    },
    settings::options::MemberOptions,
    state::ClusterState,
    types::{ClientContext, TokenKind, wall_s},
};
use cairn_core::{
    Command, RpcError,
    auth::{
        Auth, Identity,
        command::{AuthCommand, encode_base64},
        tokens,
    },
    state::ApplyResult,
};
use cairn_proto::{errors, etcdserverpb as pb};
use std::sync::Arc;
use zeroize::Zeroizing;

/// How often a login is retried because users changed meanwhile (AU-24).
const LOGIN_ATTEMPTS: usize = 8;
/// The longest password that bcrypt uses in full.
const PASSWORD_BYTES_MAX: usize = 72;

/// Serves the Auth service.
pub(crate) struct AuthHandler {
    pub options: Arc<MemberOptions>,
    pub cluster: Arc<ClusterState>,
    pub linearizer: Arc<Linearizer>,
    pub auth: Arc<Authorizer>,
    pub reads: Arc<StoreReader>,
    pub proposer: Arc<Proposer>,
    pub passwords: Arc<PasswordHasher>,
}

/// Defines the methods that propose their request as it came: name, request, command and response.
macro_rules! plain_changes {
    ($($name:ident: $request:ident => $command:ident => $response:ident;)*) => {$(
        pub(crate) async fn $name(&self, client: &ClientContext, request: pb::$request) -> Result<pb::$response, RpcError> {
            Ok(pb::$response { header: self.change_auth(client, AuthCommand::$command(request)).await? })
        }
    )*};
}

impl AuthHandler {
    plain_changes! {
        auth_enable: AuthEnableRequest => Enable => AuthEnableResponse;
        auth_disable: AuthDisableRequest => Disable => AuthDisableResponse;
        user_delete: AuthUserDeleteRequest => UserDelete => AuthUserDeleteResponse;
        user_grant_role: AuthUserGrantRoleRequest => UserGrantRole => AuthUserGrantRoleResponse;
        user_revoke_role: AuthUserRevokeRoleRequest => UserRevokeRole => AuthUserRevokeRoleResponse;
        role_add: AuthRoleAddRequest => RoleAdd => AuthRoleAddResponse;
        role_delete: AuthRoleDeleteRequest => RoleDelete => AuthRoleDeleteResponse;
        role_grant_permission: AuthRoleGrantPermissionRequest => RoleGrantPermission => AuthRoleGrantPermissionResponse;
        role_revoke_permission: AuthRoleRevokePermissionRequest
            => RoleRevokePermission => AuthRoleRevokePermissionResponse;
    }

    pub(crate) async fn auth_status(
        &self,
        client: &ClientContext,
    ) -> Result<pb::AuthStatusResponse, RpcError> {
        self.auth.identity(client).await?;
        self.linearizer.catch_up().await?;
        let auth = self.auth.users.auth();
        Ok(pb::AuthStatusResponse {
            header: Some(self.reads.header()),
            enabled: auth.enabled(),
            auth_revision: auth.revision(),
        })
    }

    /// Logs a user in (AU-24). A wrong name is refused after the same time as a wrong password: the time of one
    /// comparison.
    pub(crate) async fn authenticate(
        &self,
        client: &ClientContext,
        name: String,
        password: Zeroizing<String>,
    ) -> Result<pb::AuthenticateResponse, RpcError> {
        self.linearizer.catch_up().await?;
        for _ in 0..LOGIN_ATTEMPTS {
            let auth = self.auth.users.auth();
            self.passwords.check(&auth, &name, password.clone()).await?;
            let letters = match &self.options.auth.tokens {
                TokenKind::Simple => letters(tokens::LETTERS)?,
                TokenKind::Jwt(_) => String::new(),
                TokenKind::None => return Err(errors::AUTH_FAILED),
            };
            let signed = self.signed_token(&name, auth.revision()).await?;
            let request = pb::InternalAuthenticateRequest {
                name: name.clone(),
                password: String::new(),
                simple_token: if signed.is_some() { String::new() } else { fingerprint(&letters) },
            };
            let command = Command::Auth(Box::new(AuthCommand::Authenticate(request)));
            let ApplyResult::Authenticate { revision, token } =
                self.proposer.propose_as_member(client.id, command).await?
            else {
                unreachable!("a login comes to a token");
            };
            if self.auth.users.auth().revision() == auth.revision() {
                let index = token.and_then(|token| tokens::index_of(&token)).unwrap_or_default();
                let token = signed.unwrap_or_else(|| tokens::name(&letters, index));
                return Ok(pb::AuthenticateResponse {
                    header: Some(self.cluster.header_at(revision)),
                    token,
                });
            }
        }
        Err(errors::AUTH_OLD_REVISION)
    }

    /// Makes a JSON web token if the member uses them (AU-27).
    async fn signed_token(&self, name: &str, revision: u64) -> Result<Option<String>, RpcError> {
        let Some(jwt) = self.auth.jwt.clone() else { return Ok(None) };
        let name = name.to_owned();
        let sign = move || jwt.sign(&name, revision, wall_s());
        let signed = tokio::task::spawn_blocking(sign).await.map_err(|_| errors::STOPPED)?;
        signed.map(Some).map_err(|_| errors::VERIFY_ONLY)
    }

    /// Proposes a change of users or roles, and returns the header of the answer.
    async fn change_auth(
        &self,
        client: &ClientContext,
        command: AuthCommand,
    ) -> Result<Option<pb::ResponseHeader>, RpcError> {
        match self.proposer.propose(client, Command::Auth(Box::new(command))).await? {
            ApplyResult::Auth { revision } => Ok(Some(self.cluster.header_at(revision))),
            other => unreachable!("a change of users came to {other:?}"),
        }
    }

    /// Adds a user. Replaces the password by its hash before anything is proposed (AU-6).
    pub(crate) async fn user_add(
        &self,
        client: &ClientContext,
        mut request: pb::AuthUserAddRequest,
    ) -> Result<pb::AuthUserAddResponse, RpcError> {
        let password = Zeroizing::new(std::mem::take(&mut request.password));
        if !request.options.as_ref().is_some_and(|options| options.no_password) {
            request.hashed_password = self.hashed(password).await?;
        }
        let header = self.change_auth(client, AuthCommand::UserAdd(request)).await?;
        Ok(pb::AuthUserAddResponse { header })
    }

    /// Changes a password (AU-7). If the request has no clear password, its hash is used as it came.
    pub(crate) async fn user_change_password(
        &self,
        client: &ClientContext,
        mut request: pb::AuthUserChangePasswordRequest,
    ) -> Result<pb::AuthUserChangePasswordResponse, RpcError> {
        let password = Zeroizing::new(std::mem::take(&mut request.password));
        if !password.is_empty() {
            request.hashed_password = self.hashed(password).await?;
        }
        let header = self.change_auth(client, AuthCommand::UserChangePassword(request)).await?;
        Ok(pb::AuthUserChangePasswordResponse { header })
    }

    async fn hashed(&self, password: Zeroizing<String>) -> Result<String, RpcError> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(errors::PASSWORD_TOO_LONG);
        }
        let hash = self.passwords.hash(password).await?;
        Ok(encode_base64(hash.as_bytes()))
    }

    /// Reads users or roles from the newest state.
    async fn read_auth<T>(
        &self,
        client: &ClientContext,
        read: impl FnOnce(&Auth, Option<&Identity>) -> Result<T, RpcError>,
    ) -> Result<(Option<pb::ResponseHeader>, T), RpcError> {
        let by = self.auth.identity(client).await?;
        self.linearizer.catch_up().await?;
        let value = read(&self.auth.users.auth(), by.as_ref())?;
        Ok((Some(self.reads.header()), value))
    }

    pub(crate) async fn user_get(
        &self,
        client: &ClientContext,
        request: pb::AuthUserGetRequest,
    ) -> Result<pb::AuthUserGetResponse, RpcError> {
        let (header, roles) = self.read_auth(client, |auth, by| auth.user_get(by, &request.name)).await?;
        Ok(pb::AuthUserGetResponse { header, roles })
    }

    pub(crate) async fn user_list(
        &self,
        client: &ClientContext,
    ) -> Result<pb::AuthUserListResponse, RpcError> {
        let (header, users) = self.read_auth(client, Auth::user_list).await?;
        Ok(pb::AuthUserListResponse { header, users })
    }

    pub(crate) async fn role_get(
        &self,
        client: &ClientContext,
        request: pb::AuthRoleGetRequest,
    ) -> Result<pb::AuthRoleGetResponse, RpcError> {
        let (header, perm) = self.read_auth(client, |auth, by| auth.role_get(by, &request.role)).await?;
        Ok(pb::AuthRoleGetResponse { header, perm })
    }

    pub(crate) async fn role_list(
        &self,
        client: &ClientContext,
    ) -> Result<pb::AuthRoleListResponse, RpcError> {
        let (header, roles) = self.read_auth(client, Auth::role_list).await?;
        Ok(pb::AuthRoleListResponse { header, roles })
    }
}
