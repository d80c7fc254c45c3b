// SPDX-License-Identifier: Apache-2.0
//! Checks that the objects of a point have one history.
//!
//! Copies of a data directory have the same ids, so their backups write the same timeline. The names of their segments
//! fit together, and a route would take some changes from each. Only the content shows the fork.
//!
//! Owns      what two objects must agree on.
//! Holds     1. objects of one history never differ, however their writers have cut the changes into segments;
//!           2. its memory follows the number of changes since the base, and holds no value.
//! Never     chooses between two histories.

use super::{
    catalog::{LineCatalog, Route},
    joining::needless_segments,
    name::{ObjectId, Position},
    object::{ObjectContent, ObjectHeader, are_different},
    point::decode_change,
};
use cairn_insight::{ChangeRecord, RevisionFingerprint, StateUpdate};
use cairn_mvcc::Revision;
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    hash::{BuildHasher as _, RandomState},
    ops::RangeInclusive,
};

/// Two runs of the command have saved different histories.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Fork {
    /// The lowest revision that is known to differ.
    pub(super) revision: i64,
    pub(super) writers: [u32; 2],
}

/// What the first object with a change, a fingerprint or a step has said.
#[derive(Clone, Copy)]
struct Claim<T> {
    value: T,
    writer: u32,
}

/// A change of leases, users, roles or limits.
#[derive(Clone, Copy)]
struct Step {
    revision: i64,
    users_digest: Option<u64>,
}

/// Entries of the Raft log for which one response has had all steps.
struct SteppedRange {
    indexes: RangeInclusive<u64>,
    /// The index of the last step after each revision.
    last_steps: BTreeMap<i64, u64>,
    writer: u32,
}

/// Compares the objects of a timeline between a base and a point.
pub(super) struct ChainCheck {
    base: Position,
    revision: i64,
    hasher: RandomState,
    change_digests: HashMap<Revision, Claim<u64>>,
    fingerprints: HashMap<i64, Claim<RevisionFingerprint>>,
    /// By index.
    steps: BTreeMap<u64, Claim<Step>>,
    stepped_ranges: Vec<SteppedRange>,
    fork: Option<Fork>,
}

impl ChainCheck {
    pub(super) fn new(base: Position, revision: i64) -> ChainCheck {
        ChainCheck {
            base,
            revision,
            hasher: RandomState::new(),
            change_digests: HashMap::new(),
            fingerprints: HashMap::new(),
            steps: BTreeMap::new(),
            stepped_ranges: Vec::new(),
            fork: None,
        }
    }

    /// Returns the segments that the route does not need, although they lie between its base and the point.
    pub(super) fn segments_beside(&self, route: &Route, objects: &LineCatalog) -> Vec<ObjectId> {
        let mut known = BTreeSet::from_iter(route.segments.iter().copied());
        known.extend(needless_segments(objects).into_iter().flat_map(|(_, segments)| segments));
        let after_base = objects.segments.keys().filter(|segment| segment.to >= self.base);
        let between = after_base.filter(|segment| segment.from.revision <= self.revision);
        between.filter(|segment| !known.contains(segment)).copied().map(ObjectId::Segment).collect()
    }

    /// Compares an object with those before it. Their order does not matter.
    pub(super) fn note(&mut self, id: ObjectId, header: &ObjectHeader, content: &ObjectContent) {
        let writer = id.writer();
        for record in content.batches.iter().flat_map(|batch| &batch.changes) {
            self.note_change(record, writer);
        }
        let ObjectId::Segment(segment) = id else { return };
        if let Some(fingerprint) = header.last {
            self.note_fingerprint(segment.to.revision, fingerprint, writer);
        }
        let mut known_index = segment.from.index;
        for batch in &content.batches {
            let Some(state) = &batch.state else { continue };
            if state.has_steps && state.index > known_index {
                self.note_steps(&batch.steps, known_index + 1..=state.index, writer);
            }
            known_index = state.index;
        }
    }

    /// Returns the earliest fork.
    pub(super) fn finish(self) -> Option<Fork> {
        let mut forks = Vec::from_iter(self.fork);
        for range in &self.stepped_ranges {
            for (index, step) in self.steps.range(range.indexes.clone()) {
                // A member reports only the last of the steps that share a revision and a second.
                let is_reported =
                    range.last_steps.get(&step.value.revision).is_some_and(|last| last >= index);
                if !is_reported {
                    forks.push(Fork { revision: step.value.revision, writers: [step.writer, range.writer] });
                }
            }
        }
        forks.into_iter().min()
    }

    fn is_compared(&self, revision: i64) -> bool {
        (self.base.revision..=self.revision).contains(&revision)
    }

    fn note_change(&mut self, record: &ChangeRecord, writer: u32) {
        let Some(change) = decode_change(record) else { return };
        if !self.is_compared(change.revision.main) {
            return;
        }
        let digest = self.hasher.hash_one((&record.pair, record.is_deletion));
        let first = *self.change_digests.entry(change.revision).or_insert(Claim { value: digest, writer });
        if first.value != digest {
            self.note_fork(change.revision.main, [first.writer, writer]);
        }
    }

    /// If the fork lies before the base, the segments of an idle copy have nothing else to compare.
    fn note_fingerprint(&mut self, revision: i64, fingerprint: RevisionFingerprint, writer: u32) {
        if !self.is_compared(revision) {
            return;
        }
        let first = *self.fingerprints.entry(revision).or_insert(Claim { value: fingerprint, writer });
        if are_different(first.value, fingerprint) {
            self.note_fork(revision, [first.writer, writer]);
        }
    }

    fn note_steps(&mut self, updates: &[StateUpdate], indexes: RangeInclusive<u64>, writer: u32) {
        for update in updates {
            if update.index <= self.base.index || !self.is_compared(update.revision) {
                continue;
            }
            let users_digest = update.access.as_ref().map(|access| self.hasher.hash_one(&access.users));
            let step = Step { revision: update.revision, users_digest };
            let first = *self.steps.entry(update.index).or_insert(Claim { value: step, writer });
            let has_other_users =
                first.value.users_digest.zip(users_digest).is_some_and(|(one, other)| one != other);
            if has_other_users {
                self.note_fork(step.revision, [first.writer, writer]);
            }
        }
        let last_steps = updates.iter().map(|update| (update.revision, update.index)).collect();
        self.stepped_ranges.push(SteppedRange { indexes, last_steps, writer });
    }

    fn note_fork(&mut self, revision: i64, writers: [u32; 2]) {
        if self.fork.is_none_or(|known| revision < known.revision) {
            self.fork = Some(Fork { revision, writers });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::{
        catalog::tests::{at, segment},
        name::SegmentId,
    };
    use cairn_insight::{AccessRules, ChangeBatch};
    use cairn_proto::mvccpb::KeyValue;
    use prost::Message as _;

    /// Returns the fork between two writers, each with one response that leads from index 1 to 9.
    fn fork_between(batches: [ChangeBatch; 2]) -> Option<i64> {
        let mut check = ChainCheck::new(at(1), 3);
        for (mut batch, writer) in batches.into_iter().zip(1..) {
            batch.state = Some(StateUpdate { index: 9, has_steps: true, ..Default::default() });
            let content = ObjectContent { batches: vec![batch], compacted_parts: 0 };
            let id = ObjectId::Segment(SegmentId { writer, ..segment(1, 9) });
            check.note(id, &ObjectHeader::default(), &content);
        }
        check.finish().map(|fork| fork.revision)
    }

    /// Puts one key at each revision from 2 on.
    fn puts(values: &[&'static str]) -> ChangeBatch {
        let put = |(value, mod_revision): (&&'static str, i64)| {
            let kv = KeyValue { key: "k".into(), value: (*value).into(), mod_revision, ..Default::default() };
            ChangeRecord { pair: kv.encode_to_vec().into(), ..Default::default() }
        };
        ChangeBatch { changes: values.iter().zip(2..).map(put).collect(), ..Default::default() }
    }

    /// Changes the users at these indexes, all after revision 2.
    fn steps(changes: &[(u64, &'static str)]) -> ChangeBatch {
        let step = |(index, users): &(u64, &'static str)| {
            let access = Some(AccessRules { users: (*users).into(), ..Default::default() });
            StateUpdate { revision: 2, index: *index, access, ..Default::default() }
        };
        ChangeBatch { steps: changes.iter().map(step).collect(), ..Default::default() }
    }

    #[test]
    fn another_value_is_a_fork_unless_it_lies_after_the_point() {
        assert_eq!(fork_between([puts(&["a", "b"]), puts(&["a", "c"])]), Some(3));
        assert_eq!(fork_between([puts(&["a", "b", "c"]), puts(&["a", "b", "d"])]), None);
    }

    #[test]
    fn users_that_only_one_copy_has_are_a_fork() {
        assert_eq!(fork_between([steps(&[(4, "ann")]), steps(&[])]), Some(2));
        assert_eq!(fork_between([steps(&[(4, "ann")]), steps(&[(4, "bob")])]), Some(2));
    }

    #[test]
    fn steps_that_one_member_has_merged_are_no_fork() {
        assert_eq!(fork_between([steps(&[(4, "ann"), (5, "bob")]), steps(&[(5, "bob")])]), None);
    }
}
