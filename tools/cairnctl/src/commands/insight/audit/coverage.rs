// SPDX-License-Identifier: Apache-2.0
//! Which time an answer of `cairnctl audit` covers, and why it may be incomplete.
//!
//! Owns      the time that all audit logs have in common, and the message for each doubt.
//! Holds     there is no doubt only if every member that the logs name has a log without a gap for that time.
//! Never     finds a gap within one log: `cairn-insight` does.

use super::{local_second, local_time};
use cairn_common::text::{counted, span};
use cairn_insight::{AuditCoverage, AuditResult, AuditedMember};
use std::{collections::BTreeMap, ops::RangeInclusive};

/// A member's times mislead if its clock differs from this machine's by more than this.
const CLOCK_OFFSET_MS_MAX: i64 = 60_000;

pub(super) struct SearchCoverage {
    /// The time that all searched audit logs cover, apart from their gaps. `None` if there is none, or if it is
    /// unknown.
    pub time_ms: Option<RangeInclusive<i64>>,
    /// Why the answer may be incomplete.
    pub doubts: Vec<String>,
    /// Files that were not read, although the time of `--since` does not need them.
    pub notes: Vec<String>,
    /// The end of the last gap. With a later `--since` the gaps do not count.
    pub gaps_end_ms: Option<i64>,
    /// The value of `--since`.
    since_ms: Option<i64>,
}

impl SearchCoverage {
    /// `search_ms` is the time of the search by this machine's clock.
    pub(super) fn new(
        logs: &[AuditResult],
        since_ms: Option<i64>,
        search_ms: &RangeInclusive<i64>,
    ) -> SearchCoverage {
        let mut coverage = SearchCoverage {
            time_ms: None,
            doubts: Vec::new(),
            notes: Vec::new(),
            gaps_end_ms: None,
            since_ms,
        };
        logs.iter().for_each(|log| coverage.check_log(log));
        let covered: Vec<_> = logs.iter().flat_map(|log| &log.coverage).collect();
        let Some(newest) = covered.iter().max_by_key(|log| (log.is_live, log.until_ms)) else {
            return coverage;
        };
        let members = members_named_by(&covered);
        let mut until_ms = newest.until_ms;
        for log in &covered {
            let member = members.get(log.member_id.as_str());
            let name = member.map_or(&log.member_id, |member| &member.name);
            for gap in &log.gaps {
                coverage.add_gap(name, gap.from_ms, gap.to_ms, &gap.cause);
            }
            coverage.check_clock(name, log, search_ms);
            let is_member =
                |member: &AuditedMember| member.id == log.member_id && member.removed_ms.is_none();
            if log.is_live || newest.members.iter().any(is_member) {
                until_ms = until_ms.min(log.until_ms);
            } else if !log.has_stopped {
                // The log of a former member ends early. That hides nothing only if the member has ended there too.
                let to_ms = member.and_then(|member| member.removed_ms).unwrap_or(log.until_ms);
                coverage.add_gap(name, log.until_ms, to_ms, "the log of this former member has no clean end");
            }
        }
        for member in members.values() {
            let has_log = covered.iter().any(|log| log.member_id == member.id);
            let has_doubt = logs.iter().any(|log| log.source == member.name && log.coverage.is_empty());
            if !has_log && !has_doubt {
                coverage.add_unsearched(member);
            }
        }
        let begin_ms = covered.iter().map(|log| log.since_ms).fold(i64::MIN, i64::max);
        coverage.set_time(begin_ms, until_ms);
        coverage
    }

    fn check_log(&mut self, log: &AuditResult) {
        let named = |text: &str| {
            if log.source.is_empty() { text.to_owned() } else { format!("{}: {text}", log.source) }
        };
        if !log.error.is_empty() {
            self.doubts.push(named(&log.error));
        } else if log.coverage.is_empty() {
            if log.dropped_lines > 0 {
                self.doubts
                    .push(named(&format!("the log has dropped {}", counted(log.dropped_lines, "line"))));
            }
            let cause = if log.source.is_empty() {
                "no mark tells whether the files lack lines: an older version has written them"
            } else {
                "an older version has answered, and cannot tell whether lines are missing"
            };
            let oldest = if log.since.is_empty() {
                String::new()
            } else {
                format!(" (since {})", local_time(&log.since))
            };
            self.doubts.push(named(cause) + &oldest);
        }
        // If such a file has lines of the time of `--since`, the marks show a gap.
        let list = if self.since_ms.is_some() { &mut self.notes } else { &mut self.doubts };
        list.extend(log.unread_files.iter().map(|file| named(file)));
    }

    fn check_clock(&mut self, name: &str, log: &AuditCoverage, search_ms: &RangeInclusive<i64>) {
        let nearest_ms = log.until_ms.min(*search_ms.end()).max(*search_ms.start());
        let offset_ms = log.until_ms.saturating_sub(nearest_ms);
        if log.is_live && offset_ms.saturating_abs() > CLOCK_OFFSET_MS_MAX {
            let offset = span(offset_ms.unsigned_abs() as f64);
            let side = if offset_ms > 0 { "ahead of" } else { "behind" };
            self.doubts
                .push(format!("{name}: its clock is {offset} {side} this machine's, and so are its times"));
        }
    }

    fn add_gap(&mut self, name: &str, from_ms: i64, to_ms: i64, cause: &str) {
        if self.counts_until(to_ms) {
            let from = local_second(from_ms.div_euclid(1000));
            let to = local_second(next_second(to_ms));
            self.doubts.push(format!("{name}: {cause} (from {from} to {to})"));
            self.gaps_end_ms = self.gaps_end_ms.max(Some(to_ms));
        }
    }

    fn add_unsearched(&mut self, member: &AuditedMember) {
        let name = &member.name;
        match member.removed_ms {
            None => self.doubts.push(format!("{name}: the log of this member was not searched")),
            Some(removed_ms) if self.counts_until(removed_ms) => {
                let time = local_second(next_second(removed_ms));
                self.doubts.push(format!(
                    "{name}: it was a member until {time}, and its log was not searched: give its files to --files"
                ));
                self.gaps_end_ms = self.gaps_end_ms.max(Some(removed_ms));
            }
            Some(_) => {}
        }
    }

    fn set_time(&mut self, begin_ms: i64, until_ms: i64) {
        if self.since_ms.is_some_and(|since_ms| since_ms < begin_ms) {
            self.doubts.push(format!("a log begins only at {}", local_second(next_second(begin_ms))));
        }
        let since_ms = begin_ms.max(self.since_ms.unwrap_or(begin_ms));
        if since_ms <= until_ms {
            self.time_ms = Some(since_ms..=until_ms);
        } else {
            let since = local_second(next_second(since_ms));
            let until = local_second(until_ms.div_euclid(1000));
            self.doubts
                .push(format!("the answer covers no time: it begins at {since}, and a log ends at {until}"));
        }
    }

    /// Returns whether something that has ended at this time lies within the question.
    fn counts_until(&self, end_ms: i64) -> bool {
        self.since_ms.is_none_or(|since_ms| end_ms >= since_ms)
    }
}

/// Returns the first whole second after a time.
pub(super) fn next_second(time_ms: i64) -> i64 {
    time_ms.div_euclid(1000) + 1
}

/// Returns the members by their ids. One log that shows a removal is enough, because an id never returns.
fn members_named_by<'a>(logs: &[&'a AuditCoverage]) -> BTreeMap<&'a str, AuditedMember> {
    let mut members: BTreeMap<&str, AuditedMember> = BTreeMap::new();
    for member in logs.iter().flat_map(|log| &log.members) {
        let known = members.entry(&member.id).or_insert_with(|| member.clone());
        known.removed_ms = known.removed_ms.max(member.removed_ms);
    }
    members
}
