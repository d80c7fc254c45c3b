// SPDX-License-Identifier: Apache-2.0
//! Users and roles as clients use them, and the identity of callers.
//!
//! Owns      the path from a token to an identity, the checks before a request is proposed or read, and the path of
//!           an Auth request through the member.
//! Holds     1. with authentication off a check costs one load;
//!           2. a caller is not refused because this member is behind: before a refusal that a newer state could
//!              lift, the member catches up;
//!           3. a clear password is hashed or compared here, and goes no further. The log and the other members get
//!              only a fingerprint of a token.
//! Never     decides what a user may do: the core does, again when a write is applied.

pub(super) mod passwords;

use super::{Member, RpcError};
use crate::security::jwt::{JwtConfig, JwtProvider, KeyError};
use bytes::Bytes;
use cairn_core::{
    Command,
    auth::{
        Auth, Identity,
        command::{AuthCommand, encode_base64},
        needs::{self, Grants},
        tokens,
    },
    state::ApplyResult,
};
use cairn_proto::{errors, etcdserverpb as pb, methods::Permission};
use passwords::{fingerprint, letters};
use std::{
    sync::{Arc, atomic::Ordering},
    time::{SystemTime, UNIX_EPOCH},
};
use zeroize::Zeroizing;

/// How the sender of a request identifies itself.
#[derive(Clone, Debug, Default)]
pub enum Caller {
    /// The sender does not identify itself.
    #[default]
    Nobody,
    /// The member itself reads its own data.
    Itself,
    /// By a token in the metadata of the request.
    Token(Token),
    /// By the common name of a verified certificate (AU-31).
    Certificate(Arc<str>),
}

/// A token as the client sent it. It is never written to a log or a file.
#[derive(Clone)]
pub struct Token(Arc<str>);

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a token")
    }
}

impl Token {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Caller {
    pub fn with_token(token: &str) -> Caller {
        Caller::Token(Token(token.into()))
    }
}

/// How the member makes tokens.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TokenKind {
    /// Random letters, which the members remember (AU-25).
    Simple,
    /// Signed tokens, which no member has to remember (AU-26).
    Jwt(JwtConfig),
    /// The member makes no tokens (AU-29).
    None,
}

/// The settings of authentication.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuthConfig {
    pub tokens: TokenKind,
    pub token_ttl_ms: u64,
    pub bcrypt_cost: u32,
    /// Watchers and keep-alives end when their user loses the right that they began with (WATCH-13).
    pub revoke_watches: bool,
}

impl Default for AuthConfig {
    /// Returns etcd's defaults, except for `revoke_watches`.
    fn default() -> AuthConfig {
        AuthConfig { tokens: TokenKind::Simple, token_ttl_ms: 300_000, bcrypt_cost: 10, revoke_watches: true }
    }
}

/// The identity of a caller, and the state of the users at that time.
pub(super) struct AuthContext {
    auth: Arc<Auth>,
    by: Option<Identity>,
}

impl AuthContext {
    pub fn grants(&self) -> Grants<'_> {
        self.auth.grants(self.by.as_ref())
    }

    /// Returns the rights of the same user in a newer state.
    pub fn grants_in<'a>(&self, newer: &'a Auth) -> Grants<'a> {
        newer.grants_now(self.by.as_ref().map(|by| &*by.user))
    }

    pub fn is_of(&self, auth: &Auth) -> bool {
        (self.auth.revision(), self.auth.enabled()) == (auth.revision(), auth.enabled())
    }
}

/// How often a read is repeated because rights changed meanwhile (AU-20).
const READ_ATTEMPTS: usize = 4;
/// How often a login is repeated because users changed meanwhile (AU-24).
const LOGIN_ATTEMPTS: usize = 8;
/// The longest password that bcrypt uses in full.
const PASSWORD_BYTES_MAX: usize = 72;

impl Member {
    /// Returns a handle of the same member for another caller.
    pub fn called_by(&self, caller: Caller) -> Member {
        Member { shared: self.shared.clone(), threads: self.threads.clone(), caller, client: self.client }
    }

    pub fn auth_enabled(&self) -> bool {
        self.shared.auth.users.enabled()
    }

    /// Returns whether a log line about a request may name the caller: a user that is known now, or any caller while
    /// authentication is off. Does not wait.
    pub fn is_caller_known(&self) -> bool {
        if !self.shared.auth.users.enabled() {
            return true;
        }
        match (&self.caller, &self.shared.auth.jwt) {
            (Caller::Nobody, _) => false,
            (Caller::Itself, _) => true,
            (Caller::Certificate(user), _) => self.shared.auth.users.auth().has_user(user),
            (Caller::Token(Token(token)), Some(jwt)) => jwt.verify(token, wall_s()).is_some(),
            (Caller::Token(Token(token)), None) => self.user_of(token).is_some(),
        }
    }

    /// Returns the user whose share the caller uses. With authentication on, all unknown callers share the empty name.
    /// Does not wait.
    pub(crate) fn caller_name(&self) -> Option<Arc<str>> {
        let user = match (&self.caller, &self.shared.auth.jwt) {
            (Caller::Certificate(user), _) => return Some(user.clone()),
            _ if !self.shared.auth.users.enabled() => return None,
            (Caller::Nobody | Caller::Itself, _) => None,
            (Caller::Token(Token(token)), Some(jwt)) => jwt.verify(token, wall_s()).map(|claims| claims.user),
            (Caller::Token(Token(token)), None) => self.user_of(token),
        };
        Some(user.unwrap_or_default())
    }

    /// Returns the identity of the caller. Returns `None` while authentication is off, and for a caller that does not
    /// identify itself.
    pub(super) async fn identity(&self) -> Result<Option<Identity>, RpcError> {
        if !self.shared.auth.users.enabled() {
            return Ok(None);
        }
        match &self.caller {
            Caller::Nobody | Caller::Itself => Ok(None),
            Caller::Certificate(user) => {
                Ok(Some(Identity { user: user.clone(), revision: self.shared.auth.users.auth().revision() }))
            }
            Caller::Token(Token(token)) => {
                if let Some(jwt) = &self.shared.auth.jwt {
                    let claims = jwt.verify(token, wall_s()).ok_or(errors::INVALID_AUTH_TOKEN)?;
                    return Ok(Some(Identity { user: claims.user, revision: claims.revision }));
                }
                let user = match self.user_of(token) {
                    Some(user) => user,
                    None => Box::pin(self.late_user_of(token)).await?,
                };
                // Changes since the token was made do not matter (AU-25).
                Ok(Some(Identity { user, revision: self.shared.auth.users.auth().revision() }))
            }
        }
    }

    /// Returns the user of a token that this member does not know. Other members may have applied the login already,
    /// so this member catches up first (AU-25).
    async fn late_user_of(&self, token: &str) -> Result<Arc<str>, RpcError> {
        let index = tokens::index_of(token).ok_or(errors::INVALID_AUTH_TOKEN)?;
        if index > self.shared.raft.applied_index.load(Ordering::Acquire) {
            self.catch_up().await?;
        }
        self.user_of(token).ok_or(errors::INVALID_AUTH_TOKEN)
    }

    fn user_of(&self, token: &str) -> Option<Arc<str>> {
        let (letters, _) = token.split_once('.')?;
        let known = tokens::name(&fingerprint(letters), tokens::index_of(token)?);
        let ttl_ms = self.shared.config.auth.token_ttl_ms;
        self.shared.auth.users.with_tokens(|tokens| tokens.user_of(&known, self.shared.now_ms(), ttl_ms))
    }

    /// Returns the caller with its rights, or `None` if there is nothing to check.
    pub(super) async fn auth_context(&self) -> Result<Option<AuthContext>, RpcError> {
        if !self.shared.auth.users.enabled() || matches!(self.caller, Caller::Itself) {
            return Ok(None);
        }
        // The state comes first: then the identity is never older than the state.
        let auth = self.shared.auth.users.auth();
        let by = self.identity().await?;
        Ok(Some(AuthContext { auth, by }))
    }

    /// Runs a check. If it fails, catches up with the cluster and runs it again before refusing.
    async fn check_rights(
        &self,
        check: impl Fn(&Auth, Option<&Identity>) -> Result<(), RpcError>,
    ) -> Result<(), RpcError> {
        let Some(auth_context) = self.auth_context().await? else { return Ok(()) };
        if check(&auth_context.auth, auth_context.by.as_ref()).is_ok() {
            return Ok(());
        }
        self.catch_up().await?;
        let Some(auth_context) = self.auth_context().await? else { return Ok(()) };
        check(&auth_context.auth, auth_context.by.as_ref())
    }

    /// Checks that the caller has an identity.
    pub(super) async fn check_known(&self) -> Result<(), RpcError> {
        if !self.shared.auth.users.enabled() {
            return Ok(());
        }
        Box::pin(self.check_rights(|auth, by| auth.check_known(by))).await
    }

    /// Checks that the caller has the role root.
    pub(super) async fn check_root(&self) -> Result<(), RpcError> {
        if !self.shared.auth.users.enabled() {
            return Ok(());
        }
        Box::pin(self.check_rights(|auth, by| auth.check_root(by))).await
    }

    /// Checks that the caller has the role root, by rights that are as new as the request. This is for changes that
    /// apply does not check again, because members of earlier builds would not.
    pub(super) async fn check_root_now(&self) -> Result<(), RpcError> {
        if !self.shared.auth.users.enabled() {
            return Ok(());
        }
        self.catch_up().await?;
        self.check_root().await
    }

    /// Checks the permission that the table of methods names for a call. Permissions that depend on the request are
    /// checked where the request is at hand.
    ///
    /// # Errors
    /// If the caller does not have the permission.
    pub async fn check_method(&self, permission: Permission) -> Result<(), RpcError> {
        match permission {
            Permission::Root => self.check_root().await,
            Permission::AnyUser => self.check_known().await,
            // Checked together with the request.
            Permission::None
            | Permission::RootOrSelf
            | Permission::RootOrHolder
            | Permission::AnyUserGetElseRoot
            | Permission::ReadInterval
            | Permission::PutKey
            | Permission::DeleteInterval
            | Permission::EachOp
            | Permission::ReadEachWatcher
            | Permission::WriteAttached
            | Permission::AnyUserReadAttached
            | Permission::ReadAllAttached
            | Permission::AsInnerCalls => Ok(()),
        }
    }

    /// Refuses a write that the caller may not make, before it goes into the log. Two checks are left to apply: those
    /// of the keys of a lease and, while an alarm is on, all checks of known users, because the refusal of the alarm
    /// comes first (AL-7). A caller without an identity puts nothing into the log.
    pub(super) async fn check_write(&self, command: &Command, by: Option<&Identity>) -> Result<(), RpcError> {
        if by.is_none()
            && let Err(unknown) = self.check_known().await
        {
            self.shared.cluster().alarms.admit_command(command)?;
            return Err(unknown);
        }
        if !self.shared.cluster().alarms.is_empty() {
            return Ok(());
        }
        match command {
            Command::Put(request) => {
                self.check_rights(|auth, by| needs::put(&auth.grants(by), request, &mut defer_lease_check))
                    .await
            }
            Command::DeleteRange(request) => {
                self.check_rights(|auth, by| needs::delete_range(&auth.grants(by), request)).await
            }
            Command::Txn(request) => {
                self.check_rights(|auth, by| needs::txn(&auth.grants(by), request, &mut defer_lease_check))
                    .await
            }
            _ => Ok(()),
        }
    }

    /// Reads what `check` allows. Checks and reads again if rights changed meanwhile (AU-20).
    pub(super) async fn guarded<R: Clone, T, F>(
        &self,
        request: R,
        check: impl Fn(&Grants<'_>, &R) -> Result<(), RpcError>,
        read: impl Fn(R) -> F,
    ) -> Result<T, RpcError>
    where
        F: Future<Output = Result<T, RpcError>>,
    {
        for _ in 0..READ_ATTEMPTS {
            let Some(auth_context) = self.auth_context().await? else { return read(request).await };
            check(&auth_context.grants(), &request)?;
            let done = read(request.clone()).await?;
            if auth_context.is_of(&self.shared.auth.users.auth()) {
                return Ok(done);
            }
        }
        Err(errors::AUTH_OLD_REVISION)
    }

    // ---- the Auth service ----

    pub async fn auth_status(&self) -> Result<pb::AuthStatusResponse, RpcError> {
        self.identity().await?;
        self.catch_up().await?;
        let auth = self.shared.auth.users.auth();
        Ok(pb::AuthStatusResponse {
            header: Some(self.header()),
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
        self.catch_up().await?;
        for _ in 0..LOGIN_ATTEMPTS {
            let auth = self.shared.auth.users.auth();
            self.shared.auth.passwords.check(&auth, &name, password.clone()).await?;
            let letters = match &self.shared.config.auth.tokens {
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
            let ApplyResult::Authenticate { revision, token } = self.propose_by(command, None).await? else {
                unreachable!("a login comes to a token");
            };
            if self.shared.auth.users.auth().revision() == auth.revision() {
                let index = token.and_then(|token| tokens::index_of(&token)).unwrap_or_default();
                let token = signed.unwrap_or_else(|| tokens::name(&letters, index));
                return Ok(pb::AuthenticateResponse { header: Some(self.header_at(revision)), token });
            }
        }
        Err(errors::AUTH_OLD_REVISION)
    }

    /// Makes a JSON web token if the member uses them (AU-27).
    async fn signed_token(&self, name: &str, revision: u64) -> Result<Option<String>, RpcError> {
        if self.shared.auth.jwt.is_none() {
            return Ok(None);
        }
        let (shared, name) = (self.shared.clone(), name.to_owned());
        let sign =
            move || shared.auth.jwt.as_ref().map(|jwt| jwt.sign(&name, revision, wall_s())).transpose();
        let signed = tokio::task::spawn_blocking(sign).await.map_err(|_| errors::STOPPED)?;
        signed.map_err(|_| errors::VERIFY_ONLY)
    }

    /// Loads the keys for tokens again if their files have changed, and returns whether it did. Waits for the disk.
    ///
    /// # Errors
    /// If the changed keys cannot be used. The earlier keys then stay in use.
    pub fn reload_keys(&self) -> Result<bool, KeyError> {
        self.shared.auth.jwt.as_ref().map_or(Ok(false), JwtProvider::reload_if_changed)
    }

    /// Proposes a change of users or roles, and returns the header of the answer.
    async fn change_auth(&self, command: AuthCommand) -> Result<Option<pb::ResponseHeader>, RpcError> {
        match self.propose(Command::Auth(Box::new(command))).await? {
            ApplyResult::Auth { revision } => Ok(Some(self.header_at(revision))),
            other => unreachable!("a change of users came to {other:?}"),
        }
    }

    pub async fn auth_enable(
        &self,
        request: pb::AuthEnableRequest,
    ) -> Result<pb::AuthEnableResponse, RpcError> {
        let header = self.change_auth(AuthCommand::Enable(request)).await?;
        Ok(pb::AuthEnableResponse { header })
    }

    pub async fn auth_disable(
        &self,
        request: pb::AuthDisableRequest,
    ) -> Result<pb::AuthDisableResponse, RpcError> {
        let header = self.change_auth(AuthCommand::Disable(request)).await?;
        Ok(pb::AuthDisableResponse { header })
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
        let hash = self.shared.auth.passwords.hash(password).await?;
        Ok(encode_base64(hash.as_bytes()))
    }

    pub async fn user_delete(
        &self,
        request: pb::AuthUserDeleteRequest,
    ) -> Result<pb::AuthUserDeleteResponse, RpcError> {
        let header = self.change_auth(AuthCommand::UserDelete(request)).await?;
        Ok(pb::AuthUserDeleteResponse { header })
    }

    pub async fn user_grant_role(
        &self,
        request: pb::AuthUserGrantRoleRequest,
    ) -> Result<pb::AuthUserGrantRoleResponse, RpcError> {
        let header = self.change_auth(AuthCommand::UserGrantRole(request)).await?;
        Ok(pb::AuthUserGrantRoleResponse { header })
    }

    pub async fn user_revoke_role(
        &self,
        request: pb::AuthUserRevokeRoleRequest,
    ) -> Result<pb::AuthUserRevokeRoleResponse, RpcError> {
        let header = self.change_auth(AuthCommand::UserRevokeRole(request)).await?;
        Ok(pb::AuthUserRevokeRoleResponse { header })
    }

    pub async fn role_add(
        &self,
        request: pb::AuthRoleAddRequest,
    ) -> Result<pb::AuthRoleAddResponse, RpcError> {
        let header = self.change_auth(AuthCommand::RoleAdd(request)).await?;
        Ok(pb::AuthRoleAddResponse { header })
    }

    pub async fn role_delete(
        &self,
        request: pb::AuthRoleDeleteRequest,
    ) -> Result<pb::AuthRoleDeleteResponse, RpcError> {
        let header = self.change_auth(AuthCommand::RoleDelete(request)).await?;
        Ok(pb::AuthRoleDeleteResponse { header })
    }

    pub async fn role_grant_permission(
        &self,
        request: pb::AuthRoleGrantPermissionRequest,
    ) -> Result<pb::AuthRoleGrantPermissionResponse, RpcError> {
        let header = self.change_auth(AuthCommand::RoleGrantPermission(request)).await?;
        Ok(pb::AuthRoleGrantPermissionResponse { header })
    }

    pub async fn role_revoke_permission(
        &self,
        request: pb::AuthRoleRevokePermissionRequest,
    ) -> Result<pb::AuthRoleRevokePermissionResponse, RpcError> {
        let header = self.change_auth(AuthCommand::RoleRevokePermission(request)).await?;
        Ok(pb::AuthRoleRevokePermissionResponse { header })
    }

    /// Reads users or roles from the newest state.
    async fn read_auth<T>(
        &self,
        read: impl FnOnce(&Auth, Option<&Identity>) -> Result<T, RpcError>,
    ) -> Result<(Option<pb::ResponseHeader>, T), RpcError> {
        let by = self.identity().await?;
        self.catch_up().await?;
        let value = read(&self.shared.auth.users.auth(), by.as_ref())?;
        Ok((Some(self.header()), value))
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
}

/// Returns the Unix time in seconds.
pub(super) fn wall_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Leaves the check of a lease's keys until the write is applied.
fn defer_lease_check(_: i64) -> Result<Vec<Bytes>, RpcError> {
    Ok(Vec::new())
}

/// Returns the reason that a refused watch gives to its client (WATCH-11).
pub(super) fn cancel_reason(error: RpcError) -> &'static str {
    match error {
        errors::PERMISSION_DENIED => errors::CANCEL_PERMISSION_DENIED.text,
        errors::USER_EMPTY => errors::CANCEL_USER_EMPTY.text,
        errors::AUTH_OLD_REVISION => errors::CANCEL_AUTH_OLD_REVISION.text,
        _ => errors::CANCEL_INVALID_AUTH_TOKEN.text,
    }
}
