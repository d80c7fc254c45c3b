// SPDX-License-Identifier: Apache-2.0
//! Writes the feed's changes as segments.
//!
//! Owns      which changes go into one object, and the thread that encodes a large object.
//! Holds     1. a segment is written after the one before it, so a kill leaves no hole;
//!           2. a whole state begins a segment, and the name says so.
//! Never     gives up on a segment.

use super::{BackupWriter, feed::FeedItem, start::ChainStart, status::Trouble};
use crate::{
    archive::{
        name::{ObjectId, ObjectName, Position, SegmentId},
        object::{CONTENT_BYTES, ObjectContent, ObjectLabel, SMALL_BYTES_MAX},
    },
    error::{BackupError, Result},
};
use bytes::Bytes;
use prost::Message as _;
use std::{thread, time::Duration};
use tokio::{
    sync::{mpsc::UnboundedReceiver, oneshot},
    time::{Instant, sleep},
};

const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The threads that encode a base yield to members on the same machine.
const BASE_NICENESS: i32 = 19;

/// The items of the feed, of which those that have waited together become one.
struct ItemQueue<'b> {
    items: UnboundedReceiver<FeedItem<'b>>,
    /// It was taken from `items`, but must begin a segment.
    next: Option<FeedItem<'b>>,
}

impl<'b> ItemQueue<'b> {
    async fn next_merged(&mut self) -> Option<FeedItem<'b>> {
        let mut merged = match self.next.take() {
            Some(item) => item,
            None => self.items.recv().await?,
        };
        while merged.permit.num_permits() < CONTENT_BYTES {
            let Ok(mut item) = self.items.try_recv() else { break };
            if item.has_whole_state() {
                self.next = Some(item);
                break;
            }
            merged.batches.append(&mut item.batches);
            merged.to = item.to;
            merged.fingerprint = item.fingerprint;
            merged.permit.merge(item.permit);
            merged.waiter = item.waiter.or(merged.waiter);
        }
        Some(merged)
    }
}

impl BackupWriter {
    /// Ends once the feed has ended, and all its changes are saved.
    pub(super) async fn upload(&self, start: &ChainStart, items: UnboundedReceiver<FeedItem<'_>>) -> Result {
        let mut queue = ItemQueue { items, next: None };
        let mut from = Position { revision: start.saved.at.revision, index: 0, time_ms: 0 };
        while let Some(item) = queue.next_merged().await {
            if item.batches.is_empty() {
                self.status.confirm(item.to);
                continue;
            }
            if item.has_whole_state() {
                // Index 0 in the name lets the segment follow any index.
                from.index = 0;
            }
            let saved = self.status.chain().saved.unwrap_or(start.saved.at);
            assert_eq!(from.revision, saved.revision, "a segment begins where the last saved one ends");
            let segment = SegmentId { to: item.to, from, writer: self.options.writer };
            let name = ObjectName(start.line, ObjectId::Segment(segment));
            let mut label = ObjectLabel { last: item.fingerprint, ..self.label() };
            label.clock_steps = self.clock_steps.borrow().clone();
            label.clock_steps.retain(|step| !self.clock_steps_of_base.borrow().contains(step));
            let content = ObjectContent { batches: item.batches, compacted_parts: 0 };
            let object = self.encode(name, content, label).await?;
            self.put_until_saved(name, &object).await?;
            // Only a durable segment may move the point that the backup reports.
            self.status.note_segment(item.to, object.len() as u64);
            if let Some(waiter) = item.waiter {
                // The base may have failed.
                waiter.send(()).ok();
            }
            from = Position { time_ms: 0, ..item.to };
        }
        Ok(())
    }

    async fn put_until_saved(&self, name: ObjectName, object: &Bytes) -> Result {
        loop {
            let began = Instant::now();
            let saved = self.storage.put(name, object.clone()).await;
            self.status.set_error(Trouble::Target, saved.as_ref().err())?;
            if saved.is_ok() {
                self.upload_latency.set(began.elapsed());
                return Ok(());
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns what each object of the chain has in its header.
    pub(super) fn label(&self) -> ObjectLabel {
        ObjectLabel { history_id: self.history_id.get(), ..ObjectLabel::default() }
    }

    pub(super) async fn encode(
        &self,
        name: ObjectName,
        content: ObjectContent,
        label: ObjectLabel,
    ) -> Result<Bytes> {
        if content.encoded_len() <= SMALL_BYTES_MAX {
            return Ok(self.options.encoder.encode(name, &content, label)?);
        }
        let (sender, encoded) = oneshot::channel();
        let encoder = self.options.encoder.clone();
        // A thread of the pool could not raise its priority again.
        thread::Builder::new().name("encode".into()).spawn(move || {
            if matches!(name.1, ObjectId::Part(..)) {
                // On Linux this changes only the calling thread. Without it the base is still right.
                rustix::process::setpriority_process(None, BASE_NICENESS).ok();
            }
            // The chain may have ended.
            drop(sender.send(encoder.encode(name, &content, label)));
        })?;
        Ok(encoded.await.map_err(BackupError::external)??)
    }
}
