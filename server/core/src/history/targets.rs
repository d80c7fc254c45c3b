// SPDX-License-Identifier: Apache-2.0
//! The targets of a cluster's continuous backups, so that a running backup hides no stopped one after a restart.
//!
//! Owns      their names, their pair in the tree of single values, and the entry that adds one.
//! Holds     1. the names end with the id of the history, and when an operator lets the cluster forget its backups.
//!              That also holds if 0.3.0, which knows no names, has applied that change;
//!           2. there are at most [`BACKUP_TARGETS_MAX`] names;
//!           3. an older build skips the entry, and ignores the pair.
//! Never     knows how far a backup has come: only the member that it calls does.

use super::{History, HistoryRecord};
use crate::{Command, timeline::without_stamp};
use bytes::Bytes;
use cairn_mvcc::{Batch, OpError, SmallTree};
use prost::Message;

pub const BACKUP_TARGETS_MAX: usize = 8;
const TARGETS_KEY: &[u8] = b"history/targets";
/// The key of the field 15,303 of `InternalRaftRequest`, which has a length.
const FIELD_KEY: [u8; 3] = [0xba, 0xbc, 0x07];

/// The entry of the Raft log that adds a target.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct BackupTargetEntry {
    #[prost(string, tag = "1")]
    pub name: String,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct BackupTargets {
    #[prost(string, repeated, tag = "1")]
    names: Vec<String>,
    /// This and the next field are as in the history's record when the names were added.
    #[prost(fixed64, tag = "2")]
    history_id: u64,
    #[prost(uint64, tag = "3")]
    backups_forgotten: u64,
}

impl BackupTargetEntry {
    pub fn into_entry(self, request_id: u64) -> Bytes {
        let request = Command::LeaseCheckpoint(Default::default()).encode(request_id);
        [&FIELD_KEY[..], &self.encode_length_delimited_to_vec(), &request].concat().into()
    }

    /// Returns `None` if the bytes of an entry are not of this kind.
    pub(crate) fn of_entry(entry: &[u8]) -> Option<BackupTargetEntry> {
        let field = without_stamp(entry).strip_prefix(&FIELD_KEY)?;
        BackupTargetEntry::decode_length_delimited(field).ok()
    }
}

impl BackupTargets {
    pub(super) fn restore(pairs: &[(Bytes, Bytes)]) -> Result<BackupTargets, prost::DecodeError> {
        let stored = pairs.iter().find(|(key, _)| key == TARGETS_KEY);
        stored.map_or(Ok(BackupTargets::default()), |(_, value)| BackupTargets::decode(&value[..]))
    }

    fn names_in(&self, record: &HistoryRecord) -> &[String] {
        let is_current = self.history_id == record.id && self.backups_forgotten == record.backups_forgotten;
        if is_current { &self.names } else { &[] }
    }

    /// Returns `None` if the name changes nothing.
    fn with_name(&self, name: String, record: &HistoryRecord) -> Option<BackupTargets> {
        let mut names = self.names_in(record).to_vec();
        // An operator may have let the cluster forget its backups since the entry was proposed.
        let is_expected = record.has_backup && record.id != 0;
        if !is_expected || names.contains(&name) || names.len() >= BACKUP_TARGETS_MAX {
            return None;
        }
        names.push(name);
        Some(BackupTargets { names, history_id: record.id, backups_forgotten: record.backups_forgotten })
    }
}

impl History {
    pub(crate) fn add_target(
        &mut self,
        entry: BackupTargetEntry,
        batch: &mut Batch<'_>,
    ) -> Result<(), OpError> {
        if let Some(targets) = self.targets.with_name(entry.name, &self.record) {
            batch.small_put(SmallTree::Meta, TARGETS_KEY, targets.encode_to_vec().into())?;
            self.targets = targets;
        }
        Ok(())
    }

    /// Returns the targets from which the cluster expects a backup.
    pub fn backup_targets(&self) -> &[String] {
        self.targets.names_in(&self.record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{command::request_id, timeline::stamped};

    const RECORD: HistoryRecord =
        HistoryRecord { id: 7, id_index: 1, has_backup: true, backups_forgotten: 0 };

    #[test]
    fn an_older_build_takes_the_entry_for_an_empty_checkpoint() {
        let entry = BackupTargetEntry { name: "s3://b/".repeat(40) };
        let plain = entry.clone().into_entry(9);
        for bytes in [stamped(1_700_000_000, &plain).expect("it takes a stamp"), plain] {
            assert_eq!(BackupTargetEntry::of_entry(&bytes), Some(entry.clone()));
            assert_eq!(request_id(&bytes), Some(9));
            assert_eq!(Command::decode(bytes).ok(), Some(Command::LeaseCheckpoint(Default::default())));
        }
    }

    #[test]
    fn a_target_is_expected_until_an_operator_forgets_it_or_the_history_forks() {
        let targets = BackupTargets::default().with_name("a".into(), &RECORD).expect("it is new");
        assert_eq!(targets.with_name("a".into(), &RECORD), None);
        assert_eq!(targets.names_in(&RECORD), ["a"]);
        for later in [HistoryRecord { backups_forgotten: 1, ..RECORD }, HistoryRecord { id: 8, ..RECORD }] {
            assert!(targets.names_in(&later).is_empty());
            assert_eq!(targets.with_name("b".into(), &later).expect("it is new").names_in(&later), ["b"]);
        }
    }

    #[test]
    fn the_targets_are_bounded() {
        let mut targets = BackupTargets::default();
        for number in 0..BACKUP_TARGETS_MAX {
            targets = targets.with_name(number.to_string(), &RECORD).expect("there is room");
        }
        assert_eq!(targets.with_name("more".into(), &RECORD), None);
    }
}
