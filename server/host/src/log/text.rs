// SPDX-License-Identifier: Apache-2.0
//! Shortens and escapes text from clients and other outside sources for a log line, without splitting a character.

use std::borrow::Cow;

/// At most this many bytes of a key, or of other text from a client, are written.
const SENT_BYTES_MAX: usize = 256;
/// At most this many bytes of any field are written.
const FIELD_BYTES_MAX: usize = 4096;

/// Quotes a key, and truncates it if it is long.
pub fn key(key: &[u8]) -> String {
    let visible = &key[..key.len().min(SENT_BYTES_MAX)];
    let text = format!("{:?}", String::from_utf8_lossy(visible));
    if visible.len() == key.len() { text } else { format!("{text}...({} bytes)", key.len()) }
}

/// Truncates text from a client if it is long.
pub fn sent(text: &str) -> Cow<'_, str> {
    cut(text, SENT_BYTES_MAX)
}

/// Truncates the value of a field if it is long.
pub(super) fn field(text: &str) -> Cow<'_, str> {
    cut(text, FIELD_BYTES_MAX)
}

fn cut(text: &str, bytes_max: usize) -> Cow<'_, str> {
    if text.len() <= bytes_max {
        return Cow::Borrowed(text);
    }
    let end = text.floor_char_boundary(bytes_max);
    Cow::Owned(format!("{}...({} bytes)", &text[..end], text.len()))
}

/// Returns true for a hidden character other than `\n` and tab, which end a line and separate its parts.
fn is_hidden(c: char) -> bool {
    cairn_common::syntax::is_hidden(c) && !matches!(c, '\n' | '\t')
}

/// Escapes each hidden character of a finished line as in JSON.
pub(super) fn escaped(line: String) -> String {
    let plain = |byte: u8| matches!(byte, b' '..=b'~' | b'\n' | b'\t');
    if line.bytes().all(plain) {
        return line;
    }
    let mut out = String::with_capacity(line.len());
    for c in line.chars() {
        if is_hidden(c) {
            let units = &mut [0; 2];
            c.encode_utf16(units).iter().for_each(|unit| out.push_str(&format!("\\u{unit:04x}")));
        } else {
            out.push(c);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_cut_at_256_bytes_and_says_how_long_it_is() {
        assert_eq!(key(b"k\n"), r#""k\n""#);
        assert_eq!(key(&[b'k'; 256]), format!("\"{}\"", "k".repeat(256)));
        for len in [257, 2 << 20] {
            assert_eq!(key(&vec![b'k'; len]), format!("\"{}\"...({len} bytes)", "k".repeat(256)));
        }
        // These bytes grow the most when escaped, so every line is this short.
        assert!(key(&[0xff; 2000]).len() < 1100 && key(&[7; 2000]).len() < 1800);
    }

    #[test]
    fn a_field_is_cut_between_two_characters() {
        assert_eq!(field(&"x".repeat(4096)), "x".repeat(4096));
        let long = format!("x{}", "é".repeat(4096));
        assert_eq!(field(&long), format!("x{}...(8193 bytes)", "é".repeat(2047)));
    }

    #[test]
    fn characters_that_a_terminal_obeys_or_that_nobody_sees_are_escaped() {
        for (c, text) in [
            ('\u{1b}', r"\u001b"),
            ('\u{7f}', r"\u007f"),
            ('\u{80}', r"\u0080"),
            ('\u{9b}', r"\u009b"),
            ('\u{ad}', r"\u00ad"),
            ('\u{200b}', r"\u200b"),
            ('\u{202e}', r"\u202e"),
            ('\u{2028}', r"\u2028"),
            ('\u{feff}', r"\ufeff"),
            ('\u{e0041}', r"\udb40\udc41"),
        ] {
            assert_eq!(escaped(format!("a{c}b")), format!("a{text}b"));
        }
        for visible in ["a\tb\n", "é", "漢字", "e\u{301}", "🦀"] {
            assert_eq!(escaped(visible.to_owned()), visible);
        }
    }
}
