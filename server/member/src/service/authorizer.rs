// SPDX-License-Identifier: Apache-2.0
//! The identity of callers, and their permissions.
//!
//! Owns      the path from a token to an identity, and the checks before a request is proposed or read.
//! Holds     1. with authentication off a check costs one load;
//!           2. a caller is not refused because this member is behind: before a refusal that a newer state could
//!              lift, the member catches up.
//! Never     decides what a user may do: the core does, again when a write is applied.

use crate::{
    raft::linearizer::Linearizer,
    settings::options::MemberOptions,
    state::ClusterState,
    types::{Caller, ClientContext, MemberClock, Token, wall_s},
};
use bytes::Bytes;
use cairn_core::{
    Command, RpcError,
    auth::{
        Auth, Identity,
        cell::AuthCell,
        needs::{self, Grants},
        tokens,
    },
};
use cairn_host::security::jwt::{JwtProvider, KeyError};
use cairn_proto::{errors, methods::Permission};
use sha2::{Digest, Sha256};
use std::sync::{Arc, atomic::Ordering};

/// The identity of a caller, and the state of the users at that time.
pub(crate) struct AuthContext {
    auth: Arc<Auth>,
    by: Option<Identity>,
}

impl AuthContext {
    pub(crate) fn grants(&self) -> Grants<'_> {
        self.auth.grants(self.by.as_ref())
    }

    /// Returns the permissions of the same user in a newer state.
    pub(crate) fn grants_in<'a>(&self, newer: &'a Auth) -> Grants<'a> {
        newer.grants_now(self.by.as_ref().map(|by| &*by.user))
    }

    pub(crate) fn is_of(&self, auth: &Auth) -> bool {
        (self.auth.revision(), self.auth.enabled()) == (auth.revision(), auth.enabled())
    }
}

/// How often a read is retried because permissions changed meanwhile (AU-20).
const READ_ATTEMPTS: usize = 4;

/// Authenticates callers, and checks their permissions.
pub(crate) struct Authorizer {
    pub options: Arc<MemberOptions>,
    pub clock: MemberClock,
    pub cluster: Arc<ClusterState>,
    pub linearizer: Arc<Linearizer>,
    /// Users and roles as they are applied here, and the tokens.
    pub users: Arc<AuthCell>,
    /// Set if tokens are JSON web tokens.
    pub jwt: Option<Arc<JwtProvider>>,
}

impl Authorizer {
    /// Returns whether a log line about a request may name the caller: a user that is known now, or any caller while
    /// authentication is off. Does not wait.
    pub(crate) fn is_caller_known(&self, client: &ClientContext) -> bool {
        if !self.users.enabled() {
            return true;
        }
        match (&client.caller, &self.jwt) {
            (Caller::Nobody, _) => false,
            (Caller::Itself, _) => true,
            (Caller::Certificate(user), _) => self.users.auth().has_user(user),
            (Caller::Token(Token(token)), Some(jwt)) => jwt.verify(token, wall_s()).is_some(),
            (Caller::Token(Token(token)), None) => self.user_of(token).is_some(),
        }
    }

    /// Returns the user whose share the caller uses. With authentication on, all unknown callers share the empty name.
    /// Does not wait.
    pub(crate) fn caller_name(&self, client: &ClientContext) -> Option<Arc<str>> {
        let user = match (&client.caller, &self.jwt) {
            (Caller::Certificate(user), _) => return Some(user.clone()),
            _ if !self.users.enabled() => return None,
            (Caller::Nobody | Caller::Itself, _) => None,
            (Caller::Token(Token(token)), Some(jwt)) => jwt.verify(token, wall_s()).map(|claims| claims.user),
            (Caller::Token(Token(token)), None) => self.user_of(token),
        };
        Some(user.unwrap_or_default())
    }

    /// Returns the identity of the caller. Returns `None` while authentication is off, and for a caller that does not
    /// identify itself.
    pub(crate) async fn identity(&self, client: &ClientContext) -> Result<Option<Identity>, RpcError> {
        if !self.users.enabled() {
            return Ok(None);
        }
        match &client.caller {
            Caller::Nobody | Caller::Itself => Ok(None),
            Caller::Certificate(user) => {
                Ok(Some(Identity { user: user.clone(), revision: self.users.auth().revision() }))
            }
            Caller::Token(Token(token)) => {
                if let Some(jwt) = &self.jwt {
                    let claims = jwt.verify(token, wall_s()).ok_or(errors::INVALID_AUTH_TOKEN)?;
                    return Ok(Some(Identity { user: claims.user, revision: claims.revision }));
                }
                let user = match self.user_of(token) {
                    Some(user) => user,
                    None => Box::pin(self.late_user_of(token)).await?,
                };
                // Changes since the token was made do not matter (AU-25).
                Ok(Some(Identity { user, revision: self.users.auth().revision() }))
            }
        }
    }

    /// Returns the user of a token that this member does not know. A member that forwards may be unable to catch up.
    async fn late_user_of(&self, token: &str) -> Result<Arc<str>, RpcError> {
        let at_peer = async {
            self.cluster.routing.wait_for_upstream().await;
            self.cluster.routing.upstream()?.user_of(token).await
        };
        tokio::select! {
            biased;
            user = self.user_after_catching_up(token) => user,
            Some(user) = at_peer => if user.is_empty() { Err(errors::INVALID_AUTH_TOKEN) } else { Ok(user.into()) },
        }
    }

    /// Other members may have applied the login already, so this member catches up first (AU-25).
    pub(crate) async fn user_after_catching_up(&self, token: &str) -> Result<Arc<str>, RpcError> {
        let index = tokens::index_of(token).ok_or(errors::INVALID_AUTH_TOKEN)?;
        if index > self.cluster.raft.applied_index.load(Ordering::Acquire) {
            self.linearizer.catch_up().await?;
        }
        self.user_of(token).ok_or(errors::INVALID_AUTH_TOKEN)
    }

    /// Returns the user of a simple token, which counts as a use of it.
    pub(crate) fn user_of(&self, token: &str) -> Option<Arc<str>> {
        let (letters, _) = token.split_once('.')?;
        let known = tokens::name(&fingerprint(letters), tokens::index_of(token)?);
        let ttl_ms = self.options.auth.token_ttl_ms;
        self.users.with_tokens(|tokens| tokens.user_of(&known, self.clock.now_ms(), ttl_ms))
    }

    /// Returns the caller with its permissions, or `None` if there is nothing to check.
    pub(crate) async fn auth_context(&self, client: &ClientContext) -> Result<Option<AuthContext>, RpcError> {
        if !self.users.enabled() || matches!(client.caller, Caller::Itself) {
            return Ok(None);
        }
        // The state comes first: then the identity is never older than the state.
        let auth = self.users.auth();
        let by = self.identity(client).await?;
        Ok(Some(AuthContext { auth, by }))
    }

    /// Runs a check. If it fails, catches up with the cluster and runs it again before refusing.
    async fn check_rights(
        &self,
        client: &ClientContext,
        check: impl Fn(&Auth, Option<&Identity>) -> Result<(), RpcError>,
    ) -> Result<(), RpcError> {
        let Some(auth_context) = self.auth_context(client).await? else { return Ok(()) };
        if check(&auth_context.auth, auth_context.by.as_ref()).is_ok() {
            return Ok(());
        }
        self.linearizer.catch_up().await?;
        let Some(auth_context) = self.auth_context(client).await? else { return Ok(()) };
        check(&auth_context.auth, auth_context.by.as_ref())
    }

    /// Checks that the caller has an identity.
    pub(crate) async fn check_known(&self, client: &ClientContext) -> Result<(), RpcError> {
        if !self.users.enabled() {
            return Ok(());
        }
        Box::pin(self.check_rights(client, |auth, by| auth.check_known(by))).await
    }

    /// Checks that the caller has the role root.
    pub(crate) async fn check_root(&self, client: &ClientContext) -> Result<(), RpcError> {
        if !self.users.enabled() {
            return Ok(());
        }
        Box::pin(self.check_rights(client, |auth, by| auth.check_root(by))).await
    }

    /// Checks that the caller has the role root, by permissions that are as fresh as the request. This is for changes
    /// that apply does not check again, because members of earlier builds would not.
    pub(crate) async fn check_root_now(&self, client: &ClientContext) -> Result<(), RpcError> {
        if !self.users.enabled() {
            return Ok(());
        }
        self.linearizer.catch_up().await?;
        self.check_root(client).await
    }

    /// Checks the permission that the table of methods names for a call. Permissions that depend on the request are
    /// checked where the request is at hand.
    ///
    /// # Errors
    /// If the caller does not have the permission.
    pub(crate) async fn check_method(
        &self,
        client: &ClientContext,
        permission: Permission,
    ) -> Result<(), RpcError> {
        match permission {
            Permission::Root => self.check_root(client).await,
            Permission::AnyUser | Permission::AnyUserGetElseRoot => self.check_known(client).await,
            // Checked together with the request.
            Permission::None
            | Permission::RootOrSelf
            | Permission::RootOrHolder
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

    /// Refuses a write that the caller may not make, before it goes into the Raft log. Two checks are left to apply:
    /// those of the keys of a lease and, while an alarm is on, all checks of known users, because the refusal of the
    /// alarm comes first (AL-7). A caller without an identity puts nothing into the Raft log.
    pub(crate) async fn check_write(
        &self,
        client: &ClientContext,
        command: &Command,
        by: Option<&Identity>,
    ) -> Result<(), RpcError> {
        if by.is_none()
            && let Err(unknown) = self.check_known(client).await
        {
            self.cluster.view().alarms.admit_command(command)?;
            return Err(unknown);
        }
        if !self.cluster.view().alarms.is_empty() {
            return Ok(());
        }
        match command {
            Command::Put(request) => {
                self.check_rights(client, |auth, by| {
                    needs::put(&auth.grants(by), request, &mut defer_lease_check)
                })
                .await
            }
            Command::DeleteRange(request) => {
                self.check_rights(client, |auth, by| needs::delete_range(&auth.grants(by), request)).await
            }
            Command::Txn(request) => {
                self.check_rights(client, |auth, by| {
                    needs::txn(&auth.grants(by), request, &mut defer_lease_check)
                })
                .await
            }
            _ => Ok(()),
        }
    }

    /// Reads what `check` allows. Checks and reads again if permissions changed meanwhile (AU-20).
    pub(crate) async fn guarded<R: Clone, T, F>(
        &self,
        client: &ClientContext,
        request: R,
        check: impl Fn(&Grants<'_>, &R) -> Result<(), RpcError>,
        read: impl Fn(R) -> F,
    ) -> Result<T, RpcError>
    where
        F: Future<Output = Result<T, RpcError>>,
    {
        for _ in 0..READ_ATTEMPTS {
            let Some(auth_context) = self.auth_context(client).await? else { return read(request).await };
            check(&auth_context.grants(), &request)?;
            let done = read(request.clone()).await?;
            if auth_context.is_of(&self.users.auth()) {
                return Ok(done);
            }
        }
        Err(errors::AUTH_OLD_REVISION)
    }

    /// Loads the keys for tokens again if their files have changed, and returns whether it did. Waits for the disk.
    ///
    /// # Errors
    /// If the changed keys cannot be used. The earlier keys then stay in use.
    pub(crate) fn reload_keys(&self) -> Result<bool, KeyError> {
        self.jwt.as_deref().map_or(Ok(false), JwtProvider::reload_if_changed)
    }
}

/// Leaves the check of a lease's keys until the write is applied.
fn defer_lease_check(_: i64) -> Result<Vec<Bytes>, RpcError> {
    Ok(Vec::new())
}

/// Returns the reason that a refused watch gives to its client (WATCH-11).
pub(crate) fn cancel_reason(error: RpcError) -> &'static str {
    match error {
        errors::PERMISSION_DENIED => errors::CANCEL_PERMISSION_DENIED.text,
        errors::USER_EMPTY => errors::CANCEL_USER_EMPTY.text,
        errors::AUTH_OLD_REVISION => errors::CANCEL_AUTH_OLD_REVISION.text,
        _ => errors::CANCEL_INVALID_AUTH_TOKEN.text,
    }
}

/// Returns the value that is stored in place of a token's letters. It cannot be used as a token.
pub(crate) fn fingerprint(letters: &str) -> String {
    let digest = Sha256::digest(letters.as_bytes());
    let half = digest.first_chunk().expect("a digest has 32 bytes");
    format!("{:032x}", u128::from_be_bytes(*half))
}
