// SPDX-License-Identifier: Apache-2.0
//! Finds the revision of a time in the segments of a backup.
//!
//! The times in the names of objects say only where to look. An older version took them from any member's clock.
//!
//! Owns      where the names pass a time, how far the search reads from there, and when it refuses.
//! Holds     1. the leader's marks decide. The search widens until it has read some from both sides of the time;
//!           2. it compares no times across a step back of the clock;
//!           3. a time that the names pass twice is refused.

use super::{
    catalog::{LineCatalog, Route},
    name::{Position, SegmentId},
    object::{ObjectContent, ObjectHeader},
    point::TimeLimit,
};
use crate::{
    error::Result,
    moment::{repeated_time, unknown_time},
    mutants::planted,
};
use cairn_insight::{
    ClockStep, TimeMark,
    times::{UnknownTime, revision_at},
};
use std::ops::Range;

/// The times of two writers, or of two members, may differ by this much without a step of a clock.
pub(crate) const CLOCK_SKEW_MS_MAX: i64 = 5_000;
/// A clock that is set ahead looks like a long pause of the backup. It has not shown the times in between.
const PAUSE_MS_MAX: i64 = 3_600_000;

/// The two neighbouring positions of a timeline between which the clock has passed a second.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimeBracket {
    pub second: i64,
    pub before: Position,
    pub after: Position,
    /// The first position after the last step back before the time.
    since: Option<Position>,
    /// The last position before the next step back.
    until: Option<Position>,
}

/// Returns each place where the clock has risen over `second`, in order.
pub(crate) fn time_brackets(line: &LineCatalog, second: i64) -> Vec<TimeBracket> {
    let time_ms = second.saturating_mul(1000);
    let positions = timed_positions(line);
    let runs =
        Vec::from_iter(positions.chunk_by(|one, next| next.time_ms >= one.time_ms - CLOCK_SKEW_MS_MAX));
    let mut brackets = Vec::new();
    for (number, run) in runs.iter().enumerate() {
        let Some(place) = run.iter().position(|at| at.time_ms >= time_ms) else { continue };
        let after = run[place];
        let before = if after.time_ms == time_ms { Some(&after) } else { run[..place].last() };
        let Some(&before) = before else { continue };
        let since = (number > 0).then(|| run[0]);
        let until = (number + 1 < runs.len()).then(|| run[run.len() - 1]);
        brackets.push(TimeBracket { second, before, after, since, until });
    }
    brackets
}

/// Returns the one place where the clock has shown `second`, or `None` if the timeline does not reach that time.
pub(crate) fn find_bracket(line: &LineCatalog, second: i64) -> Result<Option<TimeBracket>> {
    let mut brackets = time_brackets(line, second);
    if brackets.iter().any(|bracket| bracket.was_seen(line)) {
        brackets.retain(|bracket| bracket.was_seen(line));
    } else if let [only] = brackets[..]
        && only.is_leap_from_behind(line)
    {
        return Err(repeated_time(second, None, only.before.revision));
    }
    match brackets[..] {
        [first, next, ..] if !planted("clock-steps-ignored") => {
            Err(repeated_time(second, Some(first.before.revision), next.before.revision))
        }
        _ => Ok(brackets.first().copied()),
    }
}

fn timed_positions(line: &LineCatalog) -> Vec<Position> {
    let ends = line.segments.keys().flat_map(|segment| [segment.from, segment.to]);
    let bases = line.whole_bases().map(|(base, _)| base.at);
    let mut positions = Vec::from_iter(ends.chain(bases).filter(|at| at.time_ms != 0));
    positions.sort_unstable();
    positions
}

impl TimeBracket {
    /// Returns whether the backup ran around the time, so that the clock cannot have leapt far over it.
    fn was_seen(&self, line: &LineCatalog) -> bool {
        let is_inside =
            |joined: &SegmentId| joined.is_joined() && joined.from <= self.before && self.after <= joined.to;
        self.after.time_ms - self.before.time_ms <= PAUSE_MS_MAX || line.segments.keys().any(is_inside)
    }

    /// Returns whether the clock was behind what it had shown before. It may then only have been set right here, and
    /// have shown the time before it went back.
    fn is_leap_from_behind(&self, line: &LineCatalog) -> bool {
        let mut earlier = timed_positions(line).into_iter().take_while(|at| *at < self.before);
        earlier.any(|at| at.time_ms > self.before.time_ms + CLOCK_SKEW_MS_MAX)
    }

    /// Refuses a time that the clock may have leapt over here, if a step back shows that it has passed that time
    /// elsewhere too.
    pub(crate) fn check_leap(&self, line: &LineCatalog, steps: &[ClockStep]) -> Result {
        let passes_later =
            |step: &ClockStep| step.after_second < self.second && step.revision >= self.before.revision;
        let passed_before =
            |step: &ClockStep| step.until_second >= self.second && step.revision <= self.after.revision;
        let was_behind = |step: &ClockStep| {
            (step.after_second * 1000 - CLOCK_SKEW_MS_MAX..=step.until_second * 1000)
                .contains(&self.before.time_ms)
        };
        match steps.iter().find(|step| passes_later(step) || passed_before(step) || was_behind(step)) {
            Some(step) if !self.was_seen(line) => {
                Err(repeated_time(self.second, Some(self.before.revision), step.revision))
            }
            _ => Ok(()),
        }
    }

    /// Returns the revision at which the clock went back after the time, if it did.
    pub(crate) fn later_step(&self) -> Option<i64> {
        self.until.map(|at| at.revision)
    }

    pub(super) fn limit(&self) -> TimeLimit {
        let first = self.since.map_or(0, |at| at.index + 1);
        let last = self.until.map_or(u64::MAX, |at| at.index);
        TimeLimit { time_ms: self.second * 1000, indexes: first..=last }
    }
}

/// The search in one route.
pub(crate) struct TimeSearch<'r> {
    route: &'r Route,
    bracket: TimeBracket,
    /// The places of the segments between two steps back of the clock.
    run: Range<usize>,
    /// The places of the segments to read.
    window: Range<usize>,
    marks: Vec<TimeMark>,
    /// A revision of the window was written before the time.
    has_earlier_write: bool,
}

impl<'r> TimeSearch<'r> {
    pub(super) fn new(route: &'r Route, bracket: TimeBracket) -> TimeSearch<'r> {
        let count_up_to = |at: Position| route.segments.iter().take_while(|segment| segment.to <= at).count();
        let run_start = bracket.since.map_or(0, count_up_to);
        let run_end = bracket.until.map_or(route.segments.len(), count_up_to);
        // A joined object may have the time, and end after a step back that only a damaged segment shows.
        let with_the_time = route.segments.iter().position(|segment| segment.to.includes(bracket.after));
        let run = run_start..run_end.max(with_the_time.map_or(0, |place| place + 1));
        let place_of = |time_ms: i64| {
            let earlier =
                route.segments[run.clone()].iter().take_while(|segment| segment.to.time_ms < time_ms);
            run.start + earlier.count()
        };
        let time_ms = bracket.second * 1000;
        let first = run.start.max(place_of(time_ms - CLOCK_SKEW_MS_MAX).saturating_sub(1));
        let end = run.end.min(place_of(time_ms + CLOCK_SKEW_MS_MAX) + 1);
        TimeSearch { route, bracket, run, window: first..end, marks: Vec::new(), has_earlier_write: false }
    }

    /// Returns the segments that [`TimeSearch::note`] must get next, in this order.
    pub(super) fn segments(&self) -> &'r [SegmentId] {
        &self.route.segments[self.window.clone()]
    }

    pub(super) fn note(&mut self, header: &ObjectHeader, content: ObjectContent) {
        let written = header.last.and_then(|last| last.second);
        self.has_earlier_write |= written.is_some_and(|written| written < self.bracket.second);
        for mark in content.batches.into_iter().flat_map(|batch| batch.marks) {
            if self.marks.last().is_none_or(|last| last.revision < mark.revision) {
                self.forget_marks_after(mark.second);
                self.marks.push(mark);
            }
        }
    }

    /// The cluster has forgotten the marks of a clock that was far ahead. Their revisions then have no time.
    fn forget_marks_after(&mut self, second: i64) {
        let sound = self.marks.partition_point(|mark| mark.second <= second);
        let earlier_second = self.marks[..sound].last().map_or(i64::MIN, |mark| mark.second);
        self.marks.truncate(sound + 1);
        if let Some(wrong) = self.marks.get_mut(sound) {
            wrong.second = earlier_second;
            wrong.is_exact = false;
        }
    }

    /// Returns whether the segments have shown a write before the time.
    pub(crate) fn has_earlier_write(&self) -> bool {
        self.has_earlier_write || self.marks.first().is_some_and(|mark| mark.second < self.bracket.second)
    }

    /// Widens the window on each side that has no mark yet. Returns false if it is wide enough.
    pub(super) fn widen(&mut self) -> bool {
        let Range { mut start, mut end } = self.window;
        let second = self.bracket.second;
        let step = self.window.len().max(1);
        if !self.has_earlier_write() {
            start = self.run.start.max(start.saturating_sub(step));
        }
        let has_later = self.marks.last().is_some_and(|mark| mark.second >= second);
        if !has_later && self.revision_before(end) < self.revision_before(self.run.end) {
            end = self.run.end.min(end + step);
        }
        if self.window == (start..end) {
            return false;
        }
        self.window = start..end;
        self.marks.clear();
        true
    }

    /// Returns the revision that the route has before the segment at `place`.
    fn revision_before(&self, place: usize) -> i64 {
        let ends = self.route.segments[..place].iter().map(|segment| segment.to.revision);
        ends.fold(self.route.base.at.revision, i64::max)
    }

    /// Returns the revision, once the window is wide enough. It may lie before the route's base.
    pub(super) fn revision(&self) -> Result<i64> {
        let second = self.bracket.second;
        let earliest = self.revision_before(self.window.start);
        let newest = self.revision_before(self.window.end);
        let found = match (revision_at(&self.marks, second, newest), self.marks.first()) {
            // The clock was behind, so these revisions may be from before the time.
            (_, Some(first)) if !first.is_exact && first.second >= second => {
                Err(UnknownTime::Between(*first, newest))
            }
            // Nothing was written in the window, or nothing before its first mark.
            (Err(_), _) if newest == earliest => Ok(earliest),
            (Err(UnknownTime::Before(first)), _) if first.revision <= earliest => Ok(first.revision),
            (found, _) => found,
        };
        let revision = found.map_err(|unknown| unknown_time(unknown, second))?;
        match self.bracket.since {
            Some(since) if revision < since.revision => {
                Err(repeated_time(second, Some(revision), since.revision))
            }
            _ => Ok(revision),
        }
    }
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
    use cairn_insight::ChangeBatch;

    /// Returns a timeline whose segments have one revision each, from 2 on, and these seconds in their names.
    fn line_with_seconds(seconds: impl IntoIterator<Item = i64>) -> LineCatalog {
        let mut line = line(&[1], &[]);
        for (second, revision) in seconds.into_iter().zip(2..) {
            let to = Position { time_ms: second * 1000, ..at(revision) };
            line.add(ObjectId::Segment(SegmentId { to, ..segment(revision - 1, revision) }), 1);
        }
        line
    }

    #[test]
    fn the_marks_decide_however_wrong_the_names_are() {
        for error_s in [-300, -20, 0, 20, 300] {
            // Revision R was written in the second 1000 + R.
            let line = line_with_seconds((2..1000).map(|revision| 1000 + revision + error_s));
            let route = line.routes().next().expect("a route");
            let mut search = TimeSearch::new(&route, time_brackets(&line, 1500)[0]);
            loop {
                for segment in search.segments() {
                    let SegmentId { from, to, .. } = segment;
                    let mark =
                        TimeMark { second: 1000 + to.revision, revision: from.revision, is_exact: true };
                    let batches = vec![ChangeBatch { marks: vec![mark], ..Default::default() }];
                    search.note(&ObjectHeader::default(), ObjectContent { batches, compacted_parts: 0 });
                }
                if !search.widen() {
                    break;
                }
            }
            assert_eq!(search.revision().ok(), Some(499), "{error_s}");
        }
    }

    #[test]
    fn a_time_that_came_twice_is_refused() {
        let line = line_with_seconds((100..=130).chain(110..150));
        let is_refused = |second| find_bracket(&line, second).is_err();
        assert_eq!([104, 115, 130, 131].map(is_refused), [false, true, true, false]);
    }

    #[test]
    fn a_clock_that_has_leapt_over_a_time_has_not_shown_it() {
        let line = line_with_seconds([100, 9_000_000].into_iter().chain(103..200));
        let bracket = find_bracket(&line, 150).expect("it came once").expect("the line has it");
        assert_eq!(bracket.after.time_ms, 150_000);
    }
}
