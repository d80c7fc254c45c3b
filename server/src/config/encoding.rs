// SPDX-License-Identifier: Apache-2.0
//! Decodes text files that people write.
//!
//! Owns      their encodings: UTF-8, and UTF-16 with a byte-order mark.
//! Never     opens a file, or guesses an encoding.

use encoding_rs_io::DecodeReaderBytesBuilder;
use std::io::Read as _;

#[derive(Debug, thiserror::Error)]
#[error("line {line} is not UTF-8: save the file as UTF-8")]
pub(crate) struct EncodingError {
    line: usize,
}

/// Returns the text of a file, without its byte-order mark.
///
/// # Errors
/// If the encoding is another one. The error names the line, and says what to do.
pub(crate) fn decode(bytes: &[u8]) -> Result<String, EncodingError> {
    let mut text = String::new();
    let mut decoder = DecodeReaderBytesBuilder::new().strip_bom(true).utf8_passthru(true).build(bytes);
    match decoder.read_to_string(&mut text) {
        Ok(_) => Ok(text),
        Err(_) => {
            let good = std::str::from_utf8(bytes).map_or_else(|error| error.valid_up_to(), str::len);
            let line = bytes[..good].iter().filter(|byte| **byte == b'\n').count() + 1;
            Err(EncodingError { line })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_editors_and_shells_are_decoded() {
        let utf16 = |little: bool| -> Vec<u8> {
            let bytes = |unit: u16| if little { unit.to_le_bytes() } else { unit.to_be_bytes() };
            "\u{feff}name: m\u{fc}".encode_utf16().flat_map(bytes).collect()
        };
        for bytes in ["\u{feff}name: m\u{fc}".as_bytes().to_vec(), utf16(true), utf16(false)] {
            assert_eq!(decode(&bytes).expect("decoded"), "name: m\u{fc}");
        }
        // Latin-1, which old editors write.
        let error = decode(b"a: b\nname: m\xfc").expect_err("refused");
        assert_eq!(error.to_string(), "line 2 is not UTF-8: save the file as UTF-8");
    }
}
