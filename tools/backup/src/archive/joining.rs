// SPDX-License-Identifier: Apache-2.0
//! Which segments become one object, so that the number of objects follows the data and not the seconds.
//!
//! Owns      the groups, and which segments a joined object has made needless.
//! Holds     1. a group is an unbroken run of one writer, in which the clock has not stepped. So its name gives
//!              retention and the search for a time all that the names of its segments did;
//!           2. two writers that see the same segments find the same groups.

use super::{
    catalog::LineCatalog,
    name::{Position, SegmentId},
    retention::STEP_MS_MAX,
};
use std::collections::BTreeMap;

/// A group ends with the segment that takes it past this size.
const GROUP_BYTES: u64 = 4 << 20;

/// Segments, and the name of their joined object.
#[derive(PartialEq, Debug)]
pub(crate) struct Group {
    pub joined: SegmentId,
    pub segments: Vec<SegmentId>,
    bytes: u64,
}

impl Group {
    /// Returns whether each segment begins where the one before it ends, from one end of the name to the other.
    fn is_unbroken(&self) -> bool {
        let mut end = self.joined.from;
        for segment in &self.segments {
            if segment.writer != self.joined.writer || !begins_at(*segment, end) {
                return false;
            }
            end = segment.to;
        }
        end == self.joined.to
    }
}

/// The name of a single segment has no time for its beginning.
fn begins_at(segment: SegmentId, position: Position) -> bool {
    segment.from == Position { time_ms: 0, ..position }
}

/// The segments of one writer, as far as they were seen.
struct Run {
    end: Position,
    open: Option<Group>,
}

impl Run {
    fn is_continued_by(&self, segment: SegmentId) -> bool {
        let follows = begins_at(segment, self.end);
        let step_ms = segment.to.time_ms - self.end.time_ms;
        follows && self.end.time_ms > 0 && (0..=STEP_MS_MAX).contains(&step_ms)
    }
}

/// Returns each joined object whose segments are still there, with those segments.
pub(crate) fn needless_segments(line: &LineCatalog) -> Vec<(SegmentId, Vec<SegmentId>)> {
    let covered = |joined: SegmentId| {
        let first = SegmentId { to: joined.from, from: Position::default(), writer: 0 };
        let near = line.segments.range(first..).map(|(segment, _)| *segment);
        let segments =
            near.take_while(|segment| segment.to <= joined.to).filter(|segment| joined.covers(*segment));
        (joined, Vec::from_iter(segments))
    };
    let joined = line.segments.keys().copied().filter(|segment| segment.is_joined());
    joined.map(covered).filter(|(_, segments)| !segments.is_empty()).collect()
}

/// Returns the groups of at most `count` segments that cannot grow any further. The timeline has no redundant segments.
pub(crate) fn groups(line: &LineCatalog, count: usize) -> Vec<Group> {
    let mut groups = Vec::new();
    let mut runs: BTreeMap<u32, Run> = BTreeMap::new();
    for (&segment, &bytes) in &line.segments {
        let run = runs.entry(segment.writer).or_insert(Run { end: Position::default(), open: None });
        let stays_alone = segment.is_joined() || bytes >= GROUP_BYTES || !run.is_continued_by(segment);
        if stays_alone {
            groups.extend(run.open.take());
        } else {
            let joined = SegmentId { from: run.end, ..segment };
            let group = run.open.get_or_insert(Group { joined, segments: Vec::new(), bytes: 0 });
            group.joined.to = segment.to;
            group.segments.push(segment);
            group.bytes += bytes;
            let is_full = group.segments.len() >= count || group.bytes >= GROUP_BYTES;
            if is_full {
                groups.extend(run.open.take());
            }
        }
        run.end = segment.to;
    }
    // The last group of a writer is complete once another run has gone on for a while.
    let newest_ms = line.newest().unwrap_or_default().time_ms;
    let ended = runs.into_values().filter(|run| newest_ms.abs_diff(run.end.time_ms) > 2 * STEP_MS_MAX as u64);
    groups.extend(ended.filter_map(|run| run.open));
    groups.retain(|group| group.segments.len() > 1);
    for group in &groups {
        // The segments will be removed, and then only this name says which changes there are.
        assert!(group.is_unbroken(), "a joined object has all that its name says: {:?}", group.joined);
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::{
        super::{
            catalog::tests::{at, line, segment},
            name::ObjectId,
        },
        *,
    };

    fn ends(line: &LineCatalog) -> Vec<(i64, i64)> {
        groups(line, 4).iter().map(|group| (group.joined.from.revision, group.joined.to.revision)).collect()
    }

    fn steps(revisions: std::ops::Range<i64>) -> Vec<(i64, i64)> {
        revisions.map(|revision| (revision, revision + 1)).collect()
    }

    #[test]
    fn only_complete_groups_are_joined_and_the_first_segment_stays() {
        assert_eq!(ends(&line(&[], &steps(1..12))), [(2, 6), (6, 10)]);
    }

    #[test]
    fn a_hole_and_a_leap_of_the_clock_each_end_a_group() {
        let with_hole = [steps(1..5), steps(6..11)].concat();
        assert_eq!(ends(&line(&[], &with_hole)), [(2, 5), (7, 11)]);
        let with_leap = [steps(1..5), vec![(5, 500)], steps(500..504)].concat();
        assert_eq!(ends(&line(&[], &with_leap)), [(2, 5), (500, 504)]);
    }

    #[test]
    fn a_joined_object_makes_its_own_segments_needless_and_no_others() {
        let mut line = line(&[], &steps(1..8));
        line.add(ObjectId::Segment(SegmentId { writer: 2, ..segment(3, 4) }), 1);
        let joined = SegmentId { from: at(2), to: at(4), writer: 1 };
        line.add(ObjectId::Segment(joined), 1);
        assert_eq!(needless_segments(&line), [(joined, vec![segment(2, 3), segment(3, 4)])]);
    }
}
