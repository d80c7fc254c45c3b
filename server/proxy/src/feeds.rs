// SPDX-License-Identifier: Apache-2.0
//! Watches on members, and their sharing. A feed is one such watch that many watchers read.
//!
//! Owns      the feeds, by what they watch and with whose token.
//! Holds     1. a watcher only joins a feed that has not passed the next revision that the watcher needs;
//!           2. a feed never waits for a watcher. One that falls behind loses its place;
//!           3. a feed ends with its last watcher, or when its events find no memory.
//! Never     shares between different tokens.

use crate::{
    codec::{decode, encode},
    memory::MemoryShare,
    responses::{self, MemoryPayer},
    upstream::{UPSTREAM_TIMEOUT, Upstream},
};
use bytes::Bytes;
use cairn_proto::etcdserverpb::{self as pb, WatchResponse, watch_request::RequestUnion};
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};
use tokio::{
    sync::{Semaphore, broadcast, mpsc},
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Status,
    metadata::{AsciiMetadataValue, MetadataMap},
};
use tracing::debug;

/// A watcher may be this many responses behind its feed.
const BEHIND_MAX: usize = 64;
/// This many watches are closed at a time; more wait.
const CLOSING_MAX: usize = 64;
static CLOSING: Semaphore = Semaphore::const_new(CLOSING_MAX);

/// The metadata that decides what a member shows to a watcher.
pub(crate) type Caller = Vec<(&'static str, AsciiMetadataValue)>;

/// What two watchers must have in common to share a feed.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct WatchSpec {
    pub caller: Caller,
    /// Without an id, a start revision or fragments.
    pub create: pb::WatchCreateRequest,
}

/// Where a watcher's responses come from.
pub(crate) struct WatchSource {
    requests: mpsc::Sender<Bytes>,
    responses: WatchResponses,
}

enum WatchResponses {
    Own(responses::ResponseReader),
    Ended,
    Shared(broadcast::Receiver<WatchResponse>),
}

struct SharedWatch {
    /// The feed will bring every event from this revision on.
    next: i64,
    requests: mpsc::Sender<Bytes>,
    watchers: broadcast::Sender<WatchResponse>,
}

pub(crate) struct SharedWatches {
    pub upstream: Arc<Upstream>,
    all: Mutex<HashMap<WatchSpec, SharedWatch>>,
    events_saved: AtomicUsize,
    memory: Arc<dyn MemoryShare>,
}

impl SharedWatches {
    pub(crate) fn new(upstream: Arc<Upstream>, memory: Arc<dyn MemoryShare>) -> SharedWatches {
        SharedWatches { upstream, memory, all: Mutex::default(), events_saved: AtomicUsize::new(0) }
    }

    /// Returns how many watchers the members are spared now, and how many events so far.
    pub(crate) fn saved(&self) -> (usize, usize) {
        let watchers =
            self.all.lock().values().map(|feed| feed.watchers.receiver_count().saturating_sub(1)).sum();
        (watchers, self.events_saved.load(Relaxed))
    }

    /// Opens a watch on a member. Also returns the member's first response, which may be a refusal.
    pub(crate) async fn open(
        &self,
        spec: &WatchSpec,
        start_revision: i64,
        memory: &dyn MemoryShare,
    ) -> Result<(WatchSource, WatchResponse), Status> {
        let mut metadata = MetadataMap::new();
        for (name, value) in &spec.caller {
            metadata.insert(*name, value.clone());
        }
        let create = pb::WatchCreateRequest { start_revision, ..spec.create.clone() };
        let (requests, later) = mpsc::channel(1);
        let all =
            stream::iter([request(RequestUnion::CreateRequest(create))]).chain(ReceiverStream::new(later));
        let stream = self.upstream.call("/etcdserverpb.Watch/Watch", &metadata, all.boxed(), memory).await?;
        let mut source = WatchSource { requests, responses: WatchResponses::Own(stream) };
        let created = source.next(MemoryPayer::Client(memory)).await?;
        Ok((source, created))
    }

    /// Replaces a watcher's own watch by a feed, if one fits. Without a feed, a watch that `is_current` becomes one.
    pub(crate) fn share(
        self: &Arc<Self>,
        spec: &WatchSpec,
        source: &mut WatchSource,
        next: i64,
        is_current: bool,
    ) {
        if source.is_shared() {
            return;
        }
        let mut all = self.all.lock();
        match all.get(spec) {
            Some(feed) if feed.next <= next => *source = feed.join(),
            None if is_current => {
                let feed = SharedWatch {
                    next,
                    requests: source.requests.clone(),
                    watchers: broadcast::Sender::new(BEHIND_MAX),
                };
                let own = std::mem::replace(source, feed.join());
                tokio::spawn(self.clone().pump(spec.clone(), own, feed.watchers.clone()));
                all.insert(spec.clone(), feed);
            }
            _ => {}
        }
    }

    /// Runs a feed. If it fails or is cancelled, each watcher opens a watch of its own and learns the reason there.
    async fn pump(
        self: Arc<Self>,
        spec: WatchSpec,
        mut source: WatchSource,
        watchers: broadcast::Sender<WatchResponse>,
    ) {
        loop {
            let response = tokio::select! {
                response = source.next(MemoryPayer::Shared(&*self.memory)) => response,
                () = watchers.closed() => break,
            };
            let response =
                response.inspect_err(|status| debug!(error = status.message(), "a shared watch ended"));
            let Some(response) = response.ok().filter(|response| !response.canceled) else { break };
            {
                let mut all = self.all.lock();
                let feed = all.get_mut(&spec).expect("only this task removes its feed");
                feed.next = feed.next.max(last_event(&response).unwrap_or(0) + 1);
                let events = response.events.len();
                let reached = watchers.send(response).unwrap_or(0);
                self.events_saved.fetch_add(events * reached.saturating_sub(1), Relaxed);
            }
            // The watchers run now. Otherwise a burst would put all of them behind.
            tokio::task::yield_now().await;
        }
        self.all.lock().remove(&spec);
    }
}

impl SharedWatch {
    fn join(&self) -> WatchSource {
        WatchSource {
            requests: self.requests.clone(),
            responses: WatchResponses::Shared(self.watchers.subscribe()),
        }
    }
}

impl WatchSource {
    pub(crate) fn is_shared(&self) -> bool {
        matches!(self.responses, WatchResponses::Shared(_))
    }

    /// Returns the next response. The future may be dropped without losing one.
    pub(crate) async fn next(&mut self, payer: MemoryPayer<'_>) -> Result<WatchResponse, Status> {
        let ended = || Status::unavailable("the proxy's watch on a member ended");
        match &mut self.responses {
            WatchResponses::Own(stream) => {
                let response: WatchResponse = decode(stream.message(payer).await?.ok_or_else(ended)?)?;
                if response.canceled {
                    self.responses = WatchResponses::Ended;
                }
                Ok(response)
            }
            WatchResponses::Ended => Err(ended()),
            WatchResponses::Shared(feed) => feed.recv().await.map_err(|_| ended()),
        }
    }

    pub(crate) fn request_progress(&self) {
        // A full queue already holds this request.
        self.requests.try_send(request(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}))).ok();
    }
}

/// Cancels a watch before its stream is reset. A member treats thousands of resets without responses between them as a
/// flood, and would end the connection that all clients of the proxy share.
impl Drop for WatchSource {
    fn drop(&mut self) {
        let WatchResponses::Own(mut stream) = std::mem::replace(&mut self.responses, WatchResponses::Ended)
        else {
            return;
        };
        let requests = self.requests.clone();
        let cancelled = async move {
            requests
                .send(request(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 })))
                .await
                .ok()?;
            while !decode::<WatchResponse>(stream.small_message().await.ok()??).ok()?.canceled {}
            Some(())
        };
        // Without a runtime the process is ending.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async {
                let _permit = CLOSING.acquire().await;
                timeout(UPSTREAM_TIMEOUT, cancelled).await
            });
        }
    }
}

fn request(request: RequestUnion) -> Bytes {
    encode(&pb::WatchRequest { request_union: Some(request) })
}

pub(crate) fn revision(response: &WatchResponse) -> i64 {
    response.header.as_ref().map_or(0, |header| header.revision)
}

/// Returns the revision of a response's last event.
pub(crate) fn last_event(response: &WatchResponse) -> Option<i64> {
    Some(response.events.last()?.kv.as_ref()?.mod_revision)
}
