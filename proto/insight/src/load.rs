// SPDX-License-Identifier: Apache-2.0
//! Adds up the load of several periods or members.
//!
//! Owns      the weight by which rows are ranked, and the choice of the prefixes that say most.
//! Holds     a list has at most [`ROWS_MAX`] rows.

use crate::{Load, LoadRow};
use cairn_common::text::percent;
use std::collections::BTreeMap;

/// A request weighs as much as this many bytes.
pub const REQUEST_BYTES: u64 = 4096;
const ROWS_MAX: usize = 32;
/// A prefix is not shown if the longer ones below it have this share of its weight.
const EXPLAINED_SHARE: f64 = 0.9;
/// Nor is one that has less than this share of all.
const PREFIX_SHARE_MIN: f64 = 0.005;

impl LoadRow {
    /// Returns requests and bytes as one number.
    pub fn weight(&self) -> f64 {
        self.requests_per_second + self.bytes_per_second / REQUEST_BYTES as f64
    }

    fn add(&mut self, other: &LoadRow, factor: f64) {
        self.requests_per_second += other.requests_per_second * factor;
        self.bytes_per_second += other.bytes_per_second * factor;
        self.in_flight += other.in_flight * factor;
    }
}

impl Load {
    /// Returns the mean of periods that follow each other.
    pub fn mean<'a>(periods: impl Iterator<Item = &'a Load> + Clone) -> Load {
        let seconds: f64 = periods.clone().map(|period| period.seconds).sum();
        Load::combine(seconds, periods.map(|period| (period, period.seconds / seconds)).collect())
    }

    /// Returns the sum of members that work at the same time.
    pub fn sum<'a>(members: impl Iterator<Item = &'a Load> + Clone) -> Load {
        let seconds = members.clone().map(|member| member.seconds).fold(0.0, f64::max);
        Load::combine(seconds, members.map(|member| (member, 1.0)).collect())
    }

    fn combine(seconds: f64, parts: Vec<(&Load, f64)>) -> Load {
        let rows = |list: fn(&Load) -> &[LoadRow]| {
            let mut sums = BTreeMap::<&str, LoadRow>::new();
            for (part, factor) in &parts {
                list(part).iter().for_each(|row| sums.entry(&row.name).or_default().add(row, *factor));
            }
            heaviest(sums.into_iter().map(|(name, sum)| LoadRow { name: name.to_owned(), ..sum }).collect())
        };
        Load {
            seconds,
            total: Some(rows(|load| load.total.as_slice()).pop().unwrap_or_default()),
            users: rows(|load| &load.users),
            addresses: rows(|load| &load.addresses),
            methods: rows(|load| &load.methods),
            prefixes: rows(|load| &load.prefixes),
        }
    }

    /// Returns a row's share of the whole load.
    pub fn percent_of(&self, row: &LoadRow) -> u32 {
        percent(row.weight(), self.total_weight()).min(100)
    }

    fn total_weight(&self) -> f64 {
        self.total.as_ref().map_or(0.0, LoadRow::weight)
    }

    /// Returns the prefixes without those that only repeat the longer ones below them.
    pub fn telling_prefixes(&self) -> Vec<LoadRow> {
        let weight_min = PREFIX_SHARE_MIN * self.total_weight();
        let rows: Vec<&LoadRow> = self.prefixes.iter().filter(|row| row.weight() >= weight_min).collect();
        let contains = |outer: &LoadRow, inner: &LoadRow| {
            outer.name.ends_with('/') && inner.name != outer.name && inner.name.starts_with(&outer.name)
        };
        let is_explained = |row: &LoadRow| {
            let below = || rows.iter().filter(|inner| contains(row, inner));
            let children = below().filter(|inner| !below().any(|between| contains(between, inner)));
            children.map(|child| child.weight()).sum::<f64>() >= EXPLAINED_SHARE * row.weight()
        };
        rows.iter().copied().filter(|row| !is_explained(row)).cloned().collect()
    }
}

fn heaviest(mut rows: Vec<LoadRow>) -> Vec<LoadRow> {
    rows.sort_by(|one, other| other.weight().total_cmp(&one.weight()));
    rows.truncate(ROWS_MAX);
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(seconds: f64, total: f64, prefixes: &[(&str, f64)]) -> Load {
        let row = |&(name, rate): &(&str, f64)| LoadRow {
            name: name.into(),
            requests_per_second: rate,
            ..LoadRow::default()
        };
        let prefixes = prefixes.iter().map(row).collect();
        Load { seconds, total: Some(row(&("", total))), prefixes, ..Load::default() }
    }

    #[test]
    fn periods_count_by_their_length_and_members_add_up() {
        let parts = [load(1.0, 100.0, &[("a", 100.0)]), load(3.0, 60.0, &[("a", 20.0), ("b", 40.0)])];
        assert_eq!(Load::mean(parts.iter()), load(4.0, 70.0, &[("a", 40.0), ("b", 30.0)]));
        assert_eq!(Load::sum(parts.iter()), load(3.0, 160.0, &[("a", 120.0), ("b", 40.0)]));
    }

    #[test]
    fn a_prefix_is_left_out_if_longer_ones_explain_it() {
        let rows = [("/a/", 60.0), ("/a/b/", 58.0), ("/u/", 40.0), ("/a/b/c/", 30.0), ("/u/7/", 0.1)];
        let telling = load(1.0, 100.0, &rows).telling_prefixes();
        assert_eq!(Vec::from_iter(telling.iter().map(|row| &row.name)), ["/a/b/", "/u/", "/a/b/c/"]);
    }
}
