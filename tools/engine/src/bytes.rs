// SPDX-License-Identifier: Apache-2.0
//! How bytes are printed, and how keys are typed.
//!
//! Owns      the escapes of keys in tables, and the two forms of bytes in JSON.
//! Holds     1. any bytes print as one line of printable text, and no two keys print alike;
//!           2. with `--escaped`, a printed key can be typed in again.
//! Never     guesses an encoding: bytes are UTF-8 or they are not.

use std::fmt::Write as _;

use base64::{Engine as _, prelude::BASE64_STANDARD as STANDARD};
use cairn_common::syntax::is_hidden;
use serde::ser::{SerializeMap, Serializer};

/// Returns printable text. A backslash becomes `\\`. A byte that is not printable text becomes `\xNN`, and so does a
/// space at either end.
pub fn escaped(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len());
    let before = bytes.iter().take_while(|byte| **byte == b' ').count();
    let rest = &bytes[before..];
    let behind = rest.iter().rev().take_while(|byte| **byte == b' ').count();
    (0..before).for_each(|_| hex(&mut out, b' '));
    for chunk in rest[..rest.len() - behind].utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\\' => out.push_str("\\\\"),
                c if is_hidden(c) => {
                    let mut utf8 = [0; 4];
                    c.encode_utf8(&mut utf8).bytes().for_each(|byte| hex(&mut out, byte));
                }
                c => out.push(c),
            }
        }
        chunk.invalid().iter().for_each(|byte| hex(&mut out, *byte));
    }
    (0..behind).for_each(|_| hex(&mut out, b' '));
    out
}

fn hex(out: &mut String, byte: u8) {
    write!(out, "\\x{byte:02x}").expect("a string takes all");
}

#[derive(PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0:?} has an escape that is neither \\\\ nor \\xNN")]
pub(crate) struct EscapeError(String);

/// Returns the bytes that `text` stands for.
///
/// # Errors
/// If an escape is neither `\\` nor `\xNN`.
pub(crate) fn unescape(text: &str) -> Result<Vec<u8>, EscapeError> {
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find('\\') {
        out.extend_from_slice(&rest.as_bytes()[..at]);
        let escape = &rest[at + 1..];
        if let Some(after) = escape.strip_prefix('\\') {
            out.push(b'\\');
            rest = after;
            continue;
        }
        let digits = escape.strip_prefix('x').and_then(|digits| digits.get(..2));
        let byte = digits.filter(|digits| digits.bytes().all(|b| b.is_ascii_hexdigit()));
        let byte = byte.and_then(|digits| u8::from_str_radix(digits, 16).ok());
        out.push(byte.ok_or_else(|| EscapeError(text.to_owned()))?);
        rest = &escape[3..];
    }
    out.extend_from_slice(rest.as_bytes());
    Ok(out)
}

/// Encodes as standard base64 with padding.
pub fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Decodes standard base64 with padding. Returns `None` for anything else.
pub(crate) fn unbase64(text: &str) -> Option<Vec<u8>> {
    STANDARD.decode(text).ok()
}

/// Puts bytes into a JSON object: under `name` if they are UTF-8, else as base64 under `name_base64`.
pub fn put<M: SerializeMap>(map: &mut M, name: &str, bytes: &[u8]) -> Result<(), M::Error> {
    match std::str::from_utf8(bytes) {
        Ok(text) => map.serialize_entry(name, text),
        Err(_) => map.serialize_entry(&format!("{name}_base64"), &base64(bytes)),
    }
}

/// Writes bytes as a JSON value of their own: an object with one field, `text` or `text_base64`.
pub(crate) fn as_text<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    let mut map = serializer.serialize_map(Some(1))?;
    put(&mut map, "text", bytes)?;
    map.end()
}

/// Prints a share in percent, or `-` if the whole is zero.
pub fn percent(part: u64, whole: u64) -> String {
    if whole == 0 { "-".into() } else { format!("{:.1} %", part as f64 * 100.0 / whole as f64) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_shown_on_one_line_and_can_be_typed_again() {
        for (bytes, encoded) in [
            (&b"registry/pods/a"[..], "registry/pods/a"),
            (b"a\\b", "a\\\\b"),
            (b"\0\n\x7f\xff", "\\x00\\x0a\\x7f\\xff"),
            ("gr\u{fc}n\u{85}".as_bytes(), "gr\u{fc}n\\xc2\\x85"),
            // A letter that turns the direction of the text, and a space without a width.
            ("a\u{202e}b\u{200b}".as_bytes(), "a\\xe2\\x80\\xaeb\\xe2\\x80\\x8b"),
            ("e\u{301}".as_bytes(), "e\u{301}"),
            (b"\xc3", "\\xc3"),
            (b"", ""),
            (b"a b", "a b"),
            (b" a ", "\\x20a\\x20"),
            (b"  ", "\\x20\\x20"),
        ] {
            assert_eq!(escaped(bytes), encoded);
            assert_eq!(unescape(encoded).as_deref(), Ok(bytes));
        }
        for wrong in ["\\", "a\\x1", "\\xg0", "\\n", "\\x+1", "\\x\u{fc}"] {
            assert!(unescape(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn base64_is_padded() {
        let encoded: Vec<String> = ["", "f", "fo", "foo", "foob"].map(|text| base64(text.as_bytes())).into();
        assert_eq!(encoded, ["", "Zg==", "Zm8=", "Zm9v", "Zm9vYg=="]);
        assert_eq!(base64(&[0xff, 0xfe, 0xfd]), "//79");
        for bytes in [&b""[..], b"f", b"fo", b"foo", b"\xff\xfe\xfd\x00"] {
            assert_eq!(unbase64(&base64(bytes)).as_deref(), Some(bytes));
        }
        for wrong in ["Z", "Zg=", "Zh==", "Zg==Zg==", "Z===", "Zm9=", "Zg!="] {
            assert_eq!(unbase64(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_share_of_nothing_is_a_dash() {
        assert_eq!((percent(1, 3), percent(0, 0)), ("33.3 %".into(), "-".into()));
    }
}
