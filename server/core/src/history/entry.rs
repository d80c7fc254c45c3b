// SPDX-License-Identifier: Apache-2.0
//! The entries of the Raft log that change the record of a history.
//!
//! Owns      their bytes: one field that only Cairn has, before a request that changes nothing.
//! Holds     an older build skips the field, and gets the same keys, leases and users.
//! Never     applies an entry.

use crate::{Command, timeline::without_stamp};
use bytes::Bytes;

/// The key of the field 15,301 of `InternalRaftRequest`, and the length of its value: a kind and two numbers.
const PREFIX: [u8; 4] = [0xaa, 0xbc, 0x07, 17];

const NAME: u8 = 1;
const REMEMBER_BACKUP: u8 = 2;
const FORGET_BACKUP: u8 = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HistoryEntry {
    /// Gives the history this id, unless its id has changed after the entry `seen_index`.
    Name {
        id: u64,
        seen_index: u64,
    },
    RememberBackup,
    ForgetBackup,
}

impl HistoryEntry {
    pub fn encode(self, request_id: u64) -> Bytes {
        let (kind, id, seen_index) = match self {
            HistoryEntry::Name { id, seen_index } => (NAME, id, seen_index),
            HistoryEntry::RememberBackup => (REMEMBER_BACKUP, 0, 0),
            HistoryEntry::ForgetBackup => (FORGET_BACKUP, 0, 0),
        };
        let request = Command::LeaseCheckpoint(Default::default()).encode(request_id);
        [&PREFIX[..], &[kind], &id.to_le_bytes(), &seen_index.to_le_bytes(), &request].concat().into()
    }

    /// Returns `None` if the bytes of an entry are not of this kind.
    pub(crate) fn decode(entry: &[u8]) -> Option<HistoryEntry> {
        let (kind, numbers) = without_stamp(entry).strip_prefix(&PREFIX)?.split_first()?;
        let (id, rest) = numbers.split_first_chunk()?;
        let seen_index = u64::from_le_bytes(*rest.first_chunk()?);
        match *kind {
            NAME => Some(HistoryEntry::Name { id: u64::from_le_bytes(*id), seen_index }),
            REMEMBER_BACKUP => Some(HistoryEntry::RememberBackup),
            FORGET_BACKUP => Some(HistoryEntry::ForgetBackup),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{command::request_id, timeline::stamped};

    #[test]
    fn this_build_reads_each_entry_and_an_older_one_takes_it_for_an_empty_checkpoint() {
        let name = HistoryEntry::Name { id: u64::MAX, seen_index: 5 };
        for entry in [name, HistoryEntry::RememberBackup, HistoryEntry::ForgetBackup] {
            let plain = entry.encode(9);
            for bytes in [stamped(1_700_000_000, &plain).expect("it takes a stamp"), plain] {
                assert_eq!(HistoryEntry::decode(&bytes), Some(entry));
                assert_eq!(request_id(&bytes), Some(9));
                assert_eq!(Command::decode(bytes).ok(), Some(Command::LeaseCheckpoint(Default::default())));
            }
        }
    }
}
