// SPDX-License-Identifier: Apache-2.0
//! Users, roles and logins, as clients use them.
//!
//! Holds     a plain-text password is hashed or compared here, and goes no further. The Raft log and the other members
//!           get only a fingerprint of a token.
//! Never     decides whether a change is allowed: the core does, when it applies it.

use super::passwords::letters;
use crate::{
    handle::Member,
    service::authorizer::fingerprint,
    types::{Caller, TokenKind, wall_s},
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
use cairn_host::security::jwt::KeyError;
use cairn_proto::{errors, etcdserverpb as pb, methods::Permission};
use std::sync::Arc;
use zeroize::Zeroizing;

/// How often a login is retried because users changed meanwhile (AU-24).
const LOGIN_ATTEMPTS: usize = 8;
/// The longest password that bcrypt uses in full.
const PASSWORD_BYTES_MAX: usize = 72;

/// Defines the methods that propose their request as it came: name, request, command and response.
macro_rules! plain_changes {
    ($($name:ident: $request:ident => $command:ident => $response:ident;)*) => {$(
        pub async fn $name(&self, request: pb::$request) -> Result<pb::$response, RpcError> {
            Ok(pb::$response { header: self.change_auth(AuthCommand::$command(request)).await? })
        }
    )*};
}

impl Member {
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

    pub async fn auth_status(&self) -> Result<pb::AuthStatusResponse, RpcError> {
        self.shared.auth.identity(&self.client).await?;
        self.shared.linearizer.catch_up().await?;
        let auth = self.shared.auth.users.auth();
        Ok(pb::AuthStatusResponse {
            header: Some(self.shared.reads.header()),
            enabled: auth.enabled(),
            auth_revision: auth.revision(),
        })
    }

    /// Logs a user in (AU-24). A wrong name is refused after the same time as a wrong password: the time of one
    /// comparison.
    pub async fn authenticate(
        &self,
        name: String,
        password: Zeroizing<String>,
    ) -> Result<pb::AuthenticateResponse, RpcError> {
        self.shared.linearizer.catch_up().await?;
        for _ in 0..LOGIN_ATTEMPTS {
            let auth = self.shared.auth.users.auth();
            self.shared.passwords.check(&auth, &name, password.clone()).await?;
            let letters = match &self.shared.options.auth.tokens {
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
                self.shared.proposer.propose_as_member(self.client.id, command).await?
            else {
                unreachable!("a login comes to a token");
            };
            if self.shared.auth.users.auth().revision() == auth.revision() {
                let index = token.and_then(|token| tokens::index_of(&token)).unwrap_or_default();
                let token = signed.unwrap_or_else(|| tokens::name(&letters, index));
                return Ok(pb::AuthenticateResponse {
                    header: Some(self.shared.cluster.header_at(revision)),
                    token,
                });
            }
        }
        Err(errors::AUTH_OLD_REVISION)
    }

    /// Makes a JSON web token if the member uses them (AU-27).
    async fn signed_token(&self, name: &str, revision: u64) -> Result<Option<String>, RpcError> {
        let Some(jwt) = self.shared.auth.jwt.clone() else { return Ok(None) };
        let name = name.to_owned();
        let sign = move || jwt.sign(&name, revision, wall_s());
        let signed = tokio::task::spawn_blocking(sign).await.map_err(|_| errors::STOPPED)?;
        signed.map(Some).map_err(|_| errors::VERIFY_ONLY)
    }

    /// Proposes a change of users or roles, and returns the header of the answer.
    async fn change_auth(&self, command: AuthCommand) -> Result<Option<pb::ResponseHeader>, RpcError> {
        match self.shared.proposer.propose(&self.client, Command::Auth(Box::new(command))).await? {
            ApplyResult::Auth { revision } => Ok(Some(self.shared.cluster.header_at(revision))),
            other => unreachable!("a change of users came to {other:?}"),
        }
    }

    /// Adds a user. Replaces the password by its hash before anything is proposed (AU-6).
    pub async fn user_add(
        &self,
        mut request: pb::AuthUserAddRequest,
    ) -> Result<pb::AuthUserAddResponse, RpcError> {
        let password = Zeroizing::new(std::mem::take(&mut request.password));
        if !request.options.as_ref().is_some_and(|options| options.no_password) {
            request.hashed_password = self.hashed(password).await?;
        }
        let header = self.change_auth(AuthCommand::UserAdd(request)).await?;
        Ok(pb::AuthUserAddResponse { header })
    }

    /// Changes a password (AU-7). If the request has no clear password, its hash is used as it came.
    pub async fn user_change_password(
        &self,
        mut request: pb::AuthUserChangePasswordRequest,
    ) -> Result<pb::AuthUserChangePasswordResponse, RpcError> {
        let password = Zeroizing::new(std::mem::take(&mut request.password));
        if !password.is_empty() {
            request.hashed_password = self.hashed(password).await?;
        }
        let header = self.change_auth(AuthCommand::UserChangePassword(request)).await?;
        Ok(pb::AuthUserChangePasswordResponse { header })
    }

    async fn hashed(&self, password: Zeroizing<String>) -> Result<String, RpcError> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(errors::PASSWORD_TOO_LONG);
        }
        let hash = self.shared.passwords.hash(password).await?;
        Ok(encode_base64(hash.as_bytes()))
    }

    /// Reads users or roles from the newest state.
    async fn read_auth<T>(
        &self,
        read: impl FnOnce(&Auth, Option<&Identity>) -> Result<T, RpcError>,
    ) -> Result<(Option<pb::ResponseHeader>, T), RpcError> {
        let by = self.shared.auth.identity(&self.client).await?;
        self.shared.linearizer.catch_up().await?;
        let value = read(&self.shared.auth.users.auth(), by.as_ref())?;
        Ok((Some(self.shared.reads.header()), value))
    }

    pub async fn user_get(
        &self,
        request: pb::AuthUserGetRequest,
    ) -> Result<pb::AuthUserGetResponse, RpcError> {
        let (header, roles) = self.read_auth(|auth, by| auth.user_get(by, &request.name)).await?;
        Ok(pb::AuthUserGetResponse { header, roles })
    }

    pub async fn user_list(&self) -> Result<pb::AuthUserListResponse, RpcError> {
        let (header, users) = self.read_auth(Auth::user_list).await?;
        Ok(pb::AuthUserListResponse { header, users })
    }

    pub async fn role_get(
        &self,
        request: pb::AuthRoleGetRequest,
    ) -> Result<pb::AuthRoleGetResponse, RpcError> {
        let (header, perm) = self.read_auth(|auth, by| auth.role_get(by, &request.role)).await?;
        Ok(pb::AuthRoleGetResponse { header, perm })
    }

    pub async fn role_list(&self) -> Result<pb::AuthRoleListResponse, RpcError> {
        let (header, roles) = self.read_auth(Auth::role_list).await?;
        Ok(pb::AuthRoleListResponse { header, roles })
    }

    /// Checks the permission that the table of methods names for a call.
    pub fn check_method(&self, permission: Permission) -> impl Future<Output = Result<(), RpcError>> {
        self.shared.auth.check_method(&self.client, permission)
    }

    /// Returns whether a log line about a request may name the caller.
    pub fn is_caller_known(&self) -> bool {
        self.shared.auth.is_caller_known(&self.client)
    }

    pub fn caller_name(&self) -> Option<Arc<str>> {
        self.shared.auth.caller_name(&self.client)
    }

    pub fn auth_enabled(&self) -> bool {
        self.shared.auth.users.enabled()
    }

    /// Loads the keys for tokens again if their files have changed, and returns whether it did. Waits for the disk.
    pub fn reload_keys(&self) -> Result<bool, KeyError> {
        self.shared.auth.reload_keys()
    }

    /// Refuses a caller whose certificate names no user, even after this member has caught up.
    pub async fn check_certificate_user(&self) -> Result<(), RpcError> {
        if !matches!(self.client.caller, Caller::Certificate(_)) || self.is_caller_known() {
            return Ok(());
        }
        Box::pin(self.catch_up()).await?;
        if self.is_caller_known() { Ok(()) } else { Err(errors::PERMISSION_DENIED) }
    }
}
