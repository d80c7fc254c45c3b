// SPDX-License-Identifier: Apache-2.0
//! Tables of text: in plain columns, in a box as etcdctl draws it, or as Markdown.
//!
//! `comfy-table` would change released outputs: it measures every cell by its width on a screen, and most of these
//! tables count characters.
//!
//! Owns      the widths of columns, and the padding of cells.
//! Holds     a cell is never cut. One that is wider than its column moves the rest of its line.
//! Never     prints, escapes a character, or knows what a cell means.

use unicode_width::UnicodeWidthStr as _;

/// What stands between two plain columns.
pub const GAP: &str = "  ";

/// Where a cell stands in its column.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Align {
    Left,
    Centre,
    Right,
}

/// How the width of a cell is counted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WidthUnit {
    /// Characters, however wide they are.
    Chars,
    /// Columns of a screen, where a Chinese character takes two.
    Screen,
}

impl WidthUnit {
    fn width_of(self, text: &str) -> usize {
        match self {
            WidthUnit::Chars => text.chars().count(),
            WidthUnit::Screen => text.width(),
        }
    }

    fn pad(self, text: &str, align: Align, width: usize) -> String {
        let spaces = width.saturating_sub(self.width_of(text));
        let before = match align {
            Align::Left => 0,
            Align::Centre => spaces / 2,
            Align::Right => spaces,
        };
        format!("{}{text}{}", " ".repeat(before), " ".repeat(spaces - before))
    }
}

/// The alignment and the width of each column of a table.
#[derive(Clone, Debug)]
pub struct TableLayout {
    unit: WidthUnit,
    aligns: Vec<Align>,
    widths: Vec<usize>,
}

impl TableLayout {
    /// Makes each column as wide as its widest cell. The head is a row like any other.
    pub fn measure<'a>(
        unit: WidthUnit,
        aligns: &[Align],
        rows: impl IntoIterator<Item = &'a Vec<String>>,
    ) -> TableLayout {
        let mut widths = vec![0; aligns.len()];
        for row in rows {
            for (width, cell) in widths.iter_mut().zip(row) {
                *width = unit.width_of(cell).max(*width);
            }
        }
        TableLayout { unit, aligns: aligns.to_vec(), widths }
    }

    pub fn widths(&self) -> &[usize] {
        &self.widths
    }

    /// Returns the width of all columns with their gaps.
    pub fn total_width(&self) -> usize {
        let gaps = self.widths.len().saturating_sub(1);
        self.widths.iter().sum::<usize>() + gaps * GAP.len()
    }

    /// Narrows one column until the table is at most `total_max` wide. The column keeps a width of 1.
    pub fn narrow(&mut self, column: usize, total_max: usize) {
        let excess = self.total_width().saturating_sub(total_max);
        self.widths[column] = self.widths[column].saturating_sub(excess).max(1);
    }

    /// Returns one row without a newline. No padding follows its last cell, and that cell keeps its own spaces.
    pub fn line(&self, row: &[String]) -> String {
        let mut cells = self.padded(row);
        if let Some(last) = cells.len().checked_sub(1)
            && self.aligns[last] == Align::Left
        {
            cells[last].clone_from(&row[last]);
        }
        let mut line = cells.join(GAP);
        if row.last().is_some_and(String::is_empty) {
            line.truncate(line.trim_end().len());
        }
        line
    }

    /// Returns whole lines, none of which ends with a space.
    pub fn lines<'a>(&self, rows: impl IntoIterator<Item = &'a Vec<String>>) -> String {
        let mut text = String::new();
        for row in rows {
            text.push_str(self.line(row).trim_end());
            text.push('\n');
        }
        text
    }

    fn padded(&self, row: &[String]) -> Vec<String> {
        let columns = self.aligns.iter().zip(&self.widths);
        row.iter().zip(columns).map(|(cell, (&align, &width))| self.unit.pad(cell, align, width)).collect()
    }

    fn boxed_line(&self, row: &[String]) -> String {
        format!("│ {} │\n", self.padded(row).join(" │ "))
    }

    fn border(&self, left: char, middle: &str, right: char) -> String {
        // A cell has one space on each side.
        let strokes: Vec<String> = self.widths.iter().map(|width| "─".repeat(width + 2)).collect();
        format!("{left}{}{right}\n", strokes.join(middle))
    }
}

/// Returns rows in plain columns. The first row is usually the head.
pub fn aligned(unit: WidthUnit, aligns: &[Align], rows: &[Vec<String>]) -> String {
    TableLayout::measure(unit, aligns, rows).lines(rows)
}

/// Returns a table in a box, as etcdctl draws it. The head is in capitals and centred; cells stand at the right.
pub fn boxed(head: &[&str], rows: &[Vec<String>]) -> String {
    let head: Vec<String> = head.iter().map(|cell| cell.to_uppercase().replace('_', " ")).collect();
    let all_rows = rows.iter().chain([&head]);
    let layout = TableLayout::measure(WidthUnit::Chars, &vec![Align::Right; head.len()], all_rows);
    let head_layout = TableLayout { aligns: vec![Align::Centre; head.len()], ..layout.clone() };

    let mut text = layout.border('┌', "┬", '┐');
    text += &head_layout.boxed_line(&head);
    if !rows.is_empty() {
        text += &layout.border('├', "┼", '┤');
    }
    for row in rows {
        text += &layout.boxed_line(row);
    }
    text + &layout.border('└', "┴", '┘')
}

/// Returns a table as Markdown.
pub fn markdown(aligns: &[Align], head: &[String], rows: &[Vec<String>]) -> String {
    let mut text = markdown_row(head);
    for align in aligns {
        text += match align {
            Align::Left => "|---",
            Align::Centre => "|:-:",
            Align::Right => "|--:",
        };
    }
    text += "|\n";
    for row in rows {
        text += &markdown_row(row);
    }
    text
}

/// Returns one whole line of a table in Markdown.
pub fn markdown_row(cells: &[String]) -> String {
    format!("| {} |\n", cells.join(" | "))
}

#[cfg(test)]
mod tests {
    use super::Align::{Left, Right};
    use super::*;

    fn rows(cells: &[&[&str]]) -> Vec<Vec<String>> {
        cells.iter().map(|row| row.iter().map(|&cell| cell.to_owned()).collect()).collect()
    }

    #[test]
    fn columns_line_up_and_no_line_ends_with_padding() {
        let rows = rows(&[&["TREE", "PAGES", "KEY"], &["attach", "7", "a long key"], &["idx", "12", ""]]);
        let wanted = "TREE    PAGES  KEY\nattach      7  a long key\nidx        12\n";
        assert_eq!(aligned(WidthUnit::Chars, &[Left, Right, Left], &rows), wanted);
    }

    #[test]
    fn a_wide_character_counts_twice_only_on_a_screen() {
        let rows = rows(&[&["鍵", "1"], &["abc", "2"]]);
        assert_eq!(aligned(WidthUnit::Chars, &[Left, Right], &rows), "鍵    1\nabc  2\n");
        assert_eq!(aligned(WidthUnit::Screen, &[Left, Right], &rows), "鍵   1\nabc  2\n");
    }

    #[test]
    fn a_later_row_is_not_cut_and_keeps_the_spaces_of_its_last_cell() {
        let rows = rows(&[&["a", "b"], &["wider", "c "]]);
        let layout = TableLayout::measure(WidthUnit::Chars, &[Left, Left], &rows[..1]);
        assert_eq!(layout.line(&rows[1]), "wider  c ");
    }

    #[test]
    fn one_column_gives_way_to_the_others() {
        let mut layout = TableLayout::measure(WidthUnit::Chars, &[Left, Left], &rows(&[&["abcdef", "gh"]]));
        layout.narrow(0, 8);
        assert_eq!(layout.widths(), [4, 2]);
        layout.narrow(0, 2);
        assert_eq!(layout.widths(), [1, 2]);
    }

    #[test]
    fn a_box_without_rows_has_no_line_below_its_head() {
        assert_eq!(boxed(&["id", "is_up"], &[]), "┌────┬───────┐\n│ ID │ IS UP │\n└────┴───────┘\n");
    }

    #[test]
    fn markdown_has_the_alignment_in_its_second_line() {
        let rows = rows(&[&["work", "ms"], &["put", "7"]]);
        assert_eq!(markdown(&[Left, Right], &rows[0], &rows[1..]), "| work | ms |\n|---|--:|\n| put | 7 |\n");
    }
}
