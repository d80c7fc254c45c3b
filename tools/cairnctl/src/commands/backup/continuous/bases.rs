// SPDX-License-Identifier: Apache-2.0
//! Writes bases, and removes what retention gives up.
//!
//! Owns      when a base is due, its pace, and the listings that show whether the chain can be restored.
//! Holds     1. a base gets its end only after a segment has passed it. So it belongs to the same history, and the
//!              time since the segment before it can be restored;
//!           2. a base of another copy of the command counts like one of this copy;
//!           3. while the target stalls, no member keeps an old state for a base.
//! Never     holds up the segments.

use super::{ContinuousBackup, status::Trouble};
use crate::{
    archive::{
        catalog::LineCatalog,
        name::{BaseId, LineId, ObjectId, ObjectName, Position},
        object::{CONTENT_BYTES, ObjectContent},
        point::decode_change,
    },
    connect::LONG_CALL_TIMEOUT,
    failure::{Failure, Outcome},
};
use cairn_insight::{BaseRequest, BaseResponse, ChangeBatch};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use prost::Message as _;
use std::{cell::Cell, time::Duration};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, sleep_until, timeout},
};
use tonic::Streaming;

/// The line is listed this often, so that an object that was lost leads to a new base.
const SURVEY_EVERY: Duration = Duration::from_secs(600);
/// The pauses after the first failure and after many.
const RETRY_PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// A base is due once the segments after the last one are this many times its size. That bounds the time of a restore.
const SEGMENTS_PER_BASE: u64 = 4;
const BASE_BYTES_MIN: u64 = 16 << 20;
const PARTS_AT_ONCE: usize = 2;
/// A failed base has this long to remove its parts. Retention finds the rest.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// The newest base from which the chain can be restored.
#[derive(Clone, Copy)]
struct ChainBase {
    id: BaseId,
    /// How many more bytes of segments may follow it.
    bytes_left: u64,
}

impl ContinuousBackup {
    /// Ends only if the output cannot be written.
    pub(super) async fn keep_bases(&self, line: LineId) -> Outcome {
        let mut pause = RETRY_PAUSE.0;
        self.status.wait_for(|chain| chain.saved.is_some()).await;
        loop {
            let surveyed = self.survey(line).await;
            self.status.set_trouble(Trouble::Base, surveyed.as_ref().err())?;
            let Ok(base) = surveyed else {
                sleep(pause).await;
                pause = (pause * 2).min(RETRY_PAUSE.1);
                continue;
            };
            pause = RETRY_PAUSE.0;
            let bytes_max = self.status.chain().segment_bytes + base.bytes_left;
            let due = self
                .status
                .wait_for(|chain| chain.segment_bytes > bytes_max || self.is_old(base.id, chain.confirmed));
            // Without a reason to look earlier, the next survey comes after this time.
            timeout(SURVEY_EVERY, due).await.ok();
        }
    }

    /// Each run of the command adds a jitter of up to 10 % to `--base-every`.
    /// So two runs seldom make a base at the same time.
    fn is_old(&self, base: BaseId, now: Position) -> bool {
        let every = self.base_every.mul_f64(1.0 + 0.1 * f64::from(self.writer) / f64::from(u32::MAX));
        now.time_ms.abs_diff(base.at.time_ms) >= every.as_millis() as u64
    }

    /// Lists the line, makes a base if one is due, and thins the line.
    async fn survey(&self, line: LineId) -> Outcome<ChainBase> {
        let chain = self.status.chain();
        let mut objects = self.storage.list(Some(line)).await?.lines.remove(&line).unwrap_or_default();
        let known = chain_base(&objects, chain.saved.unwrap_or_default());
        self.status.set_base(known.map(|base| base.id.at))?;
        let base = match known.filter(|base| base.bytes_left > 0 && !self.is_old(base.id, chain.confirmed)) {
            Some(base) => base,
            None => {
                let (id, bytes) = self.save_base(line, &mut objects).await?;
                self.status.report_base(id.at, bytes)?;
                ChainBase { id, bytes_left: SEGMENTS_PER_BASE * bytes.max(BASE_BYTES_MIN) }
            }
        };
        let expired = self.thinning.expired(&objects, jiff::Timestamp::now().as_millisecond());
        let (ends, others): (Vec<_>, Vec<_>) = expired
            .iter()
            .map(|id| ObjectName(line, *id))
            .partition(|name| matches!(name.1, ObjectId::End(..)));
        self.storage.delete(&ends).await?;
        self.storage.delete(&others).await?;
        self.status.report_removed(ends.len(), expired.len())?;
        Ok(base)
    }

    /// Returns the base and its size, and adds it to `objects`.
    async fn save_base(&self, line: LineId, objects: &mut LineCatalog) -> Outcome<(BaseId, u64)> {
        let mut source = self.begin_base(line).await?;
        let first = source.next_batch().await?;
        let state = first.state.as_ref().ok_or_else(|| Failure::error("the member sent no state"))?;
        let at = Position { revision: state.revision, index: state.index, time_ms: state.time_ms };
        let (waiter, segment_saved) = oneshot::channel();
        self.segment_waiter.set(Some(waiter));
        let (base, begun) = (BaseId { at, writer: self.writer }, Cell::new(0));
        let part_name = |number| ObjectName(line, ObjectId::Part(base, number));
        let save_part = async |batches: Outcome<Vec<ChangeBatch>>| {
            let (batches, number) = (batches?, begun.replace(begun.get() + 1) + 1);
            let last = batches.iter().rev().find_map(|batch| decode_change(batch.changes.last()?));
            let is_compacted = last.is_none_or(|last| last.revision.main <= state.compact_revision);
            let object =
                self.encode(part_name(number), ObjectContent { batches, compacted_parts: 0 }, None).await?;
            self.storage.put(part_name(number), object.clone()).await?;
            Ok((object.len() as u64, is_compacted))
        };
        let parts =
            stream::unfold(source, async |mut source| Some((source.next_part().await.transpose()?, source)));
        let saved: Outcome<Vec<(u64, bool)>> =
            parts.map(save_part).buffered(PARTS_AT_ONCE).try_collect().await;
        let Ok(parts) = saved else {
            let names = Vec::from_iter((1..=begun.get()).map(part_name));
            drop(timeout(CLEAN_UP_TIMEOUT, self.storage.delete(&names)).await);
            return saved.map(|_| (base, 0));
        };
        segment_saved.await.map_err(|_| Failure::transient("the cluster's history broke during the base"))?;
        self.status.wait_for(|chain| chain.confirmed.includes(at)).await;
        let compacted_parts = parts.iter().take_while(|(_, is_compacted)| *is_compacted).count() as u32;
        let end = ObjectName(line, ObjectId::End(base, begun.get()));
        self.storage
            .put(end, self.encode(end, ObjectContent { batches: vec![first], compacted_parts }, None).await?)
            .await?;
        (1..).zip(&parts).for_each(|(number, (bytes, _))| objects.add(ObjectId::Part(base, number), *bytes));
        objects.add(end.1, 0);
        Ok((base, objects.bases[&base].bytes))
    }

    /// Prefers the last endpoint, because the feed begins with the first.
    async fn begin_base(&self, line: LineId) -> Outcome<BaseSource> {
        let mut connector = self.connector.clone();
        connector.endpoints.reverse();
        let mut begun = Err(Failure::arguments("no endpoint is named: give --endpoints"));
        for endpoint in &connector.endpoints {
            if begun.is_err() {
                let begin = async {
                    let client = connector.connect_to(endpoint).await?;
                    Ok((client.soon(client.history().base(BaseRequest::default())).await?, client))
                };
                begun = begin.await;
            }
        }
        let ((responses, _client), bytes_per_second) = (begun?, self.base_bytes_per_second);
        Ok(BaseSource {
            responses,
            _client,
            cluster_id: line.cluster_id,
            bytes_per_second,
            due: Instant::now(),
            has_ended: false,
        })
    }
}

fn chain_base(objects: &LineCatalog, saved: Position) -> Option<ChainBase> {
    let route = objects.routes().rev().find(|route| route.end.includes(saved))?;
    let segment_bytes: u64 = route.segments.iter().map(|segment| objects.segments[segment]).sum();
    let bytes_max = SEGMENTS_PER_BASE * objects.bases[&route.base].bytes.max(BASE_BYTES_MIN);
    Some(ChainBase { id: route.base, bytes_left: bytes_max.saturating_sub(segment_bytes) })
}

/// A member's stream of a base, read at the pace of `--base-rate`.
struct BaseSource {
    responses: Streaming<BaseResponse>,
    /// Keeps the connection open.
    _client: crate::connect::Client,
    cluster_id: u64,
    bytes_per_second: u64,
    due: Instant,
    has_ended: bool,
}

impl BaseSource {
    async fn next_batch(&mut self) -> Outcome<ChangeBatch> {
        sleep_until(self.due).await;
        let response =
            timeout(LONG_CALL_TIMEOUT, self.responses.message()).await.map_err(|_| Failure::deadline())??;
        let response = response.filter(|response| response.cluster_id == self.cluster_id);
        let response = response
            .ok_or_else(|| Failure::transient("the member did not send a whole base of this cluster"))?;
        let time = Duration::from_secs_f64(response.encoded_len() as f64 / self.bytes_per_second as f64);
        (self.due, self.has_ended) = ((self.due + time).max(Instant::now()), response.is_last);
        Ok(response.batch.unwrap_or_default())
    }

    async fn next_part(&mut self) -> Outcome<Option<Vec<ChangeBatch>>> {
        let (mut batches, mut bytes) = (Vec::new(), 0);
        while bytes < CONTENT_BYTES && !self.has_ended {
            let batch = self.next_batch().await?;
            bytes += batch.encoded_len();
            batches.push(batch);
        }
        Ok(Some(batches).filter(|batches| !batches.is_empty()))
    }
}
