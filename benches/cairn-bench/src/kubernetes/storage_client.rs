// SPDX-License-Identifier: Apache-2.0
//! The connection that an API server has for one resource.
//!
//! Owns      the choice of an endpoint, retries, lists, and the lease that events share.
//! Holds     1. leaving an endpoint ends all calls and streams on it, so each of them moves to the next one;
//!           2. only the caller's timeout bounds the retries of [`StorageClient::call`].

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, RangeRequest, RangeResponse, RangeStreamResponse,
};
use futures_util::FutureExt as _;
use prost::Message;
use tokio::sync::Mutex;
use tonic::Code;

use super::model::{KeyId, KubeResource};
use crate::client::{Connection, Endpoint, RpcCaller};
use crate::error::{BenchError, CallError, Result};
use crate::request::{Operation, encode_frame};
use crate::response::{self, KvSummary};

/// A client leaves a member that answers none of its requests for this long.
const SILENCE_MAX: Duration = Duration::from_secs(3);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The time for a request that is not measured, and for each part of a list.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
const LIST_ATTEMPTS_MAX: usize = 3;
const PAGE_PAIRS: i64 = 500;
const PAGE_KEYS: i64 = 10_000;
// As kube-apiserver does, events share a lease for a minute, and live for an hour.
const LEASE_REUSE: Duration = Duration::from_secs(60);
const LEASE_OBJECTS_MAX: u64 = 1000;
const LEASE_TTL_S: i64 = 3660;

/// When a client tries again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetryPolicy {
    Never,
    /// After an error that may pass.
    AfterError,
    /// Also when its member is silent, if there is another one.
    AfterSilence,
}

/// Counts the connections of a client, so that a late error of an old one does not end the new one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct ConnectionId(u64);

/// The keys of a resource in order, each with its mod revision.
#[derive(Default)]
pub(crate) struct KeyListing {
    pub revision: i64,
    pub keys: Vec<(KeyId, i64)>,
}

impl KeyListing {
    pub(crate) fn mod_revision(&self, id: KeyId) -> Option<i64> {
        self.keys.binary_search_by_key(&id, |(id, _)| *id).ok().map(|at| self.keys[at].1)
    }

    fn extend(&mut self, resource: KubeResource, part: &RangeResponse) -> Result {
        if self.revision == 0 {
            self.revision = part.header.as_ref().map_or(0, |header| header.revision);
        }
        for pair in &part.kvs {
            self.keys.push((resource.key_id(&pair.key)?, pair.mod_revision));
        }
        Ok(())
    }
}

struct SharedLease {
    id: i64,
    granted: Instant,
    objects: u64,
}

pub(crate) struct StorageClient {
    endpoints: Vec<Endpoint>,
    policy: RetryPolicy,
    /// The place of the endpoint in use.
    current: Cell<usize>,
    connection: RefCell<Option<Rc<Connection>>>,
    connecting: Mutex<()>,
    /// When the first request after the last response was sent.
    unanswered_since: Cell<Option<Instant>>,
    lease: Mutex<Option<SharedLease>>,
    pub retries: Cell<u64>,
    /// The connections that the client has left.
    pub failovers: Cell<u64>,
}

impl StorageClient {
    /// Returns a client that connects at its first call, to the endpoint at `first` or to one after it.
    pub(crate) fn new(endpoints: &[Endpoint], first: usize, policy: RetryPolicy) -> StorageClient {
        StorageClient {
            endpoints: endpoints.to_vec(),
            policy,
            current: Cell::new(first % endpoints.len()),
            connection: RefCell::new(None),
            connecting: Mutex::new(()),
            unanswered_since: Cell::new(None),
            lease: Mutex::new(None),
            retries: Cell::new(0),
            failovers: Cell::new(0),
        }
    }

    /// Returns a client for work that is not measured.
    pub(crate) fn patient(endpoints: &[Endpoint]) -> StorageClient {
        StorageClient::new(endpoints, 0, RetryPolicy::AfterError)
    }

    /// Makes a call, and repeats it as the policy says.
    pub(crate) async fn call(&self, path: &'static str, frame: Bytes) -> Result<Bytes> {
        loop {
            if let Some(since) = self.unanswered_since.get() {
                self.leave_member_if_idle(since, SILENCE_MAX);
            }
            let (mut caller, connection) = self.caller(path).await?;
            self.unanswered_since.update(|since| since.or_else(|| Some(Instant::now())));
            match caller.call(frame.clone()).await {
                Err(error) if self.may_retry(&error) => self.prepare_retry(&error, connection).await,
                response => {
                    self.unanswered_since.set(None);
                    return Ok(response?);
                }
            }
        }
    }

    /// Makes a call that is not measured, in a bounded time.
    pub(crate) async fn request(&self, path: &'static str, request: &impl Message) -> Result<Bytes> {
        within_step(self.call(path, encode_frame(request)).boxed_local()).await?
    }

    /// Returns the number of a resource's keys, and the revision of the store.
    pub(crate) async fn count(&self, resource: KubeResource) -> Result<KvSummary> {
        let request = RangeRequest { count_only: true, ..resource.list_request() };
        Ok(response::read_range(&self.request(Operation::Count.path(), &request).await?)?)
    }

    /// Returns the revision of the store.
    pub(crate) async fn revision(&self) -> Result<i64> {
        let request = RangeRequest { key: Bytes::from_static(b"/registry"), ..Default::default() };
        let body = self.request(Operation::Get.path(), &request).await?;
        Ok(response::read_range(&body)?.revision.cast_signed())
    }

    /// Lists a resource by RangeStream, or in pages if the server lacks that call.
    pub(crate) async fn list(&self, resource: KubeResource, keys_only: bool) -> Result<KeyListing> {
        let request = RangeRequest { keys_only, ..resource.list_request() };
        let mut attempts = 1;
        loop {
            let (caller, connection) = within_step(self.caller("/etcdserverpb.KV/RangeStream")).await??;
            match list_by_stream(caller, resource, &request).boxed_local().await {
                Err(BenchError::Call(error)) if error.code() == Some(Code::Unimplemented) => {
                    return self.list_in_pages(resource, request).boxed_local().await;
                }
                Err(BenchError::Call(error)) if self.may_retry(&error) && attempts < LIST_ATTEMPTS_MAX => {
                    self.prepare_retry(&error, connection).await;
                    attempts += 1;
                }
                listing => return listing,
            }
        }
    }

    /// Returns the lease for one more event.
    pub(crate) async fn shared_lease(&self) -> Result<i64> {
        let mut shared = self.lease.lock().await;
        if let Some(lease) = shared.as_mut()
            && lease.objects < LEASE_OBJECTS_MAX
            && lease.granted.elapsed() < LEASE_REUSE
        {
            lease.objects += 1;
            return Ok(lease.id);
        }
        let grant = LeaseGrantRequest { ttl: LEASE_TTL_S, id: 0 };
        let body = self.request("/etcdserverpb.Lease/LeaseGrant", &grant).await?;
        let id = response::decode::<LeaseGrantResponse>(&body)?.id;
        *shared = Some(SharedLease { id, granted: Instant::now(), objects: 1 });
        Ok(id)
    }

    /// Returns a caller on the current connection.
    pub(crate) async fn caller(&self, path: &'static str) -> Result<(RpcCaller, ConnectionId)> {
        let caller = self.connection().await?.caller(path);
        Ok((caller, ConnectionId(self.failovers.get())))
    }

    /// Returns the current connection. Without one, it tries the endpoints in turn. A connection that the client has
    /// left stays open until the result is dropped.
    pub(crate) async fn connection(&self) -> Result<Rc<Connection>> {
        loop {
            if let Some(connection) = self.connection.borrow().clone() {
                return Ok(connection);
            }
            self.connect().boxed_local().await?;
        }
    }

    pub(crate) fn may_retry(&self, error: &CallError) -> bool {
        let may_pass = match error.code() {
            Some(Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown) => true,
            // A full store has this code too.
            Some(Code::ResourceExhausted) => error.to_string().contains("too many requests"),
            _ => needs_other_member(error),
        };
        may_pass && self.policy != RetryPolicy::Never
    }

    /// Leaves the connection of a failed call if it is of no more use, and waits a moment.
    pub(crate) async fn prepare_retry(&self, error: &CallError, connection: ConnectionId) {
        if needs_other_member(error) && connection == ConnectionId(self.failovers.get()) {
            self.leave_member();
        }
        self.retries.update(|retries| retries + 1);
        tokio::time::sleep(RETRY_DELAY).await;
    }

    /// Moves to the next member if this one has been silent since `start` for `limit`, and the policy allows it.
    pub(crate) fn leave_member_if_idle(&self, start: Instant, limit: Duration) {
        let may_leave = self.policy == RetryPolicy::AfterSilence && self.endpoints.len() > 1;
        if may_leave && self.connection.borrow().as_ref().is_some_and(|open| open.is_idle(start, limit)) {
            self.leave_member();
        }
    }

    fn leave_member(&self) {
        let was_connected = self.connection.take().is_some();
        if was_connected {
            self.failovers.update(|failovers| failovers + 1);
            self.current.update(|current| (current + 1) % self.endpoints.len());
            self.unanswered_since.set(None);
        }
    }

    /// Makes one attempt to connect, unless another call has connected meanwhile.
    async fn connect(&self) -> Result {
        let _connecting = self.connecting.lock().await;
        if self.connection.borrow().is_some() {
            return Ok(());
        }
        let opened =
            tokio::time::timeout(CONNECT_TIMEOUT, Connection::open(&self.endpoints[self.current.get()]));
        match opened.await.unwrap_or(Err(BenchError::RequestTimeout(CONNECT_TIMEOUT))) {
            Ok(connection) => *self.connection.borrow_mut() = Some(Rc::new(connection)),
            Err(error) if self.policy == RetryPolicy::Never => return Err(error),
            Err(_) => {
                self.current.update(|current| (current + 1) % self.endpoints.len());
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
        Ok(())
    }

    async fn list_in_pages(&self, resource: KubeResource, mut request: RangeRequest) -> Result<KeyListing> {
        request.limit = if request.keys_only { PAGE_KEYS } else { PAGE_PAIRS };
        let mut listing = KeyListing::default();
        loop {
            let page: RangeResponse =
                response::decode(&self.request(Operation::Range.path(), &request).await?)?;
            listing.extend(resource, &page)?;
            if !page.more {
                return Ok(listing);
            }
            let Some(last) = page.kvs.last() else { return Ok(listing) };
            request.key = [&last.key[..], b"\0"].concat().into();
            request.revision = listing.revision;
        }
    }
}

fn needs_other_member(error: &CallError) -> bool {
    match error {
        CallError::Lost(_) => true,
        CallError::Status { message, .. } => message.contains("not supported for learner"),
    }
}

async fn list_by_stream(
    mut caller: RpcCaller,
    resource: KubeResource,
    request: &RangeRequest,
) -> Result<KeyListing> {
    let mut stream = within_step(caller.stream(encode_frame(request), true)).await??;
    let mut listing = KeyListing::default();
    while let Some(message) = within_step(stream.next()).await?? {
        listing
            .extend(resource, &RangeStreamResponse::decode(message)?.range_response.unwrap_or_default())?;
    }
    Ok(listing)
}

async fn within_step<T>(work: impl Future<Output = T>) -> Result<T> {
    tokio::time::timeout(STEP_TIMEOUT, work).await.map_err(|_| BenchError::RequestTimeout(STEP_TIMEOUT))
}
