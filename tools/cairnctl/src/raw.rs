// SPDX-License-Identifier: Apache-2.0
//! Arguments that are not UTF-8. Keys and values may be any bytes, but flags are read as text.
//!
//! Owns      the last 256 code points, each of which stands for one byte in such a text.
//! Holds     `bytes(&text(b)) == b` for all bytes.
//! Never     shows such a text to a person as it is.

use std::os::unix::ffi::OsStrExt as _;

const BYTE_ZERO: u32 = 0x10_ff00;

pub(crate) fn text(bytes: &[u8]) -> String {
    let escape = |byte: u8| char::from_u32(BYTE_ZERO + u32::from(byte)).expect("a code point");
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if u32::from(c) < BYTE_ZERO {
                text.push(c)
            } else {
                text.extend(c.to_string().bytes().map(escape))
            }
        }
        text.extend(chunk.invalid().iter().copied().map(escape));
    }
    text
}

pub(crate) fn bytes(text: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    for c in text.chars() {
        match u32::from(c).checked_sub(BYTE_ZERO) {
            Some(byte) => bytes.push(byte as u8),
            None => bytes.extend(c.encode_utf8(&mut [0; 4]).bytes()),
        }
    }
    bytes
}

/// Returns an argument as bash and zsh read it again, without a character that a terminal obeys.
pub(crate) fn shell_word(argument: &str) -> String {
    if !argument.contains(|c| cairn_common::syntax::is_hidden(c) || u32::from(c) >= BYTE_ZERO) {
        return cairn_common::text::shell_word(argument);
    }
    format!("$'{}'", bytes(argument).escape_ascii())
}

pub(crate) fn arguments() -> Vec<String> {
    std::env::args_os().skip(1).map(|word| text(word.as_bytes())).collect()
}

pub(crate) fn variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().map(|(name, value)| (text(name.as_bytes()), text(value.as_bytes())))
}

#[cfg(test)]
mod tests {
    #[test]
    fn any_bytes_come_back() {
        for bytes in [&b"a\xff\xc3"[..], "é\u{10ff41}".as_bytes(), b""] {
            assert_eq!(super::bytes(&super::text(bytes)), bytes);
        }
    }
}
