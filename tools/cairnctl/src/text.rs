// SPDX-License-Identifier: Apache-2.0
//! How etcd's tools write bytes, numbers and times, and read quoted words.
//!
//! Owns      Go's quoting, SI sizes and durations (CV-6, OF-3, OF-4).

use crate::raw;
use cairn_common::syntax::is_hidden;
use std::fmt::Write as _;
use yaml_rust2::Yaml;

pub(crate) use cairn_common::syntax::{format_duration as duration, format_size as size};

/// Go's `%q`. It escapes every character that a terminal may obey or a reader cannot see.
pub(crate) fn quoted(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len() + 2);
    out.push('"');
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '"' => out.push_str("\\\""),
                '\\' => out.push_str("\\\\"),
                '\n' => out.push_str("\\n"),
                '\r' => out.push_str("\\r"),
                '\t' => out.push_str("\\t"),
                '\x07' => out.push_str("\\a"),
                '\x08' => out.push_str("\\b"),
                '\x0b' => out.push_str("\\v"),
                '\x0c' => out.push_str("\\f"),
                c if (c as u32) < 0x20 || c as u32 == 0x7f => {
                    write!(out, "\\x{:02x}", c as u32).expect("memory")
                }
                '\u{10000}'.. if is_hidden(c) => write!(out, "\\U{:08x}", c as u32).expect("memory"),
                c if is_hidden(c) => write!(out, "\\u{:04x}", c as u32).expect("memory"),
                c => out.push(c),
            }
        }
        for byte in chunk.invalid() {
            write!(out, "\\x{byte:02x}").expect("memory");
        }
    }
    out.push('"');
    out
}

/// Quotes the texts with hidden characters in a document. YAML has all of Go's escapes.
pub(crate) fn visible_yaml(node: Yaml) -> Yaml {
    match node {
        // The emitter escapes only ASCII, and writes the text of a `Real` as it is.
        Yaml::String(text) if text.contains(is_hidden) => Yaml::Real(quoted(text.as_bytes())),
        Yaml::Array(items) => Yaml::Array(items.into_iter().map(visible_yaml).collect()),
        Yaml::Hash(pairs) => Yaml::Hash(
            pairs.into_iter().map(|(key, value)| (visible_yaml(key), visible_yaml(value))).collect(),
        ),
        other => other,
    }
}

/// Reads a text in Go's double quotes; `None` if it is none.
pub(crate) fn unquoted(text: &str) -> Option<Vec<u8>> {
    let mut rest = text.strip_prefix('"')?.strip_suffix('"')?;
    let mut out = Vec::new();
    while let Some(c) = rest.chars().next() {
        rest = &rest[c.len_utf8()..];
        match c {
            '"' => return None,
            '\\' => rest = escape(rest, &mut out)?,
            c => push(&mut out, c),
        }
    }
    Some(out)
}

/// Reads what follows a backslash, and answers the text behind it.
fn escape<'a>(text: &'a str, out: &mut Vec<u8>) -> Option<&'a str> {
    let c = text.chars().next()?;
    let after = &text[c.len_utf8()..];
    let mut number = |text: &'a str, digits: usize, radix: u32, is_byte: bool| {
        let value = u32::from_str_radix(text.get(..digits)?, radix).ok()?;
        if is_byte {
            out.push(u8::try_from(value).ok()?)
        } else {
            push(out, char::from_u32(value)?)
        }
        text.get(digits..)
    };
    match c {
        'x' => return number(after, 2, 16, true),
        'u' => return number(after, 4, 16, false),
        'U' => return number(after, 8, 16, false),
        '0'..='7' => return number(text, 3, 8, true),
        _ => {}
    }
    out.push(match c {
        'a' => 7,
        'b' => 8,
        'f' => 12,
        'n' => b'\n',
        'r' => b'\r',
        't' => b'\t',
        'v' => 11,
        '\\' => b'\\',
        '"' => b'"',
        _ => return None,
    });
    Some(after)
}

fn push(out: &mut Vec<u8>, c: char) {
    out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
}

/// Each byte as `\xHH`.
pub(crate) fn hex_escaped(bytes: &[u8]) -> Vec<u8> {
    bytes.iter().flat_map(|byte| format!("\\x{byte:02x}").into_bytes()).collect()
}

/// Cuts the middle out of a text with more than `chars_max` characters.
pub(crate) fn shortened(text: &str, chars_max: usize) -> String {
    let chars: Vec<char> = text.chars().collect();
    if chars.len() <= chars_max {
        return text.to_owned();
    }
    let tail = chars_max / 4;
    chars[..chars_max - tail - 1].iter().chain(&['…']).chain(&chars[chars.len() - tail..]).collect()
}

/// The present time in UTC, to the second: `2026-01-31T12:00:00Z`.
pub(crate) fn timestamp() -> String {
    jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// Splits a line of `txn` or `watch -i` as a shell does: `'…'` stands as it is, and `"…"` has Go's escapes. Returns
/// `None` if a quote is not closed.
pub(crate) fn split_words(line: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut rest = line.trim_start();
    while let Some(first) = rest.chars().next() {
        let end = match first {
            '\'' => rest[1..].find('\'')? + 2,
            '"' => end_of_quote(rest)?,
            _ => rest.find(char::is_whitespace).unwrap_or(rest.len()),
        };
        let (word, after) = rest.split_at(end);
        words.push(match first {
            '\'' => word[1..end - 1].to_owned(),
            '"' => raw::text(&unquoted(word)?),
            _ => word.to_owned(),
        });
        rest = after.trim_start();
    }
    Some(words)
}

/// The length of the quoted text at the beginning, with its quotes.
pub(crate) fn end_of_quote(text: &str) -> Option<usize> {
    let mut escaped = false;
    for (at, c) in text.char_indices().skip(1) {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            '"' => return Some(at + 1),
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_quoted_text_comes_back() {
        let all: Vec<u8> = (0..=255).chain("äß\u{1F600}\u{85}".bytes()).collect();
        assert_eq!(unquoted(&quoted(&all)), Some(all));
        assert_eq!(quoted(b"a\"b\n\x00\xff"), r#""a\"b\n\x00\xff""#);
        assert_eq!(unquoted(r#""\101\u00e4""#), Some("Aä".into()));
        for wrong in ["a", "\"", r#""\""#, r#""a"b""#, r#""\q""#, r#""\x1""#, "\"\\"] {
            assert_eq!(unquoted(wrong), None, "{wrong}");
        }
    }

    // rule: CV-6
    #[test]
    fn sizes_and_times_are_written_as_go_does() {
        let sizes = [5, 82, 999, 1_000, 20_480, 61_440, 2_147_483_648, 8_053_063_680].map(size);
        assert_eq!(sizes, ["5 B", "82 B", "999 B", "1.0 kB", "20 kB", "61 kB", "2.1 GB", "8.1 GB"]);
        let times = [0, 900, 1_500, 1_234_567, 2_500_000_000, 62_000_000_000, 3_600_000_000_000];
        let times = times.map(|ns| duration(Duration::from_nanos(ns)));
        assert_eq!(times, ["0s", "900ns", "1.5µs", "1.234567ms", "2.5s", "1m2s", "1h0m0s"]);
    }

    #[test]
    fn quotes_keep_a_word_together() {
        let split = |line: &str| crate::text::split_words(line);
        assert_eq!(
            split(r#" put  "a b"  'c "d' e "#),
            Some(vec!["put".into(), "a b".into(), "c \"d".into(), "e".into()])
        );
        assert_eq!(split(r#"get "a\"\x62""#), Some(vec!["get".into(), "a\"b".into()]));
        assert_eq!((split("a 'b"), split("a \"b")), (None, None));
    }
}
