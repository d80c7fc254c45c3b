// SPDX-License-Identifier: Apache-2.0
//! One screen of `cairnctl top`.
//!
//! Owns      its views, and where each value is shown.
//! Holds     it fits 80 by 24, uses a larger terminal, and says everything without colour too.

use super::{
    layout::{fitted, fitted_prefix},
    source::ClusterReport,
};
use crate::{print::COLUMNS, text::size};
use cairn_common::text::{ago, grouped, rounded, span};
use cairn_insight::{ClusterFacts, Load, LoadRow, diagnosis::Severity};
use ratatui::{
    buffer::Buffer,
    layout::{Constraint, Layout, Rect},
    style::{Color, Style},
    text::{Line, Span},
    widgets::{Row, Sparkline, Table, Widget},
};
use unicode_width::UnicodeWidthStr as _;

const ROWS: u16 = 24;
const KEYS: &str = "0 all  1 users  2 addresses  3 methods  4 prefixes  5 slow  6 watchers  q quit";
const PLOT_ROWS: u16 = 2;
/// A ranking of this width has room for the requests that are under way.
const WIDE_COLUMNS: u16 = 60;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TopView {
    All,
    /// Users, addresses, methods or prefixes.
    Ranking(usize),
    SlowRequests,
    Watchers,
}

impl TopView {
    pub(super) fn for_key(key: char) -> Option<TopView> {
        match key.to_digit(7)? {
            0 => Some(TopView::All),
            5 => Some(TopView::SlowRequests),
            6 => Some(TopView::Watchers),
            ranking => Some(TopView::Ranking(ranking as usize - 1)),
        }
    }
}

pub(crate) struct TopScreen<'a> {
    pub report: &'a ClusterReport,
    pub view: TopView,
    pub has_colour: bool,
}

impl Widget for TopScreen<'_> {
    fn render(self, area: Rect, buffer: &mut Buffer) {
        let rows = [1, 1, 1, PLOT_ROWS, 1]
            .map(Constraint::Length)
            .into_iter()
            .chain([Constraint::Fill(1), Constraint::Length(1)]);
        let [verdict, members, totals, plot, _, body, keys] = Layout::vertical(rows).areas(area);
        self.verdict(area.width).render(verdict, buffer);
        Line::styled(KEYS, Style::new().dim()).render(keys, buffer);
        let Some((facts, load)) =
            self.report.cluster.as_ref().and_then(|facts| Some((facts, facts.load.as_ref()?)))
        else {
            return Line::raw("Waiting for a member that answers.").render(body, buffer);
        };
        Line::raw(members_line(facts)).render(members, buffer);
        Line::raw(totals_line(load)).render(totals, buffer);
        let rates = facts.request_rates();
        let newest =
            rates[rates.len().saturating_sub(plot.width.into())..].iter().map(|rate| rate.round() as u64);
        Sparkline::default().data(newest).style(self.coloured(Color::Cyan)).render(plot, buffer);
        match self.view {
            TopView::All => {
                let halves = [Constraint::Fill(1); 2];
                let quarters = Layout::vertical(halves)
                    .spacing(1)
                    .areas::<2>(body)
                    .map(|row| Layout::horizontal(halves).spacing(2).areas::<2>(row));
                quarters
                    .as_flattened()
                    .iter()
                    .enumerate()
                    .for_each(|(at, area)| ranking(load, at, *area, buffer));
            }
            TopView::Ranking(at) => ranking(load, at, body, buffer),
            TopView::SlowRequests => slow_requests(facts, body, buffer),
            TopView::Watchers => watchers(facts, body, buffer),
        }
    }
}

impl TopScreen<'_> {
    /// Returns the screen as lines, without its keys and without runs of empty lines.
    pub(super) fn to_text(&self) -> String {
        let mut buffer = Buffer::empty(Rect::new(0, 0, COLUMNS as u16, ROWS));
        TopScreen { ..*self }.render(buffer.area, &mut buffer);
        let line = |cells: &[ratatui::buffer::Cell]| {
            let mut line = String::new();
            let mut at = 0;
            // A wide character also takes the cell after it.
            while let Some(cell) = cells.get(at) {
                line += cell.symbol();
                at += cell.symbol().width().max(1);
            }
            line
        };
        let mut lines: Vec<String> =
            buffer.content.chunks(COLUMNS).take(usize::from(ROWS) - 1).map(line).collect();
        lines.iter_mut().for_each(|line| line.truncate(line.trim_end().len()));
        lines.dedup_by(|one, other| one.is_empty() && other.is_empty());
        lines.join("\n").trim_end().to_owned() + "\n"
    }

    fn verdict(&self, columns: u16) -> Line<'_> {
        let diagnosis = &self.report.diagnosis;
        let colour = match diagnosis.severity {
            Severity::Healthy => Color::Green,
            Severity::Warning => Color::Yellow,
            _ => Color::Red,
        };
        let label = diagnosis.severity.label();
        let sentence =
            fitted(&format!(": {}", diagnosis.verdict), usize::from(columns).saturating_sub(label.len()));
        Line::from(vec![Span::styled(label, self.coloured(colour).bold()), Span::raw(sentence)])
    }

    fn coloured(&self, colour: Color) -> Style {
        if self.has_colour { Style::new().fg(colour) } else { Style::new() }
    }
}

fn members_line(facts: &ClusterFacts) -> String {
    let members = facts.members.iter().map(|member| {
        let total = member.load.as_ref().and_then(|load| load.total.as_ref());
        let rate =
            total.map(|total| format!(" {}/s", rounded(total.requests_per_second))).unwrap_or_default();
        format!("{} {}{rate}", fitted(&member.name, 16), member.state())
    });
    Vec::from_iter(members).join(", ")
}

fn totals_line(load: &Load) -> String {
    let total = load.total.clone().unwrap_or_default();
    let requests = rounded(total.requests_per_second);
    let bytes = size(total.bytes_per_second as u64);
    let in_flight = rounded(total.in_flight);
    let time = span(load.seconds * 1000.0);
    format!("{requests} requests and {bytes} a second, {in_flight} at a time, over the last {time}")
}

fn ranking(load: &Load, at: usize, area: Rect, buffer: &mut Buffer) {
    let prefixes = load.telling_prefixes();
    let (title, rows) = [
        ("USER", &load.users),
        ("ADDRESS", &load.addresses),
        ("METHOD", &load.methods),
        ("PREFIX", &prefixes),
    ][at];
    let columns = [(title, 0), ("REQ/S", -7), ("BYTES/S", -7), ("%", -3), ("AT A TIME", -9)];
    let cells = |row: &LoadRow| {
        let name = if row.name.is_empty() { "(no login)" } else { &row.name };
        let bytes = size(row.bytes_per_second as u64);
        let share = load.percent_of(row).to_string();
        vec![name.to_owned(), rounded(row.requests_per_second), bytes, share, rounded(row.in_flight)]
    };
    let visible = if area.width < WIDE_COLUMNS { &columns[..4] } else { &columns };
    table(visible, rows.iter().map(cells).collect(), "no requests", area, buffer);
}

fn slow_requests(facts: &ClusterFacts, area: Rect, buffer: &mut Buffer) {
    let rows = facts.slow_requests().into_iter().map(|(age_ms, slow)| {
        let client = if slow.user.is_empty() { &slow.address } else { &slow.user };
        vec![
            ago(age_ms),
            span(slow.took_ms),
            slow.longest_stage().into(),
            client.clone(),
            slow.method.clone(),
            slow.key.clone(),
        ]
    });
    let columns = [("WHEN", 11), ("TOOK", -6), ("STAGE", 5), ("CLIENT", 15), ("METHOD", 14), ("KEY", 0)];
    table(&columns, rows.collect(), "no request has been slow", area, buffer);
}

fn watchers(facts: &ClusterFacts, area: Rect, buffer: &mut Buffer) {
    let rows = facts.lagging_watchers().into_iter().map(|(member, watcher)| {
        vec![
            member.into(),
            grouped(watcher.lag_revisions),
            watcher.user.clone(),
            watcher.address.clone(),
            watcher.key.clone(),
        ]
    });
    let columns = [("MEMBER", 10), ("BEHIND", -9), ("USER", 12), ("ADDRESS", 21), ("KEY", 0)];
    table(&columns, rows.collect(), "all watchers keep up", area, buffer);
}

/// Draws a table. Each column has its title and its width: 0 takes the rest, and a negative one stands at the right.
fn table(columns: &[(&str, i16)], rows: Vec<Vec<String>>, if_empty: &str, area: Rect, buffer: &mut Buffer) {
    let fixed: u16 = columns.iter().map(|(_, width)| width.unsigned_abs() + 1).sum();
    let width =
        |width: i16| if width == 0 { (area.width + 1).saturating_sub(fixed) } else { width.unsigned_abs() };
    let row = |cells: &[String]| {
        Row::new(cells.iter().zip(columns).map(|(text, &(title, signed))| {
            let fit = if title == "PREFIX" { fitted_prefix } else { fitted };
            let line = Line::raw(fit(text, width(signed).into()));
            if signed < 0 { line.right_aligned() } else { line }
        }))
    };
    let head = row(&Vec::from_iter(columns.iter().map(|(title, _)| (*title).to_owned())))
        .style(Style::new().reversed());
    let widths = columns.iter().map(|(_, signed)| Constraint::Length(width(*signed)));
    Table::new(rows.iter().map(|cells| row(cells)), widths).header(head).render(area, buffer);
    if rows.is_empty()
        && let Some(second) = area.rows().nth(1)
    {
        Line::styled(if_empty, Style::new().dim()).render(second, buffer);
    }
}
