// SPDX-License-Identifier: Apache-2.0
//! A table of text, printed as columns on a terminal, as Markdown, or as HTML.
//!
//! Owns      which columns are text, and the HTML.
//! Holds     the first column is text, and so is a last column of sentences; the figures between them are aligned.

use cairn_cli::table::{self, Align, WidthUnit, markdown_row};

#[derive(Clone, Debug)]
pub(crate) struct TextTable {
    head: Vec<String>,
    rows: Vec<Vec<String>>,
}

impl TextTable {
    pub(crate) fn new(columns: &[&str]) -> TextTable {
        TextTable { head: columns.iter().map(|&column| column.to_owned()).collect(), rows: Vec::new() }
    }

    /// Adds columns on the right.
    pub(crate) fn columns(&mut self, more: &[&str]) {
        self.head.extend(more.iter().map(|&column| column.to_owned()));
    }

    /// Adds a row. Missing cells are empty.
    pub(crate) fn row<C: AsRef<str>>(&mut self, cells: &[C]) {
        let mut row: Vec<String> = cells.iter().map(|cell| cell.as_ref().to_owned()).collect();
        row.resize(self.head.len(), String::new());
        self.rows.push(row);
    }

    fn is_text(&self, column: usize) -> bool {
        column == 0 || self.head[column] == "why"
    }

    /// Returns lines of aligned columns.
    pub(crate) fn aligned(&self) -> String {
        let align = |column| if self.is_text(column) { Align::Left } else { Align::Right };
        let aligns: Vec<Align> = (0..self.head.len()).map(align).collect();
        let mut rows = vec![self.head.clone()];
        rows.extend_from_slice(&self.rows);
        let text = table::aligned(WidthUnit::Chars, &aligns, &rows);
        text.lines().map(|line| format!("  {line}\n")).collect()
    }

    pub(crate) fn markdown(&self) -> String {
        let rule = |column| if self.is_text(column) { "---" } else { "--:" };
        let rules: Vec<String> = (0..self.head.len()).map(rule).map(str::to_owned).collect();
        [&self.head, &rules].into_iter().chain(&self.rows).map(|row| markdown_row(row)).collect()
    }

    pub(crate) fn html(&self) -> String {
        let line = |row: &Vec<String>, tag: &str| {
            let cell = |(column, cell): (usize, &String)| {
                let class = if self.is_text(column) { "" } else { " class=n" };
                format!("<{tag}{class}>{}</{tag}>", escape(cell))
            };
            format!("<tr>{}</tr>\n", row.iter().enumerate().map(cell).collect::<String>())
        };
        let rows = self.rows.iter().map(|row| line(row, "td")).collect::<String>();
        format!("<table>\n{}{rows}</table>\n", line(&self.head, "th"))
    }
}

pub(crate) fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    fn table() -> TextTable {
        let mut table = TextTable::new(&["store", "ns", "why"]);
        table.row(&["lmdb", "7", "a < b"]);
        table.row(&["x", "1234"]);
        table
    }

    #[test]
    fn figures_end_in_line() {
        let lines = "  store    ns  why\n  lmdb      7  a < b\n  x      1234\n";
        assert_eq!(table().aligned(), lines);
    }

    #[test]
    fn the_same_as_markdown_and_html() {
        expect![[r#"
            | store | ns | why |
            | --- | --: | --- |
            | lmdb | 7 | a < b |
            | x | 1234 |  |
        "#]]
        .assert_eq(&table().markdown());
        expect![[r#"
            <table>
            <tr><th>store</th><th class=n>ns</th><th>why</th></tr>
            <tr><td>lmdb</td><td class=n>7</td><td>a &lt; b</td></tr>
            <tr><td>x</td><td class=n>1234</td><td></td></tr>
            </table>
        "#]]
        .assert_eq(&table().html());
    }
}
