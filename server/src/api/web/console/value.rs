// SPDX-License-Identifier: Apache-2.0
//! Turns a value into lines for a page: as text, JSON or hex, and as a diff against an older value.
//!
//! Owns      the three formats, and how much of a value a page has.
//! Holds     1. a character that a reader cannot see becomes a marked escape;
//!           2. JSON keeps its order and its numbers: only the space between them changes.
//! Never     escapes markup: the template does.

use super::kubernetes::{KubernetesObject, PROTOBUF_MAGIC};
use bytes::Bytes;
use cairn_common::syntax::{escape_bytes, is_hidden};
use similar::{Algorithm, ChangeTag, capture_diff_slices_deadline, group_diff_ops};
use std::time::{Duration, Instant};

/// A page has this much of a value, and this many lines.
const VISIBLE_BYTES_MAX: usize = 64 << 10;
const LINES_MAX: usize = 4096;
/// A larger value is not read as JSON.
const JSON_BYTES_MAX: usize = 256 << 10;
const INDENT_MAX: usize = 16;
const HEX_ROW_BYTES: usize = 16;
const CONTEXT_LINES: usize = 3;
/// After this time the difference is still right, but no longer the shortest.
const DIFF_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ValueFormat {
    Text,
    Json,
    Hex,
}

impl ValueFormat {
    pub(super) fn name(self) -> &'static str {
        match self {
            ValueFormat::Text => "Text",
            ValueFormat::Json => "JSON",
            ValueFormat::Hex => "Hex",
        }
    }
}

pub(super) struct ValueLine {
    /// `same`, `added`, `removed`, or `gap` for lines that a difference leaves out.
    pub class: &'static str,
    /// Each part, and whether it is an escape.
    pub parts: Vec<(String, bool)>,
}

pub(super) struct ValueView {
    /// The formats that fit the value, and the one that is shown.
    pub formats: Vec<ValueFormat>,
    pub format: ValueFormat,
    pub lines: Vec<ValueLine>,
    pub is_cut: bool,
    /// `None` without an older value, and empty if what is shown of both is equal.
    pub difference: Option<Vec<ValueLine>>,
    pub object: Option<KubernetesObject>,
}

impl ValueView {
    /// Shows the value in the format with the name `wanted` if that fits, and otherwise in the best one.
    pub(super) fn new(value: &Bytes, older: Option<&Bytes>, wanted: &str) -> ValueView {
        let json = parse_json(value);
        let is_readable = str::from_utf8(value).is_ok() || value.starts_with(PROTOBUF_MAGIC);
        let formats =
            [(ValueFormat::Text, true), (ValueFormat::Json, json.is_some()), (ValueFormat::Hex, true)];
        let formats: Vec<_> =
            formats.into_iter().filter_map(|(format, fits)| fits.then_some(format)).collect();
        let best = match json {
            Some(_) => ValueFormat::Json,
            None if is_readable => ValueFormat::Text,
            None => ValueFormat::Hex,
        };
        let format = formats.iter().copied().find(|format| format.name() == wanted).unwrap_or(best);
        let (lines, is_cut) = lines_of(value, format);
        ValueView {
            difference: older.map(|older| difference(&lines_of(older, format).0, &lines)),
            lines: lines.iter().map(|line| marked("same", line)).collect(),
            object: KubernetesObject::parse(value, json.as_ref()),
            formats,
            format,
            is_cut,
        }
    }
}

fn parse_json(value: &[u8]) -> Option<serde_json::Value> {
    let is_candidate = value.len() <= JSON_BYTES_MAX && matches!(value.trim_ascii_start(), [b'{' | b'[', ..]);
    if is_candidate { serde_json::from_slice(value).ok() } else { None }
}

/// Returns the lines, and whether the value has more.
fn lines_of(value: &[u8], format: ValueFormat) -> (Vec<Vec<u8>>, bool) {
    let indented = (format == ValueFormat::Json && parse_json(value).is_some()).then(|| indent_json(value));
    let whole = indented.as_deref().unwrap_or(value);
    let visible = &whole[..whole.len().min(VISIBLE_BYTES_MAX)];
    let mut lines: Vec<Vec<u8>> = match format {
        ValueFormat::Hex => visible.chunks(HEX_ROW_BYTES).enumerate().map(hex_row).collect(),
        _ => visible.split(|byte| *byte == b'\n').take(LINES_MAX + 1).map(Vec::from).collect(),
    };
    let is_cut = visible.len() < whole.len() || lines.len() > LINES_MAX;
    lines.truncate(LINES_MAX);
    (lines, is_cut)
}

fn hex_row((row, bytes): (usize, &[u8])) -> Vec<u8> {
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x} ")).collect();
    let text: String =
        bytes.iter().map(|&byte| if byte.is_ascii_graphic() { char::from(byte) } else { '.' }).collect();
    format!("{:04x}  {hex:48} {text}", row * HEX_ROW_BYTES).into_bytes()
}

/// Gives each item of valid JSON a line of its own.
fn indent_json(json: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    let mut depth = 0usize;
    let mut in_string = false;
    let mut is_escaped = false;
    for &byte in json {
        if in_string {
            in_string = is_escaped || byte != b'"';
            is_escaped = !is_escaped && byte == b'\\';
        } else if byte.is_ascii_whitespace() {
            continue;
        } else {
            let last = out.last().copied();
            let closes = matches!(byte, b'}' | b']');
            let opened = matches!(last, Some(b'{' | b'['));
            depth = depth + usize::from(opened) - usize::from(closes);
            if opened != closes || last == Some(b',') {
                out.push(b'\n');
                out.resize(out.len() + 2 * depth.min(INDENT_MAX), b' ');
            } else if last == Some(b':') {
                out.push(b' ');
            }
            in_string = byte == b'"';
        }
        out.push(byte);
    }
    out
}

fn difference(older: &[Vec<u8>], newer: &[Vec<u8>]) -> Vec<ValueLine> {
    let steps =
        capture_diff_slices_deadline(Algorithm::Myers, older, newer, Some(Instant::now() + DIFF_TIMEOUT));
    let mut lines = Vec::new();
    for group in group_diff_ops(steps, CONTEXT_LINES) {
        if !lines.is_empty() {
            lines.push(marked("gap", "…".as_bytes()));
        }
        for change in group.iter().flat_map(|step| step.iter_changes(older, newer)) {
            let class = match change.tag() {
                ChangeTag::Equal => "same",
                ChangeTag::Delete => "removed",
                ChangeTag::Insert => "added",
            };
            lines.push(marked(class, change.value_ref()));
        }
    }
    lines
}

fn marked(class: &'static str, line: &[u8]) -> ValueLine {
    let mut parts = Vec::<(String, bool)>::new();
    let mut push = |text: &str, is_escape| match parts.last_mut() {
        Some((last, was_escape)) if *was_escape == is_escape => last.push_str(text),
        _ => parts.push((text.to_owned(), is_escape)),
    };
    for chunk in line.utf8_chunks() {
        for c in chunk.valid().chars() {
            let is_escape = c != '\t' && is_hidden(c);
            let mut buffer = [0; 4];
            let text = c.encode_utf8(&mut buffer);
            if is_escape { push(&escape_bytes(text.as_bytes()), true) } else { push(text, false) }
        }
        if !chunk.invalid().is_empty() {
            push(&escape_bytes(chunk.invalid()), true);
        }
    }
    ValueLine { class, parts }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn visible(lines: &[ValueLine]) -> Vec<String> {
        let part =
            |(text, is_escape): &(String, bool)| if *is_escape { format!("<{text}>") } else { text.clone() };
        lines
            .iter()
            .map(|line| format!("{} {}", line.class, String::from_iter(line.parts.iter().map(part))))
            .collect()
    }

    #[test]
    fn json_keeps_its_order_its_numbers_and_its_strings() {
        let json = br#" {"z":1.0, "a":[{},"\\","\",{:"], "n":12345678901234567890123}"#;
        let expected = "{\n  \"z\": 1.0,\n  \"a\": [\n    {},\n    \"\\\\\",\n    \"\\\",{:\"\n  ],\n  \"n\": 12345678901234567890123\n}";
        assert_eq!(String::from_utf8_lossy(&indent_json(json)), expected);
    }

    #[test]
    fn a_difference_has_the_changed_lines_with_their_hidden_characters_marked() {
        let view = ValueView::new(&"a\nb\u{202e}\x1b".into(), Some(&"a\nc".into()), "JSON");
        assert_eq!(view.format, ValueFormat::Text);
        let expected = ["same a", "removed c", r"added b<\u{202e}\x1b>"];
        assert_eq!(visible(&view.difference.expect("there is an older value")), expected);
    }

    #[test]
    fn a_page_has_a_bounded_part_of_any_value() {
        for (byte, format) in [(b'\n', ValueFormat::Text), (0xff, ValueFormat::Hex)] {
            let view = ValueView::new(&vec![byte; 1 << 20].into(), None, "");
            assert_eq!((view.format, view.is_cut, view.lines.len()), (format, true, LINES_MAX));
        }
    }
}
