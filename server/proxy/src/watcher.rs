// SPDX-License-Identifier: Apache-2.0
//! One watcher of a client of the proxy.
//!
//! Owns      the next revision that the client needs.
//! Holds     1. a member validates and authorizes every watcher: each begins with a watch of its own, and shares only
//!              afterwards;
//!           2. the client gets each event once and in order, also when the watcher changes its source.
//! Never     keeps events for a slow client: it reads them from a member again.

use crate::{
    feeds::{SharedWatches, WatchSource, WatchSpec, last_event, revision},
    memory::{MemoryGuard, MemoryShare},
    responses::{FREE_BYTES, MemoryPayer},
};
use cairn_client::Backoff;
use cairn_proto::{errors, etcdserverpb::WatchResponse};
use prost::Message as _;
use std::{sync::Arc, time::Duration};
use tokio::sync::Notify;
use tonic::{Code, Status};

/// A lost watch is opened again for this long at near members. Then the client's stream ends, and the client resumes it.
const REOPEN_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct ClientWatcher {
    feeds: Arc<SharedWatches>,
    spec: WatchSpec,
    source: WatchSource,
    next: i64,
    memory: Arc<dyn MemoryShare>,
}

impl ClientWatcher {
    /// Returns the member's first response, and the watcher unless the member refused it.
    pub(crate) async fn open(
        feeds: Arc<SharedWatches>,
        spec: WatchSpec,
        start_revision: i64,
        memory: Arc<dyn MemoryShare>,
    ) -> Result<(WatchResponse, Option<ClientWatcher>), Status> {
        let (source, created) = feeds.open(&spec, start_revision, &*memory).await?;
        if created.canceled {
            return Ok((created, None));
        }
        let next = if start_revision == 0 { revision(&created) + 1 } else { start_revision };
        let mut watcher = ClientWatcher { feeds, spec, source, next, memory };
        watcher.share(&created);
        Ok((created, Some(watcher)))
    }

    /// Returns the next response for the client. Meanwhile it asks the member for progress if the client does. A
    /// large response of a feed comes with the memory for the client's copy. Any other has that in its bytes.
    pub(crate) async fn next(
        &mut self,
        progress_wanted: &Notify,
    ) -> Result<(WatchResponse, Option<MemoryGuard>), Status> {
        loop {
            let response = tokio::select! {
                response = self.source.next(MemoryPayer::Client(&*self.memory)) => response,
                () = progress_wanted.notified() => {
                    self.source.request_progress();
                    continue;
                }
            };
            let mut response = match response {
                Ok(response) => response,
                Err(status) => self.reopen(status).await?,
            };
            if response.canceled {
                return Ok((WatchResponse { created: false, ..response }, None));
            }
            let has_update = !response.created && self.advance(&mut response);
            let copy_bytes = if self.source.is_shared() { response.encoded_len() } else { 0 };
            self.share(&response);
            if has_update && copy_bytes > FREE_BYTES {
                return Ok((response, Some(self.memory.reserve_response(copy_bytes).await)));
            } else if has_update {
                return Ok((response, None));
            }
        }
    }

    /// Drops what the client already has. Returns true if events or progress are left.
    fn advance(&mut self, response: &mut WatchResponse) -> bool {
        let next = self.next;
        let reached = last_event(response).unwrap_or_else(|| revision(response));
        self.next = next.max(reached + 1);
        if response.events.is_empty() {
            return reached + 1 >= next;
        }
        response.events.retain(|event| event.kv.as_ref().is_some_and(|pair| pair.mod_revision >= next));
        !response.events.is_empty()
    }

    fn share(&mut self, newest: &WatchResponse) {
        self.feeds.share(&self.spec, &mut self.source, self.next, self.next == revision(newest) + 1);
    }

    async fn reopen(&mut self, mut error: Status) -> Result<WatchResponse, Status> {
        let mut backoff = Backoff::new(self.feeds.upstream.allow_for_distance(REOPEN_TIMEOUT));
        // A member ends a watch with this text only after a long time without a leader.
        let has_lost_leader = error.message() == errors::NO_LEADER.text;
        while error.code() == Code::Unavailable {
            match self.feeds.open(&self.spec, self.next, &*self.memory).await {
                Ok((source, created)) => {
                    self.source = source;
                    return Ok(created);
                }
                Err(status) => error = status,
            }
            // A client that requires a leader wants to hear that no member has one.
            if has_lost_leader && error.message() == errors::NO_LEADER.text || !backoff.wait().await {
                break;
            }
        }
        Err(error)
    }
}
