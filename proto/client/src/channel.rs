// SPDX-License-Identifier: Apache-2.0
//! The transport to a cluster: a service for tonic's generated clients.
//!
//! A call makes rounds. In a round each endpoint gets one attempt, as long as the call is safe to retry. Between rounds
//! the call pauses.
//!
//! Owns      the attempts of a call, and the metadata that the client adds.
//! Holds     1. a write goes to a second member only if the first has certainly not executed it;
//!           2. a call that needs a leader looks for a member that has one, before it waits at any.
//! Never     limits the time of a call that a member is working on. The caller does, with
//!           [`Channel::idle_timeout`].

use crate::{
    Backoff, ConnectionOptions, Credentials, Dialer, Endpoint, TransportError,
    auth::{AuthToken, LOGINS_MAX, TokenCache},
    connection::StreamPermit,
    control::ControlPool,
    exchange::{AttemptError, RequestBody, attempt},
    link::LinkStats,
    pool::ConnectionPool,
    race::{HEAD_START, first_result, first_result_of_endless},
    retry::{self, MethodPolicy},
};
use cairn_proto::{
    errors,
    etcdserverpb::{AuthenticateRequest, AuthenticateResponse, auth_client::AuthClient},
};
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Request, Response, header, uri::PathAndQuery};
use parking_lot::Mutex;
use std::{
    pin::pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tokio::time::{Instant, error::Elapsed, timeout, timeout_at};
use tonic::{Status, body::Body};

/// The version of the API that the client announces to members.
const API_VERSION: &str = "3.7";
/// A member without a leader refuses a call with this header at once.
const HAS_LEADER: &str = "hasleader";
/// How long a call looks for a member with a leader. Then it goes to any, which may serve it from its own store.
const LEADER_SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
/// A login that has no response after this time also goes to the next endpoint.
const LOGIN_HEAD_START: Duration = Duration::from_millis(700);
/// A small call that has no response after this time is suspected to hang.
pub(crate) const HANG_TIMEOUT: Duration = Duration::from_secs(5);
/// A login is expensive for a member that may only be overloaded, so its retries back off, up to this factor.
const LOGIN_BACKOFF_MAX: u32 = 4;
/// How often a call goes to a new connection of the same endpoint without a pause.
const RECONNECTS_MAX: u32 = 2;

/// Sends calls to the members of a cluster. Clones share their connections and their token.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let server = cairn::TestServer::start()?;
/// # let client = cairn_client::Client::connect(server.url()).await?;
/// use cairn_proto::etcdserverpb::{MemberListRequest, cluster_client::ClusterClient};
///
/// let list = ClusterClient::new(client.channel()).member_list(MemberListRequest::default()).await?;
/// assert_eq!(list.get_ref().members.len(), 1);
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Channel {
    pub(crate) pool: Arc<ConnectionPool>,
    control: Option<Arc<ControlPool>>,
    makes_control_calls: bool,
    pub(crate) tokens: Arc<TokenCache>,
    pub(crate) retry_timeout: Duration,
    pub(crate) requires_leader: bool,
    repeats_writes: bool,
    used_endpoints: Option<Arc<Mutex<Vec<Endpoint>>>>,
}

impl Channel {
    /// Creates a channel without credentials, whose calls make one round. The first call dials.
    pub fn new(endpoints: Vec<Endpoint>, dialer: Arc<dyn Dialer>, options: ConnectionOptions) -> Channel {
        Channel {
            pool: Arc::new(ConnectionPool::new(endpoints, dialer, options)),
            control: None,
            makes_control_calls: false,
            tokens: Arc::default(),
            retry_timeout: Duration::ZERO,
            requires_leader: false,
            repeats_writes: false,
            used_endpoints: None,
        }
    }

    pub fn with_credentials(&self, credentials: Credentials) -> Channel {
        Channel { tokens: Arc::new(TokenCache::new(credentials)), ..self.clone() }
    }

    /// Returns a channel whose calls make new rounds for this long after their first has failed.
    pub fn with_retry_timeout(&self, retry_timeout: Duration) -> Channel {
        Channel { retry_timeout, ..self.clone() }
    }

    /// Returns a channel whose calls and streams fail if no member has a leader.
    pub fn requiring_leader(&self) -> Channel {
        Channel { requires_leader: true, ..self.clone() }
    }

    /// Returns a channel for idempotent writes, which are safe for a member to execute twice.
    pub fn repeating_writes(&self) -> Channel {
        Channel { repeats_writes: true, ..self.clone() }
    }

    /// Returns a channel to one endpoint, with a connection of its own and with this channel's token.
    pub fn to_endpoint(&self, endpoint: &Endpoint) -> Channel {
        let pool = ConnectionPool::new(vec![endpoint.clone()], self.pool.dialer.clone(), self.pool.options);
        Channel { pool: Arc::new(pool), control: None, ..self.clone() }
    }

    pub fn endpoints(&self) -> Vec<Endpoint> {
        self.pool.endpoints()
    }

    /// Replaces the endpoints. In-flight calls continue on their connections.
    pub fn set_endpoints(&self, endpoints: Vec<Endpoint>) {
        if let Some(control) = &self.control {
            control.own.set_endpoints(endpoints.clone());
        }
        self.pool.set_endpoints(endpoints);
    }

    /// Returns why an endpoint is not connected, for a caller whose time has run out.
    pub fn last_failure(&self) -> Option<TransportError> {
        self.pool.last_failure()
    }

    /// Returns `limit`, which suits a nearby cluster, plus an allowance for the latency of the farthest endpoint.
    pub fn allow_for_distance(&self, limit: Duration) -> Duration {
        limit + self.pool.links().iter().map(LinkStats::distance_allowance).max().unwrap_or_default()
    }

    /// Waits for `future`, which calls through this channel, for as long as the channel makes progress.
    ///
    /// `limit` suits a nearby cluster and small requests. It grows with the measured round-trip time, and with the size
    /// of the in-flight requests. It restarts whenever some kilobytes have arrived.
    ///
    /// # Errors
    /// If that time has passed without progress.
    pub async fn idle_timeout<F: Future>(&self, limit: Duration, future: F) -> Result<F::Output, Elapsed> {
        let start = Instant::now();
        let mut deadline = start + limit;
        let mut future = pin!(future);
        loop {
            let elapsed = match timeout_at(deadline, &mut future).await {
                Ok(output) => return Ok(output),
                Err(elapsed) => elapsed,
            };
            let links = self.pool.links();
            match links.iter().map(|link| link.idle_deadline(start, limit)).max() {
                Some(later) if later > Instant::now() => deadline = later,
                _ => return Err(elapsed),
            }
        }
    }

    /// Waits until one endpoint is ready.
    ///
    /// # Errors
    /// If all have failed, also in the rounds that the channel allows.
    pub async fn connect(&self) -> Result<(), TransportError> {
        let mut backoff = Backoff::new(self.retry_timeout);
        while let Err(error) = self.pool.acquire(&[]).await {
            if matches!(error, TransportError::NoEndpoint) || !backoff.wait().await {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Logs in now, if the client has a password and no token. Otherwise the first call does.
    ///
    /// # Errors
    /// If the cluster refuses the password, or no member answers.
    pub async fn log_in(&self) -> Result<(), Status> {
        self.token().await.map(drop)
    }

    /// Returns the channel for a stream that can continue elsewhere. It leaves a member that has lost its leader.
    pub(crate) fn for_resumable_stream(&self) -> Channel {
        let requires_leader = self.requires_leader || self.pool.has_alternatives();
        Channel { requires_leader, ..self.clone() }
    }

    /// Returns the channel for a login, or for a call of a lease or a lock.
    pub(crate) fn for_control_calls(&self) -> Channel {
        Channel { makes_control_calls: true, ..self.clone() }
    }

    fn active_control(&self) -> Option<&ControlPool> {
        self.control.as_deref().filter(|_| self.makes_control_calls)
    }

    fn preferred_pool(&self) -> &Arc<ConnectionPool> {
        self.active_control().map_or(&self.pool, |control| &control.own)
    }

    /// Lets later calls try another member behind the same endpoint.
    pub(crate) fn redial(&self) {
        self.preferred_pool().redial();
    }

    /// Returns whether a stream that has ended with this error may work if it is opened again. On a TLS port, etcd
    /// begins its response even to a stream that it rejects, so the call has not gone on by itself.
    pub(crate) fn may_reopen_after(&self, status: &Status) -> bool {
        retry::is_transient(status) || (retry::is_rejection(status) && self.pool.has_alternatives())
    }

    /// Follows a call that has got no response. A restored etcd holds up each call with an older token, and never
    /// refuses it.
    pub(crate) fn start_afresh(&self) {
        self.tokens.forget(None);
        self.redial();
    }

    /// Gets a new token, and lets no call wait for it.
    pub(crate) fn refresh_token(&self) {
        self.tokens.refresh(|| Box::pin(self.clone().authenticate()));
    }

    /// Makes a small call that is safe to retry, and retries it if it hangs.
    pub(crate) async fn repeat_if_hung<F: Future>(&self, call: impl Fn() -> F) -> F::Output {
        let mut is_first = true;
        let attempt = || {
            if !std::mem::take(&mut is_first) {
                self.start_afresh();
            }
            call()
        };
        first_result_of_endless(|_| self.allow_for_distance(HANG_TIMEOUT), attempt).await
    }

    /// Returns a channel whose calls prefer an endpoint that none of them has used yet.
    pub(crate) fn spreading_calls(&self) -> Channel {
        Channel { used_endpoints: Some(Arc::default()), ..self.clone() }
    }

    async fn token(&self) -> Result<AuthToken, Status> {
        self.tokens.get(|| Box::pin(self.clone().authenticate())).await
    }

    async fn authenticate(self) -> Result<Option<String>, Status> {
        let request = match &self.tokens.credentials {
            Credentials::None => return Ok(None),
            Credentials::AuthToken(token) => return Ok(Some(token.clone())),
            Credentials::Password { user, password } => {
                AuthenticateRequest { name: user.clone(), password: password.clone() }
            }
        };
        // All calls wait for the login, so neither a member that hangs nor a large transfer may hold it up.
        let channel = self.with_credentials(Credentials::None).for_control_calls();
        let head_start = self.allow_for_distance(LOGIN_HEAD_START);
        let hang_timeout = self.allow_for_distance(HANG_TIMEOUT);
        let round = || async {
            let channel = channel.spreading_calls();
            let log_in = || async { AuthClient::new(channel.clone()).authenticate(request.clone()).await };
            let mut round = pin!(first_result(head_start, channel.endpoints().len(), log_in));
            if let Ok(login) = timeout(hang_timeout / 2, &mut round).await {
                return login;
            }
            // The next round then finds a new connection.
            channel.redial();
            round.await
        };
        token_in(first_result_of_endless(|number| hang_timeout * number.min(LOGIN_BACKOFF_MAX), round).await)
    }

    fn acquire_ready(&self, skipped: &[Endpoint]) -> Option<StreamPermit> {
        match self.active_control() {
            Some(control) => control.acquire_ready(skipped),
            None => self.pool.acquire_ready(skipped),
        }
    }

    async fn acquire_any(&self, skipped: &[Endpoint]) -> Result<StreamPermit, TransportError> {
        match self.active_control() {
            Some(control) => control.acquire(skipped).await,
            None => self.pool.acquire(skipped).await,
        }
    }

    async fn acquire(&self, skipped: &[Endpoint]) -> Result<StreamPermit, TransportError> {
        let Some(used) = &self.used_endpoints else { return self.acquire_any(skipped).await };
        let avoided = [&used.lock()[..], skipped].concat();
        let permit = match self.acquire_ready(&avoided) {
            Some(permit) => permit,
            None => self.acquire_any(skipped).await?,
        };
        if !avoided.contains(permit.endpoint()) {
            used.lock().push(permit.endpoint().clone());
        }
        Ok(permit)
    }

    async fn send(self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let mut call = PendingCall::new(&self, request).await?;
        let mut backoff = Backoff::new(self.retry_timeout);
        let mut leader_search = Backoff::new(self.allow_for_distance(LEADER_SEARCH_TIMEOUT));
        loop {
            let status = match call.round().await? {
                Ok(response) => return Ok(response),
                Err(status) => status,
            };
            if call.prefers_leader && retry::is_error(&status, errors::NO_LEADER) {
                call.prefers_leader = leader_search.wait().await;
            } else if call.is_final(&status) || !backoff.wait().await {
                return Err(status);
            }
        }
    }

    /// Returns a channel whose logins, leases and locks have connections of their own.
    pub fn with_control_connections(&self) -> Channel {
        Channel { control: Some(Arc::new(ControlPool::beside(&self.pool))), ..self.clone() }
    }
}

fn token_in(login: Result<tonic::Response<AuthenticateResponse>, Status>) -> Result<Option<String>, Status> {
    match login {
        Ok(response) => Ok(Some(response.into_inner().token)),
        // Like etcd's client, this one ignores its user while the cluster has authentication off.
        Err(status) if retry::is_error(&status, errors::AUTH_NOT_ENABLED) => Ok(None),
        Err(status) => Err(status),
    }
}

impl tower::Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.clone().send(request))
    }
}

/// A call over all its attempts.
struct PendingCall<'a> {
    channel: &'a Channel,
    path: PathAndQuery,
    headers: HeaderMap,
    body: RequestBody,
    policy: MethodPolicy,
    is_repeatable: bool,
    /// True while the call asks for a leader although its caller has not.
    prefers_leader: bool,
    logins: u32,
}

impl<'a> PendingCall<'a> {
    async fn new(channel: &'a Channel, request: Request<Body>) -> Result<PendingCall<'a>, Status> {
        let (head, body) = request.into_parts();
        let path =
            head.uri.path_and_query().cloned().ok_or_else(|| Status::internal("a call has no path"))?;
        let policy = MethodPolicy::for_path(path.path());
        let mut headers = head.headers;
        // A call that is passed on names its first receiver. Go's server resets it if `:authority` names another.
        headers.remove(header::HOST);
        let body = RequestBody::new(policy.kind(), body).await?;
        headers.entry("client-api-version").or_insert(HeaderValue::from_static(API_VERSION));
        if channel.requires_leader {
            headers.insert(HAS_LEADER, HeaderValue::from_static("true"));
        }
        let prefers_leader = !headers.contains_key(HAS_LEADER)
            && channel.pool.has_alternatives()
            && policy.needs_leader(&body.taken);
        let is_repeatable = channel.repeats_writes || policy.is_repeatable();
        Ok(PendingCall { channel, path, headers, body, policy, is_repeatable, prefers_leader, logins: 0 })
    }

    /// Tries each endpoint. The outer error ends the call, and the inner one allows another round.
    async fn round(&mut self) -> Result<Result<Response<Body>, Status>, Status> {
        let pool = self.channel.preferred_pool();
        let tokens = &self.channel.tokens;
        let kind = self.policy.kind();
        let prefetch_bytes = pool.options().prefetch_bytes;
        let mut skipped = Vec::new();
        let mut reconnects = 0;
        let mut failure: Option<Status> = None;
        loop {
            let token = self.channel.token().await?;
            let permit = match &failure {
                None => match self.channel.acquire(&skipped).await {
                    Ok(permit) => permit,
                    Err(error) => return Ok(Err(error.into())),
                },
                // A frozen endpoint must not keep the call from those that have failed once.
                Some(status) => match timeout(HEAD_START, self.channel.acquire(&skipped)).await {
                    Ok(Ok(permit)) => permit,
                    Err(_) if self.is_final(status) => match self.channel.acquire(&skipped).await {
                        Ok(permit) => permit,
                        Err(_) => return Ok(Err(status.clone())),
                    },
                    _ => return Ok(Err(status.clone())),
                },
            };
            let endpoint = permit.endpoint().clone();
            let mut head = permit.connection().request(self.path.clone());
            *head.headers_mut() = self.headers_with(&token);
            let status =
                match attempt(permit, head, &mut self.body, kind, self.is_repeatable, prefetch_bytes).await {
                    Ok(response) => return Ok(Ok(response)),
                    Err(AttemptError::Unprocessed(_)) if reconnects < RECONNECTS_MAX => {
                        reconnects += 1;
                        continue;
                    }
                    Err(AttemptError::Unprocessed(status)) => status,
                    Err(AttemptError::Failed(status)) if self.may_log_in_after(&status) => {
                        self.logins += 1;
                        tokens.forget(Some(&token));
                        continue;
                    }
                    Err(AttemptError::Failed(status)) if self.may_repeat_after(&status) => status,
                    Err(AttemptError::Failed(status)) => {
                        // This write is not sent again, but the next one may find a better member.
                        if retry::may_succeed_elsewhere(&status) {
                            pool.redial();
                        }
                        return Err(status);
                    }
                };
            skipped.push(endpoint);
            pool.redial();
            // A learner's refusal says least about the cluster.
            if failure.is_none() || !retry::is_error(&status, errors::NOT_SUPPORTED_FOR_LEARNER) {
                failure = Some(status);
            }
        }
    }

    fn headers_with(&self, token: &AuthToken) -> HeaderMap {
        let mut headers = self.headers.clone();
        if let Some(token) = &token.header
            && !self.has_own_token()
        {
            headers.insert("token", token.clone());
        }
        if self.prefers_leader {
            headers.insert(HAS_LEADER, HeaderValue::from_static("true"));
        }
        headers
    }

    fn has_own_token(&self) -> bool {
        ["token", "authorization"].iter().any(|name| self.headers.contains_key(*name))
    }

    fn may_log_in_after(&self, status: &Status) -> bool {
        !self.has_own_token()
            && self.logins < LOGINS_MAX
            && self.channel.tokens.can_recover_from(status.message())
    }

    fn may_repeat_after(&self, status: &Status) -> bool {
        retry::is_rejection(status) || (self.is_repeatable && retry::may_succeed_elsewhere(status))
    }

    /// Returns true if a round that ends with this error is the last one, whatever time is left.
    fn is_final(&self, status: &Status) -> bool {
        let is_alone = !self.channel.pool.has_alternatives();
        let lacks_required_leader =
            retry::is_error(status, errors::NO_LEADER) && self.headers.contains_key(HAS_LEADER);
        let has_only_a_learner = is_alone && retry::is_error(status, errors::NOT_SUPPORTED_FOR_LEARNER);
        let has_no_endpoint = matches!(TransportError::from_status(status), Some(TransportError::NoEndpoint));
        lacks_required_leader
            || has_only_a_learner
            || has_no_endpoint
            || retry::is_error(status, errors::NO_SPACE)
    }
}
