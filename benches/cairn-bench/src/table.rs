// SPDX-License-Identifier: Apache-2.0
//! Text for people: aligned tables, numbers, and goals.
//!
//! Owns      the format of a number, a table and a goal.
//! Never     measures, and never decides what a goal is.

use std::fmt;
use std::time::Duration;

use cairn_cli::table::{self, Align, WidthUnit};
use cairn_common::text::grouped;
use serde::{Serialize, Serializer};
use serde_json::json;

/// Follows a result that gets no ratio and no verdict.
pub(crate) const UNRELIABLE_MARK: &str = "†";

/// A table. Its first columns are words, aligned to the left; the others are numbers, aligned to the right.
pub(crate) struct TextTable {
    aligns: Vec<Align>,
    /// The first is the head.
    rows: Vec<Vec<String>>,
}

impl TextTable {
    pub(crate) fn new(words: usize, head: &[&str]) -> TextTable {
        let align = |column| if column < words { Align::Left } else { Align::Right };
        TextTable {
            aligns: (0..head.len()).map(align).collect(),
            rows: vec![head.iter().map(|&cell| cell.to_owned()).collect()],
        }
    }

    pub(crate) fn row(&mut self, cells: Vec<String>) {
        assert_eq!(cells.len(), self.rows[0].len(), "cells of a row: {cells:?}");
        self.rows.push(cells);
    }

    pub(crate) fn markdown(&self) -> String {
        table::markdown(&self.aligns, &self.rows[0], &self.rows[1..])
    }
}

impl fmt::Display for TextTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&table::aligned(WidthUnit::Screen, &self.aligns, &self.rows))
    }
}

/// Formats a whole number with commas: `1,234,567`.
pub(crate) fn format_whole(number: f64) -> String {
    if number == f64::INFINITY {
        return number.to_string();
    }
    grouped(number.max(0.0).round_ties_even() as u64)
}

/// Formats a number with about three significant digits, without an exponent.
pub(crate) fn format_short(number: f64) -> String {
    match number.abs() {
        n if n >= 1000.0 => format_whole(number),
        n if n >= 100.0 => format!("{number:.0}"),
        n if n >= 10.0 => format!("{number:.1}"),
        n if n >= 1.0 => format!("{number:.2}"),
        n if n >= 0.1 || n == 0.0 => format!("{number:.3}"),
        _ => format!("{number:.5}"),
    }
}

pub(crate) fn as_millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

pub(crate) fn as_mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

pub(crate) fn format_or_dash(number: Option<f64>) -> String {
    number.map_or_else(|| "-".to_owned(), format_short)
}

/// Adds [`UNRELIABLE_MARK`] to a result that needs it.
pub(crate) fn marked(figure: String, is_unreliable: bool) -> String {
    if is_unreliable { format!("{figure} {UNRELIABLE_MARK}") } else { figure }
}

/// The median of some numbers, with the lowest and the highest.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub(crate) struct RoundSummary {
    pub median: f64,
    pub min: f64,
    pub max: f64,
}

impl RoundSummary {
    /// Returns the median. `None` for an empty list.
    pub(crate) fn new(numbers: &[f64]) -> Option<RoundSummary> {
        let mut sorted = numbers.to_vec();
        sorted.sort_by(f64::total_cmp);
        let min = *sorted.first()?;
        let max = *sorted.last()?;
        let half = sorted.len() / 2;
        let median = if sorted.len().is_multiple_of(2) {
            (sorted[half - 1] + sorted[half]) / 2.0
        } else {
            sorted[half]
        };
        Some(RoundSummary { median, min, max })
    }

    /// Returns the distance of the farthest number from the median, as a share of the median.
    fn spread(self) -> Option<f64> {
        if self.min == self.max || self.median <= 0.0 {
            return None;
        }
        Some((self.max - self.median).max(self.median - self.min) / self.median)
    }

    /// Returns whether a number is farther from the median than the median is from zero.
    pub(crate) fn is_unreliable(self) -> bool {
        self.spread().is_some_and(|spread| spread > 1.0)
    }

    /// Formats the median with the largest deviation from it, if the numbers differ: `18,234 ±3%`.
    pub(crate) fn format_with_spread(self) -> String {
        let median = format_short(self.median);
        match self.spread() {
            Some(spread) => format!("{median} ±{:.0}%", spread * 100.0),
            None => median,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum GoalBound {
    AtLeast(f64),
    AtMost(f64),
}

/// A result with a target. Printed as `name value target ok|miss`.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Goal {
    pub name: String,
    /// `None` if it could not be measured.
    pub value: Option<f64>,
    pub bound: GoalBound,
    /// The value rests on a marked result. So it is not shown, and the verdict is `unreliable`.
    pub is_unreliable: bool,
}

impl Goal {
    pub(crate) fn is_measured(&self) -> bool {
        self.value.is_some_and(|value| value.is_finite() && value > 0.0)
    }

    /// Returns whether the target is met. `None` without a reliable result.
    pub(crate) fn is_met(&self) -> Option<bool> {
        if self.is_unreliable || !self.is_measured() {
            return None;
        }
        let value = self.value?;
        Some(match self.bound {
            GoalBound::AtLeast(least) => value >= least,
            GoalBound::AtMost(most) => value <= most,
        })
    }

    pub(crate) fn status_word(&self) -> &'static str {
        match self.is_met() {
            Some(true) => "ok",
            None if self.is_unreliable => "unreliable",
            Some(false) | None => "miss",
        }
    }

    pub(crate) fn target(&self) -> String {
        match self.bound {
            GoalBound::AtLeast(least) => format!(">={least}"),
            GoalBound::AtMost(most) => format!("<={most}"),
        }
    }
}

impl Serialize for Goal {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let target = self.target();
        let status = self.status_word();
        let value = if self.is_unreliable { None } else { self.value };
        json!({ "name": self.name, "value": value, "target": target, "verdict": status })
            .serialize(serializer)
    }
}

impl fmt::Display for Goal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = match self.value {
            _ if self.is_unreliable => UNRELIABLE_MARK.to_owned(),
            Some(value) => format_short(value),
            None => "unknown".to_owned(),
        };
        write!(f, "{} {value} {} {}", self.name, self.target(), self.status_word())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn words_stand_left_and_numbers_right() {
        let mut table = TextTable::new(1, &["work", "req/s", "p50 ms"]);
        table.row(vec!["put".into(), format_whole(18_234.4), format_short(0.4821)]);
        table.row(vec!["get-serializable".into(), format_whole(1_000_000.0), format_short(12.349)]);
        table.row(vec!["µ".into(), format_whole(7.0), format_or_dash(None)]);
        expect![[r#"
            work                  req/s  p50 ms
            put                  18,234   0.482
            get-serializable  1,000,000    12.3
            µ                         7       -
        "#]]
        .assert_eq(&table.to_string());
    }

    #[test]
    fn a_median_is_the_middle_and_knows_its_spread() {
        assert_eq!(RoundSummary::new(&[]), None);
        assert_eq!(
            RoundSummary::new(&[3.0, 1.0, 2.0]),
            Some(RoundSummary { median: 2.0, min: 1.0, max: 3.0 })
        );
        let four = RoundSummary::new(&[4.0, 1.0, 2.0, 3.0]).expect("there are four");
        assert_eq!(four.median, 2.5);
        assert_eq!(four.format_with_spread(), "2.50 ±60%");
        assert_eq!(RoundSummary::new(&[7.0]).map(RoundSummary::format_with_spread).as_deref(), Some("7.00"));
    }

    #[test]
    fn a_goal_is_met_missed_or_without_a_value() {
        let goal =
            |value, bound| Goal { name: "put.cpu".into(), value, bound, is_unreliable: false }.to_string();
        let lines = [
            goal(Some(2.0), GoalBound::AtLeast(2.0)),
            goal(Some(0.51), GoalBound::AtMost(0.5)),
            goal(Some(0.0012), GoalBound::AtMost(0.01)),
            goal(None, GoalBound::AtMost(0.5)),
            goal(Some(f64::NAN), GoalBound::AtMost(0.5)),
        ];
        expect![[r#"
            put.cpu 2.00 >=2 ok
            put.cpu 0.510 <=0.5 miss
            put.cpu 0.00120 <=0.01 ok
            put.cpu unknown <=0.5 miss
            put.cpu NaN <=0.5 miss"#]]
        .assert_eq(&lines.join("\n"));
    }
}
