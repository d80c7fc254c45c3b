// SPDX-License-Identifier: Apache-2.0
//! Writes the feed's changes as segments.
//!
//! Owns      which changes go into one object, and the thread that encodes an object.
//! Holds     a segment is written after the one before it, so a kill leaves no hole.
//! Never     gives up on a segment.

use super::{
    ContinuousBackup,
    feed::{ChainStart, FeedItem},
    status::Trouble,
};
use crate::{
    archive::{
        name::{ObjectId, ObjectName, Position, SegmentId},
        object::{CONTENT_BYTES, ObjectContent},
    },
    failure::{Failure, Outcome},
};
use bytes::Bytes;
use cairn_insight::RevisionFingerprint;
use std::{thread, time::Duration};
use tokio::{
    sync::{mpsc::UnboundedReceiver, oneshot},
    time::{Instant, sleep},
};

const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The threads that encode a base yield to members on the same machine.
const BASE_NICENESS: i32 = 19;

impl ContinuousBackup {
    /// Ends once the feed has ended, and all its changes are saved.
    pub(super) async fn upload(
        &self,
        start: &ChainStart,
        mut items: UnboundedReceiver<FeedItem<'_>>,
    ) -> Outcome {
        let mut from = Position { time_ms: 0, ..start.after };
        while let Some(mut last) = items.recv().await {
            let mut batches = last.batches.take();
            while last.permit.num_permits() < CONTENT_BYTES
                && let Ok(mut next) = items.try_recv()
            {
                next.batches.take().into_iter().for_each(|more| batches.get_or_insert_default().extend(more));
                next.permit.merge(last.permit);
                next.waiter = next.waiter.or(last.waiter);
                last = next;
            }
            let Some(batches) = batches else {
                self.status.confirm(last.to);
                continue;
            };
            let segment = SegmentId { to: last.to, from, writer: self.writer };
            let name = ObjectName(start.line, ObjectId::Segment(segment));
            let object =
                self.encode(name, ObjectContent { batches, compacted_parts: 0 }, last.fingerprint).await?;
            let mut began = Instant::now();
            while let Err(failure) = self.storage.put(name, object.clone()).await {
                self.status.set_trouble(Trouble::Target, Some(&failure))?;
                sleep(RETRY_PAUSE).await;
                began = Instant::now();
            }
            self.upload_latency.set(began.elapsed());
            self.status.set_trouble(Trouble::Target, None)?;
            self.status.note_segment(last.to, object.len() as u64);
            if let Some(waiter) = last.waiter {
                // The base may have failed.
                waiter.send(()).ok();
            }
            from = Position { time_ms: 0, ..last.to };
        }
        Ok(())
    }

    pub(super) async fn encode(
        &self,
        name: ObjectName,
        content: ObjectContent,
        last: Option<RevisionFingerprint>,
    ) -> Outcome<Bytes> {
        let ((sender, encoded), encoder) = (oneshot::channel(), self.encoder.clone());
        // A thread of the pool could not raise its priority again.
        thread::Builder::new().name("encode".into()).spawn(move || {
            if matches!(name.1, ObjectId::Part(..)) {
                // On Linux this changes only the calling thread. Without it the base is still right.
                rustix::process::setpriority_process(None, BASE_NICENESS).ok();
            }
            // The chain may have ended.
            drop(sender.send(encoder.encode(name, &content, last)));
        })?;
        Ok(encoded.await.map_err(|error| Failure::error(error.to_string()))??)
    }
}
