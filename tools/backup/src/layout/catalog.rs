// SPDX-License-Identifier: Apache-2.0
//! What the names in a listing say: which points can be restored, and from which objects.
//!
//! Owns      the rule by which a segment continues a position.
//! Holds     a route has every change between its base and its end. Segments of two writers may overlap in it.
//! Never     reads an object, so a route may still meet a damaged one.

use super::{
    name::{BaseId, LineId, ObjectId, ObjectName, Position, SegmentId},
    object::OBJECT_BYTES_MIN,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

/// The objects of a target.
#[derive(Default)]
pub struct Catalog {
    pub lines: BTreeMap<LineId, LineCatalog>,
    /// The paths that no backup has written.
    pub foreign: Vec<String>,
}

/// The objects of a timeline.
#[derive(Clone, Default)]
pub struct LineCatalog {
    pub bases: BTreeMap<BaseId, BaseObjects>,
    /// With their sizes.
    pub segments: BTreeMap<SegmentId, u64>,
    /// Those of the objects that are too short to be whole, with their sizes.
    pub stumps: BTreeMap<ObjectId, u64>,
}

#[derive(Clone, Default)]
pub struct BaseObjects {
    pub parts: BTreeSet<u32>,
    /// The number of parts, if the base has its end.
    pub end: Option<u32>,
    pub bytes: u64,
}

/// A whole base, and all segments that continue it.
#[derive(Clone, Debug)]
pub struct Route {
    pub base: BaseId,
    pub parts: u32,
    pub segments: Vec<SegmentId>,
    pub end: Position,
}

/// Every point between these two can be restored.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Span {
    pub from: Position,
    pub to: Position,
    pub bases: usize,
}

impl Catalog {
    pub fn add(&mut self, path: &str, bytes: u64) {
        match path.parse() {
            Ok(ObjectName(line, id)) => {
                let objects = self.lines.entry(line).or_default();
                objects.add(id, bytes);
                if bytes < OBJECT_BYTES_MIN {
                    objects.stumps.insert(id, bytes);
                }
            }
            Err(_) => self.foreign.push(path.to_owned()),
        }
    }
}

impl BaseObjects {
    /// Returns the first part that the end counts, and that is not there.
    pub(crate) fn missing_part(&self) -> Option<u32> {
        (1..=self.end?).find(|number| !self.parts.contains(number))
    }
}

impl LineCatalog {
    pub fn add(&mut self, id: ObjectId, bytes: u64) {
        match id {
            ObjectId::Segment(segment) => drop(self.segments.insert(segment, bytes)),
            ObjectId::Part(base, number) => {
                let objects = self.bases.entry(base).or_default();
                // A listing may show an object twice.
                let is_new = objects.parts.insert(number);
                if is_new {
                    objects.bytes += bytes;
                }
            }
            ObjectId::End(base, parts) => self.bases.entry(base).or_default().end = Some(parts),
        }
    }

    /// Forgets a segment, or the whole base of another object.
    pub fn remove(&mut self, id: ObjectId) {
        match id {
            ObjectId::Segment(segment) => drop(self.segments.remove(&segment)),
            ObjectId::Part(base, _) | ObjectId::End(base, _) => drop(self.bases.remove(&base)),
        }
    }

    /// Returns the timeline without these objects.
    pub fn without(&self, ids: impl IntoIterator<Item = ObjectId>) -> LineCatalog {
        let mut rest = self.clone();
        for id in ids {
            rest.remove(id);
        }
        rest
    }

    /// Forgets all that one run of the command has written.
    pub(crate) fn remove_writer(&mut self, writer: u32) {
        self.segments.retain(|segment, _| segment.writer != writer);
        self.bases.retain(|base, _| base.writer != writer);
    }

    pub fn contains(&self, id: ObjectId) -> bool {
        match id {
            ObjectId::Segment(segment) => self.segments.contains_key(&segment),
            ObjectId::Part(base, _) | ObjectId::End(base, _) => self.bases.contains_key(&base),
        }
    }

    pub fn bytes(&self) -> u64 {
        self.bases.values().map(|base| base.bytes).chain(self.segments.values().copied()).sum()
    }

    /// Returns the newest position that was saved, whether or not it can be restored.
    pub fn newest(&self) -> Option<Position> {
        let ended = self.bases.iter().filter(|(_, objects)| objects.end.is_some()).map(|(base, _)| base.at);
        ended.chain(self.segments.keys().next_back().map(|segment| segment.to)).max()
    }

    /// Returns the bases that have all their objects, the oldest first, each with the number of its parts.
    pub(crate) fn whole_bases(&self) -> impl DoubleEndedIterator<Item = (BaseId, u32)> {
        let whole = self.bases.iter().filter(|(_, objects)| objects.missing_part().is_none());
        whole.filter_map(|(base, objects)| Some((*base, objects.end?)))
    }

    /// Returns the route of each whole base, the oldest first.
    pub fn routes(&self) -> impl DoubleEndedIterator<Item = Route> {
        self.whole_bases().map(|(base, parts)| self.route(base, parts))
    }

    pub fn route(&self, base: BaseId, parts: u32) -> Route {
        let mut route = Route { base, parts, segments: Vec::new(), end: base.at };
        // A segment of one writer may become reachable through a later one of another.
        let mut waiting: Vec<SegmentId> = Vec::new();
        for segment in self.segments.keys() {
            if !route.end.includes(segment.from) {
                waiting.push(*segment);
                continue;
            }
            let mut has_moved = route.extend(*segment);
            while has_moved && !waiting.is_empty() {
                let end = route.end;
                has_moved = false;
                for reachable in waiting.extract_if(.., |segment| end.includes(segment.from)) {
                    has_moved |= route.extend(reachable);
                }
            }
        }
        route
    }

    pub fn spans(&self) -> Vec<Span> {
        let mut spans: Vec<Span> = Vec::new();
        for (base, parts) in self.whole_bases() {
            // A year has a thousand bases. One that a route has passed leads no further than that route.
            let has_passed = |span: &&mut Span| span.to.includes(base.at) && span.to >= base.at;
            if let Some(span) = spans.last_mut().filter(has_passed) {
                span.bases += 1;
                continue;
            }
            let end = self.route(base, parts).end;
            let is_continued = |span: &&mut Span| {
                span.to.revision >= base.at.revision && (base.at.time_ms <= span.to.time_ms || end == span.to)
            };
            match spans.last_mut().filter(is_continued) {
                Some(span) => {
                    span.to = span.to.max(end);
                    span.bases += 1;
                }
                None => spans.push(Span { from: base.at, to: end, bases: 1 }),
            }
        }
        spans
    }

    /// Returns the revisions that the backup has saved late, so that it has not seen the leases, users, roles and limits
    /// at them.
    pub fn unsampled_revisions(&self) -> Vec<RangeInclusive<i64>> {
        let mut stretches: Vec<(i64, i64)> = Vec::new();
        for SegmentId { from, to, .. } in self.segments.keys().filter(|segment| segment.from.index == 0) {
            match stretches.last_mut() {
                Some((first, last)) if from.revision <= *last => {
                    *first = from.revision.min(*first);
                    *last = to.revision;
                }
                _ => stretches.push((from.revision, to.revision)),
            }
        }
        stretches
            .into_iter()
            .map(|(first, last)| first + 1..=last - 1)
            .filter(|range| !range.is_empty())
            .collect()
    }
}

impl Route {
    /// Adds a segment that begins within the route, if it leads further.
    fn extend(&mut self, segment: SegmentId) -> bool {
        let SegmentId { to, .. } = segment;
        let end = self.end;
        assert!(end.includes(segment.from), "a route has no hole: it ends at {end}, before {}", segment.from);
        let has_changes = !end.includes(to);
        // The empty segment of an idle cluster makes a later time restorable.
        let is_only_later = to.revision == end.revision && to.time_ms > end.time_ms;
        let leads_further = has_changes || is_only_later;
        if !leads_further {
            return false;
        }
        // The segments of a joined object stay for a while.
        while self.segments.last().is_some_and(|last| segment.covers(*last)) {
            self.segments.pop();
        }
        self.segments.push(segment);
        // A clock may go back, so the time is that of the later position and not the higher one.
        let time_ms = end.max(to).time_ms;
        self.end =
            Position { revision: end.revision.max(to.revision), index: end.index.max(to.index), time_ms };
        true
    }

    /// Returns the objects that a restore reads, in order.
    pub fn objects(&self) -> impl Iterator<Item = ObjectId> {
        let parts = (1..=self.parts).map(|number| ObjectId::Part(self.base, number));
        let segments = self.segments.iter().copied().map(ObjectId::Segment);
        [ObjectId::End(self.base, self.parts)].into_iter().chain(parts).chain(segments)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A position whose index and second are its revision.
    pub(crate) fn at(revision: i64) -> Position {
        Position { revision, index: revision as u64, time_ms: revision * 1000 }
    }

    pub(crate) fn segment(from: i64, to: i64) -> SegmentId {
        SegmentId { from: Position { time_ms: 0, ..at(from) }, to: at(to), writer: 1 }
    }

    pub(crate) fn line(bases: &[i64], segments: &[(i64, i64)]) -> LineCatalog {
        let mut line = LineCatalog::default();
        for base in bases.iter().map(|revision| BaseId { at: at(*revision), writer: 1 }) {
            [ObjectId::Part(base, 1), ObjectId::End(base, 1)].into_iter().for_each(|id| line.add(id, 1));
        }
        for (from, to) in segments {
            line.add(ObjectId::Segment(segment(*from, *to)), 1);
        }
        line
    }

    pub(crate) fn spans(line: &LineCatalog) -> Vec<(i64, i64)> {
        line.spans().iter().map(|span| (span.from.revision, span.to.revision)).collect()
    }

    #[test]
    fn a_span_ends_at_a_hole_and_the_next_begins_with_a_base() {
        assert_eq!(spans(&line(&[3, 7, 25], &[(1, 5), (5, 10), (20, 22), (22, 30)])), [(3, 10), (25, 30)]);
        assert_eq!(spans(&line(&[], &[(1, 5)])), []);
    }

    #[test]
    fn the_segments_of_two_writers_fill_each_others_holes() {
        assert_eq!(spans(&line(&[1], &[(1, 5), (8, 9), (4, 12), (11, 20), (21, 22)])), [(1, 20)]);
    }

    #[test]
    fn a_segment_without_the_leases_before_it_is_not_reached() {
        let mut line = line(&[1], &[(1, 5)]);
        let from = Position { revision: 5, index: 6, time_ms: 0 };
        line.add(ObjectId::Segment(SegmentId { from, ..segment(5, 9) }), 1);
        assert_eq!(spans(&line), [(1, 5)]);
        line.add(ObjectId::Segment(SegmentId { to: from, ..segment(5, 5) }), 1);
        assert_eq!(spans(&line), [(1, 9)]);
    }

    #[test]
    fn a_route_takes_a_joined_object_in_place_of_its_segments() {
        let mut line = line(&[1], &[(1, 2), (2, 3), (3, 4), (4, 5)]);
        let joined = SegmentId { from: at(2), to: at(4), writer: 1 };
        line.add(ObjectId::Segment(joined), 1);
        let segments = line.routes().next().expect("a route").segments;
        assert_eq!(segments, [segment(1, 2), joined, segment(4, 5)]);
    }

    #[test]
    fn the_revisions_between_two_runs_have_no_sample_of_the_state() {
        let mut line = line(&[1], &[(1, 5), (20, 30)]);
        for (from, to) in [(1, 1), (5, 9), (9, 20), (30, 31)] {
            let from = Position { revision: from, ..Position::default() };
            line.add(ObjectId::Segment(SegmentId { from, to: at(to), writer: 2 }), 1);
        }
        assert_eq!(line.unsampled_revisions(), [6..=19]);
    }

    #[test]
    fn a_base_needs_its_end_and_every_part() {
        let mut line = LineCatalog::default();
        let base = BaseId { at: at(4), writer: 1 };
        for (id, whole) in
            [(ObjectId::Part(base, 2), 0), (ObjectId::End(base, 2), 0), (ObjectId::Part(base, 1), 1)]
        {
            line.add(id, 1);
            assert_eq!(line.spans().len(), whole, "{id:?}");
        }
    }
}
