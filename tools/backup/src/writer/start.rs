// SPDX-License-Identifier: Apache-2.0
//! Finds the timeline that the cluster continues, or begins a new one.
//!
//! Owns      the decision whether the cluster has the history of a saved segment.
//! Holds     1. a timeline continues only with the same id of the history, the same last write, and a Raft log that has
//!              not gone back;
//!           2. neither an empty bucket nor an encrypted backup gets unencrypted objects, unless the operator says so;
//!           3. the work does not grow with the age of a timeline.
//! Never     writes to the target.

use super::{
    BackupWriter,
    feed::{FeedEnd, RETRY_PAUSE},
    status::{BackupEvent, Trouble},
};
use crate::{
    archive::{
        catalog::LineCatalog,
        name::{ClusterHistory, LineId, ObjectId, ObjectName, Position},
        object::{self, ObjectHeader},
    },
    error::{BackupError, Result},
    mutants::planted,
};
use cairn_insight::{ChangesRequest, ChangesResponse, RevisionFingerprint};
use std::collections::BTreeSet;
use tokio::time::sleep;

/// If so many of the newest segments are damaged, nothing shows whose history a timeline has.
const SEGMENTS_TRIED_MAX: usize = 8;

/// Where a chain begins.
pub struct ChainStart {
    pub(super) line: LineId,
    pub(super) saved: SavedEnd,
}

/// The last revision that a chain has, and what shows whose it is.
#[derive(Clone, Copy)]
pub(super) struct SavedEnd {
    pub at: Position,
    pub fingerprint: Option<RevisionFingerprint>,
    /// 0 if the history had no id.
    pub history_id: u64,
}

/// How the cluster stands to a saved revision.
#[derive(PartialEq, Debug)]
pub(super) enum Continuity {
    Continues,
    /// The same history, but a compaction has removed the next changes.
    Gap,
    OtherHistory,
}

pub(super) fn history_of(response: &ChangesResponse) -> ClusterHistory {
    let history_id = if planted("history-told-by-the-last-write") { None } else { response.history_id };
    ClusterHistory { cluster_id: response.cluster_id, history_id }
}

impl SavedEnd {
    pub(super) fn of_segment(to: Position, header: &ObjectHeader) -> SavedEnd {
        SavedEnd { at: to, fingerprint: header.last, history_id: header.history_id }
    }

    pub(super) fn continuity(&self, line: LineId, response: &ChangesResponse) -> Continuity {
        let cluster = history_of(response);
        if cluster.cluster_id != line.cluster_id || !cluster.may_have_written(self.history_id) {
            return Continuity::OtherHistory;
        }
        // A restore can keep the cluster's id and every revision, but it begins a new log.
        let state = response.batch.as_ref().and_then(|batch| batch.state.as_ref());
        let has_log_gone_back = state.is_some_and(|state| state.index < self.at.index);
        if has_log_gone_back && !planted("history-told-by-the-last-write") {
            return Continuity::OtherHistory;
        }
        // A copy of a data directory has the id of its original, so the writes are compared too.
        let Some((saved, now)) = self.fingerprint.zip(response.after) else {
            return Continuity::OtherHistory;
        };
        if object::are_different(saved, now) {
            return Continuity::OtherHistory;
        }
        let has_same_second = saved.second.is_some() && now.second.is_some();
        let has_same_id = self.history_id != 0 && cluster.history_id.is_some();
        match response.batch {
            Some(_) => Continuity::Continues,
            None if has_same_second || has_same_id => Continuity::Gap,
            // The changes are gone, and neither a time nor an id shows that they were ours.
            None => Continuity::OtherHistory,
        }
    }
}

impl BackupWriter {
    /// Finds the start of the chain after one that has ended. Tries until it succeeds.
    pub(super) async fn find_next_start(&self, end: FeedEnd) -> Result<ChainStart> {
        loop {
            let start = match end {
                FeedEnd::Forked => self.leave_line().await,
                FeedEnd::Broken | FeedEnd::Stopped => self.find_start().await,
            };
            self.status.set_error(Trouble::Start, start.as_ref().err())?;
            if start.is_ok() {
                return start;
            }
            sleep(self.options.interval.max(RETRY_PAUSE)).await;
        }
    }

    /// Finds the timeline that the cluster continues, or begins a new one.
    ///
    /// # Errors
    /// If the cluster or the target fails, or the backup needs a recipient and has none.
    pub async fn find_start(&self) -> Result<ChainStart> {
        let lines = self.storage.lines().await?;
        // This comes before the first request, after which the cluster expects the backup.
        if lines.is_empty() && self.storage.is_remote() && self.lacks_choice_of_encryption() {
            return Err(BackupError::usage(format!(
                "{} would get all values and password hashes in the clear: give --recipient with a public key of \
                 `age-keygen`, or --unencrypted",
                self.storage.address
            )));
        }
        let now = self.request_changes(ChangesRequest::default()).await?;
        let mut forked_history_id = 0;
        for line in lines.iter().rev().copied().filter(|line| history_of(&now).may_own(*line)) {
            let objects = self.storage.list_end(line, now.revision).await?;
            let continued = match self.newest_sound(line, &objects).await? {
                Some((at, header)) => self.continue_line(line, at, &header, &now).await?,
                None => None,
            };
            if let Some(start) = continued {
                return Ok(start);
            }
            if line.is_named() && !objects.segments.is_empty() {
                // The line has the cluster's id, and does not go on. So the cluster needs a new id for a new line.
                forked_history_id = now.history_id.unwrap_or_default();
            }
        }
        // After a restore, the new timeline continues the backup of the old one.
        if self.lacks_choice_of_encryption() && self.is_encrypted(&lines).await? {
            return Err(self.refuse_to_drop_encryption());
        }
        self.begin_line(&lines, forked_history_id).await
    }

    fn lacks_choice_of_encryption(&self) -> bool {
        !self.options.encoder.encrypts() && !self.options.may_be_unencrypted
    }

    fn refuse_to_drop_encryption(&self) -> BackupError {
        BackupError::usage(format!(
            "the backup in {} is encrypted: give --recipient, or --unencrypted to go on in the clear",
            self.storage.address
        ))
    }

    /// Returns whether a timeline ends encrypted, and none ends in the clear.
    async fn is_encrypted(&self, lines: &BTreeSet<LineId>) -> Result<bool> {
        let mut is_encrypted = false;
        for line in lines.iter().copied() {
            match self.newest_sound(line, &self.storage.list_line(line).await?).await? {
                Some((_, header)) if header.recipients.is_empty() => return Ok(false),
                Some(_) => is_encrypted = true,
                None => {}
            }
        }
        Ok(is_encrypted)
    }

    /// The newest segment of a forked timeline may be this run's own, so [`BackupWriter::find_start`] would continue it.
    async fn leave_line(&self) -> Result<ChainStart> {
        self.begin_line(&self.storage.lines().await?, self.history_id.get()).await
    }

    /// Returns the end and the header of the newest segment that has no fault.
    async fn newest_sound(
        &self,
        line: LineId,
        objects: &LineCatalog,
    ) -> Result<Option<(Position, ObjectHeader)>> {
        for segment in objects.segments.keys().rev().take(SEGMENTS_TRIED_MAX) {
            let name = ObjectName(line, ObjectId::Segment(*segment));
            let Some(bytes) = self.storage.get(name).await? else { continue };
            match object::check(name, &bytes) {
                Ok((header, _)) => return Ok(Some((segment.to, header))),
                Err(fault) => self.status.report(BackupEvent::Fault { name, fault: &fault })?,
            }
        }
        Ok(None)
    }

    /// Returns `None` if the timeline, which ends at `at` with this header, has another history.
    async fn continue_line(
        &self,
        line: LineId,
        at: Position,
        header: &ObjectHeader,
        now: &ChangesResponse,
    ) -> Result<Option<ChainStart>> {
        let mut saved = SavedEnd::of_segment(at, header);
        let response = self
            .request_changes(ChangesRequest { after_revision: at.revision, ..Default::default() })
            .await?;
        let continuity = saved.continuity(line, &response);
        if continuity == Continuity::OtherHistory {
            return Ok(None);
        }
        if !header.recipients.is_empty() && self.lacks_choice_of_encryption() {
            return Err(self.refuse_to_drop_encryption());
        }
        if continuity == Continuity::Gap {
            self.status.report_gap(at.revision, now.revision)?;
            saved = present(now);
        }
        Ok(Some(ChainStart { line, saved }))
    }

    /// `forked_history_id` is the cluster's id, if the target has other writes under it.
    async fn begin_line(&self, lines: &BTreeSet<LineId>, forked_history_id: u64) -> Result<ChainStart> {
        let now = self.request_changes(ChangesRequest { forked_history_id, ..Default::default() }).await?;
        let line = match history_of(&now).history_id.filter(|id| *id != 0 && *id != forked_history_id) {
            Some(history_id) => LineId::of_history(now.cluster_id, history_id),
            None => {
                let counted =
                    lines.iter().rfind(|line| line.cluster_id == now.cluster_id && !line.is_named());
                LineId { cluster_id: now.cluster_id, number: counted.map_or(1, |line| line.number + 1) }
            }
        };
        if lines.iter().any(|other| *other != line) {
            self.status.report_new_line(line)?;
        }
        Ok(ChainStart { line, saved: present(&now) })
    }
}

fn present(now: &ChangesResponse) -> SavedEnd {
    SavedEnd {
        at: Position { revision: now.revision, ..Position::default() },
        fingerprint: now.last,
        history_id: now.history_id.unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_insight::{ChangeBatch, StateUpdate};

    /// Compares a timeline that ends at index 50 with a cluster that has the same last write.
    fn continuity(saved_id: u64, history_id: Option<u64>, index: u64) -> Continuity {
        let fingerprint = Some(RevisionFingerprint { second: Some(1), checksum: Some(2) });
        let at = Position { revision: 9, index: 50, time_ms: 0 };
        let batch = Some(ChangeBatch {
            state: Some(StateUpdate { index, ..Default::default() }),
            ..Default::default()
        });
        let response =
            ChangesResponse { cluster_id: 3, after: fingerprint, batch, history_id, ..Default::default() };
        SavedEnd { at, fingerprint, history_id: saved_id }
            .continuity(LineId { cluster_id: 3, number: 1 }, &response)
    }

    #[test]
    fn a_line_goes_on_through_an_upgrade_and_at_a_member_of_an_older_version() {
        for (saved_id, history_id) in [(7, Some(7)), (0, Some(7)), (0, Some(0)), (0, None), (7, None)] {
            assert_eq!(
                continuity(saved_id, history_id, 50),
                Continuity::Continues,
                "{saved_id} {history_id:?}"
            );
        }
    }

    #[test]
    fn the_same_last_write_does_not_make_a_restored_cluster_the_same_history() {
        for (saved_id, history_id, index) in
            [(7, Some(8), 50), (7, Some(0), 50), (0, Some(7), 49), (0, None, 49)]
        {
            assert_eq!(
                continuity(saved_id, history_id, index),
                Continuity::OtherHistory,
                "{saved_id} {history_id:?}"
            );
        }
    }
}
