// SPDX-License-Identifier: Apache-2.0
//! Keeps the client's credentials and its current token.
//!
//! Owns      the token.
//! Holds     calls that find the same token expired share one login.
//! Never     shows a password or a token in a debug text.

use crate::single_flight::SingleFlight;
use cairn_proto::errors::{AUTH_OLD_REVISION, INVALID_AUTH_TOKEN, PERMISSION_DENIED, USER_EMPTY};
use futures_util::future::BoxFuture;
use http::HeaderValue;
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, timeout};
use tonic::Status;

/// A client with a password asks again after this time whether authentication is still off. Its certificate would
/// otherwise stand in for its user.
const AUTH_OFF_RECHECK: Duration = Duration::from_secs(2);
/// A login goes on for this long without a caller, so that calls with a shorter deadline get a token too.
const UNATTENDED_LOGIN_MAX: Duration = Duration::from_secs(10);
const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The maximum number of logins for one call. The users may change again between a login and the next attempt.
pub(crate) const LOGINS_MAX: u32 = 20;
/// The text of `AUTH_OLD_REVISION` in etcd 3.5.1.
const EARLIER_OLD_REVISION: &str = "auth: revision in header is old";

/// How a client authenticates.
#[derive(Clone, Default)]
#[non_exhaustive]
pub enum Credentials {
    /// The calls bring their own token, or a certificate names the user.
    #[default]
    None,
    /// A token that the client cannot renew.
    AuthToken(String),
    /// The client logs in, and again whenever its token expires.
    Password { user: String, password: String },
}

/// The result of one login.
#[derive(Clone)]
pub(crate) struct AuthToken {
    /// `None` if the client has no credentials, or if the cluster has authentication off.
    pub header: Option<HeaderValue>,
    /// Counts the logins.
    generation: u64,
}

#[derive(Default)]
pub(crate) struct TokenCache {
    pub credentials: Credentials,
    state: Mutex<TokenState>,
    login: SingleFlight<Result<AuthToken, Status>>,
}

#[derive(Default)]
struct TokenState {
    token: Option<AuthToken>,
    logins: u64,
    recheck_at: Option<Instant>,
    refreshed_at: Option<Instant>,
}

impl TokenCache {
    pub(crate) fn new(credentials: Credentials) -> TokenCache {
        TokenCache { credentials, ..TokenCache::default() }
    }

    /// Returns the token. If there is none, `log_in` gets one.
    pub(crate) async fn get(
        self: &Arc<Self>,
        log_in: impl Fn() -> BoxFuture<'static, Result<Option<String>, Status>>,
    ) -> Result<AuthToken, Status> {
        loop {
            if let Some(token) = self.current() {
                return Ok(token);
            }
            let (login, is_own) = self.login.join(|| Box::pin(self.clone().renew(log_in())));
            if is_own && self.has_password() {
                tokio::spawn(timeout(UNATTENDED_LOGIN_MAX, login.clone()));
            }
            match login.await {
                // The other call may have had a shorter timeout, or other endpoints.
                Err(_) if !is_own => {}
                result => return result,
            }
        }
    }

    pub(crate) fn current(&self) -> Option<AuthToken> {
        let state = self.state.lock();
        if state.recheck_at.is_some_and(|at| at <= Instant::now()) { None } else { state.token.clone() }
    }

    pub(crate) fn has_password(&self) -> bool {
        matches!(self.credentials, Credentials::Password { .. })
    }

    async fn renew(
        self: Arc<Self>,
        log_in: BoxFuture<'static, Result<Option<String>, Status>>,
    ) -> Result<AuthToken, Status> {
        if let Some(token) = self.current() {
            return Ok(token);
        }
        self.store(log_in.await?)
    }

    /// Logs in beside the calls, which keep their token until that succeeds. All of them share these logins.
    pub(crate) fn refresh(
        self: &Arc<Self>,
        log_in: impl FnOnce() -> BoxFuture<'static, Result<Option<String>, Status>>,
    ) {
        let mut state = self.state.lock();
        if !self.has_password() || state.refreshed_at.is_some_and(|at| at.elapsed() < REFRESH_INTERVAL_MIN) {
            return;
        }
        state.refreshed_at = Some(Instant::now());
        drop(state);
        let cache = self.clone();
        let login = log_in();
        // After a failure, the calls go on with their token.
        tokio::spawn(timeout(UNATTENDED_LOGIN_MAX, async move { cache.store(login.await?) }));
    }

    fn store(&self, token: Option<String>) -> Result<AuthToken, Status> {
        let header = token.map(HeaderValue::try_from).transpose();
        let mut header = header.map_err(|_| Status::invalid_argument("the token can be in no header"))?;
        header.iter_mut().for_each(|header| header.set_sensitive(true));
        let mut state = self.state.lock();
        state.logins += 1;
        state.recheck_at =
            (header.is_none() && self.has_password()).then(|| Instant::now() + AUTH_OFF_RECHECK);
        let token = AuthToken { header, generation: state.logins };
        Ok(state.token.insert(token).clone())
    }

    /// Returns true if an attempt after [`TokenCache::forget`] may fix the error with this text.
    pub(crate) fn can_recover_from(&self, text: &str) -> bool {
        let text = if text.ends_with(EARLIER_OLD_REVISION) { AUTH_OLD_REVISION.text } else { text };
        let recoverable: &[_] = match self.credentials {
            Credentials::Password { .. } => &[INVALID_AUTH_TOKEN, AUTH_OLD_REVISION, USER_EMPTY],
            // The users have changed while a call with a certificate was under way.
            Credentials::None => &[AUTH_OLD_REVISION],
            Credentials::AuthToken(_) => &[],
        };
        recoverable.iter().any(|error| text.ends_with(error.text))
    }

    /// Returns whether a stream that was refused with this text should log in, after `logins` such attempts.
    ///
    /// A denial gets one login. Older releases of etcd deny a watch whose token has expired, and a call from before
    /// `auth enable` has only the permissions of its certificate.
    pub(crate) fn should_log_in(&self, text: &str, logins: u32) -> bool {
        let is_first_denial = logins == 0 && self.has_password() && text.ends_with(PERMISSION_DENIED.text);
        is_first_denial || (logins < LOGINS_MAX && self.can_recover_from(text))
    }

    /// Makes the next call log in. With `ended`, it does so only if that is still the present token.
    pub(crate) fn forget(&self, ended: Option<&AuthToken>) {
        let mut state = self.state.lock();
        if ended.is_none_or(|ended| ended.generation == state.logins) {
            state.token = None;
        }
    }
}
