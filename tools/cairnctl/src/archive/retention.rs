// SPDX-License-Identifier: Apache-2.0
//! Which objects of a line may go.
//!
//! Owns      the meaning of `--keep-for` and `--keep` for a continuous backup.
//! Holds     1. every point of the last `--keep-for` stays, and so does the newest segment;
//!           2. a line that has shrunk to a fraction keeps its last large base;
//!           3. a clock that jumps ahead expires nothing beyond what the cluster's own times allow.
//! Never     looks at another line, or at a foreign object.

use super::{
    catalog::LineCatalog,
    name::{BaseId, ObjectId},
};
use std::{collections::BTreeSet, time::Duration};

const DAY_MS: i64 = 24 * 3_600_000;
/// A base stays if the next one is smaller by this factor, unless it is below [`HELD_BYTES_MIN`].
const SHRINK_FACTOR: u64 = 4;
const HELD_BYTES_MIN: u64 = 64 << 10;

#[derive(Clone, Copy)]
pub struct ThinningPolicy {
    /// Zero means that everything stays.
    pub window: Duration,
    /// Before the window, the last base of this many days stays. Zero means all days.
    pub days: usize,
}

impl ThinningPolicy {
    /// Returns the objects that may go. A base's end comes before its parts.
    pub fn expired(self, line: &LineCatalog, now_ms: i64) -> Vec<ObjectId> {
        let bases = Vec::from_iter(line.whole_bases().map(|(base, _)| base));
        let (Some(newest), Some(last_base)) = (line.newest(), bases.last()) else { return Vec::new() };
        let now_ms = now_ms.min(newest.time_ms);
        // No writer takes a day for a base while another one completes.
        let is_abandoned = |base: &BaseId| base.at.time_ms < last_base.at.time_ms.min(now_ms) - DAY_MS;
        let unended = line.bases.iter().filter(|(_, objects)| objects.end.is_none()).map(|(base, _)| *base);
        let mut expired_bases = Vec::from_iter(unended.filter(is_abandoned));
        let mut segments = Vec::new();
        if let Some(anchor) = self.anchor(&bases, now_ms) {
            expired_bases.extend(self.thin(line, &bases[..=anchor]));
            let anchor = bases[anchor].at;
            let older = line.segments.keys().rev().skip(1).rev();
            let unused =
                older.filter(|segment| anchor.includes(segment.to) && segment.to.time_ms < anchor.time_ms);
            segments.extend(unused.copied().map(ObjectId::Segment));
        }
        let objects = |base: BaseId| {
            let objects = &line.bases[&base];
            let parts = objects.parts.iter().map(move |number| ObjectId::Part(base, *number));
            objects.end.map(|parts| ObjectId::End(base, parts)).into_iter().chain(parts)
        };
        expired_bases.into_iter().flat_map(objects).chain(segments).collect()
    }

    /// Returns the place of the base with which the window begins.
    fn anchor(self, bases: &[BaseId], now_ms: i64) -> Option<usize> {
        let start_ms = now_ms.saturating_sub(i64::try_from(self.window.as_millis()).ok()?);
        let before = bases.iter().take_while(|base| base.at.time_ms <= start_ms).count();
        before.checked_sub(1).filter(|_| !self.window.is_zero())
    }

    /// Returns the bases that go. The last of `bases` is the anchor.
    fn thin(self, line: &LineCatalog, bases: &[BaseId]) -> Vec<BaseId> {
        let (mut days, mut expired) = (BTreeSet::new(), Vec::new());
        for pair in bases.windows(2).rev() {
            let (base, [bytes, next_bytes]) =
                (pair[0], [pair[0], pair[1]].map(|base| line.bases[&base].bytes));
            let has_room = self.days == 0 || days.len() < self.days;
            let is_daily = has_room && days.insert(base.at.time_ms.div_euclid(DAY_MS));
            let precedes_loss = bytes >= HELD_BYTES_MIN && next_bytes * SHRINK_FACTOR < bytes;
            if !is_daily && !precedes_loss {
                expired.push(base);
            }
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::catalog::tests::{at, line, spans},
        *,
    };

    const HOUR: i64 = 3600;

    /// Thins ten days with a base every six hours. Returns the spans in hours.
    fn thinned(window_h: u64, days: usize, now_h: i64, change: impl Fn(&mut LineCatalog)) -> Vec<(i64, i64)> {
        let bases = Vec::from_iter((0..40).map(|number| number * 6 * HOUR));
        let mut line = line(&bases, &Vec::from_iter((0..240).map(|hour| (hour * HOUR, (hour + 1) * HOUR))));
        change(&mut line);
        let policy = ThinningPolicy { window: Duration::from_secs(window_h * 3600), days };
        policy.expired(&line, now_h * HOUR * 1000).into_iter().for_each(|id| line.remove(id));
        assert_eq!(policy.expired(&line, now_h * HOUR * 1000), [], "a second run removes nothing more");
        spans(&line).into_iter().map(|(from, to)| (from / HOUR, to / HOUR)).collect()
    }

    #[test]
    fn the_window_stays_whole_and_one_base_of_each_day_before_it() {
        assert_eq!(thinned(50, 2, 240, |_| ()), [(162, 162), (180, 180), (186, 240)]);
        assert_eq!(thinned(200, 0, 240, |_| ()), [(18, 18), (30, 30), (36, 240)]);
        assert_eq!(thinned(0, 1, 240, |_| ()), [(0, 240)]);
    }

    #[test]
    fn a_clock_that_is_years_ahead_expires_no_more() {
        assert_eq!(thinned(50, 1, 90_000, |_| ()), thinned(50, 1, 240, |_| ()));
    }

    #[test]
    fn the_window_does_not_begin_with_a_base_that_lacks_a_part() {
        let lose_part = |line: &mut LineCatalog| {
            line.bases.get_mut(&BaseId { at: at(186 * HOUR), writer: 1 }).expect("a base").parts.clear();
        };
        assert_eq!(thinned(50, 1, 240, lose_part), [(174, 174), (180, 240)]);
    }

    #[test]
    fn the_last_base_before_a_large_loss_stays() {
        let enlarge =
            |line: &mut LineCatalog| line.bases.values_mut().take(3).for_each(|base| base.bytes = 1 << 20);
        assert_eq!(thinned(50, 1, 240, enlarge), [(12, 12), (180, 180), (186, 240)]);
    }
}
