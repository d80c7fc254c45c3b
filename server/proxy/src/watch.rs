// SPDX-License-Identifier: Apache-2.0
//! A client's Watch stream.
//!
//! Owns      the ids of its watchers, their tasks, and the answer to a progress request.
//! Holds     1. watchers are created in the order of their requests, and nothing follows a cancellation;
//!           2. progress names a revision that all watchers have reached, and that none has passed.
//! Never     talks to a member: its watchers do.

use crate::{
    codec::{ResponseChunks, decode, frame},
    feeds::{Caller, SharedWatches, WatchSpec, last_event, revision},
    memory::{MemoryGuard, MemoryShare},
    namespace::Namespace,
    watcher::ClientWatcher,
};
use bytes::Bytes;
use cairn_client::outdated_stream_token;
use cairn_proto::{
    errors,
    etcdserverpb::{self as pb, WatchResponse, watch_request::RequestUnion},
};
use futures_util::{StreamExt as _, stream};
use prost::Message as _;
use std::{
    collections::{HashMap, HashSet, VecDeque},
    sync::Arc,
};
use tokio::{
    sync::{Notify, mpsc},
    task::JoinHandle,
};
use tonic::{Status, Streaming, metadata::MetadataMap};

/// The id in a refusal, and in the answer to a progress request.
const NO_ID: i64 = -1;
const WATCHERS_MAX: usize = 10_000;
/// The memory of a watcher without its keys: its task, its watch on a member, and its feed.
const WATCHER_BYTES: usize = 16 << 10;
/// A watcher and its feed keep the request, and it is encoded for the member.
const REQUEST_COPIES: usize = 3;
/// Responses of all watchers that wait for the client.
const QUEUED_MAX: usize = 16;
const FRAGMENT_BYTES: usize = 1 << 20;
/// The watchers are asked this often for one progress request. Then it stays unanswered, as on a busy member.
const PROGRESS_ROUNDS_MAX: u32 = 8;

/// Why the proxy does not create a watcher. Its text is the `cancel_reason`.
#[derive(Debug, thiserror::Error)]
enum CreateError {
    #[error("{}", errors::CANCEL_WATCHER_DUPLICATE_ID.text)]
    DuplicateId,
    #[error("a stream through the proxy has at most {WATCHERS_MAX} watchers")]
    TooMany,
    #[error(
        "too many watchers: this client has used up its share of the proxy's memory budget; cancel watchers, or raise \
         the proxy's --memory-budget-bytes"
    )]
    NoMemory,
}

/// A response of a watcher, with the watcher's id and its task. A client may give an id to a later watcher.
type WatcherMessage = (i64, tokio::task::Id, Result<(WatchResponse, Option<MemoryGuard>), Status>);

struct WatchStream {
    feeds: Arc<SharedWatches>,
    namespace: Namespace,
    caller: Caller,
    is_go_client: bool,
    memory: Arc<dyn MemoryShare>,
    watchers: HashMap<i64, WatcherTask>,
    next_id: i64,
    sender: mpsc::Sender<WatcherMessage>,
    receiver: mpsc::Receiver<WatcherMessage>,
    ready: VecDeque<WatchResponse>,
    /// The header of the last response, and the newest revision that any watcher has shown to the client.
    header: pb::ResponseHeader,
    sent_revision: i64,
    progress: Option<PendingProgress>,
}

struct WatcherTask {
    task: JoinHandle<()>,
    progress_wanted: Arc<Notify>,
    fragments: bool,
    _memory: MemoryGuard,
}

impl Drop for WatcherTask {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// A progress request that waits for watchers.
struct PendingProgress {
    missing: HashSet<i64>,
    lowest: i64,
    round: u32,
}

pub(crate) fn serve(
    feeds: Arc<SharedWatches>,
    namespace: Namespace,
    metadata: &MetadataMap,
    requests: Streaming<Bytes>,
    memory: Arc<dyn MemoryShare>,
) -> ResponseChunks {
    let names = ["token", "authorization", "hasleader"].into_iter();
    let caller = names.filter_map(|name| Some((name, metadata.get(name)?.clone()))).collect();
    let (sender, receiver) = mpsc::channel(QUEUED_MAX);
    let watch = WatchStream {
        feeds,
        namespace,
        caller,
        is_go_client: metadata.contains_key("client-api-version"),
        memory,
        watchers: HashMap::new(),
        next_id: 0,
        sender,
        receiver,
        ready: VecDeque::new(),
        header: pb::ResponseHeader::default(),
        sent_revision: 0,
        progress: None,
    };
    let chunks = stream::try_unfold((watch, requests.fuse()), |(mut watch, mut requests)| async move {
        loop {
            if let Some(response) = watch.ready.pop_front() {
                return Ok(Some((frame(&response), (watch, requests))));
            }
            tokio::select! {
                Some(request) = requests.next() => watch.on_request(decode(request?)?).await?,
                Some(message) = watch.receiver.recv() => watch.on_response(message)?,
            }
        }
    });
    chunks.boxed()
}

impl WatchStream {
    async fn on_request(&mut self, request: pb::WatchRequest) -> Result<(), Status> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(create).await?,
            Some(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }))
                if self.watchers.contains_key(&watch_id) =>
            {
                self.end(WatchResponse { canceled: true, ..self.response(watch_id) });
            }
            Some(RequestUnion::ProgressRequest(_)) => self.request_progress(0),
            _ => {}
        }
        Ok(())
    }

    fn response(&self, watch_id: i64) -> WatchResponse {
        WatchResponse { header: Some(self.header), watch_id, ..Default::default() }
    }

    async fn create(&mut self, mut create: pb::WatchCreateRequest) -> Result<(), Status> {
        let requested_id = std::mem::take(&mut create.watch_id);
        let fragments = std::mem::take(&mut create.fragment);
        let memory = match self.admit(requested_id, &create) {
            Ok(memory) => memory,
            Err(error) => {
                let cancel_reason = error.to_string();
                let rejection =
                    WatchResponse { created: true, canceled: true, cancel_reason, ..self.response(NO_ID) };
                self.ready.push_back(rejection);
                return Ok(());
            }
        };
        if create.key.is_empty() {
            create.key = Bytes::from_static(&[0]);
        }
        self.namespace.range(&mut create.key, &mut create.range_end);
        let start_revision = std::mem::take(&mut create.start_revision);
        let subject = WatchSpec { caller: self.caller.clone(), create };
        let (mut created, watcher) =
            ClientWatcher::open(self.feeds.clone(), subject, start_revision, self.memory.clone()).await?;
        self.check_token(&created)?;
        if let Some(watcher) = watcher {
            created.watch_id = if requested_id == 0 { self.free_id() } else { requested_id };
            self.header = created.header.unwrap_or_default();
            self.sent_revision = self.sent_revision.max(revision(&created));
            let progress_wanted = Arc::new(Notify::new());
            let task =
                tokio::spawn(run(watcher, created.watch_id, progress_wanted.clone(), self.sender.clone()));
            if let Some(progress) = &mut self.progress {
                progress.missing.insert(created.watch_id);
                progress_wanted.notify_one();
            }
            self.watchers
                .insert(created.watch_id, WatcherTask { task, progress_wanted, fragments, _memory: memory });
        }
        self.ready.push_back(created);
        Ok(())
    }

    /// Ends a stream whose token was good and is now refused, if its client then resumes it.
    fn check_token(&self, response: &WatchResponse) -> Result<(), Status> {
        if self.is_go_client
            && !self.watchers.is_empty()
            && let Some(status) = outdated_stream_token(&response.cancel_reason)
        {
            return Err(status);
        }
        Ok(())
    }

    /// Returns the memory of a new watcher.
    fn admit(&self, requested_id: i64, create: &pb::WatchCreateRequest) -> Result<MemoryGuard, CreateError> {
        if requested_id != 0 && self.watchers.contains_key(&requested_id) {
            return Err(CreateError::DuplicateId);
        }
        if self.watchers.len() >= WATCHERS_MAX {
            return Err(CreateError::TooMany);
        }
        let request_bytes = create.key.len() + create.range_end.len() + size_of_val(&create.filters[..]);
        let memory = self.memory.try_reserve_watcher(WATCHER_BYTES + REQUEST_COPIES * request_bytes);
        memory.ok_or(CreateError::NoMemory)
    }

    fn free_id(&mut self) -> i64 {
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    fn on_response(&mut self, (watch_id, task, response): WatcherMessage) -> Result<(), Status> {
        let Some(running) = self.watchers.get(&watch_id).filter(|running| running.task.id() == task) else {
            return Ok(());
        };
        let (mut response, _memory) = response?;
        self.check_token(&response)?;
        self.header = response.header.unwrap_or(self.header);
        if response.canceled {
            self.end(WatchResponse { watch_id, ..response });
        } else if response.watch_id == NO_ID {
            self.on_progress(watch_id, revision(&response));
        } else {
            response.watch_id = watch_id;
            self.sent_revision =
                self.sent_revision.max(last_event(&response).unwrap_or_else(|| revision(&response)));
            self.namespace
                .strip_pairs(response.events.iter_mut().flat_map(|e| e.kv.iter_mut().chain(&mut e.prev_kv)));
            if running.fragments { self.push_fragments(response) } else { self.ready.push_back(response) }
        }
        Ok(())
    }

    fn end(&mut self, last: WatchResponse) {
        let watch_id = last.watch_id;
        self.watchers.remove(&watch_id);
        self.ready.push_back(last);
        self.on_progress(watch_id, i64::MAX);
    }

    fn push_fragments(&mut self, mut response: WatchResponse) {
        let mut bytes = 0;
        for event in std::mem::take(&mut response.events) {
            if bytes > 0 && bytes + event.encoded_len() > FRAGMENT_BYTES {
                let events = std::mem::take(&mut response.events);
                self.ready.push_back(WatchResponse { events, fragment: true, ..response.clone() });
                bytes = 0;
            }
            bytes += event.encoded_len();
            response.events.push(event);
        }
        self.ready.push_back(response);
    }

    fn request_progress(&mut self, round: u32) {
        if round < PROGRESS_ROUNDS_MAX && !self.watchers.is_empty() {
            self.watchers.values().for_each(|running| running.progress_wanted.notify_one());
            self.progress = Some(PendingProgress {
                missing: self.watchers.keys().copied().collect(),
                lowest: i64::MAX,
                round,
            });
        }
    }

    fn on_progress(&mut self, watch_id: i64, reached: i64) {
        let is_complete = |progress: &mut PendingProgress| {
            if progress.missing.remove(&watch_id) {
                progress.lowest = progress.lowest.min(reached);
            }
            progress.missing.is_empty()
        };
        let Some(PendingProgress { lowest, round, .. }) = self.progress.take_if(is_complete) else { return };
        // A client resumes all watchers after this revision. One that has passed it would get events twice.
        if lowest < self.sent_revision || self.watchers.is_empty() {
            return self.request_progress(round + 1);
        }
        self.header.revision = lowest;
        self.sent_revision = lowest;
        self.ready.push_back(self.response(NO_ID));
    }
}

async fn run(
    mut watcher: ClientWatcher,
    id: i64,
    progress_wanted: Arc<Notify>,
    sender: mpsc::Sender<WatcherMessage>,
) {
    loop {
        let response = watcher.next(&progress_wanted).await;
        let goes_on = response.as_ref().is_ok_and(|(response, _)| !response.canceled);
        if sender.send((id, tokio::task::id(), response)).await.is_err() || !goes_on {
            return;
        }
    }
}
