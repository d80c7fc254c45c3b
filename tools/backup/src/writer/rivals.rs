// SPDX-License-Identifier: Apache-2.0
//! Notices that a copy of the cluster writes the same timeline.
//!
//! A second run of the command may follow the same cluster, and does no harm. But a cloned machine has the same ids
//! too. So the cluster is asked whether it has what the other runs have saved.
//!
//! Owns      which segments of other runs are compared, and how often.
//! Holds     1. a segment is listed before the cluster is asked, so a member with its history has its changes;
//!           2. a backup that runs alone asks the cluster nothing.
//! Never     removes a segment, or holds up the upload.

use super::{
    BackupWriter,
    start::{ChainStart, Continuity, SavedEnd, history_of},
};
use crate::{
    archive::{
        name::{LineId, ObjectId, ObjectName, Position, SegmentId},
        object,
    },
    error::Result,
};
use cairn_insight::ChangesRequest;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::sleep;

/// The points that two copies save between their fork and this check cannot be restored.
const LIST_EVERY: Duration = Duration::from_secs(10);
/// A copy that lags writes below the end of the timeline. So one listing in this many reaches back to the base.
const ROUNDS_PER_LONG_LISTING: u64 = 60;

/// The newest segment of each other run that the feed has not compared yet.
pub(super) type RivalSegments = BTreeMap<u32, (ObjectName, SavedEnd)>;

impl BackupWriter {
    /// Passes the new segments of other runs to the feed. Never ends.
    pub(super) async fn list_rivals(&self, start: &ChainStart) {
        let mut newest_seen = BTreeMap::new();
        let mut listed_up_to = start.saved.at;
        for round in 0_u64.. {
            sleep(LIST_EVERY).await;
            let chain = self.status.chain();
            let is_long = round.is_multiple_of(ROUNDS_PER_LONG_LISTING);
            let from = chain.base.filter(|_| is_long).map_or(listed_up_to, |base| base.min(listed_up_to));
            // The upload reports a target that fails, and the next round lists the same segments.
            if self.queue_rivals(start.line, from, &mut newest_seen).await.is_ok() {
                listed_up_to = chain.saved.unwrap_or(listed_up_to);
            }
        }
    }

    async fn queue_rivals(
        &self,
        line: LineId,
        from: Position,
        newest_seen: &mut BTreeMap<u32, SegmentId>,
    ) -> Result {
        let listed = self.storage.list_segments_from(line, from).await?.segments.into_keys();
        // The segments are sorted, so the newest of each run stays.
        let mut newest = BTreeMap::from_iter(listed.map(|segment| (segment.writer, segment)));
        newest.remove(&self.options.writer);
        for (writer, segment) in newest {
            if newest_seen.get(&writer) == Some(&segment) {
                continue;
            }
            let name = ObjectName(line, ObjectId::Segment(segment));
            // It may have been joined meanwhile.
            let Some(bytes) = self.storage.get(name).await? else { continue };
            // A damaged segment shows nothing, and no restore takes its changes.
            if let Ok(header) = object::checked_header(name, bytes).await? {
                self.rivals.borrow_mut().insert(writer, (name, SavedEnd::of_segment(segment.to, &header)));
            }
            newest_seen.insert(writer, segment);
        }
        Ok(())
    }

    /// Returns a segment of another run that the cluster's history does not explain.
    pub(super) async fn find_unexplained(&self, line: LineId) -> Result<Option<ObjectName>> {
        for (name, end) in self.rivals.take().into_values() {
            // A member holds changes back for each caller, and those of the feed must stay held.
            let caller = !self.options.writer;
            let request = ChangesRequest { after_revision: end.at.revision, caller, ..Default::default() };
            let response = self.request_until_success(&request).await?;
            // If the cluster itself has changed, the feed's next request ends the chain.
            let is_same_cluster = history_of(&response).may_have_written(self.history_id.get());
            if is_same_cluster && end.continuity(line, &response) == Continuity::OtherHistory {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }
}
