// SPDX-License-Identifier: Apache-2.0
//! One Watch stream, as the gRPC service uses it.
//!
//! Owns      the stream's entry in the hub, and the messages of a response that are not sent yet.
//! Holds     1. requests are answered in their order (WATCH-2), and no more are read while the client leaves too many
//!              answers unread;
//!           2. dropping a stream ends its watchers.
//! Never     holds the hub's lock while it waits.

use crate::{
    handle::Member,
    peer::transport::forwarding::{DetachedWatchers, WatchInput},
    service::authorizer::cancel_reason,
    state::{StateMessage, shared::SharedState, wake_all},
    types::ClientContext,
};
use cairn_core::{
    RpcError,
    auth::{Identity, needs},
    watch::{Hub, MovedStream, Outbox, OutboxItem, StreamId},
};
use cairn_proto::{errors, etcdserverpb as pb, serve};
use parking_lot::Mutex;
use pb::watch_request::RequestUnion;
use std::{
    collections::VecDeque,
    future::poll_fn,
    sync::{Arc, OnceLock, atomic::Ordering},
    time::Duration,
};
use tokio::time::{sleep, timeout_at};

/// Watchers from another member wait this often, and this long each time, for this one to catch up.
const ATTACH_ATTEMPTS: u32 = 25;
const ATTACH_PAUSE: Duration = Duration::from_millis(10);

/// The server's half of one Watch stream. One task may send requests while another takes the responses.
pub struct WatchStream {
    shared: Arc<SharedState>,
    client: ClientContext,
    id: StreamId,
    outbox: Arc<Outbox>,
    unsent: Mutex<VecDeque<serve::WatchResponse>>,
    /// Why the stream ended, unless the member stopped.
    failure: OnceLock<RpcError>,
    /// The caller, as of the last time that its token was valid.
    last_identity: Mutex<Option<Identity>>,
}

impl Member {
    /// Opens a stream without watchers.
    pub fn watch_stream(&self) -> WatchStream {
        WatchStream::open(self.shared.clone(), self.client.clone())
    }

    /// Sets whether a busy stream may send several revisions of a synced watcher in one response (WATCH-25).
    pub fn set_watch_gathering(&self, gathering: bool) {
        self.shared.hub().set_gathering(gathering);
    }

    /// Sets the bound for the events that wait in all streams together.
    pub fn set_event_bytes_max(&self, bytes: usize) {
        self.shared.hub().bound_outboxes(bytes);
    }
}

impl WatchStream {
    /// Opens a stream without watchers.
    pub(crate) fn open(shared: Arc<SharedState>, client: ClientContext) -> WatchStream {
        let catchup = shared.queues.catchup.clone();
        let on_capacity = Arc::new(move || catchup.extend([()]));
        let (id, outbox) = shared.hub().open_stream(shared.now_ms(), on_capacity);
        // The state's stage may be asleep until after the stream's first progress notification is due.
        shared.queues.state.extend([StateMessage::Wake]);
        // The state's stage may have closed the hub before this stream was in it.
        if shared.life.is_ended() {
            outbox.close();
        }
        WatchStream {
            shared,
            client,
            id,
            outbox,
            unsent: Mutex::default(),
            failure: OnceLock::new(),
            last_identity: Mutex::default(),
        }
    }

    /// Handles one request of the client. The answer comes out of [`WatchStream::next`].
    pub async fn request(&self, request: pb::WatchRequest) {
        self.request_as(&self.client, &request).await;
    }

    /// Handles a request of `client`, or refuses it.
    pub(crate) async fn take(&self, client: &ClientContext, input: &WatchInput) {
        match &input.refusal {
            Some(reason) => self.refuse(reason).await,
            None => self.request_as(client, &input.request).await,
        }
    }

    async fn request_as(&self, client: &ClientContext, request: &pb::WatchRequest) {
        poll_fn(|cx| self.outbox.poll_answerable(cx)).await;
        // A request without a kind, or of an unknown kind, is ignored (WATCH-1).
        match &request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(client, create).await,
            Some(RequestUnion::CancelRequest(cancel)) => {
                self.with_hub(|hub, now| hub.cancel(self.id, cancel.watch_id, now));
            }
            Some(RequestUnion::ProgressRequest(_)) => self.with_hub(|hub, _| hub.progress(self.id)),
            None => {}
        }
    }

    /// Answers a request for a watcher with a refusal, in its turn.
    pub async fn refuse(&self, reason: &str) {
        poll_fn(|cx| self.outbox.poll_answerable(cx)).await;
        self.with_hub(|hub, now| hub.refuse(self.id, reason, now));
    }

    /// Creates a watcher, if the caller may read its keys (WATCH-11, WATCH-12). The check runs under the hub's lock,
    /// so if the right ends later, the watcher is already there to be ended.
    async fn create(&self, client: &ClientContext, create: &pb::WatchCreateRequest) {
        let auth = &self.shared.auth.users;
        let by = if create.start_revision < 0 { Ok(None) } else { self.identify(client).await };
        // The token may be good, but the member could not catch up to find it. Clients give up a watcher that is
        // refused, and resume those of a stream that ends as unavailable.
        if let Err(error) = by
            && error.code == errors::STOPPED.code
        {
            self.failure.get_or_init(|| error);
            return self.outbox.close();
        }
        self.with_hub(|hub, now| {
            let checked = by.and_then(|by| {
                if auth.enabled() && create.start_revision >= 0 {
                    needs::watch(&auth.auth().grants(by.as_ref()), create)?;
                }
                Ok(by.map(|by| by.user))
            });
            match checked {
                Ok(owner) => hub.create_for(owner, self.id, create, now),
                Err(error) => hub.refuse(self.id, cancel_reason(error), now),
            }
        });
    }

    /// Returns the caller. A token that has expired on this stream still names its user, until users or roles change.
    /// That reveals nothing new: the stream could have created the same watcher while the token was valid.
    async fn identify(&self, client: &ClientContext) -> Result<Option<Identity>, RpcError> {
        let identified = self.shared.auth.identity(client).await;
        let mut last_identity = self.last_identity.lock();
        match identified {
            Ok(identity) => last_identity.clone_from(&identity),
            Err(errors::INVALID_AUTH_TOKEN) if last_identity.is_some() => {}
            Err(error) => return Err(error),
        }
        Ok(last_identity.clone())
    }

    /// Waits for the next response. Returns `None` once the member has stopped, or could not look up the caller's
    /// token. The caller may drop this future while it waits.
    pub async fn next(&self) -> Option<serve::WatchResponse> {
        if let Some(message) = self.unsent.lock().pop_front() {
            return Some(message);
        }
        if let Some(end_ms) = self.outbox.pause(self.shared.now_ms()) {
            let end = self.shared.clock.instant_at(end_ms);
            timeout_at(end.into(), poll_fn(|cx| self.outbox.poll_urgent(cx))).await.ok();
            self.outbox.join();
        }
        poll_fn(|cx| self.outbox.poll_pop(cx)).await.and_then(|out| self.respond(out))
    }

    /// Takes the watchers out of the hub, unless they cannot move. The responses that they have got remain.
    pub(crate) fn detach(&self) -> Option<DetachedWatchers> {
        if self.failure.get().is_some() {
            return None;
        }
        let mut stream = None;
        self.with_hub(|hub, _| stream = MovedStream::detach(hub, self.id));
        let applied_index = self.shared.raft.applied_index.load(Ordering::Acquire);
        Some(DetachedWatchers { stream: stream?, applied_index })
    }

    /// Continues watchers in this new stream. Returns false if this member does not catch up with them in a moment.
    pub(crate) async fn attach(&self, watchers: &DetachedWatchers) -> bool {
        let shared = &self.shared;
        let may = |owner: Option<&str>, key: &[u8], end: &[u8]| match shared.options.auth.revoke_watches {
            true => shared.auth.users.auth().grants_now(owner).read(key, end).map_err(cancel_reason),
            false => Ok(()),
        };
        for _ in 0..ATTACH_ATTEMPTS {
            let has_applied = shared.raft.applied_index.load(Ordering::Acquire) >= watchers.applied_index;
            if has_applied && shared.hub().revision() >= watchers.stream.revision {
                self.with_hub(|hub, _| watchers.stream.attach(hub, self.id, &may));
                return true;
            }
            sleep(ATTACH_PAUSE).await;
        }
        false
    }

    /// Names the client in reports of watchers that lag.
    pub fn set_address(&self, address: Arc<str>) {
        self.shared.hub().set_address(self.id, address);
    }

    /// Returns why [`WatchStream::next`] has returned `None`.
    pub(crate) fn end_reason(&self) -> RpcError {
        self.failure.get().copied().unwrap_or(errors::STOPPED)
    }

    /// Returns the next response, if there is one already.
    pub fn ready(&self) -> Option<serve::WatchResponse> {
        if let Some(message) = self.unsent.lock().pop_front() {
            return Some(message);
        }
        self.outbox.pop_ready().and_then(|out| self.respond(out))
    }

    /// Returns the first message of a response, and keeps the others for later.
    fn respond(&self, out: OutboxItem) -> Option<serve::WatchResponse> {
        let shared = &self.shared;
        let header = shared.cluster.header_at(0);
        let mut unsent = self.unsent.lock();
        let send =
            |out: OutboxItem| out.respond(header, shared.cluster.settings.fragment_bytes(), &mut unsent);
        self.outbox.split(out, || shared.now_ms(), send);
        unsent.pop_front()
    }

    /// Runs a change of the hub. `now` is the store's revision. It is read under the hub's lock, so no revision falls
    /// between it and the change (WATCH-7).
    fn with_hub(&self, change: impl FnOnce(&mut Hub, i64)) {
        let (wakers, lagging) = {
            let mut hub = self.shared.hub();
            let now = self.shared.reads.reader.revision().unwrap_or(hub.revision()).max(hub.revision());
            change(&mut hub, now);
            (hub.take_wakers(), hub.wants_plan())
        };
        wake_all(wakers);
        if lagging {
            self.shared.queues.catchup.extend([()]);
        }
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        let Some(mut hub) = self.shared.hub.lock_if_intact() else { return };
        hub.close_stream(self.id);
        let more = hub.wants_plan();
        drop(hub);
        if more {
            self.shared.queues.catchup.extend([()]);
        }
    }
}
