// SPDX-License-Identifier: Apache-2.0
//! Standard output: lines, aligned tables, JSON, and colour on a terminal.
//!
//! Owns      the one buffered writer, the rows that decide the widths of columns, the choice of colour.
//! Holds     1. colour is only used on a terminal, and not if NO_COLOR is set;
//!           2. a table of any length needs only the memory of its first rows;
//!           3. the last column is not padded, so long values belong there.
//! Never     writes to standard error.

use std::io::{self, BufWriter, IsTerminal, Stdout, Write};

use cairn_cli::table::{Align, TableLayout, WidthUnit};
use cairn_common::syntax::escape_hidden_in_json;
use serde::Serialize;

use crate::outcome::{Failure, Outcome};
use crate::spool::OutputSpool;

/// A table takes its column widths from this many first rows.
const MEASURED_ROWS: usize = 512;

/// What a colour stands for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TextStyle {
    Good,
    Bad,
    Head,
    /// A number of the 256-colour palette.
    Palette(u8),
}

impl TextStyle {
    fn code(self) -> String {
        match self {
            TextStyle::Good => "32".into(),
            TextStyle::Bad => "1;31".into(),
            TextStyle::Head => "1".into(),
            TextStyle::Palette(n) => format!("38;5;{n}"),
        }
    }
}

pub(crate) struct Output {
    to: BufWriter<Stdout>,
    pub json: bool,
    colour: bool,
    /// While this is set, it takes all output.
    held: Option<OutputSpool>,
}

impl Output {
    pub(crate) fn new(json: bool) -> Output {
        let stdout = io::stdout();
        let colour =
            stdout.is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        Output { to: BufWriter::with_capacity(1 << 16, stdout), json, colour, held: None }
    }

    /// Returns the text in a colour, or plain if colour is off.
    pub(crate) fn paint(&self, paint: TextStyle, text: &str) -> String {
        if self.colour { format!("\x1b[{}m{text}\x1b[0m", paint.code()) } else { text.to_owned() }
    }

    pub(crate) fn line(&mut self, text: &str) -> Outcome<()> {
        self.raw(text.as_bytes())?;
        self.raw(b"\n")
    }

    pub(crate) fn raw(&mut self, bytes: &[u8]) -> Outcome<()> {
        match self.held.as_mut().map(|spool| spool.push(bytes)) {
            None => self.to.write_all(bytes).map_err(|e| write_failure(&e)),
            Some(Ok(())) => Ok(()),
            // Without temporary space the command continues, and only loses the chance to begin again.
            Some(Err(_)) => self.release(),
        }
    }

    /// Holds back all further output until [`release`](Output::release).
    pub(crate) fn hold(&mut self) {
        self.held = Some(OutputSpool::default());
    }

    pub(crate) fn is_held(&self) -> bool {
        self.held.is_some()
    }

    /// Forgets the output that was held back, and prints further output at once.
    pub(crate) fn discard(&mut self) {
        self.held = None;
    }

    /// Prints the output that was held back.
    pub(crate) fn release(&mut self) -> Outcome<()> {
        self.held.take().map_or(Ok(()), |spool| spool.drain(&mut self.to)).map_err(|e| write_failure(&e))
    }

    /// Prints one JSON value on a line of its own.
    pub(crate) fn json(&mut self, value: &impl Serialize) -> Outcome<()> {
        let text = serde_json::to_string(value).expect("keys are strings and numbers are finite");
        self.line(&escape_hidden_in_json(text))
    }

    pub(crate) fn flush(&mut self) -> Outcome<()> {
        self.to.flush().map_err(|e| write_failure(&e))
    }
}

pub(crate) fn write_failure(error: &io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::BrokenPipe => Failure::OutputClosed,
        _ => Failure::Unable(format!("cannot write the output: {error}")),
    }
}

/// One column.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Column {
    pub name: &'static str,
    pub align: Align,
}

pub(crate) const fn left(name: &'static str) -> Column {
    Column { name, align: Align::Left }
}

pub(crate) const fn right(name: &'static str) -> Column {
    Column { name, align: Align::Right }
}

/// A table that prints its rows as they come.
pub(crate) struct StreamingTable {
    columns: &'static [Column],
    waiting: Vec<Vec<String>>,
    /// Set once the head is printed.
    layout: Option<TableLayout>,
}

impl StreamingTable {
    pub(crate) fn new(columns: &'static [Column]) -> StreamingTable {
        StreamingTable { columns, waiting: Vec::new(), layout: None }
    }

    pub(crate) fn row(&mut self, output: &mut Output, cells: Vec<String>) -> Outcome<()> {
        assert_eq!(cells.len(), self.columns.len(), "a row has a cell for each column");
        if let Some(layout) = &self.layout {
            return output.line(&layout.line(&cells));
        }
        self.waiting.push(cells);
        if self.waiting.len() == MEASURED_ROWS { self.begin(output) } else { Ok(()) }
    }

    /// Returns true if no row has come yet.
    pub(crate) fn is_empty(&self) -> bool {
        self.layout.is_none() && self.waiting.is_empty()
    }

    pub(crate) fn end(&mut self, output: &mut Output) -> Outcome<()> {
        if self.layout.is_none() { self.begin(output) } else { Ok(()) }
    }

    fn begin(&mut self, output: &mut Output) -> Outcome<()> {
        let head: Vec<String> = self.columns.iter().map(|column| column.name.to_owned()).collect();
        let layout = measure(self.columns, self.waiting.iter().chain([&head]));
        let head = output.paint(TextStyle::Head, &layout.line(&head));
        output.line(&head)?;
        for row in std::mem::take(&mut self.waiting) {
            output.line(&layout.line(&row))?;
        }
        self.layout = Some(layout);
        Ok(())
    }
}

fn measure<'a>(columns: &[Column], rows: impl IntoIterator<Item = &'a Vec<String>>) -> TableLayout {
    let aligns: Vec<Align> = columns.iter().map(|column| column.align).collect();
    TableLayout::measure(WidthUnit::Chars, &aligns, rows)
}

/// Lines of `name   value`, aligned.
#[derive(Default)]
pub(crate) struct FactList(pub(crate) Vec<(String, String)>);

impl FactList {
    pub(crate) fn add(&mut self, name: impl Into<String>, value: impl Into<String>) {
        self.0.push((name.into(), value.into()));
    }

    pub(crate) fn print(self, output: &mut Output) -> Outcome<()> {
        output.raw(cairn_restore::fact_lines(&self.0).as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn columns_line_up_and_the_last_one_is_not_padded() {
        let columns = &[left("TREE"), right("PAGES"), left("KEY")];
        let rows = [["rev", "1,234", "a"], ["attach", "7", "a longer key"], ["idx", "12", ""]];
        let mut all_rows = vec![columns.map(|column| column.name.to_owned()).to_vec()];
        all_rows.extend(rows.map(|row| row.map(str::to_owned).to_vec()));
        let layout = measure(columns, &all_rows);
        let lines: Vec<String> = all_rows.iter().map(|row| layout.line(row)).collect();
        expect![[r#"
            TREE    PAGES  KEY
            rev     1,234  a
            attach      7  a longer key
            idx        12"#]]
        .assert_eq(&lines.join("\n"));
    }
}
