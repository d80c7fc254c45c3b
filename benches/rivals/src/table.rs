// SPDX-License-Identifier: Apache-2.0
//! A table of text, printed as columns on a terminal or as Markdown, and the numbers in it.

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

    /// Returns lines of aligned columns.
    pub(crate) fn aligned(&self) -> String {
        let align = |column| if column == 0 { Align::Left } else { Align::Right };
        let aligns: Vec<Align> = (0..self.head.len()).map(align).collect();
        let mut rows = vec![self.head.clone()];
        rows.extend_from_slice(&self.rows);
        let text = table::aligned(WidthUnit::Chars, &aligns, &rows);
        text.lines().map(|line| format!("  {line}\n")).collect()
    }

    pub(crate) fn markdown(&self) -> String {
        let rule = |column| if column == 0 { "---" } else { "--:" };
        let rules: Vec<String> = (0..self.head.len()).map(rule).map(str::to_owned).collect();
        [&self.head, &rules].into_iter().chain(&self.rows).map(|row| markdown_row(row)).collect()
    }
}

pub(crate) fn ratio(x: f64) -> String {
    if x < 0.1 { format!("{x:.3}") } else { format!("{x:.2}") }
}

pub(crate) fn rate(per_second: f64) -> String {
    match per_second {
        x if x >= 10e6 => format!("{:.1} M", x / 1e6),
        x if x >= 1e6 => format!("{:.2} M", x / 1e6),
        x if x >= 10e3 => format!("{:.0} k", x / 1e3),
        x if x >= 1e3 => format!("{:.1} k", x / 1e3),
        x if x >= 10.0 => format!("{x:.0}"),
        x => format!("{x:.1}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn figures_end_in_line_on_a_terminal_and_in_markdown() {
        let mut table = TextTable::new(&["store", "ns"]);
        table.row(&["lmdb", "7"]);
        table.row(&["x", "1234"]);
        assert_eq!(table.aligned(), "  store    ns\n  lmdb      7\n  x      1234\n");
        expect![[r#"
            | store | ns |
            | --- | --: |
            | lmdb | 7 |
            | x | 1234 |
        "#]]
        .assert_eq(&table.markdown());
    }
}
