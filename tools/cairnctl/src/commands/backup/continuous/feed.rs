// SPDX-License-Identifier: Apache-2.0
//! Asks the cluster for its changes.
//!
//! Owns      the member that is asked, and the decision whether the cluster continues a line.
//! Holds     1. the feed passes on whole revisions, each once and in order;
//!           2. it goes on only while the cluster has the same history as the last revision that it passed on;
//!           3. once the buffer is full, it stops asking. The cluster then keeps nothing for it.
//! Never     touches the target, except to find where a line ends.

use super::{ContinuousBackup, status::Trouble};
use crate::{
    archive::{
        catalog::LineCatalog,
        name::{LineId, ObjectId, ObjectName, Position},
        object,
    },
    connect::{Client, Connector},
    failure::{Failure, Outcome},
};
use cairn_insight::{
    ChangeBatch, ChangesRequest, ChangesResponse, RevisionFingerprint, StateUpdate, message,
};
use prost::Message as _;
use std::time::Duration;
use tokio::{
    sync::{SemaphorePermit, mpsc::UnboundedSender, oneshot},
    time::{Instant, sleep, sleep_until},
};
use tonic::Code;

/// A member that is silent for longer is left for the next. The time doubles with each round over all of them.
const FIRST_TIMEOUT: Duration = Duration::from_millis(1500);
/// A near member may have far peers. So it also gets this many times what its last response took.
const LATENCY_FACTOR: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// An idle cluster gets an empty segment this often. It shows that the backup ran, and that the target works.
const HEARTBEAT: Duration = Duration::from_secs(60);
/// What an item takes from the buffer beyond its encoded size.
const ITEM_BYTES: usize = 512;

/// Where a chain begins.
pub struct ChainStart {
    pub line: LineId,
    /// Its index is 0, because the first update has all leases, users and roles.
    pub after: Position,
    fingerprint: Option<RevisionFingerprint>,
}

/// What one question has brought.
pub struct FeedItem<'b> {
    /// `None` if nothing has changed.
    pub batches: Option<Vec<ChangeBatch>>,
    pub to: Position,
    pub fingerprint: Option<RevisionFingerprint>,
    pub permit: SemaphorePermit<'b>,
    /// `upload` signals this once it has saved the item.
    pub waiter: Option<oneshot::Sender<()>>,
}

/// How the cluster stands to a saved revision.
#[derive(PartialEq)]
enum Continuity {
    Continues,
    /// The same history, but a compaction has removed the next changes.
    Gap,
    OtherHistory,
}

fn continuity(line: LineId, saved: Option<RevisionFingerprint>, response: &ChangesResponse) -> Continuity {
    let Some((saved, now)) = saved.zip(response.after).filter(|_| response.cluster_id == line.cluster_id)
    else {
        return Continuity::OtherHistory;
    };
    let same_second = saved.second.zip(now.second).map(|(saved, now)| saved == now);
    let same_change = saved.checksum.zip(now.checksum).map(|(saved, now)| saved == now);
    match (same_second, same_change, &response.batch) {
        (Some(false), ..) | (_, Some(false), _) | (None, _, None) => Continuity::OtherHistory,
        (.., None) => Continuity::Gap,
        (.., Some(_)) => Continuity::Continues,
    }
}

pub struct ChangeFeed<'b> {
    backup: &'b ContinuousBackup,
    connector: Connector,
    client: Option<Client>,
    failures: usize,
}

impl<'b> ChangeFeed<'b> {
    pub fn new(backup: &'b ContinuousBackup) -> ChangeFeed<'b> {
        ChangeFeed { backup, connector: backup.connector.clone(), client: None, failures: 0 }
    }

    /// Finds the line that the cluster continues, or begins a new one. The first call gives up at a failure.
    pub async fn find_start(&mut self, is_first: bool) -> Outcome<ChainStart> {
        loop {
            match self.try_find_start().await {
                Err(failure) if !is_first => {
                    self.backup.status.set_trouble(Trouble::Start, Some(&failure))?
                }
                found => return self.backup.status.set_trouble(Trouble::Start, None).and(found),
            }
            sleep(self.backup.interval.max(RETRY_PAUSE)).await;
        }
    }

    async fn try_find_start(&mut self) -> Outcome<ChainStart> {
        let catalog = self.backup.storage.list(None).await?;
        let now = self.ask_any(ChangesRequest::default()).await?;
        let present = |line| ChainStart {
            line,
            after: Position { revision: now.revision, ..Position::default() },
            fingerprint: now.last,
        };
        let lines = || catalog.lines.iter().rev().filter(|(line, _)| line.cluster_id == now.cluster_id);
        for (line, objects) in lines() {
            let Some(end) = self.end_of(*line, objects).await? else { continue };
            let response =
                self.ask_any(message!(ChangesRequest { after_revision: end.after.revision })).await?;
            match continuity(*line, end.fingerprint, &response) {
                Continuity::Continues => return Ok(end),
                Continuity::Gap => {
                    return self
                        .backup
                        .status
                        .report_gap(end.after.revision, now.revision)
                        .map(|()| present(*line));
                }
                Continuity::OtherHistory => {}
            }
        }
        let number = lines().next().map_or(1, |(line, _)| line.number.saturating_add(1));
        let line = LineId { cluster_id: now.cluster_id, number };
        if !catalog.lines.is_empty() {
            self.backup.status.report_new_line(line)?;
        }
        Ok(present(line))
    }

    /// Returns the end of the newest segment that is sound.
    async fn end_of(&self, line: LineId, objects: &LineCatalog) -> Outcome<Option<ChainStart>> {
        const SEGMENTS_TRIED_MAX: usize = 8;
        for segment in objects.segments.keys().rev().take(SEGMENTS_TRIED_MAX) {
            let name = ObjectName(line, ObjectId::Segment(*segment));
            let Some(bytes) = self.backup.storage.get(name).await? else { continue };
            match object::check(name, &bytes) {
                Ok((header, _)) => {
                    return Ok(Some(ChainStart {
                        line,
                        after: Position { index: 0, ..segment.to },
                        fingerprint: header.last,
                    }));
                }
                Err(fault) => self.backup.status.report_fault(name, &fault)?,
            }
        }
        Ok(None)
    }

    /// Passes on the changes after `start`, until the history breaks or the command stops.
    pub async fn run(&mut self, start: &ChainStart, items: UnboundedSender<FeedItem<'b>>) -> Outcome {
        let mut request = message!(ChangesRequest { after_revision: start.after.revision });
        let (mut fingerprint, mut time_ms, mut batches) =
            (start.fingerprint, start.after.time_ms, Vec::new());
        let (mut compact_revision, mut heartbeat_at, mut waiter) = (0, Instant::now(), None);
        loop {
            let (began, is_last) = (Instant::now(), self.backup.is_stopping.get());
            waiter = self.backup.segment_waiter.take().or(waiter);
            let response = self.ask_until_answered(&request).await?;
            if continuity(start.line, fingerprint, &response) != Continuity::Continues {
                return Ok(());
            }
            let batch = response.batch.expect("the history continues");
            let state: &StateUpdate =
                batch.state.as_ref().ok_or_else(|| Failure::error("the member sent no state"))?;
            let (index, is_present) = (state.index, state.revision == response.revision);
            let written_ms = response.last.and_then(|last| Some(last.second? * 1000));
            time_ms = if is_present { state.time_ms } else { written_ms.unwrap_or(time_ms) };
            let is_news = std::mem::replace(&mut compact_revision, state.compact_revision)
                != state.compact_revision
                || !(batch.changes.is_empty() && state.leases.is_empty() && state.access.is_none())
                || began >= heartbeat_at
                || waiter.is_some();
            (request.after_revision, request.next_sub, request.cursor) =
                (response.revision, response.next_sub, response.cursor);
            fingerprint = response.last;
            batches.push(batch);
            if response.next_sub > 0 {
                continue;
            }
            heartbeat_at = if is_news { began + HEARTBEAT } else { heartbeat_at };
            let batches = Some(std::mem::take(&mut batches)).filter(|_| is_news);
            let (to, permit) = (
                Position { revision: response.revision, index, time_ms },
                self.reserve(batches.as_deref()).await,
            );
            let item = FeedItem { batches, to, fingerprint, permit, waiter: waiter.take() };
            if items.send(item).is_err() || is_last && is_present {
                return Ok(());
            }
            if is_present && !self.backup.is_stopping.get() {
                sleep_until(began + self.backup.interval).await;
            }
        }
    }

    /// Waits for room in the buffer. A revision that is larger than the buffer takes all of it.
    async fn reserve(&self, batches: Option<&[ChangeBatch]>) -> SemaphorePermit<'b> {
        let bytes =
            ITEM_BYTES + batches.unwrap_or_default().iter().map(ChangeBatch::encoded_len).sum::<usize>();
        let permits = u32::try_from(bytes).unwrap_or(u32::MAX).min(self.backup.buffer_bytes);
        self.backup.buffer.acquire_many(permits).await.expect("nothing closes the buffer")
    }

    async fn ask_until_answered(&mut self, request: &ChangesRequest) -> Outcome<ChangesResponse> {
        loop {
            match self.ask_any(request.clone()).await {
                Ok(response) => {
                    return self.backup.status.set_trouble(Trouble::Cluster, None).map(|()| response);
                }
                Err(failure) => self.backup.status.set_trouble(Trouble::Cluster, Some(&failure))?,
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Asks the same member as before, and after a failure each of the others once.
    async fn ask_any(&mut self, mut request: ChangesRequest) -> Outcome<ChangesResponse> {
        (request.caller, request.backup) = (self.backup.writer, Some(self.backup.status.facts()));
        let (members, mut attempts) = (self.connector.endpoints.len().max(1), 0);
        loop {
            let rounds = (self.failures / members).min(8) as u32;
            let time = FIRST_TIMEOUT * 2_u32.pow(rounds) + LATENCY_FACTOR * self.backup.feed_latency.get();
            let time = time.min(self.backup.command_timeout.max(FIRST_TIMEOUT));
            let failure = match self.ask(request.clone(), time).await {
                Ok(response) => {
                    self.failures = 0;
                    return Ok(response);
                }
                Err(failure) => failure,
            };
            (self.client, self.failures, attempts) = (None, self.failures + 1, attempts + 1);
            self.connector.rotate();
            if attempts > members {
                return Err(failure);
            }
        }
    }

    async fn ask(&mut self, request: ChangesRequest, time: Duration) -> Outcome<ChangesResponse> {
        let client = match &self.client {
            Some(client) => client,
            None => self.client.insert(self.connector.connect_to_one().await?),
        };
        let began = Instant::now();
        let response = client.channel.idle_timeout(time, client.history().changes(request)).await;
        match response.map_err(|_| Failure::deadline())? {
            Ok(response) => {
                self.backup.feed_latency.set(began.elapsed());
                Ok(response.into_inner())
            }
            Err(status) if status.code() == Code::Unimplemented => Err(Failure::error(
                "this server is etcd or an older Cairn: it offers only backups without --continuous",
            )),
            Err(status) => Err(status.into()),
        }
    }
}
