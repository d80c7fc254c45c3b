// SPDX-License-Identifier: Apache-2.0
//! What members compare, to show that they have the same data.
//!
//! Owns      the scope of a hash, and which scopes two databases have in common.
//! Never     computes a hash.

use prost::Message;

/// How far a database of etcd has come.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct DatabasePosition {
    #[prost(int64, tag = "1")]
    pub revision: i64,
    #[prost(int64, tag = "2")]
    pub compact_revision: i64,
    #[prost(uint64, tag = "3")]
    pub index: u64,
}

/// The part of a history that a hash covers.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct HashScope {
    #[prost(int64, tag = "1")]
    pub revision: i64,
    /// All changes after this revision count.
    #[prost(int64, tag = "2")]
    pub floor: i64,
    /// If set, so do the keys that a compaction at `floor` keeps. That is etcd's `HashKV`, and reads the whole history.
    #[prost(bool, tag = "3")]
    pub is_whole: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScopedHash {
    pub scope: HashScope,
    pub hash: u32,
}

impl DatabasePosition {
    pub fn whole_scope(self) -> HashScope {
        HashScope { revision: self.revision, floor: self.compact_revision, is_whole: true }
    }

    pub fn covers(self, scope: HashScope) -> bool {
        [self.compact_revision, scope.floor, scope.revision, self.revision].is_sorted()
    }

    /// Returns `None` if one database has compacted all revisions of the other.
    pub fn common_scope(self, other: DatabasePosition) -> Option<HashScope> {
        let revision = self.revision.min(other.revision);
        let floor = self.compact_revision.max(other.compact_revision);
        (floor <= revision).then_some(HashScope { revision, floor, is_whole: true })
    }

    /// Returns whether this database claims all entries of the other one, and yet lacks a revision of it.
    pub fn has_skipped_entry_of(self, other: DatabasePosition) -> bool {
        self.index >= other.index && self.revision < other.revision
    }
}
