// SPDX-License-Identifier: Apache-2.0
//! Decides whether the newest Raft log has all that another member has committed.
//!
//! Raft guarantees that, unless the disks of a majority were reverted. Such members may also have used a term again.
//!
//! Holds     a member is contained only on proof.
//! Never     reads a file.

use cairn_engine::wal::Entry;

use crate::commands::founding::REQUEST;

/// How the committed entries of a member relate to the newest log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Comparison {
    Contained,
    /// The newest log lacks one of them.
    Outvoted,
    /// The newest member has released every entry at which the two could be compared.
    TooFarBehind,
}

/// The index and the term of an entry.
#[derive(Clone, Copy)]
pub(super) struct Position {
    pub index: u64,
    pub term: u64,
}

/// Compares the entries `own` of a member that has committed `commit`, with the entries and the checkpoint of the newest
/// member. Both lists are sorted by index, and may begin anywhere.
pub(super) fn compare(commit: Position, own: &[Entry], newest: &[Entry], checkpoint: Position) -> Comparison {
    let pairs = Vec::from_iter(own.iter().filter_map(|own| Some((own, entry_at(own.index, newest)?))));
    // A leader writes each index once, so other bytes in the same term show that reverted members have used it again.
    // Only requests count, because each founder encodes the first changes of the members by itself.
    let is_term_reused = pairs.iter().any(|(own, other)| {
        own.term == other.term && (own.kind != other.kind || (own.kind == REQUEST && own.data != other.data))
    });
    // With a reused term, two histories may agree at the commit index, such as on a leader's empty entry.
    let differs_before_commit =
        pairs.iter().any(|(own, other)| own.index < commit.index && own.term != other.term);
    if is_term_reused || differs_before_commit {
        return Comparison::Outvoted;
    }
    // Two Raft logs that share a request also share all entries before it.
    let shares_later_request = pairs.iter().any(|(own, other)| {
        own.index >= commit.index && own.term == other.term && own.kind == REQUEST && !own.data.is_empty()
    });
    match term_at(commit.index, newest, checkpoint) {
        Some(term) if term == commit.term => Comparison::Contained,
        Some(_) => Comparison::Outvoted,
        None if commit.index == 0 || shares_later_request => Comparison::Contained,
        None => Comparison::TooFarBehind,
    }
}

/// Returns the term of an entry, if it is among `entries`, or the last one in the checkpoint.
pub(super) fn term_at(index: u64, entries: &[Entry], checkpoint: Position) -> Option<u64> {
    if index == checkpoint.index {
        return Some(checkpoint.term);
    }
    entry_at(index, entries).map(|entry| entry.term)
}

fn entry_at(index: u64, entries: &[Entry]) -> Option<&Entry> {
    let found = entries.binary_search_by_key(&index, |entry| entry.index).ok()?;
    Some(&entries[found])
}

#[cfg(test)]
mod tests {
    use super::Comparison::{Contained, Outvoted, TooFarBehind};
    use super::*;

    /// Each entry is a request with its index, its term and its bytes.
    type Log<'a> = &'a [(u64, u64, &'static str)];

    /// The member has committed the entry 10 of term 4. `checkpoint` is the index and the term of the newest member's.
    fn compared(own: Log<'_>, newest: Log<'_>, checkpoint: (u64, u64)) -> Comparison {
        let entries = |log: Log<'_>| {
            Vec::from_iter(log.iter().map(|&(index, term, data)| Entry {
                index,
                term,
                kind: REQUEST,
                data: data.into(),
            }))
        };
        let (index, term) = checkpoint;
        compare(Position { index: 10, term: 4 }, &entries(own), &entries(newest), Position { index, term })
    }

    #[test]
    fn an_uncommitted_tail_of_an_earlier_leader_is_no_split() {
        assert_eq!(compared(&[(10, 4, "a"), (11, 4, "b")], &[(10, 4, "a"), (11, 5, "")], (5, 1)), Contained);
    }

    #[test]
    fn another_term_at_or_before_the_commit_index_is_a_split() {
        assert_eq!(compared(&[(10, 4, "a")], &[(10, 5, "a")], (5, 1)), Outvoted);
        assert_eq!(compared(&[(9, 2, "a"), (10, 4, "")], &[(9, 3, "b"), (10, 4, "")], (5, 1)), Outvoted);
    }

    #[test]
    fn a_reused_term_is_a_split_above_the_recorded_commit_index_too() {
        assert_eq!(compared(&[(10, 4, ""), (11, 4, "a")], &[(10, 4, ""), (11, 4, "b")], (5, 1)), Outvoted);
    }

    #[test]
    fn a_member_that_has_only_a_snapshot_is_compared_by_its_term() {
        assert_eq!(compared(&[], &[(10, 4, "a")], (5, 1)), Contained);
        assert_eq!(compared(&[], &[(10, 3, "a")], (5, 1)), Outvoted);
        assert_eq!(compared(&[], &[], (10, 4)), Contained);
        assert_eq!(compared(&[], &[], (10, 3)), Outvoted);
    }

    #[test]
    fn only_a_shared_request_makes_up_for_a_released_commit_index() {
        assert_eq!(compared(&[(12, 4, "a")], &[(12, 4, "a")], (11, 4)), Contained);
        assert_eq!(compared(&[(12, 5, "")], &[(12, 5, "")], (11, 4)), TooFarBehind);
        assert_eq!(compared(&[(12, 4, "a")], &[(12, 5, "b")], (11, 4)), TooFarBehind);
        assert_eq!(compared(&[(10, 4, "a")], &[(90, 4, "b")], (89, 4)), TooFarBehind);
    }
}
