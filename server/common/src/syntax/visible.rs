// SPDX-License-Identifier: Apache-2.0
//! Makes stored bytes safe to show.
//!
//! Owns      which characters count as hidden, and their escapes.
//! Holds     two different inputs never give the same escaped text.
//! Never     escapes markup: a template does.

use std::fmt::Write as _;

/// Returns true for characters that a terminal may obey or a reader cannot see: control characters, and format
/// characters such as U+202E.
pub fn is_hidden(c: char) -> bool {
    if c.is_ascii() {
        return c.is_ascii_control();
    }
    // The standard library escapes what is not printed, and also a combining mark that stands alone: so a letter comes
    // before it.
    ['a', c].iter().collect::<String>().escape_debug().nth(1) == Some('\\')
}

/// Returns bytes as one line of text. Hidden characters, backslashes and bytes that are not UTF-8 become escapes.
pub fn escape_bytes(bytes: &[u8]) -> String {
    let is_plain = |byte: &u8| matches!(byte, b' '..=b'~') && *byte != b'\\';
    if bytes.iter().all(is_plain) {
        return String::from_utf8_lossy(bytes).into_owned();
    }
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\\' => text.push_str("\\\\"),
                c if !is_hidden(c) => text.push(c),
                c if c.is_ascii() => write!(text, "\\x{:02x}", c as u32).expect("a string takes all"),
                c => text.extend(c.escape_unicode()),
            }
        }
        chunk.invalid().iter().for_each(|byte| write!(text, "\\x{byte:02x}").expect("a string takes all"));
    }
    text
}

/// Replaces the hidden characters that JSON allows in its strings by escapes. The document keeps its meaning.
pub fn escape_hidden_in_json(json: String) -> String {
    // An encoder has escaped the characters below the space already.
    if json.bytes().all(|byte| byte < 0x7f) {
        return json;
    }
    let mut text = String::with_capacity(json.len());
    for c in json.chars() {
        if c < '\x7f' || !is_hidden(c) {
            text.push(c);
            continue;
        }
        for unit in c.encode_utf16(&mut [0; 2]) {
            write!(text, "\\u{unit:04x}").expect("a string takes all");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controls_and_marks_of_direction_become_escapes_and_letters_stay() {
        assert_eq!(escape_bytes("ä\x1b[2J\u{202e}\\<b>".as_bytes()), r"ä\x1b[2J\u{202e}\\<b>");
        assert_eq!(escape_bytes(b"\xff\n"), r"\xff\x0a");
        let json = "\"ä\x7f\u{202e}\u{e0041}\"\n".to_owned();
        assert_eq!(escape_hidden_in_json(json), "\"ä\\u007f\\u202e\\udb40\\udc41\"\n");
    }
}
