// SPDX-License-Identifier: Apache-2.0
//! Makes the files on which the members of etcd go on with a cluster of Cairn.
//!
//! Each member gets what it would have after a snapshot from its leader: the database, a `.snap` file, and a WAL that
//! names that snapshot and has no entry.
//!
//! Owns      the content of those three files.
//! Holds     1. the ids of the cluster and of its members stay, and the WAL continues at Cairn's index and term;
//!           2. no file names a version, so each etcd from 3.4 to 3.7 takes them for its own.
//! Never     opens a file.

use super::{
    ALARM, CLUSTER, META, STORAGE_VERSION, TERM,
    load::{EtcdDatabase, LoadError, bad},
    log::{self, HardState, LogOwner, SnapshotRecord, VoterLists},
    older::ConvertError,
    v2,
};
use crate::bbolt::{Layout, PairSink, ReadAt};
use cairn_core::state::members::Members;
use cairn_proto::etcdserverpb::{AlarmMember, AlarmType};
use prost::Message as _;
use std::io::Write;

/// The files of all members, from one snapshot of Cairn.
pub struct RestartFiles<R> {
    source: EtcdDatabase<R>,
    cluster_id: u64,
    members: Members,
    snapshot: SnapshotRecord,
}

impl<R: ReadAt> RestartFiles<R> {
    /// The name of the only segment of each WAL.
    pub const LOG_NAME: &str = "0000000000000000-0000000000000000.wal";

    /// Reads a snapshot of the cluster with this id.
    ///
    /// # Errors
    /// If the snapshot is corrupt, or does not state its position in the Raft log.
    pub fn new(source: EtcdDatabase<R>, cluster_id: u64) -> Result<RestartFiles<R>, LoadError> {
        let mut members = Members::default();
        for member in source.members()? {
            members.restore(member);
        }
        for id in source.removed_members()? {
            members.restore_removed(id);
        }
        let meta = source.database.bucket(META)?.ok_or(LoadError::NoBucket("meta"))?;
        let term = meta.get(TERM)?.and_then(|bytes| bytes.first_chunk().copied());
        let term = term.map(u64::from_be_bytes).ok_or_else(|| bad(META, TERM, "it is no term"))?;
        let (voters, learners) = members.voters_and_learners();
        let voters = Some(VoterLists { voters, learners });
        let snapshot = SnapshotRecord { index: source.consistent_index()?, term, voters };
        Ok(RestartFiles { source, cluster_id, members, snapshot })
    }

    pub fn members(&self) -> &Members {
        &self.members
    }

    /// Writes `snap/db`, which is the same for all members. It has no alarm CORRUPT, because that is the fence which
    /// keeps Cairn from taking further writes.
    ///
    /// # Errors
    /// If the snapshot is corrupt, or `out` fails.
    pub fn write_database(&self, out: &mut dyn Write) -> Result<(), ConvertError> {
        let database = &self.source.database;
        let fill = |pairs: &mut PairSink<'_>| {
            for name in database.buckets()? {
                let Some(bucket) = database.bucket(&name)? else { continue };
                pairs.bucket(&name)?;
                let mut cursor = bucket.cursor();
                while let Some((key, value)) = cursor.next()? {
                    if !is_left_out(&name, key) {
                        pairs.pair(key, value)?;
                    }
                }
            }
            Ok::<_, ConvertError>(())
        };
        Layout::measure(fill)?.write(out, fill)
    }

    pub fn snap_name(&self) -> String {
        format!("{:016x}-{:016x}.snap", self.snapshot.term, self.snapshot.index)
    }

    /// Returns the `.snap` file, from which etcd 3.4 and 3.5 learn the members. It is the same for all members.
    pub fn snap_file(&self) -> Vec<u8> {
        v2::snap_file(&self.members, &self.snapshot)
    }

    /// Returns the WAL of one member.
    pub fn log(&self, member_id: u64) -> Vec<u8> {
        assert!(self.members.get(member_id).is_some(), "only a member has a log");
        let owner = LogOwner { member_id, cluster_id: self.cluster_id };
        let hard_state = HardState { term: self.snapshot.term, commit: self.snapshot.index };
        log::first_segment(owner, &self.snapshot, hard_state)
    }
}

fn is_left_out(bucket: &[u8], key: &[u8]) -> bool {
    match bucket {
        ALARM => AlarmMember::decode(key).is_ok_and(|alarm| alarm.alarm() == AlarmType::Corrupt),
        // This bucket has only the cluster's version and a downgrade. etcd's leader sets the version anew.
        CLUSTER => true,
        META => key == STORAGE_VERSION,
        _ => false,
    }
}
