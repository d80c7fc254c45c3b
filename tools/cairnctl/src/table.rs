// SPDX-License-Identifier: Apache-2.0
//! Tables with box-drawing characters (OF-7), and plain ones that fit a terminal.
//!
//! `comfy-table` would change released outputs: it measures a cell by its width on a screen, and these tables count
//! characters.
//!
//! Owns      the widths of columns.

use crate::print::COLUMNS;

/// Lays rows out for a terminal: in columns if those fit, and otherwise as one paragraph for each row. A cell may be a
/// list with commas.
pub fn fit(head: &[&str], rows: &[Vec<String>]) -> String {
    const GAP: usize = 2;
    let head: Vec<String> = head.iter().map(|cell| cell.to_uppercase()).collect();
    let lines = || [&head].into_iter().chain(rows);
    let width =
        |column: usize| lines().map(|row| row[column].chars().count()).max().unwrap_or_default() + GAP;
    let widths: Vec<usize> = (0..head.len()).map(width).collect();
    if widths.iter().sum::<usize>() <= COLUMNS + GAP {
        let line = |row: &Vec<String>| {
            let cells: String =
                row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}")).collect();
            format!("{}\n", cells.trim_end())
        };
        return lines().map(line).collect();
    }
    let indent = head.iter().map(String::len).max().unwrap_or_default() + GAP;
    let next_item = format!("\n{:indent$}", "");
    let line =
        |(name, cell): (&String, &String)| format!("{name:indent$}{}\n", cell.replace(',', &next_item));
    let paragraph = |row: &Vec<String>| {
        head.iter().zip(row).filter(|(_, cell)| !cell.is_empty()).map(line).collect::<String>()
    };
    rows.iter().map(paragraph).collect::<Vec<_>>().join("\n")
}

/// Draws a table. The head is in capitals and centred; cells stand at the right.
pub fn draw(head: &[&str], rows: &[Vec<String>]) -> String {
    let head: Vec<String> = head.iter().map(|cell| cell.to_uppercase().replace('_', " ")).collect();
    let width = |column: usize| {
        let cells = rows.iter().map(|row| &row[column]).chain([&head[column]]);
        cells.map(|cell| cell.chars().count()).max().unwrap_or_default() + 2
    };
    let widths: Vec<usize> = (0..head.len()).map(width).collect();
    let border = |left: char, middle: &str, right: char| {
        let lines: Vec<String> = widths.iter().map(|width| "─".repeat(*width)).collect();
        format!("{left}{}{right}\n", lines.join(middle))
    };
    let mut out = border('┌', "┬", '┐');
    let centred: Vec<String> =
        head.iter().zip(&widths).map(|(cell, width)| format!("{cell:^width$}")).collect();
    out.push_str(&format!("│{}│\n", centred.join("│")));
    if !rows.is_empty() {
        out.push_str(&border('├', "┼", '┤'));
        for row in rows {
            let cells: Vec<String> =
                row.iter().zip(&widths).map(|(cell, width)| format!("{cell:>w$} ", w = width - 1)).collect();
            out.push_str(&format!("│{}│\n", cells.join("│")));
        }
    }
    out.push_str(&border('└', "┴", '┘'));
    out
}

#[cfg(test)]
mod tests {
    // rule: OF-7
    #[test]
    fn a_table_has_its_head_in_the_middle_and_its_cells_at_the_right() {
        let rows = [vec!["5c76a90ae78bcee7".to_owned(), "started".into()], vec!["1".into(), String::new()]];
        let drawn = super::draw(&["ID", "is_learner"], &rows);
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
