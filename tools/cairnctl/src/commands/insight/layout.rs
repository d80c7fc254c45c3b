// SPDX-License-Identifier: Apache-2.0
//! Lays text out for 80 columns, by its width on a screen.
//!
//! Owns      wrapping, shortening and aligned columns.
//! Holds     no line is wider than [`COLUMNS`], however long a name is. Only a command is never cut.
//! Never     escapes a character: the facts come escaped.

use crate::print::{COLUMNS, Colour, paint};
use cairn_cli::table::{Align, TableLayout, WidthUnit};
use cairn_insight::diagnosis::Severity;
use unicode_width::{UnicodeWidthChar as _, UnicodeWidthStr as _};

/// Returns the first characters that fit into `columns`.
fn head(chars: impl Iterator<Item = char>, columns: usize) -> Vec<char> {
    let with_width = chars.scan(0, |width, c| {
        *width += c.width().unwrap_or(1);
        Some((c, *width))
    });
    with_width.take_while(|(_, width)| *width <= columns).map(|(c, _)| c).collect()
}

/// Cuts the middle out of a text that is wider than `columns`.
pub(super) fn fitted(text: &str, columns: usize) -> String {
    if text.width() <= columns {
        return text.to_owned();
    }
    let start = head(text.chars(), (columns - columns / 2).saturating_sub(1));
    let end = head(text.chars().rev(), columns / 2);
    start.into_iter().chain(['…']).chain(end.into_iter().rev()).collect()
}

/// Cuts the start off a prefix that is wider than `columns`: its last levels distinguish it from the others.
pub(crate) fn fitted_prefix(prefix: &str, columns: usize) -> String {
    if prefix.width() <= columns {
        return prefix.to_owned();
    }
    let end = head(prefix.chars().rev(), columns.saturating_sub(1));
    ['…'].into_iter().chain(end.into_iter().rev()).collect()
}

/// Returns whole lines. The first begins with `label`, and the others are indented as far.
pub(super) fn wrapped(label: &str, text: &str) -> String {
    let indent = label.width();
    let mut lines = label.to_owned();
    let mut width = 0;
    let shorten = |word: &str| {
        if word.starts_with("`cairn") { word.to_owned() } else { fitted(word, COLUMNS - indent) }
    };
    for word in words(text).map(shorten) {
        if width > 0 && indent + width + 1 + word.width() > COLUMNS {
            lines += &format!("\n{:indent$}", "");
            width = 0;
        } else if width > 0 {
            lines.push(' ');
            width += 1;
        }
        lines += &word;
        width += word.width();
    }
    lines + "\n"
}

/// A command between backticks counts as one word, so that it can be copied.
fn words(text: &str) -> impl Iterator<Item = &str> {
    let mut in_command = false;
    let has_pairs = text.matches('`').count().is_multiple_of(2);
    text.split(move |c| {
        if c == '`' && has_pairs {
            in_command = !in_command;
        }
        c == ' ' && !in_command
    })
}

/// Returns a sentence behind the word for its severity, which has a colour on a terminal.
pub(crate) fn headline(severity: Severity, sentence: &str) -> String {
    let colour = match severity {
        Severity::Healthy => Colour::Green,
        Severity::Warning => Colour::Yellow,
        _ => Colour::Red,
    };
    let label = severity.label();
    paint(colour, label) + &wrapped(&format!("{label}: "), sentence)[label.len()..]
}

/// Returns the lines of a table. `sides` has `<` or `>` for each column. The column `flexible` gives way to the others.
pub(super) fn table(rows: &[Vec<String>], sides: &str, flexible: usize) -> String {
    let align = |side| if side == '<' { Align::Left } else { Align::Right };
    let aligns: Vec<Align> = sides.chars().map(align).collect();
    let mut layout = TableLayout::measure(WidthUnit::Screen, &aligns, rows);
    layout.narrow(flexible, COLUMNS);
    let mut rows = rows.to_vec();
    for row in &mut rows {
        row[flexible] = fitted(&row[flexible], layout.widths()[flexible]);
    }
    layout.lines(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wide_and_long_names_stay_within_the_screen() {
        for name in ["鍵".repeat(100), "k".repeat(300), "a b ".repeat(70)] {
            let text = wrapped("Load  ", &name) + &table(&[vec![name.clone(), "12 MB".into()]], "<>", 0);
            assert!(text.lines().all(|line| line.width() <= COLUMNS) && text.ends_with("12 MB\n"), "{text}");
        }
    }

    #[test]
    fn a_command_is_not_wrapped() {
        let text = wrapped("- ", &format!("{} run `cairnctl alarm disarm`.", "x".repeat(60)));
        assert_eq!(text.lines().last(), Some("  `cairnctl alarm disarm`."));
    }
}
