// SPDX-License-Identifier: Apache-2.0
//! Cuts the body of a stream into its JSON objects.
//!
//! Owns      the bytes of the object that is arriving.
//! Holds     it looks at each byte once, however slowly an object arrives.
//! Never     checks the JSON: `parse` does.

use crate::JsonError;

/// The requests in one body.
#[derive(Default)]
pub struct JsonSplitter {
    bytes_max: usize,
    value: Vec<u8>,
    depth: usize,
    in_string: bool,
    escaped: bool,
}

impl JsonSplitter {
    pub fn new(bytes_max: usize) -> JsonSplitter {
        JsonSplitter { bytes_max, ..JsonSplitter::default() }
    }

    /// Takes bytes from the front of `input` until an object ends, and returns that object. A byte that begins no
    /// object is returned by itself.
    ///
    /// # Errors
    /// If an object is too large.
    pub fn take(&mut self, input: &mut &[u8]) -> Result<Option<Vec<u8>>, JsonError> {
        if self.value.is_empty() {
            *input = input.trim_ascii_start();
        }
        let end = input.iter().position(|byte| self.ends_with(*byte));
        let (part, rest) = input.split_at(end.map_or(input.len(), |end| end + 1));
        if self.value.len() + part.len() > self.bytes_max {
            return Err(JsonError::TooLarge { bytes_max: self.bytes_max });
        }
        self.value.extend_from_slice(part);
        *input = rest;
        Ok(end.and_then(|_| self.rest()))
    }

    /// Returns the length of the object that is arriving.
    pub fn unfinished_bytes(&self) -> usize {
        self.value.len()
    }

    /// Returns the unfinished object at the end of a body.
    pub fn rest(&mut self) -> Option<Vec<u8>> {
        Some(std::mem::take(&mut self.value)).filter(|rest| !rest.is_empty())
    }

    fn ends_with(&mut self, byte: u8) -> bool {
        match (self.in_string, byte) {
            (true, _) if self.escaped => self.escaped = false,
            (true, b'\\') => self.escaped = true,
            (_, b'"') => self.in_string = !self.in_string,
            (false, b'{') => self.depth += 1,
            (false, b'}') => self.depth = self.depth.saturating_sub(1),
            _ => {}
        }
        self.depth == 0
    }
}
