// SPDX-License-Identifier: Apache-2.0
//! What members compare, to show that they have the same data.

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
    /// The commit index and the term of its member's last hard state.
    #[prost(uint64, tag = "4")]
    pub commit: u64,
    #[prost(uint64, tag = "5")]
    pub term: u64,
    /// The term of the last entry in its member's WAL, and the earliest index that is known to have it.
    #[prost(uint64, tag = "6")]
    pub last_term: u64,
    #[prost(uint64, tag = "7")]
    pub last_term_index: u64,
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

    /// Returns whether a running etcd, whose last entry is unknown, has all that this member knows to be committed.
    pub fn is_continued_by(self, running: DatabasePosition) -> bool {
        // Its revision was read before its index, so one that seems low says nothing.
        let running = DatabasePosition { revision: running.revision.max(self.revision), ..running };
        running.commit >= self.commit && !self.contradicts(running)
    }

    /// Returns whether the other has more revisions than the entries between the two can have made, at one each. A new
    /// member has no database to compare yet.
    pub fn cannot_reach(self, other: DatabasePosition) -> bool {
        let revisions = u64::try_from(other.revision - self.revision).unwrap_or(0);
        self.index > 0 && revisions > other.index.saturating_sub(self.index)
    }

    /// Returns whether the two cannot be from one history, as when a restore has left out one of the members.
    pub fn contradicts(self, other: DatabasePosition) -> bool {
        // No leader writes at an index that was committed before its term. A restore begins the terms again.
        let has_overwritten = |one: DatabasePosition, other: DatabasePosition| {
            one.last_term > other.term && one.last_term_index <= other.commit
        };
        self.cannot_reach(other)
            || other.cannot_reach(self)
            || has_overwritten(self, other)
            || has_overwritten(other, self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(revision: i64, index: u64, term: u64) -> DatabasePosition {
        DatabasePosition {
            revision,
            index,
            commit: index,
            term,
            last_term: term,
            last_term_index: index,
            compact_revision: 0,
        }
    }

    #[test]
    fn a_member_that_lags_or_has_uncommitted_entries_contradicts_nobody() {
        let deposed = DatabasePosition { last_term_index: 17, ..at(4, 16, 2) };
        for other in [at(4, 16, 2), at(24, 36, 2), at(24, 36, 8), at(1, 3, 1)] {
            assert!(!deposed.contradicts(other) && !other.contradicts(deposed), "{other:?}");
        }
        assert!(!at(1, 0, 0).contradicts(at(1_000_000_004, 36, 2)), "a new member waits for its snapshot");
    }

    #[test]
    fn a_running_etcd_continues_a_log_unless_its_index_its_term_or_its_revision_shows_a_restore() {
        let running = |revision, index, term| DatabasePosition {
            last_term: 0,
            last_term_index: 0,
            ..at(revision, index, term)
        };
        let own = at(4, 16, 8);
        for later in [running(4, 16, 8), running(3, 16, 8), running(24, 36, 9)] {
            assert!(own.is_continued_by(later), "{later:?}");
        }
        for restored in [running(4, 5, 8), running(24, 36, 2), running(1_000_000_004, 36, 8)] {
            assert!(!own.is_continued_by(restored), "{restored:?}");
        }
    }

    #[test]
    fn a_restore_shows_in_the_terms_or_in_the_revisions() {
        for (leftover, restored) in [(at(4, 16, 8), at(24, 36, 2)), (at(4, 16, 2), at(1_000_000_004, 36, 2))]
        {
            assert!(leftover.contradicts(restored) && restored.contradicts(leftover), "{restored:?}");
        }
    }
}
