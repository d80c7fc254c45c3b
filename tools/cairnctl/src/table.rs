// SPDX-License-Identifier: Apache-2.0
//! Tables with box-drawing characters (OF-7), and plain ones that fit a terminal.
//!
//! Owns      the choice between columns and paragraphs.

use crate::print::COLUMNS;
pub(crate) use cairn_cli::table::boxed;
use cairn_cli::table::{Align, GAP, TableLayout, WidthUnit};

/// Lays rows out for a terminal: in columns if those fit, and otherwise as one paragraph for each row. A cell may be a
/// list with commas.
pub(crate) fn fit(head: &[&str], rows: &[Vec<String>]) -> String {
    let head: Vec<String> = head.iter().map(|cell| cell.to_uppercase()).collect();
    let all_rows = || [&head].into_iter().chain(rows);
    let layout = TableLayout::measure(WidthUnit::Chars, &vec![Align::Left; head.len()], all_rows());
    if layout.total_width() <= COLUMNS {
        return layout.lines(all_rows());
    }
    let paragraphs: Vec<String> = rows.iter().map(|row| paragraph(&head, row)).collect();
    paragraphs.join("\n")
}

/// Returns one line for each cell that is not empty, and for each further item of a list.
fn paragraph(head: &[String], row: &[String]) -> String {
    let indent = head.iter().map(String::len).max().unwrap_or_default() + GAP.len();
    let next_item = format!("\n{:indent$}", "");
    let mut text = String::new();
    for (name, cell) in head.iter().zip(row) {
        if !cell.is_empty() {
            text += &format!("{name:indent$}{}\n", cell.replace(',', &next_item));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    // rule: OF-7
    #[test]
    fn a_table_has_its_head_in_the_middle_and_its_cells_at_the_right() {
        let rows = [vec!["5c76a90ae78bcee7".to_owned(), "started".into()], vec!["1".into(), String::new()]];
        let drawn = super::boxed(&["ID", "is_learner"], &rows);
        let wanted = "\
┌──────────────────┬────────────┐
│        ID        │ IS LEARNER │
├──────────────────┼────────────┤
│ 5c76a90ae78bcee7 │    started │
│                1 │            │
└──────────────────┴────────────┘
";
        assert_eq!(drawn, wanted);
    }
}
