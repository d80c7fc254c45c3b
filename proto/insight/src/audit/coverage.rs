// SPDX-License-Identifier: Apache-2.0
//! Which time the files of an audit log cover, and where they have gaps.
//!
//! Owns      the order of the marks, and the causes of gaps.
//! Holds     1. two stretches join only if their marks prove that no line lies between them;
//!           2. clocks give a gap its times, and never decide whether there is one.
//! Never     reads a line, or compares the audit logs of two members.

use super::{AuditMark, MarkEvent};
use crate::{AuditCoverage, AuditGap, AuditQuery, AuditedMember};
use cairn_common::{syntax::escape_bytes, text::counted};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap},
};

/// A result names this many gaps of an audit log. The oldest of them stands for all earlier ones.
const GAPS_MAX: usize = 10;
const LEVELS_WITH_DELETIONS: [&str; 3] = ["deletes", "writes", "all"];

/// A mark, and the lines of its file up to the next one.
pub(super) struct Stretch {
    pub mark: AuditMark,
    /// The time of the mark.
    pub begin_ms: i64,
    /// The time of the last line.
    pub end_ms: i64,
    /// The lines between the beginning of the file and its first mark.
    pub lines_before: u64,
    /// The lines after the mark.
    pub lines: u64,
    pub dropped: Vec<DroppedLines>,
    /// It has more lines than the member has written, so their count proves nothing.
    pub has_foreign_lines: bool,
    /// Set if the mark is not from a file, but from the running member.
    pub live_end: Option<LiveEnd>,
}

#[derive(Clone, Copy)]
pub(super) struct DroppedLines {
    pub from_ms: i64,
    pub to_ms: i64,
    pub count: u64,
}

#[derive(Clone, Copy)]
pub(super) struct LiveEnd {
    pub has_backlog: bool,
    pub has_rotated_files: bool,
}

#[derive(Debug, thiserror::Error)]
enum GapCause {
    #[error("the log has dropped {}", counted(*.0, "line"))]
    Dropped(u64),
    #[error("the files lack {}: one was removed, truncated or damaged", counted(*.0, "line"))]
    MissingLines(u64),
    #[error("a file of the log or a whole run of the member is missing")]
    MissingFile,
    #[error("the earlier lines are in no file beside the log: they were removed or moved away")]
    MissingBeginning,
    #[error("the member did not stop cleanly, or a file is missing")]
    UncleanEnd,
    #[error("the member ran without --audit-log, or its data directory was replaced")]
    NewSeries,
    #[error("an older version or another program has written to the log")]
    ForeignLines,
    #[error("the level of the log did not record the deletions of all these keys")]
    Level,
    #[error("the disk has not taken the newest lines")]
    Backlog,
    #[error("the log has {0} more gaps")]
    Earlier(usize),
}

impl Stretch {
    pub(super) fn new(mark: AuditMark, time_ms: i64) -> Stretch {
        Stretch {
            mark,
            begin_ms: time_ms,
            end_ms: time_ms,
            lines_before: 0,
            lines: 0,
            dropped: Vec::new(),
            has_foreign_lines: false,
            live_end: None,
        }
    }

    pub(crate) fn is_of_run(&self, mark: &AuditMark) -> bool {
        self.mark.series == mark.series && self.mark.run == mark.run
    }

    pub(super) fn first_line(&self) -> u64 {
        self.mark.line - self.lines_before
    }

    /// Returns the number of the line that must follow.
    pub(crate) fn end_line(&self) -> u64 {
        self.mark.line.saturating_add(1 + self.lines)
    }

    fn is_clean_end(&self) -> bool {
        self.mark.event == MarkEvent::Stop && self.lines == 0
    }

    fn shift_times(&mut self, by_ms: i64) {
        let dropped = self.dropped.iter_mut().flat_map(|dropped| [&mut dropped.from_ms, &mut dropped.to_ms]);
        for time_ms in dropped.chain([&mut self.begin_ms, &mut self.end_ms]) {
            *time_ms = time_ms.saturating_add(by_ms);
        }
    }
}

pub(super) fn of_each_member(stretches: Vec<Stretch>, query: &AuditQuery) -> Vec<AuditCoverage> {
    let mut logs: BTreeMap<String, Vec<Stretch>> = BTreeMap::new();
    for stretch in stretches {
        logs.entry(stretch.mark.member_id.clone()).or_default().push(stretch);
    }
    logs.into_values().map(|log| of_member(log, query)).collect()
}

fn of_member(mut log: Vec<Stretch>, query: &AuditQuery) -> AuditCoverage {
    sort(&mut log);
    log.dedup_by(is_copy);
    correct_clock_steps(&mut log);
    let first = log.first().expect("a member is known by its marks");
    let mut gaps = GapList::default();
    let live_end = log.last().and_then(|last| last.live_end);
    // Old files may go, so a log can begin anywhere. But a rotation that leaves no file at all is no retention.
    let is_beginning = first.mark.run == 1 && first.first_line() == 0;
    if !is_beginning && live_end.is_some_and(|end| !end.has_rotated_files) {
        gaps.add(first.begin_ms, first.begin_ms, GapCause::MissingBeginning);
    }
    // The stretch that reaches farthest so far.
    let mut last = first;
    gaps.add_within(first, query);
    for next in &log[1..] {
        gaps.add_between(last, next);
        gaps.add_within(next, query);
        if next.live_end.is_some() || !next.is_of_run(&last.mark) || next.end_line() >= last.end_line() {
            last = next;
        }
    }
    AuditCoverage {
        member_id: escape_bytes(first.mark.member_id.as_bytes()),
        since_ms: first.begin_ms,
        until_ms: last.end_ms,
        gaps: gaps.into_bounded(),
        members: members_in(&log),
        is_live: live_end.is_some(),
        has_stopped: last.is_clean_end(),
    }
}

/// Only the order of two series depends on a clock, and there is a gap between them in either order.
fn sort(log: &mut [Stretch]) {
    let mut series_begins: HashMap<String, i64> = HashMap::new();
    for stretch in log.iter() {
        let begin_ms = series_begins.entry(stretch.mark.series.clone()).or_insert(i64::MAX);
        *begin_ms = stretch.begin_ms.min(*begin_ms);
    }
    let live = log.iter().find(|stretch| stretch.live_end.is_some()).map(|stretch| stretch.mark.clone());
    log.sort_by_cached_key(|stretch| {
        let mark = &stretch.mark;
        let is_live_series = live.as_ref().is_some_and(|live| live.series == mark.series);
        let is_live_run = live.as_ref().is_some_and(|live| stretch.is_of_run(live));
        let series = (is_live_series, series_begins[&mark.series], mark.series.clone());
        (series, is_live_run, mark.run, stretch.live_end.is_some(), mark.line, Reverse(stretch.lines))
    });
}

/// Returns whether a stretch repeats the one before it, which is at least as long.
fn is_copy(stretch: &mut Stretch, before: &mut Stretch) -> bool {
    stretch.live_end.is_none()
        && stretch.mark == before.mark
        && stretch.begin_ms == before.begin_ms
        && stretch.lines_before <= before.lines_before
}

/// Gives each run the times of the clock that it had last. A clock that steps is usually being corrected.
fn correct_clock_steps(log: &mut [Stretch]) {
    for run in log.chunk_by_mut(|one, next| one.is_of_run(&next.mark)) {
        let last_step_ms = run.last().expect("a chunk is not empty").mark.clock_step_ms;
        for stretch in run {
            stretch.shift_times(last_step_ms.saturating_sub(stretch.mark.clock_step_ms));
        }
    }
}

fn members_in(log: &[Stretch]) -> Vec<AuditedMember> {
    let mut members: BTreeMap<&str, AuditedMember> = BTreeMap::new();
    for stretch in log {
        for member in members.values_mut() {
            member.removed_ms.get_or_insert(stretch.begin_ms);
        }
        for member in &stretch.mark.members {
            let id = escape_bytes(member.id.as_bytes());
            let name = escape_bytes(member.name.as_bytes());
            members.insert(&member.id, AuditedMember { id, name, removed_ms: None });
        }
    }
    members.into_values().collect()
}

/// Returns whether the levels of a mark give a line to the deletion of each key of the query.
fn records_deletions(mark: &AuditMark, query: &AuditQuery) -> bool {
    let rules: Vec<_> = mark.prefix_levels.iter().filter_map(|rule| rule.rsplit_once('=')).collect();
    let is_recorded = |key: &[u8]| {
        let matching = rules.iter().filter(|(prefix, _)| key.starts_with(prefix.as_bytes()));
        let longest = matching.min_by_key(|(prefix, _)| Reverse(prefix.len()));
        LEVELS_WITH_DELETIONS.contains(&longest.map_or(mark.level.as_str(), |(_, level)| level))
    };
    let is_inside = |key: &[u8]| query.key < key && (query.range_end[..] == [0] || query.range_end > key);
    // The level changes only where a prefix begins or ends.
    let mut borders = rules.iter().flat_map(|(prefix, _)| [prefix.as_bytes().to_vec(), end_of(prefix)]);
    is_recorded(&query.key) && borders.all(|border| !is_inside(&border) || is_recorded(&border))
}

/// Returns the first key after all those with a prefix.
fn end_of(prefix: &str) -> Vec<u8> {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        // UTF-8 has no byte 0xff.
        *last += 1;
    }
    end
}

#[derive(Default)]
struct GapList {
    gaps: Vec<AuditGap>,
    /// The gap that lasts as long as the level is too low.
    open_level_gap: Option<usize>,
}

impl GapList {
    fn add_between(&mut self, last: &Stretch, next: &Stretch) {
        let cause = if next.is_of_run(&last.mark) {
            // A data directory that was put back from a copy repeats the number of a run.
            let is_repeated = next.mark.line == last.mark.line && next.begin_ms != last.begin_ms;
            if is_repeated && next.live_end.is_none() {
                GapCause::NewSeries
            } else if next.first_line() > last.end_line() {
                GapCause::MissingLines(next.first_line() - last.end_line())
            } else {
                return;
            }
        } else if last.mark.event == MarkEvent::Stop && last.lines > 0 {
            return self.add(last.begin_ms, next.begin_ms, GapCause::ForeignLines);
        } else if next.mark.series != last.mark.series {
            GapCause::NewSeries
        } else if !last.is_clean_end() {
            GapCause::UncleanEnd
        } else if next.mark.run.checked_sub(1) != Some(last.mark.run) || next.first_line() > 0 {
            GapCause::MissingFile
        } else {
            return;
        };
        self.add(last.end_ms, next.begin_ms, cause);
    }

    fn add_within(&mut self, stretch: &Stretch, query: &AuditQuery) {
        if records_deletions(&stretch.mark, query) {
            self.open_level_gap = None;
        } else if let Some(at) = self.open_level_gap {
            self.gaps[at].to_ms = self.gaps[at].to_ms.max(stretch.end_ms);
        } else {
            self.open_level_gap = Some(self.gaps.len());
            self.add(stretch.begin_ms, stretch.end_ms, GapCause::Level);
        }
        for dropped in &stretch.dropped {
            self.add(dropped.from_ms, dropped.to_ms, GapCause::Dropped(dropped.count));
        }
        if stretch.has_foreign_lines {
            self.add(stretch.begin_ms, stretch.end_ms, GapCause::ForeignLines);
        }
        if stretch.live_end.is_some_and(|end| end.has_backlog) {
            self.add(stretch.begin_ms, stretch.end_ms, GapCause::Backlog);
        }
    }

    /// The clock may have gone back between the two times.
    fn add(&mut self, one_ms: i64, other_ms: i64, cause: GapCause) {
        let from_ms = one_ms.min(other_ms);
        let to_ms = one_ms.max(other_ms);
        self.gaps.push(AuditGap { from_ms, to_ms, cause: cause.to_string() });
    }

    fn into_bounded(mut self) -> Vec<AuditGap> {
        if self.gaps.len() > GAPS_MAX {
            let earlier: Vec<_> = self.gaps.drain(..=self.gaps.len() - GAPS_MAX).collect();
            let from_ms = earlier.iter().map(|gap| gap.from_ms).fold(i64::MAX, i64::min);
            let to_ms = earlier.iter().map(|gap| gap.to_ms).fold(i64::MIN, i64::max);
            let cause = GapCause::Earlier(earlier.len()).to_string();
            self.gaps.insert(0, AuditGap { from_ms, to_ms, cause });
        }
        self.gaps
    }
}
