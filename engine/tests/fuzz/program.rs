// SPDX-License-Identifier: Apache-2.0
//! Reads an input as a program: one choice after the other, until the bytes end.
//!
//! Owns      the conversion of bytes into choices, numbers and pieces of bytes, and back.
//! Holds     every input is a program: missing bytes at its end count as zero.
//! Never     knows what the choices mean.

/// The remaining bytes.
pub(crate) struct Program<'a>(&'a [u8]);

impl<'a> Program<'a> {
    pub(crate) fn new(input: &'a [u8]) -> Program<'a> {
        Program(input)
    }

    /// Returns the next choice, or `None` at the end of the input.
    pub(crate) fn next(&mut self) -> Option<u8> {
        let (first, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(*first)
    }

    /// Returns a number below `bound`.
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        usize::from(self.next().unwrap_or(0)) % bound
    }

    /// Returns any number, from eight bytes.
    pub(crate) fn number(&mut self) -> i64 {
        let mut bytes = [0; 8];
        let (head, rest) = self.0.split_at(self.0.len().min(8));
        bytes[..head.len()].copy_from_slice(head);
        self.0 = rest;
        i64::from_le_bytes(bytes)
    }

    /// Returns a piece of bytes, which follows its length in two bytes. The piece is shorter if the input ends.
    pub(crate) fn piece(&mut self) -> &'a [u8] {
        let len = usize::from(u16::from_le_bytes([self.next().unwrap_or(0), self.next().unwrap_or(0)]));
        let (piece, rest) = self.0.split_at(len.min(self.0.len()));
        self.0 = rest;
        piece
    }
}

/// Writes a piece in the form that [`Program::piece`] reads.
pub(crate) fn push_piece(out: &mut Vec<u8>, piece: &[u8]) {
    let len = u16::try_from(piece.len()).expect("pieces of samples are short");
    out.extend_from_slice(&len.to_le_bytes());
    out.extend_from_slice(piece);
}
