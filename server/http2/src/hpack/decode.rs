// SPDX-License-Identifier: Apache-2.0
//! Decodes the header blocks of a client.
//!
//! Owns      the static table and the client's dynamic table.
//! Holds     decoding stops at the first field that takes the list past [`BLOCK_BYTES_MAX`].
//! Never     recovers from an error, because the tables of the two ends then differ.

use super::{TABLE_BYTES, huffman};
use crate::{
    error::{ConnectionError, ErrorCode},
    limits::BLOCK_BYTES_MAX,
};
use std::collections::VecDeque;

/// HPACK counts this much for a field besides its name and its value.
const FIELD_BYTES: usize = 32;
/// A list begins with room for the headers of a usual call.
const USUAL_BYTES: usize = 384;
const USUAL_FIELDS: usize = 12;
const CUT_OFF: ConnectionError = ErrorCode::Compression.because("a header block ends inside a field");

/// RFC 7541, appendix A. The first entry has index 1.
#[rustfmt::skip]
static STATIC: [(&str, &str); 61] = [
    (":authority", ""), (":method", "GET"), (":method", "POST"), (":path", "/"),
    (":path", "/index.html"), (":scheme", "http"), (":scheme", "https"), (":status", "200"),
    (":status", "204"), (":status", "206"), (":status", "304"), (":status", "400"),
    (":status", "404"), (":status", "500"), ("accept-charset", ""), ("accept-encoding", "gzip, deflate"),
    ("accept-language", ""), ("accept-ranges", ""), ("accept", ""), ("access-control-allow-origin", ""),
    ("age", ""), ("allow", ""), ("authorization", ""), ("cache-control", ""),
    ("content-disposition", ""), ("content-encoding", ""), ("content-language", ""), ("content-length", ""),
    ("content-location", ""), ("content-range", ""), ("content-type", ""), ("cookie", ""),
    ("date", ""), ("etag", ""), ("expect", ""), ("expires", ""),
    ("from", ""), ("host", ""), ("if-match", ""), ("if-modified-since", ""),
    ("if-none-match", ""), ("if-range", ""), ("if-unmodified-since", ""), ("last-modified", ""),
    ("link", ""), ("location", ""), ("max-forwards", ""), ("proxy-authenticate", ""),
    ("proxy-authorization", ""), ("range", ""), ("referer", ""), ("refresh", ""),
    ("retry-after", ""), ("server", ""), ("set-cookie", ""), ("strict-transport-security", ""),
    ("transfer-encoding", ""), ("user-agent", ""), ("vary", ""), ("via", ""),
    ("www-authenticate", ""),
];

/// The fields of one block, in their order.
#[derive(Debug)]
pub struct HeaderFields {
    text: Vec<u8>,
    /// Where in `text` each name begins, its value begins, and its value ends.
    offsets: Vec<[usize; 3]>,
}

impl HeaderFields {
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.offsets.iter().map(|&[name, value, end]| (&self.text[name..value], &self.text[value..end]))
    }

    /// The size of the list as HTTP/2 counts it.
    pub fn size(&self) -> usize {
        self.text.len() + FIELD_BYTES * self.offsets.len()
    }

    /// All names and values, joined.
    pub(crate) fn text(&self) -> &[u8] {
        &self.text
    }
}

pub struct HpackDecoder {
    /// The newest entry comes first. Each has its name and its value joined, and the length of the name.
    table: VecDeque<(Box<[u8]>, usize)>,
    size: usize,
    size_max: usize,
    /// An empty list, whose memory the next block uses.
    spare: Option<HeaderFields>,
}

impl Default for HpackDecoder {
    fn default() -> HpackDecoder {
        HpackDecoder { table: VecDeque::new(), size: 0, size_max: TABLE_BYTES, spare: None }
    }
}

impl HpackDecoder {
    /// # Errors
    /// If the block is not valid, or its list is too large.
    pub fn decode(&mut self, mut block: &[u8]) -> Result<HeaderFields, ConnectionError> {
        while let [0x20..0x40, ..] = block {
            self.resize(integer(&mut block, 5)?)?;
        }
        let mut fields = self.spare.take().unwrap_or_else(|| HeaderFields {
            text: Vec::with_capacity(USUAL_BYTES),
            offsets: Vec::with_capacity(USUAL_FIELDS),
        });
        while let [first, ..] = *block {
            let name = fields.text.len();
            let text = &mut fields.text;
            let value = match first {
                0x80.. => self.indexed(&mut block, text)?,
                0x40..0x80 => {
                    let value = self.literal(&mut block, 6, text)?;
                    self.insert(&text[name..], value - name);
                    value
                }
                0x20..0x40 => return Err(ErrorCode::Compression.because("a table size follows a field")),
                0..0x20 => self.literal(&mut block, 4, text)?,
            };
            fields.offsets.push([name, value, text.len()]);
            if fields.size() > BLOCK_BYTES_MAX {
                return Err(ErrorCode::EnhanceYourCalm.because("header_list_too_large"));
            }
        }
        Ok(fields)
    }

    /// Keeps the memory of a list for the next block, unless the list has outgrown the usual size.
    pub(crate) fn recycle(&mut self, mut fields: HeaderFields) {
        if fields.text.capacity() <= USUAL_BYTES && fields.offsets.capacity() <= USUAL_FIELDS {
            fields.text.clear();
            fields.offsets.clear();
            self.spare = Some(fields);
        }
    }

    /// Appends a field of a table to `text`. Returns where its value begins.
    fn indexed(&self, block: &mut &[u8], text: &mut Vec<u8>) -> Result<usize, ConnectionError> {
        let (name, value) = self.entry(integer(block, 7)?)?;
        text.extend_from_slice(name);
        text.extend_from_slice(value);
        Ok(text.len() - value.len())
    }

    /// Does the same for a field whose value is in the block.
    fn literal(
        &self,
        block: &mut &[u8],
        index_bits: u32,
        text: &mut Vec<u8>,
    ) -> Result<usize, ConnectionError> {
        match integer(block, index_bits)? {
            0 => string(block, text)?,
            index => text.extend_from_slice(self.entry(index)?.0),
        }
        let value = text.len();
        string(block, text).map(|()| value)
    }

    fn entry(&self, index: usize) -> Result<(&[u8], &[u8]), ConnectionError> {
        let entry = index.checked_sub(1).and_then(|index| match STATIC.get(index) {
            Some((name, value)) => Some((name.as_bytes(), value.as_bytes())),
            None => self.table.get(index - STATIC.len()).map(|(text, name_len)| text.split_at(*name_len)),
        });
        entry.ok_or(ErrorCode::Compression.because("a header names an entry that the table lacks"))
    }

    fn insert(&mut self, text: &[u8], name_len: usize) {
        self.size += text.len() + FIELD_BYTES;
        self.table.push_front((text.into(), name_len));
        self.evict();
    }

    fn resize(&mut self, size_max: usize) -> Result<(), ConnectionError> {
        if size_max > TABLE_BYTES {
            return Err(ErrorCode::Compression.because("the header table is larger than the settings allow"));
        }
        self.size_max = size_max;
        self.evict();
        Ok(())
    }

    fn evict(&mut self) {
        while self.size > self.size_max
            && let Some((text, _)) = self.table.pop_back()
        {
            self.size -= text.len() + FIELD_BYTES;
        }
    }
}

/// Takes a number that begins in the lowest `bits` of the first byte.
fn integer(block: &mut &[u8], bits: u32) -> Result<usize, ConnectionError> {
    let mut next = || block.split_off_first().map(|&byte| usize::from(byte)).ok_or(CUT_OFF);
    let full = (1 << bits) - 1;
    let mut number = next()? & full;
    if number < full {
        return Ok(number);
    }
    for shift in [0, 7, 14, 21] {
        let byte = next()?;
        number += (byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(number);
        }
    }
    Err(ErrorCode::Compression.because("a number in a header block is too long"))
}

fn string(block: &mut &[u8], text: &mut Vec<u8>) -> Result<(), ConnectionError> {
    let is_coded = matches!(block, [0x80..=0xff, ..]);
    let len = integer(block, 7)?;
    let bytes = block.split_off(..len).ok_or(CUT_OFF)?;
    if !is_coded {
        text.extend_from_slice(bytes);
    } else if !huffman::decode(bytes, text) {
        return Err(ErrorCode::Compression.because("a header has a wrong Huffman code"));
    }
    Ok(())
}
