// SPDX-License-Identifier: Apache-2.0
//! Which objects of a timeline retention may delete.
//!
//! A clock can be wrong by any amount, so no age is the difference of two of its readings. A running backup writes a
//! segment at least once in a minute, and an age is the sum of these small steps.
//!
//! Owns      the meaning of `--keep-for` and `--keep` for a continuous backup.
//! Holds     1. every point of the last `--keep-for` stays, and so does the newest segment;
//!           2. a timeline whose keys have shrunk to a fraction keeps every point around that loss;
//!           3. a jump of a clock, and a time in which no backup ran, age nothing.
//! Never     reads a clock, or looks at another timeline.

use super::{
    catalog::LineCatalog,
    name::{BaseId, ObjectId, Position, SegmentId},
};
use crate::mutants::planted;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    time::Duration,
};

const DAY: Duration = Duration::from_secs(24 * 3600);
const DAY_MS: i64 = DAY.as_millis() as i64;
/// Two segments that are further apart have a jump of the clock or a pause of the backup between them.
pub(crate) const STEP_MS_MAX: i64 = 90_000;
/// Two bases show a loss if the second is smaller by this factor, unless the first is below [`HELD_BYTES_MIN`].
const SHRINK_FACTOR: u64 = 4;
const HELD_BYTES_MIN: u64 = 64 << 10;

/// The size of the live keys of each base that records it.
pub type LiveBytes = BTreeMap<BaseId, u64>;

#[derive(Clone, Copy)]
pub struct ThinningPolicy {
    /// Zero means that everything stays.
    pub window: Duration,
    /// Before the window, the last base of this many days stays. Zero means all days.
    pub days: usize,
}

impl ThinningPolicy {
    /// Returns the bases up to the one with which the window begins, the oldest first.
    pub(crate) fn old_bases(self, line: &LineCatalog) -> Vec<BaseId> {
        if self.window.is_zero() {
            return Vec::new();
        }
        let Some(start) = position_before(line, self.window) else { return Vec::new() };
        let bases = line.whole_bases().map(|(base, _)| base);
        bases.take_while(|base| base.at <= start).collect()
    }

    /// Returns the objects that may go. A base's end comes before its parts.
    pub fn expired(self, line: &LineCatalog, live_bytes: &LiveBytes) -> Vec<ObjectId> {
        let old_bases = self.old_bases(line);
        let losses = losses_among(line, live_bytes, &old_bases);
        let mut bases = abandoned_bases(line);
        bases.extend(self.thin(&old_bases, losses.as_flattened()));
        if let Some(anchor) = old_bases.last() {
            assert!(!bases.contains(anchor), "the base with which the window begins stays: {anchor}");
        }
        let objects = |base: BaseId| {
            let objects = &line.bases[&base];
            let parts = objects.parts.iter().map(move |number| ObjectId::Part(base, *number));
            objects.end.map(|parts| ObjectId::End(base, parts)).into_iter().chain(parts)
        };
        let mut expired = Vec::from_iter(bases.into_iter().flat_map(objects));
        if let Some(anchor) = old_bases.last() {
            expired.extend(unused_segments(line, *anchor, &losses).map(ObjectId::Segment));
        }
        if let Some(newest) = line.segments.keys().next_back() {
            assert!(
                !expired.contains(&ObjectId::Segment(*newest)),
                "the newest segment stays: {}",
                newest.to
            );
        }
        expired
    }

    /// Returns those of the old bases that go. The last one begins the window, and stays.
    fn thin(self, old_bases: &[BaseId], held: &[BaseId]) -> Vec<BaseId> {
        let mut days = BTreeSet::new();
        let mut expired = Vec::new();
        for base in old_bases.iter().rev().skip(1) {
            let day = base.at.time_ms.div_euclid(DAY_MS);
            let keeps_more_days = self.days == 0 || days.len() < self.days;
            // The newest base comes first, so the first one of a day is the last of that day.
            if keeps_more_days && !days.contains(&day) {
                days.insert(day);
            } else if !held.contains(base) {
                expired.push(*base);
            }
        }
        expired
    }
}

/// Returns the revisions that cannot be restored, although retention has not given them up.
///
/// A target does not record its policy. But retention leaves no unused segment before the base with which its window
/// begins. So the window begins no later than the last base for which that is true, and has no hole from there on.
pub(crate) fn lost_revisions(line: &LineCatalog, live_bytes: &LiveBytes) -> Vec<RangeInclusive<i64>> {
    let bases = Vec::from_iter(line.whole_bases().map(|(base, _)| base));
    let losses = losses_among(line, live_bytes, &bases);
    let may_begin_window = |base: &&BaseId| unused_segments(line, **base, &losses).next().is_none();
    let Some(first) = bases.first() else { return Vec::new() };
    let anchor = bases[1..].iter().take_while(may_begin_window).last().unwrap_or(first);
    let mut lost = Vec::new();
    let mut reached = anchor.at.revision;
    for span in line.spans() {
        lost.push(reached + 1..=span.from.revision - 1);
        reached = reached.max(span.to.revision);
    }
    lost.push(reached + 1..=line.newest().unwrap_or_default().revision);
    lost.retain(|revisions| !revisions.is_empty());
    lost
}

/// Returns the segments that no point needs if the window begins with `anchor`.
fn unused_segments(
    line: &LineCatalog,
    anchor: BaseId,
    losses: &[[BaseId; 2]],
) -> impl Iterator<Item = SegmentId> {
    let mut segments = line.segments.keys().copied();
    // The next run of the command recognises the history of a line by its newest segment.
    segments.next_back();
    segments.filter(move |segment| is_before(segment, anchor.at) && !is_held(segment, losses))
}

/// Returns the neighbours among `bases` between which most of the keys were lost.
fn losses_among(line: &LineCatalog, live_bytes: &LiveBytes, bases: &[BaseId]) -> Vec<[BaseId; 2]> {
    let is_loss = |pair: &&[BaseId]| shows_loss(line, live_bytes, pair[0], pair[1]);
    bases.windows(2).filter(is_loss).map(|pair| [pair[0], pair[1]]).collect()
}

/// Returns the newest end of a segment after which the backup has run for `age`.
fn position_before(line: &LineCatalog, age: Duration) -> Option<Position> {
    let mut missing_ms = i64::try_from(age.as_millis()).ok()?;
    // The time after this position is counted.
    let mut counted = line.segments.keys().next_back()?.to;
    let step_ms_max = if planted("age-by-one-clock") { i64::MAX } else { STEP_MS_MAX };
    for segment in line.segments.keys().rev() {
        let step_ms = counted.time_ms.saturating_sub(segment.to.time_ms);
        // The objects of two writers overlap, and their times are not quite in order. Nothing must count twice.
        let is_counted = segment.to > counted || (-STEP_MS_MAX..0).contains(&step_ms);
        if !is_counted {
            if (0..=step_ms_max).contains(&step_ms) {
                missing_ms -= step_ms;
            }
            counted = segment.to;
        }
        if segment.is_joined() && missing_ms > 0 && segment.from < counted {
            missing_ms -= (counted.time_ms.min(segment.to.time_ms) - segment.from.time_ms).max(0);
            counted = segment.from;
        }
        if missing_ms <= 0 {
            return Some(counted);
        }
    }
    None
}

/// Returns the bases that never got their end. No writer takes a day for one while another one completes.
fn abandoned_bases(line: &LineCatalog) -> Vec<BaseId> {
    let newest_whole = line.whole_bases().next_back().map(|(base, _)| base.at);
    let limit = position_before(line, DAY).min(newest_whole);
    let unended = line.bases.iter().filter(|(_, objects)| objects.end.is_none()).map(|(base, _)| *base);
    unended.filter(|base| Some(base.at) < limit).collect()
}

fn shows_loss(line: &LineCatalog, live_bytes: &LiveBytes, base: BaseId, next: BaseId) -> bool {
    // The bases of older versions tell only the size of their objects, which have history too.
    let sizes = live_bytes.get(&base).zip(live_bytes.get(&next));
    let (bytes, next_bytes) = sizes.unwrap_or((&line.bases[&base].bytes, &line.bases[&next].bytes));
    *bytes >= HELD_BYTES_MIN && next_bytes.saturating_mul(SHRINK_FACTOR) < *bytes
}

fn is_before(segment: &SegmentId, base: Position) -> bool {
    base.includes(segment.to) && segment.to.time_ms < base.time_ms
}

fn is_held(segment: &SegmentId, losses: &[[BaseId; 2]]) -> bool {
    losses.iter().any(|[before, after]| !before.at.includes(segment.to) && !segment.from.includes(after.at))
}

#[cfg(test)]
mod tests {
    use super::{
        super::catalog::tests::{at, line, segment, spans},
        *,
    };

    const MINUTE: i64 = 60;
    const HOUR: i64 = 3600;

    fn base(hour: i64) -> BaseId {
        BaseId { at: at(hour * HOUR), writer: 1 }
    }

    /// Returns ten days with a base every six hours, and a segment each minute.
    fn ten_days() -> LineCatalog {
        let bases = Vec::from_iter((0..40).map(|number| number * 6 * HOUR));
        line(&bases, &Vec::from_iter((0..240 * 60).map(|minute| (minute * MINUTE, (minute + 1) * MINUTE))))
    }

    /// Returns the spans in hours that are left.
    fn thinned(mut line: LineCatalog, window_h: u64, days: usize, live_bytes: &LiveBytes) -> Vec<(i64, i64)> {
        let policy = ThinningPolicy { window: Duration::from_secs(window_h * 3600), days };
        policy.expired(&line, live_bytes).into_iter().for_each(|id| line.remove(id));
        assert_eq!(policy.expired(&line, live_bytes), [], "a second run removes nothing more");
        assert_eq!(lost_revisions(&line, live_bytes), [], "what retention removes is not lost");
        spans(&line).into_iter().map(|(from, to)| (from / HOUR, to / HOUR)).collect()
    }

    #[test]
    fn the_window_stays_whole_and_one_base_of_each_day_before_it() {
        let thinned = |window_h, days| thinned(ten_days(), window_h, days, &LiveBytes::new());
        assert_eq!(thinned(50, 2), [(162, 162), (180, 180), (186, 240)]);
        assert_eq!(thinned(200, 0), [(18, 18), (30, 30), (36, 240)]);
        assert_eq!(thinned(0, 1), [(0, 240)]);
    }

    #[test]
    fn a_hole_that_retention_has_not_made_is_a_loss() {
        let lost = |bases: &[i64], segments: &[(i64, i64)]| {
            lost_revisions(&line(bases, segments), &LiveBytes::new())
        };
        assert_eq!(lost(&[1, 9], &[(1, 3), (4, 8), (8, 12)]), [4..=8]);
        assert_eq!(lost(&[1, 9], &[(4, 8), (8, 12)]), [2..=8]);
        assert_eq!(lost(&[1, 9], &[(1, 3), (9, 12)]), [4..=8]);
        assert_eq!(lost(&[1], &[(1, 3), (9, 12)]), [4..=12]);
        assert_eq!(lost(&[1, 9], &[(8, 12)]), [], "retention may have left only the first base");
    }

    #[test]
    fn joined_segments_of_two_writers_age_the_line_once() {
        let mut line = line(&Vec::from_iter((0..40).map(|number| number * 6 * HOUR)), &[]);
        for hour in 0..239 {
            let joined =
                SegmentId { from: at(hour * HOUR), to: at((hour + 2) * HOUR), writer: hour as u32 % 2 };
            line.add(ObjectId::Segment(joined), 1);
        }
        assert_eq!(thinned(line, 50, 1, &LiveBytes::new()).last(), Some(&(186, 240)));
    }

    #[test]
    fn a_clock_that_jumps_a_year_ahead_expires_no_more() {
        let mut line = ten_days();
        let to = Position { time_ms: 365 * DAY_MS, ..at(240 * HOUR + 1) };
        line.add(ObjectId::Segment(SegmentId { to, ..segment(240 * HOUR, 0) }), 1);
        line.add(ObjectId::Part(BaseId { at: to, writer: 1 }, 1), 1);
        line.add(ObjectId::End(BaseId { at: to, writer: 1 }, 1), 1);
        assert_eq!(thinned(line, 50, 1, &LiveBytes::new())[..2], [(180, 180), (186, 240)]);
    }

    #[test]
    fn the_window_does_not_begin_with_a_base_that_lacks_a_part() {
        let mut line = ten_days();
        line.bases.get_mut(&base(186)).expect("a base").parts.clear();
        assert_eq!(thinned(line, 50, 1, &LiveBytes::new()), [(174, 174), (180, 240)]);
    }

    #[test]
    fn every_point_around_a_large_loss_stays() {
        // The base after the loss is still large, by its history.
        let mut line = ten_days();
        line.bases.values_mut().take(4).for_each(|base| base.bytes = 1 << 20);
        let live = |number: i64| (base(number * 6), if number < 3 { 1 << 20 } else { 1 });
        assert_eq!(
            thinned(line.clone(), 50, 1, &(0..40).map(live).collect()),
            [(12, 18), (180, 180), (186, 240)]
        );
        assert_eq!(thinned(line, 50, 1, &LiveBytes::new()), [(18, 24), (180, 180), (186, 240)]);
    }
}
