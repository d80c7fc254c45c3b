// SPDX-License-Identifier: Apache-2.0
//! Writes a base.
//!
//! Owns      the member that sends it, its pace, the size of its parts, and the repetition of a part.
//! Holds     1. a base comes from a member with the chain's history;
//!           2. it gets its end only after a segment has passed it, so the time since the segment before it can be
//!              restored;
//!           3. over a slow link the parts are small, because a member ends a base that nobody reads for a minute.
//! Never     holds up the segments.

use super::{BackupWriter, BaseStream};
use crate::{
    archive::{
        catalog::LineCatalog,
        name::{BaseId, ClusterHistory, LineId, ObjectId, ObjectName, Position},
        object::{CONTENT_BYTES, ObjectContent, ObjectLabel},
        point::decode_change,
    },
    error::{BackupError, Result},
    mutants::planted,
};
use bytes::Bytes;
use cairn_core::registry::Registry;
use cairn_insight::{BaseResponse, ChangeBatch, NAME_SETTING};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use prost::Message as _;
use std::{cell::Cell, time::Duration};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, sleep_until, timeout},
};

/// A base of 30 GB has 3,600 parts, so one that fails must not end it.
const PUT_ATTEMPTS_MAX: usize = 8;
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const PARTS_AT_ONCE: usize = 2;
/// The first parts have this size. Later ones are as large as the target takes in [`PART_TIME`].
const FIRST_PART_BYTES: usize = 1 << 20;
const PART_TIME: Duration = Duration::from_secs(5);
/// A failed base has this long to remove its parts. Retention finds the rest.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(5);

struct SavedPart {
    bytes: u64,
    /// It has no change above the base's compact revision.
    is_compacted: bool,
}

/// A base whose parts are being written.
struct BaseUpload<'b> {
    backup: &'b BackupWriter,
    line: LineId,
    base: BaseId,
    compact_revision: i64,
    parts_begun: Cell<u32>,
    /// The content of the next part.
    part_bytes: Cell<usize>,
}

impl BackupWriter {
    /// Returns the base and its size, and adds it to `objects`.
    pub(super) async fn save_base(&self, line: LineId, objects: &mut LineCatalog) -> Result<(BaseId, u64)> {
        let history_id = self.history_id.get();
        let (source, first) = self.begin_base(line).await?;
        let sender = source.sender.expect("the first batch has come");
        assert!(sender.may_have_written(history_id), "a base has the history {history_id:x}, not {sender:?}");
        let state = first.state.as_ref().ok_or_else(|| BackupError::other("the member sent no state"))?;
        let at = Position { revision: state.revision, index: state.index, time_ms: state.time_ms };
        let base = BaseId { at, writer: self.options.writer };
        let (waiter, segment_saved) = oneshot::channel();
        self.segment_waiter.set(Some(waiter));
        let upload = BaseUpload {
            backup: self,
            line,
            base,
            compact_revision: state.compact_revision,
            parts_begun: Cell::new(0),
            part_bytes: Cell::new(FIRST_PART_BYTES),
        };
        let parts = upload.save_parts(source).await?;
        assert_eq!(
            parts.len(),
            upload.parts_begun.get() as usize,
            "the end of a base counts each of its parts"
        );

        // The end makes the base count. It waits for a segment that passes the base, so that the time between the
        // last segment and the base can be restored too.
        segment_saved.await.map_err(|_| BackupError::other("the cluster's history broke during the base"))?;
        self.status.wait_for(|chain| chain.confirmed.includes(at)).await;
        let compacted_parts = parts.iter().take_while(|part| part.is_compacted).count() as u32;
        let end = ObjectName(line, ObjectId::End(base, parts.len() as u32));
        let clock_steps = self.clock_steps.borrow().clone();
        let label = ObjectLabel {
            live_bytes: Some(state.live_bytes),
            clock_steps,
            cluster_name: cluster_name(&first).unwrap_or_default(),
            ..self.label()
        };
        let content = ObjectContent { batches: vec![first], compacted_parts };
        let object = self.encode(end, content, label.clone()).await?;
        self.put_with_retries(end, &object).await?;
        self.clock_steps_of_base.replace(label.clock_steps);

        for (part, number) in parts.iter().zip(1..) {
            objects.add(ObjectId::Part(base, number), part.bytes);
        }
        objects.add(end.1, 0);
        Ok((base, objects.bases[&base].bytes))
    }

    pub(super) async fn put_with_retries(&self, name: ObjectName, object: &Bytes) -> Result {
        for _ in 1..PUT_ATTEMPTS_MAX {
            if self.storage.put(name, object.clone()).await.is_ok() {
                return Ok(());
            }
            sleep(RETRY_PAUSE).await;
        }
        self.storage.put(name, object.clone()).await
    }

    /// Returns the stream of a base, and its first batch. Prefers the last member, because the feed begins with the
    /// first.
    async fn begin_base(&self, line: LineId) -> Result<(BaseSource, ChangeBatch)> {
        for member in (1..self.cluster.members()).rev() {
            if let Ok(begun) = self.begin_base_at(member, line).await {
                return Ok(begun);
            }
        }
        self.begin_base_at(0, line).await
    }

    async fn begin_base_at(&self, member: usize, line: LineId) -> Result<(BaseSource, ChangeBatch)> {
        let mut source = BaseSource {
            responses: self.cluster.base(member).await?,
            cluster_id: line.cluster_id,
            history_id: if planted("base-from-any-history") { 0 } else { self.history_id.get() },
            bytes_per_second: self.options.base_bytes_per_second,
            due: Instant::now(),
            sender: None,
            has_ended: false,
        };
        let first = source.next_batch().await?;
        Ok((source, first))
    }
}

impl BaseUpload<'_> {
    async fn save_parts(&self, source: BaseSource) -> Result<Vec<SavedPart>> {
        let next_part = async |mut source: BaseSource| {
            let batches = source.next_part(self.part_bytes.get()).await.transpose()?;
            Some((batches, source))
        };
        let saving = stream::unfold(source, next_part).map(async |batches| self.save_part(batches?).await);
        let saved = saving.buffered(PARTS_AT_ONCE).try_collect().await;
        if let Err(error) = saved {
            let names = Vec::from_iter((1..=self.parts_begun.get()).map(|number| self.name_of(number)));
            drop(timeout(CLEAN_UP_TIMEOUT, self.backup.storage.delete(&names)).await);
            return Err(error);
        }
        saved
    }

    async fn save_part(&self, batches: Vec<ChangeBatch>) -> Result<SavedPart> {
        self.parts_begun.update(|parts| parts + 1);
        let name = self.name_of(self.parts_begun.get());
        let last = batches.iter().rev().find_map(|batch| decode_change(batch.changes.last()?));
        let is_compacted = last.is_none_or(|last| last.revision.main <= self.compact_revision);
        let content = ObjectContent { batches, compacted_parts: 0 };
        let content_bytes = content.encoded_len();
        let object = self.backup.encode(name, content, self.backup.label()).await?;
        let began = Instant::now();
        self.backup.put_with_retries(name, &object).await?;
        // The next values may not compress, so the rate counts the bytes that were sent.
        let fitting_bytes =
            object.len().min(content_bytes) as f64 * PART_TIME.div_duration_f64(began.elapsed());
        self.part_bytes.set((fitting_bytes as usize).clamp(1, CONTENT_BYTES));
        Ok(SavedPart { bytes: object.len() as u64, is_compacted })
    }

    fn name_of(&self, part: u32) -> ObjectName {
        ObjectName(self.line, ObjectId::Part(self.base, part))
    }
}

/// A member's stream of a base, read at the pace of the options.
struct BaseSource {
    responses: BaseStream,
    cluster_id: u64,
    history_id: u64,
    bytes_per_second: u64,
    due: Instant,
    /// The history of the member, by its last response.
    sender: Option<ClusterHistory>,
    has_ended: bool,
}

fn sender_of(response: &BaseResponse) -> ClusterHistory {
    ClusterHistory { cluster_id: response.cluster_id, history_id: response.history_id }
}

impl BaseSource {
    async fn next_batch(&mut self) -> Result<ChangeBatch> {
        sleep_until(self.due).await;
        let response = self.responses.try_next().await?.filter(|response| self.is_of_chain(response));
        let response = response
            .ok_or_else(|| BackupError::other("the member did not send a whole base of this cluster"))?;
        let time = Duration::from_secs_f64(response.encoded_len() as f64 / self.bytes_per_second as f64);
        self.due = (self.due + time).max(Instant::now());
        self.sender = Some(sender_of(&response));
        self.has_ended = response.is_last;
        Ok(response.batch.unwrap_or_default())
    }

    fn is_of_chain(&self, response: &BaseResponse) -> bool {
        let member = sender_of(response);
        member.cluster_id == self.cluster_id && member.may_have_written(self.history_id)
    }

    /// Returns the batches up to the one that reaches `part_bytes`, or `None` after the last.
    async fn next_part(&mut self, part_bytes: usize) -> Result<Option<Vec<ChangeBatch>>> {
        if self.has_ended {
            return Ok(None);
        }
        let mut batches = Vec::new();
        let mut bytes = 0;
        while bytes < part_bytes && !self.has_ended {
            let batch = self.next_batch().await?;
            bytes += batch.encoded_len();
            batches.push(batch);
        }
        Ok(Some(batches))
    }
}

fn cluster_name(batch: &ChangeBatch) -> Option<String> {
    let access = batch.state.as_ref()?.access.as_ref()?;
    Registry::decode(access.registry.clone()).ok()?.settings.remove(NAME_SETTING)
}
