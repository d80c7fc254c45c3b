// SPDX-License-Identifier: Apache-2.0
//! The high-level client: one line to connect, and a method for each common call.
//!
//! Owns      the defaults of its channel, and the timeout of a call.
//! Holds     a client that was given TLS files, or one endpoint with TLS, never connects without TLS.
//! Never     retries by itself: the channel does, where that is safe.

use crate::{
    Channel, ConnectionOptions, Credentials, Endpoint, EndpointAddress, LeaseSession, Lock, ResumingWatcher,
    retry,
    tls_dialer::TlsDialer,
    tls_files::TlsFiles,
    transaction::{Transaction, copy, put_request},
};
use bytes::Bytes;
use cairn_proto::{
    errors::{PERMISSION_DENIED, USER_EMPTY},
    etcdserverpb::{self as pb, kv_client::KvClient},
    keys::end_of_prefix,
    mvccpb::KeyValue,
};
use std::{fmt, path::PathBuf, sync::Arc, time::Duration};
use tonic::{Response, Status};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// A longer one could overflow the clock.
const TIMEOUT_MAX: Duration = Duration::from_secs(u32::MAX as u64);
const SCHEMES: [&str; 4] = ["http", "https", "unix", "unixs"];
/// A watch on an unresponsive member fails over after both of these.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);
const FIRST_KEY: Bytes = Bytes::from_static(b"\0");

/// A client of a Cairn or etcd cluster. Clones share their connections.
///
/// A call fails over to another member if its own fails. A write that fails with `Unavailable`, `DeadlineExceeded`,
/// `Cancelled` or `Unknown` may have been applied, and is never sent twice. On etcd, a write that exhausts the storage
/// quota may also have been applied.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let server = cairn::TestServer::start()?;
/// let client = cairn_client::Client::connect(server.url()).await?;
/// client.put("color", "red").await?;
/// assert_eq!(client.get("color").await?.expect("it exists").value, "red");
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Client {
    channel: Channel,
    timeout: Duration,
}

/// The TLS files, the login and the timeout of a [`Client`].
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let server = cairn::TestServer::start()?;
/// let client = cairn_client::Client::builder(server.url()).login("app", "secret").connect().await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
#[must_use = "call `connect`"]
pub struct ClientBuilder {
    endpoints: Vec<Endpoint>,
    files: TlsFiles,
    credentials: Credentials,
    timeout: Duration,
}

impl ClientBuilder {
    /// Verifies the members against the CAs in this PEM file, in place of the system's.
    pub fn ca_file(mut self, file: impl Into<PathBuf>) -> ClientBuilder {
        self.files.ca = Some(file.into());
        self
    }

    /// Presents a client certificate, for mTLS. Each new connection reads the PEM files again.
    pub fn certificate_files(
        mut self,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> ClientBuilder {
        self.files.certificate_and_key = Some((certificate.into(), key.into()));
        self
    }

    /// Logs in with a password, and again whenever the token expires.
    pub fn login(self, user: impl Into<String>, password: impl Into<String>) -> ClientBuilder {
        ClientBuilder {
            credentials: Credentials::Password { user: user.into(), password: password.into() },
            ..self
        }
    }

    /// Sets how long a call may go without progress. The default is 10 s. Traffic of other calls counts as progress,
    /// so use `tokio::time::timeout` for a hard deadline.
    pub fn timeout(self, timeout: Duration) -> ClientBuilder {
        ClientBuilder { timeout: timeout.min(TIMEOUT_MAX), ..self }
    }

    /// Connects to a member, and logs in.
    ///
    /// # Errors
    /// If a file is unusable, no member accepts the connection within the timeout, the password is wrong, or the
    /// endpoints belong to different clusters.
    pub async fn connect(self) -> Result<Client, Status> {
        let ClientBuilder { endpoints, files, credentials, timeout } = self;
        endpoints.iter().try_for_each(check_no_login)?;
        endpoints.iter().try_for_each(check_scheme)?;
        let dialer = dialer_for(&endpoints, files)?;
        let options = ConnectionOptions {
            keep_alive_interval: Some(KEEP_ALIVE_INTERVAL),
            keep_alive_timeout: KEEP_ALIVE_TIMEOUT,
            ..ConnectionOptions::default()
        };
        let channel = Channel::new(endpoints, Arc::new(dialer), options.with_balanced_endpoints());
        let client =
            Client { channel: channel.with_credentials(credentials).with_retry_timeout(timeout), timeout };
        let connected = client.limit(async { Ok(client.channel.connect().await?) }).await;
        // A refused certificate says more than the timeout in which it was tried again.
        connected.map_err(|timeout| client.channel.last_failure().map_or(timeout, Status::from))?;
        client.limit(client.channel.log_in()).await?;
        client.channel.check_one_cluster().await?;
        // No transfer was in the way of the first login, so it has needed no second connection.
        Ok(Client { channel: client.channel.with_control_connections(), timeout })
    }
}

impl Client {
    /// Connects to endpoints such as `https://a:2379,https://b:2379`.
    ///
    /// # Errors
    /// As [`ClientBuilder::connect`].
    pub async fn connect(endpoints: &str) -> Result<Client, Status> {
        Client::builder(endpoints).connect().await
    }

    /// Returns a builder for a client that needs a CA, a certificate or a login.
    pub fn builder(endpoints: &str) -> ClientBuilder {
        let (files, credentials) = Default::default();
        ClientBuilder { endpoints: Endpoint::list(endpoints), files, credentials, timeout: DEFAULT_TIMEOUT }
    }

    /// Returns the channel, on which the generated clients of `cairn-proto` make any other call. The client's timeout
    /// does not apply to those calls, and only the member enforces tonic's. So wrap each in `tokio::time::timeout`. A
    /// request with a token of its own keeps it.
    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Reads a key. Like all reads here, this is linearizable.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>, Status> {
        let request = pb::RangeRequest { key: copy(key), ..Default::default() };
        Ok(self.call(self.kv().range(request)).await?.kvs.pop())
    }

    /// Reads the keys that begin with `prefix`. Also returns the revision of the read, after which a watch can begin.
    pub async fn get_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<(Vec<KeyValue>, i64), Status> {
        let (key, range_end) = range_of(prefix.as_ref());
        let response =
            self.call(self.kv().range(pb::RangeRequest { key, range_end, ..Default::default() })).await?;
        Ok((response.kvs, response.header.unwrap_or_default().revision))
    }

    /// Sets a key, and returns the revision of that write.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<i64, Status> {
        self.send_put(put_request(key, value, 0)).await
    }

    /// Sets a key that is deleted when the lease expires or is revoked.
    pub async fn put_with_lease(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: &LeaseSession,
    ) -> Result<i64, Status> {
        self.send_put(put_request(key, value, lease.lease())).await
    }

    /// Deletes a key, and returns whether it existed.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Status> {
        let request = pb::DeleteRangeRequest { key: copy(key), ..Default::default() };
        Ok(self.call(self.kv().delete_range(request)).await?.deleted > 0)
    }

    /// Applies all writes of a transaction, if all its conditions hold. Returns the revision after it.
    ///
    /// # Errors
    /// The code `Aborted` if a condition does not hold. Nothing was written then.
    pub async fn txn(&self, transaction: &Transaction) -> Result<i64, Status> {
        let response = self.call(self.kv().txn(transaction.to_request())).await?;
        if !response.succeeded {
            return Err(Status::aborted("a condition of the transaction does not hold"));
        }
        Ok(response.header.unwrap_or_default().revision)
    }

    /// Watches a key from `revision` on, or from now on if that is `None`. `Some(0)` asks for the whole history.
    ///
    /// The watcher resumes after any outage, unless the revision at which it would resume has been compacted. That can
    /// also happen to a key that has not changed. The first read reports a `revision` that is already compacted.
    /// It also fails if it finds the cluster below a revision that it has seen, as after a restore. Both errors have
    /// the code `OutOfRange`.
    pub async fn watch(
        &self,
        key: impl AsRef<[u8]>,
        revision: Option<i64>,
    ) -> Result<ResumingWatcher, Status> {
        self.watch_range((copy(key), Bytes::new()), revision).await
    }

    /// Watches the keys that begin with `prefix`, as [`watch`](Client::watch) does.
    pub async fn watch_prefix(
        &self,
        prefix: impl AsRef<[u8]>,
        revision: Option<i64>,
    ) -> Result<ResumingWatcher, Status> {
        self.watch_range(range_of(prefix.as_ref()), revision).await
    }

    /// Grants a lease, and keeps it alive until the session is ended or dropped. The TTL is rounded up to seconds,
    /// and to the cluster's minimum, which is 2 s by default.
    ///
    /// Keep-alives stop permanently if the cluster is unreachable for two thirds of the TTL. Wait for
    /// [`LeaseSession::lost`], and then grant a new lease. The grant itself can fail as any write can.
    pub async fn lease(&self, ttl: Duration) -> Result<LeaseSession, Status> {
        let control = Client { channel: self.channel.for_control_calls(), timeout: self.timeout };
        control.limit(LeaseSession::begin(&self.patient_channel(), ttl.as_secs_f64().ceil() as i64)).await
    }

    /// Waits for a lock, without a timeout. If this process dies, the lock is free again after the TTL of its
    /// [`lease`](Client::lease).
    ///
    /// As in etcd, the lock owns all keys that begin with `name/`. Any other key there, or a lock `name/x`, blocks it.
    ///
    /// # Errors
    /// "session is expired" if the cluster was unreachable for two thirds of `ttl` during the wait. Call it again.
    /// Before the wait, the grant of the lock's lease can fail as any write can.
    pub async fn lock(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<Lock, Status> {
        Lock::acquire(self.lease(ttl).await?, name.as_ref()).await
    }

    async fn send_put(&self, request: pb::PutRequest) -> Result<i64, Status> {
        Ok(self.call(self.kv().put(request)).await?.header.unwrap_or_default().revision)
    }

    async fn watch_range(
        &self,
        (key, range_end): (Bytes, Bytes),
        revision: Option<i64>,
    ) -> Result<ResumingWatcher, Status> {
        let start_revision = match revision {
            Some(revision) => revision.max(1),
            // To a follower, "now" may be before a write that has returned.
            None => {
                let read = pb::RangeRequest { key: key.clone(), count_only: true, ..Default::default() };
                self.call(self.kv().range(read)).await?.header.unwrap_or_default().revision + 1
            }
        };
        // Progress reports keep the revision at which an idle watch would resume above the compactions.
        let create = pb::WatchCreateRequest {
            key,
            range_end,
            start_revision,
            progress_notify: true,
            ..Default::default()
        };
        let mut watcher = ResumingWatcher::new(&self.patient_channel(), create);
        match self.limit(watcher.next()).await? {
            refusal if refusal.cancel_reason.ends_with(PERMISSION_DENIED.text) => {
                Err(retry::to_status(PERMISSION_DENIED))
            }
            refusal if refusal.cancel_reason.ends_with(USER_EMPTY.text) => Err(retry::to_status(USER_EMPTY)),
            refusal if refusal.canceled => Err(Status::failed_precondition(refusal.cancel_reason)),
            _ => Ok(watcher),
        }
    }

    fn patient_channel(&self) -> Channel {
        self.channel.with_retry_timeout(Duration::MAX)
    }

    fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel()).max_decoding_message_size(usize::MAX)
    }

    async fn call<T>(&self, call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
        self.limit(call).await.map(Response::into_inner)
    }

    async fn limit<T>(&self, call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        self.channel.idle_timeout(self.timeout, call).await.unwrap_or_else(|_| {
            self.channel.start_afresh();
            let cause = self
                .channel
                .last_failure()
                .map(|cause| format!(" (the last failed dial: {cause})"))
                .unwrap_or_default();
            Err(Status::deadline_exceeded(format!("no response within {:?}{cause}", self.timeout)))
        })
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("endpoints", &self.channel.endpoints()).finish_non_exhaustive()
    }
}

fn dialer_for(endpoints: &[Endpoint], files: TlsFiles) -> Result<TlsDialer, Status> {
    if files.is_empty() && !endpoints.iter().any(|endpoint| endpoint.uses_tls(false)) {
        return Ok(TlsDialer::default());
    }
    if let Some(plain) = endpoints.iter().find(|endpoint| !endpoint.uses_tls(true)) {
        return Err(Status::invalid_argument(format!(
            "{plain} would not use TLS: use https for all endpoints"
        )));
    }
    let tls = Some(Box::new(files.follow()?) as _);
    Ok(TlsDialer { tls, requires_tls: true, tls_by_default: true, ..TlsDialer::default() })
}

/// Credentials in a URL would be ignored, and error messages would show the password.
fn check_no_login(endpoint: &Endpoint) -> Result<(), Status> {
    if matches!(endpoint.address(), EndpointAddress::Tcp(_)) && endpoint.name().contains('@') {
        return Err(Status::invalid_argument(
            "an endpoint has a user in its URL: use `ClientBuilder::login`",
        ));
    }
    Ok(())
}

/// A mistyped `https` must not send the password in plain text.
fn check_scheme(endpoint: &Endpoint) -> Result<(), Status> {
    match endpoint.name().split_once("://") {
        Some((scheme, _)) if !SCHEMES.contains(&scheme.to_ascii_lowercase().as_str()) => Err(
            Status::invalid_argument(format!("{endpoint} has an unknown scheme: use {}", SCHEMES.join(", "))),
        ),
        _ => Ok(()),
    }
}

fn range_of(prefix: &[u8]) -> (Bytes, Bytes) {
    let start = if prefix.is_empty() { FIRST_KEY } else { copy(prefix) };
    (start, end_of_prefix(prefix).into())
}
