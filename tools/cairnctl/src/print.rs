// SPDX-License-Identifier: Apache-2.0
//! What a command prints: its answer in the format that `--write-out` names, tables and questions.
//!
//! Owns      the formats (OF-1 to OF-8), and the parts that many answers share: headers and pairs.
//! Holds     standard output has results only.

use crate::{
    failure::{Failure, FailureCode, Outcome},
    flags::FlagValues,
    json::{Base64, Object},
    program::stands_in,
    text::{hex_escaped, quoted, visible_yaml},
};
use cairn_cli::table::{Align, GAP, TableLayout, WidthUnit};
use cairn_proto::{etcdserverpb::ResponseHeader, mvccpb::KeyValue};
use prost::Message;
use std::{
    fmt::Display,
    io::{self, IsTerminal as _, Write as _},
    sync::atomic::{AtomicBool, Ordering},
};
use yaml_rust2::{YamlEmitter, YamlLoader};

/// The width that output for a terminal must fit.
pub(crate) const COLUMNS: usize = 80;

/// Whether standard output shows each line of JSON as a document of YAML. Commands make only the JSON.
static YAML: AtomicBool = AtomicBool::new(false);

/// Returns the format that `--output` or `--write-out` names.
pub(crate) fn format_name(values: &FlagValues) -> &str {
    values.text(if values.is_set("output") { "output" } else { "write-out" })
}

/// Returns whether `cairnctl` writes to a terminal, and the user has named no format.
pub(crate) fn is_for_a_person(values: &FlagValues) -> bool {
    !stands_in() && !values.is_set("write-out") && !values.is_set("output") && io::stdout().is_terminal()
}

pub(crate) fn show_json_as_yaml() {
    YAML.store(true, Ordering::Relaxed);
}

/// Returns `None` for a line that is not JSON: some commands print a sentence in every format.
fn yaml(json: &str) -> Option<String> {
    let documents = json.starts_with(['{', '[']).then(|| YamlLoader::load_from_str(json).ok())??;
    let mut text = String::new();
    YamlEmitter::new(&mut text).dump(&visible_yaml(documents.into_iter().next()?)).ok()?;
    Some(text)
}

#[derive(Clone, Copy)]
pub(crate) enum Colour {
    Red = 31,
    Green = 32,
    Yellow = 33,
    Blue = 34,
}

/// Returns whether standard output is a terminal, and NO_COLOR is not set.
pub(crate) fn has_colour() -> bool {
    io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// Colours a text if [`has_colour`].
pub(crate) fn paint(colour: Colour, text: &str) -> String {
    if has_colour() { format!("\x1b[{}m{text}\x1b[0m", colour as u8) } else { text.to_owned() }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OutputFormat {
    Simple,
    Fields,
    Json,
    Protobuf,
    Table,
}

/// The format that the user has chosen.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Printer {
    pub format: OutputFormat,
    /// `--hex`.
    pub hex: bool,
}

impl Printer {
    /// # Errors
    /// GF-3.
    pub(crate) fn new(values: &FlagValues) -> Outcome<Printer> {
        let format = match format_name(values) {
            "simple" => OutputFormat::Simple,
            "fields" => OutputFormat::Fields,
            "json" => OutputFormat::Json,
            "yaml" if !stands_in() => OutputFormat::Json,
            "protobuf" => OutputFormat::Protobuf,
            "table" => OutputFormat::Table,
            _ => return Err(Failure::new(FailureCode::BadFeature, "unsupported output format")),
        };
        Ok(Printer { format, hex: values.is_set("hex") && values.switch("hex") })
    }

    /// Chooses a table on a terminal, unless the user has named a format.
    pub(crate) fn preferring_table(self, values: &FlagValues) -> Printer {
        if is_for_a_person(values) { Printer { format: OutputFormat::Table, ..self } } else { self }
    }

    /// A key or a value in one line, without characters that a terminal obeys.
    pub(crate) fn display(&self, bytes: &[u8]) -> String {
        if self.hex { String::from_utf8_lossy(&hex_escaped(bytes)).into_owned() } else { quoted(bytes) }
    }

    /// The refusal of a format that this answer does not have (OF-6).
    pub(crate) fn unsupported(&self) -> Failure {
        let name = match self.format {
            OutputFormat::Simple => "simple",
            OutputFormat::Fields => "fields",
            OutputFormat::Json => "json",
            OutputFormat::Protobuf => "protobuf",
            OutputFormat::Table => "table",
        };
        Failure::new(FailureCode::BadFeature, format!("{name} not supported as output format"))
    }

    /// A key or a value for people.
    pub(crate) fn bytes(&self, bytes: &[u8]) -> Vec<u8> {
        if self.hex { hex_escaped(bytes) } else { bytes.to_vec() }
    }

    /// Key and value, a line each.
    pub(crate) fn pair(&self, kv: &KeyValue, out: &mut Vec<u8>) {
        for part in [&kv.key, &kv.value] {
            out.extend_from_slice(&self.bytes(part));
            out.push(b'\n');
        }
    }

    /// The id of a lease in fields.
    pub(crate) fn lease(&self, id: i64) -> String {
        if self.hex { format!("{id:016x}") } else { id.to_string() }
    }

    /// An id of a member or a cluster in fields.
    pub(crate) fn id(&self, id: u64) -> String {
        if self.hex { format!("{id:x}") } else { id.to_string() }
    }
}

/// Writes to standard output. A closed pipe ends the command silently, as with other programs.
///
/// # Errors
/// If it cannot be written.
pub(crate) fn write(bytes: &[u8]) -> Outcome {
    let mut out = io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => std::process::exit(0),
        written => Ok(written?),
    }
}

/// Like [`write`], for a command that must not end with exit code 0 before its work is done.
///
/// # Errors
/// Also if the reader has gone.
pub(crate) fn write_or_fail(bytes: &[u8]) -> Outcome {
    let mut out = io::stdout().lock();
    out.write_all(bytes)
        .and_then(|()| out.flush())
        .map_err(|error| Failure::from(error).at("standard output"))
}

/// # Errors
/// If it cannot be written.
pub(crate) fn line(text: impl Display) -> Outcome {
    write(formatted_line(&text.to_string()).as_bytes())
}

/// Returns a line with its end, as YAML if the user has asked for that.
pub(crate) fn formatted_line(text: &str) -> String {
    let yaml = if YAML.load(Ordering::Relaxed) { yaml(text) } else { None };
    format!("{}\n", yaml.as_deref().unwrap_or(text))
}

/// # Errors
/// If it cannot be written.
pub(crate) fn protobuf(message: &impl Message) -> Outcome {
    write(&message.encode_to_vec())
}

/// The object of a header. Some responses add their own fields to it.
pub(crate) fn header(header: Option<&ResponseHeader>) -> Object {
    let Some(header) = header else { return Object::new() };
    Object::new()
        .optional("cluster_id", header.cluster_id)
        .optional("member_id", header.member_id)
        .optional("revision", header.revision)
        .optional("raft_term", header.raft_term)
}

/// An object that begins with its header.
pub(crate) fn with_header(head: Option<&ResponseHeader>) -> Object {
    Object::new().optional("header", head.map(|_| header(head)))
}

pub(crate) fn pair(kv: &KeyValue) -> Object {
    Object::new()
        .optional("key", Base64(&kv.key))
        .optional("create_revision", kv.create_revision)
        .optional("mod_revision", kv.mod_revision)
        .optional("version", kv.version)
        .optional("value", Base64(&kv.value))
        .optional("lease", kv.lease)
}

/// Lines `"Name" : value`.
#[derive(Default)]
pub(crate) struct FieldLines(pub String);

impl FieldLines {
    pub(crate) fn add(&mut self, name: &str, value: impl Display) {
        self.0.push_str(&format!("\"{name}\" : {value}\n"));
    }

    pub(crate) fn header(&mut self, printer: &Printer, header: Option<&ResponseHeader>) {
        let header = header.copied().unwrap_or_default();
        self.add("ClusterID", printer.id(header.cluster_id));
        self.add("MemberID", printer.id(header.member_id));
        if header.revision > 0 {
            self.add("Revision", header.revision);
        }
        self.add("RaftTerm", header.raft_term);
    }

    pub(crate) fn pair(&mut self, printer: &Printer, prefix: &str, kv: &KeyValue) {
        self.add(&format!("{prefix}Key"), quoted(&kv.key));
        self.add(&format!("{prefix}CreateRevision"), kv.create_revision);
        self.add(&format!("{prefix}ModRevision"), kv.mod_revision);
        self.add(&format!("{prefix}Version"), kv.version);
        self.add(&format!("{prefix}Value"), quoted(&kv.value));
        self.add(&format!("{prefix}Lease"), printer.lease(kv.lease));
    }

    /// # Errors
    /// If it cannot be written.
    pub(crate) fn print(self) -> Outcome {
        write(self.0.as_bytes())
    }
}

/// Lays rows out for a terminal: in columns if those fit, and otherwise as one paragraph for each row. A cell may be a
/// list with commas.
pub(crate) fn fitted_table(head: &[&str], rows: &[Vec<String>]) -> String {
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

/// Asks for a password at the terminal, without showing it.
///
/// # Errors
/// If there is no terminal.
pub(crate) fn ask_password(question: &str) -> Outcome<String> {
    rpassword::prompt_password(question).map_err(|error| {
        let text = format!("a password is needed, and there is no terminal to ask at: {error}");
        Failure::new(FailureCode::Error, text)
    })
}

/// Asks a question on standard error. Returns `None` unless it and standard input are a terminal.
///
/// # Errors
/// If the answer cannot be read.
pub(crate) fn confirm(question: &str) -> Outcome<Option<bool>> {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Ok(None);
    }
    eprint!("{question} [y/N] ");
    let mut reply = String::new();
    io::stdin().read_line(&mut reply)?;
    Ok(Some(matches!(reply.trim().to_lowercase().as_str(), "y" | "yes")))
}

#[cfg(test)]
mod tests {
    // rule: OF-7
    #[test]
    fn a_table_has_its_head_in_the_middle_and_its_cells_at_the_right() {
        let rows = [vec!["5c76a90ae78bcee7".to_owned(), "started".into()], vec!["1".into(), String::new()]];
        let drawn = cairn_cli::table::boxed(&["ID", "is_learner"], &rows);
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
