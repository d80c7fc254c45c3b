// SPDX-License-Identifier: Apache-2.0
//! Formats tables, numbers and the median of several rounds for people.

use std::fmt;
use std::time::Duration;

use cairn_cli::table::{self, Align, WidthUnit};
use cairn_common::text::grouped;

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
#[derive(Clone, Copy, PartialEq, Debug)]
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
}
