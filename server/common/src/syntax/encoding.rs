// SPDX-License-Identifier: Apache-2.0
//! Decodes text that an editor or a shell has saved: UTF-8, or UTF-16 with a byte-order mark.

use encoding_rs_io::DecodeReaderBytesBuilder;
use std::io::{self, Read};

/// Returns a reader of the text in UTF-8, without its byte-order mark. Invalid UTF-8 passes unchanged, so that the
/// caller can refuse it.
pub fn decoding_reader(input: impl Read) -> impl Read {
    DecodeReaderBytesBuilder::new().strip_bom(true).utf8_passthru(true).build(input)
}

/// Returns the text of a file, without its byte-order mark.
///
/// # Errors
/// If the file has another encoding. The error names the line, and says what to do.
pub fn decode_text(bytes: &[u8]) -> io::Result<String> {
    io::read_to_string(decoding_reader(bytes)).map_err(|_| {
        let valid = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        let line = valid.matches('\n').count() + 1;
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("line {line} is not UTF-8: save the file as UTF-8"),
        )
    })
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
            assert_eq!(decode_text(&bytes).expect("decoded"), "name: m\u{fc}");
        }
        // Latin-1, which old editors write.
        let error = decode_text(b"a: b\nname: m\xfc").expect_err("refused");
        assert_eq!(error.to_string(), "line 2 is not UTF-8: save the file as UTF-8");
    }
}
