// SPDX-License-Identifier: Apache-2.0
//! What the names in a listing say: which points can be restored, and from which objects.
//!
//! Owns      the rule by which a segment continues a position.
//! Holds     a route has every change between its base and its end. Segments of two writers may overlap in it.
//! Never     reads an object, so a route may still meet a damaged one.

use super::name::{BaseId, LineId, ObjectId, ObjectName, Position, SegmentId};
use std::collections::{BTreeMap, BTreeSet};

/// The objects of a target.
#[derive(Default)]
pub struct Catalog {
    pub lines: BTreeMap<LineId, LineCatalog>,
    /// The paths that no backup has written.
    pub foreign: Vec<String>,
}

/// The objects of a line.
#[derive(Clone, Default)]
pub struct LineCatalog {
    pub bases: BTreeMap<BaseId, BaseObjects>,
    /// With their sizes.
    pub segments: BTreeMap<SegmentId, u64>,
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
            Ok(ObjectName(line, id)) => self.lines.entry(line).or_default().add(id, bytes),
            Err(_) => self.foreign.push(path.to_owned()),
        }
    }
}

impl BaseObjects {
    /// Returns the first part that the end counts, and that is not there.
    pub fn missing_part(&self) -> Option<u32> {
        (1..=self.end?).find(|number| !self.parts.contains(number))
    }
}

impl LineCatalog {
    pub fn add(&mut self, id: ObjectId, bytes: u64) {
        match id {
            ObjectId::Segment(segment) => drop(self.segments.insert(segment, bytes)),
            ObjectId::Part(base, number) => {
                let objects = self.bases.entry(base).or_default();
                objects.parts.insert(number);
                objects.bytes += bytes;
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

    pub fn bytes(&self) -> u64 {
        self.bases.values().map(|base| base.bytes).chain(self.segments.values().copied()).sum()
    }

    /// Returns the newest position that was saved, whether or not it can be restored.
    pub fn newest(&self) -> Option<Position> {
        let ended = self.bases.iter().filter(|(_, objects)| objects.end.is_some()).map(|(base, _)| base.at);
        ended.chain(self.segments.keys().next_back().map(|segment| segment.to)).max()
    }

    /// Returns the bases that have all their objects, the oldest first, each with the number of its parts.
    pub fn whole_bases(&self) -> impl DoubleEndedIterator<Item = (BaseId, u32)> {
        let whole = self.bases.iter().filter(|(_, objects)| objects.missing_part().is_none());
        whole.filter_map(|(base, objects)| Some((*base, objects.end?)))
    }

    /// Returns the route of each whole base, the oldest first.
    pub fn routes(&self) -> impl DoubleEndedIterator<Item = Route> {
        self.whole_bases().map(|(base, parts)| self.route(base, parts))
    }

    fn route(&self, base: BaseId, parts: u32) -> Route {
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
                let reachable = waiting.extract_if(.., |segment| end.includes(segment.from));
                has_moved = reachable.filter(|segment| route.extend(*segment)).count() > 0;
            }
        }
        route
    }

    pub fn spans(&self) -> Vec<Span> {
        let mut spans: Vec<Span> = Vec::new();
        for route in self.routes() {
            match spans.last_mut().filter(|span| span.to.revision >= route.base.at.revision) {
                Some(span) if route.base.at.time_ms <= span.to.time_ms || route.end == span.to => {
                    (span.to, span.bases) = (span.to.max(route.end), span.bases + 1);
                }
                _ => spans.push(Span { from: route.base.at, to: route.end, bases: 1 }),
            }
        }
        spans
    }
}

impl Route {
    /// Adds a segment that begins within the route, if it leads further.
    fn extend(&mut self, segment: SegmentId) -> bool {
        let (end, to) = (self.end, segment.to);
        let leads_further = !end.includes(to) || to.revision == end.revision && to.time_ms > end.time_ms;
        if leads_further {
            self.segments.push(segment);
            self.end = Position {
                revision: end.revision.max(to.revision),
                index: end.index.max(to.index),
                time_ms: if to.revision < end.revision { end.time_ms } else { end.time_ms.max(to.time_ms) },
            };
        }
        leads_further
    }

    /// Returns the objects that a restore reads, in order.
    pub fn objects(&self) -> impl Iterator<Item = ObjectId> {
        let parts = (1..=self.parts).map(|number| ObjectId::Part(self.base, number));
        let segments = self.segments.iter().copied().map(ObjectId::Segment);
        [ObjectId::End(self.base, self.parts)].into_iter().chain(parts).chain(segments)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A position whose index and second are its revision.
    pub fn at(revision: i64) -> Position {
        Position { revision, index: revision as u64, time_ms: revision * 1000 }
    }

    pub fn line(bases: &[i64], segments: &[(i64, i64)]) -> LineCatalog {
        let mut line = LineCatalog::default();
        for base in bases.iter().map(|revision| BaseId { at: at(*revision), writer: 1 }) {
            [ObjectId::Part(base, 1), ObjectId::End(base, 1)].into_iter().for_each(|id| line.add(id, 1));
        }
        for (from, to) in segments {
            line.add(ObjectId::Segment(SegmentId { from: at(*from), to: at(*to), writer: 1 }), 1);
        }
        line
    }

    pub fn spans(line: &LineCatalog) -> Vec<(i64, i64)> {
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
        let (mut line, from) = (line(&[1], &[(1, 5)]), Position { index: 6, ..at(5) });
        line.add(ObjectId::Segment(SegmentId { from, to: at(9), writer: 1 }), 1);
        assert_eq!(spans(&line), [(1, 5)]);
        line.add(ObjectId::Segment(SegmentId { from: at(5), to: from, writer: 1 }), 1);
        assert_eq!(spans(&line), [(1, 9)]);
    }

    #[test]
    fn a_base_needs_its_end_and_every_part() {
        let (mut line, base) = (LineCatalog::default(), BaseId { at: at(4), writer: 1 });
        for (id, whole) in
            [(ObjectId::Part(base, 2), 0), (ObjectId::End(base, 2), 0), (ObjectId::Part(base, 1), 1)]
        {
            line.add(id, 1);
            assert_eq!(line.spans().len(), whole, "{id:?}");
        }
    }
}
