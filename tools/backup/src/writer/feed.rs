// SPDX-License-Identifier: Apache-2.0
//! Asks the cluster for its changes.
//!
//! Owns      the pace of the requests, and their idle timeout.
//! Holds     1. the feed passes on whole revisions, each once and in order;
//!           2. it continues only while the cluster has the same history as the last revision that it passed on,
//!              and as the segments of other runs;
//!           3. once the buffer is full, it stops asking. The cluster then keeps nothing for it.
//! Never     touches the target.

use super::{
    BackupWriter,
    start::{ChainStart, Continuity, SavedEnd},
    status::{BackupEvent, Trouble},
};
use crate::{
    archive::name::Position,
    error::{BackupError, Result},
};
use cairn_insight::{ChangeBatch, ChangesRequest, ChangesResponse, ClockStep, RevisionFingerprint};
use prost::Message as _;
use std::{mem, time::Duration};
use tokio::{
    sync::{SemaphorePermit, mpsc::UnboundedSender, oneshot},
    time::{Instant, sleep, sleep_until},
};

/// A member that is silent for longer is left for the next. The time doubles with each round over all of them.
const FIRST_TIMEOUT: Duration = Duration::from_millis(1500);
const DOUBLINGS_MAX: usize = 8;
/// A near member may have far peers. So it also gets this many times what its last response took.
const LATENCY_FACTOR: u32 = 3;
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// An idle cluster gets an empty segment this often. It shows that the backup ran, and that the target works.
const HEARTBEAT: Duration = Duration::from_secs(60);
/// What an item takes from the buffer beyond its encoded size.
const ITEM_BYTES: usize = 512;

/// The changes of one response, or of the responses that one revision needs.
pub(crate) struct FeedItem<'b> {
    /// Empty if nothing has changed.
    pub batches: Vec<ChangeBatch>,
    pub to: Position,
    pub fingerprint: Option<RevisionFingerprint>,
    pub permit: SemaphorePermit<'b>,
    /// `upload` signals this once it has saved the item.
    pub waiter: Option<oneshot::Sender<()>>,
}

impl FeedItem<'_> {
    /// Returns whether it begins with all leases, users and roles, and so follows any index.
    pub(crate) fn has_whole_state(&self) -> bool {
        let state = self.batches.first().and_then(|batch| batch.state.as_ref());
        state.is_some_and(|state| state.has_all_leases && state.access.is_some())
    }
}

/// Why a chain ends.
#[derive(Clone, Copy)]
pub(super) enum FeedEnd {
    Stopped,
    /// The cluster has another history, or has compacted the next changes.
    Broken,
    /// A copy of the cluster writes the same timeline.
    Forked,
}

/// How far the feed has read.
struct FeedCursor {
    end: SavedEnd,
    request: ChangesRequest,
    compact_revision: i64,
    clock_steps: Vec<ClockStep>,
    /// The pages that no item has yet.
    batches: Vec<ChangeBatch>,
    /// One of them has something that the target lacks.
    has_unsaved: bool,
    /// The last one has reached the cluster's revision.
    is_present: bool,
}

impl FeedCursor {
    fn after(end: SavedEnd) -> FeedCursor {
        FeedCursor {
            end,
            request: ChangesRequest { after_revision: end.at.revision, ..Default::default() },
            compact_revision: 0,
            clock_steps: Vec::new(),
            batches: Vec::new(),
            has_unsaved: false,
            is_present: false,
        }
    }

    /// Takes a response for which [`SavedEnd::continuity`] has found that it continues the history.
    fn advance(&mut self, response: ChangesResponse) -> Result {
        let batch = response.batch.expect("the history continues");
        let state = batch.state.as_ref().ok_or_else(|| BackupError::other("the member sent no state"))?;
        self.is_present = state.revision == response.revision;
        // A page of a backlog ends in the past, so it gets the time of its last write.
        let written_ms = response.last.and_then(|last| Some(last.second? * 1000));
        let time_ms = if self.is_present { state.time_ms } else { written_ms.unwrap_or(self.end.at.time_ms) };

        let has_state = state.has_all_leases || !state.leases.is_empty() || state.access.is_some();
        self.has_unsaved |= !batch.changes.is_empty() || !batch.steps.is_empty() || has_state;
        // A compaction changes which history a point has, and a step of the clock which times can be restored.
        self.has_unsaved |= state.compact_revision != self.compact_revision;
        self.has_unsaved |= response.clock_steps.len() > self.clock_steps.len();
        self.compact_revision = state.compact_revision;
        self.clock_steps = response.clock_steps;

        self.request.after_revision = response.revision;
        self.request.next_sub = response.next_sub;
        // Without a cursor each page of a backlog has the whole state. So the names show where steps are missing.
        let is_backlog = state.has_all_leases && !self.is_present;
        self.request.cursor = if is_backlog { None } else { response.cursor };
        self.end.at = Position { revision: response.revision, index: state.index, time_ms };
        self.end.fingerprint = response.last;
        // A history gets its id once all members are upgraded, and its line goes on.
        let history_id = response.history_id.unwrap_or(self.end.history_id);
        let saved_id = self.end.history_id;
        assert!(
            saved_id == 0 || saved_id == history_id,
            "a chain has one history: {saved_id:x}, not {history_id:x}"
        );
        self.end.history_id = history_id;
        self.batches.push(batch);
        Ok(())
    }

    /// Returns the pages since the last call, or none if they have nothing new and no segment `is_due`.
    fn take_batches(&mut self, is_due: bool) -> Vec<ChangeBatch> {
        let batches = mem::take(&mut self.batches);
        let has_unsaved = mem::take(&mut self.has_unsaved);
        if has_unsaved || is_due { batches } else { Vec::new() }
    }
}

impl BackupWriter {
    /// Passes on the changes after `start`, until the history breaks or the backup stops.
    pub(super) async fn feed<'b>(
        &'b self,
        start: &ChainStart,
        items: UnboundedSender<FeedItem<'b>>,
    ) -> Result<FeedEnd> {
        let mut cursor = FeedCursor::after(start.saved);
        let mut heartbeat_at = Instant::now();
        let mut waiter = None;
        loop {
            let began = Instant::now();
            if let Some(segment) = self.find_unexplained(start.line).await? {
                self.status.report(BackupEvent::Forked(segment))?;
                return Ok(FeedEnd::Forked);
            }
            // These two are read before the request, so that its response is newer than the stop or the base.
            let is_last = self.is_stopping.get();
            waiter = self.segment_waiter.take().or(waiter);
            let response = self.request_until_success(&cursor.request).await?;
            if cursor.end.continuity(start.line, &response) != Continuity::Continues {
                return Ok(FeedEnd::Broken);
            }
            cursor.advance(response)?;
            self.history_id.set(cursor.end.history_id);
            self.clock_steps.borrow_mut().clone_from(&cursor.clock_steps);
            let ends_inside_revision = cursor.request.next_sub > 0;
            if ends_inside_revision {
                continue;
            }
            let is_segment_due = began >= heartbeat_at || waiter.is_some();
            let batches = cursor.take_batches(is_segment_due);
            if !batches.is_empty() {
                heartbeat_at = began + HEARTBEAT;
            }
            let permit = self.reserve(&batches).await;
            let SavedEnd { at: to, fingerprint, .. } = cursor.end;
            let sent = items.send(FeedItem { batches, to, fingerprint, permit, waiter: waiter.take() });
            let has_caught_up_to_stop = is_last && cursor.is_present;
            if sent.is_err() || has_caught_up_to_stop {
                return Ok(FeedEnd::Stopped);
            }
            if cursor.is_present && !self.is_stopping.get() {
                sleep_until(began + self.options.interval).await;
            }
        }
    }

    /// Waits for room in the buffer. A revision that is larger than the buffer takes all of it.
    async fn reserve(&self, batches: &[ChangeBatch]) -> SemaphorePermit<'_> {
        let bytes = ITEM_BYTES + batches.iter().map(ChangeBatch::encoded_len).sum::<usize>();
        let permits = u32::try_from(bytes).unwrap_or(u32::MAX).min(self.options.buffer_bytes);
        self.buffer.acquire_many(permits).await.expect("nothing closes the buffer")
    }

    pub(super) async fn request_until_success(&self, request: &ChangesRequest) -> Result<ChangesResponse> {
        loop {
            let response = self.request_changes(request.clone()).await;
            self.status.set_error(Trouble::Cluster, response.as_ref().err())?;
            if response.is_ok() {
                return response;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Asks the same member as before, and after a failure each of the others once.
    pub(super) async fn request_changes(&self, mut request: ChangesRequest) -> Result<ChangesResponse> {
        if request.caller == 0 {
            request.caller = self.options.writer;
        }
        request.backup = Some(self.status.facts(self.target.clone()));
        for _ in 0..self.cluster.members() {
            if let Ok(response) = self.request_once(request.clone()).await {
                return Ok(response);
            }
        }
        self.request_once(request).await
    }

    async fn request_once(&self, request: ChangesRequest) -> Result<ChangesResponse> {
        let rounds = (self.feed_failures.get() / self.cluster.members().max(1)).min(DOUBLINGS_MAX);
        let timeout = FIRST_TIMEOUT * (1 << rounds) + LATENCY_FACTOR * self.feed_latency.get();
        let timeout = timeout.min(self.options.request_timeout.max(FIRST_TIMEOUT));
        let began = Instant::now();
        let response = self.cluster.changes(request, timeout).await;
        if response.is_ok() {
            self.feed_failures.set(0);
            self.feed_latency.set(began.elapsed());
        } else {
            self.feed_failures.update(|failures| failures + 1);
        }
        response
    }
}
