// SPDX-License-Identifier: Apache-2.0
//! The result of the matrix as one page with plots.
//!
//! Owns      the page's layout: for each metric a bar for each server's median, with a dot for each round.
//! Holds     the bars of a metric share one scale that begins at zero.
//! Never     loads a script, a font or a picture.

use super::report::{MatrixReport, ReportRow};
use crate::table::{RoundSummary, format_or_dash, format_short, marked};

const BAR_PX: f64 = 280.0;
const LINE_PX: usize = 17;
const STYLE: &str = "
:root { color-scheme: light dark }
body { font: 15px/1.4 system-ui, sans-serif; max-width: 70rem; margin: 2rem auto; padding: 0 1rem }
table { border-collapse: collapse; width: 100% }
th, td { text-align: left; padding: .3rem .6rem; border-top: 1px solid #8884 }
td:first-child { width: 30% }
small { display: block; opacity: .7 }
svg { display: block; font-size: 12px; fill: currentColor }
rect { fill: #999 } g:last-child rect { fill: #3b82d6 } circle { opacity: .6 }
";

pub(super) fn page(report: &MatrixReport<'_>) -> String {
    let title = escape_html(&report.servers.join(" and "));
    let mut page = format!(
        "<!doctype html>\n<html lang=en>\n<meta charset=utf-8>\n<title>{title}</title>\n<style>{STYLE}</style>\n\
         <h1>{title}</h1>\n<ul>\n"
    );
    for line in report.setting.iter().chain(&report.failures).chain([&report.summary()]) {
        page += &format!("<li>{}\n", escape_html(line));
    }
    page += "<li>A bar is a median, and a dot is a round.\n</ul>\n";
    for rows in report.rows.chunk_by(|a, b| a.workload.group == b.workload.group) {
        page += &format!("<h2>{}</h2>\n<table>\n", rows[0].workload.group.name());
        page += "<tr><th>workload<th>figure<th><th>ratio<th>goal<th>verdict\n";
        page.extend(rows.iter().map(|row| line(row, &report.servers)));
        page += "</table>\n";
    }
    page
}

fn line(row: &ReportRow<'_>, servers: &[&str]) -> String {
    format!(
        "<tr><td>{}<small>{}</small><td>{}<small>{} is better</small><td>{}<td>{}<td>{}<td>{}\n",
        row.workload.name,
        row.workload.description.replace('`', ""),
        row.label(),
        if row.metric.more_is_better() { "more" } else { "less" },
        plot(row, servers),
        format_or_dash(row.ratio()),
        row.goal_text(),
        row.status()
    )
}

fn plot(row: &ReportRow<'_>, servers: &[&str]) -> String {
    let most = row.rounds.concat().into_iter().fold(f64::MIN_POSITIVE, f64::max);
    let x = |value: f64| (value / most * BAR_PX).round();
    let mut plot = format!("<svg width='420' height='{}'>", LINE_PX * servers.len());
    for (at, (rounds, server)) in row.rounds.iter().zip(servers).enumerate() {
        plot += &format!("<g transform='translate(2 {})'>", at * LINE_PX);
        if let Some(RoundSummary { median, max, .. }) = row.metric.summarize(rounds) {
            plot += &format!("<rect width='{}' height='14'/>", x(median));
            plot.extend(rounds.iter().map(|round| format!("<circle cx='{}' cy='7' r='2'/>", x(*round))));
            plot += &format!(
                "<text x='{}' y='11'>{} {}</text>",
                x(max) + 6.0,
                marked(format_short(median), row.is_unreliable(rounds)),
                escape_html(server)
            );
        }
        plot += "</g>";
    }
    plot + "</svg>"
}

fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}
