// SPDX-License-Identifier: Apache-2.0
//! Finds the revision of a time, and the time of a revision, in a run of marks.
//!
//! Owns      the meaning of a time: `12:00:05` is the moment at which that second began.
//! Holds     the revision of a time has no write from after that time.
//! Never     guesses where the marks have no information.

use crate::{ClockStep, TimeMark};

/// The clocks of two leaders may differ by this much without making "ago" doubtful.
const STEP_TOLERANCE_S: i64 = 1;

/// Why the marks do not determine the revision of a time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UnknownTime {
    NoMarks,
    /// The time lies before this first mark.
    Before(TimeMark),
    /// The times of the revisions after the mark are unknown, up to the second revision.
    Between(TimeMark, i64),
}

/// Returns the revision that was current when `second` began. `newest` is the revision that the last mark leads to.
///
/// # Errors
/// If the marks do not determine it.
pub fn revision_at(marks: &[TimeMark], second: i64, newest: i64) -> Result<i64, UnknownTime> {
    let (earlier, later) = marks.split_at(marks.partition_point(|mark| mark.second < second));
    let revision = later.first().map_or(newest, |next| next.revision.min(newest));
    match (earlier.last(), later.first()) {
        (_, Some(next)) if next.second == second => Ok(revision),
        (None, Some(first)) => Err(UnknownTime::Before(*first)),
        (None, None) => Err(UnknownTime::NoMarks),
        (Some(last), _) if last.is_exact || last.revision >= revision => Ok(revision),
        (Some(last), _) => Err(UnknownTime::Between(*last, revision)),
    }
}

/// Returns a step of the leader's clock after which it showed `second` again.
pub fn step_repeating(steps: &[ClockStep], second: i64) -> Option<ClockStep> {
    steps.iter().copied().find(|step| step.after_second < second && second <= step.until_second)
}

/// Returns a step of the leader's clock between `second` and `now`. Their distance is then not the time that has
/// passed.
pub fn step_since(steps: &[ClockStep], second: i64, now: i64) -> Option<ClockStep> {
    let is_large = |step: &ClockStep| step.until_second - step.after_second > STEP_TOLERANCE_S;
    let is_between =
        |step: &ClockStep| second <= step.until_second && step.after_second <= now + STEP_TOLERANCE_S;
    steps.iter().copied().find(|step| is_between(step) && is_large(step))
}

/// Returns the second in which a revision was written, if the marks determine it.
pub fn second_of(marks: &[TimeMark], revision: i64) -> Option<i64> {
    let mark = marks[..marks.partition_point(|mark| mark.revision < revision)].last()?;
    mark.is_exact.then_some(mark.second)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn marks() -> [TimeMark; 4] {
        [(10, 1, true), (15, 4, true), (15, 6, false), (30, 9, true)]
            .map(|(second, revision, is_exact)| TimeMark { second, revision, is_exact })
    }

    #[test]
    fn a_time_has_the_writes_of_all_earlier_seconds() {
        let (marks, at) = (marks(), |second| revision_at(&marks(), second, 12));
        assert_eq!([10, 11, 15, 30, 31].map(at), [1, 4, 4, 9, 12].map(Ok));
        assert_eq!(
            [9, 16].map(at),
            [UnknownTime::Before(marks[0]), UnknownTime::Between(marks[2], 9)].map(Err)
        );
        assert_eq!(revision_at(&[], 5, 12), Err(UnknownTime::NoMarks));
    }

    #[test]
    fn a_step_back_makes_its_own_seconds_doubtful_and_each_distance_across_it() {
        let steps = [ClockStep { after_second: 90, until_second: 100, revision: 7 }];
        let seconds = [50, 90, 91, 100, 101];
        assert_eq!(
            seconds.map(|second| step_repeating(&steps, second).is_some()),
            [false, false, true, true, false]
        );
        assert_eq!(
            seconds.map(|second| step_since(&steps, second, 200).is_some()),
            [true, true, true, true, false]
        );
    }

    #[test]
    fn a_revision_has_the_time_of_the_mark_before_it() {
        let seconds = [1, 2, 4, 5, 7, 10].map(|revision| second_of(&marks(), revision));
        assert_eq!(seconds, [None, Some(10), Some(10), Some(15), None, Some(30)]);
    }
}
